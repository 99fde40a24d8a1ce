//! `narun route`: lists the routes, and gives the API one. Wiring.

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::routes::{self as wire, ApiRoute};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;

#[derive(Subcommand, Debug)]
pub(crate) enum Route {
    List(List),
    Api(Api),
}

/// List the routes of all services
///
/// Columns: HOST PATH METHODS SERVICE TARGET TLS STATE READY. TARGET is a port, a redirect, static files, an
/// upstream or the API. STATE is `active`, `failing` (`narun status` says why), `maintenance`, `conflict` (an earlier
/// route has the host and path) or `no-ingress` (no node accepts its requests). READY counts instances. JSON keys:
/// host, path, methods, service, port, redirect, static, upstream, tls, secret, state, ready.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun route list")]
pub(crate) struct List {}

/// Serve the API and the web UI on a host name, through the ingress nodes
///
/// The host can have no other routes. Clients need a token, as on the API's own port.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun route api narun.example.com\n  narun route api --delete")]
pub(crate) struct Api {
    /// Host name
    #[arg(required_unless_present = "delete")]
    host: Option<String>,
    /// Secret with the certificate and its key [default: order a certificate by ACME]
    #[arg(long, value_name = "NAME")]
    secret: Option<String>,
    /// Serve plain HTTP, behind a load balancer that terminates TLS
    #[arg(long, conflicts_with = "secret")]
    plain: bool,
    /// Delete the route
    #[arg(long, conflicts_with_all = ["host", "secret", "plain"])]
    delete: bool,
}

impl Route {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List {}) => {
                let routes = client.routes().await?;
                if routes.is_empty() {
                    note("no routes: add `routes: [{host: NAME}]` to the specification of a service");
                }
                let headings = ["HOST", "PATH", "METHODS", "SERVICE", "TARGET", "TLS", "STATE", "READY"];
                output.answer(&routes, || table(headings, routes.iter().cloned().map(row)))
            }
            Self::Api(Api { host, secret, plain, delete: _ }) => {
                let route = host.clone().map(|host| ApiRoute { host, plain, secret });
                let changed = client.set_api_route(route.as_ref()).await?.changed;
                output.answer(&json!({ "host": host, "changed": changed }), || match &host {
                    Some(host) => format!("the API has a route on `{host}`\n"),
                    None => "the API has no route\n".to_owned(),
                })
            }
        }
    }
}

fn row(route: wire::Route) -> [String; 8] {
    let wire::Route { host, path, methods, service, port, redirect, files, upstream, tls, secret, state, ready } =
        route;
    let target = port
        .map(|port| format!("port:{port}"))
        .or(redirect.map(|to| format!("redirect:{to}")))
        .or(files.map(|dir| format!("static:{dir}")))
        .or(upstream);
    let (target, ready) = (target.unwrap_or_else(|| "api".to_owned()), ready.map(|ready| ready.to_string()));
    let tls = secret.map_or(tls, |secret| format!("secret:{secret}"));
    [host, path, methods.join(","), service.unwrap_or_default(), target, tls, state, ready.unwrap_or_default()]
}
