//! The cron fields of a specification: when and where it runs, and how overlapping, failed and missed runs are handled.
//! Pure.
//!
//! This module only reads and writes the fields; the code that fires slots applies them. None of them is part of the
//! launch hash, so a revision that changes them disturbs no run.

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::mistake::Mistake;
use crate::schedule::{Schedule, ScheduleError, Zone};
use crate::tree::{self, Fields, Node};

/// Default for how late a run may start, in seconds.
pub(crate) const STARTING_DEADLINE_SECONDS: u64 = 60;

/// Default number of runs kept in the history.
pub(crate) const HISTORY_LIMIT: u64 = 20;

/// Maximum history of one cron spec. Every voter's ledger stores it.
pub const HISTORY_LIMIT_MAX: u64 = 1_000;

/// Default for how far back `catchUp: all` reaches: one day.
pub(crate) const CATCH_UP_WINDOW_SECONDS: u64 = 86_400;

/// Default delay before the first retry, in seconds. The earlier narun waited this long before every retry.
pub(crate) const RETRY_BACKOFF_SECONDS: u64 = 2;

/// Maximum delay before the first retry, in seconds. Use a schedule to retry after more than an hour.
pub const RETRY_BACKOFF_SECONDS_MAX: u64 = 3_600;

/// Retry delays double up to this limit. A first delay above the limit stays constant.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// When a cron spec runs and how.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CronSpec {
    /// The expression as written. It has been parsed with the zone and the spec's name, and has a next slot.
    pub schedule: String,
    /// The time zone of the expression.
    pub timezone: Zone,
    pub scope: CronScope,
    pub policy: CronPolicy,
}

/// Which nodes run a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum CronScope {
    /// One eligible node: one run per slot.
    #[default]
    Cluster,
    /// Every eligible node: one run per slot and node.
    Node,
}

/// How overlapping, failed and missed runs are handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CronPolicy {
    /// What happens when a slot is due while an earlier run is still active.
    pub concurrency: Concurrency,
    /// Which of the missed slots are run late.
    pub catch_up: CatchUp,
    /// How many seconds after its slot a run may start; at least 1. After that the slot counts as missed.
    pub starting_deadline_seconds: u64,
    /// What happens to a run whose node is lost.
    pub on_node_loss: OnNodeLoss,
    /// Whether the schedule is suspended.
    pub suspend: bool,
    /// How many runs are kept, from 1 to [`HISTORY_LIMIT_MAX`].
    pub history_limit: u32,
    /// How many times a failed run is retried.
    pub max_retries: u32,
    /// The delay before the first retry, in seconds; see [`retry_pause`](Self::retry_pause).
    pub retry_backoff_seconds: u64,
    /// The time limit of a run in seconds; 0 for none.
    pub timeout_seconds: u64,
}

/// What happens when a slot is due while an earlier run of the same spec is still active.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Concurrency {
    /// The slot is skipped, and recorded as skipped.
    #[default]
    Skip,
    /// Both run.
    Allow,
    /// The earlier run is stopped, then the slot is run.
    Replace,
}

/// Which slots are run late after they were missed for lack of a quorum or an eligible node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
pub enum CatchUp {
    /// Only the most recent slot.
    #[default]
    #[n(0)]
    Latest,
    #[n(1)]
    None,
    /// All slots within the window, in order.
    #[n(2)]
    All {
        /// At least 1.
        #[n(0)]
        window_seconds: u64,
    },
}

/// What happens to an active run whose node is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OnNodeLoss {
    /// The run fails.
    #[default]
    Fail,
    /// The run gets another attempt on another node. The two attempts may overlap.
    Rerun,
}

impl Default for CronPolicy {
    fn default() -> Self {
        Self {
            concurrency: Concurrency::default(),
            catch_up: CatchUp::default(),
            starting_deadline_seconds: STARTING_DEADLINE_SECONDS,
            on_node_loss: OnNodeLoss::default(),
            suspend: false,
            history_limit: HISTORY_LIMIT as u32,
            max_retries: 0,
            retry_backoff_seconds: RETRY_BACKOFF_SECONDS,
            timeout_seconds: 0,
        }
    }
}

impl CronPolicy {
    /// The delay before the given retry, counted from 1. It doubles with each retry. The caller adds jitter.
    pub fn retry_pause(&self, retry: u32) -> Duration {
        retry_pause(self.retry_backoff_seconds, retry)
    }
}

/// The delay before the given retry, if the first delay is `backoff_seconds`.
pub fn retry_pause(backoff_seconds: u64, retry: u32) -> Duration {
    let first = Duration::from_secs(backoff_seconds);
    let doubled = 1_u32.checked_shl(retry.saturating_sub(1)).unwrap_or(u32::MAX);
    first.saturating_mul(doubled).min(RETRY_PAUSE_MAX.max(first))
}

impl CronSpec {
    /// The schedule of the spec called `name`. Cannot fail for a validated specification.
    pub fn slots(&self, name: &str) -> Result<Schedule, ScheduleError> {
        Schedule::parse(&self.schedule, self.timezone, name)
    }

    /// Whether the expression is a Quartz or AWS schedule, which versions before 0.13 cannot parse.
    pub fn is_quartz(&self) -> bool {
        crate::schedule::is_quartz(&self.schedule)
    }
}

/// The values of each choice, with the default first, as in the field table.
const SCOPES: [(&str, CronScope); 2] = [("cluster", CronScope::Cluster), ("node", CronScope::Node)];
const CONCURRENCIES: [(&str, Concurrency); 3] =
    [("skip", Concurrency::Skip), ("allow", Concurrency::Allow), ("replace", Concurrency::Replace)];
const LOSSES: [(&str, OnNodeLoss); 2] = [("fail", OnNodeLoss::Fail), ("rerun", OnNodeLoss::Rerun)];

/// Reads `cronScope`.
pub(crate) fn scope(top: &Fields) -> CronScope {
    meant(&SCOPES, text(top, "cronScope"))
}

/// Reads the policy, including older spellings. Invalid values have already been reported, and count as omitted.
pub(crate) fn policy(top: &Fields) -> CronPolicy {
    let otherwise = CronPolicy::default();
    let either = |name: &str, older: &str| whole(top, name).or_else(|| whole(top, older));
    let flag = |name: &str| matches!(tree::field(top, name), Some(Node::Flag(true, _)));
    let narrow = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    CronPolicy {
        concurrency: match flag("cronAllowConcurrent") {
            true => Concurrency::Allow,
            false => meant(&CONCURRENCIES, text(top, "concurrencyPolicy")),
        },
        catch_up: match text(top, "catchUp") {
            Some("none") => CatchUp::None,
            Some("all") => {
                CatchUp::All { window_seconds: whole(top, "catchUpWindowSeconds").unwrap_or(CATCH_UP_WINDOW_SECONDS) }
            }
            _ => CatchUp::Latest,
        },
        starting_deadline_seconds: whole(top, "startingDeadlineSeconds").unwrap_or(otherwise.starting_deadline_seconds),
        on_node_loss: meant(&LOSSES, text(top, "onNodeLoss")),
        suspend: flag("suspend"),
        history_limit: whole(top, "historyLimit").map_or(otherwise.history_limit, narrow),
        max_retries: either("jobMaxRetries", "cronMaxRetries").map_or(otherwise.max_retries, narrow),
        retry_backoff_seconds: whole(top, "jobRetryBackoffSeconds").unwrap_or(otherwise.retry_backoff_seconds),
        timeout_seconds: either("jobTimeoutSeconds", "cronTimeoutSeconds").unwrap_or(otherwise.timeout_seconds),
    }
}

/// Older spellings, with their current names.
const OLDER: [(&str, &str); 3] = [
    ("cronMaxRetries", "jobMaxRetries"),
    ("cronTimeoutSeconds", "jobTimeoutSeconds"),
    ("cronAllowConcurrent", "concurrencyPolicy"),
];

/// Checks the rules between the cron fields.
pub(crate) fn between_fields(top: &Fields, mistakes: &mut Vec<Mistake>) {
    let is_given = |name: &str| tree::field(top, name).is_some();
    for (older, name) in OLDER {
        if is_given(older) && is_given(name) {
            let meaning = match older {
                "cronAllowConcurrent" => "means `concurrencyPolicy: allow`; set only one of them".to_owned(),
                _ => format!("means the same as `{name}`; set only one of them"),
            };
            mistakes.push(Mistake::new(older, meaning));
        }
    }
    let policy = policy(top);
    if whole(top, "catchUpWindowSeconds").is_some_and(|seconds| seconds != CATCH_UP_WINDOW_SECONDS)
        && !matches!(policy.catch_up, CatchUp::All { .. })
    {
        mistakes.push(Mistake::new("catchUpWindowSeconds", "requires `catchUp: all`"));
    }
    if policy.retry_backoff_seconds != RETRY_BACKOFF_SECONDS && policy.max_retries == 0 {
        mistakes.push(Mistake::new("jobRetryBackoffSeconds", "requires `jobMaxRetries` to be greater than 0"));
    }
}

/// Writes the fields that differ from their defaults, in table order.
pub(crate) fn write(cron: &CronSpec) -> Map<String, Value> {
    let CronSpec { schedule, timezone, scope, policy } = cron;
    let CronPolicy {
        concurrency,
        catch_up,
        starting_deadline_seconds,
        on_node_loss,
        suspend,
        history_limit,
        max_retries,
        retry_backoff_seconds,
        timeout_seconds,
    } = policy;
    let otherwise = CronPolicy::default();
    let mut fields = Map::new();
    let mut put = |name: &str, value: Value, says_something: bool| {
        if says_something {
            fields.insert(name.to_owned(), value);
        }
    };
    put("runMode", json!("cron"), true);
    put("cronSchedule", json!(schedule), true);
    put("cronScope", json!(word(&SCOPES, *scope)), *scope != CronScope::default());
    put("timezone", json!(timezone.name()), *timezone != Zone::UTC);
    write_failures(&mut fields, (*max_retries, *retry_backoff_seconds, *timeout_seconds), OnNodeLoss::default());
    let mut put = |name: &str, value: Value, says_something: bool| {
        if says_something {
            fields.insert(name.to_owned(), value);
        }
    };
    put("concurrencyPolicy", json!(word(&CONCURRENCIES, *concurrency)), *concurrency != otherwise.concurrency);
    match catch_up {
        CatchUp::Latest => {}
        CatchUp::None => put("catchUp", json!("none"), true),
        CatchUp::All { window_seconds } => {
            put("catchUp", json!("all"), true);
            put("catchUpWindowSeconds", json!(window_seconds), *window_seconds != CATCH_UP_WINDOW_SECONDS);
        }
    }
    put(
        "startingDeadlineSeconds",
        json!(starting_deadline_seconds),
        *starting_deadline_seconds != otherwise.starting_deadline_seconds,
    );
    put("onNodeLoss", json!(word(&LOSSES, *on_node_loss)), *on_node_loss != otherwise.on_node_loss);
    put("suspend", json!(true), *suspend);
    put("historyLimit", json!(history_limit), *history_limit != otherwise.history_limit);
    fields
}

/// Writes the fields for retries, timeouts and node loss.
pub(crate) fn write_failures(
    fields: &mut Map<String, Value>,
    (max_retries, retry_backoff_seconds, timeout_seconds): (u32, u64, u64),
    on_node_loss: OnNodeLoss,
) {
    let otherwise = CronPolicy::default();
    let mut put = |name: &str, value: Value, says_something: bool| {
        if says_something {
            fields.insert(name.to_owned(), value);
        }
    };
    put("jobMaxRetries", json!(max_retries), max_retries != otherwise.max_retries);
    let has_backoff = retry_backoff_seconds != otherwise.retry_backoff_seconds;
    put("jobRetryBackoffSeconds", json!(retry_backoff_seconds), has_backoff);
    put("jobTimeoutSeconds", json!(timeout_seconds), timeout_seconds != otherwise.timeout_seconds);
    put("onNodeLoss", json!(word(&LOSSES, on_node_loss)), on_node_loss != otherwise.on_node_loss);
}

fn meant<T: Copy + Default>(words: &[(&str, T)], text: Option<&str>) -> T {
    words.iter().find(|(word, _)| Some(*word) == text).map(|(_, value)| *value).unwrap_or_default()
}

fn word<T: Copy + PartialEq>(words: &[(&'static str, T)], value: T) -> &'static str {
    let found = words.iter().find(|(_, other)| *other == value);
    found.map(|(word, _)| *word).expect("every value has a word")
}

fn text<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    tree::field(fields, name).and_then(Node::text)
}

fn whole(fields: &Fields, name: &str) -> Option<u64> {
    match tree::field(fields, name) {
        Some(Node::Whole(number, _)) => u64::try_from(*number).ok(),
        _ => None,
    }
}
