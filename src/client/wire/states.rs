//! States and modes, which are words in JSON. Pure.
//!
//! A newer node may send a word that this version does not know. It becomes `Other`, and is serialized unchanged.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
            /// A word that this version does not know.
            Other(String),
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $word,)+
                    Self::Other(word) => word,
                }
            }
        }

        impl From<&str> for $name {
            fn from(word: &str) -> Self {
                match word {
                    $($word => Self::$variant,)+
                    other => Self::Other(other.to_owned()),
                }
            }
        }

        /// The empty word, for a key that an older node omits.
        impl Default for $name {
            fn default() -> Self {
                Self::Other(String::new())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Ok(String::deserialize(deserializer)?.as_str().into())
            }
        }

        /// A plain string, so that generated clients also accept new words.
        #[cfg(feature = "schema")]
        impl schemars::JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                String::schema_name()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                String::json_schema(generator)
            }
        }
    };
}

words! {
    NodeStatus {
        Alive = "alive",
        /// The node has missed a probe, and is marked down unless it responds soon.
        Suspect = "suspect",
        Down = "down",
        Unknown = "unknown",
        /// A voter of the ledger that is not a member any more.
        Removed = "removed",
    }
}

words! {
    UpgradeState {
        /// There is no upgrade, or it was cancelled.
        None = "none",
        Running = "running",
        /// A node has failed, and no further node switches.
        Stopped = "stopped",
        /// Only nodes that are down or unsupported are left.
        Waiting = "waiting",
        Complete = "complete",
    }
}

words! {
    UpgradeNodeState {
        /// The node fetches and tests the binary.
        Preparing = "preparing",
        Ready = "ready",
        /// The node restarts, or runs the binary on trial.
        Switching = "switching",
        Done = "done",
        Failed = "failed",
        Down = "down",
        /// The upgrade has no binary for the node, or the node cannot upgrade itself.
        Unsupported = "unsupported",
    }
}

words! {
    DrainState {
        Draining = "draining",
        Drained = "drained",
    }
}

words! {
    ServiceMode {
        Service = "service",
        Cron = "cron",
    }
}

words! {
    RevisionStatus {
        Current = "current",
        /// An ancestor of the current revision.
        Past = "past",
        /// Lost against a concurrent revision.
        Superseded = "superseded",
    }
}

words! {
    RevisionHealth {
        /// Current, and no instance has been ready yet.
        Pending = "pending",
        /// At least one instance has been ready.
        Healthy = "healthy",
        /// Replaced before any instance was ready.
        NeverHealthy = "never-healthy",
        /// Rolled back automatically, could not start, or kept failing.
        Failed = "failed",
    }
}

words! {
    InstanceState {
        Pending = "pending",
        Fetching = "fetching",
        Starting = "starting",
        Running = "running",
        Stopping = "stopping",
        Backoff = "backoff",
        CrashLoop = "crash-loop",
        Unreachable = "unreachable",
        Stopped = "stopped",
        Finished = "finished",
    }
}

words! {
    /// The result of waiting for a revision.
    WaitOutcome {
        Done = "done",
        /// The timeout expired first.
        Waiting = "waiting",
        Failed = "failed",
    }
}

words! {
    /// How the rollout of an app's revision went.
    AppOutcome {
        RollingOut = "rolling-out",
        Healthy = "healthy",
        /// A part has failed, and the revision was not rolled back.
        Failed = "failed",
        RolledBack = "rolled-back",
        /// Replaced before its rollout ended.
        Replaced = "replaced",
        /// Lost against a concurrent revision.
        Superseded = "superseded",
    }
}

words! {
    /// The state of an app's part.
    PartState {
        Ready = "ready",
        /// Waits for another part, or for the app's `preDeploy`.
        Waiting = "waiting",
        RollingOut = "rolling-out",
        Failed = "failed",
        Stopped = "stopped",
        /// The service was deleted by itself, or has not reached this node.
        Missing = "missing",
    }
}

words! {
    /// What a revision of an app does to a part.
    PartChange {
        New = "new",
        Changed = "changed",
        Unchanged = "unchanged",
        Removed = "removed",
    }
}

words! {
    JobState {
        Queued = "queued",
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed-out",
        Cancelled = "cancelled",
        Lost = "lost",
        Dead = "dead",
    }
}

words! {
    /// The status of a cron run, or the reason why slots have no run.
    CronStatus {
        Pending = "pending",
        Running = "running",
        Retrying = "retrying",
        Success = "success",
        Failure = "failure",
        Timeout = "timeout",
        FailureToStart = "failure-to-start",
        Replaced = "replaced",
        Aborted = "aborted",
        Lost = "lost",
        Cancelled = "cancelled",
        Dead = "dead",
        Skipped = "skipped",
        Missed = "missed",
        Suspended = "suspended",
        CaughtUp = "caught-up",
    }
}

words! {
    /// A [`CronStatus`] in the vocabulary of jobs.
    CronState {
        Queued = "queued",
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed-out",
        Cancelled = "cancelled",
        Lost = "lost",
        Dead = "dead",
        Skipped = "skipped",
        Missed = "missed",
        Suspended = "suspended",
        CaughtUp = "caught-up",
    }
}

words! {
    WorkflowRunState {
        /// The run waits for another run of its concurrency group.
        Queued = "queued",
        Running = "running",
        /// A step is waiting for approval.
        Waiting = "waiting",
        Succeeded = "succeeded",
        Failed = "failed",
        Cancelled = "cancelled",
        Rejected = "rejected",
    }
}

words! {
    /// The state of a workflow step, or of one of its phases.
    StepState {
        Pending = "pending",
        Queued = "queued",
        Running = "running",
        /// The step is waiting for approval.
        Waiting = "waiting",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed-out",
        Cancelled = "cancelled",
        Lost = "lost",
        Skipped = "skipped",
        Rejected = "rejected",
    }
}

words! {
    VolumeState {
        Used = "used",
        /// Its instance is not running.
        Idle = "idle",
        /// Its service does not need it on that node.
        Unused = "unused",
        /// Its data has vanished from the node.
        Missing = "missing",
        /// Its service was deleted.
        Orphaned = "orphaned",
        Deleting = "deleting",
        /// Its node keeps the data for a day.
        Deleted = "deleted",
    }
}

words! {
    /// Why an instance gets other volumes.
    TransferKind {
        Restore = "restore",
        Move = "move",
        Failover = "failover",
    }
}

words! {
    /// The progress of a restore, move or failover.
    TransferState {
        /// The volumes are copied while the instance runs.
        Copying = "copying",
        Stopping = "stopping",
        /// The destination unpacks the final data.
        Loading = "loading",
        Switching = "switching",
        Done = "done",
        Failed = "failed",
        Cancelled = "cancelled",
    }
}

words! {
    /// The type of an entry in a snapshot.
    FileKind {
        File = "file",
        Directory = "directory",
        Link = "link",
        Fifo = "fifo",
    }
}

words! {
    /// How the content of a snapshot is sent.
    SnapshotFormat {
        Tar = "tar",
        /// The bytes of one file.
        Raw = "raw",
        /// The stream of `narun volume restore --to`, which also has holes and extended attributes.
        Narun = "narun",
    }
}

words! {
    /// Why a node keeps its copy of a blob.
    CopyState {
        InUse = "in-use",
        Replica = "replica",
        Uploaded = "uploaded",
        Cached = "cached",
        Unused = "unused",
        Unknown = "unknown",
    }
}

words! {
    /// An operation whose impact can be requested.
    Operation {
        Drain = "drain",
        Leave = "leave",
        Remove = "remove",
        DeleteService = "delete-service",
        DeleteApp = "delete-app",
        DeleteWorkflow = "delete-workflow",
        DeleteSecret = "delete-secret",
        DeleteFile = "delete-file",
        DeleteVolumes = "delete-volumes",
    }
}

words! {
    /// What an operation does to an object.
    Fate {
        Lost = "lost",
        Stops = "stops",
        Kept = "kept",
        Finishes = "finishes",
        Moves = "moves",
    }
}

words! {
    /// The kind of object that an operation affects.
    ConsequenceKind {
        Volume = "volume",
        Secret = "secret",
        Blob = "blob",
        Plan = "plan",
        Service = "service",
        Instance = "instance",
        Schedule = "schedule",
        Workflow = "workflow",
        Job = "job",
        Vote = "vote",
        Logs = "logs",
        Audit = "audit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_unknown_words_survive_a_round_trip() {
        let json = r#"["timed-out","hibernating"]"#;
        let states: Vec<JobState> = serde_json::from_str(json).unwrap();
        assert_eq!(states, [JobState::TimedOut, JobState::Other("hibernating".into())]);
        assert_eq!(serde_json::to_string(&states).unwrap(), json);
    }
}
