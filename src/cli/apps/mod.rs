//! `narun app` and `narun down`. Wiring.
//!
//! `up` deploys an app, which `file` and `compose` read and whose images `builder` builds. `text` formats the output.

pub(crate) mod advice;
pub(crate) mod build_context;
mod builder;
mod compose;
pub(crate) mod file;
mod for_dev;
pub(crate) mod forward;
pub(crate) mod names;
mod ports;
mod report;
pub(crate) mod restart;
pub(crate) mod run;
mod secrets;
pub(crate) mod status;
mod text;
pub(crate) mod up;
mod wait;

use narun_client::wire::impact::Consequence;
use narun_client::wire::states::{ConsequenceKind, Fate};
use narun_spec::ServiceSpec;
use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::Client;
use narun_client::wire::apps::RollbackOptions;
use narun_client::wire::apps::{AppDeleted, AppDeletion, AppRevised, AppRollback};
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::{Operation, PartChange};
use narun_core::feature::Feature;

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::impact;
use crate::console::output::{Output, note};

#[derive(Subcommand, Debug)]
pub(crate) enum App {
    List(List),
    Info(Info),
    #[command(name = "rollback")]
    RollBack(RollBack),
    Restart(restart::Restart),
    /// Delete an app, like `narun down`
    #[command(alias = "down", after_long_help = "Example:\n  narun app delete shop")]
    Delete(Down),
}

/// List apps
///
/// Columns and JSON keys: APP REVISION TAG OUTCOME PARTS READY BY AT. READY counts the parts that are ready.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun app list")]
pub(crate) struct List {}

/// Show the parts and revisions of an app
///
/// JSON keys: app, revision, parts, history.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun app info shop")]
pub(crate) struct Info {
    /// Name of the app [default: that of this folder]
    #[arg(value_name = "APP")]
    app_name: Option<String>,
}

/// Return all parts of an app to an earlier revision
///
/// Parts that the revision does not have are deleted after a confirmation. Data is not rolled back, and secrets
/// only with --with-secrets. For a day after `narun down`, this command restores the app. Waits like `narun up`, and
/// has the same JSON keys.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun app rollback shop\n  narun app rollback shop 12")]
pub(crate) struct RollBack {
    /// Name of the app [default: that of this folder]
    #[arg(value_name = "APP")]
    app_name: Option<String>,
    /// Revision to return to [default: the last healthy one that differs]
    revision: Option<u32>,
    /// Also restore the values that the app's secrets had in that revision
    #[arg(long)]
    with_secrets: bool,
    /// Do not ask before deleting parts
    #[arg(short, long)]
    yes: bool,
}

/// Delete an app and stop all its parts
///
/// Deletes each part like `narun service delete`. For a day, `narun app rollback` restores the app with its data. The
/// app's secrets are not deleted. If a container image of the app has volumes, the app's data is kept unless you pass
/// --volumes, as in Docker Compose. Succeeds if the app does not exist. JSON keys: app, existed, deleted.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun down shop\n  narun down shop --keep-data -y")]
pub(crate) struct Down {
    /// Name of the app [default: that of this folder]
    #[arg(value_name = "APP")]
    app_name: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Keep working directories, volumes and logs permanently, for the next `narun up`
    #[arg(long)]
    keep_data: bool,
    /// Also delete the volumes of container images
    #[arg(short = 'v', long, conflicts_with = "keep_data")]
    volumes: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

impl App {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List {}) => {
                let rows: Vec<text::Row> = client.apps().await?.into_iter().map(text::Row::of).collect();
                output.answer(&rows, || text::list(&rows))
            }
            Self::Restart(restart) => restart.run(connection, &client, output).await,
            Self::Info(Info { app_name }) => {
                let app_name = names::app_or_own(app_name)?;
                let (app, history) = (client.app(&app_name).await?, client.app_history(&app_name).await?);
                let value = json!({ "app": app.app, "revision": app.revision, "parts": app.parts, "history": history });
                output.answer(&value, || text::info(&app, &history))
            }
            Self::Delete(down) => down.run(connection, output).await,
            Self::RollBack(RollBack { mut app_name, mut revision, with_secrets, yes }) => {
                // A lone number is a revision, unless an app has that name.
                if let (Some(name), None) = (&app_name, revision)
                    && let (Ok(number), Ok(own)) = (name.parse(), names::app_or_own(None))
                    && names::found(client.app_history(name).await)?.is_none()
                {
                    (app_name, revision) = (Some(own), Some(number));
                }
                let app_name = names::app_or_own(app_name)?;
                if with_secrets && !Feature::SafeDeploys.is_in(&client.version().await?.version) {
                    let text = "the node runs a version of narun that cannot restore secrets";
                    return Err(Failure::failed(text).hint("upgrade all nodes first"));
                }
                let check = AppRollback { revision, remove: Vec::new(), dry_run: true };
                let options = RollbackOptions { with_secrets, request: None };
                let checked = client.clone().unfollowing().roll_back_app_with(&app_name, &check, options).await?;
                print_notes(&checked);
                let remove = confirm_removal(&client, &checked, yes).await?;
                let request = AppRollback { remove, dry_run: false, ..check };
                let send = async |client: &Client, number| {
                    client
                        .roll_back_app_with(&app_name, &request, RollbackOptions { request: Some(number), ..options })
                        .await
                };
                Box::pin(wait::revise(connection, &client, output, (checked, "rolled back"), send)).await
            }
        }
    }
}

impl Down {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let app = &names::app_or_own(self.app_name.clone())?;
        let client = connection.client()?;
        let wanted = ImpactWanted::new(Operation::DeleteApp, app);
        if self.dry_run {
            return impact::dry_run(&client, &wanted, output).await;
        }
        let there = match client.app(app).await {
            Ok(there) => Some(there),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(there) = there {
            impact::announce_stops(&client, &wanted).await?;
            let parts = text::quoted(there.parts.iter().map(|part| &part.service));
            if !confirmed(&format!("Delete the app `{app}` and stop {parts}?"), self.yes)? {
                note("nothing was deleted");
                return output.answer(&json!({ "app": app, "existed": true, "deleted": false }), String::new);
            }
        }
        let Self { keep_data, volumes, .. } = self;
        let AppDeleted { existed, kept_data, .. } = client.delete_app(app, AppDeletion { keep_data, volumes }).await?;
        if kept_data && !keep_data {
            note("the volumes are kept for the next `narun up`, because `--volumes` was not given");
        }
        match existed {
            true => note(format!("`narun app rollback {app}` can restore it within a day")),
            false => note(format!("no app `{app}`: nothing to delete")),
        }
        let value = json!({ "app": app, "existed": existed, "deleted": existed });
        output.answer(&value, || if existed { format!("app `{app}` deleted\n") } else { String::new() })
    }
}

/// Prints what a dry run has noted, each text once.
fn print_notes(checked: &AppRevised) {
    let mut shown = BTreeSet::new();
    let notes = checked.parts.iter().flat_map(|part| &part.notes);
    notes.filter(|text| shown.insert(*text)).for_each(|text| note(format!("note: {text}")));
}

/// Asks whether the parts that a dry run would remove may be deleted, and returns their names.
async fn confirm_removal(client: &Client, checked: &AppRevised, yes: bool) -> Result<Vec<String>, Failure> {
    // A part whose volumes were all renamed loses nothing.
    let removed = checked.parts.iter().filter(|part| part.change == PartChange::Removed && !part.replaces);
    let removed: Vec<String> = removed.map(|part| part.service.clone()).collect();
    // The node describes a deletion alone, but the parts that stay may take over its routes and its callers.
    let specs: Vec<_> = report::specs(checked).collect();
    let routes = || specs.iter().flat_map(|spec| &spec.traffic.routes);
    for service in &removed {
        let is_reconnected = |caller: &str| {
            specs.iter().any(|it| {
                it.name.as_str() == caller && it.traffic.connect.iter().all(|to| to.service.as_str() != service)
            })
        };
        let had_routes =
            client.service(service).await.ok().and_then(|it| ServiceSpec::from_yaml(&it.revision.spec).ok());
        let keeps_hosts =
            had_routes.is_some_and(|it| it.traffic.routes.iter().all(|old| routes().any(|new| new.host == old.host)));
        let adjust = |consequences: &mut Vec<Consequence>| {
            let is_void =
                |it: &Consequence| if it.subject == *service { keeps_hosts } else { is_reconnected(&it.subject) };
            consequences.retain(|it| it.fate != Fate::Stops || it.kind != ConsequenceKind::Service || !is_void(it));
        };
        impact::announce_with(client, &ImpactWanted::new(Operation::DeleteService, service), adjust).await?;
    }
    let question = format!("Delete {} from the app `{}`?", text::quoted(&removed), checked.app);
    match removed.is_empty() || confirmed(&question, yes)? {
        true => Ok(removed),
        false => Err(Failure::failed("nothing was changed")),
    }
}
