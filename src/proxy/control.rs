//! The control socket: applies what the node sends, and reports drained runs, challenges and statistics. Shell.
//!
//! Instances may run as the proxy's user, so the socket's mode is not enough: a connection must start with the seed of
//! the proxy's key, which only the node has. The proxy keeps its last table while no node is connected.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::secret_value::SecretValue;
use narun_core::traffic::{FromProxy, MESSAGE_LEN_MAX, Status, ToProxy};
use narun_identity::Identity;
use narun_sys::frames;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};

use crate::checks::Findings;
use crate::memory::{Kind, Memory};
use crate::shared::Shared;
use crate::statistics;
use crate::tls::Certificates;

/// The pause after a failed `accept`. Without a free file descriptor, an immediate retry would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The length of an Ed25519 seed.
const SEED_LEN: usize = 32;

/// How long a connection may take to send the seed. The node sends it at once, and reconnects.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Control {
    key: NodeKey,
    shared: Arc<Shared>,
    certificates: Arc<Certificates>,
    received: watch::Sender<Received>,
    memory: Option<Memory>,
}

#[derive(Clone, Copy, Default)]
struct Received {
    table: bool,
    keys: bool,
}

impl Received {
    fn is_complete(&self) -> bool {
        self.table && self.keys
    }
}

/// What the node's message requires.
enum Report {
    Status,
    Statistics,
}

impl Control {
    /// Starts with the messages that a crashed predecessor has left in `memory`.
    pub(crate) fn new(
        key: NodeKey,
        shared: Arc<Shared>,
        certificates: Arc<Certificates>,
        memory: Option<Memory>,
    ) -> Arc<Self> {
        let control = Self { key, shared, certificates, received: watch::Sender::default(), memory };
        for message in [Kind::Keys, Kind::Table].into_iter().filter_map(|kind| control.memory.as_ref()?.load(kind)) {
            control.apply(&message);
        }
        Arc::new(control)
    }

    /// Waits for the first table and the first keys.
    pub(crate) async fn configured(&self) {
        let _ = self.received.subscribe().wait_for(Received::is_complete).await;
    }

    pub(crate) async fn serve(self: Arc<Self>, listener: UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().session(stream))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    async fn is_node(&self, stream: &mut UnixStream) -> bool {
        let mut seed = vec![0; SEED_LEN];
        let received = tokio::time::timeout(SEED_TIMEOUT, stream.read_exact(&mut seed)).await;
        let identity = Identity::from_seed(&SecretValue::new(seed));
        matches!(received, Ok(Ok(_))) && identity.is_some_and(|identity| identity.key() == self.key)
    }

    /// Ends when the node disconnects.
    async fn session(self: Arc<Self>, mut stream: UnixStream) {
        if !self.is_node(&mut stream).await {
            return;
        }
        self.shared.sessions.fetch_add(1, SeqCst);
        let (mut reader, mut writer) = stream.split();
        let (reports, wanted) = mpsc::channel(1);
        tokio::select! {
            _ = self.receive(&mut reader, reports) => {}
            _ = self.report(&mut writer, wanted) => {}
        }
        self.shared.sessions.fetch_sub(1, SeqCst);
    }

    async fn receive(&self, reader: &mut (impl AsyncRead + Unpin), reports: mpsc::Sender<Report>) -> io::Result<()> {
        loop {
            let message = read(reader).await?;
            self.shared.note_node();
            if let Some(report) = self.apply(&message) {
                reports.send(report).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
        }
    }

    fn apply(&self, message: &SecretValue) -> Option<Report> {
        let kind = match minicbor::decode(message.expose()).ok()? {
            ToProxy::Table(table) => {
                self.shared.set_table(table.unveiled());
                self.received.send_modify(|received| received.table = true);
                Kind::Table
            }
            ToProxy::Keys(keys) => {
                self.certificates.load(&keys);
                self.shared.set_keys(*keys);
                self.received.send_modify(|received| received.keys = true);
                Kind::Keys
            }
            ToProxy::Statistics => return Some(Report::Statistics),
        };
        if let Some(Err(error)) = self.memory.as_ref().map(|memory| memory.save(kind, message.expose())) {
            eprintln!("cannot keep the table for a restart: {error}");
        }
        Some(Report::Status)
    }

    async fn report(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        mut wanted: mpsc::Receiver<Report>,
    ) -> io::Result<()> {
        let (mut drained, mut has_reported_stop) = (self.shared.runs.drained(), false);
        let mut findings = self.shared.checks.findings.subscribe();
        loop {
            let report = tokio::select! {
                Some(report) = wanted.recv() => report,
                _ = drained.changed() => Report::Status,
                _ = findings.changed() => Report::Status,
                () = self.shared.workers.shutdown.cancelled(), if !has_reported_stop => {
                    has_reported_stop = true;
                    Report::Status
                }
            };
            let message = match report {
                Report::Status if !self.received.borrow().is_complete() => continue,
                Report::Status => FromProxy::Status(self.status()),
                Report::Statistics => FromProxy::Statistics(statistics::report(&self.shared.snapshot().counters)),
            };
            write(writer, &message).await?;
        }
    }

    fn status(&self) -> Status {
        let snapshot = self.shared.snapshot();
        let drained = (snapshot.table.services.keys().flat_map(|service| snapshot.backends(service)))
            .filter(|(_, run)| run.node.is_none() && run.is_drained())
            .map(|(backend, _)| (backend.instance.clone(), backend.run))
            .collect();
        let is_stopping = self.shared.workers.shutdown.is_cancelled();
        let Findings { paths, is_balanced, unfinished } = self.shared.checks.findings.borrow().clone();
        let challenges = self.certificates.key_authorizations();
        Status { drained, challenges, is_stopping, paths: Some(Box::new(paths)), is_balanced, unfinished }
    }
}

/// The bytes are wiped after use, because they can contain keys.
pub(crate) async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<SecretValue> {
    frames::read(reader, MESSAGE_LEN_MAX).await.map(SecretValue::new)
}

pub(crate) async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    message: impl minicbor::Encode<()>,
) -> io::Result<()> {
    frames::write(writer, &minicbor::to_vec(message).map_err(io::Error::other)?).await
}
