//! A node's real ledger, including openraft, over the simulated network and disk. Worlds that need no consensus omit
//! the ledger, because it would dominate the cost of a small world.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use rand::{Rng, RngExt};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_engine::input::Input;
use narun_ledger::leader::Wants;
use narun_ledger::question::Question;
use narun_ledger::raft::network::{Broken, Channel, Wire};
use narun_ledger::raft::store::{Store, WriterTask};
use narun_ledger::raft::{self, Ledger, Settings, Stopped};
use narun_ledger::voters::Candidate;
use narun_node::ledger_shell::{Questions, watch};
use narun_node::shells::Agreement;

use crate::clock::SimClock;
use crate::disk::{Platter, Speed};
use crate::ledger_disk::LedgerDisk;
use crate::network::Fabric;
use crate::node_process::NodeProcess;
use crate::random::Stream;
use crate::trace::Trace;

/// A node process's handle to its ledger.
pub(crate) enum SimAgreement {
    /// There is no ledger, so requests get no response.
    None,
    Ledger {
        questions: Questions,
        life: Arc<NodeProcess>,
        /// The host name, for the trace.
        host: String,
        trace: Trace,
    },
}

impl Agreement for SimAgreement {
    fn ask(&mut self, id: u64, question: Question) {
        if let Self::Ledger { questions, life, host, trace } = self
            && life.acts()
        {
            let bytes = minicbor::to_vec(&question).expect("encoding into memory cannot fail");
            trace.record(host, &format!("asks {}", word(&question)), &bytes);
            questions.ask(id, question);
        }
    }

    fn wants(&mut self, wants: Arc<Wants>) {
        if let Self::Ledger { questions, life, host, trace } = self
            && life.acts()
        {
            let nodes: usize = wants.leases.values().map(|wanted| wanted.nodes.len()).sum();
            trace.record(host, &format!("wants {} leases on {nodes} nodes", wants.leases.len()), &[]);
            questions.wants(wants);
        }
    }

    fn members(&mut self, members: Arc<[Candidate]>) {
        if let Self::Ledger { questions, life, host, trace } = self
            && life.acts()
        {
            trace.record(host, &format!("candidates {}", members.len()), &[]);
            questions.members(members);
        }
    }

    fn rolled_back(&mut self) {
        if let Self::Ledger { questions, life, host, trace } = self
            && life.acts()
        {
            trace.record(host, "was set back", &[]);
            questions.rolled_back();
        }
    }
}

/// Names a request for the trace.
fn word(question: &Question) -> String {
    match question {
        Question::Survey(_) => "survey".to_owned(),
        Question::Propose(command) => {
            let text = format!("{command:?}");
            let end = text.find([' ', '(']).unwrap_or(text.len());
            text[..end].to_owned()
        }
        Question::Renew { .. } => "Renew".to_owned(),
        Question::History { .. } => "History".to_owned(),
        Question::Status => "Status".to_owned(),
        Question::Failed => "Failed".to_owned(),
        Question::Jobs(_) => "Tasks".to_owned(),
        Question::States(_) => "States".to_owned(),
        Question::Queues => "Queues".to_owned(),
        Question::Await { .. } => "Await".to_owned(),
        Question::Absent(_) => "Absent".to_owned(),
        Question::Happened { .. } => "Happened".to_owned(),
        Question::WorkflowRuns(_) => "Flows".to_owned(),
    }
}

/// The environment that a ledger runs in.
pub(crate) struct LedgerSite {
    pub(crate) key: NodeKey,
    /// The host name, for the trace.
    pub(crate) host: String,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) clock: SimClock,
    pub(crate) disk: LedgerDisk,
    /// The host's main disk, which determines the sync speed.
    pub(crate) platter: Arc<Mutex<Platter>>,
    pub(crate) fabric: Fabric,
    /// The ledger's only source of randomness.
    pub(crate) stream: Stream,
    /// The number of entries between snapshots.
    pub(crate) snapshot_every: u64,
    pub(crate) trace: Trace,
}

/// The running parts of a ledger in one node process.
pub(crate) struct Process {
    ledger: Ledger,
    running: raft::Running,
    writing: WriterTask,
    watching: JoinHandle<()>,
}

impl Process {
    /// Starts the ledger from the disk, as the binary does. The cluster's founder also initializes the ledger if
    /// necessary.
    pub(crate) async fn start(site: LedgerSite, founds: bool, inputs: mpsc::Sender<Input>) -> Self {
        let LedgerSite { key, host, life, clock, disk, platter, fabric, mut stream, snapshot_every, trace } = site;
        let store = Store::open_on(disk.open(life.clone()), Path::new("ledger.redb"))
            .expect("a disk loses what was not synced and damages nothing");
        let settings =
            Settings { snapshot_every, entries_kept: snapshot_every / 4, ..Settings::new(key, stream.next_u64()) };
        let pace = move || {
            let speed = platter.lock().unwrap_or_else(PoisonError::into_inner).speed();
            let (from, to) = match speed {
                Speed::Ordinary => (100, 3_000),
                Speed::Slow => (50_000, 1_500_000),
            };
            Duration::from_micros(stream.random_range(from..to))
        };
        let (log, machines, writing) = store.run_in_task(Box::new(pace));
        let wire = Arc::new(SimWire { fabric, key, life: life.clone(), host, trace });
        let clock = Arc::new(move || clock.read());
        let started = life.gated(Ledger::start(settings, (log, machines), wire, clock)).await;
        let (ledger, running) = started.expect("a ledger can be started on what its own disk holds");
        if founds {
            // The ledger is already initialized, except on the first start.
            let _ = life.gated(ledger.found()).await;
        }
        let watching = tokio::spawn(life.gated(watch(key, ledger.clone(), inputs)));
        Self { ledger, running, writing, watching }
    }

    pub(crate) fn ledger(&self) -> Ledger {
        self.ledger.clone()
    }

    /// Waits until the ledger stops.
    pub(crate) async fn ended(&mut self) -> Stopped {
        match self.running.ended().await {
            Err(stopped) => stopped,
            Ok(()) => Stopped("it ended without being told to".to_owned()),
        }
    }

    /// Cleans up after the process has exited. The ledger cannot affect the world at this point.
    pub(crate) async fn bury(self) {
        self.watching.abort();
        drop((self.ledger, self.writing));
        self.running.stop().await;
    }
}

/// The network endpoint of one node's ledger.
struct SimWire {
    fabric: Fabric,
    key: NodeKey,
    life: Arc<NodeProcess>,
    host: String,
    trace: Trace,
}

impl Wire for SimWire {
    fn ask(
        &self,
        to: NodeKey,
        channel: Channel,
        request: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, Broken>> {
        let (fabric, key, life) = (self.fabric.clone(), self.key, self.life.clone());
        let (host, trace) = (self.host.clone(), self.trace.clone());
        Box::pin(async move {
            life.open().await;
            if !life.acts() {
                return Err(Broken::Unreached("the process has ended".into()));
            }
            trace.record(&host, &format!("to {}: {channel:?}", fabric.name(&to)), &request);
            let answer = fabric.request(key, to, request).map_err(|_| Broken::Down("there is no connection".into()))?;
            match timeout(within, answer).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(_)) => Err(Broken::Lost("the connection broke".into())),
                Err(_) => Err(Broken::Lost(format!("nothing within {within:?}"))),
            }
        })
    }
}
