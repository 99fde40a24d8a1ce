//! `narun queue limit`: limits a node to some queues, by its labels. Wiring.

use clap::Args;
use serde_json::json;

use narun_client::Client;
use narun_client::wire::Label;
use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_spec::queue_labels;

use crate::console::failure::Failure;
use crate::console::output::Output;

/// Limit a node to the jobs of some queues
///
/// Replaces the node's list of queues; with --all, the node serves every queue again. Workflow steps are jobs too.
/// Running jobs, services, schedules and jobs that name only this node are not affected. The list is stored in the
/// node's labels `narun.queue/QUEUE`. JSON keys: node, queues.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun queue limit n3 builds tests\n  narun queue limit n3 --all")]
pub(crate) struct Limit {
    /// Name of the node
    node: String,
    /// Queues whose jobs the node runs
    #[arg(value_name = "QUEUE", required_unless_present = "all")]
    queues: Vec<String>,
    /// Remove the limit
    #[arg(long, conflicts_with = "queues")]
    all: bool,
}

impl Limit {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { node, queues, all: _ } = self;
        limit(client, &node, &queues).await?;
        output.answer(&json!({ "node": node, "queues": queues }), || match queues.is_empty() {
            true => format!("node `{node}` runs the jobs of all queues\n"),
            false => format!("node `{node}` runs only the jobs of `{}`\n", queues.join("`, `")),
        })
    }
}

/// Replaces the queues of a node. Empty means all.
pub(crate) async fn limit(client: &Client, node: &str, queues: &[String]) -> Result<(), Failure> {
    for queue in queues {
        ServiceName::new(queue).map_err(|error| Failure::usage(format!("invalid queue: {error}")))?;
    }
    // An older node ignores the labels, and does not distinguish the queues of the jobs that it submits.
    let nodes = client.nodes().await?;
    let is_old = |version: &String| !Feature::JobCheckouts.is_in(version);
    let old: Vec<&str> =
        nodes.iter().filter(|it| it.version.as_ref().is_some_and(is_old)).map(|it| &*it.name).collect();
    if !old.is_empty() && !queues.is_empty() {
        return Err(Failure::failed("limiting a node to queues requires narun 0.13.0 on every node")
            .hint(format!("upgrade `{}`", old.join("`, `"))));
    }
    let labels = client.node(node).await?.labels;
    let dropped = queue_labels::queues(&labels).into_iter().filter(|queue| !queues.iter().any(|kept| kept == queue));
    let change = Label {
        set: queues.iter().map(|queue| (queue_labels::label(queue), "true".to_owned())).collect(),
        remove: dropped.map(queue_labels::label).collect(),
    };
    if !change.set.is_empty() || !change.remove.is_empty() {
        client.label_node(node, &change).await?;
    }
    Ok(())
}
