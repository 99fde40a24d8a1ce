//! The node's client for its keepers: finds or starts them, and implements [`Processes`]. Shell.
//!
//! One task (`router`) owns the connections. The *current* keeper has the node's version and gets every start. A keeper
//! of any other version is *retiring*: it keeps its runs until they finish, and then exits. A broken connection is
//! restored transparently (`connection`). The engine is notified only if a keeper itself is gone, after all of that
//! keeper's instances have exited. A lost current keeper is replaced, and a keeper that hangs is killed (`watchdog`).

mod router;

mod connection;
mod retiring;
mod watchdog;

mod handover;
mod place;
mod startup;

mod names;
mod ports;
mod prepare;
mod sessions;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::network::Directory;
use narun_core::plan::{Kept, LaunchPlan, Limitation, PortProbe, ProcessEvent};
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::terminal::Size;
use narun_core::time::Mono;
use narun_secrets::vault::Vault;
use narun_sys::events::EventSender;

pub use handover::send_sockets;
pub use place::ClientError;
pub use sessions::Beside;
pub use startup::end_keepers;

use super::message::Request;
use router::Router;

/// How long a command running alongside an instance has to exit after its client disconnects.
const BESIDE_GRACE: Duration = Duration::from_secs(2);

/// The node's handle to its keepers. The task stops when all clones are dropped; the keepers and their instances keep
/// running.
///
/// The channel is unbounded, because a bound could only be enforced by dropping a kill. The engine's table bounds the
/// backlog: the engine sends a few requests per run, and does not relaunch until the previous launch is answered.
#[derive(Clone, Debug)]
pub struct KeeperClient {
    asks: mpsc::UnboundedSender<Ask>,
    inputs: EventSender<ProcessEvent>,
    pids: watch::Receiver<Vec<i32>>,
    limitations: watch::Receiver<BTreeSet<Limitation>>,
}

#[derive(Debug)]
enum Ask {
    Request(Request),
    /// A command whose input and output are passed to the node.
    Beside(Box<LaunchPlan>, oneshot::Sender<Result<Beside, ShellError>>),
    /// A request for the master side of an instance's terminal.
    Terminal(InstanceId, oneshot::Sender<Option<OwnedFd>>),
    Names(Arc<Directory>),
    Shutdown {
        grace_max: Duration,
        done: oneshot::Sender<()>,
    },
}

impl KeeperClient {
    /// Connects to the data directory's keepers, and starts `exe keeper --data-dir …` if none has this version. `vault`
    /// decrypts the secrets for programs.
    ///
    /// Events are sent to `inputs`, starting with [`ProcessEvent::Holding`], which is repeated only after
    /// [`ProcessEvent::KeeperLost`]. Events are dropped once the receiver is gone. The task stops when the last clone
    /// of the client is dropped, or after [`Self::shutdown`].
    pub async fn connect_or_start(
        layout: &Layout,
        exe: PathBuf,
        vault: Arc<Vault>,
        inputs: impl Into<EventSender<ProcessEvent>>,
    ) -> Result<(Self, JoinHandle<()>), ClientError> {
        let inputs = inputs.into();
        let keepers = startup::connect_or_start(layout.root(), &exe, &vault).await?;
        let (asks, queue) = mpsc::unbounded_channel();
        let router = Router::new(keepers, queue, inputs.clone());
        let (pids, limitations) = (router.pids.subscribe(), router.limitations.subscribe());
        Ok((Self { asks, inputs, pids, limitations }, tokio::spawn(router.run())))
    }

    /// The PIDs of the keepers. All their descendants are instances.
    pub fn keepers(&self) -> watch::Receiver<Vec<i32>> {
        self.pids.clone()
    }

    /// What the instances under keepers of other versions may lack.
    pub fn limitations(&self) -> watch::Receiver<BTreeSet<Limitation>> {
        self.limitations.clone()
    }

    /// Stops every instance and then the keepers, and waits until all have exited. Each instance gets its plan's
    /// signal, its grace period (at most `grace_max`), and then SIGKILL for the whole process tree.
    pub async fn shutdown(&self, grace_max: Duration) {
        let (done, gone) = oneshot::channel();
        if self.asks.send(Ask::Shutdown { grace_max, done }).is_ok() {
            // An error means that the task has stopped, as it does after a shutdown.
            let _ = gone.await;
        }
    }

    /// Runs a command alongside an instance and returns the other ends of its input and output. The command does not
    /// outlive this node.
    pub async fn run_beside(&self, plan: Box<LaunchPlan>) -> Result<Beside, ShellError> {
        let (begun, told) = oneshot::channel();
        let gone = || temporary!("this node's keeper has exited");
        self.asks.send(Ask::Beside(plan, begun)).map_err(|_| gone())?;
        told.await.unwrap_or_else(|_| Err(gone()))
    }

    /// Where to write an instance's input: the master side of its terminal, or its pipe. Only the first caller gets a
    /// pipe, and must call [`Self::end_input`].
    pub async fn terminal(&self, instance: InstanceId) -> Option<OwnedFd> {
        let (answer, answered) = oneshot::channel();
        self.asks.send(Ask::Terminal(instance, answer)).ok()?;
        answered.await.ok()?
    }

    /// Closes an instance's input pipe, or kills the instance if the pipe is open and some input is missing.
    pub fn end_input(&self, instance: InstanceId, is_whole: bool) {
        self.ask(Request::EndInput { instance, is_whole });
    }

    /// Resizes an instance's terminal.
    pub fn resize(&self, instance: InstanceId, size: Size) {
        self.ask(Request::Resize { instance, size });
    }

    /// Freezes an instance for at most `limit`. The result arrives as [`ProcessEvent::Checked`] for `name`, unless the
    /// connection breaks.
    pub fn freeze(&self, name: RunId, instance: InstanceId, limit: Duration) {
        self.ask(Request::Freeze { name, instance, limit_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX) });
    }

    /// Ends a freeze. The result is an error if the instance has not been frozen all the time.
    pub fn thaw(&self, name: RunId, instance: InstanceId) {
        self.ask(Request::Thaw { name, instance });
    }

    /// Stops a command running alongside an instance: sends SIGHUP, and kills it after a grace period.
    pub fn end_beside(&self, run: RunId) {
        self.ask(Request::Signal { run, signal: libc::SIGHUP, why: None });
        let client = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(BESIDE_GRACE).await;
            // Has no effect if the command has exited.
            client.ask(Request::Kill { run });
        });
    }

    fn ask(&self, request: Request) {
        // The task stops before its client only during node shutdown.
        let _ = self.asks.send(Ask::Request(request));
    }
}

/// Owns processes.
pub trait Processes {
    /// Starts a process.
    fn launch(&mut self, plan: LaunchPlan);
    /// Prepares a process for a later launch of the same plan, until this time on the boot clock. It replaces the
    /// instance's prepared process. Nothing is reported, and nothing of the program runs.
    fn prepare(&mut self, plan: LaunchPlan, until: Mono);
    /// Discards the prepared process of an instance, if there is one.
    fn discard(&mut self, instance: InstanceId);
    /// Checks whether a process could be started, without starting it. The result arrives as
    /// [`ProcessEvent::Checked`](narun_core::plan::ProcessEvent::Checked), unless the keeper is lost first.
    fn check(&mut self, plan: LaunchPlan);
    /// Probes the health of a running program. The result arrives as
    /// [`ProcessEvent::Checked`](narun_core::plan::ProcessEvent::Checked).
    fn probe(&mut self, probe: PortProbe);
    /// Sends [`ProcessEvent::Alive`](narun_core::plan::ProcessEvent::Alive) unless the process has exited. This works
    /// while the keeper hangs.
    fn check_alive(&mut self, run: RunId, pid: u32);
    /// Sends a signal to the first process of a run, if the run exists. `why` is added to its log.
    fn signal(&mut self, run: RunId, signal: i32, why: Option<String>);
    /// Kills every process of a run.
    fn kill(&mut self, run: RunId);
    /// Lets the keeper forget a finished run.
    fn acknowledge(&mut self, run: RunId);
    /// Closes the listening sockets of all services except these.
    fn keep_sockets(&mut self, services: Vec<ServiceName>);
    /// Replaces the names that resolve in the own networks of current and future runs.
    fn names(&mut self, directory: Arc<Directory>);
    /// Extends a run's lease, on the boot clock. At expiry the keeper kills the run, even if the node is gone.
    fn extend(&mut self, run: RunId, until: Mono);
}

impl Processes for KeeperClient {
    fn launch(&mut self, plan: LaunchPlan) {
        self.ask(request_of(Box::new(plan)));
    }

    fn prepare(&mut self, plan: LaunchPlan, until: Mono) {
        self.ask(Request::Prepare { plan: Box::new(plan), until });
    }

    fn discard(&mut self, instance: InstanceId) {
        self.ask(Request::Discard { instance });
    }

    fn check(&mut self, plan: LaunchPlan) {
        self.ask(request_of(Box::new(plan)));
    }

    fn probe(&mut self, probe: PortProbe) {
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let event = ProcessEvent::Checked { run: probe.name, error: crate::probe::run(&probe).await };
            // The receiver is gone during node shutdown.
            let _ = inputs.send(event).await;
        });
    }

    fn check_alive(&mut self, run: RunId, pid: u32) {
        if !crate::pidfd::has_exited(pid) {
            let inputs = self.inputs.clone();
            tokio::spawn(async move {
                // The receiver is gone during node shutdown.
                let _ = inputs.send(ProcessEvent::Alive { run }).await;
            });
        }
    }

    fn signal(&mut self, run: RunId, signal: i32, why: Option<String>) {
        self.ask(Request::Signal { run, signal, why });
    }

    fn kill(&mut self, run: RunId) {
        self.ask(Request::Kill { run });
    }

    fn acknowledge(&mut self, run: RunId) {
        self.ask(Request::Acknowledge { run });
    }

    fn keep_sockets(&mut self, services: Vec<ServiceName>) {
        self.ask(Request::KeepSockets { services });
    }

    fn names(&mut self, directory: Arc<Directory>) {
        // The task stops before its client only during node shutdown.
        let _ = self.asks.send(Ask::Names(directory));
    }

    fn extend(&mut self, run: RunId, until: Mono) {
        self.ask(Request::Extend { run, until });
    }
}

/// The launch or check request for a plan.
fn request_of(plan: Box<LaunchPlan>) -> Request {
    if plan.check.is_some() { Request::Check { plan } } else { Request::Launch { plan } }
}

/// The failure event for a plan.
fn failed(plan: &LaunchPlan, error: String) -> ProcessEvent {
    match plan.check {
        Some(_) => ProcessEvent::Checked { run: plan.run, error: Some(error) },
        None => ProcessEvent::LaunchFailed { run: plan.run, error },
    }
}

/// The reports of the finished jobs in a keeper's table. They must precede the exit events.
fn reports(kept: &[Kept]) -> impl Iterator<Item = ProcessEvent> {
    kept.iter().filter_map(|kept| Some(ProcessEvent::Reported { run: kept.plan.run, text: kept.report.clone()? }))
}
