//! `narun cron`: due times, runs and their results. Wiring. Slots are formatted by pure functions here, runs by
//! `text`.

#[cfg(test)]
mod command_tests;
pub(crate) mod run;
pub(crate) mod text;

use std::time::Duration;

use clap::{Args, Subcommand};
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::cron::{CronHistory, HistoryWanted};
use narun_client::wire::{Revised, Service};
use narun_core::reason::Reason;
use narun_describe::slots::{Slot, slots};
use narun_describe::why::only;
use narun_spec::schedule::SLOTS_MAX;
use narun_spec::{RunMode, ServiceSpec};
use narun_sys::clock::now;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use run::RunSchedule;

/// The number of slots shown by default.
pub(crate) const NEXT: usize = 5;

/// How long the ledger may lack a leader before a deploy warns about it. Node startup and elections take less time.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);

/// The polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Subcommand, Debug)]
pub(crate) enum Cron {
    List(List),
    Next(Next),
    Run(RunSchedule),
    Pause(Pause),
    Resume(Resume),
    History(History),
    /// Delete a schedule, like `narun service delete`
    #[command(after_long_help = "Example:\n  narun cron delete nightly -y")]
    Delete(crate::services::Delete),
}

/// Show the next due times of a schedule
///
/// Columns and JSON keys: SCHEDULED_AT LOCAL_TIME TIMEZONE.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron next nightly\n  narun cron next nightly -n 20 -o json")]
pub(crate) struct Next {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    cron: String,
    /// Number of due times to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = NEXT as u64, value_parser = clap::value_parser!(u64).range(1..=SLOTS_MAX as u64))]
    count: u64,
}

/// List schedules with their next due times and last runs
///
/// Columns: SERVICE CRON_SCHEDULE TIMEZONE NEXT LAST STATUS. JSON keys: service, cron_schedule, timezone, suspended,
/// next (the next due times), rows (the last run, with the keys of `narun cron history`; null if the ledger is
/// unavailable).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron list")]
pub(crate) struct List {}

/// Pause a schedule
///
/// Stores a revision with `suspend: true`. Runs in progress continue. Slots that become due while the schedule is
/// paused are recorded as `suspended` and are not caught up. `narun cron run` still works. JSON keys: service,
/// revision, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron pause nightly")]
pub(crate) struct Pause {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    cron: String,
}

/// Resume a paused or stopped schedule
///
/// Undoes `narun cron pause` and `narun service stop`. JSON keys: service, revision, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron resume nightly")]
pub(crate) struct Resume {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    cron: String,
}

/// List the runs of a schedule, newest first
///
/// Columns: RUN_ID SCHEDULED_AT STARTED_AT ENDED_AT STATUS EXIT_CODE ATTEMPTS ERROR.
///
/// Run statuses: pending (claimed), running, retrying (waiting for the next attempt), success, failure, timeout,
/// failure-to-start, replaced, aborted, lost (its node was lost). Statuses of slots without a run: skipped (an earlier
/// run was in progress), missed, suspended, caught-up (a later slot ran instead). Consecutive slots without a run share
/// one line.
///
/// JSON keys: the columns in lower case, and state (the status as `narun job` names it), attempts_max, node, trigger
/// (slot or asked), count, last_scheduled_at, revision, request.
///
/// The history comes from the ledger's voters. If no voter is reachable, the node shows only its own runs and prints a
/// warning.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun cron history nightly\n  narun cron history nightly -n 5 -o json")]
pub(crate) struct History {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    cron: String,
    /// Show only runs on this node (for `cronScope: node`)
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Maximum number of lines
    #[arg(short = 'n', long, value_name = "LIMIT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

impl Cron {
    pub(crate) async fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        if let Self::Next(Next { cron, .. })
        | Self::Run(RunSchedule { cron, .. })
        | Self::Pause(Pause { cron })
        | Self::Resume(Resume { cron })
        | Self::History(History { cron, .. }) = &mut self
        {
            *cron = crate::apps::names::service(&connection.client()?, std::mem::take(cron)).await?;
        }
        match self {
            Self::List(List {}) => {
                let crons = connection.client()?.crons().await?;
                output.answer(&crons, || text::list(&crons))
            }
            Self::Next(next) => next.run(connection, output).await,
            Self::Run(run) => run.run(connection, output).await,
            Self::Pause(Pause { cron }) => {
                let revised = connection.client()?.cron_pause(&cron).await?;
                output.answer(&revised, || told(&revised, "paused until `narun cron resume`"))
            }
            Self::Resume(Resume { cron }) => {
                let revised = connection.client()?.cron_resume(&cron).await?;
                output.answer(&revised, || told(&revised, "resumed"))
            }
            Self::History(history) => history.run(connection, output).await,
            Self::Delete(delete) => delete.run(connection, output).await,
        }
    }
}

fn told(revised: &Revised, done: &str) -> String {
    let Revised { service, revision, changed, .. } = revised;
    match changed {
        true => format!("schedule `{service}` {done}: revision {revision}\n"),
        false => format!("schedule `{service}` is unchanged: revision {revision}\n"),
    }
}

impl History {
    async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let wanted = HistoryWanted { node: self.node, limit: self.limit };
        let history = connection.client()?.cron_history(&self.cron, &wanted).await?;
        print_history(&history, output)
    }
}

/// Prints the history of a schedule or of a scheduled workflow.
pub(crate) fn print_history(history: &CronHistory, output: &mut Output) -> Result<(), Failure> {
    note_source(history);
    note_clocks(history);
    if history.rows.is_empty() {
        note(match &history.only_node {
            None => format!("`{}` has no history yet", history.service),
            Some(node) => format!("node {node} has no local runs of `{}`", history.service),
        });
    }
    output.answer(&history.rows, || text::history(history))
}

/// Warns about nodes whose clock prevents them from firing the spec. The history alone would not explain the missing
/// slots.
fn note_clocks(history: &CronHistory) {
    for barred in
        history.barred.iter().filter(|barred| matches!(Reason::parse(&barred.reason), Reason::ClockSkew { .. }))
    {
        note(format!("node {} cannot run this schedule: {}", barred.node, barred.reason));
    }
}

/// Warns if the history may be stale or does not come from the ledger.
pub(crate) fn note_source(history: &CronHistory) {
    if let Some(node) = &history.only_node {
        note(only(node));
    }
    if let Some(as_of) = history.jobs.iter().filter_map(|job| job.as_of.as_deref()).min() {
        let as_of = words::seconds(as_of);
        note(format!("the ledger has no reachable leader: showing a voter's data as of {as_of}"));
    }
}

/// Warns on deploy if the deploy resumes a paused schedule, or if the ledger currently cannot fire any slots.
pub(crate) async fn note_firing(client: &Client, name: &str, suspend: bool) -> Result<(), Failure> {
    let was_paused = match client.service(name).await {
        Ok(service) => service.revision.suspended,
        Err(error) if error.is_not_found() => false,
        Err(error) => return Err(error.into()),
    };
    if was_paused && !suspend {
        note(format!("`{name}` is paused; a deploy without `suspend: true` resumes it"));
    }
    let deadline = Instant::now() + SETTLED_WITHIN;
    while let Some(why) = client.ledger().await?.why {
        if Instant::now() >= deadline {
            note(format!("cron scheduling is currently unavailable: {why}"));
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Next {
    async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let service = connection.client()?.service(&self.cron).await?;
        let spec = spec_of(&service)?;
        if !matches!(spec.mode, RunMode::Cron(_)) {
            return Err(Failure::failed(format!("`{}` is a service; only schedules have due times", self.cron)));
        }
        if service.revision.suspended {
            note(format!("`{0}` is paused: these slots will not run until `narun cron resume {0}`", self.cron));
        }
        let slots = slots(&spec, now(), usize::try_from(self.count).unwrap_or(SLOTS_MAX)).map_err(Failure::failed)?;
        output.answer(&slots, || text(&slots))
    }
}

/// Parses a service's specification with this version of narun.
pub(crate) fn spec_of(service: &Service) -> Result<ServiceSpec, Failure> {
    ServiceSpec::from_yaml(&service.revision.spec).map_err(|mistakes| {
        let name = &service.service;
        Failure::failed(format!("this version of narun cannot parse the specification of `{name}`:\n{mistakes}"))
            .hint("it may have been written by a newer version")
    })
}

/// The table of `cron next`.
pub(crate) fn text(slots: &[Slot]) -> String {
    let row = |slot: &Slot| [slot.scheduled_at.clone(), slot.local_time.clone(), slot.timezone.to_owned()];
    table(["SCHEDULED_AT", "LOCAL_TIME", "TIMEZONE"], slots.iter().map(row))
}

#[cfg(test)]
mod tests {
    use narun_core::time::Wall;

    use super::*;

    fn shown(lines: &str, count: usize) -> Vec<Slot> {
        let spec = ServiceSpec::parse(&format!("name: nightly\ntag: v1\n{lines}")).unwrap();
        // 2026-10-24T12:00:00Z, the day before daylight saving time ends in Berlin.
        slots(&spec, Wall(1_792_843_200_000), count).unwrap()
    }

    #[test]
    fn slots_are_shown_in_utc_and_in_their_zone() {
        let slots = shown("cronSchedule: 30 2 * * *\ntimezone: Europe/Berlin", 3);
        assert_eq!(
            text(&slots),
            "\
SCHEDULED_AT          LOCAL_TIME                 TIMEZONE
2026-10-25T00:30:00Z  2026-10-25T02:30:00+02:00  Europe/Berlin
2026-10-26T01:30:00Z  2026-10-26T02:30:00+01:00  Europe/Berlin
2026-10-27T01:30:00Z  2026-10-27T02:30:00+01:00  Europe/Berlin
"
        );
        assert_eq!(
            serde_json::to_value(&slots[0]).unwrap(),
            serde_json::json!({
                "scheduled_at": "2026-10-25T00:30:00Z",
                "local_time": "2026-10-25T02:30:00+02:00",
                "timezone": "Europe/Berlin",
            })
        );
    }

    #[test]
    fn a_service_has_no_slots_and_a_cron_spec_as_many_as_are_asked_for() {
        assert_eq!(shown("replicas: 1", 5), []);
        assert_eq!(shown("cronSchedule: '@hourly'", 20).len(), 20);
    }
}
