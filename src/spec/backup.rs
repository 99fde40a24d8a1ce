//! Backups of volumes, and failover from them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{Datelike, NaiveDate};
use serde_json::{Map, Value, json};

use narun_core::ids::{ServiceName, TargetName};
use narun_core::time::Wall;

use crate::fields::{Absent, Field, Shape, field};
use crate::mistake::Mistake;
use crate::schedule::{self, Schedule, ScheduleError, Zone};
use crate::tree::{self, Fields, Node};
use crate::{RunMode, ServiceSpec, words};

/// The word in `to` that means other nodes of the cluster. No target can have this name.
pub const NODES: &str = "nodes";

/// Maximum of each retention count. Every node knows every snapshot.
const KEEP_MAX: u64 = 200;

/// The default of `keep`: a week of daily snapshots.
const KEEP: u32 = 7;

/// The default of `freezeMaxSeconds`. Clients usually wait this long for a response.
const FREEZE_SECONDS: u32 = 10;

/// Maximum of `freezeMaxSeconds`. A stop suits a volume that needs longer.
const FREEZE_SECONDS_MAX: u64 = 3_600;

/// Maximum length of `to`. Each target costs an upload.
const TARGETS_MAX: usize = 4;

/// Maximum number of words of a command.
const WORDS_MAX: usize = 256;

const COMMAND: Shape = Shape::List(&Shape::Text(&words::TEXT), WORDS_MAX);

const SECONDS: Shape = Shape::Whole(1, crate::SECONDS_MAX);
const COUNT: Shape = Shape::Whole(0, KEEP_MAX);

pub(crate) const FIELDS: &[Field] = &[
    field("schedule", Shape::Text(&words::SCHEDULE), Absent::Empty, "when snapshots are taken; default: on request"),
    field("timezone", Shape::Text(&words::TIMEZONE), Absent::Word(&["UTC"]), "the time zone of schedule and retention"),
    field("keep", Shape::Whole(1, KEEP_MAX), Absent::Whole(KEEP as u64), "how many of the newest snapshots are kept"),
    field("keepDaily", COUNT, Absent::Whole(0), "for how many days the last snapshot is kept"),
    field("keepWeekly", COUNT, Absent::Whole(0), "for how many weeks the last snapshot is kept"),
    field("keepMonthly", COUNT, Absent::Whole(0), "for how many months the last snapshot is kept"),
    field(
        "to",
        Shape::TextOrList(&Shape::Text(&words::SERVICE), TARGETS_MAX),
        Absent::Word(&[NODES]),
        "where snapshots are stored: `nodes`, or the names of backup targets",
    ),
    field(
        "consistency",
        Shape::Choice(&["freeze", "stop", "none"]),
        Absent::Word(&["freeze"]),
        "how the program is kept from writing during the last pass",
    ),
    field(
        "freezeMaxSeconds",
        Shape::Whole(1, FREEZE_SECONDS_MAX),
        Absent::Whole(FREEZE_SECONDS as u64),
        "the longest freeze, after which the snapshot fails",
    ),
    field("before", COMMAND, Absent::Empty, "a command to run beside the instance before each snapshot"),
    field("after", COMMAND, Absent::Empty, "a command to run beside the instance after each snapshot"),
];

pub(crate) const FAILOVER_FIELDS: &[Field] = &[
    field("afterSeconds", SECONDS, Absent::Refused, "how long the volumes' node must be down"),
    field("maxAgeSeconds", SECONDS, Absent::Unlike, "how old a snapshot may be when that node is lost"),
];

/// How snapshots of a volume are taken, stored and retained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backup {
    /// A valid expression. Without one, snapshots are taken only on request.
    pub schedule: Option<String>,
    pub timezone: Zone,
    pub keep: Retention,
    pub to: Targets,
    pub consistency: Consistency,
    pub freeze_max_seconds: u32,
    /// The command to run before a snapshot, or empty.
    pub before: Vec<String>,
    /// The command to run after a snapshot, even a failed one, or empty.
    pub after: Vec<String>,
}

/// Which scheduled snapshots are kept. A snapshot is kept if any count selects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// The newest snapshots; at least 1.
    pub last: u32,
    /// The last snapshot of each of the most recent days that have one.
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// Where snapshots are stored: on nodes, in buckets, or both.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Targets {
    pub nodes: bool,
    /// The names of backup targets, sorted.
    pub buckets: Vec<TargetName>,
}

/// How a program is kept from writing while the last pass of a snapshot reads its files. Ordered by strictness.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Consistency {
    /// The program keeps running, and there is a single pass.
    None,
    Freeze,
    Stop,
}

/// Starts a singleton from its newest snapshots on another node once the node of its volumes is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failover {
    pub after_seconds: u64,
    /// The longest interval of writes that a failover may lose.
    pub max_age_seconds: Option<u64>,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            schedule: None,
            timezone: Zone::UTC,
            keep: Retention { last: KEEP, daily: 0, weekly: 0, monthly: 0 },
            to: Targets::named([]),
            consistency: Consistency::Freeze,
            freeze_max_seconds: FREEZE_SECONDS,
            before: Vec::new(),
            after: Vec::new(),
        }
    }
}

impl Backup {
    /// The times of the snapshots. All volumes of a service pass its name, so that equal schedules have equal slots.
    pub fn slots(&self, service: &ServiceName) -> Option<Schedule> {
        Schedule::parse(self.schedule.as_ref()?, self.timezone, service.as_str()).ok()
    }
}

impl Retention {
    /// The positions of the snapshots to keep, among those that were taken at `times`, oldest first.
    pub fn selects(self, times: &[Wall], zone: Zone) -> BTreeSet<usize> {
        let date = |at: &Wall| zone.written(i64::try_from(at.0 / 1_000).ok()?)?.get(..10)?.parse::<NaiveDate>().ok();
        let dates: Vec<NaiveDate> = times.iter().map(|at| date(at).unwrap_or_default()).collect();
        let last_of_each = |count: u32, period: fn(&NaiveDate) -> (i32, u32)| {
            let last: BTreeMap<_, usize> = dates.iter().map(period).zip(0..).collect();
            last.into_values().rev().take(count as usize)
        };
        let newest = (0..times.len()).rev().take(self.last as usize);
        newest
            .chain(last_of_each(self.daily, |date| (date.year(), date.ordinal())))
            .chain(last_of_each(self.weekly, |date| (date.iso_week().year(), date.iso_week().week())))
            .chain(last_of_each(self.monthly, |date| (date.year(), date.month())))
            .collect()
    }
}

impl Targets {
    /// Reads the words of `to`. No word means [`NODES`].
    pub fn named(names: impl IntoIterator<Item = TargetName>) -> Self {
        let (nodes, mut buckets): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.as_str() == NODES);
        buckets.sort();
        buckets.dedup();
        Self { nodes: !nodes.is_empty() || buckets.is_empty(), buckets }
    }

    /// The words of `to`.
    pub fn words(&self) -> Vec<&str> {
        self.nodes.then_some(NODES).into_iter().chain(self.buckets.iter().map(TargetName::as_str)).collect()
    }
}

impl Consistency {
    const ALL: [Self; 3] = [Self::None, Self::Freeze, Self::Stop];

    pub fn word(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Freeze => "freeze",
            Self::Stop => "stop",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.word() == word)
    }
}

/// Reads the `backup` at `path`. Values that were already reported as invalid count as omitted.
pub(crate) fn read(given: &Fields, path: &str, mistakes: &mut Vec<Mistake>) -> Backup {
    let default = Backup::default();
    let count = |name| tree::whole(given, name).and_then(|number| u32::try_from(number).ok());
    let [before, after] = ["before", "after"].map(|name| {
        let words: Vec<String> = tree::list(given, name).iter().filter_map(Node::text).map(str::to_owned).collect();
        let path = format!("{path}.{name}");
        mistakes.extend(crate::written::one_word(&path, &words));
        mistakes
            .extend(words.first().filter(|word| word.is_empty()).map(|_| Mistake::new(path, "must name a program")));
        words
    });
    let to = tree::text(given, "to").into_iter().chain(tree::list(given, "to").iter().filter_map(Node::text));
    Backup {
        schedule: tree::text(given, "schedule").map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned),
        timezone: tree::text(given, "timezone").and_then(|name| Zone::parse(name).ok()).unwrap_or(default.timezone),
        keep: Retention {
            last: count("keep").unwrap_or(KEEP),
            daily: count("keepDaily").unwrap_or(0),
            weekly: count("keepWeekly").unwrap_or(0),
            monthly: count("keepMonthly").unwrap_or(0),
        },
        to: Targets::named(to.filter_map(|name| TargetName::new(name).ok())),
        consistency: tree::text(given, "consistency").and_then(Consistency::from_word).unwrap_or(default.consistency),
        freeze_max_seconds: count("freezeMaxSeconds").unwrap_or(FREEZE_SECONDS),
        before,
        after,
    }
}

/// The fields that differ from their defaults.
pub(crate) fn write(backup: &Backup) -> Map<String, Value> {
    let Backup { schedule, timezone, keep, to, consistency, freeze_max_seconds, before, after } = backup;
    let default = Backup::default();
    let count = |count: u32, default: u32| (count != default).then(|| json!(count));
    let command = |words: &Vec<String>| (!words.is_empty()).then(|| json!(words));
    tree::present([
        ("schedule", schedule.as_ref().map(|schedule| json!(schedule))),
        ("timezone", (*timezone != default.timezone).then(|| json!(timezone.name()))),
        ("keep", count(keep.last, KEEP)),
        ("keepDaily", count(keep.daily, 0)),
        ("keepWeekly", count(keep.weekly, 0)),
        ("keepMonthly", count(keep.monthly, 0)),
        ("to", (*to != default.to).then(|| json!(to.words()))),
        ("consistency", (*consistency != default.consistency).then(|| json!(consistency.word()))),
        ("freezeMaxSeconds", count(*freeze_max_seconds, FREEZE_SECONDS)),
        ("before", command(before)),
        ("after", command(after)),
    ])
}

pub(crate) fn failover(top: &Fields) -> Option<Failover> {
    let given = tree::field(top, "failover")?.fields()?;
    Some(Failover {
        after_seconds: tree::whole(given, "afterSeconds")?,
        max_age_seconds: tree::whole(given, "maxAgeSeconds"),
    })
}

pub(crate) fn write_failover(&Failover { after_seconds, max_age_seconds }: &Failover) -> Value {
    let fields = [("afterSeconds", Some(after_seconds)), ("maxAgeSeconds", max_age_seconds)];
    Value::Object(tree::present(fields.map(|(name, seconds)| (name, seconds.map(Value::from)))))
}

/// Checks that every schedule fires, and that a failover has snapshots to start from.
pub(crate) fn between_fields(spec: &ServiceSpec) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for (position, volume) in spec.volumes.iter().enumerate() {
        let Some(backup) = &volume.backup else { continue };
        let mut wrong = |key: &str, text: String| {
            mistakes.push(Mistake::new(format!("volumes[{position}].backup{key}"), text));
        };
        if let Some(text) = &backup.schedule {
            match Schedule::parse(text, backup.timezone, spec.name.as_str()) {
                Err(never @ ScheduleError::NeverFires(_)) => wrong(".schedule", never.to_string()),
                _ => schedule::misread(text).into_iter().for_each(|text| wrong(".schedule", text)),
            }
        }
        let needs_instance =
            backup.consistency == Consistency::Stop || !backup.before.is_empty() || !backup.after.is_empty();
        match spec.mode {
            RunMode::Job(_) => wrong("", "applies only to services and schedules".to_owned()),
            RunMode::Cron(_) if needs_instance => {
                wrong("", "`before`, `after` and `consistency: stop` apply only to services".to_owned());
            }
            RunMode::Cron(_) | RunMode::Service => {}
        }
    }
    if spec.failover.is_some() {
        let is_scheduled = |backup: &Backup| backup.schedule.is_some();
        let has_backups =
            spec.has_volumes() && spec.volumes.iter().all(|it| it.backup.as_ref().is_some_and(is_scheduled));
        let requirements = [
            (spec.singleton, "requires `singleton: true`, so that a host that is cut off has stopped writing"),
            (has_backups, "requires volumes, each with a `backup.schedule`"),
        ];
        let unmet = requirements.into_iter().filter(|(is_met, _)| !is_met);
        mistakes.extend(unmet.map(|(_, text)| Mistake::new("failover", text)));
    }
    mistakes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(backup: &str, rest: &str) -> Result<ServiceSpec, String> {
        let text = format!("{{name: db, tag: v1, volumes: [{{name: data, path: data, backup: {backup}}}], {rest}}}");
        ServiceSpec::parse(&text).map_err(|mistakes| mistakes.to_string())
    }

    #[test]
    fn every_field_survives_the_stored_form_and_restarts_nothing() {
        let backup = "{schedule: '@daily', timezone: Europe/Berlin, keep: 2, keepDaily: 3, keepWeekly: 4, \
                      keepMonthly: 5, to: [s3, nodes, s3], consistency: stop, freezeMaxSeconds: 6, before: [a, b], \
                      after: [c]}";
        let spec = parse(backup, "singleton: true, failover: {afterSeconds: 60, maxAgeSeconds: 9}, logs: {copyMB: 3}")
            .unwrap();
        assert_eq!(spec.volumes[0].backup.as_ref().unwrap().to.words(), ["nodes", "s3"]);
        assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).unwrap(), spec);
        assert!(!spec.replaces(&parse("null", "singleton: true").unwrap()));
        let gated: Vec<_> = spec.gated_fields().map(|(name, _)| name).collect();
        assert_eq!(gated, ["failover", "logs", "volumes[].backup", "failover.maxAgeSeconds"]);
    }

    #[test]
    fn retention_keeps_the_last_snapshot_of_each_period_in_the_zone() {
        let first: Wall = "2026-01-01T11:30:00Z".parse().unwrap();
        let times: Vec<Wall> = (0..140).map(|half_days| Wall(first.0 + half_days * 43_200_000)).collect();
        let kept = |[last, daily, weekly, monthly]: [u32; 4], zone| -> Vec<String> {
            let kept = Retention { last, daily, weekly, monthly }.selects(&times, Zone::parse(zone).unwrap());
            kept.into_iter().map(|at| times[at].to_string()[5..13].to_owned()).collect()
        };
        assert_eq!(kept([2, 0, 0, 0], "UTC"), ["03-11T11", "03-11T23"]);
        assert_eq!(kept([1, 2, 2, 9], "UTC"), ["01-31T23", "02-28T23", "03-08T23", "03-10T23", "03-11T23"]);
        assert_eq!(kept([1, 3, 0, 0], "Europe/Berlin"), ["03-10T11", "03-11T11", "03-11T23"]);
    }

    #[test]
    fn a_single_target_replaces_the_nodes() {
        let to = |backup| parse(backup, "").unwrap().volumes[0].backup.clone().unwrap().to.words().join(",");
        assert_eq!([to("{}"), to("{to: s3}"), to("{to: []}")], ["nodes", "s3", "nodes"]);
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (backup, rest, expected) in [
            ("{schedule: '0 0 30 2 *'}", "", "volumes[0].backup.schedule"),
            ("{before: [psql -c checkpoint]}", "", "single string"),
            ("{keep: 0}", "", "volumes[0].backup.keep"),
            ("{consistency: stop}", "cronSchedule: '@daily'", "only to services"),
            ("{schedule: '@daily'}", "failover: {afterSeconds: 9}", "singleton: true"),
            ("{}", "singleton: true, failover: {afterSeconds: 9}", "backup.schedule"),
        ] {
            let error = parse(backup, rest).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
