//! `narun app restart`. Wiring.

use clap::Args;
use serde_json::json;

use narun_client::Client;
use narun_client::wire::apps::App;
use narun_client::wire::states::{PartState, ServiceMode};
use narun_spec::Restart as Policy;

use super::names;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::cron::spec_of;
use crate::deploy::wait::WaitArgs;

/// Restart the services of an app
///
/// Restarts each running part like `narun service restart`, including databases. Schedules, stopped parts and parts
/// with `restart: never` are left alone, and only a failed `preDeploy` runs again. JSON keys: app, parts (service,
/// revision).
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun app restart shop --wait\n  narun app restart")]
pub(crate) struct Restart {
    /// Name of the app [default: that of this folder]
    #[arg(value_name = "APP")]
    app_name: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Restart {
    pub(super) async fn run(
        self,
        connection: &Connection,
        client: &Client,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let app = client.app(&names::app_or_own(self.app_name)?).await?;
        restart(connection, client, output, &app, self.wait).await
    }
}

pub(crate) async fn restart(
    connection: &Connection,
    client: &Client,
    output: &mut Output,
    app: &App,
    wait: WaitArgs,
) -> Result<(), Failure> {
    let mut restarted = Vec::new();
    for part in app.parts.iter().filter(|it| it.mode == Some(ServiceMode::Service) && it.desired > 0) {
        let is_restartable = spec_of(&client.service(&part.service).await?)?.supervision.restart != Policy::Never;
        if is_restartable && part.state != PartState::Stopped && part.name != "shared" {
            restarted.push(client.restart_service(&part.service).await?);
        }
    }
    for revised in &restarted {
        wait.arrived(connection, client, revised).await?;
    }
    let parts: Vec<_> = restarted.iter().map(|it| json!({ "service": it.service, "revision": it.revision })).collect();
    output.answer(&json!({ "app": app.app, "parts": parts }), || match restarted.is_empty() {
        true => format!("app `{}` has no running service\n", app.app),
        false => {
            let state = if wait.wait { "restarted" } else { "is restarting" };
            format!("app `{}` {state}: {}\n", app.app, super::text::quoted(restarted.iter().map(|it| &it.service)))
        }
    })
}
