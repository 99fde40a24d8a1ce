//! Tests with manually driven engines: a single node, and two nodes that exchange messages. Whole clusters are tested
//! in `tests/netsim/`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, RunId};
use narun_core::image::Image;
use narun_core::plan::{Ended, Kept, LaunchPlan, ProcessEvent};
use narun_core::refusal::RefusalCode;
use narun_core::testing::some_capacity;
use narun_core::time::Wall;
use narun_crdt::admission::Role;
use narun_crdt::testing::HashSignatures;
use narun_gossip_core::event::{Admit, NetworkEvent};
use narun_gossip_core::membership::{Believed, Liveness};
use narun_gossip_core::message::Message;
use narun_ledger_core::question::{Answer, Question};
use narun_spec::ServiceSpec;

use crate::effect::{Committed, Effect, Response, Table};
use crate::input::{Deploy, FilesEvent, LedgerEvent, Request};
use crate::view::{InstanceState, RevisionStatus};
use crate::*;

pub(crate) const BINARY: BlobHash = BlobHash([7; 32]);

/// An engine with a disk that commits immediately, and the effects that it has emitted.
pub(crate) struct Node {
    pub(crate) engine: Engine,
    pub(crate) stored: Stored,
    pub(crate) now: Now,
    /// Whether logs are read at once. Each run has one line, which names it.
    pub(crate) reads_logs: bool,
    /// The runs that are not found alive. All others are, at once.
    pub(crate) exited_unnoticed: Vec<RunId>,
    /// If set, collects the confirmations of catalog writes, which the engine then does not get.
    pub(crate) unsynced: Option<Vec<Input>>,
    pub(crate) effects: VecDeque<Effect>,
    requests: u64,
}

fn founding() -> Founding {
    Founding { founder: NodeKey([1; 32]), name: NodeName::new("n1").unwrap(), at: Wall(1), nonce: [0; 16] }
}

fn config(node: u8, welcome: Option<Welcome>) -> EngineConfig {
    EngineConfig {
        signatures: Arc::new(HashSignatures(NodeKey([node; 32]))),
        founding: founding(),
        welcome,
        name: NodeName::new(&format!("n{node}")).unwrap(),
        addresses: vec![format!("10.0.0.{node}:7000")],
        platform: Platform::new("linux", "amd64"),
        labels: BTreeMap::new(),
        capacity: some_capacity(),
        host_zones: None,
        data_dir: "/data".into(),
        recipient: format!("age1n{node}"),
        user: "nobody".into(),
        slots: 4,
        store_max: None,
        http: None,
        proxy: Default::default(),
        members_max: MEMBERS_MAX,
        refuses_root: false,
        token_users: Default::default(),
        omits_watchdog_pid: false,
    }
}

impl Node {
    /// Searches for problems now.
    pub(crate) fn problems(&mut self) -> Vec<crate::view::Problem> {
        let Ok(Response::Problems(problems)) = self.request(Request::Problems) else { panic!("no list of problems") };
        problems
    }

    pub(crate) fn start(node: u8, welcome: Option<Welcome>, stored: Stored, mono: u64) -> Self {
        Self::start_with(node, welcome, stored, mono, vec![])
    }

    /// Starts a node whose keeper holds `kept`.
    pub(crate) fn start_with(
        node: u8,
        welcome: Option<Welcome>,
        mut stored: Stored,
        mono: u64,
        kept: Vec<Kept>,
    ) -> Self {
        let now = Now { mono: Mono(mono), wall: Wall(1_000_000 + mono) };
        next_boot(&mut stored, now.wall).unwrap();
        let engine = Engine::restore(&stored, config(node, welcome), u64::from(node), now).unwrap();
        let mut one = Self {
            engine,
            stored,
            now,
            reads_logs: true,
            exited_unnoticed: Vec::new(),
            unsynced: None,
            effects: VecDeque::new(),
            requests: 0,
        };
        one.input(Input::Blob(BlobEvent::Holding(vec![])));
        one.input(Input::Process(ProcessEvent::Holding(kept)));
        one
    }

    /// Removes and returns the effects for which `wanted` returns a value.
    pub(crate) fn take<T>(&mut self, wanted: impl Fn(&Effect) -> Option<T>) -> Vec<T> {
        let mut taken = Vec::new();
        self.effects.retain(|effect| match wanted(effect) {
            Some(found) => {
                taken.push(found);
                false
            }
            None => true,
        });
        taken
    }

    pub(crate) fn founder() -> Self {
        Self::start(1, None, Stored::new(), 0)
    }

    pub(crate) fn input(&mut self, input: Input) {
        self.inputs(vec![input]);
    }

    /// Passes several inputs in one turn.
    pub(crate) fn inputs(&mut self, inputs: Vec<Input>) {
        let turn = self.engine.handle(self.now, inputs);
        self.effects.extend(turn.now);
        let mut pending = turn.pending;
        for change in pending.take_changes() {
            match change.value {
                Some(value) => self.stored.insert((change.table, change.key), value),
                None => self.stored.remove(&(change.table, change.key)),
            };
        }
        let mut synced = Vec::new();
        for effect in pending.release(&Committed::after_sync()) {
            match effect {
                Effect::Synced(write) => self.unsynced.as_mut().unwrap_or(&mut synced).push(Input::Synced(write)),
                effect => self.effects.push_back(effect),
            }
        }
        if !synced.is_empty() {
            self.inputs(synced);
        }
        let asked = self.take(|effect| if let Effect::CheckAlive { run, .. } = effect { Some(*run) } else { None });
        for run in asked {
            if !self.exited_unnoticed.contains(&run) {
                self.input(Input::Process(ProcessEvent::Alive { run }));
            }
        }
        let reads = self.take(|effect| match effect {
            Effect::ReadLastLines { log, run } => Some((log.service.clone(), *run)),
            _ => None,
        });
        for (service, run) in if self.reads_logs { reads } else { Vec::new() } {
            self.input(Input::Files(FilesEvent::LastLines { service, run, lines: vec![format!("output of {run}")] }));
        }
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        let end = self.now.mono + span;
        loop {
            let next = self.engine.next_deadline().min(end).max(self.now.mono);
            self.now.wall = self.now.wall.plus(next.since(self.now.mono));
            self.now.mono = next;
            self.input(Input::Tick);
            if next == end {
                break;
            }
        }
    }

    /// Advances time in one jump, as on a host that was suspended.
    pub(crate) fn jump(&mut self, span: Duration) {
        self.now = Now { mono: self.now.mono + span, wall: self.now.wall.plus(span) };
        self.input(Input::Tick);
    }

    pub(crate) fn request(&mut self, request: Request) -> Result<Response, effect::Refusal> {
        self.requests += 1;
        let id = self.requests;
        self.input(Input::Request { id, request });
        // This node has no ledger.
        let surveys = self.take(|effect| match effect {
            Effect::AskLedger { id, question: Question::Survey(_) } => Some(*id),
            _ => None,
        });
        for id in surveys {
            self.input(Input::Ledger(LedgerEvent::Answered { id, answer: Answer::NotLeader { leader: None } }));
        }
        let at = self.effects.iter().position(|effect| matches!(effect, Effect::Reply { id: of, .. } if *of == id));
        match self.effects.remove(at.expect("every request is answered")) {
            Some(Effect::Reply { response, .. }) => response,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn deploy(&mut self, yaml: &str) -> Result<Response, effect::Refusal> {
        self.deploy_binary(yaml, BINARY)
    }

    pub(crate) fn deploy_binary(&mut self, yaml: &str, hash: BlobHash) -> Result<Response, effect::Refusal> {
        self.input(Input::Blob(BlobEvent::Stored(hash, 100)));
        let image = Image {
            platform: Platform::new("linux", "amd64"),
            hash,
            size: 100,
            file_name: "app".into(),
            release: None,
            container: None,
        };
        let spec = ServiceSpec::parse(yaml).unwrap();
        self.request(Request::Deploy(Box::new(Deploy {
            spec,
            images: vec![image],
            acks: 1,
            acks_timeout: Duration::from_secs(1),
            dry_run: false,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        })))
    }

    /// Carries out the engine's requests to the store and the keeper until there are none. Returns the launches.
    /// Messages stay queued.
    pub(crate) fn obey(&mut self) -> Vec<LaunchPlan> {
        self.obey_keeping(|_| false)
    }

    /// Like `obey`, but leaves the effects selected by `is_kept` queued.
    pub(crate) fn obey_keeping(&mut self, is_kept: impl Fn(&Effect) -> bool) -> Vec<LaunchPlan> {
        let (mut launched, mut to_send) = (Vec::new(), Vec::new());
        while let Some(effect) = self.effects.pop_front() {
            match effect {
                effect if is_kept(&effect) => to_send.push(effect),
                Effect::MakeExecutable(hash) => self.input(Input::Blob(BlobEvent::Executable(hash))),
                Effect::Launch(plan) => {
                    let pid = 100 + launched.len() as u32;
                    self.input(Input::Process(ProcessEvent::Launched {
                        run: plan.run,
                        pid,
                        at: self.now.wall,
                        enforced: Enforced::default(),
                        ports: plan.ports.clone(),
                    }));
                    launched.push(*plan);
                }
                Effect::Check(plan) => {
                    self.input(Input::Process(ProcessEvent::Checked { run: plan.run, error: None }));
                }
                Effect::Signal { run, .. } | Effect::Kill { run } => {
                    let ended = Ended { code: None, signal: Some(15), at: self.now.wall, ..Ended::default() };
                    self.input(Input::Process(ProcessEvent::Exited { run, ended }));
                }
                Effect::Send { .. } | Effect::Probe(_) => to_send.push(effect),
                _ => {}
            }
        }
        self.effects.extend(to_send);
        launched
    }

    pub(crate) fn states(&self) -> Vec<(String, InstanceState)> {
        let view = self.engine.view();
        view.instances.iter().map(|one| (format!("{}-{}", one.service, one.index), one.state)).collect()
    }
}

#[test]
fn one_node_deploys_runs_scales_and_deletes() {
    let mut node = Node::founder();
    assert_eq!(node.deploy("{name: web, tag: v1, args: [a], replicas: 2}"), Ok(revised(1, true)));
    let launched = node.obey();
    assert_eq!(launched.len(), 2);
    let plan = &launched[0];
    assert_eq!(plan.binary, std::path::Path::new("/data/bin").join(BINARY.to_string()));
    let of = |name: &str| plan.env.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
    assert_eq!(of("NARUN_APP_NAME"), Some("web"));
    assert_eq!(of("NARUN_INSTANCE_ID"), Some(plan.instance.to_string().as_str()));
    assert_eq!(of("NARUN_NODE_ID"), Some("n1"));

    assert_eq!(node.deploy("{name: web, tag: v1, args: [a], replicas: 2}"), Ok(revised(1, false)), "nothing changed");
    let web = ServiceName::new("web").unwrap();
    let scale = |replicas| Request::Scale { service: web.clone(), node: None, replicas };
    assert_eq!(node.request(scale(3)), Ok(revised(2, true)));
    assert_eq!(node.obey().len(), 1, "scaling starts only what is new");
    assert_eq!(node.request(scale(1)), Ok(revised(3, true)));
    node.obey();
    assert_eq!(node.states(), [("web-0".to_owned(), InstanceState::Running)]);
    assert_eq!(node.request(scale(0)).unwrap_err().code, RefusalCode::Invalid);

    assert_eq!(
        node.request(Request::Delete { service: web.clone(), keep_data: false }),
        Ok(Response::Deleted { existed: true })
    );
    node.obey();
    assert!(node.states().is_empty());
    assert_eq!(
        node.request(Request::Delete { service: web.clone(), keep_data: false }),
        Ok(Response::Deleted { existed: false })
    );
    assert_eq!(node.request(scale(2)).unwrap_err().code, RefusalCode::NotFound);
}

fn revised(revision: u32, changed: bool) -> Response {
    Response::Revised { revision, changed }
}

#[test]
fn a_new_revision_replaces_one_index_at_a_time() {
    let mut node = Node::founder();
    node.deploy("{name: web, tag: v1, replicas: 3}").unwrap();
    node.obey();
    node.wait(Duration::from_secs(2));
    node.deploy("{name: web, tag: v2, replicas: 3}").unwrap();
    for index in 0..3 {
        let launched: Vec<u32> = node.obey().iter().map(|plan| plan.instance.index).collect();
        assert_eq!(launched, [index]);
        assert!(node.obey().is_empty(), "the next waits until this one is ready");
        node.wait(Duration::from_secs(2));
    }
    let view = node.engine.view();
    assert!(view.instances.iter().all(|one| one.current && one.ready && one.revision == 2));
}

#[test]
fn stop_start_and_restart_are_revisions() {
    let mut node = Node::founder();
    let web = ServiceName::new("web").unwrap();
    node.deploy("{name: web, tag: v1}").unwrap();
    node.obey();
    node.request(Request::Stop { service: web.clone() }).unwrap();
    node.obey();
    assert!(node.states().is_empty());
    assert_eq!(node.request(Request::Stop { service: web.clone() }), Ok(revised(2, false)));
    assert_eq!(node.request(Request::Restart { service: web.clone() }).unwrap_err().code, RefusalCode::Conflict);
    node.request(Request::Start { service: web.clone() }).unwrap();
    assert_eq!(node.obey().len(), 1);
    node.request(Request::Restart { service: web.clone() }).unwrap();
    assert_eq!(node.obey().len(), 1);
    let view = node.engine.view();
    let causes: Vec<&str> = view.services[0].history.iter().map(|rev| rev.cause.as_str()).collect();
    assert_eq!(causes, ["restart", "start", "stop", "deploy"]);
    assert!(view.services[0].history[1..].iter().all(|rev| rev.status == RevisionStatus::Past));
}

#[test]
fn bad_deploys_change_nothing() {
    let mut node = Node::founder();
    let refusal = node.deploy("{name: web, tag: v1, nodes: [{name: elsewhere, replicas: 1}]}").unwrap_err();
    assert!(refusal.message.contains("`elsewhere`") && refusal.hint.unwrap().contains("n1"));
    let spec = ServiceSpec::parse("{name: web, tag: v1}").unwrap();
    let image = |os: &str, hash| Image {
        platform: Platform::new(os, "amd64"),
        hash,
        size: 1,
        file_name: os.into(),
        release: None,
        container: None,
    };
    let deploy = |spec: &ServiceSpec, images, acks| {
        let acks_timeout = Duration::from_secs(1);
        Request::Deploy(Box::new(Deploy {
            spec: spec.clone(),
            images,
            acks,
            acks_timeout,
            dry_run: false,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        }))
    };
    for (images, acks, word) in [
        (vec![], 1, "no binary"),
        (vec![image("linux", BINARY), image("linux", BINARY)], 1, "both for linux/amd64"),
        (vec![image("linux", BlobHash([9; 32]))], 1, "not in this node's store"),
        (vec![image("linux", BINARY)], 2, "cannot wait for 2 nodes to acknowledge"),
    ] {
        let refusal = node.request(deploy(&spec, images, acks)).unwrap_err();
        assert!(refusal.message.contains(word), "{refusal:?}");
    }
    let local = ServiceSpec::parse("{name: web, tag: v1, nodes: [{name: local, replicas: 1}]}").unwrap();
    let refusal = node.request(deploy(&local, vec![image("windows", BINARY)], 1)).unwrap_err();
    assert!(refusal.message.contains("no binary for node `n1`, which is linux/amd64"), "{refusal:?}");
    for placement in ["replicas: 1", "nodes: [{name: any}]", "nodes: [{name: all}]"] {
        let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, {placement}}}")).unwrap();
        let refusal = node.request(deploy(&spec, vec![image("windows", BINARY)], 1)).unwrap_err();
        let told = "no node can run a binary for windows/amd64: the nodes are linux/amd64";
        assert_eq!(refusal.message, told, "{placement}");
    }
    assert!(node.engine.view().services.is_empty());
}

#[test]
fn a_restarted_node_finds_its_instances_again() {
    let mut node = Node::founder();
    node.deploy("{name: web, tag: v1, replicas: 2}").unwrap();
    let plans = node.obey();
    node.wait(Duration::from_secs(2));
    let kept: Vec<_> = plans
        .iter()
        .zip(0..)
        .map(|(plan, n)| narun_core::plan::Kept {
            plan: plan.clone(),
            pid: 100 + n,
            started_at: Wall(5),
            ended: (n == 1).then_some(Ended { code: Some(3), signal: None, at: Wall(9), ..Ended::default() }),
            enforced: Enforced::default(),
            report: None,
            is_starting: false,
        })
        .collect();

    let mut stored = node.stored.clone();
    let now = Now { mono: Mono(50), wall: Wall(2_000_000) };
    next_boot(&mut stored, now.wall).unwrap();
    let engine = Engine::restore(&stored, config(1, None), 2, now).unwrap();
    let mut node = Node {
        engine,
        stored,
        now,
        reads_logs: true,
        exited_unnoticed: Vec::new(),
        unsynced: None,
        effects: VecDeque::new(),
        requests: 0,
    };
    node.input(Input::Blob(BlobEvent::Holding(vec![(BINARY, 100)])));
    node.input(Input::Blob(BlobEvent::Executable(BINARY)));
    assert!(node.obey().is_empty(), "nothing is started before the keeper has said what it holds");
    node.input(Input::Process(ProcessEvent::Holding(kept)));
    let acknowledged = node.effects.iter().any(|e| matches!(e, Effect::Acknowledge { run } if *run == plans[1].run));
    assert!(acknowledged, "the exit in the gap is known now");
    assert!(node.obey().is_empty());
    assert_eq!(node.states()[0].1, InstanceState::Running);
    assert_eq!(node.states()[1].1, InstanceState::Backoff);
    let view = node.engine.view();
    assert_eq!(view.instances[1].exit.and_then(|exit| exit.code), Some(3));
    node.wait(Duration::from_secs(1));
    assert_eq!(node.obey().len(), 1, "and the instance is started again");
}

/// Delivers messages between two nodes until there are none.
pub(crate) fn exchange(a: &mut Node, b: &mut Node) {
    let mut quiet = 0;
    while quiet < 2 {
        quiet = if deliver(a, b) == 0 { quiet + 1 } else { 0 };
        std::mem::swap(&mut *a, &mut *b);
    }
    // The number of swaps may be odd, so restore the order by key.
    if a.engine.cluster.me > b.engine.cluster.me {
        std::mem::swap(a, b);
    }
}

/// Delivers the queued messages in one direction only. Returns their number.
pub(crate) fn deliver(sender: &mut Node, receiver: &mut Node) -> usize {
    let (from, messages) = (sender.engine.cluster.me, take_messages(sender, receiver.engine.cluster.me));
    let count = messages.len();
    messages.into_iter().for_each(|bytes| receiver.input(Input::Network(NetworkEvent::Message { from, bytes })));
    count
}

fn take_messages(node: &mut Node, to: NodeKey) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    node.effects.retain(|effect| match effect {
        Effect::Send { to: receiver, bytes } if *receiver == to => {
            messages.push(bytes.clone());
            false
        }
        _ => true,
    });
    messages
}

pub(crate) fn two_nodes() -> (Node, Node) {
    let (mut a, mut b) = unconnected_nodes();
    connect(&mut a, &mut b);
    (a, b)
}

/// A founder, and a node that it has just admitted.
fn unconnected_nodes() -> (Node, Node) {
    let mut a = Node::founder();
    let request = Request::CreateTicket { ttl: Duration::from_secs(60), uses: 1, role: Role::MEMBER, secret: [5; 32] };
    let Ok(Response::Ticket(ticket)) = a.request(request) else { panic!("no ticket") };
    let admit = Admit {
        key: NodeKey([2; 32]),
        name: NodeName::new("n2").unwrap(),
        addresses: vec!["10.0.0.2:7000".into()],
        secret: ticket.secret,
        version: env!("CARGO_PKG_VERSION").into(),
    };
    let Ok(Response::Admitted(welcome)) = a.request(Request::Admit(admit.clone())) else { panic!("not admitted") };
    assert!(matches!(a.request(Request::Admit(admit.clone())), Ok(Response::Admitted(_))), "asking again is harmless");
    let third = Admit { key: NodeKey([3; 32]), ..admit.clone() };
    assert_eq!(a.request(Request::Admit(third)).unwrap_err().code, RefusalCode::Conflict, "the name is in use");
    let third = Admit { key: NodeKey([3; 32]), name: NodeName::new("n3").unwrap(), ..admit };
    let refusal = a.request(Request::Admit(third)).unwrap_err();
    assert!(refusal.message.contains("used up"), "{refusal:?}");

    (a, Node::start(2, Some(*welcome), Stored::new(), 0))
}

/// Connects two nodes and delivers their messages.
pub(crate) fn connect(a: &mut Node, b: &mut Node) {
    let (one, two) = (a.engine.cluster.me, b.engine.cluster.me);
    a.input(Input::Network(NetworkEvent::Connected(two)));
    b.input(Input::Network(NetworkEvent::Connected(one)));
    exchange(a, b);
}

#[test]
fn a_joined_node_serves_once_it_has_the_catalog_or_has_waited_in_vain() {
    for has_service in [false, true] {
        let (mut a, mut b) = unconnected_nodes();
        if has_service {
            a.deploy("{name: web, tag: v1}").unwrap();
        }
        b.wait(Duration::from_secs(1));
        assert!(b.engine.view().awaits_catalog && !a.engine.view().awaits_catalog);
        connect(&mut a, &mut b);
        assert!(!b.engine.view().awaits_catalog);
        assert_eq!(b.engine.view().services.len(), usize::from(has_service));
    }
    let (_, mut b) = unconnected_nodes();
    b.wait(crate::cluster::BOOT_GRACE);
    assert!(!b.engine.view().awaits_catalog);
}

#[test]
fn a_joined_node_learns_all_and_takes_deploys() {
    let (mut a, mut b) = two_nodes();
    assert_eq!(a.engine.roots(), b.engine.roots());
    assert_eq!(b.engine.view().nodes.len(), 2);
    b.deploy("{name: web, tag: v1, nodes: [{name: n1, replicas: 1}]}").unwrap();
    exchange(&mut a, &mut b);
    let fetch = a.effects.iter().any(|effect| matches!(effect, Effect::Fetch { hash, .. } if *hash == BINARY));
    assert!(fetch, "the node that lacks the binary fetches it");
    a.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    assert_eq!(a.obey().len(), 1);
    a.wait(Duration::from_secs(1));
    exchange(&mut a, &mut b);
    assert_eq!(b.states(), [("web-0".to_owned(), InstanceState::Running)]);
    assert!(!b.stored.keys().any(|(table, _)| *table == Table::Tickets), "tickets stay with their maker");
}

/// Members disconnect the node as soon as they learn that it leaves, which can overtake their acknowledgement.
#[test]
fn a_node_that_is_cut_off_while_it_leaves_has_left() {
    let (a, mut b) = two_nodes();
    let answer = |b: &mut Node| {
        b.take(|effect| match effect {
            Effect::Reply { id: 50, response } => Some(response.clone()),
            _ => None,
        })
    };
    b.input(Input::Request { id: 50, request: Request::Leave(crate::input::Departing::forced(true)) });
    b.input(Input::Network(NetworkEvent::ShutOut(a.engine.cluster.me)));
    assert_eq!(answer(&mut b), [], "a member is still connected, and may answer");
    b.input(Input::Network(NetworkEvent::Broken(a.engine.cluster.me)));
    assert_eq!(answer(&mut b), [], "a connection can break for any reason");
    b.input(Input::Network(NetworkEvent::ShutOut(a.engine.cluster.me)));
    assert_eq!(answer(&mut b), [Ok(Response::Left)]);
    assert_eq!(b.take(|effect| matches!(effect, Effect::End(_)).then_some(())).len(), 1);
}

#[test]
fn acknowledgements_are_counted_and_missing_ones_are_reported() {
    let (mut a, mut b) = two_nodes();
    a.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    let image = Image {
        platform: Platform::any(),
        hash: BINARY,
        size: 100,
        file_name: "app".into(),
        release: None,
        container: None,
    };
    let deploy = |name: &str| {
        let spec = ServiceSpec::parse(&format!("{{name: {name}, tag: v1}}")).unwrap();
        let acks_timeout = Duration::from_secs(5);
        Request::Deploy(Box::new(Deploy {
            spec,
            images: vec![image.clone()],
            acks: 2,
            acks_timeout,
            dry_run: false,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        }))
    };
    let reply = |node: &Node, id| {
        node.effects.iter().find_map(|effect| match effect {
            Effect::Reply { id: of, response } if *of == id => Some(response.clone()),
            _ => None,
        })
    };
    a.input(Input::Request { id: 100, request: deploy("one") });
    assert!(reply(&a, 100).is_none(), "it waits for the other node");
    exchange(&mut a, &mut b);
    assert!(matches!(reply(&a, 100), Some(Ok(_))));

    a.input(Input::Request { id: 101, request: deploy("two") });
    take_messages(&mut a, NodeKey([2; 32]));
    a.wait(Duration::from_secs(6));
    assert!(matches!(reply(&a, 101), Some(Err(refusal)) if refusal.code == RefusalCode::TimedOut));
}

#[test]
fn a_forged_record_is_counted_against_its_sender() {
    let (mut a, b) = two_nodes();
    let mut signed =
        b.engine.cluster.roster.signed(&NodeKey([2; 32]), &narun_crdt::roster::Subject::facts()).unwrap().clone();
    let mut record: narun_crdt::roster::Record = minicbor::decode(&signed.body).unwrap();
    record.stamp.version += 10;
    signed.body = minicbor::to_vec(&record).unwrap();
    let news = narun_gossip_core::message::Update::Record(signed).encode();
    let bytes = narun_gossip_core::message::Message::Update { news, acknowledge: false }.encode();
    a.input(Input::Network(NetworkEvent::Message { from: NodeKey([2; 32]), bytes }));
    let view = a.engine.view();
    assert!(view.problems.iter().any(|problem| problem.subject == "n2" && problem.message.contains("tampered")));
    a.jump(crate::readmodel::OUTLIVED_SHOWN);
    assert!(!a.engine.view().problems.iter().any(|problem| problem.message.contains("tampered")));
}

#[test]
fn the_link_report_of_an_earlier_boot_is_withdrawn() {
    use narun_crdt::roster::{Links, Record, Roster, Stamp, Subject};

    let (mut a, b) = two_nodes();
    let (me, other) = (a.engine.cluster.me, b.engine.cluster.me);
    let missing = Links { missing: vec![other], failing: Vec::new() };
    let earlier = Stamp { boot: a.engine.boot_before, version: 9 };
    let signatures = a.engine.cluster.config.signatures.clone();
    let signed = Roster::default().write(&*signatures, Subject::links(), earlier, Some(&missing)).unwrap();
    let news = narun_gossip_core::message::Update::Record(signed).encode();
    let bytes = narun_gossip_core::message::Message::Update { news, acknowledge: false }.encode();
    a.input(Input::Network(NetworkEvent::Message { from: other, bytes }));
    let said: Record = minicbor::decode(&a.engine.cluster.roster.signed(&me, &Subject::links()).unwrap().body).unwrap();
    assert!(said.content.is_empty() && said.stamp.boot == a.engine.cluster.boot, "{said:?}");
}

/// Makes `a` learn that `b` runs this version.
pub(crate) fn hear_version(a: &mut Node, b: &Node, version: &str) {
    use narun_crdt::roster::{Facts, Roster, Stamp, Subject};

    let facts = Facts { version: version.into(), ..b.engine.facts() };
    let stamp = Stamp { boot: b.engine.cluster.boot, version: 1_000 };
    let signatures = b.engine.cluster.config.signatures.clone();
    let signed = Roster::default().write(&*signatures, Subject::facts(), stamp, Some(&facts)).unwrap();
    let news = narun_gossip_core::message::Update::Record(signed).encode();
    let bytes = narun_gossip_core::message::Message::Update { news, acknowledge: false }.encode();
    a.input(Input::Network(NetworkEvent::Message { from: b.engine.cluster.me, bytes }));
}

#[test]
fn a_field_that_an_older_member_cannot_read_is_refused_with_its_name() {
    let (mut a, b) = two_nodes();
    a.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    a.deploy("{name: web, tag: v1, reach: host}").unwrap();
    hear_version(&mut a, &b, "0.4.9");
    let refusal = a.deploy("{name: other, tag: v1, reach: host}").unwrap_err();
    assert!(refusal.message.contains("`n2`"), "{refusal:?}");
    a.deploy("{name: other, tag: v1}").unwrap();
}

#[test]
fn settling_twice_changes_nothing() {
    let (mut a, _) = two_nodes();
    a.deploy("{name: web, tag: v1, replicas: 3}").unwrap();
    a.obey();
    let turn = a.engine.handle(a.now, vec![]);
    assert!(turn.now.is_empty() && turn.pending.is_empty(), "{turn:?}");
}

#[test]
fn a_blob_is_swept_once_nothing_has_named_it_for_a_while() {
    let minute = Duration::from_secs(60);
    let swept =
        |node: &Node| node.effects.iter().any(|effect| matches!(effect, Effect::Sweep(hash, _) if *hash == BINARY));
    let mut node = Node::founder();
    node.input(Input::Blob(BlobEvent::Stored(BINARY, 1)));
    node.jump(60 * minute);
    assert!(!swept(&node), "a job may need it, and the ledger has not said yet");
    node.deploy("{name: web, tag: v1}").unwrap();
    node.engine
        .cluster
        .demand
        .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
    node.jump(60 * minute);
    assert!(!swept(&node), "a kept revision names it");
    node.request(Request::Delete { service: ServiceName::new("web").unwrap(), keep_data: false }).unwrap();
    node.jump(23 * 60 * minute);
    assert!(!swept(&node), "it may be restored");
    node.jump(60 * minute);
    node.input(Input::Files(FilesEvent::Data([].into())));
    node.jump(14 * minute);
    assert!(!swept(&node), "it may be deployed again");
    node.jump(2 * minute);
    assert!(swept(&node));
}

#[test]
fn one_more_blob_republishes_one_part_of_many_holdings_unless_a_member_is_older() {
    let (mut a, mut b) = two_nodes();
    let blob = |number: u32| BlobHash::of(&number.to_be_bytes());
    let store = |a: &mut Node, b: &mut Node, number| {
        a.input(Input::Blob(BlobEvent::Stored(blob(number), 1)));
        let from = a.engine.cluster.me;
        let messages = take_messages(a, b.engine.cluster.me);
        let len: usize = messages.iter().map(Vec::len).sum();
        messages.into_iter().for_each(|bytes| b.input(Input::Network(NetworkEvent::Message { from, bytes })));
        exchange(a, b);
        len
    };
    let is_known = |b: &Node, number| b.engine.view().copies.of(&blob(number)).len() == 1;
    let lens: Vec<usize> = (0..800).map(|number| store(&mut a, &mut b, number)).collect();
    assert!(lens[799] < lens[200], "{} bytes for the last blob", lens[799]);
    a.input(Input::Blob(BlobEvent::Lost(blob(0))));
    exchange(&mut a, &mut b);
    assert!(!is_known(&b, 0) && (1..800).all(|number| is_known(&b, number)));

    hear_version(&mut a, &b, "0.12.1");
    exchange(&mut a, &mut b);
    assert!(store(&mut a, &mut b, 800) > 800 * 32, "one record lists them all");
    assert!(!is_known(&b, 0) && (1..=800).all(|number| is_known(&b, number)));
}

#[test]
fn holdings_of_an_earlier_boot_are_withdrawn_when_a_member_returns_them() {
    let (mut a, mut b) = two_nodes();
    let blob = |number: u32| BlobHash::of(&number.to_be_bytes());
    (0..300).for_each(|number| a.input(Input::Blob(BlobEvent::Stored(blob(number), 1))));
    exchange(&mut a, &mut b);
    assert_eq!(b.engine.view().copies.of(&blob(0)).len(), 1);

    a.stored.retain(|(table, _), _| *table != Table::Roster);
    let mut a = Node::start(1, None, a.stored, 1000);
    b.wait(narun_gossip_core::sync::ROUND_PAUSE);
    b.input(Input::Network(NetworkEvent::Connected(a.engine.cluster.me)));
    connect(&mut a, &mut b);
    assert_eq!(b.engine.view().copies.of(&blob(0)).len(), 0);
}

#[test]
fn histories_and_tombstones_end_when_all_have_agreed_for_long() {
    let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3600));
    let mut node = Node::founder();
    for tag in 0..120 {
        node.deploy(&format!("{{name: web, tag: v{tag}}}")).unwrap();
    }
    let web = narun_crdt::catalog::DocKey::service(&ServiceName::new("web").unwrap());
    for _ in 0..2 {
        node.jump(2 * minute);
    }
    assert_eq!(node.engine.cluster.catalog.history_len(&web), 120, "nobody has agreed for long yet");
    node.jump(hour);
    assert_eq!(node.engine.cluster.catalog.history_len(&web), 1);
    assert_eq!(node.engine.view().services[0].current.number, 120, "and nothing that counts is lost");

    node.request(Request::Delete { service: ServiceName::new("web").unwrap(), keep_data: false }).unwrap();
    for _ in 0..3 {
        node.jump(hour);
    }
    assert!(node.engine.cluster.catalog.get(&web).is_some(), "a member that was away may still have to hear of it");
    node.jump(24 * hour);
    node.jump(hour);
    assert!(node.engine.cluster.catalog.get(&web).is_none());
    assert!(node.stored.keys().any(|(table, key)| *table == Table::Forgotten && key == web.as_bytes()));
}

#[test]
fn a_round_that_one_side_begins_before_the_other_is_connected_is_not_lost() {
    let (mut a, mut b) = two_nodes();
    let (one, two) = (a.engine.cluster.me, b.engine.cluster.me);
    a.input(Input::Network(NetworkEvent::Broken(two)));
    b.input(Input::Network(NetworkEvent::Broken(one)));
    b.deploy("{name: web, tag: v1}").unwrap();
    for node in [&mut a, &mut b] {
        node.wait(Duration::from_secs(1));
        node.effects.clear();
    }
    a.input(Input::Network(NetworkEvent::Connected(two)));
    for bytes in take_messages(&mut a, two) {
        b.input(Input::Network(NetworkEvent::Message { from: one, bytes }));
    }
    // The second node's link is not up yet, so what it sends is lost.
    take_messages(&mut b, one);
    b.input(Input::Network(NetworkEvent::Connected(one)));
    exchange(&mut a, &mut b);
    assert_eq!(a.engine.view().services.len(), 1);
    assert_eq!(a.engine.roots(), b.engine.roots());
}

#[test]
fn a_member_is_dialled_where_it_was_reached_and_where_people_say() {
    let (mut a, b) = two_nodes();
    let two = b.engine.cluster.me;
    let dialled = |node: &Node| {
        let peer = node.engine.cluster.peers.iter().find(|peer| peer.key == two).expect("a member");
        peer.addresses.clone()
    };
    assert_eq!(dialled(&a), ["10.0.0.2:7000"]);
    let addresses = vec!["public.example:7".to_owned(), "192.0.2.7:7".to_owned()];
    a.input(Input::Network(NetworkEvent::Reached { node: two, addresses }));
    let known = ["public.example:7", "10.0.0.2:7000", "192.0.2.7:7"];
    assert_eq!(dialled(&a), known);
    let mut a = Node::start(1, None, a.stored.clone(), 100_000);
    assert_eq!(dialled(&a), known, "it is kept");

    let set = |addresses: &[&str]| Request::AddressNode {
        node: NodeName::new("n2").unwrap(),
        addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
    };
    assert_eq!(a.request(set(&["10.8.0.2:7000"])), Ok(Response::NodeSet { changed: true }));
    assert_eq!(a.request(set(&["10.8.0.2:7000"])), Ok(Response::NodeSet { changed: false }));
    assert_eq!(dialled(&a)[0], "10.8.0.2:7000");
    for wrong in ["10.8.0.2", "10.8.0.2:0", "a b:1", ""] {
        assert_eq!(a.request(set(&[wrong])).unwrap_err().code, RefusalCode::Invalid, "{wrong}");
    }
    assert_eq!(a.request(set(&["a:1", "b:1", "c:1", "d:1", "e:1"])).unwrap_err().code, RefusalCode::Limit);
    a.request(set(&[])).unwrap();
    assert_eq!(dialled(&a), known);
}

/// The node's clock was rolled back with its disk, so its boot counters repeat.
#[test]
fn a_restored_node_raises_its_boot_counter_above_the_known_one() {
    let (mut a, mut b) = two_nodes();
    let (welcome, earlier) = (b.engine.cluster.config.welcome.clone(), b.stored.clone());
    for mono in 1..4 {
        b = Node::start(2, welcome.clone(), b.stored.clone(), mono);
        b.deploy(&format!("{{name: web, tag: v{mono}, nodes: [{{name: n2, replicas: 1}}]}}")).unwrap();
        b.obey();
        a.input(Input::Network(NetworkEvent::Broken(b.engine.cluster.me)));
        connect(&mut a, &mut b);
    }
    let known = b.engine.cluster.boot;
    a.input(Input::Network(NetworkEvent::Broken(b.engine.cluster.me)));
    a.wait(Duration::from_secs(10));
    let mut b = Node::start(2, welcome, earlier, 1);
    assert!(b.engine.cluster.boot < known, "the test is about numbers that come again");
    b.wait(Duration::from_secs(10));
    connect(&mut a, &mut b);
    for _ in 0..5 {
        a.wait(Duration::from_secs(10));
        b.wait(Duration::from_secs(10));
        exchange(&mut a, &mut b);
    }
    assert!(b.engine.cluster.boot > known, "{} after {known}", b.engine.cluster.boot);
    assert!(b.effects.iter().any(|effect| matches!(effect, Effect::RolledBack)));
    b.deploy("{name: web, tag: v9, nodes: [{name: n2, replicas: 1}]}").unwrap();
    b.obey();
    exchange(&mut a, &mut b);
    assert_eq!(a.engine.roots(), b.engine.roots());
    let stands = |node: &Node| node.engine.view().nodes.iter().all(|one| one.status == crate::view::NodeStatus::Alive);
    assert!(stands(&a) && stands(&b), "{:?}", a.engine.view().nodes);
}

#[test]
fn a_node_declared_dead_in_its_current_boot_was_not_rolled_back() {
    let (mut a, mut b) = two_nodes();
    let (one, boot) = (a.engine.cluster.me, b.engine.cluster.boot);
    for incarnation in 0..3 {
        let boot_id = a.engine.membership.believed()[&b.engine.cluster.me].boot_id;
        let you = Some(Believed { boot_id, incarnation, liveness: Liveness::Down });
        let question = Message::Hello { boot_id: 1 << 24, incarnation: 0, you }.encode();
        b.input(Input::Network(NetworkEvent::Message { from: one, bytes: question }));
        exchange(&mut a, &mut b);
    }
    assert_eq!(b.engine.cluster.boot, boot);
    assert!(!b.effects.iter().any(|effect| matches!(effect, Effect::RolledBack)));
}
