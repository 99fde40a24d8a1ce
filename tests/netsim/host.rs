//! A simulated machine: its persistent state and, while it runs, its node process.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use narun_core::capacity::{Capacity, CgroupLayout};
use narun_core::ids::{NodeKey, NodeName};
use narun_core::layout::Layout;
use narun_core::platform::Platform;
use narun_core::proxy::{ProxyFacts, ProxySettings};
use narun_crdt::admission::{Founding, Welcome};
use narun_crdt::trust::Gone;
use narun_engine::{Engine, EngineConfig, Stored, first_rows, next_boot};
use narun_ledger::raft::Ledger;
use narun_ledger::raft::store::Store;
use narun_node::handle::{COMMANDS_MAX, NodeHandle};
use narun_node::ledger_shell::Questions;
use narun_node::runtime::{self, Channels, INPUTS_MAX};
use narun_node::shells::DiskError;

use crate::agreement::{LedgerSite, Process, SimAgreement};
use crate::authority::{Authority, SimCertificates};
use crate::binaries::{Binaries, SimUpgrades};
use crate::blobs::{Shelf, Shelves, SimBlobs};
use crate::buckets::Buckets;
use crate::clock::SimClock;
use crate::disk::{Platter, SimDisk};
use crate::files::SimFiles;
use crate::ledger_disk::LedgerDisk;
use crate::network::{Death, Fabric, SimNetwork};
use crate::node_process::{End, NodeProcess};
use crate::outbox::Outbox;
use crate::processes::{Keeper, SimProcesses};
use crate::proxies::SimProxies;
use crate::random;
use crate::signatures::SimSignatures;
use crate::stamps::Stamps;
use crate::trace::Trace;

/// Snapshot intervals in ledger entries, chosen by the seed: the binary's value, and values small enough for a short
/// world to take snapshots.
const SNAPSHOTS_EVERY: [u64; 3] = [4_096, 256, 64];

pub(crate) struct Host {
    /// The name of both the host and its node.
    pub(crate) name: NodeName,
    pub(crate) key: NodeKey,
    pub(crate) clock: SimClock,
    pub(crate) platter: Arc<Mutex<Platter>>,
    /// `None` in a world without a ledger.
    pub(crate) ledger_disk: Option<LedgerDisk>,
    pub(crate) keeper: Keeper,
    pub(crate) shelf: Shelf,
    /// The targets of notifications, as this host reaches them.
    pub(crate) receiver: crate::notifications::Receiver,
    pub(crate) binaries: Binaries,
    /// Whether the node is started with ingress.
    pub(crate) has_ingress: bool,
    /// Whether a firewall drops the packets to the proxy's tunnel port.
    pub(crate) is_tunnel_closed: bool,
    /// How much longer than usual it takes to unpack a snapshot.
    pub(crate) staging_delay: Arc<Mutex<Duration>>,
    /// A backup of the data directory, and whether the disk was ever restored.
    pub(crate) backup: Option<Picture>,
    pub(crate) was_put_back: bool,
    /// The node process, while it runs.
    pub(crate) running: Option<Running>,
    /// The number of times the node was started.
    pub(crate) boots: u32,
    /// Set once the node has exited because it lost its membership.
    pub(crate) gone: Option<Gone>,
    layout: Layout,
    seed: u64,
    fabric: Fabric,
    pub(crate) buckets: Buckets,
    authority: Authority,
    trace: Trace,
}

/// A snapshot of a host's disk.
pub(crate) struct Picture {
    rows: Stored,
    ledger: Option<LedgerDisk>,
}

/// The scope of a restore from a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rollback {
    /// Only the data directory, which the node can detect.
    OfDirectory,
    /// The whole disk, which leaves no evidence.
    OfMachine,
}

/// A running node process.
pub(crate) struct Running {
    /// Pauses and stops the process.
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) handle: NodeHandle,
    pub(crate) ledger: Option<Ledger>,
    task: JoinHandle<(End, Option<Process>)>,
}

/// What all hosts of a world share.
pub(crate) struct Shared {
    pub(crate) seed: u64,
    pub(crate) has_ledger: bool,
    pub(crate) fabric: Fabric,
    pub(crate) shelves: Shelves,
    pub(crate) buckets: Buckets,
    pub(crate) authority: Authority,
    /// The evidence that attempts leave.
    pub(crate) stamps: Stamps,
    pub(crate) trace: Trace,
}

impl Host {
    /// Creates a machine that has never started, with its wall clock off by `skew_ms`.
    pub(crate) fn new(name: &str, skew_ms: i64, shared: &Shared) -> Self {
        let Shared { seed, has_ledger, fabric, shelves, buckets, authority, stamps, trace } = shared;
        let key = key_of(name);
        let layout = Layout::new(format!("/{name}"));
        let clock = SimClock::new(name, skew_ms);
        let shelf = Shelf::new(name, key, layout.clone(), fabric.clone(), shelves, trace.clone());
        let stream = |what: &str| random::stream(*seed, &format!("{what} of {name}"));
        let keeper = Keeper::new(name, clock.clone(), shelf.clone(), stream("keeper"), stamps.clone(), trace.clone());
        authority.add_proxies(keeper.proxies());
        Self {
            name: NodeName::new(name).expect("hosts have good names"),
            key,
            clock,
            platter: Platter::new(stream("disk")),
            ledger_disk: has_ledger.then(LedgerDisk::default),
            keeper,
            shelf,
            binaries: Binaries::default(),
            has_ingress: false,
            is_tunnel_closed: false,
            staging_delay: Arc::default(),
            backup: None,
            was_put_back: false,
            buckets: buckets.clone(),
            authority: authority.clone(),
            receiver: Default::default(),
            running: None,
            boots: 0,
            gone: None,
            layout,
            seed: *seed,
            fabric: fabric.clone(),
            trace: trace.clone(),
        }
    }

    /// The node's advertised addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        vec![self.fabric.address(&self.key)]
    }

    /// Whether its node belongs to a cluster.
    pub(crate) fn belongs(&self) -> bool {
        let platter = self.platter();
        let rows = platter.stored();
        !rows.is_empty() && EngineConfig::read_gone(rows).expect("a disk loses batches and damages none").is_none()
    }

    /// Stores the node's cluster membership, as the binary does before a node's first start.
    pub(crate) fn belong(&self, founding: &Founding, welcome: Option<&Welcome>) {
        self.platter().install(first_rows(founding, welcome));
    }

    /// Takes a snapshot of the durable state.
    pub(crate) fn picture(&self) -> Picture {
        Picture { rows: self.platter().rows(), ledger: self.ledger_disk.as_ref().map(LedgerDisk::copy) }
    }

    /// Restores the disk from a snapshot. The node must not be running.
    pub(crate) fn put_back(&mut self, picture: &Picture, how: Rollback) {
        assert!(self.running.is_none(), "{} runs", self.name);
        self.trace.record(self.name.as_str(), &format!("goes back: {how:?}"), &[]);
        self.was_put_back = true;
        self.platter().put_back(picture.rows.clone());
        self.ledger_disk = picture.ledger.as_ref().map(LedgerDisk::copy);
        if let Some(disk) = self.ledger_disk.as_ref().filter(|_| how == Rollback::OfDirectory) {
            // The binary does this when it detects that its files are copies.
            let store = Store::open_on(disk.open(NodeProcess::new()), Path::new("ledger.redb"));
            store
                .and_then(|mut store| store.rolled_back())
                .expect("a disk loses what was not synced and damages nothing");
        }
    }

    /// Starts the node process from the disk's contents.
    pub(crate) async fn start(&mut self) {
        // The future holds an engine, and an unoptimized scenario has one copy on its stack for each call.
        Box::pin(self.start_process()).await;
    }

    async fn start_process(&mut self) {
        assert!(self.running.is_none(), "{} runs already", self.name);
        self.boots += 1;
        self.trace.record(self.name.as_str(), &format!("start {}", self.boots), &[]);
        let (engine, founds) = self.engine();
        let life = NodeProcess::new();
        let (inputs, from_shells) = mpsc::channel(INPUTS_MAX);
        let (commands, from_people) = mpsc::channel(COMMANDS_MAX);
        let (view, shown) = watch::channel(engine.view());
        let (host, trace) = (self.name.to_string(), self.trace.clone());
        let mut process = match self.site(&life) {
            Some(site) => Some(Process::start(site, founds, inputs.clone()).await),
            None => None,
        };
        let ledger = process.as_ref().map(Process::ledger);
        let agreement = match &ledger {
            None => SimAgreement::None,
            Some(ledger) => SimAgreement::Ledger {
                questions: Questions::new(ledger.clone(), inputs.clone()),
                life: life.clone(),
                host: host.clone(),
                trace: trace.clone(),
            },
        };
        let world = runtime::World {
            network: SimNetwork {
                fabric: self.fabric.clone(),
                key: self.key,
                life: life.clone(),
                host: host.clone(),
                trace: trace.clone(),
            },
            disk: SimDisk { platter: self.platter.clone(), life: life.clone(), host, trace },
            processes: SimProcesses { keeper: self.keeper.clone(), life: life.clone() },
            proxies: SimProxies::new(self.keeper.proxies(), life.clone(), Outbox::new(inputs.clone())),
            blobs: SimBlobs { shelf: self.shelf.clone(), life: life.clone() },
            files: SimFiles { outbox: Outbox::new(inputs.clone()), keeper: self.keeper.clone() },
            ledger: agreement,
            upgrades: Box::new(SimUpgrades {
                binaries: self.binaries.clone(),
                life: life.clone(),
                outbox: Outbox::new(inputs.clone()),
            }),
            certificates: Box::new(SimCertificates {
                authority: self.authority.clone(),
                host: self.name.to_string(),
                clock: self.clock.clone(),
                life: life.clone(),
                outbox: Outbox::new(inputs.clone()),
            }),
            backups: Box::new(crate::backups::SimBackups {
                buckets: self.buckets.clone(),
                life: life.clone(),
                outbox: Outbox::new(inputs.clone()),
            }),
            staging: Box::new(crate::staging::SimStaging {
                shelf: self.shelf.clone(),
                keeper: self.keeper.clone(),
                buckets: self.buckets.clone(),
                outbox: Outbox::new(inputs.clone()),
                stream: random::stream(self.seed, &format!("staging {} {}", self.name, self.boots)),
                delay: self.staging_delay.clone(),
            }),
            notifier: Box::new(self.receiver.notifier(life.clone(), Outbox::new(inputs.clone()))),
            snapshots: Box::new(crate::snapshots::SimSnapshots {
                keeper: self.keeper.clone(),
                buckets: self.buckets.clone(),
                shelf: self.shelf.clone(),
                life: life.clone(),
                outbox: Outbox::new(inputs.clone()),
                stream: random::stream(self.seed, &format!("snapshots {} {}", self.name, self.boots)),
                open: BTreeMap::new(),
            }),
            clock: self.clock.clone(),
        };
        let handle = NodeHandle::new(commands, shown);
        self.fabric.attach(self.key, inputs.clone(), handle.clone(), life.clone());
        if let Some(ledger) = &ledger {
            self.fabric.attach_ledger(self.key, ledger.clone());
        }
        self.keeper.attach(inputs.clone());
        self.shelf.attach(inputs);
        let node = runtime::run(engine, world, Channels { inputs: from_shells, commands: from_people, view });
        let task = tokio::spawn({
            let life = life.clone();
            async move {
                let end = match &mut process {
                    None => life.live(node).await,
                    Some(process) => life.live(or_stopped(node, process)).await,
                };
                (end, process)
            }
        });
        self.running = Some(Running { life, handle, ledger, task });
    }

    /// Restores an engine from the disk. Also returns whether the node is the founder.
    pub(crate) fn engine(&mut self) -> (Engine, bool) {
        let mut rows = self.platter().rows();
        let boot = next_boot(&mut rows, self.clock.read().wall).expect("a disk loses batches and damages none");
        self.platter().install(boot);
        let cluster = EngineConfig::read_cluster(&rows).expect("a disk loses batches and damages none");
        let (founding, welcome) = cluster.expect("a node is started once it has a cluster");
        let founds = founding.founder == self.key;
        let config = EngineConfig {
            signatures: Arc::new(SimSignatures(self.key)),
            founding,
            welcome,
            name: self.name.clone(),
            addresses: self.addresses(),
            platform: Platform::new("linux", "amd64"),
            labels: BTreeMap::new(),
            capacity: capacity(),
            host_zones: None,
            data_dir: self.layout.root().to_owned(),
            recipient: format!("age1{}", self.name),
            user: "narun".to_owned(),
            slots: 4,
            store_max: None,
            http: None,
            proxy: self.proxy_settings(),
            members_max: usize::MAX,
            refuses_root: false,
            token_users: Default::default(),
            omits_watchdog_pid: false,
        };
        let seed = rand::Rng::next_u64(&mut random::stream(self.seed, &format!("engine {} {}", self.name, self.boots)));
        let mut engine =
            Engine::restore(&rows, config, seed, self.clock.read()).expect("a disk loses batches and damages none");
        let (version, boot) = self.binaries.boot();
        engine.booted(&version, boot);
        (engine, founds)
    }

    fn proxy_settings(&self) -> ProxySettings {
        let [http, https] = [80, 443].map(|port| self.has_ingress.then(|| ([0, 0, 0, 0], port).into()));
        let facts = ProxyFacts { key: self.key.0, tunnel_port: 7472, http, https };
        ProxySettings { facts, ..ProxySettings::default() }
    }

    /// The environment for this process's ledger.
    fn site(&self, life: &Arc<NodeProcess>) -> Option<LedgerSite> {
        let disk = self.ledger_disk.clone()?;
        Some(LedgerSite {
            key: self.key,
            host: self.name.to_string(),
            life: life.clone(),
            clock: self.clock.clone(),
            disk,
            platter: self.platter.clone(),
            fabric: self.fabric.clone(),
            stream: random::stream(self.seed, &format!("ledger {} {}", self.name, self.boots)),
            snapshot_every: SNAPSHOTS_EVERY[self.seed as usize % SNAPSHOTS_EVERY.len()],
            trace: self.trace.clone(),
        })
    }

    /// Kills the node process, if it is running, or the whole machine.
    pub(crate) async fn end(&mut self, death: Death) {
        let Some(running) = self.running.take() else {
            if death == Death::Host {
                self.power_off();
            }
            return;
        };
        self.trace.record(self.name.as_str(), &format!("end {death:?}"), &[]);
        running.life.end();
        self.fabric.detach(self.key, death);
        self.platter().crash(running.life.fuse());
        self.crash_ledger(death);
        match death {
            Death::Process => self.keeper.detach(),
            Death::Host => self.power_off(),
        }
        end_of(running, &self.name).await;
    }

    fn crash_ledger(&self, death: Death) {
        if let Some(disk) = &self.ledger_disk {
            disk.crash(death == Death::Process || self.boots.is_multiple_of(2));
        }
    }

    /// If the process has exited by itself, cleans up and returns how it exited.
    pub(crate) async fn ended(&mut self) -> Option<End> {
        let running = self.running.take_if(|running| running.task.is_finished())?;
        running.life.end();
        self.fabric.detach(self.key, Death::Process);
        self.platter().crash(running.life.fuse());
        self.crash_ledger(Death::Process);
        self.keeper.detach();
        let end = end_of(running, &self.name).await;
        if let End::Returned(Ok(Some(gone))) = &end {
            // Like the binary, stop the instances, because they belonged to the cluster.
            self.keeper.die(false);
            self.gone = Some(gone.clone());
        }
        self.trace.record(self.name.as_str(), &format!("ended: {end:?}"), &[]);
        Some(end)
    }

    pub(crate) fn platter(&self) -> std::sync::MutexGuard<'_, Platter> {
        self.platter.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn power_off(&self) {
        self.keeper.die(false);
        self.clock.reboot();
    }
}

/// The capacity of every machine.
fn capacity() -> Capacity {
    Capacity {
        cores: 4,
        memory_bytes: 8 << 30,
        kernel: "6.12.0".to_owned(),
        landlock_abi: 6,
        cgroup: CgroupLayout::V2,
        cgroup_controllers: vec!["cpu".to_owned(), "memory".to_owned()],
        is_root: true,
        no_images: None,
    }
}

/// The node key for a host name.
pub(crate) fn key_of(name: &str) -> NodeKey {
    NodeKey(*blake3::hash(name.as_bytes()).as_bytes())
}

/// Runs a node until it exits or its ledger stops.
async fn or_stopped(
    node: impl Future<Output = Result<Option<Gone>, DiskError>>,
    process: &mut Process,
) -> Result<Option<Gone>, DiskError> {
    tokio::select! {
        biased;
        ended = node => ended,
        stopped = process.ended() => Err(DiskError(stopped.to_string())),
    }
}

/// Waits for a process to exit, and propagates its panic.
async fn end_of(running: Running, name: &NodeName) -> End {
    let Running { task, ledger, .. } = running;
    drop(ledger);
    match task.await {
        Ok((end, process)) => {
            if let Some(process) = process {
                process.bury().await;
            }
            end
        }
        Err(error) => match error.try_into_panic() {
            Ok(panic) => {
                eprintln!("the node of {name} panicked");
                std::panic::resume_unwind(panic)
            }
            Err(error) => panic!("the task of {name} was cancelled by nobody: {error}"),
        },
    }
}
