//! What the engine has a shell do with the node's binary and its host, and what the shell reports. Pure, plain data.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, InstanceId};
use narun_core::version::Version;

/// A binary that a node is to run.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Candidate {
    /// The ID of the upgrade.
    #[n(0)]
    pub upgrade: u64,
    #[n(1)]
    pub version: Version,
    #[n(2)]
    pub hash: BlobHash,
}

/// What a process needs to judge the new binary that it runs. The process before it writes this to the disk.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Trial {
    #[n(0)]
    pub candidate: Candidate,
    /// The version that the node reports until the trial has succeeded.
    #[n(1)]
    pub previous: String,
    /// The instances that were ready before the switch, with their launch hashes.
    #[n(2)]
    pub ready: BTreeSet<(InstanceId, BlobHash)>,
    /// Whether the proxy had a problem before the switch.
    #[n(3)]
    pub had_proxy_problem: bool,
}

/// Why a node has given up a binary.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Failure {
    #[n(0)]
    pub upgrade: u64,
    #[n(1)]
    pub reason: String,
}

/// How a process came to run its binary.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Boot {
    #[default]
    Ordinary,
    OnTrial(Trial),
    /// The node's last trial has failed.
    AfterFailure(Failure),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// Keep the executable of the blob, and run its self-test. The outcome is [`Outcome::Tested`].
    Test(Candidate),
    /// Record the trial, and replace this process with the candidate.
    Switch(Trial),
    /// Make the binary on trial the node's binary. The outcome is [`Outcome::Confirmed`].
    Confirm,
    /// End the trial, and replace this process with the previous binary.
    FallBack { reason: String },
    /// Replace this process with the node's binary.
    Restart,
    /// Ask the host to power off. The only outcome is [`Outcome::StaysOn`].
    PowerOff,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Tested {
        upgrade: u64,
        error: Option<String>,
    },
    /// The end of the trial is durable.
    Confirmed,
    StaysOn {
        error: String,
    },
}
