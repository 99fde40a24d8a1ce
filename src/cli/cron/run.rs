//! `narun cron run`: starts an unscheduled run and waits for its result. Wiring.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use narun_client::wire::cron::{CronHistory, CronRow, HistoryWanted, RunAsked, RunNow};
use narun_client::wire::states::CronStatus;
use narun_client::{Client, ClientError};
use narun_describe::why::outcome;

use crate::connection::Connection;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::jobs::run::{EXIT_NARUN_FAILED, EXIT_TIMED_OUT};

/// The polling interval for the history: short enough to feel immediate, and cheap for a voter.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Run a schedule now
///
/// The node that holds the lease starts the run immediately. If an earlier run is in progress, `concurrencyPolicy`
/// applies. This also works for a paused schedule. With --wait, the command waits until the run finishes (or --timeout
/// expires) and exits with 0 on success, otherwise 1. JSON keys: service, node, request, run (a row of `narun cron
/// history`; null without --wait).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron run nightly\n  narun cron run nightly --wait --timeout 10m")]
pub(crate) struct RunSchedule {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    pub(super) cron: String,
    /// Node to run on; required with `cronScope: node`, not allowed otherwise
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Wait for the run to finish and exit with its result
    #[arg(long)]
    wait: bool,
    /// Exit with the program's exit code; 124 if it timed out, and 125 if it has no exit code
    #[arg(long, requires = "wait")]
    exit_code: bool,
}

impl RunSchedule {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let asked = client.cron_run(&self.cron, &RunNow { node: self.node }).await?;
        let RunAsked { service, node, request } = &asked;
        if !self.wait {
            let value = json!({ "service": service, "node": node, "request": request, "run": null });
            return output.answer(&value, || {
                format!("requested a run of `{service}`; see `narun cron history {service}` for the result\n")
            });
        }
        let row = followed(connection, &client, &asked).await?;
        let id = row.run_id.as_deref().map(words::short).unwrap_or_default();
        let value = json!({ "service": service, "node": node, "request": request, "run": row });
        if row.status == CronStatus::Success {
            return output.answer(&value, || format!("run {id} of `{service}` ended: {}\n", one_line(&outcome(&row))));
        }
        output.answer(&value, String::new)?;
        output.flush()?;
        Err(Failure::Said {
            code: if self.exit_code { exit_code(&row) } else { 1 },
            message: format!("run {id} of `{service}` ended: {}", one_line(&outcome(&row))),
            hint: Some(format!("`narun logs {service} --run {id}` shows its output")),
        })
    }
}

/// The exit code for a run that did not succeed.
fn exit_code(row: &CronRow) -> u8 {
    match row.exit_code.and_then(|code| u8::try_from(code).ok()) {
        _ if row.status == CronStatus::Timeout => EXIT_TIMED_OUT,
        Some(code @ 1..) => code,
        _ => EXIT_NARUN_FAILED,
    }
}

/// Waits until the requested run has finished.
async fn followed(connection: &Connection, client: &Client, asked: &RunAsked) -> Result<CronRow, Failure> {
    let deadline = connection.timeout().map(|within| (within, Instant::now() + within));
    let wanted = HistoryWanted { node: asked.node.clone(), limit: None };
    let mut said = String::new();
    loop {
        let stands = match client.cron_history(&asked.service, &wanted).await {
            // Only the ledger's result is authoritative.
            Ok(CronHistory { only_node: Some(node), .. }) => format!("node {node} cannot reach any ledger voter"),
            Ok(history) => match run_of(&history, &asked.request) {
                Some(row) if row.ended_at.is_some() => return Ok(row.clone()),
                Some(row) => {
                    let on = row.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
                    let id = row.run_id.as_deref().map(words::short).unwrap_or_default();
                    format!("run {id}{on} is {}", one_line(&outcome(row)))
                }
                None if is_gone(client, &asked.service).await? => {
                    return Err(Failure::failed(format!("`{}` was deleted before its run started", asked.service)));
                }
                None => waits(&history),
            },
            // The ledger is electing a leader, or the node is looking for a voter. The run is not affected.
            Err(ClientError::Refused(words)) if words.code == "unavailable" => words.message,
            Err(error) => return Err(error.into()),
        };
        if let Some((within, _)) = deadline.filter(|(_, deadline)| *deadline <= Instant::now()) {
            let within = words::span(within);
            let failure =
                Failure::failed(format!("the run of `{}` has not finished after {within}: {stands}", asked.service));
            return Err(failure.hint(format!("the run continues; see `narun cron history {}`", asked.service)));
        }
        if said != stands {
            note(format!("waiting for `{}`: {stands}", asked.service));
            said = stands;
        }
        let until = Instant::now() + POLL_INTERVAL;
        tokio::time::sleep_until(deadline.map_or(until, |(_, deadline)| deadline.min(until))).await;
    }
}

/// Returns true if the schedule was deleted, in which case its pending requests never run.
async fn is_gone(client: &Client, cron: &str) -> Result<bool, Failure> {
    match client.service(cron).await {
        Ok(_) => Ok(false),
        Err(error) if error.is_not_found() => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn run_of<'a>(history: &'a CronHistory, request: &str) -> Option<&'a CronRow> {
    history.rows.iter().find(|row| row.request.as_deref() == Some(request))
}

/// Explains what an unclaimed request is waiting for.
fn waits(history: &CronHistory) -> String {
    let is_open = |row: &&CronRow| row.run_id.is_some() && row.ended_at.is_none();
    if let Some(open) = history.rows.iter().find(is_open) {
        let id = open.run_id.as_deref().map(words::short).unwrap_or_default();
        return format!("run {id} is in progress and may have to finish first");
    }
    match history.jobs.iter().find_map(|job| job.holder.as_ref()) {
        Some(holder) => format!("node {holder} holds the lease and has not started the run yet"),
        None => format!("no node holds the lease; see `narun why {}`", history.service),
    }
}

#[cfg(test)]
mod tests {
    use narun_describe::samples::{nightly, run};

    use super::*;

    #[test]
    fn what_a_request_waits_for_is_reported() {
        assert_eq!(waits(&nightly(vec![run("success", 1)])), "node n1 holds the lease and has not started the run yet");
        let open = CronRow { ended_at: None, ..run("running", 1) };
        assert_eq!(waits(&nightly(vec![open])), "run ababababab is in progress and may have to finish first");
        let mut idle = nightly(Vec::new());
        idle.jobs[0].holder = None;
        assert_eq!(waits(&idle), "no node holds the lease; see `narun why nightly`");
    }
}
