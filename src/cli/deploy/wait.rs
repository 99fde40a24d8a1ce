//! `--wait`: waits until a revision is rolled out. Wiring.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::states::WaitOutcome;
use narun_client::wire::{Revised, WaitFor, Waited};

use crate::connection::Connection;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::words;
use crate::services::failure_text::last_lines;

/// The default timeout. Fetching and starting a binary and waiting for readiness takes seconds.
const WAIT_DEFAULT: Duration = Duration::from_secs(60);

/// The duration of one long poll.
const ASK_FOR: Duration = Duration::from_secs(20);

/// The `--wait` option.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct WaitArgs {
    /// Wait until all desired instances are ready and the binaries are fully replicated. Fails with the instances'
    /// errors if an instance cannot start or keeps failing, or if --timeout (60s) expires. With `restart: never`, waits
    /// until all instances have exited, however long that takes, and fails unless all exit with code 0
    #[arg(long)]
    pub(crate) wait: bool,
}

/// The result of the wait, as JSON.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct Arrived {
    pub(crate) desired: u32,
    pub(crate) ready: u32,
}

impl WaitArgs {
    /// Waits for the revision if `--wait` was given. The error describes what is missing or what failed.
    pub(crate) async fn arrived(
        self,
        connection: &Connection,
        client: &Client,
        revised: &Revised,
    ) -> Result<Option<Arrived>, Failure> {
        if !self.wait {
            return Ok(None);
        }
        let (service, revision) = (revised.service.as_str(), revised.revision);
        let within = connection.timeout().unwrap_or(WAIT_DEFAULT);
        let mut deadline = Instant::now() + within;
        let mut said = Vec::new();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout_ms = u64::try_from(left.min(ASK_FOR).as_millis()).unwrap_or(u64::MAX);
            let waited = client.wait(service, &WaitFor { revision, id: revised.id.clone(), timeout_ms }).await?;
            // Without --timeout, a program that runs once may take as long as it needs.
            let may_go_on = connection.timeout().is_none() && waited.running.is_some_and(|running| running > 0);
            match &waited.outcome {
                WaitOutcome::Done => return Ok(Some(Arrived { desired: waited.desired, ready: waited.ready })),
                WaitOutcome::Failed => {
                    return Err(Failure::failed(failed(service, revision, &waited)).hint(hint(service, &waited)));
                }
                _ if may_go_on => deadline = Instant::now() + within,
                _ if left <= ASK_FOR => {
                    return Err(Failure::failed(late(service, revision, within, &waited)).hint(hint(service, &waited)));
                }
                _ => {}
            }
            if said != waited.reasons {
                note(format!("waiting for `{service}`: {}", one_line(&waited.reasons.join("; "))));
                said = waited.reasons;
            }
        }
    }
}

fn failed(service: &str, revision: u32, waited: &Waited) -> String {
    format!("revision {revision} of `{service}` failed:{}", listed(waited))
}

fn late(service: &str, revision: u32, within: Duration, waited: &Waited) -> String {
    let Waited { desired, ready, running, .. } = waited;
    let (within, reasons) = (words::span(within), listed(waited));
    match running {
        Some(_) => format!("revision {revision} of `{service}` has not finished after {within}:{reasons}"),
        None => format!(
            "revision {revision} of `{service}` is not ready after {within}, {ready} of {desired} instances ready:{reasons}"
        ),
    }
}

/// The reasons and the last lines of the process that failed, each on a new line.
fn listed(waited: &Waited) -> String {
    let reasons = waited.reasons.iter().map(|reason| format!("\n  {}", one_line(reason)));
    let lines = waited.failure.as_ref().map(last_lines).unwrap_or_default();
    reasons.chain(lines.lines().map(|line| format!("\n{line}"))).collect()
}

fn hint(service: &str, waited: &Waited) -> String {
    let logs = match &waited.failure {
        Some(failure) => {
            format!("`narun logs {service} --run {}` shows the output of that run", one_line(&failure.run))
        }
        None => format!("`narun logs {service} --tail 20` shows its output"),
    };
    match waited.running {
        // The program is not restarted.
        Some(0) => logs,
        Some(_) => format!("it is still running; {logs}"),
        None => format!("{logs}, `narun why {service}` explains its state"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_reported() {
        let waited = Waited {
            outcome: "waiting".into(),
            desired: 3,
            ready: 2,
            running: None,
            failure: None,
            reasons: vec!["instance `web-2` on node `n3` is fetching".into()],
        };
        assert_eq!(
            late("web", 4, Duration::from_secs(60), &waited),
            "revision 4 of `web` is not ready after 1m, 2 of 3 instances ready:\n  instance `web-2` on node `n3` is fetching"
        );
        assert!(failed("web", 4, &waited).starts_with("revision 4 of `web` failed:\n  instance"));
        let once = Waited { running: Some(1), ..waited };
        assert!(
            late("job", 1, Duration::from_secs(5), &once).starts_with("revision 1 of `job` has not finished after 5s:")
        );
        assert!(hint("job", &once).starts_with("it is still running; `narun logs"));
    }
}
