//! The reasons that narun reports as text and that other code inspects. Pure.
//!
//! Reasons travel as text, between nodes and from the API to its clients. A producer builds a [`Reason`] and sends its
//! `Display` form; a consumer calls [`Reason::parse`] and never inspects the text itself.
//!
//! The wording is a wire format. Released versions match fragments of it, and the tests pin those fragments. Unknown
//! text is shown unchanged. The web UI also parses the subject of an instance's problem, such as `web-0 on n1`.

use std::fmt::{self, Display};

use crate::plan::{Ended, Memory};

/// Why an instance, a node or a cron job is not in its desired state.
///
/// A `detail` is empty, or continues the sentence and starts with its own separator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reason {
    Exited {
        code: i32,
        detail: String,
    },
    Signalled {
        signal: i32,
        detail: String,
    },
    NotHealthy {
        within_seconds: u64,
        cause: String,
    },
    PortInUse {
        port: u16,
        name: String,
    },
    PortProbeFailed {
        port: u16,
        detail: String,
    },
    HttpProbeFailed {
        path: String,
        port: u16,
        detail: String,
    },
    /// The program reported a problem through sd_notify(3).
    Notified {
        what: String,
    },
    /// The program has not sent an expected sd_notify(3) message.
    NotNotified {
        what: String,
    },
    PreStartFailed {
        program: String,
        how: String,
    },
    /// No node has started `preDeploy` yet.
    PreDeployPending,
    PreDeployRunning,
    /// The command of another revision is still running.
    PreDeployBehind,
    /// The ledger does not respond, so the state of `preDeploy` is unknown.
    PreDeployUnknown,
    PreDeployFailed {
        how: String,
    },
    /// A part's revision is not yet that of its app's current revision on this node.
    AppPending,
    /// A part waits for the app's `preDeploy`, which this service runs.
    AppPreDeploy {
        service: String,
    },
    /// A part waits for a service in its `dependsOn`.
    PartNotReady {
        service: String,
    },
    /// The stop signal waits for open requests.
    Draining,
    SecretMissing {
        name: String,
    },
    SecretRestricted {
        name: String,
    },
    SecretUndecryptable {
        name: String,
    },
    /// A running instance did not receive its changed files or secrets.
    RefreshFailed {
        cause: String,
    },
    /// A node's clock is too far from the voters' clocks to fire cron slots.
    ClockSkew {
        skew: String,
    },
    /// A node is down.
    OutOfReach {
        since: String,
    },
    /// The last run of a cron job failed. `due` is the run's slot, followed by its node if it had one.
    LastRunFailed {
        due: String,
        outcome: String,
    },
    /// A log query got no response from a node that is down.
    LogsOfDownNode {
        node: String,
        detail: String,
    },
    /// A log query got no complete response from a node that is up.
    LogsUnreachable {
        node: String,
        detail: String,
    },
    /// A probe command with an absolute path has failed.
    CommandProbeFailed {
        path: String,
        detail: String,
    },
    /// A sentence of the keeper or of another version that names a secret, a shared file or a command.
    About {
        topic: Topic,
        before: String,
        after: String,
    },
    /// Any other text.
    Other(String),
}

/// What a [`Reason::About`] names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    Secret,
    SharedFile,
    PreDeploy,
    PreStart,
}

impl Topic {
    /// In order of precedence: a `preDeploy` command that cannot read a secret waits for the secret.
    const ALL: [Self; 4] = [Self::Secret, Self::SharedFile, Self::PreDeploy, Self::PreStart];

    fn wording(self) -> &'static str {
        match self {
            Self::Secret => "{}secret `{}",
            Self::SharedFile => "{}the shared file `{}",
            Self::PreDeploy => "{}`preDeploy`{}",
            Self::PreStart => "{}`preStart`{}",
        }
    }
}

// The wording of each variant. `{}` stands for a field; a `{}` directly before another stands for a number.
const EXITED: &str = "exited with code {}{}";
const SIGNALLED: &str = "ended by signal {}{}";
const NOT_HEALTHY: &str = "not healthy within {} s: {}";
const PORT_IN_USE: &str = "port {} (`{}`) is in use on this node";
const PORT_PROBE_FAILED: &str = "port {}{}";
const HTTP_PROBE_FAILED: &str = "`{}` on port {}{}";
const COMMAND_PROBE_FAILED: &str = "`/{}`{}";
const NOTIFIED: &str = "it says {}";
const NOT_NOTIFIED: &str = "it has not said {}";
const PRE_START_FAILED: &str = "`preStart` failed: `{}` {}";
const PRE_DEPLOY_PENDING: &str = "waits for `preDeploy`";
const PRE_DEPLOY_RUNNING: &str = "`preDeploy` is running";
const PRE_DEPLOY_BEHIND: &str = "`preDeploy` of an earlier revision is still running; `narun service stop` ends it";
const PRE_DEPLOY_UNKNOWN: &str = "`preDeploy` is waiting for the ledger, which does not respond";
const PRE_DEPLOY_FAILED: &str = "`preDeploy` failed: {}; deploy again to retry it";
const APP_PENDING: &str = "waits for the current revision of its app";
const APP_PRE_DEPLOY: &str = "waits for the `preDeploy` of `{}`";
const PART_NOT_READY: &str = "waits for `{}` to be ready";
const DRAINING: &str = "waits for its open requests to finish";
const SECRET_MISSING: &str = "there is no secret `{}`";
const SECRET_RESTRICTED: &str = "the secret `{}` is restricted to other services (see `narun secret set --for`)";
const SECRET_UNDECRYPTABLE: &str =
    "this node cannot decrypt the secret `{}` yet; another node must re-encrypt it first";
const REFRESH_FAILED: &str = "cannot give it new files: {}";
const CLOCK_SKEW: &str = "its clock is {}";
const OUT_OF_REACH: &str = "out of reach since {}";
const LOGS_OF_DOWN_NODE: &str = "node `{}` is down{}";
const LOGS_UNREACHABLE: &str = "node `{}` cannot be queried{}";
const LAST_RUN_FAILED: &str = "the last run, due at {}, ended with {}";

/// SIGKILL; see signal(7). The OOM killer also sends it.
const SIGKILL: i32 = 9;

/// The hint for a program that daemonizes.
const FOREGROUND: &str = "\nhint: an instance lasts as long as its first process; have the program stay in the \
                          foreground, by an option such as `--foreground`, `--no-daemon` or `daemon off;`";

impl Reason {
    /// The inverse of `Display`. It loses nothing: the result always displays as `text`.
    pub fn parse(text: &str) -> Self {
        Self::parse_known(text)
            .filter(|reason| reason.to_string() == text)
            .unwrap_or_else(|| Self::Other(text.to_owned()))
    }

    fn parse_known(text: &str) -> Option<Self> {
        let reason = if let Some([code, detail]) = fields(EXITED, text) {
            Self::Exited { code: code.parse().ok()?, detail }
        } else if let Some([signal, detail]) = fields(SIGNALLED, text) {
            Self::Signalled { signal: signal.parse().ok()?, detail }
        } else if let Some([within, cause]) = fields(NOT_HEALTHY, text) {
            Self::NotHealthy { within_seconds: within.parse().ok()?, cause }
        } else if let Some([port, name]) = fields(PORT_IN_USE, text) {
            Self::PortInUse { port: port.parse().ok()?, name }
        } else if let Some([port, detail]) = fields(PORT_PROBE_FAILED, text) {
            Self::PortProbeFailed { port: port.parse().ok()?, detail }
        } else if let Some([what]) = fields(NOTIFIED, text) {
            Self::Notified { what }
        } else if let Some([what]) = fields(NOT_NOTIFIED, text) {
            Self::NotNotified { what }
        } else if let Some([program, how]) = fields(PRE_START_FAILED, text) {
            Self::PreStartFailed { program, how }
        } else if text == PRE_DEPLOY_PENDING {
            Self::PreDeployPending
        } else if text == PRE_DEPLOY_RUNNING {
            Self::PreDeployRunning
        } else if text == PRE_DEPLOY_BEHIND {
            Self::PreDeployBehind
        } else if text == PRE_DEPLOY_UNKNOWN {
            Self::PreDeployUnknown
        } else if let Some([how]) = fields(PRE_DEPLOY_FAILED, text) {
            Self::PreDeployFailed { how }
        } else if text == DRAINING {
            Self::Draining
        } else if text == APP_PENDING {
            Self::AppPending
        } else if let Some([service]) = fields(APP_PRE_DEPLOY, text) {
            Self::AppPreDeploy { service }
        } else if let Some([service]) = fields(PART_NOT_READY, text) {
            Self::PartNotReady { service }
        } else if let Some([path, port, detail]) = fields(HTTP_PROBE_FAILED, text) {
            Self::HttpProbeFailed { path, port: port.parse().ok()?, detail }
        } else if let Some([name]) = fields(SECRET_MISSING, text) {
            Self::SecretMissing { name }
        } else if let Some([name]) = fields(SECRET_RESTRICTED, text) {
            Self::SecretRestricted { name }
        } else if let Some([name]) = fields(SECRET_UNDECRYPTABLE, text) {
            Self::SecretUndecryptable { name }
        } else if let Some([cause]) = fields(REFRESH_FAILED, text) {
            Self::RefreshFailed { cause }
        } else if let Some([skew]) = fields(CLOCK_SKEW, text) {
            Self::ClockSkew { skew }
        } else if let Some([since]) = fields(OUT_OF_REACH, text) {
            Self::OutOfReach { since }
        } else if let Some([node, detail]) = fields(LOGS_UNREACHABLE, text) {
            Self::LogsUnreachable { node, detail }
        } else if let Some([node, detail]) = fields(LOGS_OF_DOWN_NODE, text) {
            Self::LogsOfDownNode { node, detail }
        } else if let Some([due, outcome]) = fields(LAST_RUN_FAILED, text) {
            Self::LastRunFailed { due, outcome }
        } else if let Some([path, detail]) = fields(COMMAND_PROBE_FAILED, text) {
            Self::CommandProbeFailed { path, detail }
        } else {
            let about = |topic: Topic| Some((topic, fields(topic.wording(), text)?));
            let (topic, [before, after]) = Topic::ALL.into_iter().find_map(about)?;
            Self::About { topic, before, after }
        };
        Some(reason)
    }

    /// An exit with `code` and nothing else to report.
    pub fn exited(code: i32) -> Self {
        Self::Exited { code, detail: String::new() }
    }

    /// Describes how a program exited. A restarted node compares the result with the report that it stored, possibly as
    /// an earlier version, so the whole text is a format.
    pub fn of_exit(exit: &Ended) -> Self {
        let detail = match (exit.lack_of_memory(), exit.background()) {
            (Some(cause), _) if exit.signal == Some(SIGKILL) => format!(": {cause}"),
            // The program survived the kill of another of its processes, or exited as a result.
            (Some(cause), _) => {
                let cause = if exit.out_of_memory == Memory::Own { "it had used up its memory" } else { cause };
                format!("; {cause}, for which the kernel killed {} of its processes", exit.oom_kills)
            }
            (None, Some(left)) if exit.code == Some(0) => format!(": {left}{FOREGROUND}"),
            (None, _) => String::new(),
        };
        match (exit.code, exit.signal) {
            (Some(code), _) => Self::Exited { code, detail },
            (None, Some(signal)) => Self::Signalled { signal, detail },
            (None, None) => Self::Other(format!("ended{detail}")),
        }
    }

    /// What an instance with this reason is waiting for.
    pub fn awaited(&self) -> Awaited {
        // A secret or a file in the cause takes precedence.
        let caused = |cause: &str, own| match Self::parse(cause).awaited() {
            nested @ (Awaited::Secrets | Awaited::Files) => nested,
            _ => own,
        };
        match self {
            Self::AppPending | Self::AppPreDeploy { .. } | Self::PartNotReady { .. } => Awaited::App,
            Self::SecretMissing { .. }
            | Self::SecretRestricted { .. }
            | Self::SecretUndecryptable { .. }
            | Self::About { topic: Topic::Secret, .. } => Awaited::Secrets,
            Self::About { topic: Topic::SharedFile, .. } => Awaited::Files,
            Self::PreDeployPending
            | Self::PreDeployRunning
            | Self::PreDeployBehind
            | Self::PreDeployUnknown
            | Self::About { topic: Topic::PreDeploy, .. } => Awaited::PreDeploy,
            Self::PreDeployFailed { how } => caused(how, Awaited::PreDeploy),
            Self::NotHealthy { cause, .. } | Self::PreStartFailed { how: cause, .. } => caused(cause, Awaited::Program),
            Self::RefreshFailed { cause } => caused(cause, Awaited::Binary),
            Self::Exited { .. }
            | Self::Signalled { .. }
            | Self::PortInUse { .. }
            | Self::PortProbeFailed { .. }
            | Self::HttpProbeFailed { .. }
            | Self::CommandProbeFailed { .. }
            | Self::Notified { .. }
            | Self::NotNotified { .. }
            | Self::About { topic: Topic::PreStart, .. } => Awaited::Program,
            Self::Draining
            | Self::ClockSkew { .. }
            | Self::OutOfReach { .. }
            | Self::LastRunFailed { .. }
            | Self::LogsOfDownNode { .. }
            | Self::LogsUnreachable { .. }
            | Self::Other(_) => Awaited::Binary,
        }
    }

    /// Whether this is a normal stage of an update, as opposed to a problem.
    pub fn is_routine_wait(&self) -> bool {
        matches!(self, Self::PreDeployPending | Self::PreDeployRunning | Self::PreDeployBehind | Self::Draining)
            || self.awaited() == Awaited::App
    }
}

impl Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited { code, detail } => fill(f, EXITED, &[code, detail]),
            Self::Signalled { signal, detail } => fill(f, SIGNALLED, &[signal, detail]),
            Self::NotHealthy { within_seconds, cause } => fill(f, NOT_HEALTHY, &[within_seconds, cause]),
            Self::PortInUse { port, name } => fill(f, PORT_IN_USE, &[port, name]),
            Self::PortProbeFailed { port, detail } => fill(f, PORT_PROBE_FAILED, &[port, detail]),
            Self::HttpProbeFailed { path, port, detail } => fill(f, HTTP_PROBE_FAILED, &[path, port, detail]),
            Self::Notified { what } => fill(f, NOTIFIED, &[what]),
            Self::NotNotified { what } => fill(f, NOT_NOTIFIED, &[what]),
            Self::PreStartFailed { program, how } => fill(f, PRE_START_FAILED, &[program, how]),
            Self::PreDeployPending => f.write_str(PRE_DEPLOY_PENDING),
            Self::PreDeployRunning => f.write_str(PRE_DEPLOY_RUNNING),
            Self::PreDeployBehind => f.write_str(PRE_DEPLOY_BEHIND),
            Self::PreDeployUnknown => f.write_str(PRE_DEPLOY_UNKNOWN),
            Self::PreDeployFailed { how } => fill(f, PRE_DEPLOY_FAILED, &[how]),
            Self::Draining => f.write_str(DRAINING),
            Self::AppPending => f.write_str(APP_PENDING),
            Self::AppPreDeploy { service } => fill(f, APP_PRE_DEPLOY, &[service]),
            Self::PartNotReady { service } => fill(f, PART_NOT_READY, &[service]),
            Self::SecretMissing { name } => fill(f, SECRET_MISSING, &[name]),
            Self::SecretRestricted { name } => fill(f, SECRET_RESTRICTED, &[name]),
            Self::SecretUndecryptable { name } => fill(f, SECRET_UNDECRYPTABLE, &[name]),
            Self::RefreshFailed { cause } => fill(f, REFRESH_FAILED, &[cause]),
            Self::ClockSkew { skew } => fill(f, CLOCK_SKEW, &[skew]),
            Self::OutOfReach { since } => fill(f, OUT_OF_REACH, &[since]),
            Self::LastRunFailed { due, outcome } => fill(f, LAST_RUN_FAILED, &[due, outcome]),
            Self::LogsOfDownNode { node, detail } => fill(f, LOGS_OF_DOWN_NODE, &[node, detail]),
            Self::LogsUnreachable { node, detail } => fill(f, LOGS_UNREACHABLE, &[node, detail]),
            Self::CommandProbeFailed { path, detail } => fill(f, COMMAND_PROBE_FAILED, &[path, detail]),
            Self::About { topic, before, after } => fill(f, topic.wording(), &[before, after]),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// Writes `template` with each `{}` replaced by the next of `values`.
fn fill(f: &mut fmt::Formatter<'_>, template: &str, values: &[&dyn Display]) -> fmt::Result {
    let mut literals = template.split("{}");
    f.write_str(literals.next().unwrap_or_default())?;
    values.iter().zip(literals).try_for_each(|(value, literal)| write!(f, "{value}{literal}"))
}

/// The inverse of [`fill`]: the `N` values in `text`, or `None` if `text` does not match `template`.
fn fields<const N: usize>(template: &str, text: &str) -> Option<[String; N]> {
    let mut literals = template.split("{}").peekable();
    let mut rest = text.strip_prefix(literals.next()?)?;
    let mut values = Vec::new();
    while let Some(literal) = literals.next() {
        let (value, after) = match (literal, literals.peek()) {
            (_, None) => (rest.strip_suffix(literal)?, ""),
            ("", Some(_)) => rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(rest.len())),
            (_, Some(_)) => rest.split_once(literal)?,
        };
        values.push(value.to_owned());
        rest = after;
    }
    values.try_into().ok()
}

/// What an instance or a pending revision is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Awaited {
    Secrets,
    Files,
    PreDeploy,
    /// Another part of its app.
    App,
    /// The program was started, but has failed or is not healthy.
    Program,
    /// The default, because a node reports no reason while a download makes progress.
    #[default]
    Binary,
}

/// Names a secret within a launch error, so that [`Reason::awaited`] returns [`Awaited::Secrets`].
pub fn secret(name: impl Display) -> String {
    format!("the secret `{name}`")
}

/// Names a shared file within a launch or fetch error, so that [`Reason::awaited`] returns [`Awaited::Files`].
pub fn shared_file(name: impl Display) -> String {
    format!("the shared file `{name}`")
}

/// The subject of a problem or finding about an instance: `web-0 on n1`. `src/ui/now.js` parses it too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InstanceSubject<'a> {
    pub instance: &'a str,
    pub node: &'a str,
}

impl<'a> InstanceSubject<'a> {
    const SEPARATOR: &'static str = " on ";

    /// Returns `None` for the subject of a node or a service, whose names contain no spaces.
    pub fn parse(subject: &'a str) -> Option<Self> {
        subject.split_once(Self::SEPARATOR).map(|(instance, node)| Self { instance, node })
    }
}

impl Display for InstanceSubject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.instance, Self::SEPARATOR, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::Awaited::{App, Binary, Files, PreDeploy, Program, Secrets};
    use super::*;

    #[test]
    fn every_reason_round_trips_and_keeps_the_fragment_that_0_12_1_matches() {
        let s = str::to_owned;
        let starts = [
            (Reason::exited(0), "exited with code 0", Program),
            (Reason::Exited { code: -1, detail: s("; 2 more") }, "exited with code", Program),
            (Reason::Signalled { signal: 9, detail: s(": it used up its memory") }, "ended by signal", Program),
            (Reason::NotHealthy { within_seconds: 9, cause: s("port 80: refused") }, "not healthy", Program),
            (Reason::PortInUse { port: 80, name: s("http") }, "port ", Program),
            (Reason::PortProbeFailed { port: 80, detail: s(": connection refused") }, "port ", Program),
            (Reason::HttpProbeFailed { path: s("/up"), port: 80, detail: s(" returned 500") }, "`/", Program),
            (Reason::Notified { what: s("that it is stopping") }, "it says", Program),
            (Reason::NotNotified { what: s("that it is ready; it says: {}") }, "it has not said", Program),
            (Reason::PreStartFailed { program: s("sh"), how: s("exited with code 1") }, "`preStart`", Program),
            (Reason::PreDeployPending, "waits for", PreDeploy),
            (Reason::PreDeployRunning, "`preDeploy` is running", PreDeploy),
            (Reason::PreDeployBehind, "`preDeploy`", PreDeploy),
            (Reason::PreDeployUnknown, "`preDeploy`", PreDeploy),
            (Reason::PreDeployFailed { how: s("exited with code 3") }, "`preDeploy`", PreDeploy),
            (Reason::AppPending, "waits for", App),
            (Reason::AppPreDeploy { service: s("shop-web") }, "waits for", App),
            (Reason::PartNotReady { service: s("shop-db") }, "waits for", App),
            (Reason::RefreshFailed { cause: s("no space") }, "cannot give it new files", Binary),
            (Reason::ClockSkew { skew: s("10m ahead of the voters' clocks") }, "its clock", Binary),
            (Reason::OutOfReach { since: s("2026-11-21T10:00:00Z") }, "out of reach", Binary),
            (Reason::LastRunFailed { due: s("noon on n1"), outcome: s("failure") }, "the last run, ", Binary),
            (
                Reason::LogsOfDownNode { node: s("n2"), detail: s(": its lines are missing") },
                "node `n2` is down",
                Binary,
            ),
            (Reason::LogsUnreachable { node: s("n2"), detail: s(": timed out") }, "node `n2` cannot be", Binary),
            (Reason::Other(s("no reachable node holds the binary")), "", Binary),
        ];
        for (reason, start, awaited) in starts {
            let text = reason.to_string();
            assert!(text.starts_with(start), "{text}");
            assert_eq!((Reason::parse(&text), reason.awaited()), (reason, awaited));
        }
        for reason in [
            Reason::SecretMissing { name: s("db") },
            Reason::SecretRestricted { name: s("db") },
            Reason::SecretUndecryptable { name: s("db") },
        ] {
            let text = reason.to_string();
            assert!(text.contains("secret `db`"), "{text}");
            assert_eq!((Reason::parse(&text), reason.awaited()), (reason, Secrets));
        }
        assert_eq!(Reason::exited(0).to_string(), "exited with code 0");
        assert_eq!([secret("db"), shared_file("conf")], ["the secret `db`", "the shared file `conf`"]);
    }

    #[test]
    fn the_wording_of_0_12_1_is_classified_and_preserved() {
        for (text, awaited) in [
            ("the secret `db` is for other services (see `narun secret set --for`)", Secrets),
            ("this node cannot decrypt the secret `db` yet; it waits for one that can", Secrets),
            ("`preDeploy` has failed: cannot read the secret `db`: damaged; a deploy runs it again", Secrets),
            ("cannot give the shared file `conf` to `www`: only a node that runs as root can", Files),
            ("`preDeploy` waits for the ledger, which does not answer", PreDeploy),
            ("`preDeploy` has failed: exited with code 3; a deploy runs it again", PreDeploy),
            ("`preStart` has failed: `sh` was ended by signal 9", Program),
            ("it says that it is not well (WATCHDOG=trigger)", Program),
            ("`/bin/check` exited with code 1", Program),
            ("`check` exited with code 1", Binary),
        ] {
            let reason = Reason::parse(text);
            assert_eq!((reason.to_string().as_str(), reason.awaited()), (text, awaited));
            assert!(!reason.is_routine_wait(), "{text}");
        }
        assert!(Reason::PreDeployPending.is_routine_wait() && Reason::PreDeployRunning.is_routine_wait());
        assert!(!Reason::PreDeployUnknown.is_routine_wait());
    }

    #[test]
    fn malformed_text_is_preserved() {
        for text in ["", "exited with code ", "exited with code 007", "port 99999: refused", "port é"] {
            assert_eq!(Reason::parse(text), Reason::Other(text.to_owned()));
        }
    }

    #[test]
    fn an_instance_subject_round_trips() {
        let subject = InstanceSubject { instance: "web-0", node: "n1" };
        assert_eq!(subject.to_string(), "web-0 on n1");
        assert_eq!(InstanceSubject::parse("web-0 on n1"), Some(subject));
        assert_eq!(InstanceSubject::parse("web"), None);
    }
}
