//! Holds the manual's tables of permissions against the code.

use narun_core::ids::{FileName, NodeName, SecretName};
use narun_core::refusal::RefusalCode;
use narun_crdt::access::Action::*;

use super::tests::{By, World};
use super::*;
use crate::input::{NewSecret, Request, WhichVolumes};
use crate::requests::Answer;
use crate::solo_cluster::name;

const SECURITY: &str = include_str!("../../../../docs/concepts/security.md");
const ACTIONS: &str = include_str!("../../../../docs/reference/actions.md");

/// A cluster with an ordinary service `app` and privileged ones, each with a secret and a file of its name.
fn world() -> World {
    let mut world = World::new();
    for (service, fields) in [("app", "user: app"), ("root", "volumes: [{name: v, path: v}]")] {
        let file = world.file(None, service);
        world.ask(None, Request::PutFile(Box::new(file))).unwrap();
        world.set_secret(None, service, None).unwrap();
        let mounts =
            format!("[{{path: s, source: {{secret: {service}}}}}, {{path: f, source: {{objectStore: {service}}}}}]");
        world.deploy(None, service, &format!("{fields}, mounts: {mounts}")).unwrap();
    }
    world.set_secret(None, "for-root", Some(&["root"])).unwrap();
    world.deploy(None, "tool", "user: app").unwrap();
    for fields in ["", "user: app"] {
        world.deploy(None, "was-root", fields).unwrap();
        world.pass(40);
    }
    world.put_workflow(None, "inner", "{run: x, user: app}").unwrap();
    world.put_workflow(None, "release", "{uses: inner}, {image: tool}").unwrap();
    world.ask(None, Request::ChangeSecret(nodes_of_app(&["n1"]))).unwrap();
    world
}

fn nodes_of_app(nodes: &[&str]) -> Box<NewSecret> {
    let nodes = Some(nodes.iter().map(|node| NodeName::new(node).unwrap()).collect());
    Box::new(NewSecret { name: SecretName::new("app").unwrap(), description: None, services: None, nodes })
}

/// Tries what a row says in each way that it names. Returns the action of each way, with the engine's response if the
/// engine is involved.
fn attempt(row: &str, world: &mut World, by: By) -> Vec<(Action, Option<Answer>)> {
    let mut ask = |request: Request| Some(world.ask(by, request));
    let only = |actions: &[Action]| actions.iter().map(|action| (*action, None)).collect();
    let delete = |service: &str| Request::Delete { service: name(service), keep_data: false };
    let reading = |secret: &str| format!("user: app, env: [{{name: S, valueFromSecret: {secret}}}]");
    let change_data = |world: &mut World, object: &str, deletes: bool| {
        let (file, force) = (Box::new(world.file(by, object)), true);
        let mut ways = vec![
            (SecretWrite, Some(world.set_secret(by, object, None))),
            (FileWrite, Some(world.ask(by, Request::PutFile(file)))),
        ];
        if deletes {
            let (secret, file) = (SecretName::new(object).unwrap(), FileName::new(object).unwrap());
            ways.push((SecretDelete, Some(world.ask(by, Request::DeleteSecret { name: secret, force }))));
            ways.push((FileDelete, Some(world.ask(by, Request::DeleteFile { name: file, force }))));
        }
        ways
    };
    match row {
        "Read specifications, logs, events and metrics" => only(&[ServiceRead, LogsRead, EventsRead, MetricsRead]),
        "Approve a workflow run" => only(&[WorkflowApprove]),
        "Download shared files, binaries and artifacts" => only(&[FileDownload, ImageDownload, WorkflowDownload]),
        "Start, stop and scale any service" => vec![
            (ServiceControl, ask(Request::Stop { service: name("root") })),
            (ServiceControl, ask(Request::Start { service: name("root") })),
            (ServiceControl, ask(Request::Scale { service: name("root"), node: None, replicas: 2 })),
        ],
        "Start any workflow, with its declared inputs" => vec![(WorkflowRun, Some(world.start(by, "release")))],
        "Include any workflow in its own with `uses`" => {
            vec![(WorkflowDeploy, Some(world.put_workflow(by, "own", "{uses: release}")))]
        }
        "Drain and label nodes" => vec![(NodeControl, ask(Request::DrainNode { node: NodeName::new("n1").unwrap() }))],
        "Add a secret or shared file that nothing uses" => change_data(world, "new", false),
        "Replace or delete a secret or shared file that only ordinary programs use" => change_data(world, "app", true),
        "Replace or delete a secret or shared file that a privileged program uses" => change_data(world, "root", true),
        "Deploy, roll back or delete an ordinary program" => vec![
            (ServiceDeploy, Some(world.deploy(by, "app", "user: app"))),
            (ServiceDeploy, Some(world.ask(by, Request::RollBack { service: name("app"), revision: Some(1) }))),
            (ServiceDelete, Some(world.ask(by, delete("app")))),
            (JobRun, Some(world.submit(by, "job", "user: app"))),
            (WorkflowDeploy, Some(world.put_workflow(by, "own", "{run: x, user: app}"))),
        ],
        "Run a command beside an ordinary program" => vec![(ProgramExec, Some(world.exec(by, "tool")))],
        "Read a secret without `--for`, through an ordinary program" => {
            vec![(JobRun, Some(world.submit(by, "job", &reading("root"))))]
        }
        "Read a secret whose `--for` names only privileged programs" => vec![
            (JobRun, Some(world.submit(by, "root", &reading("for-root")))),
            (SecretWrite, Some(world.set_secret(by, "for-root", Some(&[])))),
        ],
        "Deploy, replace or delete a privileged program" => vec![
            (ServiceDeploy, Some(world.deploy(by, "new", "user: app, reach: host"))),
            (ServiceDeploy, Some(world.deploy(by, "root", "user: app"))),
            (ServiceDelete, Some(world.ask(by, delete("root")))),
            (JobRun, Some(world.submit(by, "job", "user: other"))),
            (WorkflowDeploy, Some(world.put_workflow(by, "release", "{run: x, user: app}"))),
            (WorkflowDelete, Some(world.ask(by, Request::DeleteWorkflow { name: "release".parse().unwrap() }))),
        ],
        "Roll back to a privileged revision" => {
            vec![(ServiceDeploy, ask(Request::RollBack { service: name("was-root"), revision: Some(1) }))]
        }
        "Run a command beside a privileged program" => vec![(ProgramExec, Some(world.exec(by, "root")))],
        "Delete the volumes of a privileged program" => {
            let which = WhichVolumes { service: name("root"), index: None, name: None, node: None, unused: false };
            vec![(VolumeDelete, ask(Request::DeleteVolumes { which, now: true }))]
        }
        "Deploy a binary that a privileged step selects with `image`" => {
            vec![(ServiceDeploy, Some(world.deploy(by, "tool", "user: app")))]
        }
        "Replace a workflow that a privileged workflow `uses`" => {
            vec![(WorkflowDeploy, Some(world.put_workflow(by, "inner", "{run: y, user: app}")))]
        }
        "Let more nodes read a secret" => vec![(SecretWrite, ask(Request::ChangeSecret(nodes_of_app(&[]))))],
        "Manage tokens, tickets and members; export secrets; read the audit log" => {
            only(&[TokenManage, TicketManage, NodeManage, SecretExport, AuditRead])
        }
        other => panic!("no test for the row `{other}`"),
    }
}

/// The cells of the rows of the table whose header starts with `head`.
fn table<'a>(page: &'a str, head: &str) -> Vec<Vec<&'a str>> {
    let lines = page.lines().skip_while(|line| !line.starts_with(head)).skip(2).take_while(|line| !line.is_empty());
    lines.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn each_role_reaches_exactly_what_the_security_page_says() {
    let app = Grant { run_as: ["app".to_owned()].into(), ..Grant::of(Right::Operate) };
    let columns =
        [Grant::of(Right::Read), Grant::of(Right::Approve), Grant::of(Right::Operate), app, Grant::of(Right::Admin)];
    let rows = table(SECURITY, "| A token can | `read` | `approve` | `operate` | `operate --run-as app` | `admin` |");
    assert_eq!(rows.len(), 22);
    for (row, (cell, grant)) in rows.iter().flat_map(|row| row[1..].iter().zip(&columns).map(|cell| (row[0], cell))) {
        let mut world = world();
        world.add_token(9, grant.clone());
        for (action, answer) in attempt(row, &mut world, Some(9)) {
            let is_refused = matches!(&answer, Some(Err(refusal)) if refusal.code == RefusalCode::NotAllowed);
            let is_allowed = grant.permits(action) && !is_refused;
            assert_eq!(if is_allowed { "yes" } else { "no" }, *cell, "{row}: {grant:?}: {action:?}: {answer:?}");
        }
    }
    let text = SECURITY.replace('\n', " ");
    for setting in narun_spec::privileged_settings() {
        assert!(text.contains(setting), "{setting}");
    }
}

#[test]
fn the_reference_lists_every_action() {
    let row =
        |it: &Action| vec![format!("`{}`", it.word()), format!("`{}`", it.right().word()), it.purpose().to_owned()];
    assert_eq!(table(ACTIONS, "| Action | Role |"), Action::ALL.iter().map(row).collect::<Vec<_>>());
}
