//! The finding that shows the last lines of a failed process. Pure.

use narun_client::wire::failure::RevisionFailure;
use narun_client::wire::states::RevisionStatus;
use narun_client::wire::{Revision, Service};

use super::Finding;
use crate::words;

/// The service whose history may explain the findings about `thing`, if any of them is not well.
pub fn failing<'a>(thing: &str, services: &'a [Service], findings: &[Finding]) -> Option<&'a str> {
    let has_it = |service: &&Service| service.instances.iter().any(|one| one.instance == thing);
    let service = services.iter().find(|service| service.service == thing).or_else(|| services.iter().find(has_it))?;
    findings.iter().any(|finding| !finding.well).then_some(service.service.as_str())
}

/// The failure behind `findings`: of the current revision while an instance is not well, or else of the update that was
/// rolled back. `history` is that of `service`, newest first.
pub fn of_history(thing: &str, service: &str, history: &[Revision], findings: &[Finding]) -> Option<Finding> {
    let line: Vec<&Revision> = history.iter().filter(|it| it.status != RevisionStatus::Superseded).collect();
    let has_unwell_instance = findings.iter().any(|finding| finding.kind == "instance" && !finding.well);
    let current = latest(&line).filter(|_| has_unwell_instance);
    let undone = || latest(&line[1..]);
    let is_undone = line.first().is_some_and(|current| current.reason.is_some());
    let (revision, failure) = current.or_else(|| is_undone.then(undone).flatten())?;
    if thing != service && failure.instance.as_ref().is_some_and(|instance| instance != thing) {
        return None;
    }
    let (process, at, error) = (failure.process(), words::seconds(&failure.at), &failure.error);
    Some(Finding {
        subject: service.to_owned(),
        kind: "service",
        state: "failed".to_owned(),
        well: false,
        message: format!("{process} failed at {at}, in revision {revision}: {error}"),
        hint: failure.lines.is_none().then(|| "a token needs `logs.read` to see its last lines".to_owned()),
        lines: failure.lines.clone().unwrap_or_default(),
    })
}

/// The newest failure of the first revision, or of the revisions before it that ran the same processes.
fn latest<'a>(line: &[&'a Revision]) -> Option<(u32, &'a RevisionFailure)> {
    let kept = line.iter().take_while(|revision| ["scale", "rebalance", "reload"].contains(&revision.cause.as_str()));
    line.iter().take(kept.count() + 1).find_map(|revision| Some((revision.revision, revision.failure.as_ref()?)))
}
