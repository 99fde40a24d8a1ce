//! What an administrator does at the end to put everything right that users and faults have broken.

use narun_core::ids::{InstanceId, ServiceName};
use narun_engine::input::{Request, WhichVolumes};
use narun_engine::settings;
use narun_engine::snapshots;
use narun_engine::transfers::TransferRequest;
use narun_engine::upgrades::UpgradeRequest;
use narun_engine::view::{Problem, VolumeState};
use narun_ledger::command::Command;
use narun_ledger::job::JobQuery;
use narun_ledger::question::{Answer, Question};

use super::names::{BUCKETS, TEAMS, team_of};
use super::operations::{apps, backups, secrets, services, traffic, work};
use super::script::Area;
use super::user::User;
use crate::operator::in_states;

/// Undoes the changes of nodes and settings, and stores everything again that services may need.
pub(super) async fn reset(user: User) -> Option<()> {
    let view = user.view();
    for node in view.nodes.iter() {
        if node.drain.is_some() {
            user.send(Request::UncordonNode { node: node.name.clone() }).await?;
        }
    }
    for (setting, _) in view.settings.assigned.keys() {
        let unset = settings::Request::Change { setting: *setting, node: None, value: None };
        user.send(Request::Settings(Box::new(unset))).await?;
    }
    if user.setup.has(Area::Upgrades) {
        user.send(Request::Upgrades(Box::new(UpgradeRequest::Cancel))).await?;
    }
    if user.setup.has(Area::Traffic) {
        user.send(Request::SetApiRoute(None)).await?;
    }
    // A secret that is deleted and stored again loses its restriction to some nodes.
    let is_disturbed = |name: &str| user.history.lock().disturbed.contains(name);
    for secret in view.secrets.iter().filter(|it| is_disturbed(it.name.as_str()) || it.readers.is_empty()) {
        user.send(Request::DeleteSecret { name: secret.name.clone(), force: true }).await?;
    }
    for number in 0..TEAMS.len() {
        let careful = || User { careful: Some(number), team: TEAMS[number], ..user.clone() };
        if user.setup.has(Area::Secrets) {
            secrets::set(careful()).await?;
            secrets::add_file(careful()).await?;
        }
        if user.setup.has(Area::Certificates) {
            traffic::set_certificate(careful()).await?;
            secrets::store(&user, secrets::secret_name("eab"), "key").await?;
        }
        if user.setup.has(Area::Buckets) && is_disturbed(BUCKETS[number]) {
            backups::add_bucket(careful()).await?;
        }
    }
    if user.setup.has(Area::Work) && !user.setup.has(Area::Restores) {
        work::pause_queue(user).await?;
    }
    Some(())
}

/// Deploys a template in place of a service or its app. What cannot be deployed over is deleted.
pub(super) async fn redeploy(mut user: User, service: ServiceName) -> Option<()> {
    user.team = team_of(service.as_str())?;
    if user.view().apps.owners.contains_key(&service) {
        return redeploy_app(user).await;
    }
    let template = user.with_history(|history| history.releases_of(&service).next().map(|release| release.template))?;
    let mut file = user.author().template(template);
    // The nodes of a template may have left.
    file.fields.remove("nodes").map(|_| file.fields.insert("replicas".to_owned(), 2.into()));
    match services::deploy_file(&mut user, service.clone(), file).await {
        Some(()) => Some(()),
        None => user.ask(Request::Delete { service, keep_data: false }).await,
    }
}

async fn redeploy_app(user: User) -> Option<()> {
    let down = Request::DeleteApp { app: user.app(), keep_data: None };
    if apps::up(user.clone()).await.is_some() { Some(()) } else { user.ask(down).await }
}

/// Follows the hints of the problems that wait for a user's decision.
pub(super) async fn follow_hint(user: User, problem: Problem) -> Option<()> {
    let view = user.view();
    let is_about = |instance: &InstanceId| problem.subject.starts_with(&instance.to_string());
    match problem.code.words().0 {
        "volume-kept-aside" => {
            let aside = view.volumes.iter().filter(|it| it.state == VolumeState::Deleted && is_about(&it.id.instance));
            for volume in aside {
                let (service, node) = (volume.id.instance.service.clone(), Some(volume.node.clone()));
                user.with_history(|history| history.purged.insert(service.clone()));
                let which = WhichVolumes { service, index: None, name: None, node, unused: true };
                user.send(Request::DeleteVolumes { which, now: true }).await?;
            }
        }
        "volume-unreachable" if problem.hint.contains("narun node drain") => {
            let node = view.nodes.iter().find(|node| problem.message.starts_with(&format!("`{}`", node.name)))?;
            let service =
                view.services.iter().map(|it| it.name.clone()).find(|it| problem.subject.starts_with(it.as_str()))?;
            user.with_history(|history| history.rewound.insert(service));
            user.send(Request::DrainNode { node: node.name.clone() }).await?;
        }
        "volume-missing" | "volume-split" => {
            let InstanceId { service, index } =
                view.volumes.iter().map(|volume| volume.id.instance.clone()).find(is_about)?;
            let node = view
                .volumes
                .iter()
                .map(|it| it.node.clone())
                .find(|node| problem.message.ends_with(&format!("`{node}`")));
            user.with_history(|history| history.rewound.insert(service.clone()));
            let which = WhichVolumes { service, index: Some(index), name: None, node, unused: false };
            user.send(Request::DeleteVolumes { which, now: false }).await?;
        }
        // An app that still has a part is repaired through that.
        "app-failed" | "app-rolled-back" => {
            let parts = view.services.iter().filter(|service| !service.current.owns_shared_volumes());
            let mut apps = parts.filter_map(|service| view.apps.owners.get(&service.name));
            if apps.all(|of| of.app.as_str() != problem.subject) {
                redeploy_app(User { team: team_of(&problem.subject)?, ..user }).await?;
            }
        }
        "volume-deletion-pending" => {
            let service = view.volumes.iter().map(|volume| volume.id.instance.clone()).find(is_about)?.service;
            user.send(Request::Stop { service }).await?;
        }
        "volume-transfer-failed" => {
            let mut instances = view.services.iter().map(|it| InstanceId { service: it.name.clone(), index: 0 });
            let instance = instances.find(is_about)?;
            user.send(Request::Transfer(Box::new(TransferRequest::Cancel(instance)))).await?;
        }
        "snapshot-lost" => {
            for lost in view.snapshots.all.iter().filter(|snapshot| !snapshot.source.is_readable()) {
                user.send(Request::Snapshots(snapshots::Request::Delete { id: lost.source.snapshot.id, volume: None }))
                    .await?;
            }
        }
        // Nothing starts these workflows again.
        "workflow-failed" if problem.subject != work::TIMER => {
            user.send(Request::PauseWorkflow { name: problem.subject.parse().unwrap(), is_paused: true }).await?;
        }
        "jobs-held" | "jobs-cannot-run" | "run-restored" => {
            let Answer::Jobs(page) =
                user.node().ask(Question::Jobs(JobQuery { limit: 200, ..Default::default() })).await
            else {
                return None;
            };
            let is_hopeless = |id: String| user.history.lock().disturbed.contains(&id);
            for job in page.jobs.iter().filter(|job| job.is_held || is_hopeless(job.run.id.to_string())) {
                user.node().propose(Command::Cancel { job: job.run.id }).await?;
            }
            for run in
                user.node().workflow_runs(in_states(None, &["waiting"])).await?.iter().filter(|it| it.is_restored)
            {
                user.node().propose(Command::CancelWorkflowRun { workflow_run: run.new.id }).await?;
            }
        }
        _ => {}
    }
    Some(())
}
