//! The table of run-time settings, and the syntax of their values. Pure.
//!
//! A new setting is one row here and one in `docs/reference/settings.md`. Every token that may read the cluster's
//! status sees the values, except those of the kind [`Kind::Secret`].

use std::collections::BTreeMap;
use std::time::Duration;

use narun_blobs_core::limits::Limit;
use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_core::time;
use narun_crdt::doc_kind::SETTING_AREA;
use narun_spec::SLOTS_MAX;

/// The maximum length of a value, in bytes. Every node stores it.
const VALUE_LEN_MAX: usize = 4_096;

const HOUR: u64 = 3_600;
const YEAR: u64 = 365 * 24 * HOUR;

macro_rules! settings {
    ($($setting:ident $name:literal $scope:ident $kind:expr, $default:expr, $purpose:literal;)*) => {
        /// A setting that an admin can change while the nodes run. The names are a contract: the catalog stores them.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Setting {
            $(#[doc = $purpose] $setting,)*
        }

        impl Setting {
            pub const ALL: &[Self] = &[$(Self::$setting,)*];

            pub fn row(self) -> Row {
                use {Fallback::*, Kind::*};
                match self {
                    $(Self::$setting => {
                        Row { name: $name, scope: Scope::$scope, kind: $kind, default: $default, purpose: $purpose }
                    })*
                }
            }
        }
    };
}

settings! {
    LogLevel "node.log-level" Node Text(log_filter), StartOption("NARUN_LOG"),
        "The level of the node's own log, such as `debug` or `info,narun_ledger=debug`";
    Slots "jobs.slots" Node Count(0, SLOTS_MAX), StartOption("--slots"),
        "The maximum number of concurrent jobs on a node";
    LostAfter "jobs.lost-after" Cluster Seconds(2, 24 * HOUR), Fixed("10s"),
        "How long a node may be unreachable before its jobs, steps and runs are lost";
    StoreLimit "store.limit" Node Size, StartOption("--store-limit"),
        "The disk space for binaries and files";
    UploadLimit "store.upload-limit" Node Rate, StartOption("--upload-limit"),
        "The rate at which a node sends binaries and files to other nodes";
    RepairLimit "store.repair-limit" Node Rate, StartOption("--repair-limit"),
        "The rate at which a node replaces lost copies";
    LogRetention "logs.retention" Node Seconds(HOUR, 10 * YEAR), Unset,
        "The age at which old segments of programs' logs are deleted";
    EventRetention "events.retention" Node Seconds(HOUR, 10 * YEAR), Unset,
        "The age at which old segments of the event journal are deleted";
    ReplaceAfter "placement.replace-after" Node Seconds(5, 24 * HOUR), Fixed("10s"),
        "How long a node must be down before its instances move";
    DefaultUser "programs.user" Cluster Text(user), Unset,
        "The `user` of new revisions and jobs that name none";
    DefaultMode "programs.mode" Cluster Choice(&["exec", "landlock"]), Fixed("exec"),
        "The `mode` of new revisions and jobs that are not sandboxed";
    SandboxCeiling "programs.ceiling" Cluster Flag, Fixed("false"),
        "Whether only `admin` may widen the default sandbox of `programs.mode`";
    AllowRoot "programs.allow-root" Cluster Flag, Fixed("true"),
        "Whether programs may run as root";
    NatsValues "compat.nats-values" Cluster Flag, Fixed("false"),
        "Whether attempts count from 0, and cron runs have the status words of the NATS-based narun";
    CompatRelease "compat.release" Cluster Choice(&["0.12", "0.13"]), Fixed("0.13"),
        "The release whose behavior applies where 0.12 and 0.13 contradict each other";
    NotificationTitle "notify.title" Cluster Text(title), Fixed("narun"),
        "The name of this cluster in notifications";
    LogCopies "logs.copy-mb" Cluster Count(0, 4_096), Fixed("16"),
        "The default size of the copies of a service's output on another node, in MiB; 0 turns them off";
    JobLogCopies "logs.job-copy-mb" Cluster Count(0, 65_536), Fixed("256"),
        "The size of the copies of all jobs' and steps' output on another node, in MiB; 0 turns them off";
    OtlpEndpoint "otlp.endpoint" Node Text(super::otlp::endpoint), Unset,
        "The base URL of a receiver of OTLP over HTTP, such as `http://collector:4318`";
    OtlpHeaders "otlp.headers" Cluster Secret(super::otlp::headers), Unset,
        "Headers for the OTLP receiver, as `Name=value,Name=value`";
    OtlpSignals "otlp.signals" Node Text(super::otlp::signals), Fixed("logs,metrics,traces"),
        "What is exported by OTLP";
    OtlpInterval "otlp.metrics-interval" Node Seconds(1, HOUR), Fixed("30s"),
        "How often metrics are exported by OTLP";
    UpgradeKeys "upgrade.keys" Cluster Text(crate::upgrades::check_keys), Unset,
        "The minisign public keys, separated by commas, whose signatures `narun upgrade` accepts";
    ImageMirrors "images.mirrors" Node Text(super::mirrors::check), Unset,
        "Where images are pulled from first, as `docker.io=mirror.example.com,ghcr.io=cache.example.com/ghcr`";
    AccessLog "ingress.access-log" Node Flag, Fixed("true"),
        "Whether the proxy logs each request";
// Further settings go above this line.
}

/// The properties of a setting.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub name: &'static str,
    pub scope: Scope,
    pub kind: Kind,
    pub default: Fallback,
    pub purpose: &'static str,
}

/// What a setting can be set for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Only for the whole cluster.
    Cluster,
    /// For the cluster and for single nodes. A node's own value takes precedence.
    Node,
}

/// What applies while a setting is not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fallback {
    Unset,
    Fixed(&'static str),
    /// This option of `narun start`, or its default.
    StartOption(&'static str),
}

/// The syntax of a setting's values.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Flag,
    /// A whole number within these bounds.
    Count(u64, u64),
    /// A duration within these bounds, in seconds.
    Seconds(u64, u64),
    /// Bytes, or `off`.
    Size,
    /// Bytes per second, or `off`.
    Rate,
    Choice(&'static [&'static str]),
    /// One line of text that this function accepts.
    Text(fn(&str) -> Result<(), Refusal>),
    /// Like `Text`, but encrypted and never shown. The scope must be the cluster, and errors must not quote the text.
    Secret(fn(&str) -> Result<(), Refusal>),
}

/// A valid value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The text that is stored and shown.
    pub text: String,
    parsed: Parsed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Parsed {
    Flag(bool),
    Count(u64),
    Duration(Duration),
    Limit(Limit),
    Text,
}

impl Value {
    pub(super) fn duration(&self) -> Option<Duration> {
        if let Parsed::Duration(span) = self.parsed { Some(span) } else { None }
    }

    pub(super) fn is_off(&self) -> bool {
        self.parsed == Parsed::Flag(false)
    }
}

impl Setting {
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// The secret that holds the value, if the setting is secret.
    pub fn secret(self) -> Option<SecretName> {
        matches!(self.row().kind, Kind::Secret(_)).then(|| SecretName::internal(SETTING_AREA, self.name()))
    }

    /// Looks up a setting. Case does not matter, and `_` counts as `-`.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.trim().to_ascii_lowercase().replace('_', "-");
        Self::ALL.iter().copied().find(|setting| setting.name() == name)
    }

    /// Parses a value as users type it.
    pub fn parse(self, text: &str) -> Result<Value, Refusal> {
        let text = text.trim();
        if text.len() > VALUE_LEN_MAX || text.is_empty() || text.chars().any(char::is_control) {
            return Err(Refusal::invalid(format!("expected one line of 1 to {VALUE_LEN_MAX} bytes")));
        }
        let (kind, lower) = (self.row().kind, text.to_ascii_lowercase());
        let wrong = || Refusal::invalid(format!("found `{text}`, expected {}", kind.expected()));
        let (text, parsed) = match kind {
            Kind::Flag => match lower.as_str() {
                "true" | "yes" | "on" => ("true".to_owned(), Parsed::Flag(true)),
                "false" | "no" | "off" => ("false".to_owned(), Parsed::Flag(false)),
                _ => return Err(wrong()),
            },
            Kind::Count(min, max) => {
                let count = text.parse::<u64>().ok().filter(|count| (min..=max).contains(count)).ok_or_else(wrong)?;
                (count.to_string(), Parsed::Count(count))
            }
            Kind::Seconds(min, max) => {
                let bounds = Duration::from_secs(min)..=Duration::from_secs(max);
                let span = time::duration(&lower).ok().filter(|span| bounds.contains(span)).ok_or_else(wrong)?;
                (written(span), Parsed::Duration(span))
            }
            Kind::Size => (text.to_owned(), Parsed::Limit(Limit::size(text).map_err(Refusal::invalid)?)),
            Kind::Rate => (text.to_owned(), Parsed::Limit(Limit::rate(text).map_err(Refusal::invalid)?)),
            Kind::Choice(words) if words.contains(&lower.as_str()) => (lower, Parsed::Text),
            Kind::Choice(_) => return Err(wrong()),
            Kind::Text(check) | Kind::Secret(check) => check(text).map(|()| (text.to_owned(), Parsed::Text))?,
        };
        Ok(Value { text, parsed })
    }

    pub(super) fn fixed_default(self) -> Option<Value> {
        let Fallback::Fixed(text) = self.row().default else { return None };
        Some(self.parse(text).expect("the table's defaults are valid"))
    }
}

impl Kind {
    /// Describes the valid values.
    pub fn expected(self) -> String {
        let span = |seconds| written(Duration::from_secs(seconds));
        match self {
            Self::Flag => "`true` or `false`".to_owned(),
            Self::Count(min, max) => format!("a number from {min} to {max}"),
            Self::Seconds(min, max) => format!("a duration from `{}` to `{}`", span(min), span(max)),
            Self::Size => "a size such as `20GiB`, or `off`".to_owned(),
            Self::Rate => "a rate such as `10MiB/s`, or `off`".to_owned(),
            Self::Choice(words) => format!("`{}`", words.join("` or `")),
            Self::Text(_) | Self::Secret(_) => "text".to_owned(),
        }
    }
}

/// A duration in the largest unit that divides it.
fn written(span: Duration) -> String {
    let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let divides = |(_, length): &(&str, u64)| millis >= *length && millis.is_multiple_of(*length);
    let (unit, length) = time::UNITS.into_iter().rev().find(divides).unwrap_or(("s", 1_000));
    format!("{}{unit}", millis / length)
}

/// The values in force for one node, including fixed defaults. A getter returns `None` for a setting without a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Values(pub(super) BTreeMap<Setting, Value>);

impl Default for Values {
    fn default() -> Self {
        Self(Setting::ALL.iter().filter_map(|setting| Some((*setting, setting.fixed_default()?))).collect())
    }
}

impl Values {
    pub fn text(&self, setting: Setting) -> Option<&str> {
        self.0.get(&setting).map(|value| value.text.as_str())
    }

    /// Whether a flag is on.
    pub fn flag(&self, setting: Setting) -> bool {
        self.parsed(setting) == Some(Parsed::Flag(true))
    }

    /// Whether the behavior of 0.12.1 applies where 0.13.0 contradicts it.
    pub fn follows_0_12(&self) -> bool {
        self.text(Setting::CompatRelease) == Some("0.12")
    }

    pub fn count(&self, setting: Setting) -> Option<u64> {
        if let Parsed::Count(count) = self.parsed(setting)? { Some(count) } else { None }
    }

    pub fn duration(&self, setting: Setting) -> Option<Duration> {
        self.0.get(&setting)?.duration()
    }

    pub fn limit(&self, setting: Setting) -> Option<Limit> {
        if let Parsed::Limit(limit) = self.parsed(setting)? { Some(limit) } else { None }
    }

    fn parsed(&self, setting: Setting) -> Option<Parsed> {
        self.0.get(&setting).map(|value| value.parsed)
    }
}

/// A level, or levels by module, as in `NARUN_LOG`.
fn log_filter(text: &str) -> Result<(), Refusal> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    for part in text.split(',') {
        let (module, level) = part.split_once('=').unwrap_or(("narun", part));
        if module.is_empty() || !module.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == ':') {
            return Err(Refusal::invalid(format!("invalid module `{module}`: expected a name such as `narun_ledger`")));
        }
        if !LEVELS.contains(&level.to_ascii_lowercase().as_str()) {
            return Err(Refusal::invalid(format!(
                "invalid log level `{level}`: expected error, warn, info, debug or trace"
            )));
        }
    }
    Ok(())
}

fn user(text: &str) -> Result<(), Refusal> {
    /// The limit of the field `user`.
    const LEN_MAX: usize = 253;
    match text.len() <= LEN_MAX && !text.contains(|c: char| c.is_whitespace() || c == ':' || c == '/') {
        true => Ok(()),
        false => Err(Refusal::invalid(format!("invalid user `{text}`: expected a name or an ID"))),
    }
}

fn title(text: &str) -> Result<(), Refusal> {
    /// Leaves most of a mail's subject for the news.
    const LEN_MAX: usize = 40;
    if text.len() <= LEN_MAX { Ok(()) } else { Err(Refusal::invalid(format!("expected at most {LEN_MAX} bytes"))) }
}
