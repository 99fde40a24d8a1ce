//! A few nodes in one process with simulated time, network and disks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::document::RevisionId;

use crate::command::{Claim, Command, CronKey, Decide, LeaseKey, Reply, SessionId};
use crate::leader::{Wanted, Wants};
use crate::question::{Answer, LedgerStatus, Question};
use crate::raft::fabric::Fabric;
use crate::raft::gate::{Gate, behind};
use crate::raft::runtime::scope;
use crate::raft::store::faulty::Disk;
use crate::raft::store::recover::recover_in;
use crate::raft::store::{Store, WriterTask};
use crate::raft::{Ledger, Running, Settings, Stopped};
use crate::run::{OnNodeLoss, Overlap, Trigger};
use crate::time::Slot;
use crate::voters::Candidate;

/// The wall clock time at the start of every test.
const EPOCH: Wall = Wall(1_700_000_000_000);

/// How often the members' health is distributed to all nodes.
const UPDATES_EVERY: Duration = Duration::from_millis(500);

pub(super) fn node(number: usize) -> NodeKey {
    NodeKey([u8::try_from(number + 1).unwrap(); 32])
}

pub(super) fn cron_job(number: usize) -> CronKey {
    CronKey { is_workflow: false, name: ServiceName::new(&format!("job-{number}")).unwrap(), node: None }
}

/// A host. Its disk outlives its process.
struct Host {
    disk: Disk,
    process: Option<Process>,
    down_since: Option<Instant>,
    is_removed: bool,
    /// How far the host's clock is ahead.
    ahead: Duration,
    starts: u64,
    /// The extra time before and after each commit of the disk, in milliseconds.
    disk_delay_ms: Arc<AtomicU64>,
    gate: Gate,
}

struct Process {
    ledger: Ledger,
    running: Running,
    writer: WriterTask,
}

/// Whether a node detects by itself that its disk was rolled back, for example from its data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Noticed {
    Yes,
    No,
}

pub(super) struct TestCluster {
    pub(super) fabric: Arc<Fabric>,
    hosts: Vec<Host>,
    seed: u64,
    snapshot_every: u64,
    renewing: BTreeMap<usize, JoinHandle<()>>,
    news: Instant,
}

impl TestCluster {
    /// The first node has founded the ledger. No node knows the members yet.
    pub(super) async fn new(nodes: usize, seed: u64) -> Self {
        Self::with_snapshots(nodes, seed, 4_096).await
    }

    pub(super) async fn with_snapshots(nodes: usize, seed: u64, snapshot_every: u64) -> Self {
        let fabric = Fabric::new(seed);
        let host = |number| Host {
            disk: Disk::new(seed + number),
            process: None,
            down_since: None,
            is_removed: false,
            ahead: Duration::ZERO,
            starts: 0,
            disk_delay_ms: Arc::default(),
            gate: Gate::default(),
        };
        let hosts = (0..nodes as u64).map(host).collect();
        let (renewing, news) = (BTreeMap::new(), Instant::now());
        let mut cluster = Self { fabric, hosts, seed, snapshot_every, renewing, news };
        for number in 0..nodes {
            cluster.start(number).await;
        }
        cluster.ledger(0).found().await.unwrap();
        cluster.spread_updates();
        cluster
    }

    pub(super) fn ledger(&self, number: usize) -> &Ledger {
        &self.hosts[number].process.as_ref().expect("it runs").ledger
    }

    /// Starts a host's process with what is on its disk.
    pub(super) async fn start(&mut self, number: usize) {
        let (fabric, seed, snapshot_every) = (self.fabric.clone(), self.seed, self.snapshot_every);
        let host = &mut self.hosts[number];
        host.disk.restart(None);
        host.starts += 1;
        host.down_since = None;
        let store = Store::open_on(host.disk.clone(), Path::new("ledger.redb")).unwrap();
        let mut pace = StdRng::seed_from_u64(seed ^ (number as u64) << 8 ^ host.starts);
        let delay_ms = host.disk_delay_ms.clone();
        let (log, machines, writer) = store.run_in_task(Box::new(move || {
            Duration::from_micros(pace.random_range(100..2_000) + 1_000 * delay_ms.load(Ordering::Relaxed))
        }));
        let own = node(number);
        let settings = Settings {
            snapshot_every,
            entries_kept: snapshot_every / 4,
            ..Settings::new(own, seed.wrapping_mul(31).wrapping_add(number as u64 * 7 + host.starts))
        };
        let (began, ahead) = (fabric.began, host.ahead);
        let clock = Arc::new(move || {
            let mono = u64::try_from(began.elapsed().as_millis()).unwrap();
            Now { mono: Mono(mono), wall: EPOCH.plus(ahead + began.elapsed()) }
        });
        let wire = fabric.port(own);
        let (ledger, running) =
            behind(host.gate.clone(), Ledger::start(settings, (log, machines), wire, clock)).await.unwrap();
        fabric.open(own, ledger.clone(), host.gate.clone());
        host.process = Some(Process { ledger, running, writer });
        self.spread_updates();
    }

    /// Recovers a new group from a stopped host's disk.
    pub(super) fn recover(&mut self, number: usize) {
        let now = EPOCH.plus(self.fabric.began.elapsed());
        let disk = &self.hosts[number].disk;
        disk.restart(None);
        let name = Path::new("ledger.redb");
        let database = narun_database::open_on(disk.clone(), name).unwrap();
        recover_in(&database, name, node(number), now).unwrap();
    }

    /// Copies the durable content of a host's disk.
    pub(super) fn copy_of(&mut self, number: usize) -> Disk {
        self.hosts[number].disk.copy(self.seed + 1_000 + number as u64)
    }

    /// Rolls a host's disk back to an earlier copy.
    pub(super) async fn rolled_back(&mut self, number: usize, earlier: Disk, known: Noticed) {
        if self.hosts[number].process.is_some() {
            self.crash(number).await;
        }
        if known == Noticed::Yes {
            Store::open_on(earlier.clone(), Path::new("ledger.redb")).unwrap().rolled_back().unwrap();
        }
        self.hosts[number].disk = earlier;
        self.start(number).await;
    }

    /// Cuts a host's power.
    pub(super) async fn crash(&mut self, number: usize) {
        self.fabric.close(node(number));
        self.stop_renewing(number);
        let host = &mut self.hosts[number];
        let Process { ledger, running, writer } = host.process.take().expect("it runs");
        host.disk.cut();
        host.down_since = Some(Instant::now());
        drop((ledger, writer));
        running.stop().await;
        self.spread_updates();
    }

    /// Stops a host's process cleanly.
    pub(super) async fn stop(&mut self, number: usize) {
        self.fabric.close(node(number));
        self.stop_renewing(number);
        let host = &mut self.hosts[number];
        let Process { ledger, running, writer } = host.process.take().expect("it runs");
        host.down_since = Some(Instant::now());
        running.stop().await;
        drop(ledger);
        writer.ended().await;
    }

    /// Removes a host from the members.
    pub(super) fn remove(&mut self, number: usize) {
        self.hosts[number].is_removed = true;
        self.spread_updates();
    }

    /// Fails a host's disk while its process runs, and returns how the ledger stopped.
    pub(super) async fn fail_disk(&mut self, number: usize) -> Result<(), Stopped> {
        let host = &mut self.hosts[number];
        host.disk.cut();
        let process = host.process.as_mut().expect("it runs");
        let open = Command::Open { node: node(number), boot_id: 99, attempts: Vec::new() };
        let answer = process.ledger.ask(Question::Propose(open)).await;
        assert!(matches!(answer, Answer::Unknown | Answer::NotLeader { .. }), "{answer:?}");
        process.running.ended().await
    }

    /// Cuts all connections between these hosts and the others.
    pub(super) fn cut_off(&self, alone: &[usize]) {
        let is_alone = |number: &usize| alone.contains(number);
        let mut state = self.fabric.lock();
        for one in 0..self.hosts.len() {
            for other in (0..self.hosts.len()).filter(|other| is_alone(&one) != is_alone(other)) {
                state.cut.insert((node(one), node(other)));
            }
        }
    }

    /// Sets the round-trip time of all connections of these hosts.
    pub(super) fn set_round_trip(&self, hosts: impl IntoIterator<Item = usize>, round_trip: Duration) {
        self.fabric.lock().latency.extend(hosts.into_iter().map(|number| (node(number), round_trip / 2)));
    }

    /// Sets how long a commit takes on every disk.
    pub(super) fn set_commit_time(&self, millis: u64) {
        self.hosts.iter().for_each(|host| host.disk_delay_ms.store(millis / 2, Ordering::Relaxed));
    }

    /// Pauses and resumes a host's process.
    pub(super) fn gate(&self, number: usize) -> Gate {
        self.hosts[number].gate.clone()
    }

    /// Restores all connections.
    pub(super) fn heal(&self) {
        self.fabric.lock().cut.clear();
    }

    /// Sends the members and their health to every node.
    pub(super) fn spread_updates(&mut self) {
        self.news = Instant::now();
        let candidate = |(number, host): (usize, &Host)| Candidate {
            node: node(number),
            down_for: host.down_since.map(|since| since.elapsed()),
            can_vote: true,
            reports_vote: false,
            is_leaving: false,
        };
        let members = self.hosts.iter().enumerate().filter(|(_, host)| !host.is_removed);
        let members: Arc<[Candidate]> = members.map(candidate).collect();
        for ledger in self.fabric.ledgers() {
            ledger.members(members.clone());
        }
    }

    pub(super) async fn pass(&mut self, span: Duration) {
        let end = Instant::now() + span;
        while Instant::now() < end {
            self.wait_a_little().await;
        }
    }

    async fn wait_a_little(&mut self) {
        if self.news.elapsed() >= UPDATES_EVERY {
            self.spread_updates();
        }
        sleep(Duration::from_millis(10)).await;
    }

    /// Waits until a condition holds, and returns the time taken.
    pub(super) async fn until(&mut self, what: &str, within: Duration, holds: impl Fn(&Self) -> bool) -> Duration {
        let began = Instant::now();
        while !holds(self) {
            let standings: Vec<LedgerStatus> = self.running().map(|number| self.status(number)).collect();
            assert!(began.elapsed() < within, "not within {within:?}: {what}; {standings:#?}");
            self.wait_a_little().await;
        }
        began.elapsed()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(|number| self.hosts[*number].process.is_some())
    }

    pub(super) fn status(&self, number: usize) -> LedgerStatus {
        self.ledger(number).status().borrow().clone()
    }

    /// The leader, if it is in `among` and all of `among` agree on it.
    pub(super) fn leader_of(&self, among: &[usize]) -> Option<usize> {
        let leader = self.status(among[0]).leader?;
        let all_agree = among.iter().all(|number| self.status(*number).leader == Some(leader));
        among.iter().copied().find(|number| all_agree && node(*number) == leader)
    }

    /// Waits until there are `voters` voters, all of them know it, and one leads.
    pub(super) async fn until_voters(&mut self, voters: usize) -> usize {
        let agreed = |cluster: &Self| {
            let running: Vec<usize> = cluster.running().collect();
            let status = cluster.status(running[0]);
            let in_group: Vec<usize> =
                running.into_iter().filter(|number| status.voters.contains(&node(*number))).collect();
            let counts = |number: &usize| cluster.status(*number).voters.len() == voters;
            let is_settled = in_group.iter().all(counts) && status.learners.is_empty() && !in_group.is_empty();
            if is_settled { cluster.leader_of(&in_group) } else { None }
        };
        self.until(&format!("{voters} voters"), Duration::from_secs(30), |cluster| agreed(cluster).is_some()).await;
        agreed(self).unwrap()
    }

    /// Opens a session and keeps it alive.
    pub(super) async fn open(&mut self, number: usize) -> SessionId {
        let (ledger, boot_id) = (self.ledger(number).clone(), self.hosts[number].starts);
        let command = Command::Open { node: node(number), boot_id, attempts: Vec::new() };
        let session = match ledger.ask(Question::Propose(command)).await {
            Answer::Applied { reply: Reply::Opened(session), .. } => session,
            other => panic!("node {number} gets no session: {other:?}"),
        };
        self.renew_from_now(number, session);
        session
    }

    /// Opens a session for every node. No clock is trusted and no lease is granted until a majority of the voters has
    /// renewed a session.
    pub(super) async fn open_all(&mut self) -> Vec<SessionId> {
        let mut sessions = Vec::new();
        for number in 0..self.hosts.len() {
            sessions.push(self.open(number).await);
        }
        sessions
    }

    /// Keeps a session alive.
    pub(super) fn renew_from_now(&mut self, number: usize, session: SessionId) {
        let ledger = self.ledger(number).clone();
        let (began, ahead) = (self.fabric.began, self.hosts[number].ahead);
        let renewing = tokio::spawn(async move {
            loop {
                sleep(Duration::from_millis(500)).await;
                let wall = EPOCH.plus(ahead + began.elapsed());
                ledger
                    .ask_within(Question::Renew { session, known: 0, wall, offer: None }, Duration::from_millis(450))
                    .await;
            }
        });
        self.stop_renewing(number);
        self.renewing.insert(number, renewing);
    }

    pub(super) fn stop_renewing(&mut self, number: usize) {
        if let Some(renewing) = self.renewing.remove(&number) {
            renewing.abort();
        }
    }

    /// Sets the candidates for the cron jobs' leases, in the order that `order` returns.
    pub(super) fn want(&self, version: u64, cron_jobs: std::ops::Range<usize>, order: impl Fn(usize) -> Vec<usize>) {
        let lease = |number: usize| {
            let nodes = order(number).into_iter().map(node).collect();
            (LeaseKey::Cron(cron_job(number)), Wanted { nodes, since: EPOCH, ..Wanted::default() })
        };
        let wants = Arc::new(Wants { version, leases: cron_jobs.map(lease).collect(), ..Wants::default() });
        for ledger in self.fabric.ledgers() {
            ledger.wants(wants.clone());
        }
    }

    /// The holder of a cron job's lease, as a node knows it.
    pub(super) fn holder(&self, number: usize, of: usize) -> Option<NodeKey> {
        self.ledger(number).shared.machines.applied().machine.account(&cron_job(of))?.holder
    }

    /// Whether two nodes' state machines are equal.
    pub(super) fn is_same(&self, one: usize, other: usize) -> bool {
        let mine = self.ledger(one).shared.machines.applied().machine.clone();
        mine == self.ledger(other).shared.machines.applied().machine
    }

    /// A hash of all messages so far, and their number.
    pub(super) fn trace(&self) -> (String, u64) {
        self.fabric.trace()
    }

    /// The number of operations of a host's disk.
    pub(super) fn disk_operations(&self, number: usize) -> u64 {
        self.hosts[number].disk.operations()
    }

    /// The last entry in a node's snapshot.
    pub(super) fn snapshot(&self, number: usize) -> Option<u64> {
        let metrics = self.ledger(number).shared.raft.metrics();
        metrics.borrow_watched().snapshot.map(|last| last.index)
    }

    /// The node of a session, as another node knows it.
    pub(super) fn session(&self, number: usize, session: SessionId) -> Option<NodeKey> {
        self.ledger(number).shared.machines.applied().machine.session(session)
    }

    /// The last entry that a node has applied, even while it is starting.
    pub(super) fn applied(&self, number: usize) -> u64 {
        self.ledger(number).shared.machines.applied().last.map_or(0, |last| last.index)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for renewing in self.renewing.values() {
            renewing.abort();
        }
        self.fabric.close_all();
    }
}

/// The slot `number` seconds after a cron job's first slot.
pub(super) fn slot(number: u64) -> Slot {
    Slot(EPOCH.0 / 1_000 + number)
}

/// A claim for a slot by a holder that knows the previous slot.
pub(super) fn claim(of: usize, session: SessionId, number: u64, by: u8) -> Question {
    let mut run = [by; 16];
    run[..8].copy_from_slice(&number.to_be_bytes());
    let claim = Claim {
        run: RunId(run),
        trigger: Trigger::Slot(slot(number)),
        scheduled: slot(number).wall(),
        revision: RevisionId { number: 1, hash: [1; 4] },
        overlap: Overlap::Allow,
        attempts_max: 1,
        on_node_loss: OnNodeLoss::Fail,
        history_limit: 20,
    };
    Question::Propose(Command::Decide(Decide {
        cron_job: cron_job(of),
        session,
        cursor: slot(number - 1),
        gaps: Vec::new(),
        claim: Some(claim),
        upto: slot(number),
        edition: None,
    }))
}

/// Runs a test in its own scope of random numbers, which openraft needs.
pub(super) async fn seeded<T>(seed: u64, test: impl Future<Output = T>) -> T {
    scope(seed, test).await
}
