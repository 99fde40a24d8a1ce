//! The cron benchmarks that need library access. Prints one JSON object per line. `benches/cron.sh` runs this program.
//!
//! `library claims COUNT FOLDER` starts three processes, each with a transport, a ledger and its own database under the
//! folder. Each in turn holds a lease and claims slots sequentially. A claim is timed from request to response, by
//! which time a majority has stored it on disk and it has been applied.
//!
//! `library schedules COUNT` parses COUNT schedules and finds the next slot of each, as a node does for its specs.

#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader as AsyncReader, Lines, Stdin};
use tokio::sync::mpsc;

use narun_core::ids::{NodeKey, RunId, ServiceName};
use narun_core::time::{Mono, Now, Wall};
use narun_crdt::admission::Peer;
use narun_crdt::document::RevisionId;
use narun_gossip::transport::{Transport, TransportConfig};
use narun_identity::Identity;
use narun_ledger::command::{self, Claim, CronKey, Decide, LeaseKey, Reply, SessionId};
use narun_ledger::leader::{Wanted, Wants};
use narun_ledger::question::{Answer, Question};
use narun_ledger::raft::store::Store;
use narun_ledger::raft::streams::{Streams, serve};
use narun_ledger::raft::{Ledger, Settings};
use narun_ledger::run::{OnNodeLoss, Overlap, RunEnd, RunStatus, Trigger};
use narun_ledger::time::Slot;
use narun_ledger::voters::Candidate;
use narun_spec::schedule::{Schedule, Zone};

type Failure = Box<dyn Error + Send + Sync>;

/// The size of the smallest cluster that survives a node failure.
const NODES: usize = 3;

/// Timeout for anything that is not measured.
const PATIENCE: Duration = Duration::from_secs(30);

/// Polling interval for anything that is not measured.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Session renewal interval, the same as a node's.
const RENEW_EVERY: Duration = Duration::from_millis(500);

/// The slot that counts as decided before the first claim. All slots are long past, so no claim is early.
const FIRST: u64 = 1_000_000;

fn main() -> Result<(), Failure> {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["claims", count, folder] => claims(count.parse()?, Path::new(folder)),
        ["schedules", count] => schedules(count.parse()?),
        // Started by `claims`.
        ["node", folder] => tokio::runtime::Runtime::new()?.block_on(node(Path::new(folder))),
        _ => Err("library claims COUNT FOLDER | library schedules COUNT".into()),
    }
}

// ---- Schedules ------------------------------------------------------------------------------------------------------

fn schedules(count: u64) -> Result<(), Failure> {
    let zones = [Zone::UTC, Zone::parse("Europe/Berlin")?, Zone::parse("America/New_York")?];
    // Distinct schedules of every common kind.
    let written: Vec<(String, Zone, String)> = (0..count)
        .map(|n| {
            let (minute, hour, zone) = (n % 60, n / 60 % 24, zones[usize::try_from(n / 7 % 3).unwrap_or(0)]);
            let expression = match n % 5 {
                0 => format!("{minute} {hour} * * *"),
                1 => format!("{minute} {hour} * * MON-FRI"),
                2 => format!("*/{} {hour} * * *", n % 29 + 2),
                3 => format!("H {hour} L * *"),
                _ => format!("@every {}s", n % 3_600 + 1),
            };
            (expression, zone, format!("spec-{n}"))
        })
        .collect();
    let now = wall();
    let began = Instant::now();
    let mut due = 0_u64;
    let mut loaded = Vec::with_capacity(written.len());
    for (expression, zone, name) in &written {
        let schedule = Schedule::parse(expression, *zone, name)?;
        due += u64::from(schedule.next_after(now).is_some());
        loaded.push(schedule);
    }
    let took = began.elapsed();
    if due != count {
        return Err(format!("{} of {count} schedules are never due", count - due).into());
    }
    println!("{}", json!({"what": "schedules loaded", "count": loaded.len(), "seconds": took.as_secs_f64()}));
    Ok(())
}

fn wall() -> Wall {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

// ---- Claims: the controller -----------------------------------------------------------------------------------------

/// A child process that acts as a node.
struct Member {
    child: Child,
    says: BufReader<ChildStdout>,
    hears: ChildStdin,
    peer: String,
}

impl Member {
    fn start(folder: &Path) -> Result<Self, Failure> {
        std::fs::create_dir_all(folder)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("node").arg(folder).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let (hears, says) = (child.stdin.take(), child.stdout.take());
        let (Some(hears), Some(says)) = (hears, says) else { return Err("a child without pipes".into()) };
        let mut member = Self { child, says: BufReader::new(says), hears, peer: String::new() };
        member.peer = member.hear()?;
        Ok(member)
    }

    fn hear(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        match self.says.read_line(&mut line)? {
            0 => Err("a node has ended".into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }

    fn bid(&mut self, words: &str) -> Result<String, Failure> {
        writeln!(self.hears, "{words}")?;
        self.hear()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn claims(count: usize, folder: &Path) -> Result<(), Failure> {
    let mut members = Vec::new();
    for number in 0..NODES {
        members.push(Member::start(&folder.join(format!("n{number}")))?);
    }
    let peers: Vec<String> = members.iter().map(|member| member.peer.clone()).collect();
    let peers = peers.join(" ");
    for member in &mut members {
        member.bid(&format!("members {peers}"))?;
    }
    members[0].bid("found")?;
    // Open all sessions concurrently: no lease is granted until the voters' clocks are known.
    for member in &mut members {
        writeln!(member.hears, "open")?;
    }
    for member in &mut members {
        member.hear()?;
    }
    let mut figures: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    // The first round is a warm-up: it opens connections and touches memory pages.
    for round in 0..11 {
        for member in &mut members {
            let told = member.bid(&format!("claim {}", count.div_ceil(10 * NODES)))?;
            let (role, list) = told.split_once(' ').ok_or("a node claimed nothing")?;
            let role = if role == "leads" { "the leader's own" } else { "another voter's" };
            let list: Result<Vec<u64>, _> = list.split(' ').map(str::parse).collect();
            if round > 0 {
                figures.entry(role).or_default().extend(list?);
            }
        }
    }
    let all = figures.values().flatten().copied().collect();
    figures.insert("anybody's", all);
    for (by, mut list) in figures {
        list.sort_unstable();
        let share = |percent: usize| list[(list.len() * percent / 100).min(list.len() - 1)] as f64 / 1_000.0;
        let told = json!({
            "what": "claim through three nodes", "by": by, "p50_ms": share(50), "p99_ms": share(99), "count": list.len(),
        });
        println!("{told}");
    }
    Ok(())
}

// ---- Claims: a node -------------------------------------------------------------------------------------------------

async fn node(folder: &Path) -> Result<(), Failure> {
    let (sender, mut inputs) = mpsc::channel::<narun_gossip::event::NetworkEvent>(1_024);
    let identity = Identity::generate();
    let own = identity.key();
    let transport = Transport::start(TransportConfig { identity, listen: "127.0.0.1:0".parse()? }, sender).await?;
    // Transport events are meant for an engine, and there is none.
    tokio::spawn(async move { while inputs.recv().await.is_some() {} });
    let (log, machines, _thread) = Store::open(&folder.join("ledger.redb"))?.run();
    let wire = Arc::new(Streams::new(transport.clone()));
    let began = Instant::now();
    let clock = Arc::new(move || Now { mono: Mono(0) + began.elapsed(), wall: wall() });
    let seed = u64::from(std::process::id());
    let (ledger, _running) = Ledger::start(Settings::new(own, seed), (log, machines), wire, clock).await?;
    tokio::spawn(serve(transport.clone(), ledger.clone()));
    println!("{own}={}", transport.listen_address());
    let orders = AsyncReader::new(tokio::io::stdin()).lines();
    let assignment = Assignment { own, transport, ledger, session: None, claimed: FIRST };
    assignment.obey(orders).await
}

struct Assignment {
    own: NodeKey,
    transport: Transport,
    ledger: Ledger,
    session: Option<SessionId>,
    /// The last slot that this node claimed.
    claimed: u64,
}

impl Assignment {
    async fn obey(mut self, mut orders: Lines<AsyncReader<Stdin>>) -> Result<(), Failure> {
        while let Some(order) = orders.next_line().await? {
            let words: Vec<&str> = order.split(' ').collect();
            match words[..] {
                ["members", ref peers @ ..] => {
                    self.members(peers)?;
                    println!("done");
                }
                ["found"] => {
                    self.ledger.found().await?;
                    println!("done");
                }
                ["open"] => {
                    self.open().await?;
                    println!("done");
                }
                ["claim", count] => println!("{}", self.claims(count.parse()?).await?),
                _ => return Err(format!("no order: `{order}`").into()),
            }
        }
        Ok(())
    }

    /// Sets the members. Each is the only candidate for the lease of the cron job named after its key.
    fn members(&self, written: &[&str]) -> Result<(), Failure> {
        let mut peers = Vec::new();
        for one in written {
            let (key, address) = one.split_once('=').ok_or("a member is KEY=ADDRESS")?;
            peers.push(Peer { key: key.parse()?, addresses: vec![address.to_owned()] });
        }
        let candidate = |peer: &Peer| Candidate { node: peer.key, down_for: None, can_vote: true, is_leaving: false };
        self.ledger.members(peers.iter().map(candidate).collect());
        let mut leases = BTreeMap::new();
        for peer in &peers {
            let wanted = Wanted { nodes: vec![peer.key], begin: Slot(FIRST) };
            leases.insert(LeaseKey::Cron(cron_job(&peer.key)?), wanted);
        }
        self.ledger.wants(Arc::new(Wants { may_upgrade: false, version: 1, leases }));
        self.transport.set_members(peers);
        Ok(())
    }

    /// Waits until all members vote and this node has a session and its lease, then keeps renewing the session.
    async fn open(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + PATIENCE;
        let mut standing = self.ledger.status();
        let all_vote = standing.wait_for(|standing| standing.voters.len() == NODES && standing.leader.is_some());
        tokio::time::timeout(PATIENCE, all_vote).await??;
        let session = loop {
            match self.propose(command::Command::Open { node: self.own, boot_id: 1 }).await {
                Ok((_, Reply::Opened(session))) => break session,
                answer if Instant::now() > deadline => return Err(format!("no session: {answer:?}").into()),
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        };
        self.session = Some(session);
        loop {
            let asked = self.ledger.ask(Question::Renew { session, known: 0, wall: wall(), offer: None }).await;
            if matches!(&asked, Answer::Renewed(concerns) if concerns.cron_jobs.iter().any(|cron_job| cron_job.is_held))
            {
                break;
            }
            if Instant::now() > deadline {
                return Err(format!("no lease: {asked:?}").into());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let ledger = self.ledger.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                ledger.ask(Question::Renew { session, known: u64::MAX, wall: wall(), offer: None }).await;
            }
        });
        Ok(())
    }

    async fn propose(&self, command: command::Command) -> Result<(u64, Reply), Failure> {
        match self.ledger.ask(Question::Propose(command)).await {
            Answer::Applied { index, reply } => Ok((index, reply)),
            other => Err(format!("not applied: {other:?}").into()),
        }
    }

    /// Claims `count` slots. Returns the node's role and the duration of each claim in microseconds.
    async fn claims(&mut self, count: usize) -> Result<String, Failure> {
        let leads = self.ledger.status().borrow().leader == Some(self.own);
        let mut told = if leads { "leads".to_owned() } else { "follows".to_owned() };
        for _ in 0..count {
            told.push_str(&format!(" {}", self.claim().await?.as_micros()));
        }
        Ok(told)
    }

    async fn claim(&mut self) -> Result<Duration, Failure> {
        let session = self.session.ok_or("no session is open")?;
        let (cron_job, cursor, slot) = (cron_job(&self.own)?, Slot(self.claimed), Slot(self.claimed + 1));
        let mut id = [0; 16];
        id[..8].copy_from_slice(&slot.0.to_be_bytes());
        id[8..].copy_from_slice(&self.own.0[..8]);
        let run = RunId(id);
        let claim = Claim {
            run,
            trigger: Trigger::Slot(slot),
            scheduled: slot.wall(),
            revision: RevisionId { number: 1, hash: [1; 4] },
            overlap: Overlap::Allow,
            attempts_max: 1,
            on_node_loss: OnNodeLoss::Fail,
            history_limit: 20,
        };
        let decide =
            Decide { cron_job: cron_job.clone(), session, cursor, gaps: Vec::new(), claim: Some(claim), upto: slot };
        let began = Instant::now();
        let (_, reply) = self.propose(command::Command::Decide(decide)).await?;
        let took = began.elapsed();
        let Reply::Granted(fence) = reply else { return Err(format!("not granted: {reply:?}").into()) };
        self.claimed = slot.0;
        // Reporting the result is not measured. It keeps the ledger as small as on a real node.
        let end =
            RunEnd { status: RunStatus::Success, at: wall(), code: Some(0), signal: None, error: None, started: None };
        self.propose(command::Command::Ended { cron_job, run, fence, end, again: false }).await?;
        Ok(took)
    }
}

fn cron_job(node: &NodeKey) -> Result<CronKey, Failure> {
    Ok(CronKey { is_workflow: false, name: ServiceName::new(&format!("job-{}", node.short()))?, node: None })
}
