//! `narun node drain`: requests a drain and waits until the node is empty. Wiring, plus pure formatting.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::impact::{Consequence, Impact, ImpactWanted};
use narun_client::wire::states::{ConsequenceKind, Fate, InstanceState, Operation};
use narun_client::wire::{self, WaitForDrain};
use narun_spec::{Placement, ServiceSpec};

use super::node_text::left_text;
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::{impact, words};
use crate::transfers::Evacuation;

/// The default timeout. Other nodes may have to fetch binaries first, which takes minutes on a slow link.
const DRAINED_WITHIN: Duration = Duration::from_secs(600);

/// The duration of one long poll. Progress is printed between polls.
const ASK_FOR: Duration = Duration::from_secs(5);

/// The polling interval while data is handed over.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Move instances off a node
///
/// Instances that narun places start on other nodes before they stop on this one. Instances bound to the node, by its
/// name or by their volumes, stop after the others have moved and return with `node uncordon`; -y stops them without
/// confirmation. The node gets no new instances or jobs, but remains a member and serves requests. Running jobs finish
/// there. Instances with volumes can move too: the command offers that, and --move-volumes accepts.
///
/// The command waits until the node is empty and other nodes have every binary and file that only it had. If --timeout
/// (10m) expires first, or no other node can run an instance, it prints the remaining instances with the reasons and
/// exits with 1; the node stays drained. JSON keys: node, changed, state, left, bound.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Example:\n  narun node drain n1\n  narun node drain n1 -y --timeout 2m\n  narun node drain n1 --no-wait"
)]
pub(crate) struct Drain {
    /// Name of the node
    node: String,
    /// Do not wait until the node is empty
    #[arg(long)]
    no_wait: bool,
    /// First move the instances that have volumes, like `narun volume move`
    #[arg(long, conflicts_with = "dry_run")]
    move_volumes: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// The JSON output.
#[derive(Serialize, Debug)]
struct Answer<'a> {
    node: &'a str,
    changed: bool,
    state: &'a str,
    left: &'a [wire::Left],
    /// Instances that were stopped because they are bound to the node.
    bound: &'a [String],
}

impl Drain {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        // Look up the node first, so that the user is not prompted about an unknown node.
        let name = client.node(&self.node).await?.name;
        let wanted = ImpactWanted::new(Operation::Drain, &name);
        if self.dry_run {
            return impact::dry_run(&client, &wanted, output).await;
        }
        let moves = Evacuation::offer(&client, &name, self.move_volumes, !self.yes).await?;
        let bound = match impact::announce_with(&client, &wanted, |all| moves.adjust(all)).await? {
            Some(Impact { consequences }) => {
                let stops = |one: &Consequence| (&one.kind, &one.fate) == (&ConsequenceKind::Instance, &Fate::Stops);
                consequences.into_iter().filter(stops).map(|one| one.subject).collect()
            }
            None => bound_to(&client.services().await?, &name),
        };
        if !bound.is_empty() && !confirmed(&question(&name, &bound), self.yes)? {
            note("nothing was drained");
            return Ok(());
        }
        moves.run(&client, connection.timeout()).await?;
        let changed = client.drain_node(&name).await?.changed;
        let left = if self.no_wait {
            client.node(&name).await?.drain
        } else {
            let deadline = Deadline::of(connection);
            let drain = emptied(deadline, &client, &name).await?;
            let late = || Failure::failed(format!("other nodes do not have all data of `{name}` yet"));
            let late = || {
                late().hint(format!("the drain continues; `narun node drain {name} --dry-run` lists what is missing"))
            };
            tokio::time::timeout_at(deadline.at, handed_over(&client, &wanted)).await.map_err(|_| late())?;
            Some(drain)
        };
        let left = left.ok_or_else(|| uncordoned(&name))?;
        let answer = Answer { node: &name, changed, state: left.state.as_str(), left: &left.left, bound: &bound };
        output.answer(&answer, || format!("node `{name}` is {}\n", left.state))
    }
}

/// The starting or running instances on a node that cannot move, if a node before 0.13.0 cannot tell.
fn bound_to(services: &[wire::Service], node: &str) -> Vec<String> {
    let is_bound = |service: &&wire::Service| {
        // Treat an unparsable specification as bound, so that the user is asked.
        let spec = ServiceSpec::from_yaml(&service.revision.spec);
        !spec.is_ok_and(|spec| matches!(spec.placement, Placement::Cluster { .. }) && !spec.uses_volumes())
    };
    let instances = services.iter().filter(is_bound).flat_map(|service| &service.instances);
    let here = instances
        .filter(|one| one.node == node && matches!(one.state, InstanceState::Starting | InstanceState::Running));
    here.map(|one| one.instance.clone()).collect()
}

fn question(node: &str, bound: &[String]) -> String {
    format!("Drain node `{node}`? These instances are bound to it and will be stopped: {}.", bound.join(", "))
}

/// When a drain or a departure times out.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    within: Duration,
    at: Instant,
}

impl Deadline {
    pub(crate) fn of(connection: &Connection) -> Self {
        let within = connection.timeout().unwrap_or(DRAINED_WITHIN);
        Self { within, at: Instant::now() + within }
    }

    pub(crate) fn left_ms(self) -> u64 {
        u64::try_from(self.at.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u64::MAX)
    }
}

/// Reports the data that is being copied and the work that a leaving node waits for, until nothing remains.
pub(crate) async fn handed_over(client: &Client, wanted: &ImpactWanted) {
    let is_awaited = |one: &&Consequence| match one.kind {
        ConsequenceKind::Blob | ConsequenceKind::Secret | ConsequenceKind::Plan => one.fate == Fate::Moves,
        _ => one.fate == Fate::Finishes && wanted.operation == Operation::Leave,
    };
    let (began, mut said) = (Instant::now(), Instant::now());
    while let Ok(Impact { consequences }) = client.impact(wanted).await {
        let awaited: Vec<&Consequence> = consequences.iter().filter(is_awaited).collect();
        let Some(first) = awaited.first() else { return };
        if said.elapsed() >= ASK_FOR {
            let (count, waited) = (words::count(awaited.len(), "item"), began.elapsed().as_secs());
            note(format!("`{}`: {count} left after {waited} s; {}", wanted.name, one_line(&first.message)));
            said = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the node is empty. On timeout, the error lists the remaining instances.
pub(crate) async fn emptied(deadline: Deadline, client: &Client, node: &str) -> Result<wire::Drain, Failure> {
    let Deadline { within, at: deadline } = deadline;
    let mut said = Vec::new();
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout_ms = u64::try_from(left.min(ASK_FOR).as_millis()).unwrap_or(u64::MAX);
        let drain = client.wait_for_drain(node, &WaitForDrain { timeout_ms }).await?.drain;
        let drain = drain.ok_or_else(|| uncordoned(node))?;
        if drain.left.is_empty() {
            return Ok(drain);
        }
        if left <= ASK_FOR {
            return Err(Failure::failed(late(node, within, &drain.left)).hint(format!(
                "the drain continues; `narun node info {node}` shows the remaining instances, `narun node uncordon {node}` cancels it"
            )));
        }
        if said != drain.left {
            note(format!("draining `{node}`:{}", listed(&drain.left)));
            said = drain.left;
        }
    }
}

fn uncordoned(node: &str) -> Failure {
    Failure::failed(format!("node `{node}` was uncordoned during the drain"))
}

fn late(node: &str, within: Duration, left: &[wire::Left]) -> String {
    let instances = words::count(left.len(), "instance");
    format!("node `{node}` is not drained after {}, {instances} left:{}", words::span(within), listed(left))
}

fn listed(left: &[wire::Left]) -> String {
    left.iter().map(|left| format!("\n  {}", left_text(left))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_reported_with_its_reason() {
        let left = [wire::Left { instance: "web-0".into(), reason: "there is no other node".into() }];
        assert_eq!(
            late("n1", Duration::from_secs(600), &left),
            "node `n1` is not drained after 10m, 1 instance left:\n  web-0: there is no other node"
        );
    }
}
