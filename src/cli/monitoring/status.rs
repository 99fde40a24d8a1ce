//! `narun status`: a one-screen summary of the cluster. Wiring, plus pure formatting.

use clap::Args;

use narun_client::wire;
use narun_client::wire::cron::{Ledger, LeftoverRun, Voter};
use narun_client::wire::states::{NodeStatus, ServiceMode};

use crate::apps;
use crate::cluster::node_text;
use crate::connection::Connection;
use crate::console::escape::fields;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;

/// Show members, ledger, services and problems
///
/// Cron scheduling is active while the ledger has a leader and a majority of its voters is reachable; otherwise the
/// reason is shown. JSON keys: node, key, cluster, boot, version, nodes, services, leftover_runs (service,
/// run_id, node), problems, cron_fires, network, ledger (voters, learners, leader, quorum, in_reach, fires, why).
///
/// For an app, shows its parts, its URLs, and the problems that concern it. JSON keys: app, revision, parts, urls,
/// problems.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Examples:\n  narun status\n  narun status shop\n  narun status --check >/dev/null || alert"
)]
pub(crate) struct Status {
    /// Show only this app
    #[arg(value_name = "APP")]
    app_name: Option<String>,
    /// Exit with code 1 if there is a problem, for monitoring
    #[arg(long)]
    check: bool,
}

impl Status {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let problems = if let Some(name) = &self.app_name {
            apps::status::show(&client, &client.app(name).await?, output).await?
        } else {
            let status = client.status().await?;
            output.answer(&status, || text(&fields(&status)))?;
            status.problems.len()
        };
        match problems {
            0 => Ok(()),
            _ if !self.check => Ok(()),
            count => output.flush().and_then(|()| Err(Failure::failed(words::count(count, "problem")))),
        }
    }
}

fn text(status: &wire::Status) -> String {
    let alive = status.nodes.iter().filter(|node| node.status == NodeStatus::Alive).count();
    let mut out = format!(
        "Cluster  {}, {}, {alive} alive\nNode     {}, narun {}, started {}\nLedger   {}\n\n",
        words::short(&status.cluster),
        words::count(status.nodes.len(), "member"),
        status.node.as_deref().unwrap_or("not named yet"),
        status.version,
        times(status.boot),
        ledger(&status.ledger),
    );
    let member = |node: &wire::Node| {
        [
            node.name.clone(),
            node_text::status(node),
            words::seconds(&node.since),
            node.instances.to_string(),
            node.addresses.first().cloned().unwrap_or_default(),
        ]
    };
    out += &table(["NODE", "STATUS", "SINCE", "INSTANCES", "ADDRESS"], status.nodes.iter().map(member));
    out.push('\n');

    let (crons, services): (Vec<_>, Vec<_>) =
        status.services.iter().partition(|service| service.mode == ServiceMode::Cron);
    if services.is_empty() {
        out += "No services\n";
    } else {
        let row = |service: &&wire::ServiceCount| {
            let numbers = [service.desired, service.running, service.ready].map(|number| number.to_string());
            let [desired, running, ready] = numbers;
            [service.service.clone(), desired, running, ready, state(service).to_owned()]
        };
        out += &table(["SERVICE", "DESIRED", "RUNNING", "READY", "STATE"], services.iter().map(row));
    }
    if !crons.is_empty() {
        let name = |cron: &&wire::ServiceCount| match cron.stopped {
            true => format!("{} (paused)", cron.service),
            false => cron.service.clone(),
        };
        out += &format!("\nSchedules: {}\n", crons.iter().map(name).collect::<Vec<_>>().join(", "));
    }
    if !status.leftover_runs.is_empty() {
        out += "\nStill running, although lost or deleted\n";
        for LeftoverRun { service, run_id, node } in &status.leftover_runs {
            out += &format!("  {service}: run {} on {node}\n", words::short(run_id));
        }
    }
    out.push('\n');

    out += &problems_text(&status.problems);
    if !status.network.is_empty() {
        out += "\nNetwork errors since this node started\n";
        for (name, count) in &status.network {
            let note = if name.starts_with("strangers_") { " (from non-members, such as removed nodes)" } else { "" };
            out += &format!("  {name}: {count}{note}\n");
        }
    }
    out
}

pub(crate) fn problems_text(problems: &[wire::Problem]) -> String {
    let mut out = if problems.is_empty() { "No problems\n" } else { "Problems\n" }.to_owned();
    for problem in problems {
        out += &format!("  {}: {}\n", problem.subject, problem.message);
        if !problem.hint.is_empty() {
            out += &format!("    {}\n", problem.hint);
        }
    }
    out
}

/// Summarizes the voters, the quorum, and whether cron scheduling is active.
fn ledger(ledger: &Ledger) -> String {
    let fires = match &ledger.why {
        None => "cron scheduling is active".to_owned(),
        Some(why) => format!("cron scheduling is unavailable: {why}"),
    };
    if ledger.voters.is_empty() {
        return fires;
    }
    let voter = |voter: &Voter| match &voter.status {
        NodeStatus::Alive if ledger.leader.as_ref() == Some(&voter.node) => format!("{} (leader)", voter.node),
        NodeStatus::Alive => voter.node.clone(),
        status => format!("{} ({status})", voter.node),
    };
    let voters: Vec<_> = ledger.voters.iter().map(voter).collect();
    let quorum = format!("quorum {} of {}, {} reachable", ledger.quorum, ledger.voters.len(), ledger.in_reach);
    format!("voters {}; {quorum}; {fires}", voters.join(", "))
}

fn state(service: &wire::ServiceCount) -> &'static str {
    match service {
        _ if service.stopped => "stopped",
        _ if service.ready >= service.desired => "ready",
        _ => "degraded",
    }
}

fn times(number: u64) -> String {
    if number == 1 { "once".to_owned() } else { format!("{number} times") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node_text::tests::node;

    fn service(name: &str, ready: u32) -> wire::ServiceCount {
        wire::ServiceCount {
            service: name.into(),
            mode: "service".into(),
            stopped: false,
            desired: 3,
            running: 3,
            ready,
        }
    }

    fn majority(fires: bool) -> Ledger {
        let voter = |node: &str, status: &str| Voter { node: node.into(), status: status.into() };
        Ledger {
            voters: vec![
                voter("n1", "alive"),
                voter("n2", "down"),
                voter("n3", if fires { "alive" } else { "suspect" }),
            ],
            learners: Vec::new(),
            leader: fires.then(|| "n1".into()),
            quorum: 2,
            in_reach: 2,
            fires,
            why: (!fires).then(|| "no voter leads".into()),
        }
    }

    #[test]
    fn the_ledger_says_whether_slots_are_fired() {
        assert_eq!(
            ledger(&majority(false)),
            "voters n1, n2 (down), n3 (suspect); quorum 2 of 3, 2 reachable; cron scheduling is unavailable: no voter leads"
        );
        let alone = Ledger { why: Some("nobody answers".into()), ..Ledger::default() };
        assert_eq!(ledger(&alone), "cron scheduling is unavailable: nobody answers");
    }

    #[test]
    fn status_fits_on_one_screen() {
        let cron = wire::ServiceCount { mode: "cron".into(), desired: 0, running: 0, ..service("nightly", 0) };
        let paused = wire::ServiceCount { service: "weekly".into(), stopped: true, ..cron.clone() };
        let stopped = wire::ServiceCount { stopped: true, running: 0, ..service("old", 0) };
        let status = wire::Status {
            node: Some("n1".into()),
            key: "cd".repeat(32),
            cluster: "ab".repeat(32),
            boot: 1,
            version: "0.1.0".into(),
            nodes: vec![node("n1", "alive"), node("n2", "down")],
            services: vec![cron, stopped, service("web", 2), paused],
            leftover_runs: vec![LeftoverRun { service: "sync".into(), run_id: "ef".repeat(16), node: "n1".into() }],
            problems: vec![wire::Problem {
                subject: "node n2".into(),
                kind: "node".into(),
                code: "node-down".into(),
                message: "is down since 2026-11-21T10:00:00Z".into(),
                hint: "start it again there with `narun start`".into(),
            }],
            cron_fires: false,
            network: [("handshakes_failed".into(), 7)].into(),
            ledger: majority(true),
        };
        assert_eq!(
            text(&status),
            "\
Cluster  ababababab, 2 members, 1 alive
Node     n1, narun 0.1.0, started once
Ledger   voters n1 (leader), n2 (down), n3; quorum 2 of 3, 2 reachable; cron scheduling is active

NODE  STATUS  SINCE                 INSTANCES  ADDRESS
n1    alive   2026-11-21T10:00:00Z  3          10.0.0.1:7470
n2    down    2026-11-21T10:00:00Z  3          10.0.0.1:7470

SERVICE  DESIRED  RUNNING  READY  STATE
old      3        0        0      stopped
web      3        3        2      degraded

Schedules: nightly, weekly (paused)

Still running, although lost or deleted
  sync: run efefefefef on n1

Problems
  node n2: is down since 2026-11-21T10:00:00Z
    start it again there with `narun start`

Network errors since this node started
  handshakes_failed: 7
"
        );
        let quiet =
            wire::Status { services: vec![], leftover_runs: vec![], problems: vec![], network: [].into(), ..status };
        assert!(text(&quiet).ends_with("No services\n\nNo problems\n"));
    }
}
