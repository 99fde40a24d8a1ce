//! The engine, which makes all of a node's decisions. Pure.
//!
//! [`Engine::handle`] applies a batch of inputs, then settles: it derives the desired state from everything that is
//! known, and emits effects that move the world towards that state. Nothing here reads a clock, opens a socket, takes a
//! lock or draws unseeded randomness, and all maps are ordered. A seed therefore replays byte for byte in
//! `tests/netsim/`.
//!
//! `cluster_state` has what the node knows, `components` lists the features with working state of their own, and
//! `mutation` has the changes that they can request. `settle` defines the order of a turn, `requests` dispatches
//! clients' requests, and `readmodel` builds the view. Each folder is one feature.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

#[macro_use]
pub mod bugs;

pub mod access;
pub mod apps;
pub mod backups;
pub mod blobs;
pub(crate) mod catalog;
pub mod certificates;
pub mod cluster;
pub mod effect;
pub mod endpoints;
pub mod events;
pub mod impact;
pub mod input;
pub mod notifications;
pub mod services;
pub mod settings;
pub mod snapshots;
pub mod states;
pub mod traffic;
pub mod transfers;
pub mod upgrades;
pub mod view;

mod checkup;
mod cluster_state;
mod components;
mod dirty;
mod editor;
mod files;
pub mod instances;
mod ledger_calls;
mod mutation;
mod out;
mod readmodel;
mod requests;
mod restore;
mod runs;
mod secrets;
mod settle;
mod volumes;
#[cfg(feature = "testing")]
pub mod witness;
mod workflows;

#[cfg(test)]
mod solo_cluster;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use narun_core::capacity::Capacity;
use narun_core::ids::{NodeKey, NodeName, ServiceName};
use narun_core::platform::Platform;
use narun_core::proxy::ProxySettings;
use narun_core::time::{Mono, Now};
use narun_crdt::admission::{Founding, Signatures, Welcome};
use narun_crdt::roster::Subject;
use narun_gossip_core::dissemination::Dissemination;
use narun_gossip_core::membership::Membership;
use narun_gossip_core::sync::Rounds;

use blobs::retention;
use catalog::acks::Acks;
use catalog::housekeeping::Housekeeping;
use cluster::absence::Absence;
use cluster::addresses::ReachedAddresses;

use cluster::tickets::Tickets;
use cluster::{Availability, network};
use cluster_state::ClusterState;
use dirty::Dirty;
use effect::Turn;
use input::{FilesEvent, Input};
use ledger_calls::Calls;
use out::Out;
use view::View;

use crate::components::Components;

pub use restore::{RestoreError, Stored, first_rows, next_boot};

/// The engine's configuration: facts about its host and its cluster.
pub struct EngineConfig {
    /// Signs this node's statements and verifies those of others.
    pub signatures: Arc<dyn Signatures>,
    /// The cluster's founding record.
    pub founding: Founding,
    /// The join server's response when this node joined. `None` on the founder.
    pub welcome: Option<Welcome>,
    /// This node's name, as it was admitted.
    pub name: NodeName,
    /// Where the node can be reached, as `HOST:PORT`, best first.
    pub addresses: Vec<String>,
    /// The platform that programs must be built for.
    pub platform: Platform,
    /// The labels that the node was started with.
    pub labels: BTreeMap<String, String>,
    /// The host's capacity.
    pub capacity: Capacity,
    /// The release of the host's time zone data, if it has any.
    pub host_zones: Option<String>,
    /// Absolute path of the data directory, for the paths in launch plans.
    pub data_dir: PathBuf,
    /// The public key to which secrets are encrypted for this node.
    pub recipient: String,
    /// The name of the user that the node runs as.
    pub user: String,
    /// How many jobs the node runs concurrently.
    pub slots: u32,
    /// The soft limit on the total size of blobs and executables, in bytes.
    pub store_max: Option<u64>,
    /// Where the API is served to other hosts over HTTPS, if it is. A wildcard stands for the advertised host.
    pub http: Option<SocketAddr>,
    pub proxy: ProxySettings,
    /// The cluster size up to which this node admits members: [`MEMBERS_MAX`], except in tests of larger clusters.
    pub members_max: usize,
    /// Whether programs must not run as root. The engine sets this, and overrides `slots` and `store_max`, from the
    /// run-time settings.
    pub refuses_root: bool,
    /// The engine fills this in.
    pub token_users: access::TokenUsers,
    /// Whether programs get no `WATCHDOG_PID`. The engine sets this too.
    pub omits_watchdog_pid: bool,
}

/// The maximum number of members in a cluster. `docs/design/network.md` says what a higher one needs.
pub const MEMBERS_MAX: usize = 1_000;

/// The wake-up interval of a removed node whose disk never confirms the removal. The value is arbitrary.
const OVER_REST: Duration = Duration::from_secs(60);

/// The state and decision logic of one node.
pub struct Engine {
    cluster: ClusterState,
    components: Components,
    /// The last boot counter that the disk knows of.
    boot_before: u64,
    rng: ChaCha8Rng,
    /// The version of the last stamp of this boot.
    stamped: u64,
    membership: Membership,
    dissemination: Dissemination,
    rounds: Rounds,
    /// Until this time, nothing is started unless a member has been reached. `None` once one has, or the time has
    /// passed.
    hears_first: Option<Mono>,
    /// Until this time, a node that has just joined waits for the catalog before it serves clients. They would take
    /// every name for unused, and `narun up` would replace an app's secrets. `None` once the wait is over.
    awaits_catalog: Option<Mono>,
    /// Each member's availability and boot counter when services were last settled for all members.
    availabilities: Vec<(NodeKey, Availability, u64)>,
    /// The members' addresses when this node joined.
    welcomed: BTreeMap<NodeKey, Vec<String>>,
    /// The addresses at which this node has reached members.
    reached_addresses: ReachedAddresses,
    overfull: Option<retention::Overfull>,
    reports_overfull: bool,
    cleanups: Vec<retention::WaitingCleanup>,
    /// Whether this node lists its blobs in several records.
    holdings_in_parts: bool,
    calls: Calls,
    /// When each service's instances next need attention.
    deadlines: BTreeMap<ServiceName, Mono>,
    tickets: Tickets,
    acks: Acks,
    housekeeping: Housekeeping,
    absence: Absence,
    /// Counts of rejected messages, by member and kind.
    refused: BTreeMap<(NodeKey, network::Refused), (u64, Mono)>,
    dirty: Dirty,
    /// How often a full settle found work that the dirty flags had missed.
    overlooked: u64,
}

impl Engine {
    /// Applies a batch of inputs and settles.
    pub fn handle(&mut self, now: Now, inputs: Vec<Input>) -> Turn {
        assert!(
            now.mono >= self.cluster.now.mono,
            "the boot clock went back from {:?} to {:?}",
            self.cluster.now.mono,
            now.mono
        );
        self.cluster.now = now;
        let mut out = Out::new(self.rng.random());
        for input in inputs {
            self.apply(input, &mut out);
            self.apply_mutations(&mut out);
        }
        // A removed node reports nothing and starts nothing.
        if !self.cluster.is_over() {
            self.settle(&mut out);
        }
        self.settle_end(&mut out);
        let turn = out.into_turn();
        self.cluster.copies.occupied.note(&turn.now);
        turn
    }

    fn apply(&mut self, input: Input, out: &mut Out) {
        match input {
            Input::Tick => {}
            Input::Synced(write) => self.components.unsynced.apply_synced(&self.cluster, write, out),
            Input::Network(event) => self.apply_network(event, out),
            Input::Process(event) => {
                self.cluster.copies.occupied.apply(&event);
                self.apply_process(event, out);
            }
            Input::Blob(narun_blobs_core::event::BlobEvent::ArchiveStored(attempt, stored)) => {
                self.archive_stored(attempt, stored, out);
            }
            Input::Blob(event) => {
                self.components.dry_runs.prefetches.apply(&self.cluster, &event, out);
                self.apply_blob(event);
            }
            Input::Files(FilesEvent::Inspected { run, found }) => {
                self.dirty.services.extend(self.cluster.instances.inspected(run, found));
            }
            Input::Files(FilesEvent::Programs(found)) => {
                let ClusterState { programs, reports, me, now, .. } = &mut self.cluster;
                let runs = |service: &ServiceName| {
                    reports
                        .report(service, me)
                        .is_some_and(|report| report.instances.iter().any(|one| one.pid.is_some()))
                };
                // This node's facts determine what it can run.
                self.dirty.cluster |= programs.apply(now.mono, found, runs);
            }
            Input::Files(FilesEvent::LastLines { service, run, lines }) => {
                self.components.failures.found_last_lines(&self.cluster, service, run, lines, out);
            }
            Input::Files(FilesEvent::Data(found)) => {
                self.components.leftovers.found_data(&self.cluster, found, &self.components.proxies, out);
            }
            Input::Files(FilesEvent::Removed(service, data)) => {
                self.components.leftovers.removed_data(&service, data, out);
                self.cluster.volumes.look();
            }
            Input::Files(FilesEvent::Volumes { present, marks, deleted }) => {
                let (report, vanished) = self.cluster.scanned_volumes(&present, marks, deleted);
                self.dirty.services.extend(self.cluster.volumes.scanned(self.cluster.now.mono, report.as_ref()));
                self.components.transfers.volumes_vanished(&self.cluster, vanished);
                self.publish(Subject::volumes(), report.as_ref(), out);
                if self.cluster.has_unwritten_volumes() {
                    self.cluster.volumes.look_again(self.cluster.now.mono);
                }
            }
            Input::Secret(event) if self.components.resealing.is_about(&event) => {
                self.components.resealing.plan_resealed(event, out);
            }
            Input::Secret(event) => self.components.sealer.apply_secret(&self.cluster, event, out),
            Input::Certified { id, outcome } => {
                self.components.certificates.apply_certified(&self.cluster, id, *outcome, out);
            }
            Input::Notified { id, outcome } => self.components.notifications.apply_notified(&self.cluster, id, outcome),
            Input::Staged(staged) => self.components.transfers.apply_staged(&self.cluster, staged),
            Input::Snapshots(event) => self.components.snapshots.apply_snapshot_event(&self.cluster, event, out),
            Input::Backup(outcome) => self.components.cluster_backups.apply_outcome(&self.cluster, outcome, out),
            Input::Upgrade(outcome) => self.components.upgrades.apply_upgrade_outcome(outcome, out),
            Input::Ledger(event) => self.apply_ledger(event, out),
            Input::Proxy(run, status) => self.components.proxies.apply_proxy_status(&self.cluster, run, status, out),
            Input::ProxySilent(run) => self.components.proxies.apply_proxy_silence(run, out),
            Input::Host(state) => {
                if state.unwritable != self.cluster.host.unwritable {
                    self.dirty.services.extend(self.cluster.all_service_names());
                }
                self.cluster.host = state;
                // Republish this node's facts.
                self.dirty.cluster = true;
            }
            Input::Request { id, request } => self.apply_request(id, request, out),
        }
    }

    /// The latest time at which the engine must be called with [`Input::Tick`].
    pub fn next_deadline(&self) -> Mono {
        let now = self.cluster.now.mono;
        if self.cluster.is_over() {
            // The node is only waiting for the disk, which has no deadline.
            return now + OVER_REST;
        }
        let deadlines = [
            Some(self.rounds.next_deadline()),
            self.membership.next_deadline(),
            self.dissemination.next_deadline(),
            self.cluster.nodes.next_deadline(),
            self.cluster.copies.next_deadline(now),
            self.overfull.map(|overfull| overfull.look_at),
            self.deadlines.values().min().copied(),
            self.node_drain_deadline(),
            self.cluster.placer.next_deadline(),
            self.cluster.volumes.again_at,
            self.cluster.leases.next_deadline(),
            self.cluster.runs.next_deadline().filter(|_| self.may_ask_ledger()),
            self.cluster.pre_deploys.next_deadline(),
            self.cluster.pre_deploys.permits.next_deadline(now).filter(|_| self.may_ask_ledger()),
            self.hears_first,
            self.awaits_catalog,
            self.cluster.programs.next_deadline(),
            self.acks.next_deadline(),
            Some(self.housekeeping.next_deadline()),
        ];
        let of_components = self.components.all().map(|component| component.next_deadline(&self.cluster));
        deadlines
            .into_iter()
            .chain(of_components)
            .flatten()
            .min()
            .expect("a round of anti-entropy is always due some time")
    }

    /// The read model.
    pub fn view(&self) -> Arc<View> {
        self.cluster.read_model.view()
    }

    /// Whether the cluster has no other member.
    pub fn is_alone(&self) -> bool {
        self.cluster.nodes.members().len() <= 1
    }

    /// The root hashes of the catalog and the roster. Two engines with the same knowledge have the same roots.
    pub fn roots(&self) -> ([u8; 32], [u8; 32]) {
        (self.cluster.catalog.tree().root(), self.cluster.roster.tree().root())
    }
}
