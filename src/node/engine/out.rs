//! Collects a turn's effects and changes while the engine applies inputs and settles. Pure.

use std::collections::VecDeque;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::Subject;
use narun_gossip_core::message::Message;
use narun_ledger_core::question::Question;

use crate::effect::{Change, Effect, Pending, Response, Table, Turn};
use crate::ledger_calls::Call;
use crate::mutation::{Edit, Mutation};
use crate::{ClusterState, Dirty};

/// A turn under construction.
pub(crate) struct Out {
    /// What components have marked as changed.
    pub(crate) dirty: Dirty,
    /// The source of the components' randomness.
    pub(crate) rng: ChaCha8Rng,
    mutations: VecDeque<Mutation>,
    now: Vec<Effect>,
    changes: Vec<Change>,
    gated: Vec<Effect>,
}

pub(crate) fn encode(value: impl minicbor::Encode<()>) -> Vec<u8> {
    minicbor::to_vec(value).expect("encoding into memory cannot fail")
}

#[cfg(test)]
impl Default for Out {
    fn default() -> Self {
        Self::new([0; 32])
    }
}

impl Out {
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        Self {
            dirty: Dirty::default(),
            rng: ChaCha8Rng::from_seed(seed),
            mutations: VecDeque::new(),
            now: Vec::new(),
            changes: Vec::new(),
            gated: Vec::new(),
        }
    }

    /// Requests a change, which the engine applies once the component has returned.
    pub(crate) fn mutate(&mut self, mutation: Mutation) {
        self.mutations.push_back(mutation);
    }

    pub(crate) fn edit_document(&mut self, key: &DocKey, edit: Edit) {
        self.mutate(Mutation::Document(key.clone(), edit));
    }

    pub(crate) fn put_document(&mut self, key: &DocKey, body: Vec<u8>) {
        self.edit_document(key, Edit::put(|_| body));
    }

    pub(crate) fn delete_document(&mut self, key: &DocKey) {
        self.edit_document(key, Edit::Delete);
    }

    /// Whether an edit of a document has yet to be applied.
    pub(crate) fn edits(&self, key: &DocKey) -> bool {
        self.mutations.iter().any(|mutation| matches!(mutation, Mutation::Document(edited, _) if edited == key))
    }

    /// Replaces a record of this node, unless it has that content. `None` withdraws the record.
    pub(crate) fn publish<T: minicbor::Encode<()>>(
        &mut self,
        cluster: &ClusterState,
        subject: Subject,
        content: Option<&T>,
    ) {
        let content = content.map(encode).unwrap_or_default();
        if self.has_mutations() || !cluster.roster.has(cluster.me, &subject, cluster.boot, &content) {
            self.mutate(Mutation::Record(subject, content));
        }
    }

    /// Sends a request to the ledger.
    pub(crate) fn call(&mut self, call: Call, question: Question) {
        self.mutate(Mutation::Call(Box::new((call, question))));
    }

    pub(crate) fn has_mutations(&self) -> bool {
        !self.mutations.is_empty()
    }

    /// Whether the engine has yet to apply mutations, or to settle services and blobs after them.
    pub(crate) fn is_state_outdated(&self) -> bool {
        self.has_mutations() || self.dirty.has_services()
    }

    pub(crate) fn next_mutation(&mut self) -> Option<Mutation> {
        self.mutations.pop_front()
    }

    /// Adds an immediate effect.
    pub(crate) fn act(&mut self, effect: Effect) {
        self.now.push(effect);
    }

    /// Adds an immediate effect ahead of all others.
    pub(crate) fn act_first(&mut self, effect: Effect) {
        self.now.insert(0, effect);
    }

    /// Adds several immediate effects.
    pub(crate) fn act_all(&mut self, effects: impl IntoIterator<Item = Effect>) {
        self.now.extend(effects);
    }

    /// Adds an effect that waits until this turn's changes are durable.
    pub(crate) fn act_when_durable(&mut self, effect: Effect) {
        self.gated.push(effect);
    }

    /// Sends a message immediately.
    pub(crate) fn send(&mut self, to: NodeKey, message: &Message) {
        self.now.push(Effect::Send { to, bytes: message.encode() });
    }

    /// Sends a message once this turn's changes are durable.
    pub(crate) fn send_when_durable(&mut self, to: NodeKey, message: &Message) {
        self.gated.push(Effect::Send { to, bytes: message.encode() });
    }

    /// Removes the messages to some recipients, and returns them.
    pub(crate) fn take_sends(&mut self, is_meant: impl Fn(&NodeKey) -> bool) -> Vec<(NodeKey, Vec<u8>)> {
        let is_selected = |effect: &mut Effect| matches!(effect, Effect::Send { to, .. } if is_meant(to));
        let taken = self.now.extract_if(.., is_selected).chain(self.gated.extract_if(.., is_selected));
        taken
            .filter_map(|effect| if let Effect::Send { to, bytes } = effect { Some((to, bytes)) } else { None })
            .collect()
    }

    /// Writes a row.
    pub(crate) fn put(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.changes.push(Change { table, key: key.to_vec(), value: Some(value) });
    }

    /// Removes a row.
    pub(crate) fn remove(&mut self, table: Table, key: &[u8]) {
        self.changes.push(Change { table, key: key.to_vec(), value: None });
    }

    /// Responds once this turn's changes are durable. For responses that may promise something.
    pub(crate) fn reply(&mut self, id: u64, response: Result<Response, Refusal>) {
        self.gated.push(Effect::Reply { id, response });
    }

    /// Responds immediately. For responses that promise nothing.
    pub(crate) fn answer(&mut self, id: u64, response: Result<Response, Refusal>) {
        self.now.push(Effect::Reply { id, response });
    }

    /// Whether a request has been refused in this turn.
    pub(crate) fn has_refused(&self, request: u64) -> bool {
        let mut effects = self.now.iter().chain(&self.gated);
        effects.any(|effect| matches!(effect, Effect::Reply { id, response: Err(_) } if *id == request))
    }

    /// The keys of the rows that are written and of the documents that wait for an edit, each in order.
    #[cfg(feature = "testing")]
    pub(crate) fn written_keys(&self) -> [Vec<String>; 2] {
        let rows = self.changes.iter().map(|change| String::from_utf8_lossy(&change.key).into_owned());
        let documents = self.mutations.iter().filter_map(|mutation| match mutation {
            Mutation::Document(key, _) => Some(key.as_str().to_owned()),
            _ => None,
        });
        [rows.collect(), documents.collect()]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.now.is_empty() && self.changes.is_empty() && self.gated.is_empty()
    }

    pub(crate) fn append(&mut self, mut other: Out) {
        self.now.append(&mut other.now);
        self.changes.append(&mut other.changes);
        self.gated.append(&mut other.gated);
    }

    pub(crate) fn into_turn(self) -> Turn {
        debug_assert!(!self.has_mutations(), "a mutation was not applied");
        Turn { now: self.now, pending: Pending::new(self.changes, self.gated) }
    }
}
