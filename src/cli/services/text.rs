//! Formats services as tables and JSON. Pure.

use serde::Serialize;

use narun_client::wire::states::{NodeStatus, RevisionHealth, ServiceMode};
use narun_client::wire::{Endpoint, Instance, Placement, Revision, Service};
use narun_describe::why::last_exit;

use super::failure_text::last_lines;
use crate::console::escape::{fields, one_line};
use crate::console::table::table;
use crate::console::words;

/// The JSON form of a `service list` row: the table's columns, plus fields for the table's annotations.
#[derive(Serialize, PartialEq, Debug)]
pub(crate) struct Row<'a> {
    service: &'a str,
    tag: &'a str,
    mode: &'a str,
    cron_schedule: Option<&'a str>,
    node: Option<&'a str>,
    node_status: Option<&'a str>,
    node_platform: Option<&'a str>,
    desired: Option<u32>,
    running: Option<u32>,
    instance_ids: &'a [String],
    in_spec: bool,
    stopped: bool,
    /// The tags of the instances running on the node.
    running_tags: Vec<&'a str>,
}

/// The rows of `service list`: one per service and node, one per schedule, and one per service without any placement.
pub(crate) fn rows(services: &[Service]) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for service in services.iter().filter(|it| !narun_describe::why::owns_shared_volumes(it)) {
        let revision = &service.revision;
        let bare = |desired| Row {
            service: &service.service,
            tag: &revision.tag,
            mode: revision.mode.as_str(),
            cron_schedule: revision.cron_schedule.as_deref(),
            node: None,
            node_status: None,
            node_platform: None,
            desired,
            running: desired,
            instance_ids: &[],
            in_spec: true,
            stopped: revision.stopped || revision.suspended,
            running_tags: Vec::new(),
        };
        match (&revision.mode, service.placements.as_slice()) {
            (ServiceMode::Cron, _) => rows.push(bare(None)),
            (_, []) => rows.push(bare(Some(0))),
            (_, placements) => rows.extend(placements.iter().map(|placement| Row {
                node: placement.node.as_deref(),
                node_status: placement.node_status.as_ref().map(NodeStatus::as_str),
                node_platform: placement.node_platform.as_deref(),
                desired: Some(placement.desired),
                running: Some(placement.running),
                instance_ids: &placement.instance_ids,
                in_spec: placement.in_spec,
                running_tags: running_tags(service, placement),
                ..bare(None)
            })),
        }
    }
    rows
}

/// The distinct tags of the instances that run on a node.
fn running_tags<'a>(service: &'a Service, placement: &Placement) -> Vec<&'a str> {
    let runs = |instance: &&Instance| {
        Some(&instance.node) == placement.node.as_ref() && placement.instance_ids.contains(&instance.instance)
    };
    let mut tags: Vec<&str> = service.instances.iter().filter(runs).filter_map(|one| one.tag.as_deref()).collect();
    tags.sort_unstable();
    tags.dedup();
    tags
}

/// The current tag, with the tags of older instances that still run.
fn tag(row: &Row<'_>) -> String {
    let others: Vec<&str> = row.running_tags.iter().copied().filter(|tag| *tag != row.tag).collect();
    match (others.as_slice(), row.running_tags.len() - others.len()) {
        ([], _) => row.tag.to_owned(),
        (others, 0) => format!("{} ({} running)", row.tag, others.join(", ")),
        (others, _) => format!("{} ({} also running)", row.tag, others.join(", ")),
    }
}

/// The table of `service list`.
pub(crate) fn list(rows: &[Row<'_>]) -> String {
    let line = |row: &Row<'_>| {
        let (node, status, platform) = match (row.mode, row.node) {
            ("cron", _) => ("N/A", "N/A", "N/A"),
            (_, None) if row.desired.is_some_and(|desired| desired > 0) => ("-", "no eligible node", "-"),
            (_, None) => ("-", "-", "-"),
            (_, Some(node)) => (node, row.node_status.unwrap_or("offline/unknown"), row.node_platform.unwrap_or("-/-")),
        };
        let (desired, running, ids) = match (row.desired, row.running) {
            (Some(desired), Some(running)) => {
                (desired_text(desired, row.in_spec, row.stopped), running.to_string(), ids(row.instance_ids))
            }
            _ => {
                let desired = if row.stopped { "N/A (paused)" } else { "N/A" };
                (desired.to_owned(), "N/A".to_owned(), "N/A (see info)".to_owned())
            }
        };
        [
            row.service.to_owned(),
            tag(row),
            row.mode.to_owned(),
            row.cron_schedule.unwrap_or("-").to_owned(),
            node.to_owned(),
            status.to_owned(),
            platform.to_owned(),
            desired,
            running,
            ids,
        ]
    };
    table(
        [
            "SERVICE",
            "TAG",
            "MODE",
            "CRON_SCHEDULE",
            "NODE",
            "NODE_STATUS",
            "NODE_PLATFORM",
            "DESIRED",
            "RUNNING",
            "INSTANCE_IDS",
        ],
        rows.iter().map(line),
    )
}

fn desired_text(desired: u32, in_spec: bool, stopped: bool) -> String {
    match (stopped, in_spec) {
        (true, _) => "0 (stopped)".to_owned(),
        (false, false) => format!("{desired} (not in spec)"),
        (false, true) => desired.to_string(),
    }
}

fn ids(ids: &[String]) -> String {
    format!("[{}]", ids.join(","))
}

/// The text of `service info`.
pub(crate) fn info(original: &Service) -> String {
    let service = &fields(original);
    let revision = &service.revision;
    let mut out = format!("Service Information for: {} (Tag: {})\n", service.service, revision.tag);
    if !revision.description.is_empty() {
        out += &format!("{}\n", one_line(original.revision.description.trim_end()));
    }
    out += &format!(
        "Revision {} by `{}` on node {} at {}{}\n\n",
        revision.revision,
        revision.cause,
        revision.author,
        words::seconds(&revision.at),
        if revision.stopped { ", stopped" } else { "" },
    );
    out += &rollback(revision).map(|text| format!("{text}\n\n")).unwrap_or_default();
    out += "Specification\n";
    for line in original.revision.spec.lines() {
        out += &format!("  {line}\n");
    }
    out += "\nBinaries\n";
    let binary = |image: &narun_client::wire::ImageRef| {
        [
            format!("  {}/{}", image.os, image.arch),
            image.file_name.clone(),
            words::size(image.blobs().map(|(_, size)| size).sum()),
            format!("blake3:{}", words::short(&image.hash)),
        ]
    };
    out += &table(["  PLATFORM", "FILE", "SIZE", "DIGEST"], revision.images.iter().map(binary));

    if revision.mode == ServiceMode::Cron {
        return out;
    }
    out += "\nNode Status & Instances\n";
    let placement = |placement: &Placement| {
        [
            format!("  {}", placement.node.as_deref().unwrap_or("(no eligible node)")),
            placement.node_status.as_ref().map(NodeStatus::to_string).unwrap_or_else(|| match placement.node {
                Some(_) => "offline/unknown".to_owned(),
                None => String::new(),
            }),
            placement.node_platform.clone().unwrap_or_else(|| "-/-".to_owned()),
            desired_text(placement.desired, placement.in_spec, revision.stopped),
            placement.running.to_string(),
            ids(&placement.instance_ids),
        ]
    };
    out += &table(
        ["  NODE", "STATUS", "PLATFORM", "DESIRED", "RUNNING", "INSTANCE_IDS"],
        service.placements.iter().map(placement),
    );

    let (wanted, orphans): (Vec<_>, Vec<_>) = service.instances.iter().partition(|instance| instance.wanted);
    out += "\nInstances\n";
    out += &instances(&wanted);
    out += "\nOrphaned Instances\n";
    if orphans.is_empty() {
        out += "  (No orphaned instances found)\n";
    } else {
        out += &instances(&orphans);
    }
    out
}

fn instances(instances: &[&Instance]) -> String {
    let row = |instance: &&Instance| {
        let number = |number: Option<u32>| number.map(|number| number.to_string()).unwrap_or_default();
        let ready = if instance.ready { "yes" } else { "no" };
        [
            format!("  {}", instance.instance),
            instance.node.clone(),
            instance.state.to_string(),
            ready.to_owned(),
            format!("{}{}", instance.revision, if instance.current { "" } else { " (old)" }),
            number(instance.pid),
            instance.started_at.as_deref().map(words::seconds).unwrap_or_default(),
            instance.restarts.to_string(),
            last_exit(instance),
            instance.run.as_deref().map(words::short).unwrap_or_default().to_owned(),
        ]
    };
    let mut out = table(
        ["  INSTANCE", "NODE", "STATE", "READY", "REVISION", "PID", "STARTED", "RESTARTS", "LAST_EXIT", "RUN"],
        instances.iter().map(row),
    );
    for instance in instances {
        let mut tell = |what: &str| out += &format!("  {} on {}: {what}\n", instance.instance, instance.node);
        if let Some(error) = &instance.error {
            tell(error);
        }
        if !instance.ports.is_empty() {
            let ports: Vec<String> = instance.ports.iter().map(|(name, port)| format!("{name} {port}")).collect();
            tell(&format!("ports: {}", ports.join(", ")));
        }
        if let Some(wrong) = &instance.unhealthy {
            tell(&format!("its last health check failed: {wrong}"));
        }
        if let Some(pending) = &instance.pending {
            tell(&words::pending(pending));
        }
        if let Some(at) = &instance.retry_at {
            tell(&format!("next retry at {}", words::seconds(at)));
        }
        if let Some(abi) = instance.enforced.landlock_abi {
            tell(&format!("confined by Landlock, ABI version {abi}"));
        }
        for missing in &instance.enforced.missing {
            tell(&format!("not enforced: {missing}"));
        }
    }
    out
}

/// The table of `service history`.
pub(crate) fn history(revisions: &[Revision]) -> String {
    let row = |revision: &Revision| {
        let images = revision.images.iter().map(|image| format!("{}/{}", image.os, image.arch));
        [
            revision.revision.to_string(),
            revision.status.to_string(),
            revision.cause.clone(),
            revision.tag.clone(),
            words::seconds(&revision.at),
            revision.author.clone(),
            if revision.released { "discarded".to_owned() } else { images.collect::<Vec<_>>().join(",") },
            revision.health.as_ref().map(ToString::to_string).unwrap_or_default(),
            revision.by.clone().unwrap_or_default(),
        ]
    };
    let table = table(
        ["REVISION", "STATUS", "CAUSE", "TAG", "AT", "AUTHOR", "IMAGES", "HEALTH", "BY"],
        revisions.iter().map(row),
    );
    let text = revisions.iter().filter_map(rollback).fold(table, |text, line| text + &line + "\n");
    revisions.iter().filter_map(failure).fold(text, |text, failure| text + &failure)
}

/// Describes the failure of a revision that has not been healthy.
fn failure(revision: &Revision) -> Option<String> {
    let failure = revision.failure.as_ref().filter(|_| revision.health != Some(RevisionHealth::Healthy))?;
    let (number, at, error) = (revision.revision, words::seconds(&failure.at), one_line(&failure.error));
    Some(format!("\nRevision {number} failed at {at}: {error}\n{}", last_lines(failure)))
}

/// The table of `service endpoints`.
pub(crate) fn endpoints(endpoints: &[Endpoint]) -> String {
    let row = |one: &Endpoint| {
        let address = format!("{}{}", one.address, one.path.as_deref().unwrap_or_default());
        [one.name.clone(), address, one.instance.clone(), one.node.clone()]
    };
    table(["NAME", "ADDRESS", "INSTANCE", "NODE"], endpoints.iter().map(row))
}

/// For a rollback, describes the target revision and the reason.
fn rollback(revision: &Revision) -> Option<String> {
    let text = format!("Revision {} is a rollback to revision {}", revision.revision, revision.like?);
    Some(match &revision.reason {
        Some(reason) => format!("{text} because the update failed: {}", one_line(reason)),
        None => text,
    })
}

#[cfg(test)]
mod tests {
    use narun_describe::samples::{placement, web};

    use super::*;

    fn nightly() -> Service {
        let mut cron = web();
        cron.service = "nightly".into();
        cron.revision.mode = "cron".into();
        cron.revision.cron_schedule = Some("0 2 * * *".into());
        cron.placements.clear();
        cron.instances.clear();
        cron
    }

    #[test]
    fn the_list_has_a_row_for_each_node() {
        let mut paused = nightly();
        (paused.service, paused.revision.suspended) = ("paused".into(), true);
        let mut nowhere = web();
        nowhere.service = "nowhere".into();
        nowhere.placements.clear();
        let mut stopped = web();
        stopped.service = "stopped".into();
        stopped.revision.stopped = true;
        stopped.placements.truncate(1);
        stopped.placements[0] = placement(Some("n1"), Some("alive"), 0, &[]);
        assert_eq!(
            list(&rows(&[nightly(), paused, nowhere, stopped, web()])),
            "\
SERVICE  TAG  MODE     CRON_SCHEDULE  NODE  NODE_STATUS       NODE_PLATFORM  DESIRED          RUNNING  INSTANCE_IDS
nightly  v1   cron     0 2 * * *      N/A   N/A               N/A            N/A              N/A      N/A (see info)
paused   v1   cron     0 2 * * *      N/A   N/A               N/A            N/A (paused)     N/A      N/A (see info)
nowhere  v1   service  -              -     -                 -              0                0        []
stopped  v1   service  -              n1    alive             linux/amd64    0 (stopped)      0        []
web      v1   service  -              n1    alive             linux/amd64    2                1        [web-0]
web      v1   service  -              n9    offline/unknown   -/-            1                0        []
web      v1   service  -              n2    down              linux/amd64    0 (not in spec)  1        [web-5]
web      v1   service  -              -     no eligible node  -              2                0        []
"
        );
    }

    #[test]
    fn what_still_runs_is_shown_beside_the_new_tag() {
        let mut web = web();
        web.revision.tag = "v2".into();
        web.placements.truncate(1);
        let tags = |web: &Service| -> Vec<String> { rows(std::slice::from_ref(web)).iter().map(tag).collect() };
        assert_eq!(tags(&web), ["v2 (v1 running)"]);
        web.placements[0].instance_ids.push("web-1".into());
        web.instances[1].tag = Some("v2".into());
        assert_eq!(tags(&web), ["v2 (v1 also running)"]);
        web.instances[0].tag = Some("v2".into());
        assert_eq!(tags(&web), ["v2"]);
        web.placements[0].instance_ids.clear();
        assert_eq!(tags(&web), ["v2"], "nothing runs");
    }

    #[test]
    fn the_keys_of_the_list_are_the_columns() {
        let services = [web()];
        let value = serde_json::to_value(rows(&services)).unwrap();
        let keys: Vec<_> = value[0].as_object().unwrap().keys().cloned().collect();
        let table = list(&rows(&services));
        let columns: Vec<_> = table.lines().next().unwrap().split_whitespace().map(str::to_lowercase).collect();
        assert_eq!(keys[..columns.len()], columns);
        assert_eq!(keys[columns.len()..], ["in_spec", "stopped", "running_tags"]);
        assert_eq!(value[0]["instance_ids"], serde_json::json!(["web-0"]));
    }

    #[test]
    fn one_service_is_shown_in_full() {
        assert_eq!(
            info(&web()),
            "\
Service Information for: web (Tag: v1)
Revision 2 by `deploy` on node n1 at 2026-11-21T10:30:00Z

Specification
  name: web
  tag: v1

Binaries
  PLATFORM     FILE  SIZE     DIGEST
  linux/amd64  web   2.0 KiB  blake3:ababababab

Node Status & Instances
  NODE                STATUS           PLATFORM     DESIRED          RUNNING  INSTANCE_IDS
  n1                  alive            linux/amd64  2                1        [web-0]
  n9                  offline/unknown  -/-          1                0        []
  n2                  down             linux/amd64  0 (not in spec)  1        [web-5]
  (no eligible node)  -                -/-          2                0        []

Instances
  INSTANCE  NODE  STATE    READY  REVISION  PID  STARTED               RESTARTS  LAST_EXIT                 RUN
  web-0     n1    running  yes    2         77   2026-11-21T10:30:00Z  1         signal 9                  cdcdcdcdcd
  web-1     n1    backoff  no     1 (old)   -    2026-11-21T10:30:00Z  1         signal 9 (out of memory)  cdcdcdcdcd
  web-1 on n1: exit code 1
  web-1 on n1: next retry at 2026-11-21T10:31:00Z

Orphaned Instances
  INSTANCE  NODE  STATE    READY  REVISION  PID  STARTED               RESTARTS  LAST_EXIT  RUN
  web-5     n2    running  yes    2         77   2026-11-21T10:30:00Z  1         signal 9   cdcdcdcdcd
  web-5 on n2: confined by Landlock, ABI version 4
  web-5 on n2: not enforced: scopes need version 6
"
        );
        let mut tidy = web();
        tidy.instances.truncate(1);
        assert!(info(&tidy).ends_with("Orphaned Instances\n  (No orphaned instances found)\n"));
        assert!(!info(&nightly()).contains("Instances"), "a schedule has runs instead");
    }

    #[test]
    fn history_is_a_table() {
        let mut lost = web().revision;
        lost.revision = 1;
        lost.status = "superseded".into();
        lost.health = Some("never-healthy".into());
        assert_eq!(
            history(&[web().revision, lost]),
            "\
REVISION  STATUS      CAUSE   TAG  AT                    AUTHOR  IMAGES       HEALTH         BY
2         current     deploy  v1   2026-11-21T10:30:00Z  n1      linux/amd64  healthy        -
1         superseded  deploy  v1   2026-11-21T10:30:00Z  n1      linux/amd64  never-healthy  -
"
        );
    }
}
