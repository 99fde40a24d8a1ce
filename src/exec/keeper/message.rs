//! The protocol between a node and its keeper. Pure.
//!
//! A keeper outlives the node that started it, so a newer node may connect to an older keeper. The first message of a
//! connection negotiates the version, unknown fields of known messages are skipped, and variant numbers are never
//! reused.
//!
//! | version | release | adds |
//! |---|---|---|
//! | 3 | 0.4.0 | `Hello` to `Extend`; the fields of a plan up to `lease_until`, except `open_files` and `disk_max` |
//! | 8 | 0.12.1 | `Check` to `Resize`; the other fields of a plan; a job's report |
//! | 9 | 0.13.0 | `release` in `Welcome`; `ForeignRuns`, `ForeignRunEnded`, `AdoptSockets` to `Discard`, `Notified` |
//! | 9 | 0.14.0 | `timeout_seconds` and `start_by` in a plan; `is_timed_out` in an exit |
//!
//! Only a keeper of the node's own version gets launches and start checks, so a new field of a plan needs no version
//! test unless it matters to a command or a refresh in a running instance (`client/retiring.rs`).

use minicbor::{Decode, Encode};

use narun_core::confinement::Enforced;
use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::network::Names;
use narun_core::plan::{Ended, GivenSocket, Kept, LaunchPlan, Notified};
use narun_core::terminal::Size;
use narun_core::time::{Mono, Wall};

/// The oldest supported protocol version.
pub(super) const VERSION_OLDEST: u32 = 3;
/// The version of narun 0.12.1, the first with checks, commands in instances and held sockets.
pub(super) const VERSION_0_12: u32 = 8;
/// The newest supported protocol version.
pub(super) const VERSION_NEWEST: u32 = 9;

/// A request from a node to its keeper.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) enum Request {
    /// The first message of a connection; answered by [`Event::Welcome`] or [`Event::Refused`].
    #[n(0)]
    Hello {
        /// The oldest version that the node supports.
        #[n(0)]
        oldest: u32,
        /// The newest version that the node supports.
        #[n(1)]
        newest: u32,
    },
    /// Starts a process. A known run is answered from the table and never started twice.
    #[n(1)]
    Launch {
        #[n(0)]
        plan: Box<LaunchPlan>,
    },
    /// Requests a stop: signals the run's first process and, once that exits, the remaining processes. Ignored if the
    /// run is unknown or has finished.
    #[n(2)]
    Signal {
        #[n(0)]
        run: RunId,
        /// The signal number; see signal(7).
        #[n(1)]
        signal: i32,
        /// The reason to write to the run's log. Older keepers ignore it.
        #[n(2)]
        why: Option<String>,
    },
    /// Kills all of a run's processes immediately.
    #[n(3)]
    Kill {
        #[n(0)]
        run: RunId,
    },
    /// Removes a finished run from the table.
    #[n(4)]
    Acknowledge {
        #[n(0)]
        run: RunId,
    },
    /// Lists the runs in the table; answered by [`Event::Holding`].
    #[n(5)]
    List,
    /// Stops every instance and then the keeper. The connection closes when all have exited.
    #[n(6)]
    Shutdown {
        /// Caps each plan's grace period, in milliseconds.
        #[n(0)]
        grace_ms: u64,
    },
    /// Extends a run's lease, at whose end the run is killed. Ignored if the run has no lease.
    #[n(7)]
    Extend {
        #[n(0)]
        run: RunId,
        /// The new expiry, on the boot clock.
        #[n(1)]
        until: Mono,
    },
    /// Checks whether a process could be started, without starting it. This is a separate request so that an older
    /// keeper cannot mistake it for a launch.
    #[n(8)]
    Check {
        /// The plan, whose `check` field describes the check.
        #[n(0)]
        plan: Box<LaunchPlan>,
    },
    /// Closes the listening sockets of all other services.
    #[n(9)]
    KeepSockets {
        #[n(0)]
        services: Vec<ServiceName>,
    },
    /// Requests the master side of an instance's terminal, or its input pipe; answered by [`Event::Terminal`].
    #[n(10)]
    Terminal {
        #[n(0)]
        instance: InstanceId,
    },
    /// Resizes an instance's terminal, if it has one.
    #[n(11)]
    Resize {
        #[n(0)]
        instance: InstanceId,
        #[n(1)]
        size: Size,
    },
    /// Lists the unfinished runs of the node's other keepers, replacing any earlier list.
    #[n(12)]
    ForeignRuns {
        #[n(0)]
        runs: Vec<ForeignRun>,
    },
    /// Removes a run from that list. Its keeper has closed its log.
    #[n(13)]
    ForeignRunEnded {
        #[n(0)]
        run: RunId,
    },
    /// Carries the file descriptors of a service's listening sockets. Ignored if the service already has sockets.
    #[n(14)]
    AdoptSockets {
        #[n(0)]
        service: ServiceName,
        /// In the order of the file descriptors.
        #[n(1)]
        sockets: Vec<GivenSocket>,
    },
    /// Replaces the names that resolve in a run's own network. Ignored if the run has none.
    #[n(15)]
    Names {
        #[n(0)]
        run: RunId,
        #[n(1)]
        names: Names,
    },
    /// Freezes all runs of an instance; answered by [`Event::Checked`] once no process of theirs can write.
    #[n(16)]
    Freeze {
        /// Identifies the response.
        #[n(0)]
        name: RunId,
        #[n(1)]
        instance: InstanceId,
        /// When the keeper thaws the instance by itself, in milliseconds.
        #[n(2)]
        limit_ms: u64,
    },
    /// Ends a freeze; answered by [`Event::Checked`], with an error if the freeze has not lasted until now.
    #[n(17)]
    Thaw {
        #[n(0)]
        name: RunId,
        #[n(1)]
        instance: InstanceId,
    },
    /// Performs all launch steps before the exec, for a later [`Request::Launch`] of the same plan. It replaces the
    /// instance's prepared run, has no response, and does not outlast the connection.
    #[n(18)]
    Prepare {
        #[n(0)]
        plan: Box<LaunchPlan>,
        /// When the keeper discards the run by itself, on the boot clock.
        #[n(1)]
        until: Mono,
    },
    /// Discards the prepared run of an instance, if it has one.
    #[n(19)]
    Discard {
        #[n(0)]
        instance: InstanceId,
    },
    /// Closes the input pipe of an instance, if it is open. If the input is not whole, kills the run instead.
    #[n(20)]
    EndInput {
        #[n(0)]
        instance: InstanceId,
        #[n(1)]
        is_whole: bool,
    },
}

/// A run under another keeper of the same node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) struct ForeignRun {
    #[n(0)]
    pub(super) run: RunId,
    #[n(1)]
    pub(super) instance: InstanceId,
    /// The PID of the first process.
    #[n(2)]
    pub(super) pid: u32,
}

/// What a keeper reports to its node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub(super) enum Event {
    /// The connection is accepted.
    #[n(0)]
    Welcome {
        /// The newest version that both sides support.
        #[n(0)]
        version: u32,
        /// The keeper's version of narun.
        #[n(1)]
        release: Option<String>,
    },
    /// The connection will be closed.
    #[n(1)]
    Refused {
        /// A human-readable reason.
        #[n(0)]
        reason: String,
    },
    /// One batch of the runs in the table: running, or finished but not yet acknowledged.
    #[n(2)]
    Holding {
        #[n(0)]
        kept: Vec<Kept>,
        /// Whether this is the last batch.
        #[n(1)]
        last: bool,
        /// Runs whose launch is in progress. They are separate from `kept` because older nodes would report them as
        /// running.
        #[n(2)]
        #[cbor(default)]
        starting: Vec<Kept>,
    },
    /// A run's program was executed.
    #[n(3)]
    Launched {
        #[n(0)]
        run: RunId,
        /// The PID of the first process.
        #[n(1)]
        pid: u32,
        #[n(2)]
        at: Wall,
        /// The confinement in effect.
        #[n(3)]
        #[cbor(default)]
        enforced: Enforced,
    },
    /// A run could not be started, and no process remains.
    #[n(4)]
    LaunchFailed {
        #[n(0)]
        run: RunId,
        /// The failed step and the cause.
        #[n(1)]
        error: String,
    },
    /// A run has finished: its processes are gone and its output is in the log.
    #[n(5)]
    Exited {
        #[n(0)]
        run: RunId,
        #[n(1)]
        ended: Ended,
        /// A job's report, from [`REPORT_FILE`](narun_core::plan::REPORT_FILE).
        #[n(2)]
        report: Option<String>,
    },
    /// A check has finished, and no process remains.
    #[n(6)]
    Checked {
        #[n(0)]
        run: RunId,
        /// The step that would fail, and the cause.
        #[n(1)]
        error: Option<String>,
        /// The exit status of a command that was [handed over](Self::Handed).
        #[n(2)]
        ended: Option<Ended>,
    },
    /// Carries the file descriptor of the terminal's master side, if there is a terminal.
    #[n(7)]
    Terminal {
        #[n(0)]
        instance: InstanceId,
    },
    /// Carries the file descriptors for a command's input and output: either its terminal, or its standard input,
    /// output and error.
    #[n(8)]
    Handed {
        #[n(0)]
        run: RunId,
    },
    /// What a running program has requested through sd_notify(3). Sent after a change, and after the table.
    #[n(9)]
    Notified {
        #[n(0)]
        run: RunId,
        #[n(1)]
        notified: Notified,
    },
}

/// Whether these bytes are a valid request or event. Used by the fuzz targets.
pub fn understands(bytes: &[u8]) -> bool {
    minicbor::decode::<Request>(bytes).is_ok() | minicbor::decode::<Event>(bytes).is_ok()
}

/// Sample messages, each with a name.
#[cfg(any(test, feature = "testing"))]
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let run = RunId([7; 16]);
    vec![
        ("hello", minicbor::to_vec(Request::Hello { oldest: 1, newest: 1 }).unwrap()),
        ("signal", minicbor::to_vec(Request::Signal { run, signal: 15, why: None }).unwrap()),
        (
            "launched",
            minicbor::to_vec(Event::Launched { run, pid: 7, at: Wall(3), enforced: Enforced::default() }).unwrap(),
        ),
        ("failed", minicbor::to_vec(Event::LaunchFailed { run, error: "no".to_owned() }).unwrap()),
    ]
}

/// The newest version supported by both the node (`oldest..=newest`) and a keeper that supports up to `own`.
pub(super) fn agree(oldest: u32, newest: u32, own: u32) -> Option<u32> {
    let version = newest.min(own);
    (version >= oldest && version >= VERSION_OLDEST).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_common_version_is_spoken() {
        assert_eq!(agree(VERSION_OLDEST, VERSION_NEWEST, VERSION_NEWEST), Some(VERSION_NEWEST));
        assert_eq!(agree(1, VERSION_NEWEST + 1, VERSION_NEWEST), Some(VERSION_NEWEST));
        assert_eq!(agree(1, VERSION_NEWEST, VERSION_OLDEST), Some(VERSION_OLDEST));
        assert_eq!(agree(VERSION_NEWEST + 1, VERSION_NEWEST + 2, VERSION_NEWEST), None);
        assert_eq!(agree(0, VERSION_OLDEST - 1, VERSION_NEWEST), None);
    }

    #[test]
    fn a_message_with_fields_of_a_later_version_is_still_read() {
        // `Signal` as a later version might send it, with an unknown field.
        let mut bytes = Vec::new();
        let mut e = minicbor::Encoder::new(&mut bytes);
        e.array(2).unwrap().u8(2).unwrap().map(3).unwrap();
        e.u8(0).unwrap().bytes(&[7; 16]).unwrap();
        e.u8(1).unwrap().i32(15).unwrap();
        e.u8(9).unwrap().str("later").unwrap();
        let request: Request = minicbor::decode(&bytes).unwrap();
        assert_eq!(request, Request::Signal { run: RunId([7; 16]), signal: 15, why: None });
    }
}
