//! Matches this node's blobs to what the cluster refers to, and publishes them. A change to one blob costs the same
//! however many there are. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_blobs_core::plan::{Holders, replica_nodes};
use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, NodeKey};
use narun_crdt::roster::{HashPart, Holdings, Subject};

use super::copies::{Need, Peers};
use super::demand::Uses;
use crate::cluster::Availability;
use crate::effect::Effect;
use crate::out::Out;
use crate::services::placement::Drain;
use crate::{ClusterState, Engine};

/// The number of blobs above which a node publishes its holdings in parts.
const IN_ONE_RECORD_MAX: usize = 256;

impl Engine {
    pub(crate) fn settle_copies(&mut self, out: &mut Out) {
        let (now, me) = (self.cluster.now.mono, self.cluster.me);
        let peers = Peers {
            holders: self.cluster.blob_holders(),
            connected: self.cluster.nodes.reachable().clone(),
            handing_over: self.cluster.handing_over(),
            is_caught_up: self.cluster.caught_up,
        };
        let is_all = self.cluster.copies.set_peers(peers) || self.dirty.copies;
        let mut scope = self.dirty.blobs.take().filter(|_| !is_all);
        let pins = self.components.snapshots.settle_pins(&self.cluster, is_all);
        if let Some(scope) = &mut scope {
            scope.extend(pins);
            scope.extend(self.cluster.copies.active().chain(self.cluster.awaited().flat_map(|(_, rev)| rev.blobs())));
            let releases = scope.iter().filter(|hash| !self.cluster.copies.is_executable(hash));
            let parts = releases.filter_map(|hash| self.cluster.demand.uses(hash)).flat_map(Uses::parts);
            scope.extend(parts.map(|part| part.hash).collect::<Vec<_>>());
        }
        let mut needs = self.cluster.needs_among(scope.as_ref());
        self.components.snapshots.add_pins(&self.cluster, scope.as_ref(), &mut needs);
        let before = self.cluster.copies.awaited_fetches();
        let snapshots = &self.components.snapshots;
        let is_keeper = |hash: &_, nodes: &_| snapshots.pins(hash) || replica_nodes(hash, nodes).contains(&me);
        for effect in self.cluster.copies.settle(now, scope.as_ref(), &needs, is_keeper) {
            match &effect {
                // A holder must not lose a snapshot's document in a crash.
                Effect::Fetch { hash, .. } if snapshots.pins(hash) => out.act_when_durable(effect),
                _ => out.act(effect),
            }
        }
        let unreferenced = self.cluster.copies.take_unreferenced();
        self.components.unsynced.note_unreferenced(&self.cluster, unreferenced, out);
        for (hash, state) in self.cluster.copies.awaited_fetches() {
            if before.get(&hash).is_some_and(|before| *before != state) {
                self.mark_services_needing(&hash);
            }
        }
        if self.cluster.knows_references() {
            out.act_all(self.cluster.copies.sweep_unused(now));
        }
        self.remove_idle_releases(out);
        self.settle_store_limit(out);
        if self.cluster.copies.is_known() && self.cluster.nodes.is_member(&me) {
            self.publish_holdings(is_all, out);
        }
        // Publishing the holdings marks the blobs dirty, but needs no further round on this node.
        (self.dirty.copies, self.dirty.blobs) = (false, None);
    }

    /// Records that gain blobs are written before those that lose them.
    fn publish_holdings(&mut self, is_all: bool, out: &mut Out) {
        let mut changed = self.cluster.copies.take_changed();
        if changed.is_empty() && !is_all {
            return;
        }
        let is_large = self.holdings_in_parts || self.cluster.copies.held().len() > IN_ONE_RECORD_MAX;
        let in_parts = is_large && self.cluster.all_know("holdings in parts", Feature::HoldingsInParts).is_ok();
        if std::mem::replace(&mut self.holdings_in_parts, in_parts) != in_parts || is_all {
            changed.extend(HashPart::all());
        }
        if !in_parts {
            self.publish(Subject::holdings(), Some(&Holdings { blobs: self.cluster.copies.held().collect() }), out);
        }
        for part in changed {
            let holdings = in_parts.then(|| Holdings { blobs: self.cluster.copies.held_in(part).collect() });
            self.publish(Subject::holdings_part(part), holdings.as_ref(), out);
        }
        if in_parts {
            self.publish::<Holdings>(Subject::holdings(), None, out);
        }
    }
}

impl ClusterState {
    /// The members that can hold replicas.
    pub(crate) fn blob_holders(&self) -> Holders {
        let availability = |key: &NodeKey| self.nodes.availability(self.now.mono, key) > Availability::Gone;
        let members = self.nodes.members().iter().filter(|(_, member)| member.role.carries_work());
        let departing = self.departing();
        let is_spared = |node: &NodeKey| self.drain_of(node) != Drain::No || departing.contains(node);
        let (spared, open) = members.map(|(key, _)| *key).filter(availability).partition(is_spared);
        Holders { open, spared }
    }

    /// The other members whose blobs are copied at full speed, because a user has drained them or is removing them.
    fn handing_over(&self) -> BTreeSet<NodeKey> {
        let drained = self.drains.keys().filter(|node| self.node_settings.drained(node).is_some());
        drained.copied().chain(self.departing()).filter(|node| *node != self.me).collect()
    }

    /// All blobs that retained revisions, jobs, waiting attempts and shared files refer to.
    pub(crate) fn needs(&self) -> BTreeMap<BlobHash, Need> {
        self.needs_among(None)
    }

    /// Like [`Self::needs`], but only for the blobs of `scope`, which has to include those of waiting attempts.
    fn needs_among(&self, scope: Option<&BTreeSet<BlobHash>>) -> BTreeMap<BlobHash, Need> {
        let need = |(hash, uses): (&BlobHash, &Uses)| {
            let (parts, holders) = (uses.parts().to_vec(), uses.authors().copied().collect());
            (*hash, Need { size: uses.size(), to_run: uses.is_to_run(), parts, holders, ..Need::default() })
        };
        let mut needs: BTreeMap<BlobHash, Need> = match scope {
            Some(scope) => scope.iter().filter_map(|hash| Some((hash, self.demand.uses(hash)?))).map(need).collect(),
            None => self.demand.blobs().map(need).collect(),
        };
        for (_, rev) in self.awaited() {
            for image in rev.revision.images.iter().filter(|image| image.platform.runs_on(&self.config.platform)) {
                for (blob, parts) in image.executables() {
                    let need = needs.entry(blob.hash).or_default();
                    (need.size, need.to_run, need.parts) = (blob.size, true, parts);
                }
            }
            for file in &rev.files {
                let need = needs.entry(file.content.hash).or_default();
                // A step's archive may not be known from any other source.
                (need.size, need.to_run) = (file.content.size, true);
            }
        }
        for (_, file) in
            self.files.iter().filter(|(_, file)| scope.is_none_or(|scope| scope.contains(&file.content.hash)))
        {
            let need = needs.entry(file.content.hash).or_default();
            need.size = file.content.size;
            need.holders.insert(file.author);
        }
        let packed = needs.iter().filter(|(hash, _)| !self.copies.is_executable(hash));
        for part in packed.flat_map(|(_, need)| need.parts.clone()).collect::<Vec<_>>() {
            let need = needs.entry(part.hash).or_default();
            (need.size, need.to_unpack) = (part.size, true);
        }
        for (hash, need) in &mut needs {
            need.to_unpack |= self.keeps_state_blob(hash);
            need.holders.extend(self.reports.holders(hash));
            need.holders.retain(|node| self.nodes.reachable().contains(node));
        }
        needs
    }
}
