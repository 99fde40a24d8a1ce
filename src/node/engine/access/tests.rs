//! Tests of what limited tokens can reach, on a real engine with a real ledger state machine.
//!
//! Everything that a token supplies carries its mark. The property test looks for the marks in the launch plans, and
//! knows nothing of how requests are authorized. Each case has one token, because a deployer accepts what others have
//! stored before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;

use narun_blobs_core::event::BlobEvent;
use narun_core::confinement::Reach;
use narun_core::ids::{BlobHash, FileName, InstanceId, SecretName, WorkflowName};
use narun_core::image::Image;
use narun_core::plan::{LaunchPlan, ProcessEvent};
use narun_core::platform::Platform;
use narun_core::refusal::RefusalCode;
use narun_crdt::ticket::ticket_id;
use narun_ledger_core::command::Command;
use narun_ledger_core::workflow_run::{WorkflowRun, WorkflowRunQuery};

use super::*;
use crate::effect::{Effect, Response};
use crate::input::*;
use crate::requests::Answer;
use crate::solo_cluster::{STEP, SoloCluster, name};
use crate::tests::Node;

/// The sender of a request: an administrator, or a token by its number.
pub(super) type By = Option<usize>;

pub(super) const PLAIN: By = Some(0);
const APP: By = Some(1);
const SCOPED: By = Some(2);

fn grants() -> [Grant; 3] {
    let set = |text: &str| BTreeSet::from([text.to_owned()]);
    let app = Grant { run_as: set("app"), ..Grant::of(Right::Operate) };
    [Grant::of(Right::Operate), app.clone(), Grant { scope: set("a*"), ..app }]
}

fn mark(by: By) -> String {
    by.map_or("by-admin".to_owned(), |token| format!("by-token{token}"))
}

/// The hash of a sender's binaries and files, which consists of its mark.
fn hash(by: By) -> BlobHash {
    BlobHash(std::array::from_fn(|at| *mark(by).as_bytes().get(at).unwrap_or(&b'.')))
}

pub(super) struct World {
    pub(super) solo: SoloCluster,
    requests: u64,
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self { solo: SoloCluster::new(Node::founder()), requests: 1 << 32 };
        world.solo.has_binary = false;
        world.solo.apply(Command::Upgrade);
        grants().into_iter().enumerate().for_each(|(number, grant)| world.add_token(number, grant));
        world.pass(20);
        world
    }

    pub(super) fn add_token(&mut self, number: usize, grant: Grant) {
        let (holder, ttl, secret) = (mark(Some(number)), Duration::from_secs(86_400), [number as u8; 32]);
        self.ask(None, Request::CreateToken(Box::new(NewToken { holder, grant, rule: None, ttl, secret }))).unwrap();
    }

    /// Lets some turns pass, in which the host does what the engine asks.
    pub(super) fn pass(&mut self, turns: u32) {
        for _ in 0..turns {
            // A real leader tells a node at once that it has work.
            self.solo.node.input(Input::Ledger(LedgerEvent::Update));
            self.solo.wait(STEP);
            let done = self.solo.node.take(|effect| match effect {
                Effect::MakeExecutable(hash) => Some(Input::Blob(BlobEvent::Executable(*hash))),
                Effect::LookFor(paths) => {
                    Some(Input::Files(FilesEvent::Programs(paths.iter().map(|it| (it.clone(), true)).collect())))
                }
                Effect::Check(plan) => Some(Input::Process(ProcessEvent::Checked { run: plan.run, error: None })),
                _ => None,
            });
            done.into_iter().for_each(|input| self.solo.node.input(input));
            for (run, _) in std::mem::take(&mut self.solo.signals) {
                self.solo.end(run, 143);
            }
        }
    }

    pub(super) fn ask(&mut self, by: By, request: Request) -> Answer {
        let request = match by {
            Some(token) => Request::ByToken { id: ticket_id(&[token as u8; 32]), request: Box::new(request) },
            None => request,
        };
        self.requests += 1;
        self.solo.node.input(Input::Request { id: self.requests, request });
        for _ in 0..200 {
            self.solo.settle();
            if let Some(answer) = self.solo.answers_to(self.requests).pop() {
                return answer;
            }
            self.pass(1);
        }
        panic!("the request is never answered")
    }

    fn upload(&mut self, by: By) -> Image {
        self.solo.node.input(Input::Blob(BlobEvent::Stored(hash(by), 1)));
        Image {
            platform: Platform::new("linux", "amd64"),
            hash: hash(by),
            size: 1,
            file_name: "app".into(),
            release: None,
            container: None,
        }
    }

    pub(super) fn file(&mut self, by: By, file: &str) -> NewFile {
        let (name, hash, original) = (FileName::new(file).unwrap(), self.upload(by).hash, String::new());
        NewFile {
            name,
            hash,
            size: 1,
            is_folder: false,
            is_executable: false,
            has_links: false,
            original,
            service: None,
            services: None,
        }
    }

    fn deploy_with(&mut self, by: By, service: &str, fields: &str, files: Vec<NewFile>) -> Answer {
        let spec = ServiceSpec::parse(&format!("{{name: {service}, tag: v, args: [{}], {fields}}}", mark(by))).unwrap();
        let (images, (first_lines, rules)) = (vec![self.upload(by)], Default::default());
        let (acks_timeout, dry_run, stopped) = (Duration::ZERO, false, false);
        let deploy = Deploy { spec, images, acks: 1, acks_timeout, dry_run, first_lines, files, stopped, rules };
        self.ask(by, Request::Deploy(Box::new(deploy)))
    }

    pub(super) fn deploy(&mut self, by: By, service: &str, fields: &str) -> Answer {
        self.deploy_with(by, service, fields, Vec::new())
    }

    pub(super) fn set_secret(&mut self, by: By, secret: &str, users: Option<&[&str]>) -> Answer {
        let services = users.map(|users| users.iter().map(|user| name(user)).collect());
        let new = NewSecret { name: SecretName::new(secret).unwrap(), description: None, services, nodes: None };
        let Response::ToSeal { version, readers, .. } = self.ask(by, Request::SealFor(Box::new(new.clone())))? else {
            unreachable!("the readers are returned")
        };
        let (readers, sealed) = (readers.into_iter().map(|(reader, _)| reader).collect(), mark(by).into_bytes());
        self.ask(by, Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed })))
    }

    pub(super) fn submit(&mut self, by: By, job: &str, fields: &str) -> Answer {
        let spec = format!("{{name: {job}, tag: v, runMode: job, args: [{}], {fields}}}", mark(by));
        let submission =
            Submission { spec: ServiceSpec::parse(&spec).unwrap(), images: vec![self.upload(by)], files: vec![] };
        let answer = self.ask(by, Request::PrepareJob(Box::new(submission)))?;
        if let Response::JobPrepared(job) = &answer {
            self.solo.apply(Command::Submit { jobs: vec![(**job).clone()] });
        }
        Ok(answer)
    }

    pub(super) fn put_workflow(&mut self, by: By, workflow: &str, steps: &str) -> Answer {
        let text = format!("{{name: {workflow}, description: {}, steps: [{steps}]}}", mark(by));
        self.ask(
            by,
            Request::PutWorkflow {
                name: workflow.parse().unwrap(),
                text,
                by: mark(by),
                images: Vec::new(),
                is_paused: None,
                imported: None,
            },
        )
    }

    pub(super) fn start(&mut self, by: By, workflow: &str) -> Answer {
        let (name, inputs, starter) = (workflow.parse().unwrap(), Ok(BTreeMap::new()), Starter::trigger(&mark(by)));
        self.ask(
            by,
            Request::StartWorkflow(Box::new(StartWorkflow {
                name,
                inputs,
                key: None,
                by: starter,
                cause: Cause::User,
            })),
        )
    }

    pub(super) fn last_run(&self) -> Option<WorkflowRun> {
        let query = |id| WorkflowRunQuery { id, limit: 1, ..WorkflowRunQuery::default() };
        let id = self.solo.machine.workflow_runs(&query(None)).workflow_runs.pop()?.new.id;
        self.solo.machine.workflow_runs(&query(Some(id.to_string()))).workflow_runs.pop()
    }

    pub(super) fn retry(&mut self, by: By) -> Option<Answer> {
        let before = Box::new(self.last_run()?);
        Some(self.ask(by, Request::RetryWorkflow { before, by: Starter::trigger(&mark(by)) }))
    }

    /// Runs a command as the API does: it asks its own node, and then the instance's node.
    pub(super) fn exec(&mut self, by: By, service: &str) -> Answer {
        self.ask(by, Request::Authorize(Intent::Enter(name(service))))?;
        let (instance, grant) = (
            InstanceId { service: name(service), index: 0 },
            by.map(|by| self.solo.node.engine.cluster.tokens[&ticket_id(&[by as u8; 32])].grant().into()),
        );
        let exec =
            Exec { instance, job: None, command: vec![mark(by)], env: Vec::new(), terminal: None, grant, user: None };
        let answer = self.ask(None, Request::Exec(Box::new(exec)))?;
        if let Response::ToRun(plan) = &answer {
            self.solo.launched.push((**plan).clone());
        }
        Ok(answer)
    }
}

const NAMES: [&str; 4] = ["a1", "a2", "b1", "b2"];

const PRIVILEGES: [&str; 6] = [
    "priority: 0",
    "user: app",
    "user: app",
    "user: app",
    "user: app, capabilities: [DAC_READ_SEARCH]",
    "user: app, reach: host",
];

/// One request. Its numbers select names, privileges and what a program uses.
#[derive(Clone, Copy, Debug)]
struct Act {
    kind: u8,
    name: usize,
    other: usize,
    privileges: usize,
    uses: usize,
}

fn act() -> impl Strategy<Value = Act> {
    (0..16u8, 0..NAMES.len(), 0..NAMES.len(), 0..PRIVILEGES.len(), 0..4usize)
        .prop_map(|(kind, name, other, privileges, uses)| Act { kind, name, other, privileges, uses })
}

impl Act {
    /// Returns whether the request succeeded.
    fn apply(self, world: &mut World, by: By) -> bool {
        let (own, other, privileges) = (NAMES[self.name], NAMES[self.other], PRIVILEGES[self.privileges]);
        let mount = |source: &str| format!("{privileges}, mounts: [{{path: m, source: {{{source}: {other}}}}}]");
        let fields = match self.uses {
            0 => mount("secret"),
            1 => mount("objectStore"),
            _ => privileges.to_owned(),
        };
        let of_service = match self.uses {
            0 | 1 => format!("{fields}, onChange: restart"),
            _ => format!("{fields}, volumes: [{{name: v{}, path: v}}]", self.uses),
        };
        let (service, revision) = (name(own), Some(self.other as u32).filter(|number| *number > 0));
        let answer = match self.kind {
            0 | 1 => world.deploy(by, own, &of_service),
            2 => {
                let file = NewFile { service: Some(service), ..world.file(by, other) };
                world.deploy_with(by, own, &mount("objectStore"), vec![file])
            }
            3 => world.put_workflow(by, own, &format!("{{run: {}, {fields}}}", mark(by))),
            4 => world.put_workflow(by, own, &format!("{{image: {other}, {privileges}}}")),
            5 => world.put_workflow(by, own, &format!("{{uses: {other}}}, {{run: {}, {privileges}}}", mark(by))),
            6 => world.set_secret(by, own, None),
            7 => {
                let file = world.file(by, own);
                world.ask(by, Request::PutFile(Box::new(file)))
            }
            8 => world.ask(by, Request::Delete { service, keep_data: self.uses < 2 }),
            9 => world.submit(by, own, &fields),
            10 => world.start(by, own),
            11 => world.ask(by, Request::RollBack { service, revision }),
            12 => world.ask(by, Request::Restore { service, revision }),
            13 => world.exec(by, own),
            14 => return world.retry(by).is_some_and(|answer| answer.is_ok()),
            _ => match self.uses {
                0 => world.ask(by, Request::DeleteSecret { name: SecretName::new(own).unwrap(), force: true }),
                1 => world.ask(by, Request::DeleteFile { name: FileName::new(own).unwrap(), force: true }),
                _ => world.ask(by, Request::DeleteWorkflow { name: WorkflowName::from_service_name(&service) }),
            },
        };
        answer.is_ok()
    }
}

/// The tokens whose marks a launch plan contains.
fn marks_in(plan: &LaunchPlan) -> BTreeSet<usize> {
    let bytes = minicbor::to_vec(plan).unwrap();
    let has = |text: String| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    (0..grants().len()).filter(|token| has(mark(Some(*token))) || has(hash(Some(*token)).to_string())).collect()
}

/// Checks every program that has been started, and every program that a workflow would start.
fn check_marks(world: &World) -> Result<(), TestCaseError> {
    let is_ordinary = |token: usize, it: &narun_core::confinement::Confinement| {
        let is_allowed = it.user.as_ref().is_some_and(|user| grants()[token].run_as.contains(user));
        is_allowed && it.capabilities.is_none() && it.reach != Some(Reach::Host)
    };
    let mut in_volumes: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
    let mut users_of_volumes: BTreeMap<String, Vec<&LaunchPlan>> = BTreeMap::new();
    for plan in &world.solo.launched {
        let mut marks = marks_in(plan);
        let is_service = NAMES.contains(&plan.instance.service.as_str());
        for volume in plan.volumes.iter().map(|volume| format!("{volume:?}")) {
            // A token must not read what a privileged program has stored either.
            for (earlier, token) in users_of_volumes.entry(volume.clone()).or_default().last().iter().zip(&marks) {
                prop_assert!(is_ordinary(*token, &earlier.confinement), "token {token} takes over {volume}");
            }
            users_of_volumes.entry(volume.clone()).or_default().push(plan);
            in_volumes.entry(volume.clone()).or_default().extend(&marks);
            marks.extend(&in_volumes[&volume]);
        }
        for token in marks {
            let is_in_scope = !is_service || grants()[token].covers(Named::Service, plan.instance.service.as_str());
            prop_assert!(is_in_scope && is_ordinary(token, &plan.confinement), "token {token} reaches {plan:?}");
        }
    }
    // The steps of a used workflow pass outputs and files to the steps after them.
    let workflows = world.solo.node.engine.view().workflows.clone();
    for (user, used) in workflows.iter().flat_map(|user| workflows.iter().map(move |used| (user, used))) {
        let outline = user.outline.as_ref().unwrap();
        let token = (0..grants().len()).find(|token| used.file.by == mark(Some(*token)));
        if let Some(token) = token.filter(|_| user.file.by == mark(None) && outline.uses.contains(used.name.as_str())) {
            let is_plain = |it: &Privileges| it.user.as_deref() == Some("app") && it.settings.is_empty();
            let may_deploy = token > 0 && grants()[token].covers(Named::Service, user.name.as_str());
            prop_assert!(may_deploy && outline.privileges.iter().all(is_plain), "token {token} feeds `{}`", user.name);
        }
    }
    Ok(())
}

/// Ends the running jobs and steps. Every third one fails, so that there are runs to retry.
fn end_jobs(world: &mut World, from: usize) {
    let is_job = |plan: &&LaunchPlan| !NAMES.contains(&plan.instance.service.as_str());
    let runs: Vec<_> = world.solo.launched[from..].iter().filter(is_job).map(|plan| plan.run).collect();
    runs.into_iter().for_each(|run| world.solo.end(run, i32::from(run.0[0] % 3 == 0)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn no_input_of_a_token_reaches_a_program_that_it_could_not_deploy(
        setup in prop::collection::vec(act(), 8..20),
        token in prop::sample::select(vec![PLAIN, APP, APP, SCOPED, SCOPED]),
        acts in prop::collection::vec(act(), 40..60),
    ) {
        let mut world = World::new();
        for name in &NAMES[1..] {
            let file = world.file(None, name);
            world.ask(None, Request::PutFile(Box::new(file))).unwrap();
            world.set_secret(None, name, None).unwrap();
        }
        let setup = setup.into_iter().map(|act| (None, Act { kind: act.kind % 10, ..act }));
        // Tokens mostly ask for what they may have, and then start what they may have changed.
        let tame = |act: Act| Act { privileges: if act.other == 0 { act.privileges } else { 1 }, ..act };
        let acts = acts.into_iter().map(|act| (token, tame(act)));
        let start = |name| (token, Act { kind: 10, name, other: 0, privileges: 0, uses: 0 });
        for (by, act) in setup.chain(acts).chain((0..NAMES.len()).map(start)) {
            let from = world.solo.launched.len();
            if act.apply(&mut world, by) {
                // Most updates become healthy, and some are replaced before that.
                world.pass(if act.kind < 3 && act.other > 0 { 30 } else { 6 });
                end_jobs(&mut world, from);
            }
        }
        check_marks(&world)?;
    }
}

#[track_caller]
fn assert_refused(answer: Answer, words: &str) {
    let refusal = answer.expect_err("the request is refused");
    assert!(refusal.code == RefusalCode::NotAllowed && refusal.message.contains(words), "{refusal:?}");
}

const USES_SECRET: &str = "env: [{name: S, valueFromSecret: a-key}]";

#[test]
fn a_token_manages_what_it_could_have_deployed() {
    let mut world = World::new();
    world.set_secret(None, "a-key", Some(&["a1"])).unwrap();
    world.set_secret(None, "shared", Some(&["a1", "b1"])).unwrap();
    let fields = "user: app, env: [{name: S, valueFromSecret: a-key}, {name: T, valueFromSecret: shared}]";
    world.deploy(None, "a1", fields).unwrap();
    world.pass(40);
    world.deploy(SCOPED, "a1", fields).unwrap();
    world.set_secret(SCOPED, "a-key", None).unwrap();
    world.pass(40);
    world.exec(SCOPED, "a1").unwrap();
    assert_eq!(marks_in(world.solo.launched.last().unwrap()), [2].into(), "marks are found");
    world.ask(SCOPED, Request::RollBack { service: name("a1"), revision: Some(1) }).unwrap();
    world.ask(SCOPED, Request::Delete { service: name("a1"), keep_data: true }).unwrap();
    world.ask(SCOPED, Request::Restore { service: name("a1"), revision: None }).unwrap();
    world.ask(PLAIN, Request::Stop { service: name("a1") }).unwrap();
}

#[test]
fn a_service_stays_privileged_until_its_replacement_has_been_healthy() {
    let mut world = World::new();
    world.deploy(None, "a1", "").unwrap();
    world.pass(40);
    assert_refused(world.deploy(APP, "a1", "user: app"), "the service `a1` runs as narun's own user");
    world.deploy(None, "a1", "user: app").unwrap();
    assert_refused(world.exec(APP, "a1"), "runs as narun's own user");
    assert_refused(world.deploy(APP, "a1", "user: app"), "runs as narun's own user");
    world.pass(60);
    world.deploy(APP, "a1", "user: app").unwrap();
    assert_refused(world.ask(APP, Request::RollBack { service: name("a1"), revision: Some(1) }), "earlier revision");
}

#[test]
fn an_unmounted_volume_stays_as_privileged_as_its_last_program() {
    const VOLUME: &str = "volumes: [{name: v, path: v}]";
    let (mut world, with_volume) = (World::new(), format!("user: app, {VOLUME}"));
    for fields in [&with_volume, VOLUME, "user: app"] {
        world.deploy(None, "a1", fields).unwrap();
        world.pass(60);
    }
    assert_refused(world.deploy(APP, "a1", &with_volume), "volume `v`");
    world.ask(APP, Request::Delete { service: name("a1"), keep_data: false }).unwrap();
    assert_refused(world.ask(APP, Request::Restore { service: name("a1"), revision: Some(1) }), "volume `v`");
    world.ask(APP, Request::Restore { service: name("a1"), revision: None }).unwrap();
    world.pass(60);
    world.ask(APP, Request::Delete { service: name("a1"), keep_data: true }).unwrap();
    assert_refused(world.deploy(APP, "a1", &with_volume), "volume `v`");

    // A token can push the volume's last program out of the history.
    let present = [world.solo.launched[0].volumes[0].id.clone()].into();
    world.solo.node.input(Input::Files(FilesEvent::Volumes { present, marks: [].into(), deleted: BTreeSet::new() }));
    world.pass(60);
    for count in 1..=narun_crdt::document::REVISIONS_MAX {
        world.deploy(APP, "a1", &format!("user: app, stopGraceSeconds: {count}")).unwrap();
    }
    assert_refused(world.deploy(APP, "a1", &with_volume), "no longer known");
}

#[test]
fn a_retained_revision_does_not_hide_a_later_program_of_its_volume() {
    const VOLUME: &str = "volumes: [{name: v, path: v}]";
    let (mut world, with_volume) = (World::new(), format!("user: app, {VOLUME}"));
    world.deploy(None, "a1", &with_volume).unwrap();
    world.pass(60);
    let present = [world.solo.launched[0].volumes[0].id.clone()].into();
    world.solo.node.input(Input::Files(FilesEvent::Volumes { present, marks: [].into(), deleted: BTreeSet::new() }));
    world.pass(60);

    // The first revision is the last healthy one, so it outlasts the second in the history.
    world.deploy(None, "a1", VOLUME).unwrap();
    for count in 1..=narun_crdt::document::REVISIONS_MAX {
        world.deploy(None, "a1", &format!("user: app, stopGraceSeconds: {count}")).unwrap();
    }
    world.pass(60);
    assert_refused(world.deploy(APP, "a1", &with_volume), "no longer known");
}

#[test]
fn privileged_settings_need_an_administrator() {
    let mut world = World::new();
    world.set_secret(None, "a-key", None).unwrap();
    for (field, words) in [
        ("reach: host", "`reach: host`"),
        ("group: disk", "`group`"),
        ("health: {http: {port: 80, address: 192.0.2.1}}", "`address` outside"),
        ("sockets: [{name: a, address: '127.0.0.1:443'}]", "below port 1024"),
        ("capabilities: [NET_RAW]", "`capabilities`"),
        ("mounts: [{path: k, source: {secret: a-key}, owner: root}]", "as the owner"),
    ] {
        assert_refused(world.deploy(APP, "a1", &format!("user: app, {field}")), words);
    }
    world.deploy(APP, "a1", "user: app, sockets: [{name: a, address: '127.0.0.1:8443'}]").unwrap();
    world.deploy(APP, "a2", "user: app, umask: '077', health: {http: {port: 80, address: 127.0.0.2}}").unwrap();
}

#[test]
fn a_secret_belongs_to_everything_that_may_read_it() {
    let mut world = World::new();
    world.set_secret(PLAIN, "a-key", None).unwrap();
    assert_refused(world.set_secret(PLAIN, "a-key", Some(&[])), "may not replace or delete the secret");
    world.submit(None, "b1", &format!("{USES_SECRET}, constraints: {{labels: {{never: met}}}}")).unwrap();
    world.submit(None, "a1", &format!("{USES_SECRET}, constraints: {{labels: {{never: met}}}}, user: app")).unwrap();
    assert_refused(world.set_secret(APP, "a-key", None), "the queued job `b1`");
    assert_refused(world.set_secret(SCOPED, "a-key", None), "is used outside this token's scope");

    world.set_secret(None, "b-key", Some(&["b2"])).unwrap();
    world.deploy(None, "b2", "").unwrap();
    let uses_it = "user: app, env: [{name: S, valueFromSecret: b-key}]";
    assert_refused(world.submit(APP, "b2", uses_it), "is used by the service `b2`");
    assert_refused(world.deploy(SCOPED, "a2", uses_it), "the secret `b-key` is outside");

    world.solo.is_dark = true;
    assert_eq!(world.set_secret(APP, "a-key", None).unwrap_err().code, RefusalCode::Unavailable);
    world.set_secret(None, "a-key", None).unwrap();
}

#[test]
fn a_secret_is_free_once_its_last_privileged_user_is_deleted() {
    let mut world = World::new();
    world.set_secret(None, "a-key", None).unwrap();
    for service in ["b1", "b2", "b1"] {
        world.deploy(None, service, USES_SECRET).unwrap();
    }
    for service in ["b1", "b2"] {
        assert_refused(world.set_secret(APP, "a-key", None), &format!("is used by the service `{service}`"));
        world.ask(None, Request::Delete { service: name(service), keep_data: false }).unwrap();
    }
    world.set_secret(APP, "a-key", None).unwrap();
}

#[test]
fn a_token_gives_secrets_and_files_only_to_names_in_its_scope() {
    let mut world = World::new();
    assert_refused(world.set_secret(SCOPED, "a-key", Some(&["a1", "b1"])), "the service `b1` is outside");
    let file = NewFile { services: Some([name("b1")].into()), ..world.file(SCOPED, "a-file") };
    assert_refused(world.ask(SCOPED, Request::PutFile(Box::new(file))), "the service `b1` is outside");
    world.set_secret(SCOPED, "a-key", Some(&["a1"])).unwrap();

    world.set_secret(None, "a-key", Some(&["a1", "b1"])).unwrap();
    let refusal = world.deploy(SCOPED, "a2", &format!("user: app, {USES_SECRET}")).unwrap_err();
    assert!(refusal.message.contains("is restricted") && !format!("{refusal:?}").contains("b1"), "{refusal:?}");
}

#[test]
fn a_workflow_belongs_to_everything_that_uses_it_or_that_it_runs() {
    let mut world = World::new();
    world.deploy(None, "a1", "user: app").unwrap();
    world.put_workflow(None, "ask", "{approve: Sure?}").unwrap();
    world.put_workflow(None, "b1", "{uses: ask}, {image: a1}").unwrap();
    assert_refused(world.put_workflow(APP, "ask", "{run: x, user: app}"), "is used by the workflow `b1`");
    assert_refused(world.deploy(APP, "a1", "user: app"), "the program of `a1` is used by the workflow `b1`");
    assert_refused(world.put_workflow(SCOPED, "a2", "{uses: b1}"), "outside this token's scope");
    world.put_workflow(None, "b1", &format!("{{image: 'blake3:{}'}}", hash(None))).unwrap();
    world.deploy(APP, "a1", "user: app").expect("a whole digest selects no other program");
    for steps in ["{uses: b1}", "{uses: b1, always: true}"] {
        world.put_workflow(PLAIN, "mine", steps).unwrap();
    }
    world.put_workflow(None, "gate", "{approve: Sure?}, {uses: b1}").unwrap();
    assert_refused(world.put_workflow(APP, "gate", "{uses: b1}"), "runs as narun's own user");
}

#[test]
fn a_token_retries_only_the_deployed_file() {
    let mut world = World::new();
    world.put_workflow(None, "b1", "{run: x}").unwrap();
    world.start(PLAIN, "b1").unwrap();
    world.pass(10);
    world.solo.end(world.solo.launched[0].run, 1);
    world.pass(10);
    world.ask(None, Request::DeleteWorkflow { name: "b1".parse().unwrap() }).unwrap();
    assert_refused(world.retry(APP).unwrap(), "changed or deleted");
    world.retry(None).unwrap().unwrap();
}

#[test]
fn a_volume_belongs_to_the_last_program_that_mounted_it() {
    let mut world = World::new();
    let use_volume = |service: &str, origin| {
        let (instance, name) = (InstanceId { service: name(service), index: 0 }, "data".parse().unwrap());
        Request::Authorize(Intent::UseVolume(VolumeId { instance, origin, name }))
    };
    world.deploy(None, "a1", "user: app, volumes: [{name: data, path: data}]").unwrap();
    world.deploy(None, "a2", "volumes: [{name: data, path: data}]").unwrap();
    world.ask(APP, use_volume("a1", 0)).unwrap();
    assert_refused(world.ask(APP, use_volume("a2", 0)), "runs as narun's own user");
    for (service, origin) in [("a1", 7), ("gone", 0)] {
        assert_refused(world.ask(APP, use_volume(service, origin)), "requires the role `admin`");
        world.ask(None, use_volume(service, origin)).unwrap();
    }
}

#[test]
fn a_request_that_outlasts_its_token_has_no_effect() {
    let mut world = World::new();
    world.ask(None, Request::RevokeToken { id: ticket_id(&[1; 32]) }).unwrap();
    assert_eq!(world.deploy(APP, "a1", "user: app").unwrap_err().code, RefusalCode::NoToken);
    assert!(world.solo.node.engine.view().services.is_empty());
}

#[test]
fn an_earlier_version_accepts_no_token_whose_limits_it_would_ignore() {
    let view = World::new().solo.node.engine.view().clone();
    let is_accepted =
        |token: u8| view.token(&ticket_id(&[token; 32])).unwrap().hash == *blake3::hash(&[token; 32]).as_bytes();
    assert!(is_accepted(1) && !is_accepted(2));
}
