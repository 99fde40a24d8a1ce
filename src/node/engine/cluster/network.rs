//! Handles messages from other members. Pure.

use std::fmt;
use std::sync::Arc;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName};
use narun_crdt::admission::{Admission, Peer, Signed};
use narun_crdt::catalog::{DocDelta, DocKey, DocState, Entry, Forgotten, Merged};
use narun_crdt::roster::{HashPart, Subject, Taken, record_key};
use narun_gossip_core::event::NetworkEvent;
use narun_gossip_core::message::{Message, Stretch, Tombstone, Update, is_of_later_version};
use narun_gossip_core::sync::{self, Offer, Roots};

use super::addresses::to_dial;
use super::reports::About;
use crate::effect::{Effect, Table};
use crate::out::{Out, encode};
use crate::restore::BOOT;
use crate::{ClusterState, Engine};

/// The kinds of rejected messages, which are counted separately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Refused {
    NotAMember,
    Message,
    SwimMessage,
    Update,
    Document,
    ForgedRecord,
    ForgedStatement,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAMember => "messages from a non-member",
            Self::Message => "malformed messages",
            Self::SwimMessage => "malformed membership messages",
            Self::Update => "malformed updates",
            Self::Document => "corrupt documents",
            Self::ForgedRecord => "tampered records",
            Self::ForgedStatement => "admissions or removals without a valid signature",
        })
    }
}

/// How the changes of a document have arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    News,
    /// In response to a request, which is not repeated for them.
    Repair,
}

impl Engine {
    pub(crate) fn apply_network(&mut self, event: NetworkEvent, out: &mut Out) {
        match event {
            NetworkEvent::Connected(key) => {
                self.absence.look_back(&self.cluster);
                self.cluster.nodes.connect(key);
                // Binaries without a reachable holder may have become available.
                self.dirty.copies |= self.membership.peers().is_none();
                if self.cluster.nodes.connected().contains(&key) {
                    self.components.links.connected(self.cluster.now.mono, key);
                    self.membership.connect(self.cluster.now.mono, key);
                    if self.membership.peers().is_none() {
                        self.rounds.hurry(self.cluster.now.mono, key);
                    }
                }
            }
            NetworkEvent::Reached { node, addresses } => self.reached_at(node, addresses, out),
            NetworkEvent::Moved(addresses) => self.moved(addresses),
            NetworkEvent::Broken(key) => {
                self.cluster.nodes.disconnect(&key);
                // Blobs that only this member offers must make way for other fetches.
                self.dirty.copies |= self.membership.peers().is_none();
                self.components.links.broken(self.cluster.now.mono, &key, self.cluster.nodes.boot(&key));
                self.membership.break_off(self.cluster.now.mono, key);
            }
            // If the member stays up and unconnected, this node reports that, and the member dials this node.
            NetworkEvent::Unreachable(key) => self.cluster.nodes.connections.hold(self.cluster.now.mono, key),
            NetworkEvent::ShutOut(key) => self.shut_out_by(key, out),
            NetworkEvent::MembershipProof(statements) => self.receive_membership_proof(&statements, out),
            NetworkEvent::Message { from, bytes } => {
                if !self.cluster.nodes.is_member(&from) {
                    // Messages from a member that was just removed may still be in flight.
                    if !self.cluster.is_gone(&from) {
                        self.refuse(from, Refused::NotAMember);
                    }
                    return;
                }
                match Message::decode(&bytes) {
                    Some(message) => self.receive(from, message, out),
                    None if is_of_later_version::<Message>(&bytes) => {}
                    None => self.refuse(from, Refused::Message),
                }
            }
        }
    }

    pub(crate) fn refuse(&mut self, from: NodeKey, kind: Refused) {
        let (count, last) = self.refused.entry((from, kind)).or_insert((0, self.cluster.now.mono));
        (*count, *last) = (*count + 1, self.cluster.now.mono);
        self.dirty.problems = true;
    }

    fn receive(&mut self, from: NodeKey, message: Message, out: &mut Out) {
        match message {
            Message::Swim(bytes) => {
                if !self.membership.receive(self.cluster.now.mono, from, &bytes) {
                    self.refuse(from, Refused::SwimMessage);
                }
            }
            Message::Hello { boot_id, incarnation, you } => {
                if let Some(said) = you {
                    self.hear_own_boot(said.boot(), false, out);
                }
                self.membership.receive_hello(self.cluster.now.mono, from, boot_id, incarnation, you);
            }
            Message::Probe { is_neighbor } => self.membership.receive_probe(self.cluster.now.mono, from, is_neighbor),
            Message::Probed => self.membership.receive_probed(from),
            Message::Digest(digest) => self.membership.receive_digest(from, digest),
            Message::States { states, renew } => self.membership.receive_states(self.cluster.now.mono, &states, &renew),
            Message::Update { news, acknowledge } => self.receive_update(from, &news, acknowledge, out),
            Message::Relay { news, stretch } => self.relay_update(from, &news, &stretch, out),
            Message::Heard(names) => {
                if let Some(ask) = self.dissemination.heard(self.cluster.now.mono, from, &names) {
                    out.send(from, &ask);
                }
            }
            Message::Ask(names) => answer(from, self.dissemination.asked(&names), out),
            Message::Acknowledge(id) => {
                for (request, response) in self.acks.acknowledge(id, from) {
                    out.reply(request, Ok(response));
                }
            }
            Message::Roots { catalog, roster } => {
                if roster == self.cluster.roster.tree().root() {
                    self.catch_up();
                }
                if catalog == self.cluster.catalog.tree().root() {
                    self.end_wait_for_catalog();
                }
                self.components.handover.compare_for_departure(&self.cluster, from, catalog, out);
                // If the peer's link is up but this node's is not yet, a response would be lost.
                let is_unlinked = self.membership.peers().is_none() && !self.cluster.nodes.connected().contains(&from);
                if is_unlinked || self.rounds.is_waiting(&from) {
                    self.rounds.answer_later(from, Roots { catalog, roster });
                } else if self.rounds.continues(self.cluster.now.mono, self.cluster.me, from) {
                    answer(
                        from,
                        sync::compare_roots(&self.cluster.catalog, &self.cluster.roster, (&catalog, &roster)),
                        out,
                    );
                }
            }
            Message::Buckets { which, hashes } => {
                self.rounds.answered(&from);
                answer(from, sync::compare_buckets(&self.cluster.catalog, &self.cluster.roster, which, &hashes), out);
            }
            Message::Documents { buckets, states } => {
                let offer = self.absence.offer(&self.cluster);
                if offer == Offer::WhatBothHold {
                    answer(from, sync::withheld(&self.cluster.catalog, &buckets, &states), out);
                }
                answer(from, sync::compare_documents(&self.cluster.catalog, &buckets, &states, offer), out);
            }
            Message::Records { buckets, states } => {
                if !sync::lacks_records(&self.cluster.roster, &states) {
                    self.catch_up();
                }
                answer(from, sync::compare_records(&self.cluster.roster, &buckets, &states), out);
            }
            Message::Want { documents, records } => {
                let offer = self.absence.offer(&self.cluster);
                answer(
                    from,
                    sync::supply(&self.cluster.catalog, &self.cluster.roster, &documents, &records, offer),
                    out,
                );
            }
            Message::Repair { documents, records, more } => self.receive_repair(from, &documents, &records, more, out),
            Message::Forgotten(tombstones) => self.receive_forgotten(from, tombstones, out),
            Message::Try { id, revision, first_lines } => {
                self.components.dry_runs.receive_try(&self.cluster, from, id, &revision, &first_lines, out);
            }
            Message::Prefetch { hash, size } => {
                self.components.dry_runs.prefetches.receive(&self.cluster, from, hash, size, out);
            }
            Message::Tried { id, error } => self.components.dry_runs.receive_tried(&self.cluster, from, id, error),
        }
    }

    fn receive_update(&mut self, from: NodeKey, bytes: &[u8], acknowledge: bool, out: &mut Out) {
        if self.dissemination.is_new(bytes) {
            let news = match minicbor::decode::<Update>(bytes) {
                Ok(news) => news,
                // Not relayed: anti-entropy spreads it between the nodes that understand it.
                Err(_) if is_of_later_version::<Update>(bytes) => return,
                Err(_) => return self.refuse(from, Refused::Update),
            };
            let good = match news {
                Update::Document(delta) => self.take_document(from, &delta, Source::News, out),
                Update::Record(signed) => self.take_record(from, &signed, out),
            };
            if !good {
                // Do not relay it: the relaying node would be blamed for it.
                return self.dissemination.refuse(bytes);
            }
            self.dissemination.receive(self.cluster.now.mono, bytes);
        }
        self.dissemination.sent_by(from, bytes);
        if acknowledge {
            self.cluster.acknowledge_update(from, bytes, out);
        }
    }

    /// Applies an update and relays it without waiting for the disk, since another node vouches for its content.
    fn relay_update(&mut self, from: NodeKey, bytes: &[u8], stretch: &Stretch, out: &mut Out) {
        self.receive_update(from, bytes, false, out);
        let connected = self.cluster.nodes.connected();
        for (to, message) in self.dissemination.relay(&mut self.rng, connected, from, bytes, stretch) {
            out.send(to, &message);
        }
    }

    fn receive_repair(&mut self, from: NodeKey, documents: &[DocDelta], records: &[Signed], more: bool, out: &mut Out) {
        let roots = |engine: &Self| (engine.cluster.catalog.tree().root(), engine.cluster.roster.tree().root());
        let before = self.membership.peers().map(|_| roots(self));
        // Documents first: they may admit members whose records are in the same message.
        for delta in documents {
            self.take_document(from, delta, Source::Repair, out);
        }
        for signed in records {
            self.take_record(from, signed, out);
        }
        if before.is_some_and(|before| before != roots(self)) {
            // The other peers probably lack the same, and are not connected to the sender.
            for peer in self.membership.peers().into_iter().flatten().filter(|peer| **peer != from) {
                self.rounds.hurry(self.cluster.now.mono, *peer);
            }
        }
        if more {
            return out.send(from, &sync::roots(&self.cluster.catalog, &self.cluster.roster));
        }
        if !documents.is_empty() {
            self.end_wait_for_catalog();
        }
        if !records.is_empty() {
            self.catch_up();
        }
    }

    pub(crate) fn end_wait_for_catalog(&mut self) {
        self.dirty.view |= self.awaits_catalog.take().is_some();
    }

    /// Marks this node as having caught up with what the others reported while it was down.
    pub(crate) fn catch_up(&mut self) {
        if !std::mem::replace(&mut self.cluster.caught_up, true) {
            (self.dirty.copies, self.dirty.traffic) = (true, true);
            self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
            self.dirty.services.extend(self.cluster.reports.reported_services().cloned());
        }
    }

    /// Merges changes into a document. Returns false if they are rejected.
    fn take_document(&mut self, from: NodeKey, delta: &DocDelta, source: Source, out: &mut Out) -> bool {
        if DocKey::from_bytes(delta.key.as_bytes()).is_none() {
            self.refuse(from, Refused::Document);
            return false;
        }
        if self.cluster.is_made_up(delta) {
            self.refuse(from, Refused::ForgedStatement);
            return false;
        }
        match self.cluster.catalog.merge(delta) {
            Err(_) => {
                self.refuse(from, Refused::Document);
                return false;
            }
            // It has overtaken another update. All later ones would be dropped too, until the next round of
            // anti-entropy. A new member must not take the response for the whole catalog.
            Ok(Merged::Early) if source == Source::News && self.awaits_catalog.is_none() => {
                let documents = vec![self.cluster.catalog.state(&delta.key)];
                out.send(from, &Message::Want { documents, records: Vec::new() });
            }
            Ok(Merged::Nothing | Merged::Early) => {}
            Ok(Merged::Changed) => self.document_changed(&delta.key, out),
            Ok(Merged::Resubmitted(again)) => {
                self.document_changed(&delta.key, out);
                self.spread_once(again, out);
            }
            Ok(Merged::Shortened) => {
                self.document_changed(&delta.key, out);
                if self.cluster.has_members_without(Feature::BoundedHistory)
                    && let Some(whole) = self.cluster.catalog.since(&DocState::nothing(delta.key.clone()))
                {
                    self.spread_once(whole, out);
                }
            }
            Ok(Merged::Outdated) => {
                // The update may have been overtaken in transit. The sender requests the newer document only if it
                // still lacks it.
                let states = vec![self.cluster.catalog.state(&delta.key)];
                out.send(from, &Message::Documents { buckets: Vec::new(), states });
            }
            Ok(Merged::Forgotten) => {
                let tombstones = sync::tombstone(&self.cluster.catalog, &delta.key).into_iter().collect();
                out.send(from, &Message::Forgotten(tombstones));
            }
        }
        true
    }

    /// Applies a record. Returns false if it was tampered with.
    pub(crate) fn take_record(&mut self, from: NodeKey, signed: &Signed, out: &mut Out) -> bool {
        match self.cluster.roster.take(&*self.cluster.config.signatures, signed) {
            Taken::Stale => {}
            Taken::Forged => {
                self.refuse(from, Refused::ForgedRecord);
                return false;
            }
            Taken::New(record) if !self.cluster.nodes.is_member(&record.node) => {
                // The node's admission may be on its way here, or its removal on its way to the sender.
                self.cluster.roster.remove_node(&record.node);
                self.keep_early(&record.node, &record.subject, signed);
            }
            Taken::New(record) if record.node == self.cluster.me => {
                // An earlier boot wrote this record and lost it. Applying it makes this boot publish the current state.
                self.hear_own_boot(record.stamp.boot, true, out);
                // Holdings are otherwise published only where the store has changed.
                self.dirty.copies = true;
                self.record_known(&record);
            }
            Taken::New(record) => {
                let row = minicbor::to_vec(signed).expect("encoding into memory cannot fail");
                out.put(Table::Roster, &record_key(&record.node, &record.subject), row);
                self.record_known(&record);
            }
        }
        true
    }

    /// Handles a boot counter of this node that members know of. If the disk does not know it, the disk was rolled
    /// back. `is_unseen` means that their record is new to this node, so it comes from another boot even if the counter
    /// equals the current one.
    fn hear_own_boot(&mut self, boot: u64, is_unseen: bool, out: &mut Out) {
        let is_later = boot > self.cluster.boot || (is_unseen && boot == self.cluster.boot);
        if !is_later && !(self.boot_before + 1..self.cluster.boot).contains(&boot) {
            return;
        }
        self.boot_before = boot;
        out.act(Effect::RolledBack);
        if is_later {
            self.live_on_above(boot, out);
        }
    }

    /// Raises this node's boot counter above `boot`, so that its new records win. Members know a counter at least as
    /// high as the current one if the clock was rolled back with the disk, or if a copy of this node has run.
    fn live_on_above(&mut self, boot: u64, out: &mut Out) {
        self.cluster.boot = boot + 1;
        self.stamped = 0;
        out.put(Table::Meta, BOOT, self.cluster.boot.to_be_bytes().to_vec());
        self.membership.live_on(self.cluster.now.mono, self.cluster.boot);
        // Republish all records.
        self.dirty.cluster = true;
        self.dirty.copies = true;
        self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
        self.dirty.services.extend(self.cluster.reports.reported_services().cloned());
    }

    fn record_known(&mut self, record: &narun_crdt::roster::Record) {
        if record.subject == narun_crdt::roster::Subject::notifications() {
            self.components.notifications.mark_dirty();
        }
        if self.cluster.snapshots.take(record) {
            self.components.snapshots.holders_changed(&mut self.dirty);
        }
        if self.cluster.upgrades.take(record) {
            self.components.upgrades.mark_dirty();
        }
        match self.cluster.reports.take(record) {
            About::Facts => self.dirty.cluster = true,
            About::Holdings(changed) => {
                self.dirty.holders.extend(changed.iter().map(HashPart::of));
                self.dirty.mark_blobs(changed);
            }
            About::Service(name) => {
                // The row shows the health of the revisions.
                self.dirty.rows.insert(name.clone());
                self.dirty.services.insert(name);
            }
            About::Volumes(services) => {
                self.dirty.services.extend(services);
                self.dirty.files = true;
            }
            About::Links => {
                self.dirty.problems = true;
                if record.node == self.cluster.me {
                    self.components.links.mark_dirty();
                }
            }
            About::Paths => {
                (self.dirty.nodes, self.dirty.traffic) = (true, true);
                // Their updates may wait for a path.
                let proxied = self.cluster.instances.services().filter(|name| self.cluster.is_proxied(name));
                self.dirty.services.extend(proxied.cloned());
            }
            About::AuditEntries => self.dirty.audit_entries = true,
            About::Certificates => self.components.certificates.mark_dirty(),
            About::Catalog | About::Unknown => {}
        }
    }

    fn receive_forgotten(&mut self, from: NodeKey, tombstones: Vec<Tombstone>, out: &mut Out) {
        let was_away = self.absence.offer(&self.cluster) == Offer::WhatBothHold;
        let mut newer = Vec::new();
        for Tombstone { key, version, mut revisions, epoch } in tombstones {
            revisions.sort_unstable();
            let theirs = Forgotten { version, revisions, at: self.cluster.now.wall, epoch };
            if let Some(forgotten) = self.cluster.catalog.forget_as(&key, theirs, was_away) {
                let row = forgotten.row();
                self.document_forgotten(&key, row, out);
            } else if self.cluster.catalog.get(&key).is_some() {
                newer.push(DocState::nothing(key));
            }
        }
        // These documents are known to be newer, so send them regardless of this node's offer.
        answer(from, sync::supply(&self.cluster.catalog, &self.cluster.roster, &newer, &[], Offer::Everything), out);
    }

    /// Writes and gossips a record of this node. Returns true if the record changed.
    pub(crate) fn publish<T: minicbor::Encode<()>>(
        &mut self,
        subject: Subject,
        content: Option<&T>,
        out: &mut Out,
    ) -> bool {
        self.publish_encoded(subject, content.map(encode).unwrap_or_default(), out)
    }

    pub(crate) fn publish_encoded(&mut self, subject: Subject, content: Vec<u8>, out: &mut Out) -> bool {
        let stamp = narun_crdt::roster::Stamp { boot: self.cluster.boot, version: self.stamped + 1 };
        let Some(signed) =
            self.cluster.roster.write_encoded(&*self.cluster.config.signatures, subject.clone(), stamp, content)
        else {
            return false;
        };
        self.stamped += 1;
        let row = minicbor::to_vec(&signed).expect("encoding into memory cannot fail");
        out.put(Table::Roster, &record_key(&self.cluster.me, &subject), row);
        let record = minicbor::decode(&signed.body).expect("it was encoded just now");
        self.record_known(&record);
        let news = Update::Record(signed).encode();
        let peers = self.membership.peers().unwrap_or(self.cluster.nodes.connected());
        let (_, outbox) = self.dissemination.tell(self.cluster.now.mono, &mut self.rng, peers, news, false);
        for (to, message) in outbox {
            out.send(to, &message);
        }
        true
    }

    /// Gossips a local change to a document once it is durable. Returns the update's ID.
    pub(crate) fn spread_document(&mut self, delta: DocDelta, out: &mut Out) -> narun_gossip_core::message::UpdateId {
        self.spread_document_and(delta, false, out)
    }

    /// Gossips a delta unless an identical one was already received. Every node that merges the same changes produces
    /// the same delta.
    fn spread_once(&mut self, delta: DocDelta, out: &mut Out) {
        if self.dissemination.is_new(&Update::Document(delta.clone()).encode()) {
            self.spread_document(delta, out);
        }
    }

    pub(crate) fn spread_document_and(
        &mut self,
        delta: DocDelta,
        acknowledge: bool,
        out: &mut Out,
    ) -> narun_gossip_core::message::UpdateId {
        let news = Update::Document(delta).encode();
        let peers = self.membership.peers().unwrap_or(self.cluster.nodes.connected());
        let (id, outbox) = self.dissemination.tell(self.cluster.now.mono, &mut self.rng, peers, news, acknowledge);
        for (to, message) in outbox {
            out.send_when_durable(to, &message);
        }
        id
    }

    /// Resends whole documents that were compacted while a client waits for acknowledgements of a change to them. The
    /// change alone cannot be merged after compaction.
    pub(crate) fn tell_overtaken(&mut self, out: &mut Out) {
        let epoch = |key: &DocKey| self.cluster.catalog.get(key).map(Entry::epoch);
        for (key, epoch) in self.acks.overtaken(epoch) {
            if let Some(whole) = self.cluster.catalog.since(&DocState::nothing(key.clone())) {
                let news = self.spread_document_and(whole, true, out);
                self.acks.renew(&key, epoch, news);
            }
        }
    }

    /// Sends the members and their addresses to the transport if they have changed.
    pub(crate) fn settle_peers(&mut self, out: &mut Out) {
        self.review_mesh();
        // Both lists are sorted by key. Unchanged entries are shared, not copied; in a wave of joins that is nearly all
        // of them.
        let mut before = self.cluster.peers.iter().peekable();
        let mut peers = Vec::with_capacity(self.cluster.peers.len() + 1);
        for (key, addresses) in self.peers_now().filter(|(key, _)| *key != self.cluster.me) {
            while before.next_if(|peer| peer.key < key).is_some() {}
            let same = before.next_if(|peer| peer.key == key);
            let same = same.filter(|peer| peer.addresses.iter().eq(addresses.iter().copied()));
            let peer = || Arc::new(Peer { key, addresses: addresses.iter().copied().cloned().collect() });
            peers.push(same.cloned().unwrap_or_else(peer));
        }
        let is_same = |(a, b): (&Arc<Peer>, &Arc<Peer>)| Arc::ptr_eq(a, b);
        if self.cluster.peers.len() != peers.len() || !self.cluster.peers.iter().zip(&peers).all(is_same) {
            self.cluster.peers.clone_from(&peers);
            // Wait until a removal has been sent, which happens once it is durable.
            out.act_when_durable(Effect::Members(peers));
        }
    }

    /// The other members with their names and addresses.
    pub fn others(&self) -> Vec<(NodeName, Peer)> {
        let others = self.peers_now().filter(|(key, _)| *key != self.cluster.me);
        let named = others.filter_map(|(key, addresses)| {
            Some((
                self.cluster.name_of(&key)?.clone(),
                Peer { key, addresses: addresses.into_iter().cloned().collect() },
            ))
        });
        named.collect()
    }

    /// All members and where to dial them.
    pub(crate) fn peers_now(&self) -> impl Iterator<Item = (NodeKey, Vec<&String>)> {
        self.cluster.nodes.members().values().map(|member| (member.key, self.addresses_to_dial(member)))
    }

    /// Uses the member's reported addresses, or those from its admission if it has not reported yet.
    pub(super) fn addresses_to_dial<'a>(&'a self, member: &'a Admission) -> Vec<&'a String> {
        let key = &member.key;
        let welcomed = || self.welcomed.get(key).filter(|known| !known.is_empty());
        let addresses = match self.cluster.reports.facts(key) {
            Some(facts) => &facts.addresses,
            None => welcomed().unwrap_or(&member.addresses),
        };
        to_dial(self.cluster.node_settings.addresses(key), self.reached_addresses.of(key), addresses)
    }
}

impl ClusterState {
    /// Acknowledges an update once it is on this node's disk. An update with missing dependencies is dropped, and is
    /// sent again after this node has received them.
    fn acknowledge_update(&self, from: NodeKey, bytes: &[u8], out: &mut Out) {
        match minicbor::decode::<Update>(bytes) {
            Ok(Update::Document(delta)) if !self.catalog.contains(&delta) => {
                out.send(from, &sync::roots(&self.catalog, &self.roster));
            }
            Ok(_) => {
                let id = narun_gossip_core::message::UpdateId::of(bytes);
                out.send_when_durable(from, &Message::Acknowledge(id));
            }
            Err(_) => {}
        }
    }

    pub(super) fn has_members_without(&self, feature: Feature) -> bool {
        self.reports.of_version(|version| !feature.is_in(version)).any(|node| self.nodes.is_member(node))
    }
}

fn answer(to: NodeKey, messages: impl IntoIterator<Item = Message>, out: &mut Out) {
    for message in messages {
        out.send(to, &message);
    }
}
