//! Formats schedules and their history as tables and JSON. Pure.

use serde::Serialize;

use narun_client::wire::cron::{Cron, CronHistory, CronRow};
use narun_client::wire::states::CronStatus;
use narun_describe::slots::Slot;
use narun_spec::{CatchUp, Concurrency, CronScope, CronSpec, OnNodeLoss};

use crate::console::escape::one_line;
use crate::console::table::table;
use crate::console::words;

/// The part of `service info` that only schedules have.
#[derive(Serialize, Debug)]
pub(crate) struct Info<'a> {
    /// The next due times.
    pub(crate) next: &'a [Slot],
    /// The history of slots and runs; null if the ledger is unavailable.
    pub(crate) history: Option<&'a CronHistory>,
}

/// The number of recent rows that `service info` shows. `cron history` shows all rows.
pub(crate) const ROWS_SHOWN: usize = 10;

/// The table of `cron list`.
pub(crate) fn list(crons: &[Cron]) -> String {
    let row = |cron: &Cron| {
        let last = cron.rows.as_ref().map(|rows| rows.first());
        let next = if cron.suspended { "paused".to_owned() } else { cron.next.first().cloned().unwrap_or_default() };
        let status = match last {
            Some(row) => row.map(|row| row.status.to_string()).unwrap_or_default(),
            None => "unknown".to_owned(),
        };
        let at = last.flatten().map(|row| words::seconds(&row.scheduled_at)).unwrap_or_default();
        [cron.service.clone(), cron.cron_schedule.clone(), cron.timezone.clone(), next, at, status]
    };
    table(["SERVICE", "CRON_SCHEDULE", "TIMEZONE", "NEXT", "LAST", "STATUS"], crons.iter().map(row))
}

/// The table of `cron history`. With `cronScope: node`, there is one table per node.
pub(crate) fn history(history: &CronHistory) -> String {
    match history.jobs.as_slice() {
        [] | [_] => rows(&history.rows),
        jobs => {
            let nodes = jobs.iter().filter_map(|job| job.node.as_ref());
            let tables = nodes.filter_map(|node| {
                // A run belongs to the cron job of the node that it ran on.
                let own: Vec<_> = history.rows.iter().filter(|row| row.node.as_ref() == Some(node)).cloned().collect();
                (!own.is_empty()).then(|| format!("Node {node}\n{}", rows(&own)))
            });
            let tables: Vec<_> = tables.collect();
            if tables.is_empty() { rows(&[]) } else { tables.join("\n") }
        }
    }
}

fn rows(rows: &[CronRow]) -> String {
    let time = |moment: &Option<String>| moment.as_deref().map(words::seconds).unwrap_or_default();
    let row = |row: &CronRow| {
        [
            row.run_id.as_deref().map(words::short).unwrap_or_default().to_owned(),
            words::seconds(&row.scheduled_at),
            time(&row.started_at),
            time(&row.ended_at),
            row.status.to_string(),
            row.exit_code.map(|code| code.to_string()).unwrap_or_default(),
            attempts(row),
            // Errors from a program or the kernel may contain line breaks. Keep each row on one line.
            error(row).replace(char::is_control, " "),
        ]
    };
    table(
        ["RUN_ID", "SCHEDULED_AT", "STARTED_AT", "ENDED_AT", "STATUS", "EXIT_CODE", "ATTEMPTS", "ERROR"],
        rows.iter().map(row),
    )
}

/// What went wrong. A program that fails by itself leaves only its exit code.
fn error(row: &CronRow) -> String {
    let exit =
        row.exit_code.filter(|_| row.status == CronStatus::Failure).map(|code| format!("exited with code {code}"));
    row.error.clone().or(exit).unwrap_or_default()
}

fn attempts(row: &CronRow) -> String {
    match (row.attempts, row.attempts_max) {
        (Some(attempt), Some(max)) => format!("{attempt}/{max}"),
        (Some(attempt), None) => attempt.to_string(),
        (None, _) => String::new(),
    }
}

/// The text of `service info` below a schedule's binaries.
pub(crate) fn info(cron: &CronSpec, suspended: bool, info: &Info<'_>) -> String {
    let scope = match cron.scope {
        CronScope::Cluster => "one run per slot in the cluster",
        CronScope::Node => "one run per slot on each node",
    };
    let mut out = format!("\nSchedule\n  {} in {}, {scope}\n", cron.schedule, cron.timezone.name());
    if suspended {
        out += "  paused: no slots are run\n";
    }
    out += "\nPolicy\n";
    for (field, value) in policy(cron) {
        out += &format!("  {field}: {value}\n");
    }
    out += &format!("\nNext Due\n{}", indented(&super::text(info.next)));
    let Some(history) = info.history else { return out };
    out += "\nLease\n";
    if history.only_node.is_some() {
        out += "  unknown: no ledger voter is reachable\n";
    }
    for job in &history.jobs {
        let holder = job.holder.as_deref().unwrap_or("no node");
        let until = job.decided_until.as_deref().map(words::seconds);
        let until = until.map(|until| format!(", slots are decided up to {until}")).unwrap_or_default();
        out += &match &job.node {
            Some(node) => format!("  {node}: held by {holder}{until}\n"),
            None => format!("  held by {holder}{until}\n"),
        };
    }
    for barred in &history.barred {
        out += &format!("  {} is not eligible: {}\n", barred.node, one_line(&barred.reason));
    }
    out += "\nLast Success\n";
    out += &last_success(history);
    out += &match &history.only_node {
        None => "\nLast Runs\n".to_owned(),
        Some(node) => format!("\nLast Runs (node {node} only)\n"),
    };
    if history.rows.is_empty() {
        return out + if history.only_node.is_some() { "  (none)\n" } else { "  (no history yet)\n" };
    }
    let shown = &history.rows[..history.rows.len().min(ROWS_SHOWN)];
    let table = self::history(&CronHistory { rows: shown.to_vec(), ..history.clone() });
    out += &indented(&table);
    if history.rows.len() > ROWS_SHOWN {
        out += &format!("  (the last {ROWS_SHOWN} of {}; `narun cron history` shows all)\n", history.rows.len());
    }
    out
}

fn last_success(history: &CronHistory) -> String {
    let mut out = String::new();
    if history.only_node.is_some()
        && let Some(row) = history.rows.iter().find(|row| row.status == CronStatus::Success)
    {
        let id = row.run_id.as_deref().map(words::short).unwrap_or_default();
        let at = row.ended_at.as_deref().map(words::seconds).unwrap_or_default();
        out += &format!("  run {id}, ended at {at}\n");
    }
    for job in &history.jobs {
        let Some(run) = &job.last_success else { continue };
        let row = history.rows.iter().find(|row| row.run_id.as_ref() == Some(run));
        let at = match row.and_then(|row| row.ended_at.as_deref()) {
            Some(at) => format!("ended at {}", words::seconds(at)),
            None => "older than the retained history".to_owned(),
        };
        let node = job.node.as_ref().map(|node| format!("{node}: ")).unwrap_or_default();
        out += &format!("  {node}run {}, {at}\n", words::short(run));
    }
    if out.is_empty() { "  (none)\n".to_owned() } else { out }
}

/// The specification fields for overlapping, failed and missed runs, including defaults.
fn policy(cron: &CronSpec) -> Vec<(&'static str, String)> {
    let policy = &cron.policy;
    let never = |seconds: u64| if seconds == 0 { "0 (never)".to_owned() } else { seconds.to_string() };
    let concurrency = match policy.concurrency {
        Concurrency::Skip => "skip",
        Concurrency::Allow => "allow",
        Concurrency::Replace => "replace",
    };
    let catch_up = match policy.catch_up {
        CatchUp::Latest => "latest".to_owned(),
        CatchUp::None => "none".to_owned(),
        CatchUp::All { window_seconds } => format!("all within the last {window_seconds} s"),
    };
    let loss = match policy.on_node_loss {
        OnNodeLoss::Fail => "fail",
        OnNodeLoss::Rerun => "rerun",
    };
    vec![
        ("concurrencyPolicy", concurrency.to_owned()),
        ("catchUp", catch_up),
        ("startingDeadlineSeconds", policy.starting_deadline_seconds.to_string()),
        ("jobMaxRetries", policy.max_retries.to_string()),
        ("jobTimeoutSeconds", never(policy.timeout_seconds)),
        ("onNodeLoss", loss.to_owned()),
        ("historyLimit", policy.history_limit.to_string()),
    ]
}

fn indented(text: &str) -> String {
    text.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("  {line}\n") }).collect()
}

#[cfg(test)]
mod tests {
    use narun_client::wire::cron::{Barred, CronJob};
    use narun_core::time::Wall;
    use narun_describe::samples::{gap, nightly, run};
    use narun_describe::why::outcome;
    use narun_spec::{RunMode, ServiceSpec};

    use super::*;

    fn failed() -> CronRow {
        CronRow { exit_code: None, error: Some("ended by\nsignal 9".into()), attempts: Some(3), ..run("failure", 29) }
    }

    #[test]
    fn the_history_has_the_columns_that_people_know() {
        assert_eq!(
            history(&nightly(vec![gap("missed", 30, "nobody could claim it"), failed(), run("success", 28)])),
            "\
RUN_ID      SCHEDULED_AT          STARTED_AT            ENDED_AT              STATUS   EXIT_CODE  ATTEMPTS  ERROR
-           2026-11-21T10:30:00Z  -                     -                     missed   -          -         nobody could claim it
ababababab  2026-11-21T10:29:00Z  2026-11-21T10:29:00Z  2026-11-21T10:29:07Z  failure  -          3/3       ended by signal 9
ababababab  2026-11-21T10:28:00Z  2026-11-21T10:28:00Z  2026-11-21T10:28:07Z  success  0          1/3       -
"
        );
    }

    #[test]
    fn the_keys_of_a_row_are_the_columns_and_more() {
        let value = serde_json::to_value(run("success", 1)).unwrap();
        let keys: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
        let table = history(&nightly(Vec::new()));
        let columns: Vec<_> = table.split_whitespace().map(str::to_lowercase).collect();
        let (shown, more): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| columns.contains(key));
        assert_eq!(shown, columns);
        assert_eq!(
            more,
            ["state", "attempts_max", "node", "trigger", "count", "last_scheduled_at", "revision", "request"]
        );
    }

    #[test]
    fn what_one_node_alone_tells_is_marked_as_such() {
        let spec = ServiceSpec::parse("{name: nightly, tag: v1, cronSchedule: '30 2 * * *'}").unwrap();
        let RunMode::Cron(cron) = &spec.mode else { panic!("a schedule") };
        let recalled = CronRow { attempts_max: None, trigger: String::new(), ..run("running", 29) };
        let own = |rows| CronHistory { jobs: Vec::new(), only_node: Some("n3".into()), ..nightly(rows) };
        let text = info(cron, false, &Info { next: &[], history: Some(&own(vec![recalled, run("success", 28)])) });
        for part in [
            "Lease\n  unknown: no ledger voter",
            "Last Success\n  run ababababab, ended at 2026-11-21T10:28:07Z",
            "Last Runs (node n3 only)\n  RUN_ID",
            "running  0          1         -",
        ] {
            assert!(text.contains(part), "`{part}` is not in: {text}");
        }
        let text = info(cron, false, &Info { next: &[], history: Some(&own(Vec::new())) });
        assert!(text.ends_with("Last Success\n  (none)\n\nLast Runs (node n3 only)\n  (none)\n"), "{text}");
    }

    #[test]
    fn a_series_on_each_node_is_a_table_for_each() {
        let mut found = nightly(vec![run("success", 2), CronRow { node: Some("n2".into()), ..run("failure", 1) }]);
        let job = |node: &str| CronJob { node: Some(node.into()), ..found.jobs[0].clone() };
        found.jobs = vec![job("n1"), job("n2"), job("n3")];
        let text = history(&found);
        assert!(text.starts_with("Node n1\nRUN_ID") && text.contains("\n\nNode n2\nRUN_ID"), "{text}");
        assert!(!text.contains("n3"), "{text}");
    }

    #[test]
    fn a_cron_spec_is_shown_in_full() {
        let spec = "{name: nightly, tag: v1, cronSchedule: '30 2 * * *', timezone: Europe/Berlin, jobMaxRetries: 2}";
        let spec = ServiceSpec::parse(spec).unwrap();
        let next = narun_describe::slots::slots(&spec, Wall(1_792_843_200_000), 1).unwrap();
        let RunMode::Cron(cron) = &spec.mode else { panic!("a schedule") };
        let mut history = nightly(vec![run("success", 28)]);
        history.barred.push(Barred { node: "n2".into(), reason: "it is drained".into() });
        assert_eq!(
            info(cron, true, &Info { next: &next, history: Some(&history) }),
            "
Schedule
  30 2 * * * in Europe/Berlin, one run per slot in the cluster
  paused: no slots are run

Policy
  concurrencyPolicy: skip
  catchUp: latest
  startingDeadlineSeconds: 60
  jobMaxRetries: 2
  jobTimeoutSeconds: 0 (never)
  onNodeLoss: fail
  historyLimit: 20

Next Due
  SCHEDULED_AT          LOCAL_TIME                 TIMEZONE
  2026-10-25T00:30:00Z  2026-10-25T02:30:00+02:00  Europe/Berlin

Lease
  held by n1, slots are decided up to 2026-11-21T10:30:00Z
  n2 is not eligible: it is drained

Last Success
  run ababababab, ended at 2026-11-21T10:28:07Z

Last Runs
  RUN_ID      SCHEDULED_AT          STARTED_AT            ENDED_AT              STATUS   EXIT_CODE  ATTEMPTS  ERROR
  ababababab  2026-11-21T10:28:00Z  2026-11-21T10:28:00Z  2026-11-21T10:28:07Z  success  0          1/3       -
"
        );
        let many = nightly((0..12).map(|minute| run("failure", minute)).collect());
        let many = CronHistory { jobs: vec![CronJob { last_success: None, ..many.jobs[0].clone() }], ..many };
        let text = info(cron, false, &Info { next: &next, history: Some(&many) });
        assert!(text.contains("(the last 10 of 12;") && text.contains("Last Success\n  (none)"), "{text}");
        let unknown = info(cron, false, &Info { next: &next, history: None });
        assert!(unknown.ends_with("Europe/Berlin\n"), "{unknown}");
    }

    #[test]
    fn an_outcome_says_what_is_to_be_said() {
        assert_eq!(outcome(&failed()), "failure, attempt 3/3: ended by\nsignal 9");
        let error = Some("attempt 1: exited with code 3".into());
        let waits = CronRow { exit_code: Some(3), ended_at: None, error, ..run("retrying", 1) };
        assert_eq!(outcome(&waits), "retrying: attempt 1: exited with code 3");
        let once = CronRow { attempts_max: Some(1), ..run("success", 1) };
        assert_eq!(outcome(&once), "success, exit code 0");
    }
}
