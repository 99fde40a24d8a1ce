//! What `narun up` shows besides the states of the parts: the output of `preDeploy`, URLs, and what serves. Wiring.
//!
//! A token may lack the right to read any of it, which does not change the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;

use narun_client::Client;
use narun_client::wire::apps::{App, AppRevised};
use narun_client::wire::states::PartChange;
use narun_client::wire::{LogEvent, Logs};
use narun_spec::ServiceSpec;
use narun_spec::traffic::Tls;

use super::for_dev::{MAIN_HOSTS, is_local};
use crate::console::escape::one_line;
use crate::console::output::note;
use crate::services::failure_text::quoted;

/// How many of the last lines of a `preDeploy` are shown.
const LINES_MAX: u64 = 50;

/// How many of the last lines of a deleted part are shown.
const LAST_LINES: u64 = 20;

/// How long each of these reads may take.
pub(super) const READ_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn specs(revised: &AppRevised) -> impl Iterator<Item = ServiceSpec> {
    revised.parts.iter().filter_map(|part| ServiceSpec::from_yaml(part.spec.as_ref()?).ok())
}

/// The latest run of `preDeploy` of each part that has one. A build can change a part after the dry run.
pub(super) struct Migrations(BTreeMap<String, Option<String>>);

impl Migrations {
    /// Reads the runs from before a revision.
    pub(super) async fn before(client: &Client, checked: &AppRevised) -> Self {
        let mut runs = BTreeMap::new();
        for spec in specs(checked).filter(|it| !it.pre_deploy.is_empty()) {
            runs.insert(spec.name.to_string(), last_run(client, spec.name.as_str()).await);
        }
        Self(runs)
    }

    /// Prints the output of a part's command, if it has run since.
    pub(super) async fn show(&mut self, client: &Client, service: &str) -> Option<()> {
        let before = self.0.remove(service)?;
        let run = last_run(client, service).await.filter(|run| Some(run) != before.as_ref())?;
        let query = Logs { app: Some(service.to_owned()), run: Some(run), tail: Some(LINES_MAX), ..Logs::default() };
        lines(client, &query).await.iter().for_each(|line| note(format!("preDeploy | {}", one_line(line))));
        Some(())
    }
}

/// What the programs have printed, as far as it can be read in time.
async fn lines(client: &Client, query: &Logs) -> Vec<String> {
    let mut lines = Vec::new();
    let read = async {
        let mut events = client.logs(query).await.ok()?;
        while let Some(Ok(event)) = events.next().await {
            if let LogEvent::Line(line) = event {
                lines.extend((line.stream != "narun").then_some(line.message));
            }
        }
        Some(())
    };
    drop(tokio::time::timeout(READ_WITHIN, read).await);
    lines
}

/// The end of the log of a service that no longer exists, with a heading.
pub(super) async fn last_lines(client: &Client, service: &str) -> String {
    let query = Logs { app: Some(service.to_owned()), tail: Some(LAST_LINES), ..Logs::default() };
    let mut lines = lines(client, &query).await;
    // A crash loop repeats its error.
    lines.dedup();
    match lines.as_slice() {
        [] => String::new(),
        lines => format!("last lines of `{service}`:\n{}", quoted(lines)),
    }
}

async fn last_run(client: &Client, service: &str) -> Option<String> {
    client.clone().within(READ_WITHIN).pre_deploy_run(service).await.ok()?.run_id
}

/// The URLs of an app's routes. Only those for this computer have the ingress port, which a load balancer would hide.
pub(super) async fn urls(client: &Client, revised: &AppRevised) -> Vec<String> {
    urls_of(client, specs(revised)).await
}

pub(super) async fn urls_of(client: &Client, specs: impl Iterator<Item = ServiceSpec>) -> Vec<String> {
    let mut routes: Vec<_> = specs.flat_map(|spec| spec.traffic.routes).collect();
    // Under `narun dev`, the real domains lead to production.
    if MAIN_HOSTS.iter().all(|host| routes.iter().any(|route| route.host == *host)) {
        routes.retain(|route| is_local(&route.host) && route.host != MAIN_HOSTS[1]);
    }
    let nodes = match routes.iter().any(|route| is_local(&route.host)) {
        true => client.clone().within(READ_WITHIN).nodes().await.unwrap_or_default(),
        false => Vec::new(),
    };
    let mut seen = BTreeSet::new();
    let urls = routes.iter().map(|route| {
        let (scheme, usual, address) = match route.tls {
            Tls::Off => ("http", "80", nodes.iter().find_map(|node| node.ingress_http.as_ref())),
            _ => ("https", "443", nodes.iter().find_map(|node| node.ingress_https.as_ref())),
        };
        let port = address.and_then(|it| it.rsplit(':').next()).filter(|port| *port != usual && is_local(&route.host));
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("{scheme}://{}{port}{}", route.host, route.path.trim_end_matches('/'))
    });
    urls.filter(|url| seen.insert(url.clone())).collect()
}

/// A line for each service that a request has touched, with the tags that its ready instances have now.
pub(super) async fn serving(client: &Client, revised: &AppRevised, app: &App) -> Vec<String> {
    let (client, mut lines) = (client.clone().within(READ_WITHIN), Vec::new());
    let is_schedule = |name: &str| app.parts.iter().any(|part| part.service == name && part.desired == 0);
    for part in revised.parts.iter().filter(|it| it.change != PartChange::Unchanged && !is_schedule(&it.service)) {
        let (Ok(service), Ok(history)) = (client.service(&part.service).await, client.history(&part.service).await)
        else {
            continue;
        };
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for instance in service.instances.iter().filter(|instance| instance.ready) {
            let revision = history.iter().find(|revision| revision.revision == instance.revision);
            *counts.entry(revision.map_or("unknown", |it| &it.tag)).or_default() += 1;
        }
        let counts: Vec<String> =
            counts.iter().map(|(tag, count)| format!("{count} ready with the tag `{tag}`")).collect();
        let counts = if counts.is_empty() { "none is ready".to_owned() } else { counts.join(", ") };
        lines.push(one_line(&format!("{}: {counts}", part.service)));
    }
    lines
}
