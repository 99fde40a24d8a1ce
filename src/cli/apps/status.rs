//! `narun status APP`. Wiring.

use std::collections::BTreeSet;

use serde_json::json;

use narun_client::Client;
use narun_client::wire::apps::App;
use narun_client::wire::{Problem, Service};
use narun_core::logs::parse_instance;
use narun_core::reason::InstanceSubject;

use super::{report, text};
use crate::console::escape::fields;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::cron::spec_of;
use crate::monitoring::status::problems_text;

/// Prints the parts, URLs and problems of an app, and returns the number of problems.
pub(crate) async fn show(client: &Client, app: &App, output: &mut Output) -> Result<usize, Failure> {
    let mut services = client.services().await?;
    services.retain(|service| app.parts.iter().any(|part| part.service == service.service));
    let specs: Vec<_> = services.iter().filter_map(|service| spec_of(service).ok()).collect();
    let hosts = specs.iter().flat_map(|spec| &spec.traffic.routes).map(|route| route.host.clone()).collect();
    let mut problems = client.status().await?.problems;
    problems.retain(|problem| concerns(problem, app, &services, &hosts));
    let urls = report::urls_of(client, specs.into_iter()).await;
    let value =
        json!({ "app": app.app, "revision": app.revision, "parts": app.parts, "urls": urls, "problems": problems });
    let links: String = fields(&urls).iter().flat_map(|url| [url, "\n"]).collect();
    let gap = if urls.is_empty() { "" } else { "\n" };
    output.answer(&value, || {
        format!("{}\n{links}{gap}{}", text::parts(app, !problems.is_empty()), problems_text(&fields(&problems)))
    })?;
    Ok(problems.len())
}

/// Whether a problem is about the app, about something of its own, or about a node or the ledger on which it depends.
fn concerns(problem: &Problem, app: &App, services: &[Service], hosts: &BTreeSet<String>) -> bool {
    let subject = InstanceSubject::parse(&problem.subject).map_or(&*problem.subject, |it| it.instance);
    let name = subject.split('/').next().unwrap_or_default();
    let is_part = |name: &str| app.parts.iter().any(|part| part.service == name);
    match problem.kind.as_str() {
        "ledger" => true,
        "node" => services.iter().flat_map(|service| &service.instances).any(|it| it.wanted && it.node == name),
        "secret" => name.strip_prefix(&app.app).is_some_and(|rest| rest.starts_with('.')),
        "workflow" | "job" => false,
        _ => {
            let is_instance = parse_instance(name).is_some_and(|it| is_part(it.service.as_str()));
            name == app.app || is_part(name) || is_instance || hosts.contains(name)
        }
    }
}
