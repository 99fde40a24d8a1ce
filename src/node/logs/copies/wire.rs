//! The requests about copies, which are part of the log protocol. Pure.

use narun_core::ids::{InstanceId, NodeKey};
use narun_core::time::Wall;
use narun_exec::logs::blocks::Block;
use narun_exec::logs::events::From;
use narun_exec::logs::tail::Position;

use super::rules::Budget;

/// The maximum number of logs in one frame of a listing or of positions. They take a tenth of the limit of a frame.
pub(super) const LOGS_PER_FRAME: usize = 512;

/// The number of blocks, and of their bytes, that complete a batch. A batch is read or written in one call on a
/// blocking thread, because the call costs more than the block of a short job.
const BATCH_BLOCKS: usize = 64;
const BATCH_LEN: usize = 64 << 10;

pub(super) fn is_full_batch(appends: &[Append]) -> bool {
    appends.len() >= BATCH_BLOCKS || appends.iter().map(|it| it.block.compressed_len()).sum::<usize>() >= BATCH_LEN
}

/// A request to a node that holds copies. A *source* is the node that wrote the original.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Request {
    /// Stores copies. [`Step`]s follow. `gone_at` is when the source was first known to be a former member.
    #[n(0)]
    Store {
        #[n(0)]
        source: NodeKey,
        #[n(1)]
        gone_at: Option<Wall>,
    },
    /// Lists the copies from some sources, in frames of [`Listed`] entries that end with an empty one.
    #[n(1)]
    List {
        /// `None` stands for all nodes that are not members.
        #[n(0)]
        sources: Option<Vec<NodeKey>>,
        /// Whether to ignore the query, and list all copies.
        #[n(1)]
        is_complete: bool,
    },
    /// Runs the query on some copies, and responds as the source would.
    #[n(2)]
    Lines {
        #[n(0)]
        source: NodeKey,
        #[n(1)]
        instances: Vec<InstanceId>,
    },
    /// Responds with the events of a job's attempt, in the frames of a session.
    #[n(3)]
    Events {
        #[n(0)]
        source: NodeKey,
        #[n(1)]
        instance: InstanceId,
        #[n(2)]
        from: From,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Listed {
    #[n(0)]
    pub(super) source: NodeKey,
    #[n(1)]
    pub(super) instance: InstanceId,
    #[n(2)]
    pub(super) end: Position,
}

/// A frame that follows [`Request::Store`].
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Step {
    /// Requests the ends of some copies. The [`Reply`] also confirms all earlier steps.
    #[n(0)]
    Ends(#[n(0)] Vec<InstanceId>),
    #[n(1)]
    Append(#[n(0)] Append),
    #[n(2)]
    Remove(#[n(0)] InstanceId),
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Append {
    #[n(0)]
    pub(super) instance: InstanceId,
    /// The block is stored only if the copy ends here.
    #[n(1)]
    pub(super) after: Option<Position>,
    #[n(2)]
    pub(super) block: Block,
    /// `None` for a deleted service, whose log has stopped growing.
    #[n(3)]
    pub(super) budget: Option<Budget>,
}

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Reply {
    /// `None` for a log without a copy.
    #[n(0)]
    Ends(#[n(0)] Vec<Option<Position>>),
    /// A step has failed, and later ones were ignored.
    #[n(1)]
    Failed(#[n(0)] String),
}
