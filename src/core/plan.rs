//! The launch plan: everything needed to start one process, fully resolved. Pure.
//!
//! The plan is serialized to the keeper and does not refer to a specification, so the keeper needs no decisions or
//! look-ups.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::confinement::{Confinement, Enforced, Protocol};
use crate::ids::{BlobHash, InstanceId, RunId, SecretName, ServiceName, VolumeId};
use crate::network::OwnNetwork;
use crate::ports::GivenPort;
use crate::release::GivenRelease;
use crate::root::GivenRoot;
use crate::secret_value::SecretValue;
use crate::terminal::Size;
use crate::time::{Mono, Wall};

/// One start of one instance.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct LaunchPlan {
    #[n(0)]
    pub instance: InstanceId,
    /// Identifies this start.
    #[n(1)]
    pub run: RunId,
    /// Identifies the specification revisions that this start satisfies. The keeper treats it as opaque and returns it
    /// with the instance.
    #[n(2)]
    pub launch_hash: BlobHash,
    /// The verified binary, `bin/<hash>` in the data directory, or a host program (see [`Self::is_of_host`]).
    #[n(3)]
    #[cbor(with = "path")]
    pub binary: PathBuf,
    /// The interpreter for the binary, as written. A name without a slash is looked up in the PATH of `env`.
    #[n(4)]
    pub interpreter: Option<String>,
    /// The arguments after the binary.
    #[n(5)]
    pub args: Vec<String>,
    /// The complete environment; nothing is inherited. Names are unique.
    #[n(6)]
    pub env: Vec<(String, String)>,
    /// The private working directory, created with mode 0700 if missing.
    #[n(7)]
    #[cbor(with = "path")]
    pub work_dir: PathBuf,
    /// The directory of the instance's log segments, created if missing.
    #[n(8)]
    #[cbor(with = "path")]
    pub log_dir: PathBuf,
    /// Whether another node takes over this instance if this node is lost. If so, a keeper that loses its node stops
    /// the instance.
    #[n(9)]
    pub replaceable: bool,
    /// The revision that requested this start, for display.
    #[n(10)]
    pub revision: u32,
    #[n(11)]
    #[cbor(default)]
    pub confinement: Confinement,
    /// The user named by `confinement`, as resolved on this host. The process shell fills it in.
    #[n(12)]
    pub identity: Option<Identity>,
    /// How the keeper stops the program when no node directs the stop.
    #[n(13)]
    #[cbor(default)]
    pub stop: Stop,
    /// Whether this is an attempt of a run that the ledger tracks.
    #[n(14)]
    #[cbor(default)]
    pub is_ledger_run: bool,
    /// The end of the run's lease on the host's boot clock. The run is killed then unless the lease is extended.
    #[n(15)]
    pub lease_until: Option<Mono>,
    /// If set, the plan is only checked, not started.
    #[n(16)]
    pub check: Option<Check>,
    /// The program's `argv[0]`: the name of the deployed file, or the path of a host program. `None` means the
    /// service's name.
    #[n(17)]
    pub called: Option<String>,
    /// Files provided in addition to the binary.
    #[n(18)]
    #[cbor(default)]
    pub files: Vec<GivenFile>,
    /// Secrets for the environment and files.
    #[n(19)]
    #[cbor(default)]
    pub secrets: Vec<GivenSecret>,
    /// Whether redaction of secrets in the output is disabled.
    #[n(20)]
    #[cbor(default)]
    pub shows_secrets: bool,
    /// Directories that outlive the run.
    #[n(21)]
    #[cbor(default)]
    pub volumes: Vec<GivenVolume>,
    /// The program's ports. The process shell chooses the automatic ones.
    #[n(22)]
    #[cbor(default)]
    pub ports: Vec<GivenPort>,
    /// The directory in which the program starts. `None` means `work_dir`.
    #[n(23)]
    pub directory: Option<String>,
    /// The number of reloads requested for the service when this instance was last started or refreshed.
    #[n(24)]
    #[cbor(default)]
    pub reloads: u32,
    /// A command to run before the program, in the same sandbox; empty for none.
    #[n(25)]
    #[cbor(default)]
    pub before: Vec<String>,
    /// Listening sockets passed to the program.
    #[n(26)]
    #[cbor(default)]
    pub sockets: Vec<GivenSocket>,
    /// Enables sd_notify(3) status notifications.
    #[n(27)]
    pub notify: Option<Notify>,
    /// A command to run instead of the program, in the same sandbox; empty for none. The working directory is removed
    /// afterwards.
    #[n(28)]
    #[cbor(default)]
    pub instead: Vec<String>,
    /// The size of the program's terminal, if it has one.
    #[n(29)]
    pub terminal: Option<Size>,
    /// Other programs that this one starts, which Landlock must allow it to execute.
    #[n(30)]
    #[cbor(default)]
    pub starts: Vec<String>,
    /// Which of the instance's two sets of files the run uses: 0 or 1. Under `order: start-first`, a run gets the slot
    /// that the run before it does not use.
    #[n(32)]
    #[cbor(default)]
    pub slot: u8,
    /// Whether another run of the instance still uses the other slot.
    #[n(33)]
    #[cbor(default)]
    pub overlaps: bool,
    /// The deployed folder. `called` then names the program, which the keeper looks up.
    #[n(31)]
    pub release: Option<GivenRelease>,
    /// Whether this is a `deploy` step, which has a token in [`STEP_TOKEN_VARIABLE`] and can reach the steps' socket.
    #[n(34)]
    #[cbor(default)]
    pub may_deploy: bool,
    /// The container image in which the program runs. `called` then names the program, which the keeper looks up.
    #[n(35)]
    pub root: Option<Box<GivenRoot>>,
    /// The run's own network. Only a run in an image has one.
    #[n(40)]
    pub network: Option<OwnNetwork>,
    /// The keeper stops the program this many seconds after its start; 0 means never. `None` if this is not an attempt,
    /// or if a keeper before 0.14.0 returned the plan.
    #[n(41)]
    pub timeout_seconds: Option<u64>,
    /// The launch fails if the keeper reads it after this time on the boot clock, because the node has given it up.
    #[n(42)]
    pub start_by: Option<Mono>,
    #[cbor(n(43), default)]
    pub teams: crate::teams::Teams,
    /// Whether standard input is a pipe that the keeper holds for a client.
    #[cbor(n(44), default, skip_if = "std::ops::Not::not")]
    pub takes_input: bool,
    /// The services and ports in the `connect` of a job. A restarted node finds them nowhere else.
    #[cbor(n(45), default, skip_if = "Vec::is_empty")]
    pub connects: Vec<(ServiceName, Option<crate::traffic::Port>)>,
}

/// A listening socket for a program. All instances of its service share it.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenSocket {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub address: SocketAddr,
    #[n(2)]
    pub protocol: Protocol,
}

/// Settings for a program's sd_notify(3) notifications.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Notify {
    /// The watchdog interval in milliseconds; 0 disables the watchdog.
    #[n(0)]
    pub watchdog_ms: u64,
    /// Whether `WATCHDOG_PID` stays unset, which enables the watchdog in every process of the instance.
    #[cbor(n(1), default)]
    pub omits_pid: bool,
}

/// What a program has requested through sd_notify(3). Times are on the host's boot clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Notified {
    /// Whether it has sent `STOPPING=1`.
    #[n(0)]
    pub is_stopping: bool,
    /// Whether it has sent `WATCHDOG=trigger`.
    #[n(1)]
    pub is_triggered: bool,
    /// The watchdog timeout that it has set with `WATCHDOG_USEC`; 0 disables the watchdog.
    #[n(2)]
    pub watchdog_ms: Option<u64>,
    /// The time to which it has extended the deadline for becoming ready.
    #[n(3)]
    pub start_until: Option<Mono>,
    /// The time to which it has extended its grace period.
    #[n(4)]
    pub stop_until: Option<Mono>,
}

/// A volume for a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenVolume {
    #[n(0)]
    pub id: VolumeId,
    /// The path seen by the program: absolute or relative to the working directory, without `.` or `..`.
    #[n(1)]
    pub path: String,
    /// The volume's directory on the host.
    #[n(2)]
    #[cbor(with = "path")]
    pub folder: PathBuf,
    /// The size limit in bytes, if any.
    #[n(3)]
    pub len_max: Option<u64>,
    /// Whether the node has had the volume, so that the launch must fail instead of creating it.
    #[cbor(n(4), default)]
    pub must_exist: bool,
    /// Whether other programs use the volume at the same time, possibly as other users.
    #[cbor(n(5), default)]
    pub is_shared: bool,
    #[cbor(n(6), default)]
    pub is_read_only: bool,
    /// The directory in the volume that is mounted, if it is not the whole volume.
    #[n(7)]
    pub subpath: Option<String>,
    /// The file or directory that fills the volume, and updates it at each start.
    #[n(8)]
    pub upload: Option<Box<GivenFile>>,
    /// Whether the volume counts as empty until a program changes what it was filled with.
    #[cbor(n(9), default)]
    pub binds_when_written: bool,
}

/// A secret for a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenSecret {
    #[n(0)]
    pub name: SecretName,
    /// Version of the value.
    #[n(1)]
    pub version: u32,
    /// The encrypted value. Empty in messages to the keeper.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// The plaintext. Set only in messages to the keeper, which drops it after the start.
    #[n(3)]
    pub value: Option<SecretValue>,
    /// The environment variables that receive the value.
    #[n(4)]
    pub variables: Vec<String>,
}

/// A file or directory provided to a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenFile {
    /// The destination: absolute or relative to the working directory, without `.` or `..`.
    #[n(0)]
    pub path: String,
    /// The content, `bin/<hash>` in the data directory. For a directory, this is an archive.
    #[n(1)]
    #[cbor(with = "path")]
    pub content: PathBuf,
    #[n(2)]
    pub is_folder: bool,
    /// Whether the original file was executable.
    #[n(3)]
    pub is_executable: bool,
    /// The requested file permissions, if any.
    #[n(4)]
    pub mode: Option<u32>,
    /// The owner. `None` means the user that the program runs as.
    #[n(5)]
    pub owner: Option<String>,
    /// The owner's user and group IDs on this host. The process shell fills them in.
    #[n(6)]
    pub owner_ids: Option<(u32, u32)>,
    /// When the content was stored.
    #[n(7)]
    pub at: Wall,
    /// The secret to use as content instead.
    #[n(8)]
    pub secret: Option<SecretName>,
    /// Whether the mount is read-only even if `mode` allows writing.
    #[cbor(n(9), default)]
    pub is_read_only: bool,
}

/// The directory, next to the working directory, for an instance's files that are mounted elsewhere.
pub fn given_dir(work_dir: &Path) -> PathBuf {
    let name = work_dir.file_name().unwrap_or_default().to_string_lossy();
    work_dir.with_file_name(format!(".given-{name}"))
}

/// The name prefix of a check's temporary directories. No instance name starts with it.
pub const CHECK_PREFIX: &str = ".check-";

/// The name prefix of jobs' working directories, which are also temporary.
pub const JOB_PREFIX: &str = ".job-";

/// The first argument of narun when it runs a workflow step.
pub const STEP_COMMAND: &str = "workflow-step";

/// The variables that pass a step its context and the allowed readers of its plan. Arguments would be visible to all
/// users of the host.
pub const STEP_VARIABLES: [&str; 2] = ["NARUN_STEP_KNOWN", "NARUN_STEP_READERS"];

/// The variables that give a `deploy` step its token, and the socket that accepts it.
pub const STEP_TOKEN_VARIABLE: &str = "NARUN_STEP_TOKEN";
pub const STEP_SOCKET_VARIABLE: &str = "NARUN_STEP_SOCKET";

/// Where a job writes its report, relative to its working directory.
pub const REPORT_FILE: &str = ".narun-step/report";

/// The maximum report size in bytes. Outputs and texts may double in size as JSON, and a plan takes two thirds of the
/// limit.
pub const REPORT_LEN_MAX: u64 = 256 << 10;

/// A dry run of a start, which stops before the program executes. It uses a temporary working directory.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Check {
    /// Set if the binary has not been uploaded yet: the first line of a script, or an empty string for other binaries.
    #[n(0)]
    pub placeholder: Option<String>,
    /// If set, updates the files of a running instance instead, using that instance's directories.
    #[n(1)]
    pub refresh: Option<Refresh>,
    /// If set, runs a health check of a running instance instead, in that instance's directory.
    #[n(2)]
    pub probe: Option<Probe>,
}

/// A health check command, which runs in the instance's namespaces, as its user and with its restrictions. With an
/// empty command, the instance's own notifications are checked.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Probe {
    /// The run of the instance.
    #[n(0)]
    pub run: RunId,
    /// The program and its arguments.
    #[n(1)]
    pub command: Vec<String>,
    /// The timeout in milliseconds.
    #[n(2)]
    pub within_ms: u64,
    /// The instance's first process. The keeper fills it in.
    #[n(3)]
    pub pid: Option<u32>,
    /// Without a command: the longest allowed time between watchdog notifications, in milliseconds.
    #[n(4)]
    pub silent_max_ms: Option<u64>,
    /// Whether the output goes to the instance's log, because the command is an action rather than a check.
    #[n(5)]
    #[cbor(default)]
    pub is_logged: bool,
    /// Whether this is an interactive command. The node receives the other ends of its input and output, and it has no
    /// timeout. It does not outlive the node.
    #[n(6)]
    #[cbor(default)]
    pub is_handed: bool,
}

/// A health check on a port of a running program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortProbe {
    /// Identifies the probe in its result.
    pub name: RunId,
    /// The program's first process.
    pub pid: u32,
    /// The address in the program's network. `None` means its loopback addresses.
    pub address: Option<IpAddr>,
    pub port: u16,
    /// The HTTP path to request. With `None`, accepting a connection is enough.
    pub path: Option<String>,
    /// Request headers, which replace the default headers of the same name.
    pub headers: Vec<(String, String)>,
    /// The `Host` of a second request, if the program refuses the first.
    pub other_host: Option<String>,
    /// Whether the check also passes if the program listens on another port.
    pub accepts_any_port: bool,
    /// The timeout.
    pub within: Duration,
}

/// New files and secrets for a running instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Refresh {
    /// The run of the instance.
    #[n(0)]
    pub run: RunId,
    /// The signal that notifies the program; see signal(7).
    #[n(1)]
    pub signal: i32,
    /// The instance's first process. The keeper fills it in.
    #[n(2)]
    pub pid: Option<u32>,
}

impl LaunchPlan {
    /// A plan that starts a binary without arguments, confinement or any other option.
    pub fn new(instance: InstanceId, run: RunId, binary: PathBuf, (work_dir, log_dir): (PathBuf, PathBuf)) -> Self {
        Self {
            instance,
            run,
            binary,
            work_dir,
            log_dir,
            revision: 0,
            launch_hash: BlobHash([0; 32]),
            interpreter: None,
            args: Vec::new(),
            env: Vec::new(),
            replaceable: false,
            confinement: Confinement::default(),
            identity: None,
            stop: Stop::default(),
            is_ledger_run: false,
            lease_until: None,
            check: None,
            called: None,
            files: Vec::new(),
            secrets: Vec::new(),
            shows_secrets: false,
            volumes: Vec::new(),
            ports: Vec::new(),
            directory: None,
            reloads: 0,
            before: Vec::new(),
            sockets: Vec::new(),
            notify: None,
            instead: Vec::new(),
            terminal: None,
            starts: Vec::new(),
            slot: 0,
            overlaps: false,
            release: None,
            may_deploy: false,
            root: None,
            network: None,
            timeout_seconds: None,
            start_by: None,
            takes_input: false,
            connects: Vec::new(),
            teams: crate::teams::Teams::default(),
        }
    }

    /// Whether the plan runs a program installed on the host rather than a deployed one.
    pub fn is_of_host(&self) -> bool {
        self.interpreter.is_none() && self.called.as_deref().is_some_and(|called| Path::new(called) == self.binary)
    }

    /// The run identifier that users see, as in `NARUN_RUN_ID`. All attempts of a cron run share it.
    pub fn known_run(&self) -> RunId {
        let known = self.env.iter().find(|(name, _)| self.is_ledger_run && name == "NARUN_RUN_ID");
        known.and_then(|(_, run)| run.parse().ok()).unwrap_or(self.run)
    }

    /// Whether this is a workflow step, which is expected to write a report.
    pub fn is_step(&self) -> bool {
        self.is_ledger_run && self.args.first().is_some_and(|word| word == STEP_COMMAND)
    }

    /// Changes the working directory, and the variables that name it.
    pub fn move_to(&mut self, work_dir: PathBuf) {
        let before = self.work_dir.to_string_lossy();
        for (_, value) in self.env.iter_mut().filter(|(_, value)| *value == before) {
            *value = work_dir.to_string_lossy().into_owned();
        }
        self.work_dir = work_dir;
    }

    pub fn refresh(&self) -> Option<Refresh> {
        self.check.as_ref()?.refresh
    }

    pub fn probe(&self) -> Option<&Probe> {
        self.check.as_ref()?.probe.as_ref()
    }

    /// The run in which this plan updates files or runs a command.
    pub fn alongside(&self) -> Option<RunId> {
        self.probe().map(|probe| probe.run).or_else(|| Some(self.refresh()?.run))
    }

    /// Whether this is a command whose input and output are passed to the node.
    pub fn is_handed(&self) -> bool {
        self.probe().is_some_and(|probe| probe.is_handed)
    }

    /// Whether the plan needs the plaintext of its secrets.
    pub fn needs_values(&self) -> bool {
        self.check.as_ref().is_none_or(|check| check.refresh.is_some() || check.probe.is_some())
    }

    /// Removes the plaintext of the secrets.
    pub fn without_values(mut self) -> Self {
        self.secrets.iter_mut().for_each(|secret| secret.value = None);
        self
    }

    /// The plaintext of a secret.
    pub fn value_of(&self, name: &SecretName) -> Option<&SecretValue> {
        self.secrets.iter().find(|secret| secret.name == *name)?.value.as_ref()
    }

    /// The users named in the plan that have not been looked up.
    pub fn unknown_users(&self) -> Vec<String> {
        let user = self.confinement.user.iter().filter(|_| self.identity.is_none());
        let owners = self.files.iter().filter(|file| file.owner_ids.is_none()).filter_map(|file| file.owner.as_ref());
        let mut users: Vec<String> = user.chain(owners).cloned().collect();
        users.sort_unstable();
        users.dedup();
        users
    }

    /// Fails if a user that tokens may use was looked up as root. A `group` is an administrator's choice.
    pub fn check_token_users(&self) -> Result<(), String> {
        let Confinement { user, group, token_users, .. } = &self.confinement;
        let own = self.identity.as_ref().map(|it| (it.uid, it.gid)).filter(|(uid, _)| *uid == 0 || group.is_none());
        let owners = self.files.iter().map(|file| (&file.owner, file.owner_ids));
        let mut found = owners.chain([(user, own)]).filter_map(|(written, ids)| written.as_ref().zip(ids));
        match found.find(|(written, (uid, gid))| (*uid == 0 || *gid == 0) && token_users.contains(written)) {
            None => Ok(()),
            Some((written, _)) => Err(format!(
                "cannot use the user `{written}`: a token allows it, but it has root's user ID or group ID on this host\n\
                 hint: use another user; an administrator can write `root`"
            )),
        }
    }

    /// Records the identity of the user named `written`. If `USER` has that value, it is replaced with the resolved
    /// name.
    pub fn take_identity(&mut self, written: &str, identity: Identity) {
        for file in self.files.iter_mut().filter(|file| file.owner.as_deref() == Some(written)) {
            file.owner_ids = Some((identity.uid, identity.gid));
        }
        if self.confinement.user.as_deref() != Some(written) {
            return;
        }
        let user = self.env.iter_mut().find(|(name, value)| name == "USER" && value == written);
        if let Some((_, value)) = user {
            value.clone_from(&identity.name);
        }
        self.identity = Some(identity);
    }
}

/// A user of this host; see passwd(5) and group(5).
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Identity {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub uid: u32,
    /// The primary group.
    #[n(2)]
    pub gid: u32,
    /// All groups, including the primary group.
    #[n(3)]
    pub groups: Vec<u32>,
}

/// How a program is asked to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Stop {
    /// The signal number; see signal(7).
    #[n(0)]
    pub signal: i32,
    /// The grace period before the whole process tree is killed, in milliseconds.
    #[n(1)]
    pub grace_ms: u64,
}

impl Default for Stop {
    /// SIGTERM and ten seconds, the default of specifications, containers and most supervisors.
    fn default() -> Self {
        Self { signal: 15, grace_ms: 10_000 }
    }
}

/// An instance in the keeper's table, as the node finds it after a restart.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Kept {
    #[n(0)]
    pub plan: LaunchPlan,
    /// The PID of the first process or, while the run is starting, of the keeper's child.
    #[n(1)]
    pub pid: u32,
    #[n(2)]
    pub started_at: Wall,
    /// The exit status, if the run has finished.
    #[n(3)]
    pub ended: Option<Ended>,
    /// The confinement in effect.
    #[n(4)]
    #[cbor(default)]
    pub enforced: Enforced,
    /// The report of a finished job, from [`REPORT_FILE`].
    #[n(5)]
    pub report: Option<String>,
    /// Whether the launch is still in progress. [`ProcessEvent::Launched`] or [`ProcessEvent::LaunchFailed`] follows.
    #[n(6)]
    #[cbor(default)]
    pub is_starting: bool,
}

/// A process's exit status, from waitid(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Ended {
    /// The exit code, if the process exited normally.
    #[n(0)]
    pub code: Option<i32>,
    /// The signal that terminated the process, if any.
    #[n(1)]
    pub signal: Option<i32>,
    /// When it was reaped.
    #[n(2)]
    pub at: Wall,
    /// The number of the run's processes that were OOM-killed.
    #[n(3)]
    #[cbor(default)]
    pub oom_kills: u32,
    /// Whose memory ran out, if there were OOM kills.
    #[n(4)]
    #[cbor(default)]
    pub out_of_memory: Memory,
    /// The number of processes that were still running when the first process exited on its own. They were stopped.
    #[n(5)]
    #[cbor(default)]
    pub left_behind: u32,
    /// Whether the keeper stopped the program because of [`LaunchPlan::timeout_seconds`].
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub is_timed_out: bool,
}

/// Which memory limit caused an OOM kill.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Memory {
    /// The instance's own limit.
    #[default]
    #[n(0)]
    Own,
    /// The limit of an ancestor cgroup.
    #[n(1)]
    Above,
    /// The host's memory.
    #[n(2)]
    Host,
}

impl Ended {
    /// The cause of any OOM kills, worded to follow `ended by signal 9`.
    pub fn lack_of_memory(&self) -> Option<&'static str> {
        (self.oom_kills > 0).then_some(match self.out_of_memory {
            Memory::Own => "it used up its memory",
            Memory::Above => "a control group above it had used up its memory",
            Memory::Host => "the host had no memory left",
        })
    }

    /// Describes the processes left in the background, if any.
    pub fn background(&self) -> Option<String> {
        match self.left_behind {
            0 => None,
            1 => Some("it left a process in the background, which was ended".to_owned()),
            several => Some(format!("it left {several} processes in the background, which were ended")),
        }
    }
}

/// What the process shell reports to the engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProcessEvent {
    /// The keeper is connected. Lists all its runs: running, or finished but not yet acknowledged.
    Holding(Vec<Kept>),
    /// A launch succeeded: the program was executed.
    Launched {
        run: RunId,
        /// The PID of the first process.
        pid: u32,
        at: Wall,
        /// The confinement in effect.
        enforced: Enforced,
        ports: Vec<GivenPort>,
    },
    /// A launch failed, and no process remains.
    LaunchFailed {
        run: RunId,
        /// The failed step and its cause, as a message for users.
        error: String,
    },
    /// A program wrote a report to [`REPORT_FILE`]. This precedes its `Exited` event.
    Reported {
        run: RunId,
        /// The report, verbatim.
        text: String,
    },
    /// The requests of a program have changed. Repeated after every connection to the keeper.
    Notified { run: RunId, notified: Notified },
    /// The first process exited. All its output is in the log, and no descendant remains.
    Exited { run: RunId, ended: Ended },
    /// A check has finished.
    Checked {
        run: RunId,
        /// Why the start would fail, as in [`LaunchFailed`](Self::LaunchFailed), or `None` if it would succeed.
        error: Option<String>,
    },
    /// The node has found a run's first process alive, without asking the keeper.
    Alive { run: RunId },
    /// A run was killed because its keeper died. The runs of the node's other keepers are not affected.
    Lost { run: RunId },
    /// The only keeper and all its instances are gone. A new keeper is being started.
    KeeperLost,
    /// A keeper has stopped responding, or all keepers respond again. One that stays silent is killed.
    KeeperSilent(bool),
}

/// What a service may lack because a keeper of another version holds one of its instances.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Limitation {
    /// The instance was started by a 0.4.0 keeper, which ignores a plan's `directory`, `open_files` and `disk_max`.
    FieldsIgnored { service: ServiceName, launch_hash: BlobHash },
    /// A 0.4.0 keeper was asked to reload the instance, which it cannot do.
    NotReloaded { service: ServiceName },
    /// The node could not take over the service's listening sockets.
    SocketsNotTaken { service: ServiceName },
}

/// Encodes paths as bytes, because a path need not be UTF-8.
pub(crate) mod path {
    use std::ffi::OsString;
    use std::os::unix::ffi::{OsStrExt, OsStringExt};
    use std::path::{Path, PathBuf};

    use minicbor::decode::{Decoder, Error};
    use minicbor::encode::{self, Encoder, Write};

    pub(crate) fn encode<C, W: Write>(
        path: &Path,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        e.bytes(path.as_os_str().as_bytes())?.ok()
    }

    pub(crate) fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<PathBuf, Error> {
        Ok(OsString::from_vec(d.bytes()?.to_vec()).into())
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn an_exit_in_the_format_of_earlier_versions_is_read() {
        // `{0: 137, 2: 0, 3: 2}`
        let bytes = [0xa3, 0x00, 0x18, 0x89, 0x02, 0x00, 0x03, 0x02];
        let ended: Ended = minicbor::decode(&bytes).unwrap();
        assert_eq!(ended, Ended { code: Some(137), oom_kills: 2, ..Ended::default() });
        assert_eq!((ended.lack_of_memory(), ended.background()), (Some("it used up its memory"), None));
    }
}
