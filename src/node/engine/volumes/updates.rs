//! The volumes of a service whose update has not finished. Pure.
//!
//! The current revision says which volumes a service will have. Until that revision has worked, instances still run an
//! earlier one, or may be rolled back to it, and the volumes of that one are needed too. Only the reports of an
//! instance's node say which revision that is, so a transfer must not take the instance away in the meantime.

use narun_core::ids::{InstanceId, NodeKey, VolumeId};
use narun_core::refusal::Refusal;
use narun_crdt::revision::VolumeKey;
use narun_crdt::roster::InstanceReport;

use super::renames::keys;
use crate::ClusterState;
use crate::instances::supervisor::Predecessor;
use crate::services::rollbacks::ROLLBACK;
use crate::services::{Rev, Service};

/// An earlier revision that an instance runs, or may return to.
struct Earlier<'a> {
    service: &'a Service,
    rev: &'a Rev,
    report: &'a InstanceReport,
    has_process: bool,
}

impl<'a> Earlier<'a> {
    fn all_of(service: &'a Service, report: &'a InstanceReport) -> impl Iterator<Item = Self> {
        let own = Predecessor { launch_hash: report.launch_hash, revision: Some(report.revision) };
        let is_retiring = report.retiring.is_some();
        let before = Predecessor::before(report).filter(|_| is_retiring || Predecessor::of(report).is_none());
        let starts = before.map(|start| (start, is_retiring)).into_iter().chain([(own, report.pid.is_some())]);
        starts.filter_map(move |(start, has_process)| {
            let rev = service.revision_of(start).filter(|rev| rev.content_hash != service.current.content_hash)?;
            (rev.revision.origin == service.current.revision.origin).then_some(Self {
                service,
                rev,
                report,
                has_process,
            })
        })
    }

    /// Whether the instance has started the current revision, and returns to this one by itself unless that works.
    fn is_fallback(&self) -> bool {
        let Rev { spec, revision, launch_hash, .. } = &self.service.current;
        self.report.launch_hash == *launch_hash
            && Predecessor::of(self.report).is_none()
            && spec.rolls_back()
            && revision.cause != ROLLBACK
    }
}

impl ClusterState {
    /// The earlier revisions that a node reports for an instance, and for the parts that may mount its volumes.
    fn earlier_on<'a>(&'a self, node: &'a NodeKey, instance: &'a InstanceId) -> impl Iterator<Item = Earlier<'a>> {
        let names = self.parts_beside(&instance.service).chain([&instance.service]);
        names.filter_map(|name| self.services.get(name)).flat_map(move |service| {
            let is_own = service.name == instance.service;
            let reported = self.reports.report(&service.name, node).into_iter().flat_map(|report| &report.instances);
            let reported = reported.filter(move |one| !is_own || one.index == instance.index);
            let all = reported.flat_map(move |one| Earlier::all_of(service, one));
            all.filter(move |it| is_own || it.rev.spec.shares_volumes())
        })
    }

    /// Those among them that have a volume, under any of its names.
    fn earlier_with<'a>(&'a self, node: &'a NodeKey, id: &'a VolumeId) -> impl Iterator<Item = Earlier<'a>> {
        let owner = self.services.get(&id.instance.service);
        let is_current = owner.is_some_and(|it| it.current.revision.origin == id.origin);
        self.earlier_on(node, &id.instance).filter(move |Earlier { service, rev, .. }| {
            let names = self.renames.other_ids(id);
            let mut names = names.iter().chain([id]);
            match service.name == id.instance.service {
                true => names.any(|it| keys(&rev.spec, rev.revision.origin).any(|(key, _)| key == VolumeKey::of(it))),
                false => {
                    is_current && names.any(|it| rev.spec.shared_volumes.iter().any(|mount| mount.name == it.name))
                }
            }
        })
    }

    /// Whether an instance on a node runs an earlier revision that has a volume, or may return to one.
    pub(super) fn is_needed_by_earlier(&self, node: &NodeKey, id: &VolumeId) -> bool {
        self.earlier_with(node, id).next().is_some()
    }

    /// Whether a node reports a process of an earlier revision that has a volume.
    pub(super) fn is_mounted_by_earlier(&self, node: &NodeKey, id: &VolumeId) -> bool {
        self.earlier_with(node, id).any(|it| it.has_process)
    }

    /// Refuses to stop an instance on a node for a transfer, if its current revision might not start afterwards.
    pub(crate) fn check_restartable(&self, instance: &InstanceId, node: &NodeKey) -> Result<(), Refusal> {
        let is_unchecked = |Earlier { service, report, .. }: &Earlier<'_>| {
            report.launch_hash != service.current.launch_hash && (report.pid.is_some() || report.pending.is_some())
        };
        let mut earlier = self.earlier_on(node, instance);
        let waiting = earlier.find(|it| is_unchecked(it) || (it.has_process && self.is_waiting(it.service)));
        let refusal = |it| unfinished_update(&it, "and its current revision might not start in its place");
        waiting.filter(|_| self.is_up(node)).map(refusal).map_or(Ok(()), Err)
    }

    /// Refuses to take an instance from a node, if a rollback of its update would then lack a volume or might fail.
    pub(crate) fn check_leavable(&self, instance: &InstanceId, node: &NodeKey) -> Result<(), Refusal> {
        let dropped = self.reports.volumes_on(node).iter().filter(|held| {
            held.id.instance == *instance
                && self.is_current_copy(node, held)
                && !self.services.declares(&VolumeKey::of(&self.current_id(&held.id)))
        });
        let left = dropped.filter_map(|held| Some((self.earlier_with(node, &held.id).next()?, &held.id.name))).next();
        let left = left.map(|(it, name)| unfinished_update(&it, &format!("and the volume `{name}` would stay behind")));
        let lost = || {
            let fallback = self.earlier_on(node, instance).find(Earlier::is_fallback)?;
            Some(unfinished_update(&fallback, "and another node might not roll it back"))
        };
        left.or_else(lost).filter(|_| self.is_up(node)).map_or(Ok(()), Err)
    }
}

fn unfinished_update(Earlier { service, rev, .. }: &Earlier<'_>, consequence: &str) -> Refusal {
    let (name, number) = (&service.name, rev.id.number);
    Refusal::conflict(format!("the update of `{name}` from revision {number} has not finished, {consequence}"))
        .hint(format!("wait for the update, roll it back, or run `narun service stop {name}`"))
}
