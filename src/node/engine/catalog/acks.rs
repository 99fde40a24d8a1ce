//! Writes whose clients wait until other nodes have persisted them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::Epoch;
use narun_gossip_core::message::UpdateId;

use crate::effect::Response;

/// How long to wait before asking a member again. The update or the acknowledgement may have been lost with a
/// connection, or the member may since have received changes that the update depends on.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// How many more members than necessary are asked at first, in case one does not respond.
const SPARE: usize = 1;

/// A write that is waiting for acknowledgements.
#[derive(Debug)]
struct Waiting {
    request: u64,
    news: UpdateId,
    wanted: u32,
    have: BTreeSet<NodeKey>,
    deadline: Mono,
    ask_again: Mono,
    /// The multiplier for the number of members to ask.
    spread: usize,
    response: Response,
    /// The document that the update changes, and its epoch when the update was sent.
    document: Option<(DocKey, Epoch)>,
}

#[derive(Debug, Default)]
pub(crate) struct Acks {
    waiting: Vec<Waiting>,
}

impl Acks {
    /// Waits until `wanted` nodes, including this one, have persisted the update. The caller has just asked them.
    pub(crate) fn wait(
        &mut self,
        now: Mono,
        request: u64,
        news: UpdateId,
        wanted: u32,
        deadline: Mono,
        response: Response,
    ) {
        let ask_again = now + ASK_AGAIN;
        let (have, document) = (BTreeSet::new(), None);
        self.waiting.push(Waiting { request, news, wanted, have, deadline, ask_again, spread: 1, response, document });
    }

    /// Records the document that a request's update changes, because its epoch may change while the request waits.
    pub(crate) fn watch(&mut self, request: u64, key: DocKey, epoch: Epoch) {
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.request == request) {
            waiting.document = Some((key.clone(), epoch));
        }
    }

    /// Documents whose epoch has changed since the update was sent, with their current epochs.
    pub(crate) fn overtaken(&self, epoch: impl Fn(&DocKey) -> Option<Epoch>) -> BTreeMap<DocKey, Epoch> {
        let documents = self.waiting.iter().filter_map(|waiting| waiting.document.as_ref());
        let now = |(key, told): &(DocKey, Epoch)| epoch(key).filter(|now| now != told).map(|now| (key.clone(), now));
        documents.filter_map(now).collect()
    }

    /// Records that the document was sent again as `news`. A node that has persisted that update also has the change.
    pub(crate) fn renew(&mut self, key: &DocKey, epoch: Epoch, news: UpdateId) {
        for waiting in &mut self.waiting {
            if let Some((_, told)) = waiting.document.as_mut().filter(|(document, _)| document == key) {
                *told = epoch;
                waiting.news = news;
            }
        }
    }

    /// Whether this request is still waiting.
    pub(crate) fn is_waited_for(&self, request: u64) -> bool {
        self.waiting.iter().any(|waiting| waiting.request == request)
    }

    /// How many members should be connected for the waiting writes. The number doubles with each repeated request.
    pub(crate) fn members_needed(&self) -> usize {
        let needed = |waiting: &Waiting| (waiting.wanted as usize + SPARE).saturating_mul(waiting.spread);
        self.waiting.iter().map(needed).max().unwrap_or(0)
    }

    /// Returns the members to ask again, each with the update to acknowledge.
    pub(crate) fn ask_again(&mut self, now: Mono, connected: &BTreeSet<NodeKey>) -> Vec<(NodeKey, UpdateId)> {
        let mut asked = Vec::new();
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.ask_again <= now) {
            waiting.ask_again = now + ASK_AGAIN;
            waiting.spread = waiting.spread.saturating_mul(2);
            asked.extend(connected.difference(&waiting.have).map(|node| (*node, waiting.news)));
        }
        asked
    }

    /// Records a node's acknowledgement. Returns the responses of the requests that it completes.
    pub(crate) fn acknowledge(&mut self, news: UpdateId, node: NodeKey) -> Vec<(u64, Response)> {
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.news == news) {
            waiting.have.insert(node);
        }
        let complete = |waiting: &mut Waiting| waiting.have.len() + 1 >= waiting.wanted as usize;
        self.waiting.extract_if(.., complete).map(|waiting| (waiting.request, waiting.response)).collect()
    }

    /// Completes a request whose write was confirmed in another way.
    pub(crate) fn confirm(&mut self, request: u64) -> Option<Response> {
        let at = self.waiting.iter().position(|waiting| waiting.request == request)?;
        Some(self.waiting.remove(at).response)
    }

    /// Fails the requests that have timed out.
    pub(crate) fn tick(&mut self, now: Mono) -> Vec<(u64, Refusal)> {
        let late = self.waiting.extract_if(.., |waiting| waiting.deadline <= now);
        late.map(|waiting| {
            let have = waiting.have.len() + 1;
            let text = format!("stored on this node, but only {have} of {} nodes confirmed it in time", waiting.wanted);
            let hint = "the change is saved and continues to replicate; it is safe to deploy again";
            (waiting.request, Refusal::new(RefusalCode::TimedOut, text).hint(hint))
        })
        .collect()
    }

    /// When [`Acks::tick`] and [`Acks::ask_again`] are next due.
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.waiting.iter().map(|waiting| waiting.deadline.min(waiting.ask_again)).min()
    }
}
