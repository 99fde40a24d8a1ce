//! The node's end of the proxy's control sockets. Shell.
//!
//! One task per run of the proxy connects, sends the newest keys and table, and passes each status to the engine. It
//! reconnects until the engine reports that the run has exited, and reports a run that does not respond. Certificates
//! and passwords are decrypted only here.

use crate::usage::requests::{Hour, Minute, Totals};
use narun_core::ids::ServiceName;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};

use narun_core::backoff::doubled;
use narun_core::ids::RunId;
use narun_core::secret_value::SecretValue;
use narun_core::traffic::{FromProxy, Keys, MESSAGE_LEN_MAX, RouteStatistics, Table, ToProxy};
use narun_engine::certificates::ForProxy;
use narun_engine::effect::ProxyControl;
use narun_engine::input::Input;
use narun_secrets::vault::Vault;
use narun_sys::frames;

use crate::bundles;
use crate::certificate_keys::{Keyring, passwords};
use crate::shells::Proxies;

/// The first delay between connection attempts. A proxy listens a few milliseconds after its launch.
const AGAIN_AFTER: Duration = Duration::from_millis(5);

/// The longest delay between connection attempts.
const AGAIN_AFTER_MAX: Duration = Duration::from_millis(250);

/// How many requests for statistics may wait for one run: a few scrapers and users at once.
const REQUESTS_MAX: usize = 16;

/// How long a proxy may take to send its statistics. A caller rather gets none than waits for a hung proxy.
const STATISTICS_WITHIN: Duration = Duration::from_secs(2);

/// The interval between checks that a proxy responds, and how many must fail in a row. A count is not affected by a
/// pause of the whole host.
const CHECK_EVERY: Duration = Duration::from_secs(3);
const CHECKS_FAILED_MAX: u32 = 4;

type Reply = oneshot::Sender<Vec<RouteStatistics>>;

/// Reads the statistics of this node's proxy. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ProxyShell {
    /// The request queue of each run, oldest run first.
    runs: watch::Sender<Vec<(RunId, mpsc::Sender<Reply>)>>,
    hour: Arc<parking_lot::Mutex<Hour>>,
}

impl ProxyShell {
    /// The statistics of the newest run. Empty if no proxy is running or responds.
    pub async fn statistics(&self) -> Vec<RouteStatistics> {
        let Some((_, requests)) = self.runs.borrow().last().cloned() else { return Vec::new() };
        statistics(&requests).await.unwrap_or_default()
    }

    /// The requests for a service's routes, by minute. They are a few seconds old.
    pub(crate) fn last_hour(&self, service: &ServiceName) -> Vec<Minute> {
        self.hour.lock().of(service)
    }
}

/// `None` if the proxy does not respond in time.
async fn statistics(requests: &mpsc::Sender<Reply>) -> Option<Vec<RouteStatistics>> {
    let (reply, response) = oneshot::channel();
    let asked = async {
        requests.send(reply).await.ok()?;
        response.await.ok()
    };
    tokio::time::timeout(STATISTICS_WITHIN, asked).await.ok().flatten()
}

/// Counts the requests of a run, and reports if it has stopped responding. Proxies of all versions respond to a request
/// for statistics.
async fn watch_over(run: RunId, requests: mpsc::Sender<Reply>, inputs: mpsc::Sender<Input>, shell: ProxyShell) {
    let (mut failed, mut totals) = (0, Totals::default());
    let mut is_answered = async || {
        let report = statistics(&requests).await;
        report.map(|report| shell.hour.lock().count(narun_sys::clock::now().0 / 60_000, &mut totals, report)).is_some()
    };
    is_answered().await;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        failed = if is_answered().await { 0 } else { failed + 1 };
        if failed >= CHECKS_FAILED_MAX && inputs.send(Input::ProxySilent(run)).await.is_err() {
            return;
        }
    }
}

/// The connections to the runs of the proxy. They close when this value is dropped.
pub struct ProxyLinks {
    shell: ProxyShell,
    vault: Arc<Vault>,
    tunnel: SecretValue,
    inputs: mpsc::Sender<Input>,
    keys: watch::Sender<Option<Arc<ForProxy>>>,
    table: watch::Sender<Option<Arc<Table>>>,
    bundles: watch::Sender<bundles::Wanted>,
    tasks: JoinSet<()>,
    links: BTreeMap<RunId, (AbortHandle, PathBuf)>,
}

impl ProxyLinks {
    /// `tunnel` is the seed of the proxy's key.
    pub fn new(shell: ProxyShell, vault: Arc<Vault>, tunnel: SecretValue, inputs: mpsc::Sender<Input>) -> Self {
        let (keys, table, bundles) = Default::default();
        Self { shell, vault, tunnel, inputs, keys, table, bundles, tasks: JoinSet::new(), links: BTreeMap::new() }
    }
}

impl Proxies for ProxyLinks {
    fn control(&mut self, control: ProxyControl) {
        match control {
            ProxyControl::Connect(run, path) => {
                let (sender, requests) = mpsc::channel(REQUESTS_MAX);
                let watchdog = watch_over(run, sender.clone(), self.inputs.clone(), self.shell.clone());
                self.shell.runs.send_modify(|runs| runs.push((run, sender)));
                let (keys, table) = (self.keys.subscribe(), self.table.subscribe());
                let (vault, tunnel, inputs) = (self.vault.clone(), self.tunnel.clone(), self.inputs.clone());
                let link = Link { run, vault, tunnel, inputs, keys, table, requests };
                let kept = link.run(path.clone());
                let task = self.tasks.spawn(async move { _ = tokio::join!(kept, watchdog) });
                self.links.insert(run, (task, path));
            }
            ProxyControl::Disconnect(run) => {
                self.shell.runs.send_modify(|runs| runs.retain(|(known, _)| *known != run));
                while self.tasks.try_join_next().is_some() {}
                if let Some((task, path)) = self.links.remove(&run) {
                    task.abort();
                    // Only a proxy that was killed leaves its socket behind.
                    let _ = fs::remove_file(path);
                }
            }
            ProxyControl::Bundles(dir, wanted) => {
                if self.bundles.receiver_count() == 0 {
                    self.tasks.spawn(bundles::keep(self.bundles.subscribe()));
                }
                self.bundles.send_replace(Some((dir, wanted)));
            }
            ProxyControl::Keys(keys) => drop(self.keys.send_replace(Some(keys))),
            ProxyControl::Table(table) => drop(self.table.send_replace(Some(table))),
        }
    }
}

/// The connection to one run.
struct Link {
    run: RunId,
    vault: Arc<Vault>,
    tunnel: SecretValue,
    inputs: mpsc::Sender<Input>,
    keys: watch::Receiver<Option<Arc<ForProxy>>>,
    table: watch::Receiver<Option<Arc<Table>>>,
    requests: mpsc::Receiver<Reply>,
}

impl Link {
    async fn run(mut self, path: PathBuf) {
        let mut delay = AGAIN_AFTER;
        loop {
            if let Ok(stream) = connect(&path).await
                && let Err(error) = self.serve(stream).await
            {
                tracing::debug!(run = %self.run, %error, "disconnected from the proxy");
            }
            tokio::time::sleep(delay).await;
            delay = doubled(delay, 1, AGAIN_AFTER_MAX);
        }
    }

    async fn serve(&mut self, mut stream: UnixStream) -> io::Result<()> {
        stream.write_all(self.tunnel.expose()).await?;
        let (reader, writer) = stream.split();
        let (responses, responded) = mpsc::channel(REQUESTS_MAX);
        let (run, inputs) = (self.run, self.inputs.clone());
        tokio::select! {
            ended = receive(reader, run, inputs, responses) => ended,
            ended = self.send(writer, responded) => ended,
        }
    }

    async fn send(
        &mut self,
        mut writer: WriteHalf<'_>,
        mut responded: mpsc::Receiver<Vec<RouteStatistics>>,
    ) -> io::Result<()> {
        self.keys.mark_changed();
        self.table.mark_changed();
        let mut waiting: VecDeque<Reply> = VecDeque::new();
        let mut keyring = Keyring::default();
        loop {
            let message = tokio::select! {
                // A table may refer to certificates, so keys come first.
                biased;
                Ok(()) = self.keys.changed() => {
                    let Some(sealed) = self.keys.borrow_and_update().clone() else { continue };
                    let (vault, challenges) = (self.vault.clone(), sealed.challenges.clone());
                    let open = move || {
                        (keyring.open(&vault, &sealed.certificates), passwords(&vault, &sealed.passwords), keyring)
                    };
                    let (certificates, passwords);
                    (certificates, passwords, keyring) = tokio::task::spawn_blocking(open).await?;
                    let tunnel = Some(self.tunnel.clone());
                    ToProxy::Keys(Box::new(Keys { tunnel, certificates, challenges, passwords }))
                }
                Ok(()) = self.table.changed() => {
                    let Some(table) = self.table.borrow_and_update().clone() else { continue };
                    ToProxy::Table(Box::new(Table::clone(&table).veiled()))
                }
                Some(statistics) = responded.recv() => {
                    // The caller may have stopped waiting.
                    let _ = waiting.pop_front().map(|reply| reply.send(statistics));
                    continue;
                }
                Some(reply) = self.requests.recv(), if waiting.len() < REQUESTS_MAX => {
                    waiting.push_back(reply);
                    ToProxy::Statistics
                }
                else => return Ok(()),
            };
            // The bytes may hold private keys.
            let bytes = SecretValue::new(minicbor::to_vec(&message).expect("encoding into memory cannot fail"));
            frames::write(&mut writer, bytes.expose()).await?;
        }
    }
}

async fn receive(
    mut reader: ReadHalf<'_>,
    run: RunId,
    inputs: mpsc::Sender<Input>,
    responses: mpsc::Sender<Vec<RouteStatistics>>,
) -> io::Result<()> {
    loop {
        let bytes = frames::read(&mut reader, MESSAGE_LEN_MAX).await?;
        // Sending fails only when the node is stopping, or for statistics that nobody has requested.
        match minicbor::decode(&bytes) {
            Ok(FromProxy::Status(status)) => drop(inputs.send(Input::Proxy(run, status)).await),
            Ok(FromProxy::Statistics(statistics)) => drop(responses.try_send(statistics)),
            Err(error) => tracing::debug!(%run, %error, "skipped a message of the proxy"),
        }
    }
}

/// Connects without following a symbolic link, because the proxy controls the directory. Going through a file
/// descriptor also avoids the length limit of socket paths.
async fn connect(path: &Path) -> io::Result<UnixStream> {
    let socket = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)?;
    UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await
}
