//! The loop around one engine. Wiring: it decides nothing.
//!
//! One task owns the engine. It collects inputs into a batch, passes them to the engine with the time, and carries out
//! the resulting turn: it performs ungated effects immediately, sends the changes to the disk, and performs gated
//! effects in order when the disk confirms. It never blocks on a commit. The same loop runs in the binary and in
//! `tests/netsim/`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot, watch};

use narun_core::refusal::Refusal;
use narun_crdt::trust::Gone;
use narun_engine::Engine;
use narun_engine::effect::{Effect, Pending, Response, Turn};
use narun_engine::input::Input;
use narun_engine::view::View;

use crate::handle::Command;
use crate::shells::{Agreement, Blobs, Certificates, Clock, Disk, DiskError, Files, Network, Processes, Proxies};

/// The maximum number of inputs in a batch, and separately of requests: large enough that a burst costs one settle, and
/// small enough that a turn stays short.
pub const BATCH_MAX: usize = 256;

/// How many inputs may be queued. When the queue is full, shells wait and the network drops messages, which gossip
/// repairs.
pub const INPUTS_MAX: usize = 4096;

/// The shells of one node.
pub struct World<N, D, P, X, B, F, L, C> {
    /// Carries messages.
    pub network: N,
    /// Makes changes durable.
    pub disk: D,
    /// Owns processes.
    pub processes: P,
    /// Talks to the proxy.
    pub proxies: X,
    /// Talks to CAs.
    pub certificates: Box<dyn Certificates + Send>,
    pub snapshots: Box<dyn crate::shells::Snapshots + Send>,
    /// Stores backups of the cluster.
    pub backups: Box<dyn crate::shells::Backups + Send>,
    /// Sends notifications.
    pub notifier: Box<dyn crate::shells::Notifier + Send>,
    /// Unpacks snapshots.
    pub staging: Box<dyn crate::shells::Staging + Send>,
    /// Replaces the node's binary.
    pub upgrades: Box<dyn crate::shells::Upgrades + Send>,
    /// Holds blobs.
    pub blobs: B,
    /// Inspects and removes the host's other files.
    pub files: F,
    /// Connects to the ledger.
    pub ledger: L,
    pub clock: C,
}

/// The loop's channels.
pub struct Channels {
    /// What the shells report.
    pub inputs: mpsc::Receiver<Input>,
    /// Client requests.
    pub commands: mpsc::Receiver<Command>,
    /// Publishes the latest view.
    pub view: watch::Sender<Arc<View>>,
}

/// Runs `engine` until all command senders are dropped, the node's removal is durable (then returns the reason), or the
/// disk fails. After a disk failure, nothing promised since the last confirmation has left the node.
pub async fn run<N, D, P, X, B, F, L, C>(
    engine: Engine,
    world: World<N, D, P, X, B, F, L, C>,
    channels: Channels,
) -> Result<Option<Gone>, DiskError>
where
    N: Network,
    D: Disk,
    P: Processes,
    X: Proxies,
    B: Blobs,
    F: Files,
    L: Agreement,
    C: Clock,
{
    let mut runtime = Runtime {
        engine,
        world,
        waiting: VecDeque::new(),
        replies: BTreeMap::new(),
        next_request: 0,
        synced: None,
        gone: None,
    };
    runtime.run(channels).await
}

struct Runtime<N, D, P, X, B, F, L, C> {
    engine: Engine,
    world: World<N, D, P, X, B, F, L, C>,
    /// Gated effects, oldest first: one entry for each batch of changes that the disk has not confirmed yet.
    waiting: VecDeque<Pending>,
    replies: BTreeMap<u64, oneshot::Sender<Result<Response, Refusal>>>,
    next_request: u64,
    /// The last catalog write that has become durable since the previous turn.
    synced: Option<u64>,
    /// Set once the node must exit.
    gone: Option<Gone>,
}

impl<N: Network, D: Disk, P: Processes, X: Proxies, B: Blobs, F: Files, L: Agreement, C: Clock>
    Runtime<N, D, P, X, B, F, L, C>
{
    async fn run(&mut self, mut channels: Channels) -> Result<Option<Gone>, DiskError> {
        let mut batch = vec![Input::Tick];
        // Pending requests, and how many inputs were queued before they arrived. Requests are handled after those
        // inputs, because a deploy is sent once the store has reported that it holds the binary. Later inputs do not
        // delay them.
        let mut asked: Option<(Vec<Input>, usize)> = None;
        loop {
            let turn = self.engine.handle(self.world.clock.now(), std::mem::take(&mut batch));
            self.carry_out(turn);
            self.refuse_what_waits_for_room();
            channels.view.send_if_modified(|shown| self.show(shown));

            let deadline = self.engine.next_deadline();
            tokio::select! {
                biased;
                committed = self.world.disk.confirmed() => {
                    let pending = self.waiting.pop_front().expect("the disk confirmed more batches than it was handed");
                    for effect in pending.release(&committed?) {
                        self.perform(effect);
                    }
                    batch.extend(self.synced.take().map(Input::Synced));
                    if self.gone.is_some() {
                        return Ok(self.gone.take());
                    }
                }
                command = channels.commands.recv(), if asked.is_none() => match command {
                    Some(command) => {
                        let mut requests = vec![self.number(command)];
                        while requests.len() < BATCH_MAX
                            && let Ok(command) = channels.commands.try_recv()
                        {
                            requests.push(self.number(command));
                        }
                        asked = Some((requests, channels.inputs.len()));
                    }
                    None => return Ok(None),
                },
                Some(input) = channels.inputs.recv() => {
                    batch.push(input);
                    asked = asked.map(|(requests, before)| (requests, before.saturating_sub(1)));
                }
                () = self.world.clock.wait_until(deadline) => batch.push(Input::Tick),
            }
            while batch.len() < BATCH_MAX {
                let Ok(input) = channels.inputs.try_recv() else { break };
                batch.push(input);
                asked = asked.map(|(requests, before)| (requests, before.saturating_sub(1)));
            }
            batch.extend(asked.take_if(|(_, before)| *before == 0).into_iter().flat_map(|(requests, _)| requests));
        }
    }

    /// Assigns a request its ID and stores its reply channel.
    fn number(&mut self, command: Command) -> Input {
        let id = self.next_request;
        self.next_request += 1;
        self.replies.insert(id, command.reply);
        Input::Request { id, request: command.request }
    }

    fn carry_out(&mut self, turn: Turn) {
        for effect in turn.now {
            self.perform(effect);
        }
        let mut pending = turn.pending;
        if !pending.is_empty() {
            self.world.disk.commit(pending.take_changes());
            self.waiting.push_back(pending);
        }
    }

    /// Fails the requests that are waiting for a full disk. Their changes are still applied once there is free space.
    fn refuse_what_waits_for_room(&mut self) {
        let Some(refusal) = self.engine.why_unwritable().filter(|_| !self.replies.is_empty()) else { return };
        let message = format!("{}; the change will be applied once the database is writable", refusal.message);
        for id in self.waiting.iter().flat_map(Pending::asked) {
            if let Some(reply) = self.replies.remove(&id) {
                let _ = reply.send(Err(Refusal { message: message.clone(), ..refusal.clone() }));
            }
        }
    }

    fn perform(&mut self, effect: Effect) {
        let World { network, processes, proxies, blobs, files, ledger, .. } = &mut self.world;
        match effect {
            Effect::Send { to, bytes } => network.send(to, bytes),
            Effect::Members(members) => network.members(members),
            Effect::Connections(kept) => network.keep(kept),
            Effect::Reply { id, response } => {
                if let Some(reply) = self.replies.remove(&id) {
                    // The client may have gone away. Its request was carried out regardless.
                    let _ = reply.send(response);
                }
            }
            Effect::Synced(write) => self.synced = Some(write),
            Effect::Launch(plan) => processes.launch(*plan),
            Effect::Prepare { plan, until } => processes.prepare(*plan, until),
            Effect::Discard { instance } => processes.discard(instance),
            Effect::Check(plan) => processes.check(*plan),
            Effect::Probe(probe) => processes.probe(probe),
            Effect::CheckAlive { run, pid } => processes.check_alive(run, pid),
            Effect::Signal { run, signal, why } => processes.signal(run, signal, why),
            Effect::Kill { run } => processes.kill(run),
            Effect::Acknowledge { run } => processes.acknowledge(run),
            Effect::KeepSockets { services } => processes.keep_sockets(services),
            Effect::Names(directory) => processes.names(directory),
            Effect::Extend { run, until } => processes.extend(run, until),
            Effect::Proxy(control) => proxies.control(control),
            Effect::Fetch { hash, size, from, urgency } => blobs.fetch(hash, size, from, urgency),
            Effect::MakeExecutable(hash) => blobs.make_executable(hash),
            Effect::CancelFetch(hash) => blobs.cancel_fetch(hash),
            Effect::Sweep(hash, what) => blobs.sweep(hash, what),
            Effect::StoreBuild(attempt, folder) => blobs.store_build(attempt, folder),
            Effect::StoreArchive(attempt, work_dir, path) => blobs.store_archive(attempt, work_dir, path),
            Effect::LookFor(programs) => files.look_for(programs),
            Effect::Inspect(inspection) => files.inspect(inspection),
            Effect::ReadLastLines { log, run } => files.read_last_lines(log, run),
            Effect::ListData => files.list_data(),
            Effect::RemoveData(service, data) => files.remove_data(service, data),
            Effect::RemoveJobLogs(jobs) => files.remove_job_logs(jobs),
            Effect::Stage(task) => self.world.staging.start(task),
            Effect::ListVolumes => files.list_volumes(),
            Effect::ChangeVolumes(changes) => files.change_volumes(changes),
            Effect::Seal(sealing) => files.seal(*sealing),
            Effect::Certify { id, task } => self.world.certificates.start(id, *task),
            Effect::Notify { id, delivery } => self.world.notifier.send(id, *delivery),
            Effect::Snapshots(task) => self.world.snapshots.start(task),
            Effect::Backup(task) => self.world.backups.start(*task),
            Effect::Upgrade(task) => self.world.upgrades.start(*task),
            Effect::AskLedger { id, question } => ledger.ask(id, question),
            Effect::Wants(wants) => ledger.wants(wants),
            Effect::Candidates(members) => ledger.members(members),
            Effect::RolledBack => ledger.rolled_back(),
            Effect::RequestMembershipProof(member, shown) => network.request_membership_proof(member, shown),
            Effect::End(gone) => self.gone = Some(gone),
        }
    }

    /// Publishes the latest view. Returns true if it changed.
    fn show(&mut self, shown: &mut Arc<View>) -> bool {
        let newest = self.engine.view();
        let changed = !Arc::ptr_eq(shown, &newest);
        *shown = newest;
        changed
    }
}
