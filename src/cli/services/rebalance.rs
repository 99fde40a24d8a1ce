//! `narun rebalance`: moves instances to the nodes that placement would choose now. Wiring.

use clap::Args;

use narun_client::wire::Revised;
use narun_client::wire::rebalance::{Move, Rebalance as Request, Rebalanced};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::deploy::wait::WaitArgs;

/// Spread instances over the nodes again, without a gap in service
///
/// Instances stay on their nodes when another node joins or returns. This command moves an instance if its service is
/// then spread better, or if another node is clearly emptier. The old instance runs until its successor is ready.
/// Instances with volumes, singletons, and instances that are not ready do not move. Columns: INSTANCE FROM TO. JSON is
/// an array of objects with the keys service, revision, id, moves (instance, from, to) and bound.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun rebalance --dry-run\n  narun rebalance web worker --wait")]
pub(crate) struct Rebalance {
    /// Services to rebalance [default: all]
    #[arg(value_name = "SERVICE")]
    service: Vec<String>,
    /// Only print what would move
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Rebalance {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self { service: services, dry_run, wait } = self;
        let client = connection.client()?;
        let results = client.rebalance(&Request { services, dry_run }).await?;
        for Rebalanced { service, revision, id, bound, .. } in results.iter().cloned() {
            if let Some(why) = bound {
                note(format!("`{service}` is not moved: {why}"));
            }
            if let Some(revision) = revision {
                let (obstacles, notes) = (Vec::new(), Vec::new());
                let revised = Revised { service, revision, id, changed: true, obstacles, spec: None, notes };
                wait.arrived(connection, &client, &revised).await?;
            }
        }
        let moves: Vec<Move> = results.iter().flat_map(|result| result.moves.clone()).collect();
        if moves.is_empty() {
            note("no instance needs to move");
        } else if dry_run {
            note("dry run: nothing was moved");
        }
        output.answer(&results, || match moves.is_empty() {
            true => String::new(),
            false => table(["INSTANCE", "FROM", "TO"], moves.iter().cloned().map(|it| [it.instance, it.from, it.to])),
        })
    }
}
