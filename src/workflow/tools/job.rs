//! Runs a Kubernetes Job, and copies the logs of its pods to the step's log. Shell.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;

use narun_core::permanent;
use narun_core::shell_error::ShellError;

use super::kubernetes::on_manifests;
use super::objects::{self, Changes, Id, Manifest};
use super::{Outputs, Session};
use crate::{Failure, say, warn};

/// The polling interval. Each poll starts kubectl twice.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How many polls in a row may fail: an API server that restarts is back within a minute.
const FAILED_POLLS_MAX: u32 = 60;

/// How long the deletion of a stopped step's Job may take.
const DELETED_WITHIN: Duration = Duration::from_secs(20);

fn only_job(manifests: &[Manifest]) -> Result<&Manifest, ShellError> {
    match manifests {
        [job] if Id::of(&job.object).is("batch", "Job") => Ok(job),
        _ => Err(permanent!("`action: job` needs exactly one manifest, of a Job")),
    }
}

/// The finished Job that has the new Job's name, which has to be deleted first.
fn earlier(job: &Manifest, session: &mut Session<'_>) -> Result<Option<Id>, Failure> {
    if job.object["metadata"]["name"].is_null() {
        return Ok(None);
    }
    match on_manifests(session, &["get", "--ignore-not-found"], &[job])?.first() {
        Some(earlier) if end_of(earlier).is_none() => Err(format!("the {} is still running", Id::of(earlier)).into()),
        earlier => Ok(earlier.map(Id::of)),
    }
}

/// Checks the Job with the API server, and returns its plan.
pub(super) fn check(manifests: &[Manifest], session: &mut Session<'_>) -> Result<Changes, Failure> {
    let job = only_job(manifests)?;
    if earlier(job, session)?.is_none() {
        on_manifests(session, &["create", "--dry-run=server"], &[job])?;
    }
    Ok(Changes::between(&[], std::slice::from_ref(&job.object)))
}

pub(super) fn run(manifests: &[Manifest], session: &mut Session<'_>, outputs: &mut Outputs) -> Result<(), Failure> {
    let job = only_job(manifests)?;
    if let Some(earlier) = earlier(job, session)? {
        delete(&earlier, session)?;
    }
    let created = on_manifests(session, &["create"], &[job])?;
    let id = created.first().map(Id::of).ok_or_else(|| "kubectl printed no Job".to_owned())?;
    say(&format!("created {id}"));
    outputs.insert("name".to_owned(), id.name.clone().into());
    outputs.insert("namespace".to_owned(), id.namespace.clone().into());
    let finished = follow(&id, session).inspect_err(|failure| {
        if failure.is_interruption() {
            session.limit = Some(Instant::now() + DELETED_WITHIN);
            if delete(&id, session).is_err() {
                warn(&format!("the {id} may still be running"));
            }
        }
    })?;
    for count in ["succeeded", "failed"] {
        outputs.insert(count.to_owned(), finished["status"][count].as_u64().unwrap_or_default().into());
    }
    match end_of(&finished).filter(|end| end["type"] == "Failed") {
        Some(end) => {
            let cause: Vec<&str> = ["reason", "message"].into_iter().filter_map(|key| end[key].as_str()).collect();
            Err(Failure::with_code(1, Some(format!("the {id} has failed: {}", cause.join(": ")))))
        }
        None => Ok(()),
    }
}

/// The condition with which a Job has finished.
fn end_of(job: &Value) -> Option<&Value> {
    let mut conditions = job["status"]["conditions"].as_array()?.iter();
    conditions.find(|it| it["status"] == "True" && (it["type"] == "Complete" || it["type"] == "Failed"))
}

fn delete(id: &Id, session: &mut Session<'_>) -> Result<(), Failure> {
    session.run(&[
        "delete",
        &format!("job/{}", id.name),
        &format!("--namespace={}", id.namespace),
        "--ignore-not-found",
    ])
}

/// Returns the Job once it has finished.
fn follow(id: &Id, session: &mut Session<'_>) -> Result<Value, Failure> {
    let (mut shown, mut failed_polls) = (BTreeSet::new(), 0);
    loop {
        match poll(id, &mut shown, session) {
            Ok(Value::Null) => return Err(format!("the {id} was deleted before it finished").into()),
            Ok(job) if end_of(&job).is_some() => return Ok(job),
            Ok(_) => failed_polls = 0,
            Err(failure) if failure.is_interruption() || failed_polls == FAILED_POLLS_MAX => return Err(failure),
            Err(_) => failed_polls += 1,
        }
        session.pause(POLL_INTERVAL)?;
    }
}

/// Returns the Job as it was before the logs were read, so that a finished Job has no logs left. `shown` holds the
/// lines about pods that the step has printed.
fn poll(id: &Id, shown: &mut BTreeSet<String>, session: &mut Session<'_>) -> Result<Value, Failure> {
    let namespace = format!("--namespace={}", id.namespace);
    let job = session.read_json(&["get", &format!("job/{}", id.name), &namespace, "--ignore-not-found", "-o=json"])?;
    let Some(labels) = job["spec"]["selector"]["matchLabels"].as_object() else { return Ok(job) };
    let labels: Vec<String> =
        labels.iter().map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    let selector = format!("--selector={}", labels.join(","));
    for pod in objects::items(session.read_json(&["get", "pods", &namespace, &selector, "-o=json"])?) {
        let (name, is_pending) = (Id::of(&pod).name, pod["status"]["phase"] == "Pending");
        let statuses = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        let reason = statuses.filter_map(|it| it["state"]["waiting"]["reason"].as_str()).next().unwrap_or("Pending");
        let line = if is_pending { format!("pod {name} is waiting: {reason}") } else { format!("logs of pod {name}:") };
        if shown.insert(line.clone()) {
            say(&line);
            if !is_pending {
                // The Job's outcome does not depend on its logs, and kubectl prints why it cannot get them.
                session.code_of(&["logs", "--follow", "--all-containers", &namespace, &name], Stdio::inherit())?;
            }
        }
    }
    Ok(job)
}
