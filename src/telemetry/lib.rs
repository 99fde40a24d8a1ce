//! Exports logs, metrics and traces by OTLP, as protobuf over HTTP. Wiring.
//!
//! `logs` and `traces` turn what is new since their stored positions into requests of the messages in `proto`. They put
//! each request in an `outbox` on disk, and only then move the position. The outbox delivers its requests in order to
//! the `receiver`, so an outage loses nothing, and a crash repeats at most the last request. `metrics` are cumulative,
//! and are sent without an outbox.
//!
//! A signal that is not exported has no task, no memory and no files.

mod proto;

mod logs;
mod metrics;
mod traces;

mod outbox;
mod receiver;
mod split;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use narun_client::wire::events::Event;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::layout::Layout;
use narun_core::time::Wall;
use narun_engine::settings::otlp::{Signal, exports};
use narun_engine::view::View;
use narun_ledger::job::Job;
use narun_ledger::question::{Answer, Question};
use narun_node::host_watch::{ProblemSlot, Problems};
use narun_secrets::vault::Vault;
use narun_sys::blocking;
use narun_sys::cause::why;
use narun_sys::clock::now;

use outbox::Outbox;
use receiver::Receiver;

/// How far back an export starts. A program may start on this node before the node has heard of the new setting.
const START_MARGIN_MS: u64 = 10_000;

/// The pause after a failure of this node's disk.
const DISK_RETRY_AFTER: Duration = Duration::from_secs(5);

/// What the API knows, with all rights.
pub trait Sources: Send + Sync + 'static {
    /// This node's metrics in the OpenMetrics text format.
    fn metrics(&self) -> BoxFuture<'_, String>;
    fn ledger_leader(&self) -> Option<NodeKey>;
    fn ask_ledger(&self, question: Question) -> BoxFuture<'_, Answer>;
    /// The name in a job's specification.
    fn name_of(&self, job: &Job) -> Option<ServiceName>;
    /// Follows the events of revisions from the time `since`, after the event with the ID `after`.
    fn revision_events(&self, after: Option<&str>, since: Wall) -> BoxStream<'static, Event>;
}

/// What all signals use.
#[derive(Clone)]
pub struct Exporter {
    pub views: watch::Receiver<Arc<View>>,
    pub layout: Layout,
    pub vault: Arc<Vault>,
    pub problems: Problems,
    pub sources: Arc<dyn Sources>,
}

/// The export of a signal that has an outbox.
struct Export {
    exporter: Exporter,
    signal: Signal,
    /// Holds the outbox and the positions.
    dir: PathBuf,
    /// When the export was turned on. Nothing older is exported.
    since: Wall,
    outbox: Outbox,
}

impl Exporter {
    /// Follows the settings until the node stops. The node must have published its first view.
    pub async fn run(self) {
        let (mut views, mut tasks) = (self.views.clone(), JoinSet::new());
        let mut running: BTreeMap<Signal, AbortHandle> = BTreeMap::new();
        loop {
            let settings = views.borrow_and_update().settings.clone();
            for signal in Signal::ALL {
                if exports(&settings.own, signal) {
                    running.entry(signal).or_insert_with(|| tasks.spawn(self.clone().export(signal)));
                    continue;
                }
                running.remove(&signal).iter().for_each(AbortHandle::abort);
                let dir = self.dir(signal);
                // The directory rarely exists.
                drop(blocking(move || fs::remove_dir_all(dir)).await);
            }
            while tasks.try_join_next().is_some() {}
            if views.wait_for(|view| !Arc::ptr_eq(&view.settings, &settings)).await.is_err() {
                return;
            }
        }
    }

    async fn export(self, signal: Signal) {
        let receiver = Receiver::new(&self, signal);
        if signal == Signal::Metrics {
            return metrics::export(&self, receiver).await;
        }
        let problem = self.problems.slot();
        let (since, outbox) = loop {
            let dir = self.dir(signal);
            match blocking(move || Ok((start_time(&dir)?, Outbox::open(dir.join("outbox"))?))).await {
                Ok(opened) => break opened,
                Err(error) => disk_failed(&problem, signal, &error).await,
            }
        };
        drop(problem);
        let export = Arc::new(Export { dir: self.dir(signal), exporter: self, signal, since, outbox });
        let collect = async {
            match signal {
                Signal::Logs => logs::collect(&export).await,
                Signal::Traces | Signal::Metrics => traces::collect(&export).await,
            }
        };
        tokio::join!(collect, export.outbox.deliver(receiver));
    }

    fn dir(&self, signal: Signal) -> PathBuf {
        self.layout.telemetry().join(signal.word())
    }

    fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }
}

/// Reads the time at which the export in `dir` was turned on, or records that this is now.
fn start_time(dir: &Path) -> io::Result<Wall> {
    let path = dir.join("since");
    if let Some(since) = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) {
        return Ok(since);
    }
    let since = Wall(now().0.saturating_sub(START_MARGIN_MS));
    fs::create_dir_all(dir)?;
    fs::write(path, since.to_string()).map(|()| since)
}

/// Reports a failure of the disk, and pauses.
async fn disk_failed(problem: &ProblemSlot, signal: Signal, error: &io::Error) {
    let message = format!("cannot queue {} for OTLP: {}", signal.word(), why(error));
    problem.set(message, "check the disk of the data directory; narun keeps retrying".to_owned());
    tokio::time::sleep(DISK_RETRY_AFTER).await;
}
