//! `narun service`: inspects and changes services. Wiring; `text` formats the output.

pub(crate) mod exec;
pub(crate) mod failure_text;
pub(crate) mod logs;
mod maintenance;
pub(crate) mod rebalance;
pub(crate) mod text;
pub(crate) mod usage_text;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::cron::HistoryWanted;
use narun_client::wire::states::ServiceMode;
use narun_client::wire::{Restoration, Revised, Rollback, Scale as ScaleRequest, Service as ServiceForm};
use narun_client::{Client, ClientError};
use narun_describe::slots;
use narun_spec::RunMode;

use crate::apps::{names, restart};
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::{impact, words};
use crate::cron;
use crate::deploy::wait::{Arrived, WaitArgs};
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;

#[derive(Subcommand, Debug)]
pub(crate) enum Service {
    List(List),
    Info(Info),
    History(History),
    Endpoints(Endpoints),
    Delete(Delete),
    #[command(alias = "undelete")]
    Restore(Restore),
    #[command(name = "rollback", alias = "undo")]
    RollBack(RollBack),
    Start(Start),
    Stop(Stop),
    Restart(Restart),
    Reload(Reload),
    Scale(Scale),
    Maintenance(maintenance::Maintenance),
}

/// List services and where they run
///
/// Columns and JSON keys: SERVICE TAG MODE CRON_SCHEDULE NODE NODE_STATUS NODE_PLATFORM DESIRED RUNNING INSTANCE_IDS.
/// There is one row per service and node. `0 (not in spec)` means that instances run on a node that the specification
/// does not name. `offline/unknown` means that the specification names a node that is not a member. JSON also has
/// in_spec and stopped.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Example:\n  narun service list\n  narun service list -o json | jq '.[] | select(.running < .desired)'"
)]
pub(crate) struct List {}

/// Show a service: specification, instances, errors, resource usage
///
/// `Usage` is the current resource usage of each instance, including its descendant processes. For a schedule, the
/// output shows the schedule, policy, next due times, lease holder and last runs. JSON keys: service, revision,
/// placements, instances, usage, and for a schedule also cron (next, history).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service info web")]
pub(crate) struct Info {
    /// Name of the service
    service: String,
}

/// List the revisions of a service, newest first
///
/// Columns and JSON keys: REVISION STATUS CAUSE TAG AT AUTHOR IMAGES HEALTH BY. AUTHOR is a node and BY a user.
/// `superseded` means that a concurrent
/// revision from another node won. HEALTH is `healthy` (an instance has been ready), `failed`, `never-healthy`
/// (replaced before an instance was ready) or `pending`, and `-` if it is unknown. Below the table are the last
/// lines of each failed revision. JSON also has the specification, `failure`, and for a rollback `like` (the revision
/// that it restores) and `reason`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service history web")]
pub(crate) struct History {
    /// Name of the service
    service: String,
}

/// List the endpoints of a service's ready instances
///
/// Endpoints come from `ports` and `metrics` in the specification. Columns and JSON keys: NAME ADDRESS INSTANCE NODE.
/// JSON also has path.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service endpoints web")]
pub(crate) struct Endpoints {
    /// Name of the service
    service: String,
}

/// Delete a service and stop its instances
///
/// Succeeds if the service does not exist. Cron runs in progress continue until they finish. The service's binaries,
/// working directories, volumes and logs are removed after one day; until then, `narun service restore` undoes the
/// deletion.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service delete web\n  narun service delete web -y")]
pub(crate) struct Delete {
    /// Name of the service
    service: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Keep working directories, volumes and logs permanently, for the next service with this name
    #[arg(long, alias = "keepData")]
    keep_data: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// Restore a service that was deleted less than a day ago
///
/// Also restores its working directories, volumes and logs. Fails if another service has the same name; delete that
/// service first. Each of the two services keeps its own data, and `--revision` selects between them.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service restore web --wait")]
pub(crate) struct Restore {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    name: String,
    /// Revision to restore [default: the last one]
    #[arg(long, value_name = "N")]
    revision: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Roll a service back to an earlier revision
///
/// Creates a new revision with the earlier specification, binaries and files. Secrets, and shared files with
/// `onChange`, keep their current content, and a stopped service stays stopped.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service rollback web --wait\n  narun service rollback web 4")]
pub(crate) struct RollBack {
    /// Name of the service
    service: String,
    /// Revision to roll back to, from `narun service history` [default: the newest earlier one that differs and has
    /// been healthy]
    revision: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Start a stopped service, and retry failed instances immediately
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service start web --wait")]
pub(crate) struct Start {
    /// Name of the service
    service: String,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Stop a service and keep its specification
///
/// A stopped schedule runs no slots until `narun service start` or `narun cron resume`. Runs in progress continue.
/// For a service, --wait waits until its instances have exited.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service stop web --wait")]
pub(crate) struct Stop {
    /// Name of the service
    service: String,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Restart the instances of a service, one at a time
///
/// Instances that share a node are spread over the nodes again. With --instance or --at-once, the instances restart
/// immediately on their nodes and the command does not wait for them. JSON output is then an array of objects with the
/// keys instance and node.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun service restart web --wait --timeout 2m
  narun service restart web --instance web-0
  narun service restart web --at-once")]
pub(crate) struct Restart {
    /// Name of the service
    service: String,
    /// Restart only this instance, such as `web-0`; can be repeated
    #[arg(long, value_name = "INSTANCE", conflicts_with_all = ["at_once", "wait"])]
    instance: Vec<String>,
    /// Restart all instances at the same time
    #[arg(long, conflicts_with = "wait")]
    at_once: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Signal the instances of a service to reload their files, one at a time
///
/// Sends the signal given by `onChange` in the specification, such as `onChange: signal:HUP`. The command does not wait
/// for the instances.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service reload web")]
pub(crate) struct Reload {
    /// Name of the service
    service: String,
}

/// Change the number of instances of a service
///
/// The instances with the highest indices stop first.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun service scale web 5\n  narun service scale web 2 --node n1 --wait")]
pub(crate) struct Scale {
    /// Name of the service
    service: String,
    /// Number of instances
    #[arg(value_name = "N")]
    replicas: u32,
    /// Node to scale on; required if the specification names several nodes
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Service {
    /// The name of the service, unless the command is also about services that do not exist.
    fn existing(&mut self) -> Option<&mut String> {
        match self {
            Self::Info(Info { service })
            | Self::Endpoints(Endpoints { service })
            | Self::Start(Start { service, .. })
            | Self::Stop(Stop { service, .. })
            | Self::Restart(Restart { service, .. })
            | Self::Reload(Reload { service })
            | Self::Scale(Scale { service, .. }) => Some(service),
            _ => None,
        }
    }

    pub(crate) async fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        if let Some(name) = self.existing() {
            *name = names::service(&client, std::mem::take(name)).await?;
        }
        match self {
            Self::List(List {}) => {
                let services = client.services().await?;
                let rows = text::rows(&services);
                output.answer(&rows, || text::list(&rows))
            }
            Self::Info(Info { service }) => {
                let service = client.service(&service).await?;
                if service.revision.mode == ServiceMode::Cron {
                    return cron_info(&client, &service, output).await;
                }
                let usage = client.usage(&service.service).await?;
                let answer = usage_text::Answer { service: &service, usage: Some(&usage), cron: None };
                output.answer(&answer, || text::info(&service) + &usage_text::usage(&usage))
            }
            Self::History(History { service }) => {
                let revisions = client.history(&service).await?;
                output.answer(&revisions, || text::history(&revisions))
            }
            Self::Endpoints(Endpoints { service }) => {
                let endpoints = client.endpoints(&service).await?;
                if endpoints.is_empty() {
                    let history = client.history(&service).await.unwrap_or_default();
                    let current =
                        history.iter().find(|it| it.status == narun_client::wire::states::RevisionStatus::Current);
                    let spec = current.and_then(|it| narun_spec::ServiceSpec::from_yaml(&it.spec).ok());
                    match spec.is_some_and(|spec| spec.ports.is_empty() && spec.sockets.is_empty()) {
                        true => note("the service has no port: declare one with `ports` in the specification"),
                        false => note(format!("no instance is ready; `narun why {service}` shows the cause")),
                    }
                }
                output.answer(&endpoints, || text::endpoints(&endpoints))
            }
            Self::Maintenance(maintenance) => maintenance.run(&client, output).await,
            Self::Delete(delete) => delete.run(connection, output).await,
            Self::Restore(Restore { name, revision, wait }) => {
                let revised = client.restore_service(&name, Restoration { revision }).await?;
                finish(connection, &client, output, &revised, wait, "restored").await
            }
            Self::RollBack(RollBack { service, revision, wait }) => {
                let revised = client.roll_back(&service, Rollback { revision }).await?;
                finish(connection, &client, output, &revised, wait, "rolled back").await
            }
            Self::Start(Start { service, wait }) => {
                let revised = client.start_service(&service).await?;
                if client.service(&service).await?.revision.suspended {
                    note(format!("`{service}` is still paused: resume it with `narun cron resume {service}`"));
                }
                finish(connection, &client, output, &revised, wait, "started").await
            }
            Self::Stop(Stop { service, wait }) => {
                let revised = client.stop_service(&service).await?;
                finish(connection, &client, output, &revised, wait, "stopped").await
            }
            Self::Restart(restart) if restart.at_once || !restart.instance.is_empty() => {
                restart.now(&client, output).await
            }
            Self::Restart(Restart { service, wait, .. }) => {
                let revised = match client.restart_service(&service).await {
                    Err(error) if error.is_not_found() => match names::found(client.app(&service).await)? {
                        Some(app) => return restart::restart(connection, &client, output, &app, wait).await,
                        None => return Err(error.into()),
                    },
                    revised => revised?,
                };
                finish(connection, &client, output, &revised, wait, "restarted").await
            }
            Self::Reload(Reload { service }) => {
                let revised = client.reload_service(&service).await?;
                finish(connection, &client, output, &revised, WaitArgs::default(), "is reloading").await
            }
            Self::Scale(Scale { service, replicas, node, wait }) => {
                if splits_data(&client, &service, replicas).await {
                    note(format!(
                        "warning: each new instance of `{service}` gets its own, empty volumes, or those that a \
                         scale-down has left; instances share no data"
                    ));
                }
                let revised = client.scale(&service, &ScaleRequest { replicas, node }).await?;
                let done = format!("scaled to {}", words::count(replicas as usize, "instance"));
                finish(connection, &client, output, &revised, wait, &done).await
            }
        }
    }
}

/// Whether scaling adds an instance with volumes beside another. Errors are left to the request that scales.
async fn splits_data(client: &Client, service: &str, replicas: u32) -> bool {
    let has_volumes = client.volumes().await.is_ok_and(|all| all.iter().any(|it| it.service == service));
    has_volumes
        && client.service(service).await.is_ok_and(|found| {
            let wanted: BTreeSet<_> = found.instances.iter().filter(|it| it.wanted).map(|it| &it.instance).collect();
            replicas as usize > wanted.len().max(1)
        })
}

impl Restart {
    /// Restarts instances concurrently.
    async fn now(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { service, instance: named, .. } = self;
        let found = client.service(&service).await?.instances;
        if let Some(unknown) = named.iter().find(|name| !found.iter().any(|one| one.instance == **name)) {
            return Err(Failure::failed(format!("`{service}` has no instance `{unknown}`"))
                .hint(format!("`narun service info {service}` lists its instances")));
        }
        let meant =
            found.iter().filter(|one| if named.is_empty() { one.wanted } else { named.contains(&one.instance) });
        let asked = meant.map(|one| client.restart_instance(&one.instance, Some(one.node.clone())));
        let restarted = futures::future::try_join_all(asked).await?;
        output.answer(&restarted, || {
            restarted.iter().map(|one| format!("{} on {} is restarting\n", one.instance, one.node)).collect()
        })
    }
}

/// `service info` for a schedule: the catalog's data, plus the ledger's if it is available.
async fn cron_info(client: &Client, service: &ServiceForm, output: &mut Output) -> Result<(), Failure> {
    let spec = cron::spec_of(service)?;
    let history = match client.cron_history(&service.service, &HistoryWanted::default()).await {
        Ok(history) => Some(history),
        Err(ClientError::Refused(words)) => {
            note(format!("{}; showing only the catalog's data", words.message));
            None
        }
        Err(error) => return Err(error.into()),
    };
    history.iter().for_each(cron::note_source);
    let next = slots::slots(&spec, narun_sys::clock::now(), cron::NEXT).map_err(Failure::failed)?;
    let info = cron::text::Info { next: &next, history: history.as_ref() };
    let answer = usage_text::Answer { service, usage: None, cron: Some(&info) };
    output.answer(&answer, || {
        let head = text::info(service);
        match &spec.mode {
            RunMode::Cron(cron) => head + &cron::text::info(cron, service.revision.suspended, &info),
            RunMode::Service | RunMode::Job(_) => head,
        }
    })
}

/// Waits if `--wait` was given, then prints the result.
async fn finish(
    connection: &Connection,
    client: &Client,
    output: &mut Output,
    revised: &Revised,
    wait: WaitArgs,
    done: &str,
) -> Result<(), Failure> {
    let arrived = wait.arrived(connection, client, revised).await?;
    let Revised { service, revision, changed, .. } = revised;
    let value = json!({
        "service": service,
        "revision": revision,
        "changed": changed,
        "ready": arrived.as_ref().map(|arrived| arrived.ready),
        "desired": arrived.as_ref().map(|arrived| arrived.desired),
    });
    let ready = arrived.filter(|arrived| arrived.desired > 0);
    let ready = ready.map(|Arrived { ready, desired }| format!(", {ready} of {desired} instances ready"));
    let ready = ready.unwrap_or_default();
    output.answer(&value, || match changed {
        true => format!("service `{service}` {done}: revision {revision}{ready}\n"),
        false => format!("service `{service}` is unchanged: revision {revision}{ready}\n"),
    })
}

impl Delete {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        connection.check_broker()?;
        let client = &connection.client()?;
        let service = &self.service;
        let wanted = ImpactWanted::new(Operation::DeleteService, service);
        if self.dry_run {
            return impact::dry_run(client, &wanted, output).await;
        }
        // Look up the service first, so that the user is not prompted about an unknown service.
        let there = match client.service(service).await {
            Ok(there) => Some(there),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        let is_cron = there.as_ref().is_some_and(|there| there.revision.mode == ServiceMode::Cron);
        let question = match is_cron {
            true => format!("Delete schedule `{service}`? Runs in progress will continue."),
            false => format!("Delete service `{service}` and stop its instances?"),
        };
        if there.is_some() {
            impact::announce_stops(client, &wanted).await?;
        }
        if there.is_some() && !confirmed(&question, self.yes)? {
            note("nothing was deleted");
            return output.answer(&json!({ "service": service, "existed": true, "deleted": false }), String::new);
        }
        let open = if is_cron { open_runs(client, service).await } else { None };
        let existed = client.delete(service, self.keep_data).await?.existed;
        match existed {
            true => note(format!("`narun service restore {service}` can restore it within a day")),
            false => note(format!("no service `{service}`: nothing to delete")),
        }
        let value = json!({ "service": service, "existed": existed, "deleted": existed });
        output.answer(&value, || match (existed, is_cron) {
            (false, _) => String::new(),
            (true, false) => format!("service `{service}` deleted\n"),
            (true, true) => format!("schedule `{service}` deleted{}\n", left_open(open)),
        })
    }
}

/// The number of unfinished runs of a schedule, or `None` if the ledger is unavailable.
async fn open_runs(client: &Client, cron: &str) -> Option<usize> {
    let history = client.cron_history(cron, &HistoryWanted::default()).await.ok()?;
    // A single node's local history is incomplete.
    let history = Some(history).filter(|history| history.only_node.is_none())?;
    Some(history.rows.iter().filter(|row| row.run_id.is_some() && row.ended_at.is_none()).count())
}

/// Describes the unfinished runs of a deleted schedule.
fn left_open(open: Option<usize>) -> String {
    match open {
        None => "; any runs in progress will continue".to_owned(),
        Some(0) => String::new(),
        Some(1) => "; 1 run in progress will continue".to_owned(),
        Some(open) => format!("; {open} runs in progress will continue"),
    }
}
