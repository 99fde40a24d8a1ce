//! Encodes openraft's values for disk and network, as CBOR maps with integer keys (RFC 8949). narun defines the encoded
//! forms, so that they stay readable if a later openraft version renames its fields. Pure.

use std::collections::BTreeSet;

use openraft::alias::LeaderIdOf;
use openraft::entry::RaftEntry;
use openraft::vote::RaftVote;
use openraft::{EntryPayload, StoredMembership as OpenraftStored};

use narun_core::ids::NodeKey;

use super::types::{Entry, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote, log_id};
use crate::command::Stamped;

/// An openraft value with an encoded form.
pub(super) trait Form: Sized {
    type Of: for<'b> minicbor::Decode<'b, ()> + minicbor::Encode<()>;
    fn form(&self) -> Self::Of;
    /// Fails on a form that narun never produces.
    fn read(form: Self::Of) -> Result<Self, Unreadable>;
}

/// An inconsistent form.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unreadable(pub(super) String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct LogIdForm {
    #[n(0)]
    term: u64,
    #[n(1)]
    index: u64,
}

impl Form for LogId {
    type Of = LogIdForm;

    fn form(&self) -> LogIdForm {
        LogIdForm { term: *self.leader_id, index: self.index }
    }

    fn read(form: LogIdForm) -> Result<Self, Unreadable> {
        Ok(log_id(form.term, form.index))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct VoteForm {
    #[n(0)]
    pub(super) term: u64,
    #[n(1)]
    pub(super) node: NodeKey,
    #[n(2)]
    is_committed: bool,
}

impl Form for Vote {
    type Of = VoteForm;

    fn form(&self) -> VoteForm {
        let leader = self.leader_id();
        VoteForm { term: leader.term, node: leader.voted_for, is_committed: self.is_committed() }
    }

    fn read(form: VoteForm) -> Result<Self, Unreadable> {
        let leader = LeaderIdOf::<TypeConfig> { term: form.term, voted_for: form.node };
        Ok(Self::from_leader_id(leader, form.is_committed))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct MembershipForm {
    /// One set of voters, or two during a change.
    #[n(0)]
    voters: Vec<Vec<NodeKey>>,
    /// Voters and learners.
    #[n(1)]
    nodes: Vec<NodeKey>,
}

impl Form for Membership {
    type Of = MembershipForm;

    fn form(&self) -> MembershipForm {
        let voters = self.get_joint_config().iter().map(|set| set.iter().copied().collect());
        MembershipForm { voters: voters.collect(), nodes: self.nodes().map(|(node, ())| *node).collect() }
    }

    fn read(form: MembershipForm) -> Result<Self, Unreadable> {
        let voters: Vec<BTreeSet<NodeKey>> = form.voters.into_iter().map(|set| set.into_iter().collect()).collect();
        let nodes: BTreeSet<NodeKey> = form.nodes.into_iter().collect();
        Self::new(voters, nodes).map_err(|error| Unreadable(format!("invalid voter set: {error}")))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct EntryForm {
    #[n(0)]
    term: u64,
    #[n(1)]
    index: u64,
    #[n(2)]
    payload: PayloadForm,
}

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
enum PayloadForm {
    /// The first entry of a leader is empty.
    #[n(0)]
    Blank,
    #[n(1)]
    Command(#[n(0)] Stamped),
    #[n(2)]
    Membership(#[n(0)] MembershipForm),
}

impl Form for Entry {
    type Of = EntryForm;

    fn form(&self) -> EntryForm {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadForm::Blank,
            EntryPayload::Normal(stamped) => PayloadForm::Command(stamped.clone()),
            EntryPayload::Membership(membership) => PayloadForm::Membership(membership.form()),
        };
        EntryForm { term: *self.log_id.leader_id, index: self.log_id.index, payload }
    }

    fn read(form: EntryForm) -> Result<Self, Unreadable> {
        let payload = match form.payload {
            PayloadForm::Blank => EntryPayload::Blank,
            PayloadForm::Command(stamped) => EntryPayload::Normal(stamped),
            PayloadForm::Membership(membership) => EntryPayload::Membership(Membership::read(membership)?),
        };
        Ok(Self::new(log_id(form.term, form.index), payload))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct MetaForm {
    /// The last applied entry.
    #[n(0)]
    last: Option<LogIdForm>,
    /// The entry that set the current voters.
    #[n(1)]
    since: Option<LogIdForm>,
    #[n(2)]
    membership: MembershipForm,
}

impl Form for SnapshotMeta {
    type Of = MetaForm;

    fn form(&self) -> MetaForm {
        let membership = &self.last_membership;
        MetaForm {
            last: self.last_log_id.as_ref().map(Form::form),
            since: membership.log_id().as_ref().map(Form::form),
            membership: membership.membership().form(),
        }
    }

    fn read(form: MetaForm) -> Result<Self, Unreadable> {
        let since = form.since.map(LogId::read).transpose()?;
        let last_membership: StoredMembership = OpenraftStored::new(since, Membership::read(form.membership)?);
        Ok(Self { last_log_id: form.last.map(LogId::read).transpose()?, last_membership })
    }
}
