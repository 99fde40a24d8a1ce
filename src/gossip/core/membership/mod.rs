//! Failure detection: SWIM with suspicion and incarnations from `foca`, plus local health, connection state and hellos.
//! Pure.
//!
//! `foca` picks the members to probe, directly and through three other members, and piggybacks membership updates on
//! its packets (Das, Gupta, Motivala: SWIM, 2002). This module owns foca's timers and reads every packet before foca
//! does, which lets it add:
//!
//! - **Local health** (`health`): a node that misses responses, has to refute its own death or wakes up late multiplies
//!   its failure detection timeouts (Lifeguard, 2018). Timers that expired during a stall are postponed until the node
//!   has read its backlog.
//! - **Links** (`links`): a connection that breaks and does not come back raises a suspicion, once. Every node that is
//!   connected to a member that is suspected or reported down *queries* it, and the member responds with a
//!   [`Message::Hello`]. A member that was considered dead is also queried when it reconnects.
//! - **Inquiry** (`inquiry`): a node that has just started queries reachable members about the members that it cannot
//!   reach.
//! - **Each node decides for itself.** In foca only the accuser runs the suspicion timer. Here every node that learns
//!   of a suspicion runs its own timer, and a node that is still connected to a member does not accept another node's
//!   report that the member is down. So a node that was paused and reports all members dead is not believed. foca does
//!   not record who accused whom, so Lifeguard's shortening of the timeout by the number of accusers is omitted; direct
//!   queries replace it.
//! - **Neighbors** (`overlay`, `probes`, `reports`): in a large cluster, probes and gossip use only a few connections.
//! - **Members only.** Updates about non-members are dropped, and a packet's sender must be the peer of the connection.
//!
//! A higher incarnation refutes a suspicion. foca never revokes a death, so a death is refuted by a *renewed identity*,
//! which has the boot counter in its upper bits and the number of renewals in its lower bits. A restart therefore
//! overrides every earlier death, and an old hello revives no member.
//!
//! As measured in `tests`, an idle member of a 100-node cluster sends about 300 bytes per second in 2 messages. 300
//! simultaneous joins cost each node 76 KB.

mod health;
mod inquiry;
mod links;
mod overlay;
mod packet;
mod probes;
mod reports;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{
    Config, Foca, Member, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec, Runtime, State, Timer,
};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use crate::message::Message;
pub use health::OVERLOAD_DELAY_MAX;
use health::{Health, LATE};
use inquiry::Inquiry;
use links::Links;
use packet::{Packet, SwimId};
use reports::Sparse;

/// Interval between probes. A silent failure is first probed after half of this on average, in a cluster of any size.
const PROBE_PERIOD: Duration = Duration::from_secs(1);

/// Timeout of a direct probe, after which other members probe indirectly: far above the response time of a busy host.
const PROBE_RTT: Duration = Duration::from_millis(500);

/// How long a suspect has to refute before it is declared down: enough for three rounds of gossip through a loaded
/// host.
const SUSPECT_TO_DOWN: Duration = Duration::from_secs(3);

/// Replaces `SUSPECT_TO_DOWN` if this node saw the connection break. Long enough to hear from nodes that still reach
/// the member, and short enough that a killed process is declared down after 2.5 s.
const BROKEN_TO_DOWN: Duration = Duration::from_millis(1_500);

/// How long a stalled node reads its backlog before it suspects any member: enough for several batches of inputs and
/// one round trip.
const STALL_GRACE: Duration = Duration::from_secs(2);

/// How long changes are batched before they are gossiped. One packet carries a whole wave of joins, and a death still
/// crosses a 300-node cluster within half a second.
const GOSSIP_DELAY: Duration = Duration::from_millis(50);

/// How long a dead member's state is remembered, so that a stale update does not revive it.
const REMEMBER_DOWN: Duration = Duration::from_secs(3600);

/// Maximum packet size in bytes: about a hundred members, so that a wave of joins needs few packets.
const PACKET_LEN_MAX: usize = 4 << 10;

/// How many times each node retransmits a membership update. With six, one node in 400 misses the update, and that node
/// is connected to the member itself.
const TRANSMISSIONS_MAX: u8 = 6;

/// How often a random member is asked for part of its member list, to repair what gossip missed. Any more often, and
/// this would be most of an idle member's traffic.
const REPAIR_PERIOD: Duration = Duration::from_secs(30);

/// How many suspended timers of one kind are kept. Only one is valid, and a node does not renew its identity this often
/// within the period of a timer.
const PARKED_OF_ONE_MAX: usize = 16;

/// A member's SWIM state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Liveness {
    /// The member responds.
    #[n(0)]
    Alive,
    /// The member did not respond, but may still refute the suspicion.
    #[n(1)]
    Suspect,
    /// The member is considered dead.
    #[n(2)]
    Down,
}

/// The believed state of a member under one SWIM identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Believed {
    /// The boot counter, and the number of identity renewals since that boot.
    #[n(0)]
    pub boot_id: u64,
    /// The number of refutations under this identity.
    #[n(1)]
    pub incarnation: u16,
    #[n(2)]
    pub liveness: Liveness,
}

impl Believed {
    /// The boot counter of this identity.
    pub fn boot(&self) -> u64 {
        packet::boot_of(self.boot_id)
    }

    /// Whether this state, reported for a live member, supersedes `said`.
    fn refutes(&self, said: &Believed) -> bool {
        let later = self.boot_id == said.boot_id && self.incarnation > said.incarnation;
        self.boot_id > said.boot_id || (later && said.liveness != Liveness::Down)
    }

    /// Whether this state is harder to refute than `other`.
    fn outweighs(&self, other: &Believed) -> bool {
        let weight = |it: &Believed| (it.boot_id, it.liveness == Liveness::Down, it.incarnation);
        weight(self) > weight(other)
    }
}

/// The probe in progress.
struct Probe {
    target: NodeKey,
    answered: bool,
}

/// SWIM on one node.
pub struct Membership {
    me: NodeKey,
    /// This node's own incarnation, which foca does not expose.
    incarnation: u16,
    foca: Foca<SwimId, PostcardCodec, ChaCha8Rng, NoCustomBroadcast>,
    timers: BTreeMap<(Mono, u64), Timer<SwimId>>,
    timers_made: u64,
    probe: Option<Probe>,
    /// The admitted members, excluding this node. Updates about any other node are dropped.
    members: BTreeSet<NodeKey>,
    /// A copy of foca's state of each member, to avoid searching foca's list.
    believed: BTreeMap<NodeKey, Believed>,
    /// Each suspect's deadline to refute.
    suspects: BTreeMap<NodeKey, Mono>,
    links: Links,
    inquiry: Inquiry,
    /// `None` in a full mesh.
    sparse: Option<Sparse>,
    /// foca's periodic timers, which are suspended unless the cluster is a full mesh. Oldest first.
    parked: Vec<Timer<SwimId>>,
    health: Health,
    /// When to gossip the pending changes.
    gossip_at: Option<Mono>,
    /// The value of [`Membership::next_deadline`] after the last tick. If the next tick is much later, this node was
    /// stalled.
    promised: Option<Mono>,
    outbox: Vec<(NodeKey, Message)>,
    changed: bool,
}

/// Collects foca's timers and packets during a call, and the members whose state it may have changed.
struct Collect<'a> {
    now: Mono,
    stretch: u32,
    timers: &'a mut BTreeMap<(Mono, u64), Timer<SwimId>>,
    timers_made: &'a mut u64,
    probe: &'a mut Option<Probe>,
    outbox: &'a mut Vec<(NodeKey, Message)>,
    touched: &'a mut BTreeSet<NodeKey>,
}

impl Runtime<SwimId> for Collect<'_> {
    fn notify(&mut self, notification: Notification<'_, SwimId>) {
        match notification {
            Notification::MemberUp(id) | Notification::MemberDown(id) | Notification::Rename(_, id) => {
                self.touched.insert(NodeKey(id.key));
            }
            _ => {}
        }
    }

    fn send_to(&mut self, to: SwimId, data: &[u8]) {
        self.outbox.push((NodeKey(to.key), Message::Swim(data.to_vec())));
    }

    fn submit_after(&mut self, event: Timer<SwimId>, after: Duration) {
        let after = match &event {
            // `Membership::suspects` times every suspect, regardless of which node accused it.
            Timer::ChangeSuspectToDown { .. } => return,
            Timer::SendIndirectProbe { probed_id, .. } => {
                *self.probe = Some(Probe { target: NodeKey(probed_id.key), answered: false });
                after * self.stretch
            }
            Timer::ProbeRandomMember(_) => after * self.stretch,
            Timer::RemoveDown(_)
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicAnnounceDown(_)
            | Timer::PeriodicGossip(_) => after,
        };
        *self.timers_made += 1;
        self.timers.insert((self.now + after, *self.timers_made), event);
    }
}

/// Calls foca, then copies its state of the members in `touched` and of those that it reports as changed. foca's errors
/// only mean that a timer or an update is obsolete: packets from members have already been validated.
macro_rules! with_foca {
    ($self:ident, $now:expr, $touched:expr, |$foca:ident, $runtime:ident| $body:expr) => {{
        let mut touched: BTreeSet<NodeKey> = $touched;
        let Membership { foca: $foca, timers, timers_made, probe, outbox, health, .. } = $self;
        let stretch = health.stretch();
        let touching = &mut touched;
        let mut $runtime = Collect { now: $now, stretch, timers, timers_made, probe, outbox, touched: touching };
        let result = $body;
        // Makes a renewed node resume probing immediately instead of on the next packet.
        let _ = $foca.apply_many(std::iter::empty(), false, &mut $runtime);
        $self.take_over($now, &touched);
        result
    }};
}

impl Membership {
    pub fn new(me: NodeKey, boot: u64, seed: u64) -> Self {
        let foca = Foca::new(SwimId::at_boot(me, boot), config(), ChaCha8Rng::seed_from_u64(seed), PostcardCodec);
        Self {
            me,
            incarnation: 0,
            foca,
            timers: BTreeMap::new(),
            timers_made: 0,
            probe: None,
            members: BTreeSet::new(),
            believed: BTreeMap::new(),
            suspects: BTreeMap::new(),
            links: Links::default(),
            inquiry: Inquiry::default(),
            sparse: None,
            parked: Vec::new(),
            health: Health::default(),
            gossip_at: None,
            promised: None,
            outbox: Vec::new(),
            changed: true,
        }
    }

    /// Switches to a later boot counter, because members know a boot that this node's disk has no record of.
    pub fn live_on(&mut self, now: Mono, boot: u64) {
        let id = SwimId::at_boot(self.me, boot);
        // Fails if the identity is unchanged.
        let _ = with_foca!(self, now, BTreeSet::new(), |foca, runtime| foca.change_identity(id, &mut runtime));
        self.incarnation = 0;
        for key in self.links.connected() {
            self.hello(key, None);
        }
    }

    /// Sets the admitted members, and forgets the removed ones.
    pub fn set_members(&mut self, now: Mono, members: BTreeSet<NodeKey>) {
        let gone: Vec<NodeKey> = self.members.difference(&members).copied().collect();
        if members.iter().any(|key| !self.members.contains(key) && *key != self.me) {
            self.inquiry.begin(now);
        }
        self.members = members;
        self.members.remove(&self.me);
        if let Some(sparse) = &mut self.sparse {
            sparse.members_changed(now);
        }
        for key in gone {
            self.links.forget(&key);
            self.suspects.remove(&key);
            let Some(believed) = self.believed.remove(&key) else { continue };
            let id = SwimId { key: key.0, boot_id: believed.boot_id };
            let down = Member::new(id.clone(), believed.incarnation, State::Down);
            with_foca!(self, now, BTreeSet::new(), |foca, runtime| {
                // The node was a member until now, so foca knows this identity and neither call can fail.
                let _ = foca.apply_many(std::iter::once(down), false, &mut runtime);
                let _ = foca.handle_timer(Timer::RemoveDown(id), &mut runtime);
            });
            self.changed = true;
        }
    }

    /// Handles a new connection to a member: sends a hello, or queries the member if it is not known to be healthy.
    pub fn connect(&mut self, now: Mono, key: NodeKey) {
        if !self.members.contains(&key) {
            return;
        }
        self.links.connect(key);
        if let Some(sparse) = &mut self.sparse {
            sparse.overlay.look();
            sparse.probes.forget(&key);
        }
        self.inquiry.begin(now);
        match self.believed.get(&key).map(|believed| believed.liveness) {
            Some(Liveness::Suspect | Liveness::Down) => self.links.question(now, key, None),
            // The member sends its own hello. Query it only if that is lost.
            None => self.links.question_later(now, key),
            Some(Liveness::Alive) => {}
        }
        if self.believed.get(&key).is_none_or(|believed| believed.liveness == Liveness::Alive) {
            self.hello(key, None);
        }
    }

    /// Records that the last connection to a member broke.
    pub fn break_off(&mut self, now: Mono, key: NodeKey) {
        self.links.break_off(now, key, self.peers().is_none_or(|peers| peers.contains(&key)));
        if let Some(sparse) = &mut self.sparse {
            sparse.overlay.look();
        }
    }

    /// Handles a SWIM packet. Returns false if the packet is malformed or names a different sender. Ignores packets
    /// from non-members.
    pub fn receive(&mut self, now: Mono, from: NodeKey, bytes: &[u8]) -> bool {
        let Some(mut packet) = Packet::decode(bytes).filter(|packet| packet.header.src.key == from.0) else {
            return false;
        };
        if !self.members.contains(&from) {
            return true;
        }
        self.note_answer(&packet);
        let said = std::mem::take(&mut packet.updates);
        let told = said.len();
        let mut renews = false;
        for update in said {
            let weighed = self.weigh(now, update);
            renews |= weighed.as_ref().is_some_and(|update| update.id() == self.foca.identity());
            packet.updates.extend(weighed);
        }
        let sender = Member::new(packet.header.src.clone(), packet.header.src_incarnation, State::Alive);
        let touched = std::iter::once(&sender).chain(&packet.updates).filter(|member| self.is_unseen(member));
        let touched = touched.map(|member| NodeKey(member.id().key)).collect();
        let softened = packet.encode();
        let bytes = if told == 0 { bytes } else { &softened };
        renews |= packet.header.message == foca::Message::TurnUndead;
        let good = with_foca!(self, now, touched, |foca, runtime| foca.handle_data(bytes, &mut runtime).is_ok());
        if renews {
            self.read_own_incarnation(now);
        }
        good
    }

    /// Handles a member's hello: its identity and incarnation, and its view of this node.
    pub fn receive_hello(&mut self, now: Mono, from: NodeKey, boot_id: u64, incarnation: u16, you: Option<Believed>) {
        if let Some(said) = you {
            let me = self.foca.identity().clone();
            if said.boot_id == me.boot_id && said.liveness != Liveness::Alive {
                let said = Member::new(me, said.incarnation, packet::state(said.liveness));
                if let Some(said) = self.weigh(now, said) {
                    self.apply(now, said);
                    self.read_own_incarnation(now);
                }
            }
        }
        let alive = Member::new(SwimId { key: from.0, boot_id }, incarnation, State::Alive);
        if self.members.contains(&from) && self.is_unseen(&alive) {
            self.apply(now, alive);
        }
        if you.is_some() {
            self.hello(from, None);
        }
    }

    /// Fires the timers that are due.
    pub fn tick(&mut self, now: Mono) {
        self.notice_stall(now);
        for key in self.links.take_missing(now) {
            self.accuse(now, key);
        }
        let over: Vec<NodeKey> = self.suspects.iter().filter(|(_, due)| **due <= now).map(|(key, _)| *key).collect();
        for key in over {
            self.suspects.remove(&key);
            if self.believed.get(&key).is_some_and(|believed| believed.liveness == Liveness::Suspect) {
                self.say(now, key, State::Down);
            }
        }
        while let Some(((due, _), _)) = self.timers.first_key_value()
            && *due <= now
        {
            let (_, timer) = self.timers.pop_first().expect("it was looked at just now");
            self.fire(now, timer);
        }
        self.tick_among_neighbors(now);
        for (key, said) in self.links.take_questions(now) {
            let known = self.believed.get(&key).copied();
            let unheard = Believed { boot_id: 0, incarnation: 0, liveness: Liveness::Down };
            let worst = match (said, known) {
                (Some(said), Some(known)) if !said.outweighs(&known) => known,
                (Some(said), _) => said,
                (None, known) => known.unwrap_or(unheard),
            };
            self.hello(key, Some(worst));
        }
        self.inquire(now);
        if self.gossip_at.take_if(|at| *at <= now).is_some() && self.sparse.is_none() {
            let _ = with_foca!(self, now, BTreeSet::new(), |foca, runtime| foca.gossip(&mut runtime));
        }
        self.promised = self.next_deadline();
    }

    /// Takes the pending messages with their recipients.
    pub fn take_outbox(&mut self) -> Vec<(NodeKey, Message)> {
        std::mem::take(&mut self.outbox)
    }

    /// Whether [`Membership::believed`] has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// When [`Membership::tick`] must be called next.
    pub fn next_deadline(&self) -> Option<Mono> {
        let timer = self.timers.first_key_value().map(|((due, _), _)| *due);
        let suspect = self.suspects.values().min().copied();
        let others = [self.links.next_deadline(), self.inquiry.next_deadline(), self.gossip_at];
        let sparse = self.sparse.as_ref().map(Sparse::next_deadline);
        others.into_iter().chain([timer, suspect, sparse]).flatten().min()
    }

    /// The state of every member that this node has heard of, under its latest known identity.
    pub fn believed(&self) -> &BTreeMap<NodeKey, Believed> {
        &self.believed
    }

    /// The current multiplier for failure detection timeouts: 1 if this node is fully healthy.
    pub fn stretch(&self) -> u32 {
        self.health.stretch()
    }

    /// Until when a missing connection may be the fault of this node, which has stalled recently.
    pub fn overloaded_until(&self) -> Mono {
        self.health.overloaded_until()
    }

    /// Requests the member list from a healthy member while some members are unknown, or are suspected and not
    /// connected: their refutation may have reached only other nodes.
    fn inquire(&mut self, now: Mono) {
        if self.inquiry.next_deadline().is_none_or(|due| due > now) {
            return;
        }
        let is_known = |key: &NodeKey| {
            self.believed.get(key).is_some_and(|known| known.liveness != Liveness::Suspect || self.links.stands(key))
        };
        // Neighbors exchange all states when they connect.
        let all_known = self.sparse.is_some() || self.members.iter().all(is_known);
        let is_well = |key: &&NodeKey| {
            self.links.stands(key) && self.believed.get(*key).is_some_and(|known| known.liveness == Liveness::Alive)
        };
        let can_ask: BTreeSet<NodeKey> = self.members.iter().filter(is_well).copied().collect();
        let Some(key) = self.inquiry.take(now, all_known, &can_ask) else { return };
        let to = SwimId { key: key.0, boot_id: self.believed[&key].boot_id };
        // Announcing fails only if encoding a few numbers fails.
        let _ = with_foca!(self, now, BTreeSet::new(), |foca, runtime| foca.announce(to, &mut runtime));
    }

    /// Filters one update: returns the version that foca should see, if any.
    fn weigh(&mut self, now: Mono, update: Member<SwimId>) -> Option<Member<SwimId>> {
        let key = NodeKey(update.id().key);
        if key == self.me {
            if update.id() != self.foca.identity() {
                // The update is about an obsolete identity, or about a later one that this node has never used.
                return None;
            }
            let refuted = match update.state() {
                State::Alive => false,
                State::Suspect => update.incarnation() >= self.incarnation,
                State::Down => true,
            };
            if !refuted {
                return None;
            }
            self.health.doubted();
            return Some(update);
        }
        if !self.members.contains(&key) {
            return None;
        }
        let known = self.believed.get(&key).copied().filter(|known| known.boot_id == update.id().boot_id);
        if known.is_some() && self.dispute(now, key, update.state()) {
            return None;
        }
        let Some(known) = known.filter(|known| known.liveness != Liveness::Down) else { return Some(update) };
        if update.state() != State::Down || !self.links.stands(&key) {
            return Some(update);
        }
        // Another node has declared the member dead, which only a renewed identity can refute. Query the member.
        let said = Believed { boot_id: known.boot_id, incarnation: update.incarnation(), liveness: Liveness::Down };
        self.links.question(now, key, Some(said));
        if update.incarnation() < known.incarnation {
            return None;
        }
        let due = now + SUSPECT_TO_DOWN;
        self.suspects.entry(key).and_modify(|at| *at = (*at).min(due)).or_insert(due);
        Some(Member::new(update.id().clone(), update.incarnation(), State::Suspect))
    }

    /// Whether this update could change foca's state of the member.
    fn is_unseen(&self, member: &Member<SwimId>) -> bool {
        let heard = (member.id().boot_id, member.incarnation(), packet::liveness(member.state()));
        let known = self.believed.get(&NodeKey(member.id().key));
        known.is_none_or(|known| (known.boot_id, known.incarnation, known.liveness) != heard)
    }

    /// Copies foca's state of the `touched` members.
    fn take_over(&mut self, now: Mono, touched: &BTreeSet<NodeKey>) {
        if touched.is_empty() {
            return;
        }
        let of_them = |member: &&Member<SwimId>| touched.contains(&NodeKey(member.id().key));
        let members: Vec<Member<SwimId>> = self.foca.iter_membership_state().filter(of_them).cloned().collect();
        for member in members {
            let key = NodeKey(member.id().key);
            if !self.members.contains(&key) || !self.is_unseen(&member) {
                continue;
            }
            let (boot_id, incarnation) = (member.id().boot_id, member.incarnation());
            let believed = Believed { boot_id, incarnation, liveness: packet::liveness(member.state()) };
            let before = self.believed.insert(key, believed);
            self.changed = true;
            match &mut self.sparse {
                Some(sparse) => sparse.changed(now, key, before, &believed),
                None => self.gossip_at = self.gossip_at.or(Some(now + GOSSIP_DELAY)),
            }
            match believed.liveness {
                Liveness::Alive => {
                    self.suspects.remove(&key);
                    self.links.settle(&key, &believed);
                }
                Liveness::Suspect => {
                    // The member refuted the previous suspicion, so its timer restarts.
                    if before.is_some_and(|before| believed.refutes(&before)) {
                        self.suspects.remove(&key);
                    }
                    let due = now + SUSPECT_TO_DOWN * self.health.stretch();
                    self.suspects.entry(key).or_insert(due);
                    if !self.links.stands(&key) {
                        self.inquiry.begin(now);
                    }
                    self.links.question(now, key, Some(believed));
                }
                Liveness::Down => {
                    self.suspects.remove(&key);
                    self.links.question(now, key, Some(believed));
                }
            }
        }
    }

    /// Suspects a member that did not reconnect.
    fn accuse(&mut self, now: Mono, key: NodeKey) {
        if self.health.is_poor() {
            return;
        }
        self.say(now, key, State::Suspect);
        if let Some(due) = self.suspects.get_mut(&key) {
            *due = (*due).min(now + BROKEN_TO_DOWN);
            // Gossip immediately: nodes that still reach the member have little time to report that.
            self.gossip_at = Some(now);
        }
    }

    /// Applies and gossips a state that this node has determined for a member.
    fn say(&mut self, now: Mono, key: NodeKey, state: State) {
        let Some(believed) = self.believed.get(&key).filter(|believed| believed.liveness != Liveness::Down) else {
            return;
        };
        let id = SwimId { key: key.0, boot_id: believed.boot_id };
        self.apply(now, Member::new(id, believed.incarnation, state));
    }

    fn apply(&mut self, now: Mono, member: Member<SwimId>) {
        self.apply_all(now, vec![member]);
    }

    fn apply_all(&mut self, now: Mono, members: Vec<Member<SwimId>>) {
        let touched = members.iter().map(|member| NodeKey(member.id().key)).collect();
        let gossips = self.sparse.is_none();
        // Applying fails only if encoding a few numbers fails, which cannot be handled here.
        let _ = with_foca!(self, now, touched, |foca, runtime| {
            foca.apply_many(members.into_iter(), gossips, &mut runtime)
        });
    }

    fn fire(&mut self, now: Mono, timer: Timer<SwimId>) {
        let ends = matches!(timer, Timer::ProbeRandomMember(_));
        if self.sparse.is_some() && (ends || matches!(timer, Timer::PeriodicAnnounce(_) | Timer::PeriodicGossip(_))) {
            // A renewed identity starts new timers. foca ignores the old ones, which may expire later than those.
            let kind = std::mem::discriminant(&timer);
            let mut same = self.parked.iter().enumerate().filter(|(_, parked)| std::mem::discriminant(*parked) == kind);
            if let Some((oldest, _)) = same.next().filter(|_| same.count() + 1 >= PARKED_OF_ONE_MAX) {
                self.parked.remove(oldest);
            }
            return self.parked.push(timer);
        }
        let probe = if ends { self.probe.take() } else { None };
        let missed = probe.filter(|probe| !probe.answered).map(|probe| probe.target);
        // foca returns an error for an obsolete timer, which is harmless.
        let _ = with_foca!(self, now, missed.into_iter().collect(), |foca, runtime| {
            foca.handle_timer(timer, &mut runtime)
        });
        // A missed response from a disconnected member is no evidence against this node. The score rises after the
        // timer is handled, so a missed response slows down only later suspicions, not the one that it raises.
        if missed.is_some_and(|target| self.links.stands(&target)) {
            self.health.doubted();
        }
    }

    /// Records whether a packet acknowledges the probe in progress.
    fn note_answer(&mut self, packet: &Packet) {
        let answers = match &packet.header.message {
            foca::Message::Ack(_) => Some(&packet.header.src),
            foca::Message::ForwardedAck { origin, .. } => Some(origin),
            _ => None,
        };
        if let (Some(id), Some(probe)) = (answers, &mut self.probe)
            && id.key == probe.target.0
            && !probe.answered
        {
            probe.answered = true;
            self.health.answered();
        }
    }

    /// Detects a stall: a tick long after the requested deadline. This node has not read its backlog yet, so the timers
    /// that expired in the meantime must not accuse any member yet.
    fn notice_stall(&mut self, now: Mono) {
        let late = self.promised.map_or(Duration::ZERO, |promised| now.since(promised));
        if late < LATE {
            return;
        }
        self.health.stalled(now, late);
        let earliest = now + STALL_GRACE;
        let accuses =
            |timer: &Timer<SwimId>| matches!(timer, Timer::SendIndirectProbe { .. } | Timer::ProbeRandomMember(_));
        let postponed: Vec<_> =
            self.timers.extract_if(.., |(due, _), timer| *due < earliest && accuses(timer)).collect();
        self.timers.extend(postponed.into_iter().map(|((_, made), timer)| ((earliest, made), timer)));
        for due in self.suspects.values_mut() {
            *due = (*due).max(earliest);
        }
        self.links.postpone(now);
        if let Some(sparse) = &mut self.sparse {
            sparse.postpone(earliest, self.health.overloaded_until());
        }
    }

    /// Reads this node's incarnation from a packet, the only place where foca exposes it.
    fn read_own_incarnation(&mut self, now: Mono) {
        let sent = self.outbox.len();
        let nobody = SwimId { key: self.me.0, boot_id: 0 };
        let _ = with_foca!(self, now, BTreeSet::new(), |foca, runtime| foca.announce(nobody, &mut runtime));
        let mut made = self.outbox.split_off(sent);
        if let Some((_, Message::Swim(bytes))) = made.pop()
            && let Some((_, incarnation)) = packet::sender(&bytes)
        {
            self.incarnation = incarnation;
        }
    }

    /// Sends a hello. `you` is this node's view of the recipient, and requests a hello in return.
    fn hello(&mut self, to: NodeKey, you: Option<Believed>) {
        let (boot_id, incarnation) = (self.foca.identity().boot_id, self.incarnation);
        self.outbox.push((to, Message::Hello { boot_id, incarnation, you }));
    }
}

fn config() -> Config {
    let some = |number| NonZeroUsize::new(number).expect("written as a number above zero");
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_RTT,
        num_indirect_probes: some(3),
        max_transmissions: NonZeroU8::new(TRANSMISSIONS_MAX).expect("written as a number above zero"),
        suspect_to_down_after: SUSPECT_TO_DOWN,
        remove_down_after: Some(REMEMBER_DOWN),
        max_packet_size: some(PACKET_LEN_MAX),
        // Connected members that are considered dead are queried instead.
        notify_down_members: false,
        periodic_announce_to_down_members: None,
        periodic_announce: Some(PeriodicParams { frequency: REPAIR_PERIOD, num_members: some(1) }),
        periodic_gossip: Some(PeriodicParams { frequency: Duration::from_millis(500), num_members: some(3) }),
    }
}
