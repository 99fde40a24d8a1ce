//! Cluster membership as known to this node: admissions, removals, leaving, and this node's own removal. Pure.
//!
//! Admissions and removals are catalog documents, so all nodes converge on the same set. After any change, the verdict
//! is recomputed from all of them. A node that finds itself removed persists that, stops its instances and exits.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName};
use narun_core::refusal::Refusal;
use narun_core::time::Mono;
use narun_crdt::admission::{ADMISSION_DOMAIN, Admission, Peer, REMOVAL_DOMAIN, Removal, Signed, Welcome};
use narun_crdt::catalog::{DocDelta, DocKey};
use narun_crdt::document::{REVISIONS_MAX, RevisionId};
use narun_crdt::roster::{Subject, record_key};
use narun_crdt::trust::{ADMISSIONS_MAX, Gone, Trust};
use narun_gossip_core::event::Admit;
use narun_gossip_core::message::{Message, Update, UpdateId};

use crate::effect::{Effect, Response, Table};
use crate::input::Departing;
use crate::out::Out;
use crate::requests::Answer;
use crate::{ClusterState, Engine};

/// The row that records that this node is no longer a member, and why.
pub(crate) const GONE: &[u8] = b"gone";

/// How often to ask a member why it rejects this node: often enough that a removed node exits within seconds of
/// reaching any member, and rarely enough not to load the join server.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// The maximum number of members while one of them needs a connection between every two nodes.
const MESH_MEMBERS_MAX: usize = 300;

/// How long a leaving node waits for another member to persist its removal. A busy disk can take several seconds.
const LEAVE_WITHIN: Duration = Duration::from_secs(30);

/// The maximum number of buffered records that arrived before their node's admission, sized for a wave of joins.
/// Anti-entropy resends dropped ones.
const EARLY_MAX: usize = 1_024;

/// This node's membership state, apart from the member list itself.
pub(crate) struct TrustState {
    trust: Trust,
    /// Former members.
    gone: BTreeMap<NodeKey, Gone>,
    /// Records of nodes whose admission has not arrived yet.
    early: BTreeMap<Vec<u8>, Signed>,
    /// When this node may next ask a member why it is rejected.
    ask_again: Mono,
    /// Set once this node is no longer a member.
    end: Option<End>,
}

struct End {
    gone: Gone,
    /// The request to leave. Until it is answered, this node still has messages to send.
    leaving: Option<u64>,
    told: bool,
}

impl TrustState {
    pub(crate) fn new(trust: Trust, now: Mono) -> Self {
        Self { trust, gone: BTreeMap::new(), early: BTreeMap::new(), ask_again: now, end: None }
    }
}

impl Engine {
    /// Removes a member once it has handed everything over. Returns `None` if the response is deferred.
    pub(crate) fn remove_in_order(
        &mut self,
        id: u64,
        name: &NodeName,
        how: Departing,
        out: &mut Out,
    ) -> Option<Answer> {
        match self.cluster.nodes.by_name(name).map(|member| member.key) {
            Some(key) if key != self.cluster.me && !how.force => {
                self.components.handover.begin_departure(&self.cluster, id, key, how, out)
            }
            _ => Some(self.remove(name, out)),
        }
    }

    /// Leaves once this node has handed everything over. Returns `None` if the response is deferred.
    pub(crate) fn leave_in_order(&mut self, id: u64, how: Departing, out: &mut Out) -> Option<Answer> {
        if how.force || self.cluster.nodes.connected().is_empty() {
            return self.leave(id, out);
        }
        self.components.handover.begin_departure(&self.cluster, id, self.cluster.me, how, out)
    }

    /// Removes a member that has handed everything over. This node first drains its own instances.
    pub(crate) fn complete_departure(&mut self, node: NodeKey, out: &mut Out) {
        let Some(request) = self.components.handover.request_of(&node) else { return };
        if node == self.cluster.me && !self.drain_for_departure() {
            return;
        }
        let response = match self.cluster.name_of(&node).cloned() {
            Some(_) if node == self.cluster.me => self.leave(request, out),
            Some(name) => Some(self.remove(&name, out)),
            // Another node has removed it in the meantime.
            None => Some(Ok(Response::Removed { existed: false })),
        };
        self.components.handover.finish(&self.cluster, node, response, out);
    }

    /// Applies a changed admission or removal document.
    pub(crate) fn statements_changed(&mut self, key: &DocKey, out: &mut Out) {
        self.read_statements(key);
        self.refresh_members(out);
    }

    /// Reads all revisions, not only the current one, because two nodes may have removed a third concurrently.
    pub(crate) fn read_statements(&mut self, key: &DocKey) {
        let content = self.cluster.catalog.get(key).map(|entry| entry.content());
        for body in content.into_iter().flat_map(|content| content.revisions.values()) {
            if let Ok(signed) = minicbor::decode::<Signed>(body) {
                self.cluster.trust_state.trust.take(&*self.cluster.config.signatures, &signed);
            }
        }
    }

    /// Reads the statements that the join server sent when this node joined.
    pub(crate) fn read_welcome(&mut self) {
        let welcome = self.cluster.config.welcome.iter();
        for signed in welcome.flat_map(|welcome| welcome.admissions.iter().chain(&welcome.removals)) {
            self.cluster.trust_state.trust.take(&*self.cluster.config.signatures, signed);
        }
    }

    /// Recomputes the members.
    pub(crate) fn refresh_members(&mut self, out: &mut Out) {
        let verdict = self.cluster.trust_state.trust.verdict();
        let changed = self.cluster.nodes.set_members(self.cluster.now, &verdict.members);
        if self.cluster.trust_state.gone != verdict.gone {
            let before = std::mem::replace(&mut self.cluster.trust_state.gone, verdict.gone.clone());
            let is_new = |key: &&NodeKey| **key != self.cluster.me && !before.contains_key(*key);
            let newly: Vec<NodeKey> = self.cluster.trust_state.gone.keys().filter(is_new).copied().collect();
            for key in newly {
                self.forget_node(&key, out);
            }
        }
        if let Some(gone) = self.cluster.trust_state.gone.get(&self.cluster.me)
            && self.cluster.trust_state.end.is_none()
        {
            self.begin_end(gone.clone(), None, out);
        }
        if changed {
            self.membership.set_members(self.cluster.now.mono, self.cluster.nodes.members().keys().copied().collect());
            self.dirty.cluster = true;
            self.dirty.view = true;
        }
    }

    /// Computes the members after a restore. The consequences of each removal were persisted with it.
    pub(crate) fn refresh_restored(&mut self) {
        let verdict = self.cluster.trust_state.trust.verdict();
        for key in verdict.gone.keys() {
            self.cluster.roster.remove_node(key);
            self.cluster.reports.forget(key);
        }
        self.cluster.trust_state.gone.clone_from(&verdict.gone);
        self.cluster.nodes.set_members(self.cluster.now, &verdict.members);
        self.membership.set_members(self.cluster.now.mono, self.cluster.nodes.members().keys().copied().collect());
    }

    /// Drops everything that a node reported.
    fn forget_node(&mut self, key: &NodeKey, out: &mut Out) {
        let subjects: Vec<Subject> = self.cluster.roster.subjects_of(key).cloned().collect();
        self.dirty.services.extend(subjects.iter().filter_map(Subject::as_service));
        self.dirty.copies = true;
        for subject in subjects {
            out.remove(Table::Roster, &record_key(key, &subject));
        }
        self.cluster.roster.remove_node(key);
        self.cluster.reports.forget(key);
        self.reached_addresses.forget(key, out);
        self.refused.retain(|(node, _), _| node != key);
    }

    /// Buffers a record until its node is admitted. Drops it if the node was removed.
    pub(crate) fn keep_early(&mut self, key: &NodeKey, subject: &Subject, signed: &Signed) {
        let space = self.cluster.trust_state.early.len() < EARLY_MAX;
        if space && !self.cluster.trust_state.gone.contains_key(key) {
            self.cluster.trust_state.early.insert(record_key(key, subject), signed.clone());
        }
    }

    /// Takes the buffered records of nodes that have become members.
    pub(crate) fn take_early(&mut self) -> Vec<Signed> {
        let cluster = &self.cluster.nodes;
        let is_due = |key: &Vec<u8>, _: &mut Signed| {
            key.first_chunk::<32>().is_some_and(|node| cluster.is_member(&NodeKey(*node)))
        };
        self.cluster.trust_state.early.extract_if(.., is_due).map(|(_, signed)| signed).collect()
    }

    pub(crate) fn admit(&mut self, admit: &Admit, out: &mut Out) -> Answer {
        if let Some(member) = self.cluster.nodes.members().get(&admit.key) {
            // A retry after a lost response. The first request already consumed the ticket's use.
            if member.name == admit.name {
                return Ok(self.welcome(admit));
            }
            let text = format!("this node is already a member, named `{}`", member.name);
            return Err(Refusal::conflict(text).hint("`narun start` resumes it"));
        }
        if let Some(gone) = self.cluster.trust_state.gone.get(&admit.key) {
            return Err(
                Refusal::not_allowed(gone).hint("a removed key cannot rejoin: join with an empty data directory")
            );
        }
        if let Some(other) = self.cluster.nodes.by_name(&admit.name) {
            let text = format!("a node named `{}` has been a member since {}", admit.name, other.at);
            return Err(Refusal::conflict(text).hint(
                "choose another name with `--name`; if that node is permanently gone, `narun node remove` frees its name",
            ));
        }
        self.cluster.check_room(&admit.version)?;
        if self.cluster.trust_state.trust.admissions_made() >= ADMISSIONS_MAX {
            let text = format!("the cluster has reached its lifetime limit of {ADMISSIONS_MAX} admitted nodes");
            return Err(Refusal::limit(text).hint("create a new cluster and migrate to it"));
        }
        self.cluster.check_joining_version(&admit.version)?;
        let (ticket, role) = self.tickets.redeem(self.cluster.now.wall, &admit.secret, out)?;
        let admission = Admission {
            cluster: self.cluster.config.founding.cluster(),
            key: admit.key,
            name: admit.name.clone(),
            by: self.cluster.me,
            ticket,
            at: self.cluster.now.wall,
            addresses: admit.addresses.clone(),
            role,
        };
        let signed = Signed::new(&*self.cluster.config.signatures, ADMISSION_DOMAIN, &admission);
        self.state(&DocKey::admission(&admit.key), &signed, out);
        Ok(self.welcome(admit))
    }

    fn welcome(&self, admit: &Admit) -> Response {
        let members = self.peers_now().filter(|(key, _)| *key != admit.key);
        let peer = |(key, addresses): (NodeKey, Vec<&String>)| Peer {
            key,
            addresses: addresses.into_iter().cloned().collect(),
        };
        let members = members.map(peer).collect();
        let (admissions, removals) = self.cluster.trust_state.trust.signed();
        Response::Admitted(Box::new(Welcome {
            founding: self.cluster.config.founding.clone(),
            name: admit.name.clone(),
            admissions,
            members,
            removals,
        }))
    }

    /// Removes a member.
    pub(crate) fn remove(&mut self, name: &NodeName, out: &mut Out) -> Answer {
        let Some(member) = self.cluster.nodes.by_name(name).cloned() else {
            if self.cluster.trust_state.gone.values().any(|gone| gone.name == *name) {
                return Ok(Response::Removed { existed: false });
            }
            return Err(Refusal::not_found(format!("there is no node `{name}` in this cluster"))
                .hint("`narun node list` shows all nodes"));
        };
        if member.key == self.cluster.me {
            return Err(Refusal::conflict(format!("`{name}` is this node"))
                .hint("use `narun leave`, or remove it from another node"));
        }
        let delta = self.write_removal(member.key, &member.name, out);
        self.spread_document(delta.clone(), out);
        // Notify the removed node before disconnecting it.
        let news = Message::Update { news: Update::Document(delta).encode(), acknowledge: false };
        if self.cluster.nodes.connected().contains(&member.key) {
            out.send_when_durable(member.key, &news);
        }
        self.refresh_members(out);
        Ok(Response::Removed { existed: true })
    }

    /// Writes a removal, without gossiping it or updating the members.
    fn write_removal(&mut self, key: NodeKey, name: &NodeName, out: &mut Out) -> DocDelta {
        // Re-sign the removals that the removed node made, so that they stay valid.
        for theirs in self.cluster.trust_state.trust.removals_by(&key) {
            let ours = Removal { by: self.cluster.me, by_name: self.cluster.config.name.clone(), ..theirs };
            let signed = Signed::new(&*self.cluster.config.signatures, REMOVAL_DOMAIN, &ours);
            self.state(&DocKey::removal(&ours.key), &signed, out);
        }
        let removal = Removal {
            cluster: self.cluster.config.founding.cluster(),
            key,
            name: name.clone(),
            by: self.cluster.me,
            by_name: self.cluster.config.name.clone(),
            at: self.cluster.now.wall,
            admissions: self.cluster.trust_state.trust.admissions_by(&key),
        };
        let signed = Signed::new(&*self.cluster.config.signatures, REMOVAL_DOMAIN, &removal);
        let body = minicbor::to_vec(&signed).expect("encoding into memory cannot fail");
        let document = DocKey::removal(&key);
        let (_, delta) = self.cluster.catalog.put_revision(&document, self.cluster.actor(), |_| body);
        self.store_document(&document, out);
        self.read_statements(&document);
        delta
    }

    /// Stores, applies and gossips a signed statement about a member.
    fn state(&mut self, document: &DocKey, signed: &Signed, out: &mut Out) -> UpdateId {
        let body = minicbor::to_vec(signed).expect("encoding into memory cannot fail");
        let (_, delta) = self.cluster.catalog.put_revision(document, self.cluster.actor(), |_| body);
        self.document_changed(document, out);
        self.spread_document(delta, out)
    }

    /// Removes this node from the cluster permanently. Returns `None` if the response is deferred until another member
    /// has persisted the removal.
    pub(crate) fn leave(&mut self, id: u64, out: &mut Out) -> Option<Answer> {
        if self.cluster.nodes.members().len() == 1 {
            return Some(Err(Refusal::conflict("this node is the only member of its cluster")
                .hint("stop it with `narun stop`; you can then delete its data directory")));
        }
        if self.cluster.nodes.connected().is_empty() {
            let text = "cannot leave: no other member is reachable to record it";
            return Some(Err(Refusal::unavailable(text)
                .hint("stop it with `narun stop`, then run `narun node remove` on another member")));
        }
        let name = self.cluster.config.name.clone();
        let delta = self.write_removal(self.cluster.me, &name, out);
        // Sent once, to all peers: a member that has received it accepts nothing more from this node.
        let news = Update::Document(delta).encode();
        let peers = self.membership.peers().unwrap_or(self.cluster.nodes.connected());
        let (news, outbox) = self.dissemination.tell(self.cluster.now.mono, &mut self.rng, peers, news, true);
        for (to, message) in outbox {
            out.send_when_durable(to, &message);
        }
        // Release the leases now instead of when the session expires.
        self.close_session(out);
        let deadline = self.cluster.now.mono + LEAVE_WITHIN;
        self.acks.wait(self.cluster.now.mono, id, news, 2, deadline, Response::Left);
        let gone = self.cluster.trust_state.trust.verdict().gone.get(&self.cluster.me).cloned();
        self.begin_end(gone.expect("this node has just said so"), Some(id), out);
        None
    }

    fn begin_end(&mut self, gone: Gone, leaving: Option<u64>, out: &mut Out) {
        let row = minicbor::to_vec(&gone).expect("encoding into memory cannot fail");
        out.put(Table::Meta, GONE, row);
        self.cluster.trust_state.end = Some(End { gone, leaving, told: false });
    }

    /// Stops the node once it is no longer a member. A leaving node first responds to the request.
    pub(crate) fn settle_end(&mut self, out: &mut Out) {
        let is_waited_for = |request: u64| self.acks.is_waited_for(request);
        if let Some(end) = &mut self.cluster.trust_state.end
            && !end.told
            && !end.leaving.is_some_and(is_waited_for)
        {
            end.told = true;
            out.act_when_durable(Effect::End(end.gone.clone()));
        }
    }

    /// Handles a member that treats this node as a non-member. The member has either not seen this node's admission
    /// yet, or knows of its removal.
    pub(crate) fn shut_out_by(&mut self, member: NodeKey, out: &mut Out) {
        let now = self.cluster.now.mono;
        let leaving = self.cluster.trust_state.end.as_ref().and_then(|end| end.leaving);
        if let Some(request) = leaving.filter(|_| self.cluster.nodes.connected().is_empty()) {
            // All members have disconnected this node, so they know that it leaves. Their acknowledgements were lost
            // with the connections.
            if let Some(response) = self.acks.confirm(request) {
                out.reply(request, Ok(response));
            }
            return;
        }
        if now >= self.cluster.trust_state.ask_again && self.cluster.nodes.is_member(&member) {
            self.cluster.trust_state.ask_again = now + ASK_EVERY;
            out.act(Effect::RequestMembershipProof(member, self.cluster.trust_state.trust.proof(&self.cluster.me)));
        }
    }

    /// Handles a member's response to that request. Only validly signed statements count.
    pub(crate) fn receive_membership_proof(&mut self, statements: &[Signed], out: &mut Out) {
        let mut trust = self.cluster.trust_state.trust.clone();
        for signed in statements {
            trust.take(&*self.cluster.config.signatures, signed);
        }
        // Use them only if they show this node's removal; gossip delivers everything else.
        if let Some(gone) = trust.verdict().gone.get(&self.cluster.me).cloned()
            && self.cluster.trust_state.end.is_none()
        {
            self.begin_end(gone, None, out);
        }
    }

    /// Returns the signed statements that prove a former member's removal. If `shown` proves a membership that this
    /// node has not heard of, accepts it, because the admitting node may be gone.
    pub(crate) fn membership_proof_of(&mut self, key: &NodeKey, shown: &[Signed], out: &mut Out) -> Answer {
        if self.cluster.trust_state.gone.contains_key(key) {
            return Ok(Response::MembershipProof(self.cluster.trust_state.trust.proof(key)));
        }
        let mut trust = self.cluster.trust_state.trust.clone();
        let news: Vec<&Signed> = shown.iter().filter(|signed| trust.statement(signed).is_none()).collect();
        for signed in &news {
            trust.take(&*self.cluster.config.signatures, signed);
        }
        if !news.is_empty() && trust.verdict().members.contains_key(key) {
            for signed in news {
                if let Some(document) = trust.statement(signed).map(DocKey::statement) {
                    self.state(&document, signed, out);
                }
            }
            return Ok(Response::MembershipProof(Vec::new()));
        }
        Err(Refusal::not_allowed("this node is not known here"))
    }
}

impl ClusterState {
    /// Whether an update of an admission or removal contains an unsigned statement or retracts one. Such an update is
    /// rejected before it is merged, so that only its forger is blamed and not the nodes that would relay it.
    pub(crate) fn is_made_up(&self, delta: &DocDelta) -> bool {
        if !delta.key.kind().is_statement() {
            return false;
        }
        let Some(merged) = self.catalog.merged_content(delta) else { return false };
        let known = self.catalog.get(&delta.key).map(|entry| &entry.content().revisions);
        let is_signed = |body: &Vec<u8>| {
            let signed = minicbor::decode::<Signed>(body);
            signed.is_ok_and(|signed| self.trust_state.trust.is_signed(&*self.config.signatures, &signed))
        };
        // A full document drops its oldest revisions by itself.
        let is_kept = |known: &BTreeMap<RevisionId, Vec<u8>>| {
            known.len() >= REVISIONS_MAX || known.keys().all(|id| merged.revisions.contains_key(id))
        };
        merged.deleted_at.is_some() || !known.is_none_or(is_kept) || !merged.revisions.values().all(is_signed)
    }

    /// The names of former members.
    pub(crate) fn former_members(&self) -> BTreeMap<NodeKey, NodeName> {
        self.trust_state.gone.iter().map(|(key, gone)| (*key, gone.name.clone())).collect()
    }

    pub(crate) fn former_name(&self, node: &NodeKey) -> Option<&NodeName> {
        self.trust_state.gone.get(node).map(|gone| &gone.name)
    }

    pub(crate) fn departed(&self) -> Vec<super::departed::Departed> {
        self.trust_state.gone.iter().filter_map(|(key, gone)| super::departed::Departed::of(key, gone)).collect()
    }

    /// Whether a key belongs to a former member.
    pub(crate) fn is_gone(&self, key: &NodeKey) -> bool {
        self.trust_state.gone.contains_key(key)
    }

    /// Whether this node is no longer a member and has nothing left to send.
    pub(crate) fn is_over(&self) -> bool {
        self.trust_state.end.as_ref().is_some_and(|end| end.told || end.leaving.is_none())
    }

    /// The signed statements that prove this node's membership.
    pub(crate) fn own_proof(&self) -> Vec<Signed> {
        self.trust_state.trust.proof(&self.me)
    }

    /// Refuses a further member of this version if the cluster is full.
    fn check_room(&self, version: &str) -> Result<(), Refusal> {
        let (members, members_max) = (self.nodes.members().len(), self.config.members_max);
        if members >= members_max {
            return Err(Refusal::limit(format!("the cluster is full: the limit is {members_max} members")));
        }
        let needs_mesh = !Feature::Neighbors.is_in(version) || self.has_members_without(Feature::Neighbors);
        if needs_mesh && members >= MESH_MEMBERS_MAX {
            let text =
                format!("the cluster is full: with a node before 0.13.0, the limit is {MESH_MEMBERS_MAX} members");
            return Err(Refusal::limit(text).hint("upgrade that node first"));
        }
        Ok(())
    }
}

/// Decodes the row that records this node's removal.
pub(crate) fn gone_row(row: &[u8]) -> Option<Gone> {
    minicbor::decode(row).ok()
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use narun_crdt::admission::Role;

    use super::*;
    use crate::input::Request;
    use crate::tests::Node;

    #[test]
    fn a_full_cluster_admits_no_node_and_an_older_node_lowers_the_limit() {
        let (mut node, secret) = (Node::founder(), [5; 32]);
        node.engine.cluster.config.members_max = MESH_MEMBERS_MAX + 1;
        let ttl = Duration::from_secs(60);
        node.request(Request::CreateTicket { ttl, uses: 1_000, role: Role::MEMBER, secret }).unwrap();
        let mut admit = |number: usize, version: &str| {
            let key = NodeKey(*blake3::hash(&number.to_be_bytes()).as_bytes());
            let name = NodeName::new(&format!("m{number}")).unwrap();
            let admit = Admit { key, name, addresses: Vec::new(), secret, version: version.into() };
            node.request(Request::Admit(admit)).map(drop).map_err(|refusal| refusal.code)
        };
        let current = env!("CARGO_PKG_VERSION");
        (1..MESH_MEMBERS_MAX).for_each(|number| admit(number, current).unwrap());
        assert_eq!(admit(MESH_MEMBERS_MAX, "0.12.1"), Err(RefusalCode::Limit));
        assert_eq!(admit(MESH_MEMBERS_MAX, current), Ok(()));
        assert_eq!(admit(MESH_MEMBERS_MAX + 1, current), Err(RefusalCode::Limit));
    }
}
