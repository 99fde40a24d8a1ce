//! N complete nodes on one thread, in virtual time.
//!
//! Every node is the real engine and event loop on simulated shells. Tokio's paused runtime is the only clock and event
//! queue, and the seed is the only source of randomness. Scenarios control a [`World`], which starts, kills and pauses
//! nodes, waits, and checks the invariants at each step.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use narun_core::refusal::Refusal;
use narun_crdt::admission::{ADMISSION_DOMAIN, Admission, Founding, Peer, Role, Signed, Welcome};
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{NodeView, View};
use narun_gossip::event::Admit;
use narun_node::handle::NodeHandle;

use crate::authority::Authority;
use crate::blobs::Shelves;
use crate::buckets::Buckets;
use crate::calm::Calm;
use crate::host::{Host, Shared, key_of};
use crate::journal::Journal;
use crate::network::{Death, Fabric, Mode, Weather};
use crate::node_process::{End, Fuse};
use crate::signatures::SimSignatures;
use crate::stamps::Stamps;
use crate::trace::Trace;
use crate::{invariants, random};

/// How often the world checks its nodes and invariants.
const STEP: Duration = Duration::from_millis(50);

/// How long a healed cluster may take to converge. It covers the return of a node that was declared dead, the grace
/// period before indices move, fetch retries and a rollout of one index at a time.
pub(crate) const REST: Duration = Duration::from_secs(120);

/// The request timeout. It allows for stalled nodes and slow disks.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);

/// The parameters of a world.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) hosts: usize,
    pub(crate) mode: Mode,
    /// The maximum wall clock skew, in minutes.
    pub(crate) skew_minutes: i64,
    /// Whether the nodes have a ledger, which cron specs need.
    pub(crate) has_ledger: bool,
}

pub(crate) struct World {
    pub(crate) hosts: Vec<Host>,
    pub(crate) fabric: Fabric,
    pub(crate) buckets: Buckets,
    pub(crate) authority: Authority,
    pub(crate) trace: Trace,
    pub(crate) journal: Journal,
    /// The evidence that attempts left.
    pub(crate) stamps: Stamps,
    pub(crate) plan: Plan,
    /// The periods in which the ledger was required to work.
    pub(crate) calm: Calm,
    /// The limit on runs held by a keeper.
    pub(crate) held_max: usize,
    /// The members that each host showed at the last check.
    pub(crate) looked_at: BTreeMap<usize, Arc<Vec<Arc<NodeView>>>>,
}

/// Runs `body` in a new world, in virtual time. Returns its trace, and the panic that ended it, if any.
pub(crate) fn attempt<F: Future<Output = ()>>(
    plan: Plan,
    body: impl FnOnce(World) -> F,
) -> (Trace, thread::Result<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without sockets needs nothing of the system");
    let world = runtime.block_on(async { World::new(plan) });
    let trace = world.trace.clone();
    (trace, catch_unwind(AssertUnwindSafe(|| runtime.block_on(async { body(world).await }))))
}

/// Like [`attempt`], but a failure prints the end of the trace and `replay`, the command that reproduces it, and
/// panics. Returns the trace's hash and event count.
pub(crate) fn simulate<F: Future<Output = ()>>(
    plan: Plan,
    replay: &str,
    body: impl FnOnce(World) -> F,
) -> (blake3::Hash, u64) {
    let (trace, result) = attempt(plan, body);
    if let Err(panic) = result {
        eprintln!("{}\n{plan:?}\n\nto see it again:\n    {replay}\n", trace.tail());
        resume_unwind(panic);
    }
    trace.digest()
}

impl World {
    fn new(plan: Plan) -> Self {
        let trace = Trace::new();
        let names: Vec<String> = (0..plan.hosts).map(|n| format!("n{n}")).collect();
        let ends = names.iter().map(|name| (key_of(name), name.clone())).collect();
        let fabric = Fabric::new(ends, plan.mode, random::stream(plan.seed, "network"), trace.clone());
        let shelves = Shelves::default();
        let stamps = Stamps::new(trace.clone());
        let (buckets, authority) = (Buckets::default(), Authority::default());
        let shared = Shared {
            buckets: buckets.clone(),
            authority: authority.clone(),
            seed: plan.seed,
            has_ledger: plan.has_ledger,
            fabric: fabric.clone(),
            shelves,
            stamps: stamps.clone(),
            trace: trace.clone(),
        };
        let mut skews = random::stream(plan.seed, "skews");
        let mut host = |name: &String| {
            let skew_ms = skews.random_range(-plan.skew_minutes * 60_000..=plan.skew_minutes * 60_000);
            Host::new(name, skew_ms, &shared)
        };
        let hosts = names.iter().map(&mut host).collect();
        let (journal, calm) = (Journal::new(trace.clone()), Calm::default());
        let (held_max, looked_at) = (invariants::bounded::HELD_MAX, BTreeMap::new());
        Self { hosts, journal, stamps, fabric, buckets, authority, trace, plan, calm, held_max, looked_at }
    }

    /// The first host founds a cluster. Each further host joins through its predecessor, until there are `members`.
    pub(crate) async fn found(&mut self, members: usize) {
        let founder = &self.hosts[0];
        let (key, at) = (founder.key, founder.clock.wall());
        founder.belong(&Founding { founder: key, name: founder.name.clone(), at, nonce: [7; 16] }, None);
        self.journal.admit(key);
        self.start(0).await;
        for joiner in 1..members {
            self.join(joiner, joiner - 1).await;
        }
    }

    /// Starts all hosts at once with all admissions already on disk, like a cluster after a power cut. This is faster
    /// than joining node by node.
    pub(crate) async fn assemble(&mut self) {
        self.assemble_first(self.hosts.len()).await;
    }

    /// Like [`World::assemble`], for the first `count` hosts.
    pub(crate) async fn assemble_first(&mut self, count: usize) {
        let (founder, at) = (&self.hosts[0], self.hosts[0].clock.wall());
        let founding = Founding { founder: founder.key, name: founder.name.clone(), at, nonce: [7; 16] };
        let by = SimSignatures(founder.key);
        let admission = |host: &Host| {
            let admission = Admission {
                cluster: founding.cluster(),
                key: host.key,
                name: host.name.clone(),
                by: founding.founder,
                ticket: String::new(),
                at,
                addresses: host.addresses(),
                role: Role::MEMBER,
            };
            Signed::new(&by, ADMISSION_DOMAIN, &admission)
        };
        let admissions: Vec<Signed> = self.hosts[1..count].iter().map(admission).collect();
        let members: Vec<Peer> =
            self.hosts[..count].iter().map(|host| Peer { key: host.key, addresses: host.addresses() }).collect();
        for host in &self.hosts[..count] {
            self.journal.admit(host.key);
            let (name, admissions, members) = (host.name.clone(), admissions.clone(), members.clone());
            host.belong(
                &founding,
                Some(&Welcome { founding: founding.clone(), name, admissions, members, removals: Vec::new() }),
            );
        }
        for host in 0..count {
            self.hosts[host].start().await;
        }
    }

    /// Admits `joiner` with a ticket from `member`, and starts it.
    pub(crate) async fn join(&mut self, joiner: usize, member: usize) {
        let secret = *blake3::hash(&joiner.to_be_bytes()).as_bytes();
        let ttl = Duration::from_secs(600);
        let ticket = self.ask(member, Request::CreateTicket { ttl, uses: 1, role: Role::MEMBER, secret }).await;
        assert!(matches!(ticket, Some(Ok(Response::Ticket(_)))), "no ticket: {ticket:?}");
        let Host { key, name, .. } = &self.hosts[joiner];
        self.journal.admit(*key);
        let admit = Admit {
            key: *key,
            name: name.clone(),
            addresses: self.hosts[joiner].addresses(),
            secret,
            version: env!("CARGO_PKG_VERSION").into(),
        };
        match self.ask(member, Request::Admit(admit)).await {
            Some(Ok(Response::Admitted(welcome))) => {
                self.hosts[joiner].belong(&welcome.founding, Some(&welcome));
            }
            other => panic!("{} was not admitted: {other:?}", self.hosts[joiner].name),
        }
        self.start(joiner).await;
    }

    /// Starts a host's node, and checks what it retained before any message can reach it.
    pub(crate) async fn start(&mut self, host: usize) {
        self.hosts[host].start().await;
        // Less than the minimum message latency.
        tokio::time::sleep(Duration::from_millis(1)).await;
        invariants::acknowledged::after_a_restart(self, host);
    }

    /// Kills only the node process; its instances keep running.
    pub(crate) async fn crash(&mut self, host: usize) {
        self.hosts[host].end(Death::Process).await;
    }

    /// Powers off the host; only its disk survives.
    pub(crate) async fn kill(&mut self, host: usize) {
        self.hosts[host].end(Death::Host).await;
    }

    /// Pauses or resumes the node process.
    pub(crate) fn stall(&self, host: usize, stalled: bool) {
        if let Some(running) = &self.hosts[host].running {
            self.trace.record(self.hosts[host].name.as_str(), if stalled { "stall" } else { "go on" }, &[]);
            running.life.stall(stalled);
            self.fabric.pause(self.hosts[host].key, stalled);
        }
    }

    /// Sets whether the node tampers with the records that it relays.
    pub(crate) fn forge(&self, host: usize, forges: bool) {
        if let Some(running) = &self.hosts[host].running {
            self.trace.record(self.hosts[host].name.as_str(), if forges { "lies" } else { "is honest" }, &[]);
            running.life.set_forges(forges);
        }
    }

    /// Sends a message on behalf of the node on `from`.
    pub(crate) fn send_as(&self, from: usize, to: usize, bytes: Vec<u8>) {
        self.fabric.send(self.hosts[from].key, self.hosts[to].key, bytes);
    }

    /// Sets a crash point for the node process.
    pub(crate) fn light(&self, host: usize, fuse: Fuse) {
        if let Some(running) = &self.hosts[host].running {
            self.trace.record(self.hosts[host].name.as_str(), &format!("{fuse:?}"), &[]);
            running.life.light(fuse);
        }
    }

    /// Whether the node's process runs.
    pub(crate) fn runs(&self, host: usize) -> bool {
        self.hosts[host].running.is_some()
    }

    /// Whether a host's node is a member, according to the users' requests.
    pub(crate) fn is_member(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        host.belongs() && !self.journal.removed().contains(&host.key)
    }

    /// The hosts whose nodes run.
    pub(crate) fn up(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.runs(*host)).collect()
    }

    pub(crate) fn handle(&self, host: usize) -> NodeHandle {
        self.hosts[host].running.as_ref().expect("only a node that runs has a door").handle.clone()
    }

    pub(crate) fn view(&self, host: usize) -> Arc<View> {
        self.handle(host).view()
    }

    /// Sends a request and runs the world until the response arrives. Returns `None` on timeout.
    pub(crate) async fn ask(&mut self, host: usize, request: Request) -> Option<Result<Response, Refusal>> {
        let handle = self.handle(host);
        let answer = tokio::spawn(async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, handle.request(request)).await;
            answer.ok()
        });
        self.answer(answer).await
    }

    /// Runs the world until the task has finished.
    pub(crate) async fn answer<T>(&mut self, answer: JoinHandle<T>) -> T {
        while !answer.is_finished() {
            self.step(Duration::from_millis(5)).await;
        }
        answer.await.expect("asking does not panic")
    }

    /// Runs the world for `span`.
    pub(crate) async fn run_for(&mut self, span: Duration) {
        let end = Instant::now() + span;
        while Instant::now() < end {
            let left = end - Instant::now();
            self.step(left.min(STEP)).await;
        }
    }

    /// Runs the world until `holds` succeeds. After `limit`, panics with `what` and the last error.
    pub(crate) async fn until(
        &mut self,
        limit: Duration,
        what: &str,
        mut holds: impl FnMut(&World) -> Result<(), String>,
    ) {
        let end = Instant::now() + limit;
        loop {
            let Err(complaint) = holds(self) else { return };
            assert!(Instant::now() < end, "after {limit:?} not yet so: {what}: {complaint}");
            self.step(STEP).await;
        }
    }

    /// Repairs all links, disks, blob stores and servers, resumes paused nodes, and starts every node except those of
    /// `dead` hosts.
    pub(crate) async fn heal(&mut self, dead: &[usize]) {
        self.fabric.heal_all();
        self.fabric.set_weather(Weather::FAIR);
        self.buckets.heal();
        self.authority.heal();
        for host in 0..self.hosts.len() {
            self.hosts[host].is_tunnel_closed = false;
            self.hosts[host].keeper.set_commands_hang(false);
            self.hosts[host].keeper.with_volumes(|volumes| volumes.is_repaired = true);
            self.hosts[host].receiver.set_unreachable(false);
            self.hosts[host].platter().repair();
            if let Some(disk) = &self.hosts[host].ledger_disk {
                disk.repair();
            }
            self.hosts[host].shelf.set_corrupts(false);
            self.stall(host, false);
            self.forge(host, false);
            if let Some(running) = &self.hosts[host].running {
                running.life.extinguish();
            }
            if !dead.contains(&host) {
                self.ensure_started(host).await;
            }
        }
    }

    /// Starts a node unless it runs. Like the binary, a former member only stops the instances that it has left.
    pub(crate) async fn ensure_started(&mut self, host: usize) {
        match self.runs(host) {
            false if self.hosts[host].belongs() => self.start(host).await,
            false if !self.hosts[host].keeper.living().is_empty() => self.hosts[host].keeper.die(false),
            _ => {}
        }
    }

    /// Advances time while no node runs, which makes even days cheap.
    pub(crate) async fn pass(&mut self, span: Duration) {
        assert!(self.up().is_empty(), "time goes by only where nobody lives in it");
        self.step(span).await;
    }

    async fn step(&mut self, span: Duration) {
        tokio::time::sleep(span).await;
        let open = self.hosts.iter().filter(|host| !host.is_tunnel_closed);
        let offers: Vec<_> =
            open.filter_map(|it| Some((it.name.clone(), it.key, it.keeper.proxies().local_runs()?))).collect();
        for host in &mut self.hosts {
            host.keeper.proxies().exchange(|node| {
                let mut offers = offers.iter().filter(|(name, ..)| name.to_string() == node.as_str());
                offers.find(|(_, key, _)| !self.fabric.is_cut(host.key, *key)).map(|(.., runs)| runs)
            });
            match host.ended().await {
                None | Some(End::Crashed | End::Returned(Err(_) | Ok(Some(_)))) => {}
                Some(End::Returned(Ok(None))) => {
                    panic!("the loop of {} returned although nobody stopped it", host.name)
                }
            }
            if host.running.is_none() && host.binaries.is_replaced() {
                host.start().await;
                // Until its first turn, the node shows nothing.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        invariants::all_along(self);
        self.end_if_violated();
    }

    /// Ends the world if a check has failed. The trace has the message, so the panic hook does not run.
    pub(crate) fn end_if_violated(&self) {
        let violations: Vec<String> = self.trace.violations().iter().map(ToString::to_string).collect();
        if !violations.is_empty() {
            resume_unwind(Box::new(violations.join("\n")));
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.fabric.clear();
    }
}
