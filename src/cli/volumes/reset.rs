//! `narun volume reset`. Wiring.

use std::time::{Duration, Instant};

use clap::Args;

use narun_client::Client;
use narun_client::wire::states::{NodeStatus, VolumeState};
use narun_client::wire::volumes::VolumeDeletion;

use super::{POLL_INTERVAL, Selection, described, is_deleted, outcome, select, wait_for};
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};

/// How long the instances may take to stop. Afterwards the node refuses the deletion.
const STOPPED_WITHIN: Duration = Duration::from_secs(120);

/// Start an instance with empty volumes
///
/// Deletes the volumes like `narun volume delete`, so their node keeps any data for a day. If a volume is in use, its
/// service is stopped for that, and started again. JSON keys: deleted.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun volume reset db-0\n  narun volume reset db-0/data --node n1")]
pub(crate) struct Reset {
    /// A service, an instance, or a volume of an instance
    #[arg(value_name = "SERVICE|INSTANCE[/VOLUME]")]
    instance: String,
    /// Reset only volumes on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Reset {
    pub(super) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { instance, node, yes } = self;
        let which = (instance.as_str(), node.as_deref());
        let Some(Selection { rows, service, index, volume }) = select(client, which, |it| !is_deleted(it)).await?
        else {
            return Err(Failure::failed(format!("no volumes for `{instance}`")).hint("see `narun volume list`"));
        };
        if let Some(row) = rows.iter().find(|row| row.node_status == NodeStatus::Down) {
            let hint = "`narun volume restore` starts the instance elsewhere; `narun volume delete` gives the data up";
            return Err(Failure::failed(format!("`{}`, which has the volumes, is down", row.node)).hint(hint));
        }
        let names: Vec<String> = rows.iter().map(described).collect();
        if !confirmed(&format!("Start `{service}` without the data of {}?", names.join(", ")), yes)? {
            return Err(Failure::failed("nothing was changed"));
        }
        let is_used = rows.iter().any(|row| row.state == VolumeState::Used);
        if is_used {
            note(format!("stopping `{service}`"));
            client.stop_service(&service).await?;
        }
        let deletion = VolumeDeletion { index, volume, node: node.clone(), unused: false, now: false };
        let delete = async {
            let until = Instant::now() + STOPPED_WITHIN;
            while Instant::now() < until && select(client, which, |it| *it == VolumeState::Used).await?.is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let deleted = client.delete_volumes(&service, &deletion).await?;
            let left =
                wait_for(client, &deleted.deleted, |rows| rows.iter().all(|it| it.state != VolumeState::Deleting));
            let left = left.await?;
            Ok::<_, Failure>((deleted, left))
        };
        let result = delete.await;
        if is_used {
            client.start_service(&service).await?;
        }
        let (deleted, left) = result?;
        output.answer(&deleted, || outcome(&deleted.deleted, &left, "reset"))
    }
}
