//! The table of all specification fields. Pure.
//!
//! Each row gives a field's name, type, default and description. Validation, the suggestions for misspelt names and the
//! JSON schema are all derived from this table, so none of them can miss a field. [`NOT_YET`] lists the fields that
//! this version does not implement.

use narun_core::confinement;

use crate::mounts::OnChange;
use crate::ports::PORTS_MAX;
use crate::sockets::SOCKETS_MAX;
use crate::traffic::{self, CONNECT_MAX, ROUTE_FIELDS, ROUTES_MAX, WAIT_SECONDS_MAX};
use crate::volumes::VOLUMES_MAX;
use crate::{ServiceSpec, backup, container, cron, job, logs, privileges, words};

/// Fields that this version validates and then rejects, unless they have their default value. Remove a field from this
/// list when you implement it.
pub(crate) const NOT_YET: &[&str] = &["jail"];

/// Maximum number of instances of one service, per node or in the cluster: the measured capacity of one node.
pub const REPLICAS_MAX: u64 = 1_000;

/// Maximum length of `nodes`: the members of the largest cluster.
pub const PLACES_MAX: usize = 1_000;

/// Maximum length of `args`: far more than users write, but small enough to display.
pub const ARGS_MAX: usize = 4_096;

/// Maximum length of `env`.
pub const ENV_MAX: usize = 1_000;

/// Maximum length of one argument or `NAME=value`, in bytes. execve(2) accepts 128 KiB per string, including the
/// terminating NUL.
pub const STRING_LEN_MAX: usize = 128 * 1024 - 1;

/// Maximum total length of `args` and `env`, in bytes. The kernel accepts 2 MiB with the usual stack limit. This much
/// fits in [`WRITTEN_LEN_MAX`](super::WRITTEN_LEN_MAX) as YAML even if every byte needs a four-byte escape.
pub const ARGS_AND_ENV_LEN_MAX: usize = 192 * 1024;

/// Maximum tag length in bytes. The tag is part of object names, which are shown in tables.
pub const TAG_LEN_MAX: usize = 128;

/// Maximum number of retries of one run: most of a day at one per minute.
pub const RETRIES_MAX: u64 = 1_000;

/// Maximum timeout or grace period, in seconds: one year. Anything that runs longer should be a service.
pub const SECONDS_MAX: u64 = 366 * 86_400;

/// Maximum memory in MiB: one exbibyte, so that the size in bytes fits in 64 bits.
const MEBIBYTES_MAX: u64 = 1 << 40;

/// Maximum number of CPUs that can be required: eight times what Linux can be built for.
const CORES_MAX: u64 = 65_536;

/// Highest Landlock ABI version that can be required. There were ten in the first five years.
const LANDLOCK_MAX: u64 = 1_000;

/// Maximum length of `capabilities`: all existing capabilities, with a margin for future ones.
const CAPABILITIES_MAX: usize = 64;

/// Maximum length of the other lists: far more than a program needs, but small enough to display.
const ENTRIES_MAX: usize = 256;

/// One row of the table.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    /// As it is written, in camelCase.
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) absent: Absent,
    /// A one-line description, for the JSON schema.
    pub(crate) purpose: &'static str,
    /// The major and minor version that every member needs before a deploy may set this top-level field. `None` if all
    /// versions have the field, or if the engine checks for it as part of a feature such as volumes.
    pub(crate) since: Option<(u64, u64)>,
    /// Whether a workflow step accepts this top-level field with the same meaning.
    pub(crate) in_steps: bool,
    pub(crate) class: Class,
}

/// Who may deploy a top-level field, including everything nested in it.
#[derive(Clone, Copy)]
pub(crate) enum Class {
    /// For nested fields, and the fields of other files.
    Unclassed,
    /// The field grants nothing beyond the permissions of the program's user.
    Ordinary,
    /// The field names users, whom the token must allow. `ServiceSpec::privileges` collects them.
    NamesUsers,
    /// Only `admin` may deploy this setting of the field, which the function detects.
    Privileged(&'static str, fn(&ServiceSpec) -> bool),
}

const _: () = {
    let mut row = 0;
    while row < FIELDS.len() {
        assert!(!matches!(FIELDS[row].class, Class::Unclassed), "every field of a specification needs a class");
        row += 1;
    }
};

impl Field {
    const fn since(self, major: u64, minor: u64) -> Self {
        Self { since: Some((major, minor)), ..self }
    }

    const fn in_steps(self) -> Self {
        Self { in_steps: true, ..self }
    }

    const fn class(self, class: Class) -> Self {
        Self { class, ..self }
    }
}

/// The type of a field.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    /// Text that satisfies a rule.
    Text(&'static TextRule),
    /// `true` or `false`.
    Flag,
    /// A whole number within these bounds.
    Whole(u64, u64),
    /// A number from 0 to this maximum.
    Number(f64),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A list, with its element type and maximum length.
    List(&'static Shape, usize),
    /// One element, or a list of them with its maximum length.
    TextOrList(&'static Shape, usize),
    /// A map of known fields.
    Map(&'static [Field]),
    /// A map from user-chosen names to strings.
    Labels,
    /// `true`, `false`, or a map of known fields.
    FlagOrMap(&'static [Field]),
    /// A value that a dedicated parser validates. Holds its JSON schema as text.
    Own(&'static str),
}

/// A rule for text. NUL is never allowed, because arguments, paths and variables cannot contain it.
pub(crate) struct TextRule {
    /// Maximum length in bytes.
    pub(crate) len_max: usize,
    /// The rule as a regular expression for the JSON schema, if it can be expressed as one.
    pub(crate) pattern: Option<&'static str>,
    /// Returns a description of the error, if any.
    pub(crate) check: fn(&str) -> Result<(), String>,
}

/// The default of a field. Giving the default explicitly is equivalent to omitting the field.
#[derive(Clone, Copy)]
pub(crate) enum Absent {
    /// The field is required.
    Refused,
    /// The field is optional, and no explicit value is equivalent to omitting it.
    Unlike,
    /// An empty string, list or map, or a map whose fields all have their defaults.
    Empty,
    Flag(bool),
    Whole(u64),
    /// The first of these words. The others are synonyms.
    Word(&'static [&'static str]),
}

pub(crate) const fn field(name: &'static str, shape: Shape, absent: Absent, purpose: &'static str) -> Field {
    Field { name, shape, absent, purpose, since: None, in_steps: false, class: Class::Unclassed }
}

const fn ordinary(name: &'static str, shape: Shape, absent: Absent, purpose: &'static str) -> Field {
    field(name, shape, absent, purpose).class(Class::Ordinary)
}

use Absent::{Empty, Refused, Unlike, Word};
use Class::{NamesUsers, Privileged};
use Shape::{Choice, Flag, FlagOrMap, Labels, List, Map, Number, Text, Whole};

/// All top-level fields.
pub(crate) const FIELDS: &[Field] = &[
    ordinary("name", Text(&words::SERVICE), Refused, "the name, unique in the cluster"),
    ordinary("tag", Text(&words::TAG), Refused, "the version label of the binary"),
    ordinary("description", Text(&words::DESCRIPTION), Empty, "what the program is for").since(0, 13),
    ordinary("image", Text(&words::IMAGE), Empty, "the container image to run, such as `postgres:16`").since(0, 13),
    ordinary(
        "command",
        Shape::TextOrList(&Text(&words::TEXT), ARGS_MAX),
        Empty,
        "what runs in a folder or an image, a program of the hosts, or the interpreter of a binary",
    ),
    ordinary("build", Text(&words::TEXT), Empty, "a command line that prepares a folder once").since(0, 13),
    ordinary("buildSecrets", List(&Text(&words::TEXT), ENV_MAX), Unlike, "the secret variables that `build` gets")
        .since(0, 14),
    ordinary("writable", Flag, Absent::Flag(false), "give each instance a writable copy of the folder").since(0, 13),
    ordinary("args", List(&Text(&words::TEXT), ARGS_MAX), Empty, "arguments after the binary"),
    ordinary("preDeploy", List(&Text(&words::TEXT), ENTRIES_MAX), Empty, "a command to run once before each update")
        .since(0, 7),
    ordinary("preStart", List(&Text(&words::TEXT), ENTRIES_MAX), Empty, "a command to run before each start")
        .since(0, 7)
        .in_steps(),
    ordinary("env", List(&Map(ENV), ENV_MAX), Empty, "environment variables"),
    ordinary(
        "envFile",
        Shape::Own(r#"{"type": ["string", "array"], "items": {"type": "string"}}"#),
        Empty,
        "`.env` files beside the specification, whose variables the `narun` command adds to `env`",
    ),
    ordinary("nodes", List(&Map(PLACE), PLACES_MAX), Empty, "the nodes to run on; instead of `replicas`").in_steps(),
    ordinary("replicas", Whole(1, REPLICAS_MAX), Unlike, "instances over the whole cluster; instead of `nodes`"),
    ordinary("constraints", Map(CONSTRAINTS), Empty, "requirements that a node must meet to be eligible").in_steps(),
    ordinary("spread", Text(&words::LABEL), Empty, "the node label over whose values instances are spread")
        .since(0, 13),
    ordinary("singleton", Flag, Absent::Flag(false), "at most one instance at any time, under a lease of the ledger"),
    // How it runs.
    ordinary("mode", Choice(&["exec", "landlock", "jail"]), Word(&["exec"]), "the sandbox").in_steps(),
    field(
        "mounts",
        List(&Map(MOUNT), ENTRIES_MAX),
        Empty,
        "shared files, folders and secrets to provide to the program",
    )
    .in_steps()
    .class(NamesUsers),
    ordinary(
        "onChange",
        Text(&words::ON_CHANGE),
        Word(&OnChange::DEFAULT),
        "the action to take when one of the program's shared files or secrets changes",
    ),
    ordinary(
        "reload",
        List(&Text(&words::TEXT), ENTRIES_MAX),
        Empty,
        "the command for `onChange: reload` and `narun service reload`",
    )
    .since(0, 7),
    ordinary(
        "volumes",
        List(&Map(VOLUME), VOLUMES_MAX),
        Empty,
        "folders for data that outlives instances and revisions",
    ),
    ordinary("sharedVolumes", List(&Map(SHARED_VOLUME), VOLUMES_MAX), Empty, "the volumes of its app to mount")
        .since(0, 14),
    ordinary("failover", Map(backup::FAILOVER_FIELDS), Unlike, "start from snapshots if the volumes' node is lost")
        .since(0, 13),
    ordinary("logs", Map(logs::FIELDS), Empty, "copies and export of the output").since(0, 13),
    field("ports", List(&Map(PORTS), PORTS_MAX), Empty, "ports to assign to each instance")
        .since(0, 7)
        .in_steps()
        .class(Privileged("an image's `ports` below port 1024", privileges::publishes_low_port)),
    ordinary("showSecrets", Flag, Absent::Flag(false), "do not redact secret values from the output").in_steps(),
    ordinary("workingDirectory", Text(&words::ABSOLUTE), Empty, "the working directory; default: a private one")
        .since(0, 7)
        .in_steps(),
    field("user", Text(&words::USER), Empty, "the user to run as").in_steps().class(NamesUsers),
    field("group", Text(&words::USER), Empty, "the primary group to run as; default: that of `user`")
        .since(0, 13)
        .in_steps()
        .class(Privileged("`group`", privileges::has_group)),
    ordinary("umask", Text(&words::PERMISSIONS), Empty, "the permissions that new files lack; default: `0022`")
        .since(0, 13)
        .in_steps(),
    field(
        "capabilities",
        List(&Text(&words::CAPABILITY), CAPABILITIES_MAX),
        Unlike,
        "the capabilities to keep; default: those needed by programs that start as root",
    )
    .in_steps()
    .class(Privileged("`capabilities`", privileges::has_capabilities)),
    ordinary("memoryMB", Whole(0, MEBIBYTES_MAX), Absent::Whole(0), "reserved memory, in MiB").in_steps(),
    ordinary("memoryMaxMB", Whole(0, MEBIBYTES_MAX), Absent::Whole(0), "the memory limit, in MiB").in_steps(),
    ordinary("cpuCores", Number(65_536.0), Absent::Whole(0), "the CPU limit, in cores").in_steps(),
    ordinary(
        "pidsMax",
        Whole(1, 1 << 22),
        Absent::Whole(confinement::PIDS_MAX as u64),
        "the maximum number of processes and threads",
    )
    .in_steps(),
    ordinary(
        "diskMB",
        Whole(0, MEBIBYTES_MAX),
        Absent::Whole(0),
        "size limit of the working directory, in MiB; 0: none",
    )
    .since(0, 7)
    .in_steps(),
    ordinary("openFilesMax", Whole(0, 1 << 30), Absent::Whole(0), "the limit on open files; 0: inherit narun's limit")
        .since(0, 7)
        .in_steps(),
    field("cgroupParent", Text(&words::GROUP), Empty, "the parent of the instance's cgroup")
        .in_steps()
        .class(Privileged("`cgroupParent`", privileges::has_cgroup_parent)),
    field("networkNamespacePath", Text(&words::ABSOLUTE), Empty, "the network namespace to join")
        .in_steps()
        .class(Privileged("`networkNamespacePath`", privileges::joins_network)),
    ordinary("namespaces", List(&Choice(&["pid", "ipc", "mount"]), 3), Empty, "private namespaces").in_steps(),
    ordinary("landlock", Map(LANDLOCK), Empty, "what `mode: landlock` allows access to").in_steps(),
    ordinary("nonet", FlagOrMap(NONET), Absent::Flag(false), "restrict the network to loopback").in_steps(),
    ordinary("metrics", Map(METRICS), Unlike, "the metrics endpoint, for `narun service endpoints`").since(0, 7),
    field("jail", Map(JAIL), Empty, "what `mode: jail` sets up (FreeBSD)")
        .class(Privileged("`jail`", privileges::never)),
    ordinary(
        "enforce",
        Choice(&["strict", "best-effort"]),
        Word(&["strict"]),
        "whether an unenforceable limit is an error",
    )
    .in_steps(),
    ordinary(
        "require",
        Choice(&["available", "strict"]),
        Word(&["available"]),
        "which sandbox rules the kernel must support",
    )
    .in_steps(),
    field(
        "reach",
        Choice(&["own", "signals", "host"]),
        Unlike,
        "the program's access to narun and other services: none, signals, or everything that its user can do",
    )
    .in_steps()
    .class(Privileged("`reach: host`", privileges::reaches_host)),
    // How it runs in an image.
    ordinary("imageHealth", Flag, Absent::Flag(true), "use the image's health check if there is no `health`")
        .since(0, 13),
    ordinary("readOnlyRoot", Flag, Absent::Flag(false), "make the image's files read-only").since(0, 13),
    ordinary("noNewPrivileges", Flag, Absent::Flag(false), "disable the image's set-user-ID programs").since(0, 14),
    ordinary("imageVolumes", Flag, Absent::Flag(true), "keep the data below the image's `VOLUME`").since(0, 14),
    ordinary("imageGroups", Flag, Absent::Flag(false), "give a numeric `user` the groups of the image's account")
        .since(0, 14),
    field("extraGroups", List(&Text(&words::USER), ENTRIES_MAX), Empty, "further groups of the program")
        .since(0, 14)
        .class(Privileged("`extraGroups`", privileges::has_extra_groups)),
    field("seccomp", Flag, Absent::Flag(true), "filter the program's system calls")
        .since(0, 14)
        .class(Privileged("`seccomp: false`", privileges::is_unfiltered)),
    ordinary("tty", Flag, Absent::Flag(false), "give the program a terminal").since(0, 14),
    ordinary("openStdin", Flag, Absent::Flag(false), "keep the program's input open and empty").since(0, 14),
    field("ulimits", Shape::Own(r#"{"type": "object"}"#), Empty, "resource limits: numbers, or `soft` and `hard`")
        .since(0, 14)
        .class(Privileged("`ulimits`", privileges::has_other_limits)),
    field("sysctls", Shape::Own(r#"{"type": "object"}"#), Empty, "kernel parameters of the instance's namespaces")
        .since(0, 14)
        .class(Privileged("`sysctls`", privileges::has_kernel_parameters)),
    ordinary("mayNeed", List(&Text(&words::SERVICE), ENTRIES_MAX), Empty, "dependents that its health may require")
        .since(0, 14),
    ordinary("init", Flag, Absent::Flag(false), "run the image's program under an init process").since(0, 13),
    field("hostMounts", List(&Map(HOST_MOUNT), ENTRIES_MAX), Empty, "files and directories of the node to mount")
        .since(0, 13)
        .class(Privileged("`hostMounts`", privileges::mounts_host)),
    field("externalVolumes", List(&Map(EXTERNAL), ENTRIES_MAX), Empty, "volumes of the node that no service owns")
        .since(0, 14)
        .class(Privileged("`externalVolumes`", privileges::has_external_volumes)),
    field("devices", List(&Map(DEVICE), ENTRIES_MAX), Empty, "devices of the node")
        .since(0, 14)
        .class(Privileged("`devices`", privileges::has_devices)),
    ordinary("tmpfs", List(&Map(TMPFS), ENTRIES_MAX), Empty, "empty directories in memory").since(0, 13),
    ordinary("shmMB", Whole(1, MEBIBYTES_MAX), Absent::Whole(container::SHM_MB), "the size of `/dev/shm`, in MiB")
        .since(0, 13),
    ordinary("network", Choice(&["own", "host", "internal"]), Unlike, "the network of an image; default: its own")
        .since(0, 13)
        .in_steps(),
    ordinary("hostname", Text(&words::HOSTNAME), Empty, "the host name that the program sees").since(0, 13),
    ordinary("aliases", List(&Text(&words::NAME), ENTRIES_MAX), Empty, "further names of the service in its app")
        .since(0, 13),
    ordinary(
        "extraHosts",
        Shape::Own(r#"{"type": "object", "additionalProperties": {"type": "string"}}"#),
        Empty,
        "further entries of `/etc/hosts`: names, each with an IP address or `host-gateway`",
    )
    .since(0, 13),
    ordinary("networks", List(&Text(&words::NAME), ENTRIES_MAX), Empty, "the groups of parts that it reaches")
        .since(0, 14),
    ordinary("dns", List(&Text(&words::IP), ENTRIES_MAX), Empty, "the DNS servers; default: the node's").since(0, 14),
    ordinary("dnsSearch", List(&Text(&words::OF_RESOLVER), ENTRIES_MAX), Empty, "the DNS search domains").since(0, 14),
    ordinary("dnsOptions", List(&Text(&words::OF_RESOLVER), ENTRIES_MAX), Empty, "the options in `resolv.conf`")
        .since(0, 14),
    // How it is reached.
    field("routes", List(&Map(ROUTE_FIELDS), ROUTES_MAX), Empty, "the hosts and paths whose requests it receives")
        .since(0, 13)
        .class(Privileged("a route with a wildcard `host` or an `upstream`", privileges::routes_beyond_service)),
    ordinary("connect", List(&Text(&words::CONNECT), CONNECT_MAX), Empty, "the services that it connects to")
        .since(0, 13),
    ordinary(
        "drainSeconds",
        Whole(0, WAIT_SECONDS_MAX),
        Absent::Whole(traffic::DRAIN_SECONDS as u64),
        "how long a stop waits for open requests",
    )
    .since(0, 13),
    ordinary(
        "holdSeconds",
        Whole(0, WAIT_SECONDS_MAX),
        Absent::Whole(traffic::HOLD_SECONDS as u64),
        "how long a request waits for a ready instance",
    )
    .since(0, 13),
    // How it is supervised.
    ordinary("restart", Choice(&["always", "on-failure", "never"]), Word(&["always"]), "when to restart an instance"),
    ordinary("maxRestarts", Whole(0, RETRIES_MAX), Unlike, "restarts after consecutive failures; default: no limit")
        .since(0, 13),
    field("health", Map(HEALTH), Unlike, "the health check").since(0, 7).class(Privileged(
        "a health check's `address` outside 127.0.0.0/16 and `::1`",
        privileges::probes_beyond_loopback,
    )),
    ordinary("rollback", Choice(&["auto", "never"]), Unlike, "whether a failed update is rolled back").since(0, 7),
    ordinary(
        "maxUnavailable",
        Whole(1, REPLICAS_MAX),
        Absent::Whole(1),
        "how many instances an update or restart replaces at once",
    )
    .since(0, 7),
    ordinary("order", Choice(&["stop-first", "start-first"]), Word(&["stop-first"]), "how instances are replaced")
        .since(0, 7),
    ordinary("awaitPort", Flag, Absent::Flag(false), "an instance is ready only once it listens").since(0, 14),
    field("sockets", List(&Map(SOCKET), SOCKETS_MAX), Empty, "listening sockets to pass to the program")
        .since(0, 7)
        .class(Privileged("`sockets` below port 1024", privileges::has_low_socket)),
    ordinary("stopSignal", Text(&words::SIGNAL), Word(&["SIGTERM", "TERM"]), "the signal sent to stop the program")
        .in_steps(),
    ordinary("stopGraceSeconds", Whole(0, SECONDS_MAX), Absent::Whole(10), "time allowed to stop before SIGKILL")
        .in_steps(),
    // When it runs.
    ordinary(
        "runMode",
        Choice(&["service", "cron", "job"]),
        Word(&["service"]),
        "keep running, run on a schedule, or run once",
    ),
    ordinary("cronSchedule", Text(&words::SCHEDULE), Empty, "the schedule"),
    ordinary("cronScope", Choice(&["cluster", "node"]), Word(&["cluster"]), "run each slot once, or once per node"),
    ordinary("timezone", Text(&words::TIMEZONE), Word(&["UTC"]), "the time zone of the schedule"),
    ordinary("jobMaxRetries", Whole(0, RETRIES_MAX), Absent::Whole(0), "how many times a failed run is retried"),
    ordinary(
        "jobRetryBackoffSeconds",
        Whole(1, cron::RETRY_BACKOFF_SECONDS_MAX),
        Absent::Whole(cron::RETRY_BACKOFF_SECONDS),
        "the delay before the first retry; doubles with each retry, up to 5 minutes",
    )
    .in_steps(),
    ordinary("jobTimeoutSeconds", Whole(0, SECONDS_MAX), Absent::Whole(0), "the time limit of a run; 0: none"),
    ordinary("cronMaxRetries", Whole(0, RETRIES_MAX), Absent::Whole(0), "older spelling of `jobMaxRetries`"),
    ordinary("cronTimeoutSeconds", Whole(0, SECONDS_MAX), Absent::Whole(0), "older spelling of `jobTimeoutSeconds`"),
    ordinary("cronAllowConcurrent", Flag, Absent::Flag(false), "older spelling of `concurrencyPolicy: allow`"),
    ordinary(
        "concurrencyPolicy",
        Choice(&["skip", "allow", "replace"]),
        Word(&["skip"]),
        "how to handle overlapping runs",
    ),
    ordinary("catchUp", Choice(&["latest", "none", "all"]), Word(&["latest"]), "which missed slots are run late"),
    ordinary(
        "catchUpWindowSeconds",
        Whole(1, SECONDS_MAX),
        Absent::Whole(cron::CATCH_UP_WINDOW_SECONDS),
        "how far back `catchUp: all` reaches",
    ),
    ordinary(
        "startingDeadlineSeconds",
        Whole(1, SECONDS_MAX),
        Absent::Whole(cron::STARTING_DEADLINE_SECONDS),
        "how late a run may start",
    ),
    ordinary("onNodeLoss", Choice(&["fail", "rerun"]), Word(&["fail"]), "what happens to a run whose node is lost")
        .in_steps(),
    ordinary("queue", Text(&words::SERVICE), Word(&[job::QUEUE_DEFAULT]), "the job's queue").in_steps(),
    ordinary("priority", Whole(0, job::PRIORITY_MAX), Absent::Whole(0), "jobs with a higher priority start first")
        .in_steps(),
    ordinary("terminal", Text(&words::TERMINAL), Empty, "the size of the job's terminal, such as `80x24`"),
    ordinary("checkout", Shape::Own(r#"{"type": ["string", "object"]}"#), Unlike, "a git repository to run the job in")
        .since(0, 13),
    ordinary("suspend", Flag, Absent::Flag(false), "suspend the schedule"),
    ordinary(
        "historyLimit",
        Whole(1, cron::HISTORY_LIMIT_MAX),
        Absent::Whole(cron::HISTORY_LIMIT),
        "how many runs are kept in the history",
    ),
];

const ENV: &[Field] = &[
    field("name", Text(&words::VARIABLE), Refused, "the variable's name"),
    field("value", Text(&words::TEXT), Empty, "the variable's value"),
    field("valueFromSecret", Text(&words::SECRET), Empty, "the secret that holds the value"),
];

const PLACE: &[Field] = &[
    field("name", Text(&words::NODE), Refused, "a node, `local`, `any` or `all`"),
    field("replicas", Whole(1, REPLICAS_MAX), Absent::Whole(1), "the number of instances"),
];

const CONSTRAINTS: &[Field] = &[
    field("labels", Labels, Empty, "labels that a node must have, with their values"),
    field("platform", Text(&words::PLATFORM), Empty, "for example `linux/amd64`"),
    field("os", Text(&words::PLATFORM_WORD), Empty, "for example `linux`"),
    field("arch", Text(&words::PLATFORM_WORD), Empty, "for example `amd64`"),
    field("coresMin", Whole(0, CORES_MAX), Absent::Whole(0), "the minimum number of CPUs"),
    field("memoryMinMB", Whole(0, MEBIBYTES_MAX), Absent::Whole(0), "the minimum host memory, in MiB"),
    field("landlockMin", Whole(0, LANDLOCK_MAX), Absent::Whole(0), "the minimum Landlock ABI version"),
    field("cgroup", Choice(&["v1", "v2", "hybrid"]), Unlike, "the required cgroup layout"),
];

const MOUNT: &[Field] = &[
    field("path", Text(&words::TARGET), Refused, "a path under the working directory, or an absolute path"),
    field("source", Map(MOUNT_SOURCE), Refused, "the shared file or secret to mount"),
    field("mode", Text(&words::PERMISSIONS), Empty, "the file permissions, such as `0400`"),
    field("owner", Text(&words::USER), Empty, "the user that owns the files"),
    field("readOnly", Flag, Absent::Flag(false), "mount it read-only, whatever `mode` allows"),
];

const MOUNT_SOURCE: &[Field] = &[
    field("objectStore", Text(&words::FILE), Empty, "the name of a shared file"),
    field("secret", Text(&words::SECRET), Empty, "the name of a secret"),
];

const VOLUME: &[Field] = &[
    field("name", Text(&words::VOLUME), Refused, "the volume's name"),
    field("path", Text(&words::TARGET), Refused, "a path under the working directory, or an absolute path"),
    field("sizeMB", Whole(0, MEBIBYTES_MAX), Absent::Whole(0), "the size limit, in MiB; 0: none"),
    field("backup", Map(backup::FIELDS), Unlike, "how snapshots are taken, stored and retained"),
    field("renamedFrom", Text(&words::FORMER_VOLUME), Unlike, "its former name, or `SERVICE/VOLUME` within an app"),
];

const SHARED_VOLUME: &[Field] = &[
    field("name", Text(&words::VOLUME), Refused, "a key of the app's `sharedVolumes`"),
    field("subpath", Text(&words::BELOW), Unlike, "the directory in the volume to mount"),
    field("path", Text(&words::TARGET), Refused, "a path under the working directory, or an absolute path"),
    field("readOnly", Flag, Absent::Flag(false), "mount it read-only"),
];

const PORTS: &[Field] = &[
    field("name", Text(&words::PORT), Refused, "the port's name, as in `NARUN_PORT_HTTP`"),
    field("port", Whole(0, 65_535), Absent::Whole(0), "the port number; 0: any free port"),
    field("target", PORT, Unlike, "the port in an image's own network; default: the same number"),
    field("protocol", Choice(&["tcp", "udp"]), Word(&["tcp"]), "the protocol"),
    field("address", Text(&words::PUBLISHED), Empty, "the node's IPv4 address on which an image's port is published"),
];

const HOST_MOUNT: &[Field] = &[
    field("path", Text(&words::IN_IMAGE), Refused, "an absolute path in the image"),
    field("source", Text(&words::ON_HOST), Refused, "an absolute path on the node"),
    field("readOnly", Flag, Absent::Flag(false), "mount it read-only"),
];

const EXTERNAL: &[Field] = &[
    field("name", Text(&words::EXTERNAL), Refused, "the volume's name on the node"),
    field("path", Text(&words::IN_IMAGE), Refused, "an absolute path in the image"),
    field("readOnly", Flag, Absent::Flag(false), "mount it read-only"),
];

const DEVICE: &[Field] = &[
    field("path", Text(&words::IN_IMAGE), Refused, "an absolute path in the image"),
    field("source", Text(&words::ON_HOST), Refused, "a device, or a directory of devices, on the node"),
];

const TMPFS: &[Field] = &[
    field("path", Text(&words::IN_IMAGE), Refused, "an absolute path in the image"),
    field("sizeMB", Whole(0, MEBIBYTES_MAX), Absent::Whole(0), "the size limit, in MiB; 0: the kernel's default"),
    field("mode", Text(&words::PERMISSIONS), Empty, "its permissions; default: every user can create files"),
    field("noexec", Flag, Absent::Flag(false), "its files cannot be executed"),
];

const LANDLOCK: &[Field] = &[
    field("shared", Flag, Absent::Flag(false), "shared libraries and /dev/null"),
    field("stdio", Flag, Absent::Flag(false), "standard streams, random numbers, locales, time zones"),
    field("tty", Flag, Absent::Flag(false), "terminals"),
    field("tmp", Flag, Absent::Flag(false), "/tmp"),
    field("vminfo", Flag, Absent::Flag(false), "CPU and memory information"),
    field("dns", Flag, Absent::Flag(false), "files used for name resolution"),
    field("certs", Flag, Absent::Flag(false), "certificates of public authorities"),
    field("paths", List(&Map(LANDLOCK_PATH), ENTRIES_MAX), Empty, "additional files and directories"),
    field("bindPorts", List(&PORT, ENTRIES_MAX), Unlike, "TCP ports allowed for listening; default: all"),
    field("connectPorts", List(&PORT, ENTRIES_MAX), Unlike, "TCP ports allowed for connecting; default: all"),
    field("scopeSignals", Flag, Absent::Flag(false), "block signals to processes outside the sandbox"),
    field("scopeAbstractSockets", Flag, Absent::Flag(false), "block abstract sockets outside the sandbox"),
];

const LANDLOCK_PATH: &[Field] = &[
    field("path", Text(&words::PATH), Refused, "a file or directory"),
    field("modes", Text(&words::LANDLOCK_MODES), Refused, "any combination of `r`, `w`, `x`, `c`"),
];

const PORT: Shape = Whole(1, 65_535);

const NONET: &[Field] =
    &[field("localPorts", List(&Map(LOCAL_PORT), ENTRIES_MAX), Empty, "reachable ports on the host's loopback")];

const LOCAL_PORT: &[Field] = &[
    field("port", Whole(1_025, 65_535), Refused, "the port"),
    field("protocol", Choice(&["tcp", "udp"]), Word(&["tcp"]), "the protocol"),
];

const METRICS: &[Field] = &[
    field("port", PORT, Refused, "the port"),
    field("path", Text(&words::ABSOLUTE), Word(&["/metrics"]), "the HTTP path"),
];

const JAIL: &[Field] = &[
    field("hostname", Text(&words::TEXT), Empty, "the jail's host name"),
    field("ip4Addresses", List(&Text(&words::IP4), ENTRIES_MAX), Empty, "the jail's addresses"),
    field("allowRawSockets", Flag, Absent::Flag(false), "whether raw sockets may be opened"),
    field("devfsRuleset", Whole(0, 65_535), Absent::Whole(4), "the devfs ruleset"),
    field("mountSystemCerts", Flag, Absent::Flag(false), "whether the host's certificates are mounted"),
];

const HEALTH: &[Field] = &[
    field("http", Map(HEALTH_HTTP), Unlike, "healthy while an HTTP request returns 2xx or 3xx"),
    field("tcp", Map(HEALTH_TCP), Unlike, "healthy while a port accepts connections"),
    field("exec", Map(HEALTH_EXEC), Unlike, "healthy while a command exits with code 0"),
    field("notify", Map(HEALTH_NOTIFY), Unlike, "healthy when the program reports it with systemd's sd_notify"),
    field("intervalSeconds", Whole(1, SECONDS_MAX), Absent::Whole(10), "the time between probes"),
    field("timeoutSeconds", Whole(1, SECONDS_MAX), Absent::Whole(2), "the time limit of a probe"),
    field("retries", Whole(1, RETRIES_MAX), Absent::Whole(3), "consecutive failures until unhealthy"),
    field("startSeconds", Whole(0, SECONDS_MAX), Absent::Whole(0), "startup time in which failures are ignored"),
];

const HEALTH_HTTP: &[Field] = &[
    field("port", PORT, Unlike, "the port; default: the first of `ports`"),
    field("path", Text(&words::ABSOLUTE), Word(&["/"]), "the HTTP path"),
    field("host", Text(&words::HOST), Empty, "the `Host` header; default: `localhost` and the port"),
    field(
        "headers",
        Shape::Own(r#"{"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}}"#),
        Empty,
        "further request headers",
    ),
    field("address", Text(&words::PROBED), Empty, "the IP address to connect to; default: loopback"),
];

const HEALTH_TCP: &[Field] = &[field("port", PORT, Unlike, "the port; default: the first of `ports`")];

const HEALTH_EXEC: &[Field] =
    &[field("command", List(&Text(&words::TEXT), ENTRIES_MAX), Refused, "the program and its arguments")];

const HEALTH_NOTIFY: &[Field] = &[field(
    "watchdogSeconds",
    Whole(0, SECONDS_MAX),
    Absent::Whole(0),
    "how often the program must report that it is healthy; 0: no watchdog",
)];

const SOCKET: &[Field] = &[
    field("name", Text(&words::PORT), Refused, "the socket's name in LISTEN_FDNAMES"),
    field("address", Text(&words::LISTEN), Refused, "`HOST:PORT`"),
    field("protocol", Choice(&["tcp", "udp"]), Word(&["tcp"]), "the protocol"),
];
