//! Operations on services and schedules.

use narun_core::traffic::Port;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use serde_json::json;

use narun_core::ids::{InstanceId, ServiceName};
use narun_core::image::Image;
use narun_core::time::Wall;
use narun_crdt::doc_kind::DocKind;
use narun_engine::access::Intent;
use narun_engine::effect::Response;
use narun_engine::impact::Operation;
use narun_engine::input::{Deploy, DeployRules, Exec, Forward, Request};
use narun_engine::services::releases::NewBuilds;
use narun_engine::view::ServiceView;
use narun_ledger::command::{Command, CronKey};
use narun_spec::{RunMode, ServiceSpec};

use crate::operations::service_name;
use crate::search::files::{SpecFile, Template};
use crate::search::history::Release;
use crate::search::names::{TEAMS, domain_of};
use crate::search::renames;
use crate::search::user::User;

pub(super) async fn deploy_worker(user: User) -> Option<()> {
    deploy(user, Template::Worker, &["-worker", "-mailer"]).await
}

pub(super) async fn deploy_web(user: User) -> Option<()> {
    deploy(user, Template::Web, &["-web"]).await
}

pub(super) async fn deploy_database(user: User) -> Option<()> {
    deploy(user, Template::Database, &["-db", "-index"]).await
}

pub(super) async fn deploy_schedule(user: User) -> Option<()> {
    deploy(user, Template::Schedule, &["-tick", "-tock"]).await
}

/// Deploys a new release, mostly with the last file of the service, and often with an edit.
async fn deploy(mut user: User, template: Template, suffixes: &[&str]) -> Option<()> {
    let name = service_name(&user.own_name(suffixes));
    let last = user.with_history(|history| history.files.get(&name).cloned()).filter(|_| user.dares(0.8));
    let mut file = last.unwrap_or_else(|| user.author().template(template));
    if user.setup.has_edits && user.dares(0.6) {
        user.author().edit(&mut file);
    }
    if user.token.as_ref().is_some_and(|token| token.grant.is_scoped()) && user.dares(0.4) {
        intrude(&mut user, &mut file);
    }
    if user.careful.is_none() {
        file.program = user.author().program(&file);
    }
    if file.fields.contains_key("preDeploy") {
        let (code, after_ms) = (u8::from(user.dares(0.1)), user.stream.random_range(20..1_200));
        file.fields["preDeploy"] = json!(["ends", code.to_string(), after_ms.to_string()]);
    }
    deploy_file(&mut user, name, file).await
}

/// Lets a file refer to something of the other team, or claim what both teams want.
fn intrude(user: &mut User, file: &mut SpecFile) {
    let other = TEAMS.into_iter().find(|team| *team != user.team).unwrap();
    let route = |is_second| json!([{"host": domain_of(other, is_second), "tls": "off"}]);
    let fixed = json!({"ports": [{"name": "http", "port": 6_000}], "replicas": 1});
    let choices = match file.template {
        Template::Web => vec![json!({"routes": route(false)}), json!({"routes": route(true)}), fixed],
        Template::Worker => vec![fixed, json!({"connect": [format!("{other}-web")]})],
        _ => Vec::new(),
    };
    let mount = json!({"mounts": [{"path": "other.conf", "source": {"objectStore": format!("{other}.conf")}}]});
    let choices = [choices, vec![mount, json!({"env": {"KEY": {"secret": format!("{other}.key")}}})]].concat();
    let mut changed = file.clone();
    changed.fields.extend(user.pick(&choices).as_object().unwrap().clone());
    changed.edits.push("the other team's".to_owned());
    if changed.parsed("name").is_some() {
        *file = changed;
    }
}

/// What `narun deploy` does: a dry run, the upload, and the deploy.
pub(in crate::search) async fn deploy_file(user: &mut User, name: ServiceName, mut file: SpecFile) -> Option<()> {
    let mark = format!("m{}", user.with_history(|history| history.next()));
    user.author().release(&mut file, mark);
    let (mut release, images) = release_of(user, &name, &file);
    user.say(&format!("{name} as {}, {:?}: {}", file.mark, file.program, json!(file.fields)));
    let acks_timeout = Duration::from_secs(20);
    let (spec, first_lines, files, rules) =
        (ServiceSpec::clone(&release.spec), BTreeMap::new(), Vec::new(), DeployRules::default());
    let mut check = Deploy {
        spec,
        images: images.clone(),
        acks: 1,
        acks_timeout,
        dry_run: true,
        first_lines,
        files,
        stopped: false,
        rules,
    };
    let mut checked = user.try_send(Request::Deploy(Box::new(check.clone()))).await;
    if checked.as_ref().is_err_and(renames::is_about_data) {
        match user.dares(0.2) {
            true => check.rules.allows_empty_volumes = true,
            false => renames::add_former_names(&user.view(), &mut check.spec, &[name.as_str()]),
        }
        user.say(&format!("again with {:?}, {:?}", check.rules, check.spec.volumes));
        checked = user.try_send(Request::Deploy(Box::new(check.clone()))).await;
    }
    let Response::Checked { notes, .. } = checked.ok()? else { panic!("a dry run has stored something") };
    let deploy = Request::Deploy(Box::new(Deploy { dry_run: false, ..check }));
    release.notes = notes;
    let is_first = user.with_history(|history| {
        history.releases.insert((name.clone(), file.mark.clone()), release);
        history.releases_of(&name).count() == 1
    });
    upload(user, &images).await;
    let asked = user.node().now();
    user.send(deploy).await?;
    if is_first && user.careful.is_some() {
        user.with_history(|history| history.first_deployed.insert(name.clone(), (asked, user.node().now())));
    }
    user.with_history(|history| history.files.insert(name, file));
    Some(())
}

pub(super) fn release_of(user: &User, name: &ServiceName, file: &SpecFile) -> (Release, Vec<Image>) {
    let spec = user.with_history(|history| file.spec(name, history.releases_of(name).map(|release| &*release.spec)));
    let images = file.images(&spec);
    let release = Release {
        spec: Arc::new(spec),
        template: file.template,
        program: file.program,
        is_plain: file.edits.is_empty(),
        role: name.to_string(),
        is_part: false,
        follows_pre_deploy: false,
        grant: user.token.as_ref().map(|token| token.grant.clone()),
        notes: Vec::new(),
    };
    (release, images)
}

pub(super) async fn upload(user: &User, images: &[Image]) {
    for blob in images.iter().flat_map(Image::blobs).collect::<Vec<_>>() {
        user.node().shelf.import(blob.hash, blob.size).await;
    }
}

fn is_schedule(service: &ServiceView) -> bool {
    matches!(service.current.spec.mode, RunMode::Cron(_))
}

pub(super) async fn scale(mut user: User) -> Option<()> {
    let service = user.service(|service| !is_schedule(service))?.name.clone();
    let replicas = user.stream.random_range(1..=4);
    user.ask(Request::Scale { service, node: None, replicas }).await
}

pub(super) async fn stop(mut user: User) -> Option<()> {
    let service = user.any_service()?;
    user.ask(Request::Stop { service }).await
}

pub(super) async fn start(mut user: User) -> Option<()> {
    let service = user.service(|service| service.current.stopped).map(|it| it.name.clone()).or(user.any_service())?;
    user.ask(Request::Start { service }).await
}

pub(super) async fn restart(mut user: User) -> Option<()> {
    let service = user.any_service()?;
    user.ask(Request::Restart { service }).await
}

/// An instance on the user's node.
fn own_instance(user: &mut User) -> Option<InstanceId> {
    let view = user.view();
    let own = view.instances.iter().filter(|it| it.node_key == view.me.key && it.run.is_some());
    let own: Vec<_> = own.map(|it| InstanceId { service: it.service.clone(), index: it.index }).collect();
    (!own.is_empty()).then(|| user.pick(&own))
}

pub(super) async fn restart_instance(mut user: User) -> Option<()> {
    let instance = own_instance(&mut user)?;
    user.ask(Request::RestartInstance(instance)).await
}

/// Reloads a service. If none has a reload signal, a worker is given one first.
pub(super) async fn reload(mut user: User) -> Option<()> {
    if let Some(service) = user.service(|service| service.current.spec.on_change.is_live()) {
        return user.ask(Request::Reload { service: service.name.clone() }).await;
    }
    let (service, mut file) = (service_name(&user.own_name(&["-mailer"])), user.author().template(Template::Worker));
    file.fields.insert("onChange".to_owned(), json!("signal:HUP"));
    deploy_file(&mut user, service.clone(), file).await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    user.ask(Request::Reload { service }).await
}

pub(super) async fn roll_back(mut user: User) -> Option<()> {
    let service = user.service(|_| true)?;
    let revision = user.dares(0.2).then(|| user.pick(&service.history).number);
    if revision.is_some() {
        user.disturb(service.name.as_str());
    }
    user.ask(Request::RollBack { service: service.name.clone(), revision }).await
}

pub(super) async fn delete(mut user: User) -> Option<()> {
    let (service, keep_data) = (user.service(|_| true)?, user.dares(0.3));
    user.send(Request::Delete { service: service.name.clone(), keep_data }).await?;
    user.with_history(|history| {
        history.deleted.insert((user.host, service.name.clone()), service.current.spec.clone())
    });
    Some(())
}

pub(super) async fn restore(mut user: User) -> Option<()> {
    let deleted: Vec<_> = user.with_history(|history| history.deleted.keys().map(|(_, name)| name.clone()).collect());
    let service = (!deleted.is_empty()).then(|| user.pick(&deleted))?;
    user.ask(Request::Restore { service, revision: None }).await
}

pub(super) async fn rebalance(mut user: User) -> Option<()> {
    let services = [user.any_service()?].into();
    user.ask(Request::Rebalance { services, dry_run: false }).await
}

pub(super) async fn exec(mut user: User) -> Option<()> {
    let instance = own_instance(&mut user)?;
    user.send(Request::Authorize(Intent::Enter(instance.service.clone()))).await?;
    let (command, grant) = (vec!["sh".to_owned()], user.token.take().map(|token| token.grant));
    user.ask(Request::Exec(Box::new(Exec {
        user: None,
        instance,
        job: None,
        command,
        env: Vec::new(),
        terminal: None,
        grant: grant.map(Box::new),
    })))
    .await
}

pub(super) async fn forward(mut user: User) -> Option<()> {
    let instance = own_instance(&mut user)?;
    user.send(Request::Authorize(Intent::Enter(instance.service.clone()))).await?;
    let (port, grant) = (Port::Named("http".to_owned()), user.token.take().map(|token| Box::new(token.grant)));
    user.ask(Request::FindPort(Box::new(Forward { instance, port, grant }))).await
}

pub(super) async fn ask_impact(mut user: User) -> Option<()> {
    let (node, service) = (user.any_node(), user.any_service()?);
    let operation = user.pick(&[
        Operation::Drain(node.clone()),
        Operation::Remove(node),
        Operation::Delete(DocKind::Service(service)),
    ]);
    user.ask(Request::Impact(operation)).await
}

pub(super) async fn status(user: User) -> Option<()> {
    user.ask(Request::Problems).await
}

pub(super) async fn prepare_builds(mut user: User) -> Option<()> {
    let (name, mut file) = (service_name(&user.own_name(&["-built"])), user.author().template(Template::Worker));
    file.fields.remove("image");
    file.fields.extend([("command".to_owned(), json!("./app")), ("build".to_owned(), json!("make"))]);
    user.author().release(&mut file, "source".to_owned());
    let (release, images) = release_of(&user, &name, &file);
    upload(&user, &images).await;
    let spec = ServiceSpec::clone(&release.spec);
    let builds = NewBuilds { spec, images, app: None, secrets: Default::default(), is_forced: false };
    user.ask(Request::PrepareBuilds(Box::new(builds))).await
}

pub(super) async fn suspend(mut user: User) -> Option<()> {
    let (service, suspended) = (user.service(is_schedule)?.name.clone(), user.dares(0.4));
    user.ask(Request::Suspend { service, suspended }).await
}

pub(super) async fn cancel_runs(mut user: User) -> Option<()> {
    let service = user.service(is_schedule)?.name.clone();
    user.ask(Request::StopWithRuns { service }).await
}

/// `narun cron run`, followed by the question that the command asks if the ledger does not respond.
pub(super) async fn run_now(mut user: User) -> Option<()> {
    let name = user.service(is_schedule)?.name.clone();
    let cron_job = CronKey { is_workflow: false, name: name.clone(), node: None };
    user.say(&format!("run {name} now"));
    // The odd millisecond tells its stamp from that of a slot.
    user.node()
        .propose(Command::RequestRun {
            cron_job,
            request: user.stream.clone().random(),
            at: Wall(user.node().now().0 | 1),
        })
        .await;
    user.ask(Request::OwnRuns { cron: name }).await
}
