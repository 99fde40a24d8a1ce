//! Several engines with one ledger, one CA and their proxies, for tests. The ledger is real, but has no Raft.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{NodeKey, NodeName};
use narun_core::plan::ProcessEvent;
use narun_core::time::Now;
use narun_crdt::admission::Role;
use narun_crdt::certificate::task::{Outcome, Task};
use narun_gossip_core::event::{Admit, NetworkEvent};
use narun_ledger_core::command::{Command, Reply, Stamped};
use narun_ledger_core::leader::{Leader, Wants};
use narun_ledger_core::machine::Machine;
use narun_ledger_core::question::{Answer, LedgerStatus, Question};

use super::ca::Ca;
use crate::certificates::view::CertificateView;
use crate::effect::{Effect, Response};
use crate::input::{Input, LedgerEvent, Request, SecretEvent};
use crate::tests::Node;
use crate::{Engine, Stored, next_boot};

const STEP: Duration = Duration::from_millis(100);

/// The time limit of [`World::until`].
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Host {
    pub(super) node: Node,
    has_ingress: bool,
    pub(super) is_up: bool,
    /// Whether the proxy ignores new challenges.
    pub(super) is_stuck: bool,
    answered: BTreeSet<String>,
    tasks: VecDeque<(u64, Task)>,
    outcomes: VecDeque<(u64, Outcome)>,
    inbox: Vec<Input>,
}

pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) ca: Ca,
    pub(super) rng: ChaCha8Rng,
    pub(super) now: Now,
    machine: Machine,
    leader: Leader,
    pub(super) wants: Wants,
    index: u64,
}

fn key(at: usize) -> NodeKey {
    NodeKey([at as u8 + 1; 32])
}

impl World {
    /// Starts a node for each entry of `ingress`. Certificates are valid for 90 days.
    pub(super) fn new(seed: u64, ingress: &[bool]) -> Self {
        let (now, machine) = (Node::founder().now, Machine::default());
        let (leader, rng) = (Leader::begin(now.mono, &machine), ChaCha8Rng::seed_from_u64(seed));
        let ca = Ca { lifetime: Duration::from_secs(90 * 86_400), ..Ca::default() };
        let mut world = Self { hosts: Vec::new(), ca, rng, now, machine, leader, wants: Wants::default(), index: 0 };
        ingress.iter().for_each(|has_ingress| world.add(*has_ingress));
        world
    }

    pub(super) fn add(&mut self, has_ingress: bool) {
        let at = self.hosts.len();
        let welcome = self.hosts.first_mut().map(|Host { node, .. }| {
            let (ttl, secret) = (Duration::from_secs(60), [at as u8; 32]);
            node.request(Request::CreateTicket { ttl, uses: 1, role: Role::MEMBER, secret }).unwrap();
            let (name, addresses) = (NodeName::new(&format!("n{}", at + 1)).unwrap(), vec![format!("n{at}:7000")]);
            let admit = Admit { key: key(at), name, addresses, secret, version: env!("CARGO_PKG_VERSION").into() };
            let Ok(Response::Admitted(welcome)) = node.request(Request::Admit(admit)) else { panic!("not admitted") };
            *welcome
        });
        let node = Node::start(at as u8 + 1, welcome, Stored::new(), self.now.mono.0);
        let (answered, tasks, outcomes, inbox) = Default::default();
        let host = Host { node, has_ingress, is_up: false, is_stuck: false, answered, tasks, outcomes, inbox };
        self.hosts.push(host);
        self.start(at);
        self.wait(Duration::from_secs(3));
    }

    /// Starts a node from its disk.
    pub(super) fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let mut config = std::mem::replace(&mut host.node.engine, Node::founder().engine).cluster.config;
        config.proxy.facts.https = host.has_ingress.then(|| "127.0.0.1:443".parse().unwrap());
        let node = &mut host.node;
        next_boot(&mut node.stored, self.now.wall).unwrap();
        (node.engine, node.now) = (Engine::restore(&node.stored, config, at as u64, self.now).unwrap(), self.now);
        node.effects.clear();
        node.inputs(vec![BlobEvent::Holding(Vec::new()).into(), ProcessEvent::Holding(Vec::new()).into()]);
        self.connect(at, NetworkEvent::Connected);
        self.hosts[at].is_up = true;
    }

    /// Kills a host with its proxy, and with all messages and tasks that it has not finished.
    pub(super) fn kill(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.is_up = false;
        self.connect(at, NetworkEvent::Broken);
        let host = &mut self.hosts[at];
        (host.answered, host.tasks, host.outcomes, host.inbox) = Default::default();
    }

    fn connect(&mut self, at: usize, event: fn(NodeKey) -> NetworkEvent) {
        for other in self.live() {
            self.hosts[other].inbox.push(event(key(at)).into());
            self.hosts[at].inbox.push(event(key(other)).into());
        }
    }

    pub(super) fn live(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.hosts[*at].is_up).collect()
    }

    pub(super) fn engines(&self) -> impl Iterator<Item = &Engine> {
        self.hosts.iter().filter(|host| host.is_up).map(|host| &host.node.engine)
    }

    /// The first live node.
    pub(super) fn node(&mut self) -> &mut Node {
        &mut self.hosts.iter_mut().find(|host| host.is_up).unwrap().node
    }

    pub(super) fn issuer(&self) -> Option<usize> {
        self.live().into_iter().find(|at| self.hosts[*at].node.engine.components.certificates.is_issuer)
    }

    /// The row of the first host, as the first live node shows it.
    pub(super) fn row(&self) -> CertificateView {
        self.engines().next().unwrap().view().certificates.hosts[0].clone()
    }

    /// The problems about certificates, as code and message.
    pub(super) fn problems(&self) -> Vec<String> {
        let view = self.engines().next().unwrap().view();
        let problems = view.problems.iter().filter(|problem| problem.code.words().1 == "certificate");
        problems.map(|problem| format!("{}: {}", problem.code.words().0, problem.message)).collect()
    }

    /// The chain with which each live ingress node serves a host.
    pub(super) fn served(&self, name: &str) -> Vec<Option<String>> {
        let chain = |host: &Host| {
            let all = &host.node.engine.components.certificates.for_proxy().certificates;
            let served = all.iter().find(|served| served.hosts.iter().any(|host| host == name))?;
            let fits = served.key.name.area().is_none() || served.chain.ends_with(served.key.name.as_str());
            assert!(fits, "the key is that of the certificate: {served:?}");
            Some(served.chain.clone())
        };
        self.hosts.iter().filter(|host| host.is_up && host.has_ingress).map(chain).collect()
    }

    /// Whether all live ingress nodes serve a host with one certificate.
    pub(super) fn serves(&self, name: &str) -> bool {
        let chains = self.served(name);
        chains.iter().all(|chain| chain.is_some() && *chain == chains[0])
    }

    #[track_caller]
    pub(super) fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now.mono + PATIENCE;
        while !condition(self) {
            assert!(self.now.mono < deadline, "timed out: {:?}", self.node().engine.view().certificates);
            self.step();
        }
    }

    pub(super) fn wait(&mut self, span: Duration) {
        let end = self.now.mono + span;
        while self.now.mono < end {
            self.step();
        }
    }

    /// Sets all wall clocks forward, and lets the nodes act on it.
    pub(super) fn skip(&mut self, span: Duration) {
        self.now.wall = self.now.wall.plus(span);
        self.wait(Duration::from_secs(15));
    }

    /// Lets time pass without a turn, as on overloaded hosts. The nodes then get the outcomes of their tasks first.
    pub(super) fn stall(&mut self, span: Duration) {
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall.plus(span) };
        for host in self.hosts.iter_mut().filter(|host| host.is_up) {
            let outcomes = host.outcomes.drain(..);
            host.node.now = self.now;
            host.node.inputs(outcomes.map(|(id, it)| Input::Certified { id, outcome: Box::new(it) }).collect());
        }
    }

    pub(super) fn step(&mut self) {
        self.now = Now { mono: self.now.mono + STEP, wall: self.now.wall.plus(STEP) };
        let voters = (0..self.hosts.len()).map(key).collect();
        for command in self.leader.due(self.now, &self.machine, &self.wants, &voters) {
            self.apply(command);
        }
        // Effects are carried out one step after their turn, so that a kill can come between.
        for at in self.live() {
            for effect in std::mem::take(&mut self.hosts[at].node.effects) {
                self.perform(at, effect);
            }
            self.run_shells(at);
        }
        for host in self.hosts.iter_mut().filter(|host| host.is_up) {
            let is_due = host.node.engine.next_deadline() <= self.now.mono;
            let is_changed = host.node.engine.components.certificates.is_dirty;
            host.node.now = self.now;
            if is_due || is_changed || !host.inbox.is_empty() {
                host.node.inputs(std::mem::take(&mut host.inbox));
                assert_eq!(host.node.engine.overlooked, 0);
            }
        }
    }

    fn perform(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => {
                let to = self.hosts.get_mut(usize::from(to.0[0]) - 1).filter(|host| host.is_up);
                to.into_iter()
                    .for_each(|to| to.inbox.push(NetworkEvent::Message { from: key(at), bytes: bytes.clone() }.into()));
            }
            Effect::AskLedger { id, question } => {
                let answer = self.answer(at, question);
                self.hosts[at].inbox.push(Input::Ledger(LedgerEvent::Answered { id, answer }));
            }
            Effect::Wants(wants) => self.wants = Wants { version: self.wants.version + 1, ..Wants::clone(&wants) },
            Effect::Seal(sealing) => {
                let (name, id, version, sealed) = (sealing.name, sealing.id, sealing.new_version, sealing.sealed);
                let readers = sealing.readers.into_iter().map(|(reader, _)| reader).collect();
                self.hosts[at].inbox.push(Input::Secret(SecretEvent::Sealed { name, id, version, readers, sealed }));
            }
            Effect::Certify { id, task } => self.hosts[at].tasks.push_back((id, *task)),
            _ => {}
        }
    }

    /// The proxy and the CA each take a random number of steps.
    fn run_shells(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if !host.is_stuck && self.rng.random_bool(0.3) {
            let challenges = &host.node.engine.components.certificates.for_proxy().challenges;
            host.answered = challenges.iter().map(|challenge| challenge.key_authorization.clone()).collect();
        }
        host.node.engine.components.certificates.proxy_answers(host.answered.clone());
        if self.rng.random_bool(0.5) {
            let outcomes = host.outcomes.drain(..);
            host.inbox.extend(outcomes.map(|(id, outcome)| Input::Certified { id, outcome: Box::new(outcome) }));
        }
        for (id, task) in std::mem::take(&mut host.tasks) {
            // The CA reaches every working proxy that has had time to learn of the order.
            let is_reached = |host: &&Host| {
                let is_settled = self.now.wall.since(host.node.engine.cluster.started_at) > Duration::from_secs(2);
                host.is_up && host.has_ingress && !host.is_stuck && is_settled
            };
            let proxies: Vec<_> = self.hosts.iter().filter(is_reached).map(|host| &host.answered).collect();
            let outcome = self.ca.run(task, self.now.wall, &proxies);
            self.hosts[at].outcomes.push_back((id, outcome));
        }
    }

    fn answer(&mut self, at: usize, question: Question) -> Answer {
        match question {
            Question::Renew { session, known, wall, .. } => {
                match self.leader.renew(session, wall, self.now, &self.machine) {
                    true => Answer::Renewed(Box::new(self.machine.update_for(&key(at), known))),
                    false => Answer::NoSession,
                }
            }
            Question::Propose(command) => {
                let reply = self.apply(command);
                Answer::Applied { index: self.index, reply }
            }
            Question::Survey(scope) => Answer::Survey(Box::new(self.machine.survey(scope, self.stamp()))),
            Question::Failed => Answer::Failed(self.machine.failed()),
            _ => Answer::Status(LedgerStatus { voters: vec![key(0)], leader: Some(key(0)), ..LedgerStatus::default() }),
        }
    }

    fn stamp(&self) -> narun_ledger_core::time::LedgerTime {
        self.leader.stamp(self.now.mono, &self.machine)
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        self.machine.apply(self.index, &Stamped { at: self.stamp(), command, wall: self.now.wall })
    }
}
