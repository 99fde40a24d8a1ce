//! Restores an engine from the disk. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use narun_core::ids::NodeKey;
use narun_core::time::{Now, Wall};
use narun_core::version::Version;
use narun_crdt::admission::{Founding, Signed, Welcome};
use narun_crdt::catalog::{Catalog, DocKey, RowError};
use narun_crdt::roster::{Facts, Record, Roster, Subject, Taken, parse_record_key, record_key};
use narun_crdt::secret::Reader;
use narun_crdt::trust::{Gone, Trust};
use narun_gossip_core::dissemination::Dissemination;
use narun_gossip_core::membership::Membership;
use narun_gossip_core::sync::Rounds;

use crate::access::tokens::Tokens;
use crate::blobs::copies::Copies;
use crate::blobs::demand::Demand;
use crate::catalog::acks::Acks;
use crate::catalog::housekeeping::Housekeeping;
use crate::cluster::absence::Absence;
use crate::cluster::addresses::ReachedAddresses;
use crate::cluster::node_settings::NodeSettingsTable;
use crate::cluster::reports::Reports;
use crate::cluster::tickets::Tickets;
use crate::cluster::trust::{GONE, TrustState, gone_row};
use crate::cluster::{BOOT_GRACE, Nodes};
use crate::components::Components;
use crate::effect::{Change, Table};
use crate::files::Files;
use crate::input::HostState;
use crate::instances::Instances;
use crate::readmodel::ReadModel;
use crate::runs::Runs;
use crate::runs::leases::Leases;
use crate::secrets::Secrets;
use crate::services::Services;
use crate::services::programs::Programs;
use crate::settle::HEARS_FIRST;
use crate::upgrades::Upgrades;
use crate::upgrades::task::Boot;
use crate::view::Me;
use crate::workflows::documents::Workflows;
use crate::{ClusterState, Dirty, Engine, EngineConfig};

/// All rows of all tables, as read from the disk.
pub type Stored = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// The row that holds the node's boot counter.
pub(crate) const BOOT: &[u8] = b"boot";

/// The row that holds the previous boot counter.
const BOOT_BEFORE: &[u8] = b"boot_before";

/// The row that counts the node's starts, for display.
const STARTS: &[u8] = b"starts";

/// The row that holds the founding record.
const FOUNDING: &[u8] = b"founding";

/// The row that holds the join server's response.
const WELCOME: &[u8] = b"welcome";

/// The database is corrupt or incomplete.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A row cannot be read.
    #[error("the row `{0}` is corrupt")]
    Damaged(&'static str),
    /// A document cannot be read.
    #[error(transparent)]
    Document(#[from] RowError),
}

/// Advances the node's boot counter. The changes must be durable before the engine sends anything, because stamps,
/// sessions and Automerge actors contain the counter.
///
/// The counter is the time in seconds, and greater than the previous one: a rolled-back disk has forgotten some boots,
/// whose counters must not be reused. If the clock was set back as well, what members know about this node corrects the
/// counter (`Engine::live_on_above`).
pub fn next_boot(stored: &mut Stored, now: Wall) -> Result<Vec<Change>, RestoreError> {
    let before = number(stored, BOOT, "boot")?.unwrap_or(0);
    let starts = number(stored, STARTS, "starts")?.unwrap_or(before) + 1;
    let boot = (before + 1).max(now.0 / 1_000);
    let rows = [(BOOT, boot), (BOOT_BEFORE, before), (STARTS, starts)];
    let row = |(key, number): (&[u8], u64)| {
        let row = number.to_be_bytes().to_vec();
        stored.insert((Table::Meta, key.to_vec()), row.clone());
        Change { table: Table::Meta, key: key.to_vec(), value: Some(row) }
    };
    Ok(rows.map(row).into())
}

fn number(stored: &Stored, key: &[u8], name: &'static str) -> Result<Option<u64>, RestoreError> {
    let row = stored.get(&(Table::Meta, key.to_vec()));
    let number = |row: &Vec<u8>| row.as_slice().try_into().map(u64::from_be_bytes);
    row.map(number).transpose().map_err(|_| RestoreError::Damaged(name))
}

/// The first rows of a new node's database. `welcome` is `None` for the founder.
pub fn first_rows(founding: &Founding, welcome: Option<&Welcome>) -> Vec<Change> {
    let row = |key: &[u8], value| Change { table: Table::Meta, key: key.to_vec(), value: Some(value) };
    let mut rows = vec![row(FOUNDING, minicbor::to_vec(founding).expect("encoding into memory cannot fail"))];
    if let Some(welcome) = welcome {
        rows.push(row(WELCOME, minicbor::to_vec(welcome).expect("encoding into memory cannot fail")));
    }
    rows
}

impl EngineConfig {
    /// Why the node of this database is no longer a member, if so. Such a node must not be started.
    pub fn read_gone(stored: &Stored) -> Result<Option<Gone>, RestoreError> {
        let row = stored.get(&(Table::Meta, GONE.to_vec()));
        row.map(|row| gone_row(row).ok_or(RestoreError::Damaged("gone"))).transpose()
    }

    /// The cluster that a database belongs to, or `None` if it has none yet.
    pub fn read_cluster(stored: &Stored) -> Result<Option<(Founding, Option<Welcome>)>, RestoreError> {
        let Some(row) = stored.get(&(Table::Meta, FOUNDING.to_vec())) else { return Ok(None) };
        let founding = minicbor::decode(row).map_err(|_| RestoreError::Damaged("founding"))?;
        let welcome = match stored.get(&(Table::Meta, WELCOME.to_vec())) {
            Some(row) => Some(minicbor::decode(row).map_err(|_| RestoreError::Damaged("welcome"))?),
            None => None,
        };
        Ok(Some((founding, welcome)))
    }

    /// The documents of a database that are not deleted.
    pub fn read_documents(stored: &Stored) -> Result<Vec<DocKey>, RestoreError> {
        let mut catalog = Catalog::default();
        for ((_, key), row) in stored.iter().filter(|((table, _), _)| *table == Table::Catalog) {
            catalog.restore(key, row)?;
        }
        let live = catalog.iter().filter(|(_, entry)| entry.content().deleted_at.is_none());
        Ok(live.map(|(key, _)| key.clone()).collect())
    }

    /// The addresses that the node `me` last reported, or none if it never did.
    pub fn read_addresses(stored: &Stored, me: &NodeKey) -> Vec<String> {
        let row = stored.get(&(Table::Roster, record_key(me, &Subject::facts())));
        let signed = row.and_then(|row| minicbor::decode::<Signed>(row).ok());
        let record = signed.and_then(|signed| minicbor::decode::<Record>(&signed.body).ok());
        let facts = record.and_then(|record| minicbor::decode::<Facts>(&record.content).ok());
        facts.map(|facts| facts.addresses).unwrap_or_default()
    }
}

impl Engine {
    /// Restores an engine from the stored rows, with the boot counter from [`next_boot`]. `seed` is the source of all
    /// its randomness.
    pub fn restore(stored: &Stored, config: EngineConfig, seed: u64, now: Now) -> Result<Engine, RestoreError> {
        let boot = number(stored, BOOT, "boot")?.ok_or(RestoreError::Damaged("boot"))?;
        let boot_before = number(stored, BOOT_BEFORE, "boot_before")?.unwrap_or(0);
        let starts = number(stored, STARTS, "starts")?.unwrap_or(boot);
        let me = config.signatures.key();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let membership = Membership::new(me, boot, rng.random());
        let view_of_me =
            Me { key: me, name: Some(config.name.clone()), cluster: config.founding.cluster(), boot: starts };
        let has_just_joined = config.welcome.is_some() && starts == 1;
        let welcomed = config.welcome.iter().flat_map(|welcome| &welcome.members);
        let welcomed = welcomed.map(|peer| (peer.key, peer.addresses.clone())).collect();
        let cluster = ClusterState {
            me,
            boot,
            now,
            started_at: now.wall,
            catalog: Catalog::default(),
            roster: Roster::default(),
            caught_up: false,
            is_ending: false,
            requester: None,
            requesting_team: None,
            host: HostState::default(),
            nodes: Nodes::new(me, now),
            trust_state: TrustState::new(Trust::new(&config.founding), now.mono),
            reports: Reports::default(),
            services: Services::default(),
            apps: Default::default(),
            files: Files::default(),
            secrets: Secrets::new(Reader::new(me, &config.recipient)),
            node_settings: NodeSettingsTable::default(),
            settings: crate::settings::RunSettings::new(&config),
            drains: BTreeMap::new(),
            assignments: BTreeMap::new(),
            demand: Demand::default(),
            copies: Copies::default(),
            programs: Programs::default(),
            instances: Instances::default(),
            traffic: Default::default(),
            leases: Leases::default(),
            runs: Runs::new(me, boot, now.mono),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            placer: Default::default(),
            tokens: Tokens::default(),
            token_rules: Default::default(),
            workflows: Workflows::default(),
            shutdown_drain: Default::default(),
            node_drain: Default::default(),
            ingress_exit: None,
            volumes: Default::default(),
            renames: Default::default(),
            names: Default::default(),
            peers: Default::default(),
            certificates: Default::default(),
            states: Default::default(),
            targets: Default::default(),
            snapshots: Default::default(),
            transfers: Default::default(),
            upgrades: Default::default(),
            proxy: Default::default(),
            departures: Default::default(),
            pre_deploys: Default::default(),
            healthy_starts: Default::default(),
            read_model: ReadModel::new(Arc::new(view_of_me)),
            config,
        };
        let mut engine = Engine {
            cluster,
            components: Components::restored(stored),
            boot_before,
            rng,
            stamped: 0,
            membership,
            dissemination: Dissemination::new(me),
            rounds: Rounds::new(now.mono),
            hears_first: Some(now.mono + HEARS_FIRST),
            awaits_catalog: has_just_joined.then(|| now.mono + BOOT_GRACE),
            availabilities: Vec::new(),
            welcomed,
            reached_addresses: ReachedAddresses::default(),
            overfull: None,
            reports_overfull: false,
            cleanups: Vec::new(),
            holdings_in_parts: false,
            calls: Default::default(),
            deadlines: BTreeMap::new(),
            tickets: Tickets::default(),
            acks: Acks::default(),
            housekeeping: Housekeeping::new(now.mono),
            absence: Absence::default(),
            refused: BTreeMap::new(),
            dirty: Dirty { cluster: true, copies: true, view: true, ..Dirty::default() },
            overlooked: 0,
        };
        engine.read_rows(stored)?;
        Ok(engine)
    }

    /// Tells a restored engine which version it is, and how its process came to run it.
    pub fn booted(&mut self, version: &Version, boot: Boot) {
        self.cluster.version = version.to_string();
        self.components.upgrades = Upgrades::new(boot, self.cluster.now.mono);
        self.read_document(&DocKey::upgrade());
    }

    fn read_rows(&mut self, stored: &Stored) -> Result<(), RestoreError> {
        for ((table, key), row) in stored {
            match table {
                Table::Meta => {
                    self.reached_addresses.restore(key, row);
                    self.cluster.instances.interrupted.restore(key, row);
                    self.components.leftovers.restore(key, row);
                    self.cluster.config.token_users.restore(key);
                }
                Table::Catalog => self.cluster.catalog.restore(key, row)?,
                Table::Forgotten => self.cluster.catalog.restore_forgotten(key, row),
                Table::Roster => self.restore_record(key, row),
                Table::Tickets => self.tickets.restore(key, row),
            }
        }
        let mut keys: Vec<DocKey> = self.cluster.catalog.iter().map(|(key, _)| key.clone()).collect();
        keys.sort_by(|a, b| a.kind().cmp(&b.kind()));
        keys.iter().for_each(|key| self.read_document(key));
        self.components.snapshots.restore(&self.cluster);
        // Recheck the reports from this node's previous boot, which may be stale.
        let mine = self.cluster.roster.subjects().filter(|(node, _)| **node == self.cluster.me);
        self.dirty.services.extend(
            mine.filter_map(|(_, subject)| Subject::as_service(subject).or(subject.as_failure())).collect::<Vec<_>>(),
        );
        self.read_welcome();
        keys.iter().filter(|key| key.kind().is_statement()).for_each(|key| self.read_statements(key));
        self.refresh_restored();
        self.absence.look_back_at_last_boot(&self.cluster);
        Ok(())
    }

    /// An unreadable roster record is skipped; anti-entropy brings it back.
    fn restore_record(&mut self, key: &[u8], row: &[u8]) {
        let Some((node, _)) = parse_record_key(key) else { return };
        let Ok(signed) = minicbor::decode::<Signed>(row) else { return };
        if let Taken::New(record) = self.cluster.roster.take(&*self.cluster.config.signatures, &signed)
            && record.node == node
        {
            self.cluster.reports.take(&record);
            self.cluster.snapshots.take(&record);
            self.cluster.upgrades.take(&record);
        }
    }
}
