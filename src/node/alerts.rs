//! Logs one line for each change that matters to an operator: a problem appears or is resolved, a member joins or
//! leaves.
//!
//! [`Alerts`] is pure. It compares the current problems (those of `narun status`) with those already logged. A program
//! that fails repeatedly is a single problem: a problem is logged once it has persisted or recurred, and is resolved
//! once it has been absent for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::NodeName;
use narun_core::reason::InstanceSubject;
use narun_core::time::Mono;
use narun_engine::notifications::presence::Presence;
use narun_engine::view::{Problem, ProblemCode, View};

use crate::handle::NodeHandle;

/// How often to check whether a problem has persisted or is resolved.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state that has been logged.
#[derive(Debug, Default)]
struct Alerts {
    problems: BTreeMap<Key, TrackedProblem>,
    members: Option<BTreeSet<NodeName>>,
}

/// Identifies a problem independently of the numbers in its message.
type Key = (String, ProblemCode);

#[derive(Debug)]
struct TrackedProblem {
    /// The message when the problem first appeared.
    message: String,
    presence: Presence,
    is_reported: bool,
}

/// A line for the log.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Alert {
    Wrong { subject: String, message: String },
    Over { subject: String, message: String },
    Joined(NodeName),
    Left(NodeName),
}

impl Alerts {
    fn look(&mut self, now: Mono, view: &View) -> Vec<Alert> {
        let mut alerts = self.look_at_members(view);
        let me = view.me.name.as_ref();
        let current = view.problems.iter().filter(|problem| is_logged_here(problem, me));
        let current: BTreeMap<Key, &Problem> = current.map(|it| ((it.subject.clone(), it.code.clone()), it)).collect();
        for (key, Problem { subject, message, .. }) in &current {
            let presence = Presence::new(now, node_of(subject).is_some());
            let new = || TrackedProblem { message: message.clone(), presence, is_reported: false };
            let known = self.problems.entry(key.clone()).or_insert_with(new);
            if !known.is_reported && now >= known.presence.starts_at() {
                known.is_reported = true;
                alerts.push(Alert::Wrong { subject: subject.clone(), message: message.clone() });
            }
        }
        let is_over = |key: &Key, known: &mut TrackedProblem| {
            known.presence.observe(now, current.contains_key(key));
            now >= known.presence.ends_at()
        };
        let over: Vec<(Key, TrackedProblem)> = self.problems.extract_if(.., is_over).collect();
        for ((subject, _), known) in over {
            // A subject whose problem has turned into another, such as a crash loop, has not recovered.
            let is_well = self.problems.keys().all(|(other, _)| *other != subject);
            if known.is_reported && is_well {
                alerts.push(Alert::Over { subject, message: known.message });
            }
        }
        alerts
    }

    fn look_at_members(&mut self, view: &View) -> Vec<Alert> {
        let members: BTreeSet<NodeName> = view.nodes.iter().map(|node| node.name.clone()).collect();
        let before = self.members.replace(members.clone()).unwrap_or_else(|| members.clone());
        let joined = members.difference(&before).cloned().map(Alert::Joined);
        joined.chain(before.difference(&members).cloned().map(Alert::Left)).collect()
    }

    /// Whether an alert can become due without a change of the view.
    fn is_waiting(&self) -> bool {
        !self.problems.is_empty()
    }
}

/// The node of an instance's problem, or `None` for any other problem.
fn node_of(subject: &str) -> Option<&str> {
    InstanceSubject::parse(subject).map(|subject| subject.node)
}

/// Only the node that runs an instance logs its problems.
fn is_logged_here(problem: &Problem, me: Option<&NodeName>) -> bool {
    node_of(&problem.subject).is_none_or(|node| me.is_some_and(|me| me.as_str() == node))
}

/// Logs alerts until the node stops.
pub async fn tell(node: NodeHandle, now: impl Fn() -> Mono) {
    let mut alerts = Alerts::default();
    let mut view = node.views();
    loop {
        let newest = view.borrow_and_update().clone();
        for alert in alerts.look(now(), &newest) {
            log(&alert);
        }
        tokio::select! {
            changed = view.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL), if alerts.is_waiting() => {}
        }
    }
}

fn log(alert: &Alert) {
    match alert {
        Alert::Wrong { subject, message } => tracing::warn!("{subject}: {message}"),
        Alert::Over { subject, message } => tracing::info!("{subject}: resolved: {message}"),
        Alert::Joined(name) => tracing::info!("{name}: joined the cluster"),
        Alert::Left(name) => tracing::info!("{name}: left the cluster"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use narun_engine::view::Me;

    use super::*;

    type Wrong = (&'static str, ProblemCode, String);

    fn view(problems: Vec<Wrong>) -> View {
        let problem = |(subject, code, message): Wrong| Problem {
            subject: subject.to_owned(),
            code,
            message,
            hint: String::new(),
        };
        let me = Me { name: Some(NodeName::new("n1").unwrap()), ..Me::default() };
        View { me: Arc::new(me), problems: Arc::new(problems.into_iter().map(problem).collect()), ..View::default() }
    }

    /// Samples `wrong` every half second and collects the alerts.
    fn lines(seconds: u64, wrong: impl Fn(u64) -> Vec<Wrong>) -> Vec<(u64, Alert)> {
        let mut alerts = Alerts::default();
        let mut lines = Vec::new();
        for at in (0..seconds * 1000).step_by(500) {
            lines.extend(alerts.look(Mono(at), &view(wrong(at))).into_iter().map(|alert| (at / 1000, alert)));
        }
        lines
    }

    #[test]
    fn a_program_that_fails_again_and_again_is_one_line() {
        let wrong = |at: u64| match at {
            // The program alternates between failing and running.
            0..60_000 if at % 3_000 < 1_500 => {
                let state = if at.is_multiple_of(1_000) { "backoff" } else { "starting" };
                let message = format!("{state}, {} restarts: exited with code 3", at / 3_000);
                vec![("web-0 on n1", ProblemCode::Retried, message)]
            }
            _ => Vec::new(),
        };
        let lines = lines(200, wrong);
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(matches!(&lines[0], (1, Alert::Wrong { message, .. }) if message.contains("exited with code 3")));
        assert!(
            matches!(&lines[1], (145..150, Alert::Over { message, .. }) if message.contains("code 3")),
            "{lines:?}"
        );
    }

    #[test]
    fn a_lost_member_is_reported_when_it_goes_and_when_it_is_back() {
        let wrong = |at: u64| match at {
            10_000..40_000 => {
                vec![("n2", ProblemCode::OutOfReach, "out of reach since 2026-11-21T10:00:00Z".to_owned())]
            }
            _ => Vec::new(),
        };
        let lines = lines(60, wrong);
        assert!(matches!(&lines[..], [(11, Alert::Wrong { .. }), (45, Alert::Over { .. })]), "{lines:?}");
    }

    #[test]
    fn moments_and_the_instances_of_others_are_not_told() {
        let wrong = |at: u64| match at {
            0 => {
                let message = "fetching, 0 restarts: no reachable node holds the binary".to_owned();
                vec![("web-0 on n1", ProblemCode::Retried, message)]
            }
            _ => vec![("web-1 on n2", ProblemCode::CrashLoop, "crash-loop, 7 restarts: exited with code 3".to_owned())],
        };
        assert_eq!(lines(100, wrong), []);
    }
}
