//! `narun why` for cron specs: what blocks the next slot, and the outcome of the last run. Pure.

use std::time::Duration;

use narun_client::wire::Service;
use narun_client::wire::cron::{CronHistory, CronRow, Ledger};
use narun_client::wire::states::CronStatus;
use narun_core::time::Wall;
use narun_spec::{RunMode, ServiceSpec};

use super::Finding;
use crate::{slots, words};

/// The inputs for explaining a cron spec.
pub(super) struct ScheduleFacts<'a> {
    pub(super) service: &'a Service,
    pub(super) ledger: &'a Ledger,
    /// The history, or why it is unavailable.
    pub history: &'a Result<CronHistory, String>,
    pub(super) now: Wall,
}

/// The findings, starting with those that block the next slot.
pub(super) fn findings(known: &ScheduleFacts<'_>) -> Vec<Finding> {
    let name = &known.service.service;
    let mut findings = Vec::new();
    let mut find = |state: &str, well, message: String, hint: Option<String>| {
        findings.push(Finding {
            subject: name.clone(),
            kind: "cron",
            state: state.to_owned(),
            well,
            message,
            hint,
            lines: Vec::new(),
        });
    };
    let revision = &known.service.revision;
    if revision.suspended {
        let at = words::seconds(&revision.at);
        let how = match (revision.stopped, revision.cause.as_str()) {
            (true, "stop" | "cancel") => "stopped",
            (_, "pause") => "paused",
            _ => "suspended by its specification",
        };
        let message = format!("{how}, on node {} at {at}: no slot fires", revision.author);
        find("paused", true, message, Some(format!("`narun cron resume {name}` resumes it")));
    }
    if let Some(why) = known.ledger.why.as_ref().filter(|_| !known.ledger.fires) {
        let hint =
            "a slot is run only when a majority of the voters agree; `narun status` shows which of them are down";
        find("no majority", false, format!("no schedule can fire: {why}"), Some(hint.to_owned()));
    }
    match known.history {
        Err(why) => find("unknown", false, why.clone(), None),
        Ok(history) => {
            if let Some(problem) = lease(history).filter(|_| known.ledger.fires && !revision.suspended) {
                find(problem.state, false, problem.message, problem.hint);
            }
            if let Some(until) = ahead(history, known.now) {
                let until = words::seconds(&until.to_string());
                let message = format!(
                    "no slot fires before {until}: a clock was set back, and earlier slots were already decided"
                );
                let hint = format!(
                    "no slot runs twice; `narun cron run {name}` runs it now; if the clock is wrong, correct it"
                );
                find("ahead", false, message, Some(hint));
            }
            if let Some(as_of) = history.jobs.iter().filter_map(|job| job.as_of.as_deref()).min() {
                let message =
                    format!("the following is as of {}: no ledger leader is reachable", words::seconds(as_of));
                find("old", false, message, None);
            }
            if let Some(node) = &history.only_node {
                find("own", false, only(node), None);
            }
            let asked: u64 = history.jobs.iter().map(|job| job.asked).sum();
            if asked > 0 {
                let runs = words::count(usize::try_from(asked).unwrap_or(usize::MAX), "run");
                let hint =
                    "they start once a node holds the lease and, if runs may not overlap, the active run has finished";
                find("asked", false, format!("{runs} requested but not started"), Some(hint.to_owned()));
            }
            for row in open(history) {
                find(row.status.as_str(), row.status != CronStatus::Retrying, format!("run {}", told(row)), None);
            }
            if let Some(row) =
                history.rows.first().filter(|row| matches!(row.status, CronStatus::Missed | CronStatus::Skipped))
            {
                let error = row.error.as_deref().unwrap_or_default();
                let message =
                    format!("the last slot, {}, was {}: {error}", words::seconds(&row.scheduled_at), row.status);
                find(row.status.as_str(), false, message, gap_hint(&row.status, name));
            }
            if let Some(row) = history.rows.iter().find(|row| row.run_id.is_some() && row.ended_at.is_some()) {
                let well = row.status == CronStatus::Success;
                let id = row.run_id.as_deref().map(words::short).unwrap_or_default();
                let hint = format!("`narun logs {name} --run {id}` shows its output");
                // A successful run has an error only if it left processes behind.
                let hint = (!well || row.error.is_some()).then_some(hint);
                find(row.status.as_str(), well, format!("the last finished run was {}", told(row)), hint);
            }
        }
    }
    if let Some((state, message)) = next(known).filter(|_| !revision.suspended) {
        find(state, true, message, None);
    }
    findings
}

/// The notice for a history that comes from one node instead of the ledger.
pub fn only(node: &str) -> String {
    format!("no ledger voter is reachable: showing only the runs that node {node} recorded locally")
}

/// Describes the outcome or current state of a run.
pub fn outcome(row: &CronRow) -> String {
    let mut text = row.status.to_string();
    // For a run that awaits a retry, the error already describes the last attempt.
    if row.status != CronStatus::Retrying {
        text += &row.exit_code.map(|code| format!(", exit code {code}")).unwrap_or_default();
        if let (Some(attempt), Some(max @ 2..)) = (row.attempts, row.attempts_max) {
            text += &format!(", attempt {attempt}/{max}");
        }
    }
    if let Some(error) = &row.error {
        text += &format!(": {error}");
    }
    text
}

/// How far the last decided slot must be in the future to be reported. Normal clock skew is smaller.
const AHEAD_MIN: Duration = Duration::from_secs(5);

/// A problem with a lease.
struct LeaseProblem {
    state: &'static str,
    message: String,
    hint: Option<String>,
}

/// Explains why no node holds the lease, if the ledger reports none. With `cronScope: node`, ineligible nodes are
/// ignored.
fn lease(history: &CronHistory) -> Option<LeaseProblem> {
    if history.only_node.is_some() {
        return None;
    }
    let is_barred = |node: &Option<String>| history.barred.iter().any(|barred| Some(&barred.node) == node.as_ref());
    let is_idle = history.jobs.iter().filter(|job| !is_barred(&job.node)).any(|job| job.holder.is_none());
    let nobody_can = history.jobs.iter().all(|job| job.holder.is_none() && is_barred(&job.node));
    if !is_idle && !nobody_can {
        return None;
    }
    if history.barred.is_empty() {
        let message = "no node holds its lease at the moment: it is assigned within seconds".to_owned();
        return Some(LeaseProblem { state: "no lease", message, hint: None });
    }
    let barred = history.barred.iter().map(|barred| format!("{} ({})", barred.node, barred.reason));
    let message = format!("no node holds its lease; ineligible nodes: {}", barred.collect::<Vec<_>>().join("; "));
    let hint =
        "make one of these nodes available, or change the specification's nodes, constraints or binaries".to_owned();
    Some(LeaseProblem { state: "no node", message, hint: Some(hint) })
}

/// The time up to which all cron jobs are decided, if it is in the future.
fn ahead(history: &CronHistory, now: Wall) -> Option<Wall> {
    let decided = history.jobs.iter().filter_map(|job| job.decided_until.as_ref()?.parse::<Wall>().ok());
    decided.min().filter(|until| *until > now.plus(AHEAD_MIN))
}

fn open(history: &CronHistory) -> impl Iterator<Item = &CronRow> {
    history.rows.iter().filter(|row| row.run_id.is_some() && row.ended_at.is_none())
}

/// Describes a run.
fn told(row: &CronRow) -> String {
    let id = row.run_id.as_deref().map(words::short).unwrap_or_default();
    let due = words::seconds(&row.scheduled_at);
    let node = row.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
    format!("{id}, due at {due}{node}: {}", outcome(row))
}

fn gap_hint(status: &CronStatus, name: &str) -> Option<String> {
    let hint = match status {
        CronStatus::Skipped => {
            "a run took longer than the schedule's interval: `concurrencyPolicy` controls overlaps, and `jobTimeoutSeconds` limits \
             the run time"
        }
        _ => "`catchUp` runs missed slots late, and `startingDeadlineSeconds` sets how late a run may start",
    };
    Some(format!("{hint}; `narun cron history {name}` shows all slots"))
}

/// The state and the message for the next slot.
fn next(known: &ScheduleFacts<'_>) -> Option<(&'static str, String)> {
    let spec = ServiceSpec::from_yaml(&known.service.revision.spec).ok()?;
    let RunMode::Cron(_) = spec.mode else { return None };
    let decided = known.history.as_ref().ok().and_then(|history| ahead(history, known.now));
    Some(match slots::slots(&spec, decided.unwrap_or(known.now), 1).ok()?.first() {
        Some(slot) => ("due", format!("next due at {}", slot.shown())),
        None => ("ended", "never due again: all its slots are in the past".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use narun_client::wire::cron::{Barred, CronJob};

    use super::*;
    use crate::samples::{gap, nightly, run, web};

    fn spec() -> Service {
        let mut service = web();
        service.service = "nightly".into();
        service.revision.mode = "cron".into();
        service.revision.spec = "{name: nightly, tag: v1, cronSchedule: '0 2 * * *', timezone: Europe/Berlin}".into();
        service
    }

    fn said(service: &Service, ledger: &Ledger, history: &Result<CronHistory, String>) -> Vec<String> {
        let mut history = history.clone();
        for job in history.iter_mut().flat_map(|history| &mut history.jobs) {
            job.decided_until = Some("2026-10-24T00:00:00.000Z".into());
        }
        told(service, ledger, &history)
    }

    fn told(service: &Service, ledger: &Ledger, history: &Result<CronHistory, String>) -> Vec<String> {
        // 2026-10-24T12:00:00Z
        let known = ScheduleFacts { service, ledger, history, now: Wall(1_792_843_200_000) };
        findings(&known).into_iter().map(|found| format!("{} {} {}", found.state, found.well, found.message)).collect()
    }

    fn fires() -> Ledger {
        Ledger { fires: true, ..Ledger::default() }
    }

    const DUE: &str = "due true next due at 2026-10-25T00:00:00Z (2026-10-25T02:00:00+02:00)";

    #[test]
    fn a_spec_that_fares_well_says_how_and_when() {
        assert_eq!(
            said(&spec(), &fires(), &Ok(nightly(vec![run("success", 28)]))),
            [
                "success true the last finished run was ababababab, due at 2026-11-21T10:28:00Z on n1: success, exit code 0, attempt 1/3",
                DUE
            ]
        );
    }

    #[test]
    fn a_spec_whose_years_are_over_says_so() {
        let mut service = spec();
        service.revision.spec = "{name: nightly, tag: v1, cronSchedule: '0 0 2 * * ? 2020'}".into();
        let found = said(&service, &fires(), &Ok(nightly(Vec::new())));
        assert_eq!(found, ["ended true never due again: all its slots are in the past"]);
    }

    #[test]
    fn what_failed_and_what_was_missed_have_their_reasons() {
        let failed = CronRow { exit_code: None, error: Some("no such file".into()), ..run("failure-to-start", 28) };
        let found = said(&spec(), &fires(), &Ok(nightly(vec![gap("missed", 29, "no majority"), failed])));
        assert_eq!(found[0], "missed false the last slot, 2026-11-21T10:29:00Z, was missed: no majority");
        assert!(found[1].ends_with("on n1: failure-to-start, attempt 1/3: no such file"), "{found:?}");
        let open =
            CronRow { ended_at: None, exit_code: None, error: Some("attempt 1: x".into()), ..run("retrying", 28) };
        let found = said(&spec(), &fires(), &Ok(nightly(vec![gap("skipped", 29, "run x was still open"), open])));
        assert!(
            found[0].starts_with("retrying false run ababababab") && found[1].starts_with("skipped false"),
            "{found:?}"
        );
        let old = said(&spec(), &fires(), &Ok(nightly(vec![run("success", 28), gap("missed", 27, "then")])));
        assert_eq!(old.len(), 2, "what a later slot has made good is history: {old:?}");
    }

    #[test]
    fn obstacles_are_listed_first() {
        let mut paused = spec();
        (paused.revision.suspended, paused.revision.cause) = (true, "pause".into());
        let mut history = nightly(Vec::new());
        assert_eq!(
            said(&paused, &fires(), &Ok(history.clone())),
            ["paused true paused, on node n1 at 2026-11-21T10:30:00Z: no slot fires"]
        );
        let ledger = Ledger { why: Some("1 of 3 voters are in reach, and 2 are needed".into()), ..Ledger::default() };
        let unknown = Err("the history of `nightly` cannot be told: nobody answers".to_owned());
        assert_eq!(
            said(&spec(), &ledger, &unknown),
            [
                "no majority false no schedule can fire: 1 of 3 voters are in reach, and 2 are needed",
                "unknown false the history of `nightly` cannot be told: nobody answers",
                DUE
            ]
        );
        history.jobs[0].holder = None;
        history.jobs[0].asked = 2;
        let found = said(&spec(), &fires(), &Ok(history.clone()));
        assert!(found[0].starts_with("no lease false no node holds its lease at the moment"), "{found:?}");
        assert_eq!(found[1], "asked false 2 runs requested but not started");
        history.barred.push(Barred { node: "n2".into(), reason: "it is drained".into() });
        let found = said(&spec(), &fires(), &Ok(history));
        assert_eq!(found[0], "no node false no node holds its lease; ineligible nodes: n2 (it is drained)");
    }

    #[test]
    fn slots_that_were_decided_ahead_of_the_clock_are_no_riddle() {
        let mut history = nightly(Vec::new());
        history.jobs[0].decided_until = Some("2026-10-26T00:00:00.000Z".into());
        let found = told(&spec(), &fires(), &Ok(history));
        assert!(
            found[0].starts_with("ahead false no slot fires before 2026-10-26T00:00:00Z: a clock was set back"),
            "{found:?}"
        );
        assert!(found[1].starts_with("due true next due at 2026-10-26T01:00:00Z"), "{found:?}");
    }

    #[test]
    fn what_one_node_alone_knows_is_no_word_on_the_lease() {
        let own = CronHistory { jobs: Vec::new(), only_node: Some("n3".into()), ..nightly(vec![run("success", 28)]) };
        let found = said(&spec(), &fires(), &Ok(own));
        assert!(found[0].starts_with("own false no ledger voter is reachable"), "{found:?}");
        assert!(found[1].starts_with("success true the last finished run") && found.len() == 3, "{found:?}");
    }

    #[test]
    fn a_node_that_cannot_fire_it_is_no_matter_while_others_do() {
        let mut history = nightly(Vec::new());
        let job = |node: &str, holder: Option<&str>| CronJob {
            node: Some(node.into()),
            holder: holder.map(Into::into),
            ..CronJob::default()
        };
        history.jobs = vec![job("n1", Some("n1")), job("n2", None)];
        history.barred = vec![Barred { node: "n2".into(), reason: "it is down".into() }];
        assert!(lease(&history).is_none());
        history.jobs[0].holder = None;
        assert!(lease(&history).is_some());
        history.jobs.remove(0);
        assert!(lease(&history).is_some(), "nobody is left that can");
    }
}
