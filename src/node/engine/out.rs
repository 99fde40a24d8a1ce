//! Collects a turn's effects and changes while the engine applies inputs and settles. Pure.

use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_gossip_core::message::Message;

use crate::effect::{Change, Effect, Pending, Response, Table, Turn};

/// A turn under construction.
#[derive(Debug, Default)]
pub(crate) struct Out {
    now: Vec<Effect>,
    changes: Vec<Change>,
    gated: Vec<Effect>,
}

impl Out {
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
        let is_taken = |effect: &mut Effect| matches!(effect, Effect::Send { to, .. } if is_meant(to));
        let taken = self.now.extract_if(.., is_taken).chain(self.gated.extract_if(.., is_taken));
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

    pub(crate) fn is_empty(&self) -> bool {
        self.now.is_empty() && self.changes.is_empty() && self.gated.is_empty()
    }

    pub(crate) fn append(&mut self, mut other: Out) {
        self.now.append(&mut other.now);
        self.changes.append(&mut other.changes);
        self.gated.append(&mut other.gated);
    }

    pub(crate) fn into_turn(self) -> Turn {
        Turn { now: self.now, pending: Pending::new(self.changes, self.gated) }
    }
}
