//! Words for the modes and tags of services. Pure.

use narun_engine::view::{InstanceView, RevisionStatus, ServiceView};
use narun_spec::RunMode;

pub(crate) fn mode_word(mode: &RunMode) -> &'static str {
    match mode {
        RunMode::Service => "service",
        RunMode::Cron(_) => "cron",
        RunMode::Job(_) => "job",
    }
}

/// The tag that an instance was started with, or `None` if its revision is no longer kept.
pub(crate) fn tag_of(service: &ServiceView, instance: &InstanceView) -> Option<String> {
    if instance.current {
        return Some(service.current.spec.tag.clone());
    }
    let by_number = service.history.iter().filter(|revision| revision.number == instance.revision);
    // Revisions from two sides of a partition can have the same number.
    let others = by_number.filter(|revision| revision.status != RevisionStatus::Current);
    others.map(|revision| revision.spec.tag.clone()).next()
}
