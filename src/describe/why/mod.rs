//! The messages of `narun why`: what blocks a service, an instance or a node, and what to do about it. Pure.
//!
//! Nothing is diagnosed here. Each node records its own causes, and this module only formats them.

mod cron;
pub mod failure;

use narun_client::wire::cron::CronHistory;
use narun_client::wire::states::{InstanceState, NodeStatus};
use narun_client::wire::{Instance, Node, Problem, Service, Status};
use narun_core::ports::variable_name;
use narun_core::reason::{Awaited, InstanceSubject, Reason};
use narun_core::time::Wall;

use crate::words::{self, awaited, nearest};

pub use narun_client::wire::why::Finding;

pub use cron::{only, outcome};

/// The error for a name without findings.
pub fn unknown(thing: &str) -> String {
    let nor_route = if thing.contains('.') { ", and no route has that host" } else { "" };
    format!("no service, instance or node `{thing}`{nor_route}")
}

/// The findings about the parts of an app.
pub fn of_parts<'a>(parts: impl Iterator<Item = &'a str>, status: &Status, services: &[Service]) -> Vec<Finding> {
    parts.flat_map(|part| findings(part, &Known { status, services, history: None })).collect()
}

/// The closest existing name to an unknown one.
pub fn meant<'a>(thing: &str, status: &'a Status, services: &'a [Service]) -> Option<&'a str> {
    let instances = services.iter().flat_map(|service| &service.instances).map(|one| one.instance.as_str());
    let named = services.iter().map(|service| service.service.as_str()).chain(instances);
    nearest(thing, named.chain(status.nodes.iter().map(|node| node.name.as_str())))
}

/// The entry of `hosts` that serves a host name: the name itself, or else its wildcard.
pub fn routed_host<'a>(name: &str, hosts: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    hosts.filter(|host| *host == name || Some(*host) == wildcard.as_deref()).min_by_key(|host| *host != name)
}

/// The cluster state that findings are derived from.
pub struct Known<'a> {
    pub status: &'a Status,
    pub services: &'a [Service],
    /// For a cron spec, its history or why that is unavailable, and the time at which it was read.
    pub history: Option<(Result<CronHistory, String>, Wall)>,
}

/// All findings about a name.
pub fn findings(thing: &str, known: &Known<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(service) = known.services.iter().find(|service| service.service == thing) {
        findings.extend(of_service(service, known));
    }
    let instances = known.services.iter().flat_map(|service| &service.instances);
    for instance in instances.filter(|instance| instance.instance == thing) {
        findings.push(of_instance(instance, known));
    }
    if findings.first().is_some_and(|first| first.kind == "instance" && !first.well) {
        findings.extend(known.problems(thing, "instance"));
    }
    if let Some(node) = known.status.nodes.iter().find(|node| node.name == thing) {
        findings.extend(of_node(node, known));
    }
    if findings.is_empty() {
        // Workflows, queues and secrets have only their problems to report.
        findings.extend(known.problems(thing, "problem"));
    }
    findings
}

/// Findings about the service, its problems, and each instance that is not healthy.
fn of_service(service: &Service, known: &Known<'_>) -> Vec<Finding> {
    let name = &service.service;
    let finding = |state: &str, well, message: String, hint: Option<&str>| Finding {
        subject: name.clone(),
        kind: "service",
        state: state.to_owned(),
        well,
        message,
        hint: hint.map(str::to_owned),
        lines: Vec::new(),
    };
    if let ("cron", Some((history, now))) = (service.revision.mode.as_str(), &known.history) {
        let cron = cron::ScheduleFacts { service, ledger: &known.status.ledger, history, now: *now };
        let mut problems = known.problems(name, "cron");
        // The history has more detail about the last run.
        let is_last_run = |problem: &Finding| matches!(Reason::parse(&problem.message), Reason::LastRunFailed { .. });
        problems.retain(|problem| history.is_err() || !is_last_run(problem));
        return [problems, cron::findings(&cron)].concat();
    }
    if owns_shared_volumes(service) {
        let hint = format!("`narun volume list {name}` shows them");
        return vec![finding(
            "shared-volumes",
            true,
            "has the shared volumes of its app, and runs nothing".to_owned(),
            Some(&hint),
        )];
    }
    if service.revision.stopped {
        let (author, at) = (&service.revision.author, words::seconds(&service.revision.at));
        let hint = format!("`narun service start {name}` starts it");
        return vec![finding("stopped", true, format!("stopped by a user on node {author} at {at}"), Some(&hint))];
    }
    let count = known.status.services.iter().find(|count| count.service == *name);
    let (ready, desired) = count.map_or((0, 0), |count| (count.ready, count.desired));
    let well = ready >= desired;
    let message = format!("{ready} of {} ready", words::count(desired as usize, "instance"));
    let mut findings = vec![finding(if well { "as wanted" } else { "short" }, well, message, None)];
    findings.extend(known.problems(name, "service"));
    findings.extend(service.instances.iter().map(|one| of_instance(one, known)).filter(|finding| !finding.well));
    findings
}

impl Known<'_> {
    /// The problems that the responding node reports for a subject.
    pub fn problems(&self, subject: &str, kind: &'static str) -> Vec<Finding> {
        let own = self.status.problems.iter().filter(|problem| problem.subject == subject);
        // These kinds have names of their own.
        let own =
            own.filter(|problem| kind == "problem" || !["workflow", "job", "secret"].contains(&problem.kind.as_str()));
        own.map(|Problem { subject, message, hint, .. }| Finding {
            subject: subject.clone(),
            kind,
            state: "problem".to_owned(),
            well: false,
            message: message.clone(),
            hint: Some(hint.clone()).filter(|hint| !hint.is_empty()),
            lines: Vec::new(),
        })
        .collect()
    }

    /// Whether a service runs a program installed on the host instead of a deployed binary.
    fn runs_in_place(&self, service: &str) -> bool {
        self.services.iter().any(|found| found.service == service && found.revision.images.is_empty())
    }

    /// When a node entered its current status.
    fn since(&self, node: &str) -> String {
        let found = self.status.nodes.iter().find(|found| found.name == node);
        found.map_or_else(|| "an unknown time".to_owned(), |node| words::seconds(&node.since))
    }
}

fn of_instance(instance: &Instance, known: &Known<'_>) -> Finding {
    let Instance { instance: name, service, node, .. } = instance;
    let error = instance.error.as_deref();
    let because = |what: &str| match error {
        Some(error) => format!("{what}: {error}"),
        None => what.to_owned(),
    };
    let mut output = format!("`narun logs --instance {name} --tail 20` shows its last output");
    if instance.enforced.landlock_abi.is_some() {
        output += "; a `Permission denied` there may come from its sandbox: `landlock` in the specification grants access to paths";
    }
    let restarts = words::count(instance.restarts as usize, "restart");
    let (well, message, hint) = match &instance.state {
        state if instance.pending.is_some() => {
            let pending = instance.pending.as_ref().map(words::pending).unwrap_or_default();
            let hint = format!(
                "narun keeps revision {} running and retries; a new deploy replaces both revisions",
                instance.revision
            );
            (
                false,
                format!("{} at revision {}: {pending}", because(&format!("is {state}")), instance.revision),
                Some(hint),
            )
        }
        InstanceState::Running if !instance.wanted => {
            (false, "is no longer assigned to this node: it is being moved, or is about to be stopped".into(), None)
        }
        InstanceState::Running if !instance.current => {
            // The same revision may resolve to different files or secrets by now.
            let message = format!(
                "was started before the latest change, with revision {}: it is replaced once the preceding instances are ready",
                instance.revision
            );
            (false, message, None)
        }
        InstanceState::Running if !instance.ready => {
            let why = match &instance.unhealthy {
                Some(wrong) => format!("is running, but is not healthy yet: {wrong}"),
                None => "is running, but is not ready yet".to_owned(),
            };
            (false, why, None)
        }
        InstanceState::Running if matches!(error.map(Reason::parse), Some(Reason::RefreshFailed { .. })) => {
            let hint = "narun retries every 10 s; `narun logs` shows the output of the `reload` command";
            (false, because("is running with outdated files"), Some(hint.to_owned()))
        }
        InstanceState::Running => (true, ran(instance), None),
        InstanceState::Finished if instance.ready => {
            let at = instance.exit.as_ref().map(|exit| words::seconds(&exit.at)).unwrap_or_default();
            let what = format!("exited with code 0 at {at}, and its restart policy does not restart it");
            (true, because(&what), Some(format!("`narun service restart {service}` runs it again")))
        }
        InstanceState::Finished => {
            let what = "has failed, and its restart policy is `never`";
            (false, because(what), Some(format!("{output}; `narun service restart {service}` runs it again")))
        }
        InstanceState::Pending => {
            let message = format!("node {node}, which is {}, has not reported it yet", instance.node_status);
            (false, message, Some(format!("`narun why {node}` shows the node's state")))
        }
        InstanceState::Fetching
            if known.runs_in_place(service)
                && !matches!(awaited(instance.error.as_deref()), Awaited::App | Awaited::PreDeploy) =>
        {
            let hint = format!("install it on {node}, which checks again automatically, or deploy to other nodes");
            (false, because("waits for its program"), error.map(|_| hint))
        }
        InstanceState::Fetching => {
            let what = awaited(instance.error.as_deref());
            let hint = match what {
                Awaited::Secrets => {
                    "`narun secret list` lists the secrets; the instance starts as soon as they are available"
                }
                Awaited::PreDeploy => "`narun logs` shows the output of `preDeploy`",
                Awaited::App => "`narun app info` shows the state of all parts of the app",
                _ => "`narun list-images` shows which nodes hold the binary, `narun image usage` how much has arrived",
            };
            (false, because(words::waiting(what)), error.map(|_| hint.to_owned()))
        }
        InstanceState::Starting => (false, "is starting".into(), None),
        InstanceState::Stopping if error.map(Reason::parse) == Some(Reason::Draining) => {
            let message = "is draining: it gets its stop signal when its open requests have finished, or after \
                           `drainSeconds` at the latest";
            let hint = "with `order: start-first` or a second replica, new requests do not wait for a drain";
            (false, message.into(), Some(hint.to_owned()))
        }
        InstanceState::Stopping => {
            (false, "was asked to stop, and is killed when its grace period expires".into(), None)
        }
        InstanceState::Backoff => {
            let at = instance.retry_at.as_deref().map(words::seconds);
            let until = at.map(|at| format!(" until {at}")).unwrap_or_default();
            let what = format!("is in backoff{until}, after {restarts}");
            (false, because(&what), Some(format!("narun restarts it automatically; {output}")))
        }
        InstanceState::CrashLoop => {
            let at = instance.retry_at.as_deref().map(words::seconds);
            let next = at.map(|at| format!(", and is retried at {at}")).unwrap_or_default();
            let hint = format!("{output}; `narun service start {service}` retries immediately");
            (false, because(&format!("keeps failing ({restarts}){next}")), Some(hint))
        }
        InstanceState::Unreachable => {
            let message = format!(
                "node {node} has been down since {}: the instance may or may not be running",
                known.since(node)
            );
            (false, message, Some(format!("`narun why {node}` shows the node's state")))
        }
        InstanceState::Stopped => {
            // The instance has a problem of its own only if its node is the cause.
            let problem = known.problems(&InstanceSubject { instance: name, node }.to_string(), "instance").pop();
            let hint =
                problem.map(|_| format!("`narun node info {node}` shows the node's labels, and whether it is drained"));
            (false, because(&format!("must not run on node {node} for now")), hint)
        }
        // A state added by a later version.
        other => (false, because(&format!("is {other}")), None),
    };
    let hints = [port_hint(instance).filter(|_| !well), hint];
    let hint = hints.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"));
    let subject = InstanceSubject { instance: name, node }.to_string();
    Finding { subject, kind: "instance", state: instance.state.to_string(), well, message, hint, lines: Vec::new() }
}

/// Where the program must listen, if its port accepts no connections. The user may never have seen that number.
fn port_hint(instance: &Instance) -> Option<String> {
    let port = [&instance.unhealthy, &instance.error].into_iter().flatten().find_map(|text| {
        let reason = match Reason::parse(text) {
            Reason::NotHealthy { cause, .. } => Reason::parse(&cause),
            reason => reason,
        };
        if let Reason::PortProbeFailed { port, .. } = reason { Some(port) } else { None }
    })?;
    Some(match instance.ports.iter().find(|(_, number)| **number == port) {
        Some((name, _)) => format!(
            "the program must listen on 127.0.0.1 or 0.0.0.0, on the port in `${}`; if it has a fixed port, set that \
             number as `port` in `ports`",
            variable_name(name)
        ),
        None => format!("check that the program listens on port {port}; in its own network, it must listen on 0.0.0.0"),
    })
}

/// Describes a healthy instance.
fn ran(instance: &Instance) -> String {
    let since = instance.started_at.as_deref().map(words::seconds).unwrap_or_default();
    let mut text = format!("running since {since}");
    if instance.restarts > 0 {
        let restarts = words::count(instance.restarts as usize, "restart");
        text.push_str(&format!(", after {restarts}; it last exited with {}", last_exit(instance)));
    }
    for missing in &instance.enforced.missing {
        text.push_str(&format!("; not enforced: {missing}"));
    }
    text
}

fn of_node(node: &Node, known: &Known<'_>) -> Vec<Finding> {
    let name = &node.name;
    let since = words::seconds(&node.since);
    let finding = |state: &str, well, message: String, hint: Option<String>| Finding {
        subject: name.clone(),
        kind: "node",
        state: state.to_owned(),
        well,
        message,
        hint,
        lines: Vec::new(),
    };
    let runs = words::count(node.instances as usize, "instance");
    let mut findings = vec![match &node.status {
        NodeStatus::Alive => finding("alive", true, format!("reachable since {since}, running {runs}"), None),
        NodeStatus::Suspect => {
            finding("suspect", false, format!("has not responded since {since}, and will be marked down shortly"), None)
        }
        NodeStatus::Down => {
            let hint = "check that the host is up and reachable; `narun start` on that host restarts the node";
            finding("down", false, Reason::OutOfReach { since }.to_string(), Some(hint.to_owned()))
        }
        other => finding(other.as_str(), false, "not seen since the responding node started".to_owned(), None),
    }];
    if node.role == "operator-only" {
        let message = "is an operator-only member, and runs no workloads".to_owned();
        findings.push(finding("operator-only", true, message, None));
    }
    if let Some(drain) = &node.drain {
        let at = words::seconds(&drain.since);
        let message = format!("{}, requested on node {} at {at}: it receives no new work", drain.state, drain.asked_at);
        findings.push(finding(
            drain.state.as_str(),
            true,
            message,
            Some(format!("`narun node uncordon {name}` makes it available again")),
        ));
        let left = drain.left.iter();
        findings.extend(left.map(|left| {
            let message = format!("{} is still there: {}", left.instance, left.reason);
            finding(drain.state.as_str(), false, message, None)
        }));
    }
    // The first finding already says that the node is down.
    let told = known.problems(name, "node").into_iter();
    let is_out_of_reach = |problem: &Finding| matches!(Reason::parse(&problem.message), Reason::OutOfReach { .. });
    findings.extend(told.filter(|problem| node.status != NodeStatus::Down || !is_out_of_reach(problem)));
    let here = known.services.iter().flat_map(|service| &service.instances).filter(|one| one.node == *name);
    findings.extend(here.map(|one| of_instance(one, known)).filter(|finding| !finding.well));
    findings
}

/// Describes how an instance last exited.
pub fn last_exit(instance: &Instance) -> String {
    let Some(exit) = &instance.exit else { return String::new() };
    let how = match (exit.code, exit.signal) {
        (Some(code), _) => format!("code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => String::new(),
    };
    if exit.oom_kills > 0 { format!("{how} (out of memory)") } else { how }
}

/// Whether a service is the part of an app that has its shared volumes, and no program.
pub fn owns_shared_volumes(Service { service, revision, .. }: &Service) -> bool {
    let is_owner = |spec: narun_spec::ServiceSpec| spec.owns_shared_volumes(!revision.images.is_empty());
    service.ends_with("-shared") && narun_spec::ServiceSpec::from_yaml(&revision.spec).is_ok_and(is_owner)
}
