//! `narun why`: diagnoses a service, an instance or a node. Wiring; the API provides the texts.

use clap::Args;

use narun_client::wire::cron::{CronHistory, HistoryWanted};
use narun_client::wire::routes::Route;
use narun_client::wire::states::ServiceMode;
use narun_client::{Client, ClientError};
use narun_describe::why::{Finding, Known, failure, findings, meant, of_parts, routed_host, unknown};
use narun_sys::clock::now;

use crate::connection::Connection;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::services::failure_text::quoted;

/// Explain why something is not running as specified, and how to fix it
///
/// THING is a service, a schedule, an app, an instance such as `web-0`, a node, or the host of a route. JSON is an
/// array of objects with the keys subject, kind (service, cron, instance, node or route), state, well, message, hint
/// and lines (the last lines of a failed process).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun why web\n  narun why nightly\n  narun why web-0\n  narun why n1")]
pub(crate) struct Why {
    /// A service, a schedule, an app, an instance, a node or a host
    thing: String,
}

/// A word with at least this many hexadecimal digits may be a job ID.
const JOB_DIGITS_MIN: usize = 6;

impl Why {
    pub(crate) async fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        // A URL stands for its host.
        if let Some((_, rest)) = self.thing.split_once("://") {
            self.thing = rest.split(['/', ':', '?', '#']).next().unwrap_or_default().to_owned();
        }
        let client = connection.client()?;
        let (status, services) = (client.status().await?, client.services().await?);
        if status.nodes.iter().all(|node| node.name != self.thing) {
            self.thing = crate::apps::names::service(&client, self.thing).await?;
        }
        let cron =
            services.iter().find(|service| service.service == self.thing && service.revision.mode == ServiceMode::Cron);
        let history = match cron {
            Some(cron) => Some(history(&client, &cron.service).await?),
            None => None,
        };
        let history = history.map(|history| (history, now()));
        let mut findings = findings(&self.thing, &Known { status: &status, services: &services, history });
        if findings.is_empty()
            && let Ok(app) = client.app(&self.thing).await
        {
            findings = of_parts(app.parts.iter().map(|part| part.service.as_str()), &status, &services);
        }
        // Only the node can query the proxies. A node of an earlier version has no routes to list.
        let is_meant = |route: &Route| {
            let is_subject = |service: &String| findings.iter().any(|finding| finding.subject == *service);
            routed_host(&self.thing, std::iter::once(route.host.as_str())).is_some()
                || route.service.as_ref().is_some_and(is_subject)
        };
        if client.routes().await.is_ok_and(|routes| routes.iter().any(is_meant)) {
            let findings: Vec<Finding> = client.why(&self.thing).await?;
            return output.answer(&findings, || text(&findings));
        }
        if findings.is_empty() {
            if client.departed_nodes().await.is_ok_and(|nodes| nodes.iter().any(|node| node.name == self.thing)) {
                // The node's refusal says when and how.
                client.node(&self.thing).await?;
            }
            let refusal = Failure::failed(unknown(&self.thing));
            let is_job = self.thing.len() >= JOB_DIGITS_MIN && self.thing.bytes().all(|byte| byte.is_ascii_hexdigit());
            return Err(refusal.hint(match (is_job, meant(&self.thing, &status, &services)) {
                (_, Some(near)) => format!("did you mean `{near}`?"),
                (true, None) => {
                    let id = &self.thing;
                    format!("for a job or a workflow run, use `narun job info {id}` or `narun workflow info {id}`")
                }
                (false, None) if self.thing.contains('.') => "see `narun route list`".to_owned(),
                (false, None) => "see `narun service list` and `narun node list`".to_owned(),
            }));
        }
        if let Some(service) = failure::failing(&self.thing, &services, &findings) {
            let history = client.history(service).await?;
            findings.extend(failure::of_history(&self.thing, service, &history, &findings));
        }
        output.answer(&findings, || text(&findings))
    }
}

/// A schedule's history, or the node's refusal. The other findings do not depend on it.
async fn history(client: &Client, cron: &str) -> Result<Result<CronHistory, String>, Failure> {
    match client.cron_history(cron, &HistoryWanted::default()).await {
        Ok(history) => Ok(Ok(history)),
        Err(ClientError::Refused(words)) => Ok(Err(words.message)),
        Err(error) => Err(error.into()),
    }
}

fn text(findings: &[Finding]) -> String {
    let mut out = String::new();
    for Finding { subject, message, hint, lines, .. } in findings {
        out += &format!("{}: {}\n", one_line(subject), one_line(message));
        out += &quoted(lines);
        if let Some(hint) = hint {
            out += &format!("  {}\n", one_line(hint));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use narun_client::wire::cron::Ledger;
    use narun_client::wire::{
        Drain, Enforced, Instance, Left, Node, PendingRevision, Problem, Service, ServiceCount, Status,
    };
    use narun_core::reason::Reason;
    use narun_describe::samples::{instance, web};

    use super::*;
    use crate::cluster::node_text::tests::node;

    fn told(thing: &str, instances: Vec<Instance>, nodes: Vec<Node>) -> String {
        let service = Service { instances, ..web() };
        let status = Status {
            node: Some("n1".into()),
            key: String::new(),
            cluster: String::new(),
            boot: 1,
            version: "0.1.0".into(),
            nodes,
            services: vec![ServiceCount {
                service: "web".into(),
                mode: "service".into(),
                stopped: false,
                desired: 3,
                running: 1,
                ready: 1,
            }],
            problems: vec![
                problem("web", "no node can run 1 instance", "add one"),
                problem("n2", "out of reach since then", "see"),
            ],
            cron_fires: false,
            network: [].into(),
            ledger: Ledger::default(),
            leftover_runs: Default::default(),
        };
        text(&findings(thing, &Known { status: &status, services: &[service], history: None }))
    }

    fn nodes() -> Vec<Node> {
        vec![node("n1", "alive"), node("n2", "down")]
    }

    fn failing(state: &str, error: &str) -> Instance {
        let error = Some(error.to_owned()).filter(|error| !error.is_empty());
        Instance { state: state.into(), ready: false, restarts: 5, error, ..instance("web-1", "n1", true) }
    }

    fn problem(subject: &str, message: &str, hint: &str) -> Problem {
        let (kind, code) = (String::new(), String::new());
        Problem { subject: subject.into(), kind, code, message: message.into(), hint: hint.into() }
    }

    #[test]
    fn a_service_says_what_is_missing_and_why() {
        let waits = Instance {
            retry_at: Some("2026-11-21T10:31:00.250Z".into()),
            ..failing("backoff", "cannot join the network namespace `/run/netns/a`: no such file or directory")
        };
        assert_eq!(
            told("web", vec![instance("web-0", "n1", true), waits], nodes()),
            "\
web: 1 of 3 instances ready
web: no node can run 1 instance
  add one
web-1 on n1: is in backoff until 2026-11-21T10:31:00Z, after 5 restarts: cannot join the network namespace \
`/run/netns/a`: no such file or directory
  narun restarts it automatically; `narun logs --instance web-1 --tail 20` shows its last output
"
        );
    }

    #[test]
    fn each_state_of_an_instance_has_its_cause() {
        for (one, words) in [
            (failing("crash-loop", "exited with code 3"), "keeps failing (5 restarts): exited with code 3\n"),
            (
                Instance {
                    ports: [("http".into(), 23931)].into(),
                    unhealthy: Some("port 23931: connection refused".into()),
                    ..failing("running", "")
                },
                "on the port in `$NARUN_PORT_HTTP`; if it has a fixed port",
            ),
            (
                failing(
                    "backoff",
                    &Reason::NotHealthy { within_seconds: 9, cause: "port 80: refused".into() }.to_string(),
                ),
                "check that the program listens on port 80",
            ),
            (failing("stopping", &Reason::Draining.to_string()), "is draining: it gets its stop signal"),
            (failing("crash-loop", ""), "`narun service start web` retries immediately"),
            (
                Instance {
                    pending: Some(PendingRevision {
                        revision: 3,
                        cannot_start: true,
                        reason: Some("cannot run as `nosuch`".into()),
                    }),
                    ..instance("web-1", "n1", true)
                },
                "is running at revision 2: revision 3 cannot start here: cannot run as `nosuch`\n",
            ),
            (failing("finished", "exited with code 3"), "restart policy is `never`: exited with code 3\n"),
            (failing("fetching", "no node in reach holds it"), "waits for its binary: no node in reach holds it\n"),
            (failing("stopped", "the node is drained"), "must not run on node n1 for now: the node is drained\n"),
            (failing("pending", ""), "node n1, which is alive, has not reported it yet\n"),
            (failing("later", "who knows"), "is later: who knows\n"),
            (
                Instance { node: "n2".into(), ..failing("unreachable", "") },
                "n2 has been down since 2026-11-21T10:00:00Z",
            ),
            (
                Instance { current: false, ..instance("web-1", "n1", true) },
                "was started before the latest change, with revision 2: it is replaced once",
            ),
            (Instance { state: "finished".into(), ..instance("web-1", "n1", true) }, "exited with code 0 at 2026"),
        ] {
            let text = told("web-1", vec![one], nodes());
            assert!(text.contains(words), "`{words}` is not in: {text}");
        }
        let moved = told("web-1", vec![failing("stopped", "its volumes have moved to `n2`")], nodes());
        assert!(!moved.contains("node info"), "{moved}");
        let weakened = Instance {
            enforced: Enforced { landlock_abi: Some(2), missing: vec!["TCP rules need version 4".into()] },
            ..instance("web-1", "n1", true)
        };
        assert_eq!(
            told("web-1", vec![weakened], nodes()),
            "web-1 on n1: running since 2026-11-21T10:30:00Z, after 1 restart; it last exited with signal 9; not enforced: TCP rules \
             need version 4\n"
        );
    }

    #[test]
    fn a_node_says_since_when_it_is_down_or_drained() {
        assert_eq!(
            told("n2", Vec::new(), nodes()),
            "\
n2: out of reach since 2026-11-21T10:00:00Z
  check that the host is up and reachable; `narun start` on that host restarts the node
"
        );
        let left = vec![Left { instance: "web-0".into(), reason: "no other node can take it".into() }];
        let drain =
            Drain { state: "draining".into(), since: "2026-11-21T09:00:00.000Z".into(), asked_at: "n2".into(), left };
        assert_eq!(
            told("n1", Vec::new(), vec![Node { drain: Some(drain), ..node("n1", "alive") }]),
            "\
n1: reachable since 2026-11-21T10:00:00Z, running 3 instances
n1: draining, requested on node n2 at 2026-11-21T09:00:00Z: it receives no new work
  `narun node uncordon n1` makes it available again
n1: web-0 is still there: no other node can take it
"
        );
        assert_eq!(told("n3", Vec::new(), nodes()), "");
    }

    fn told_of(service: Service) -> String {
        let status: Status = serde_json::from_value(serde_json::json!({
            "node": null, "key": "", "cluster": "", "boot": 1, "version": "", "nodes": [], "services": [], "problems": [],
            "cron_fires": false,
        }))
        .unwrap();
        text(&findings("web", &Known { status: &status, services: &[service], history: None }))
    }

    #[test]
    fn a_service_without_a_binary_waits_for_its_program() {
        let mut service = web();
        service.revision.images.clear();
        service.instances = vec![failing("fetching", "this host does not have `/opt/app`")];
        let text = told_of(service);
        assert!(
            text.contains("waits for its program: this host does not have `/opt/app`\n  install it on n1"),
            "{text}"
        );
    }

    #[test]
    fn what_is_stopped_says_who_stopped_it() {
        let mut service = web();
        service.revision.stopped = true;
        assert_eq!(
            told_of(service),
            "web: stopped by a user on node n1 at 2026-11-21T10:30:00Z\n  `narun service start web` starts it\n"
        );
    }
}
