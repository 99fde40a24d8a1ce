//! What a node knows about its cluster and about itself. Pure.
//!
//! Components get a shared reference to this state. Only the engine changes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_core::ids::{NodeKey, ServiceName};
use narun_core::time::{Now, Wall};
use narun_crdt::access::TokenRule;
use narun_crdt::admission::Peer;
use narun_crdt::catalog::{Catalog, DocKey};
use narun_crdt::document::Actor;
use narun_crdt::roster::Roster;

use crate::EngineConfig;
use crate::access::tokens::Tokens;
use crate::apps::Apps;
use crate::backups::TargetTable;
use crate::blobs::copies::Copies;
use crate::blobs::demand::Demand;
use crate::certificates::CertificateTable;
use crate::cluster::Nodes;
use crate::cluster::handover::OwnDepartures;
use crate::cluster::node_settings::NodeSettingsTable;
use crate::cluster::reports::Reports;
use crate::cluster::shutdown_drain::ShutdownDrain;
use crate::cluster::trust::TrustState;
use crate::files::Files;
use crate::input::HostState;
use crate::instances::Instances;
use crate::instances::drain::NodeDrain;
use crate::instances::supervisor::Predecessor;
use crate::out::Out;
use crate::readmodel::ReadModel;
use crate::runs::Runs;
use crate::runs::leases::Leases;
use crate::secrets::Secrets;
use crate::services::Services;
use crate::services::placement::{Assignment, Drain};
use crate::services::placer::Placer;
use crate::services::pre_deploy::PreDeploys;
use crate::services::programs::Programs;
use crate::settings::RunSettings;
use crate::snapshots::SnapshotTable;
use crate::states::StateTable;
use crate::traffic::Traffic;
use crate::traffic::ingress::IngressExit;
use crate::traffic::names::NameIndex;
use crate::traffic::proxy::ProxyHealth;
use crate::transfers::TransferTable;
use crate::upgrades::UpgradeTable;
use crate::view::View;
use crate::volumes::Volumes;
use crate::volumes::renames::Renames;
use crate::workflows::documents::Workflows;

pub(crate) struct ClusterState {
    // This process.
    pub(crate) config: EngineConfig,
    pub(crate) me: NodeKey,
    /// The version of narun that this node runs.
    pub(crate) version: String,
    /// The boot counter of this process.
    pub(crate) boot: u64,
    pub(crate) now: Now,
    pub(crate) started_at: Wall,
    /// False until a starting node has learned what happened while it was down. Until then it starts nothing that
    /// another node may have taken over.
    pub(crate) caught_up: bool,
    /// This node is shutting down with all its instances.
    pub(crate) is_ending: bool,
    /// The user whose request is being executed.
    pub(crate) requester: Option<String>,
    /// The team of the token whose request is being executed.
    pub(crate) requesting_team: Option<narun_crdt::revision::Team>,
    /// The health of this node's host.
    pub(crate) host: HostState,

    // The catalog, and the tables that `catalog::changes` derives from it.
    pub(crate) catalog: Catalog,
    pub(crate) trust_state: TrustState,
    pub(crate) node_settings: NodeSettingsTable,
    pub(crate) settings: RunSettings,
    pub(crate) services: Services,
    pub(crate) apps: Apps,
    pub(crate) files: Files,
    pub(crate) secrets: Secrets,
    pub(crate) workflows: Workflows,
    pub(crate) tokens: Tokens,
    pub(crate) token_rules: BTreeMap<ServiceName, TokenRule>,
    pub(crate) traffic: Traffic,
    pub(crate) names: NameIndex,
    pub(crate) certificates: CertificateTable,
    pub(crate) states: StateTable,
    pub(crate) targets: TargetTable,

    // The roster, and the tables that are derived from it or from both.
    pub(crate) roster: Roster,
    pub(crate) reports: Reports,
    /// The last start of each service that this process has seen work.
    pub(crate) healthy_starts: BTreeMap<ServiceName, Predecessor>,
    pub(crate) nodes: Nodes,
    pub(crate) peers: Vec<Arc<Peer>>,
    pub(crate) snapshots: SnapshotTable,
    pub(crate) transfers: TransferTable,
    pub(crate) upgrades: UpgradeTable,

    // Where things belong.
    /// The drain progress of each drained member.
    pub(crate) drains: BTreeMap<NodeKey, Drain>,
    pub(crate) assignments: BTreeMap<ServiceName, Vec<Assignment>>,
    pub(crate) placer: Placer,
    pub(crate) leases: Leases,
    pub(crate) demand: Demand,

    // What is on this node.
    pub(crate) instances: Instances,
    pub(crate) runs: Runs,
    pub(crate) pre_deploys: PreDeploys,
    pub(crate) copies: Copies,
    pub(crate) volumes: Volumes,
    pub(crate) renames: Renames,
    pub(crate) programs: Programs,
    pub(crate) shutdown_drain: ShutdownDrain,
    pub(crate) node_drain: NodeDrain,
    /// Set together with `node_drain`.
    pub(crate) ingress_exit: Option<IngressExit>,
    pub(crate) departures: OwnDepartures,
    /// The state of this node's proxy at the end of the last turn.
    pub(crate) proxy: ProxyHealth,
    pub(crate) read_model: ReadModel,
}

impl ClusterState {
    /// The view as of its last update.
    pub(crate) fn view(&self) -> Arc<View> {
        self.read_model.view()
    }

    /// Requests the deletion of a document. Returns whether it exists.
    pub(crate) fn delete_document(&self, key: &DocKey, out: &mut Out) -> bool {
        out.delete_document(key);
        self.catalog.get(key).is_some_and(|entry| entry.content().deleted_at.is_none())
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor { key: self.me, boot: self.boot }
    }
}
