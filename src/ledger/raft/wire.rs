//! The requests and responses of `/narun/ledger/1`. Pure.
//!
//! Raft messages and the nodes' ledger requests share this protocol. narun defines the encoded forms
//! ([`super::forms`]). Messages over the limits are rejected before they are read.

use minicbor::bytes::ByteVec;

use narun_core::ids::NodeKey;

use super::forms::{EntryForm, LogIdForm, MetaForm, VoteForm};
use super::store::Position;
use crate::question::{Answer, Question};

/// The protocol's name on a connection between members.
pub const PROTOCOL: &str = "/narun/ledger/1";

/// Maximum message length. The largest messages are entries ([`super::store::APPEND_LEN_MAX`] plus overhead) and the
/// complete state for one node: ten thousand cron jobs with an open run each take about 4 MiB.
pub const FRAME_LEN_MAX: usize = 8 << 20;

/// Maximum length of a ledger request, so that even the longest entry fits in a message. A claim that records a
/// thousand gaps takes a tenth of it.
pub const QUESTION_LEN_MAX: usize = 512 << 10;

/// Bytes of a snapshot in one message, so that a lost message costs little.
pub const PART_LEN: usize = 1 << 20;

/// Maximum accepted snapshot length. Ten thousand cron jobs with full histories take a tenth of it.
pub const SNAPSHOT_LEN_MAX: u64 = 512 << 20;

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub(super) enum Request {
    /// From a leader: new entries, or none as a heartbeat.
    #[n(0)]
    Append(#[n(0)] Append),
    /// From a candidate: requests a vote.
    #[n(1)]
    Vote(#[n(0)] VoteWanted),
    /// From a potential candidate: asks whether it would get a vote.
    #[n(2)]
    PreVote(#[n(0)] VoteWanted),
    /// From a leader: a part of a snapshot.
    #[n(3)]
    Part(#[n(0)] Part),
    /// From a leader that transfers leadership: the receiver should start an election immediately.
    #[n(4)]
    Lead {
        #[n(0)]
        from: VoteForm,
        #[n(1)]
        last: Option<LogIdForm>,
    },
    /// From any node: a ledger request.
    #[n(5)]
    Ask {
        #[n(0)]
        question: Question,
        /// The original requester, if a voter forwards the request. The request is not forwarded again.
        #[n(1)]
        by: Option<NodeKey>,
    },
    /// From a voter at startup: requests the latest position that the receiver has seen it reach. See
    /// [`super::rollback`].
    #[n(8)]
    Recall,
    /// From a node whose disk was rolled back: requests removal from the voters, so that it can rejoin.
    #[n(9)]
    Return,
}

/// See [`Request::Append`].
#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct Append {
    #[n(0)]
    pub(super) vote: VoteForm,
    /// The entry that precedes `entries`.
    #[n(1)]
    pub(super) before: Option<LogIdForm>,
    #[n(2)]
    pub(super) entries: Vec<EntryForm>,
    /// The last committed entry.
    #[n(3)]
    pub(super) committed: Option<LogIdForm>,
    /// The factor by which the leader's timeouts are stretched, if they are. Ignored before 0.14.0.
    #[n(4)]
    pub(super) stretch: Option<u32>,
}

/// See [`Request::Vote`].
#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct VoteWanted {
    #[n(0)]
    pub(super) vote: VoteForm,
    #[n(1)]
    pub(super) last: Option<LogIdForm>,
    /// Whether the election is a leadership transfer.
    #[n(2)]
    pub(super) is_transfer: bool,
}

/// See [`Request::Part`].
#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct Part {
    #[n(0)]
    pub(super) vote: VoteForm,
    #[n(1)]
    pub(super) covers: MetaForm,
    /// Length of the whole snapshot in bytes.
    #[n(2)]
    pub(super) total: u64,
    /// Where this part starts. Parts arrive in order, starting at 0.
    #[n(3)]
    pub(super) offset: u64,
    #[n(4)]
    pub(super) bytes: ByteVec,
}

#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub(super) enum Response {
    /// To [`Request::Append`].
    #[n(0)]
    Appended(#[n(0)] Appended),
    /// To [`Request::Vote`] and [`Request::PreVote`].
    #[n(1)]
    Voted {
        #[n(0)]
        vote: VoteForm,
        #[n(1)]
        is_granted: bool,
        #[n(2)]
        last: Option<LogIdForm>,
    },
    /// To a part that is not the last one.
    #[n(2)]
    Taken,
    /// To the last part, and to any part from a deposed leader: this node's current vote.
    #[n(3)]
    Installed(#[n(0)] VoteForm),
    /// To [`Request::Lead`].
    #[n(4)]
    Leading,
    /// To [`Request::Ask`].
    #[n(5)]
    Answered(#[n(0)] Answer),
    /// To any request: why it is rejected, as text for an operator.
    #[n(6)]
    Refused(#[n(0)] String),
    /// To [`Request::Recall`]. `None` if the requester has acknowledged nothing to this process.
    #[n(10)]
    Recalled(#[n(0)] Option<Position>),
    /// To [`Request::Return`], from the leader: the requester was not a voter at this log position (term and index).
    #[n(11)]
    Released(#[n(0)] (u64, u64)),
    /// To `Recall` or `Return`, from a node whose own disk was rolled back to this position.
    #[n(12)]
    Forgot(#[n(0)] Position),
    /// To `Return`, from a node that is in no group other than the requester's.
    #[n(13)]
    Outside,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub(super) enum Appended {
    /// All entries are on disk.
    #[n(0)]
    All,
    /// The entries up to this one are on disk.
    #[n(1)]
    Upto(#[n(0)] Option<LogIdForm>),
    /// The preceding entry is missing or different.
    #[n(2)]
    Conflict,
    /// There is a later leader or candidate.
    #[n(3)]
    Deposed(#[n(0)] VoteForm),
}

pub(super) fn encode<T: minicbor::Encode<()>>(message: &T) -> Vec<u8> {
    minicbor::to_vec(message).expect("encoding into memory cannot fail")
}

pub(super) fn decode<T: for<'b> minicbor::Decode<'b, ()>>(bytes: &[u8]) -> Result<T, minicbor::decode::Error> {
    minicbor::decode(bytes)
}

/// Whether a node accepts these bytes as a request or a response. Used by the fuzz decoders.
pub fn understands(bytes: &[u8]) -> bool {
    decode::<Request>(bytes).is_ok_and(|request| super::validate::is_valid(&request))
        | decode::<Response>(bytes).is_ok()
}

/// Messages of every kind with their names; the corpus of the fuzz targets.
#[cfg(any(test, feature = "testing"))]
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    use openraft::entry::RaftEntry;
    use openraft::vote::RaftVote;

    use narun_core::time::Wall;

    use super::forms::Form;
    use super::types::{Entry, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote, log_id};
    use crate::command::{Command, Stamped};
    use crate::time::LedgerTime;

    let leader = openraft::alias::LeaderIdOf::<TypeConfig> { term: 2, voted_for: NodeKey([1; 32]) };
    let leading = Vote::from_leader_id(leader, true).form();
    let standing = Vote::from_leader_id(leader, false).form();
    let last = log_id(1, 4);
    let members = Membership::new_with_defaults(vec![[NodeKey([1; 32]), NodeKey([2; 32])].into()], [NodeKey([3; 32])]);
    let command = Command::Open { node: NodeKey([2; 32]), boot_id: 7, attempts: Vec::new() };
    let stamped = Stamped { at: LedgerTime(9), command: command.clone(), wall: Wall(10) };
    let payloads = [
        openraft::EntryPayload::Blank,
        openraft::EntryPayload::Normal(stamped),
        openraft::EntryPayload::Membership(members.clone()),
    ];
    let entries = (5..).zip(payloads).map(|(index, payload)| Entry::new(log_id(2, index), payload).form());
    let append = Append {
        vote: leading,
        before: Some(last.form()),
        entries: entries.collect(),
        committed: Some(last.form()),
        stretch: None,
    };
    let wanted = VoteWanted { vote: standing, last: Some(last.form()), is_transfer: false };
    let covers = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), members) };
    let part = Part { vote: leading, covers: covers.form(), total: 5, offset: 0, bytes: vec![1, 2, 3].into() };
    let requests = [
        ("entries", Request::Append(append)),
        ("vote", Request::Vote(wanted.clone())),
        ("pre-vote", Request::PreVote(wanted)),
        ("part", Request::Part(part)),
        ("lead", Request::Lead { from: leading, last: None }),
        ("question", Request::Ask { question: Question::Propose(command), by: Some(NodeKey([4; 32])) }),
        ("recall", Request::Recall),
        ("return", Request::Return),
    ];
    let responses = [
        ("appended", Response::Appended(Appended::Upto(Some(last.form())))),
        ("deposed", Response::Appended(Appended::Deposed(standing))),
        ("voted", Response::Voted { vote: standing, is_granted: true, last: None }),
        ("installed", Response::Installed(leading)),
        ("answered", Response::Answered(Answer::NotLeader { leader: Some(NodeKey([1; 32])) })),
        ("refused", Response::Refused("not so".to_owned())),
        ("recalled", Response::Recalled(Some(Position { term: 3, last: Some((2, 9)) }))),
        ("released", Response::Released((3, 11))),
        ("forgot", Response::Forgot(Position { term: 3, last: None })),
        ("outside", Response::Outside),
    ];
    let requests = requests.iter().map(|(word, request)| (*word, encode(request)));
    requests.chain(responses.iter().map(|(word, response)| (*word, encode(response)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::validate::is_valid;

    #[test]
    fn messages_survive_the_wire() {
        for (word, bytes) in samples() {
            let request = decode::<Request>(&bytes);
            let again = match &request {
                Ok(request) => encode(request),
                Err(_) => encode(&decode::<Response>(&bytes).unwrap()),
            };
            assert_eq!(again, bytes, "{word}");
        }
    }

    /// openraft would treat these as internal errors.
    #[test]
    fn messages_that_no_honest_node_sends_are_refused() {
        let sample = |wanted: &str| {
            let (_, bytes) = samples().into_iter().find(|(word, _)| *word == wanted).unwrap();
            decode::<Request>(&bytes).unwrap()
        };
        let Request::Append(append) = sample("entries") else { panic!() };
        assert!(is_valid(&Request::Append(append.clone())));
        let mut holed = append.clone();
        holed.entries.remove(1);
        assert!(!is_valid(&Request::Append(holed)), "a hole between entries");
        let mut apart = append.clone();
        apart.before = None;
        assert!(!is_valid(&Request::Append(apart)), "a hole before the first");
        let Request::Vote(wanted) = sample("vote") else { panic!() };
        let mut led = append.clone();
        led.vote = wanted.vote;
        assert!(!is_valid(&Request::Append(led)), "entries by a candidate");
        let mut crowned = wanted.clone();
        crowned.vote = append.vote;
        assert!(!is_valid(&Request::Vote(crowned)), "a candidate that leads already");
        let Request::Part(part) = sample("part") else { panic!() };
        let mut long = part.clone();
        long.total = SNAPSHOT_LEN_MAX + 1;
        assert!(!is_valid(&Request::Part(long)), "a snapshot beyond the limit");
        let mut beyond = part.clone();
        beyond.offset = u64::MAX;
        assert!(!is_valid(&Request::Part(beyond)), "a part beyond the end");
    }
}
