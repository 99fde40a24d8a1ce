//! Notices that the data of a volume has vanished, as it does if its disk is not mounted. Pure.
//!
//! A node keeps reporting a volume that it has not removed itself, so the instance stays bound to it and is held. A
//! *mark* beside the volume tells its data from an empty directory or another copy in the same place. Between two scans
//! the data is protected too, because a launch does not create a volume that the node has reported.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{InstanceId, NodeKey, ServiceName, VolumeId};
use narun_core::layout::Layout;
use narun_core::time::Wall;
use narun_crdt::roster::{HeldVolume, Subject, Volumes as Report};

use crate::ClusterState;
use crate::services::Service;
use crate::services::placement::Assignment;
use crate::view::{Problem, ProblemCode};

impl ClusterState {
    /// The report of a scan, and the instances that have lost volumes on purpose since the last one.
    pub(crate) fn scanned_volumes(
        &self,
        present: &BTreeSet<VolumeId>,
        mut marks: BTreeMap<VolumeId, Wall>,
        deleted: BTreeSet<HeldVolume>,
    ) -> (Option<Report>, Vec<InstanceId>) {
        let before: Report = self.roster.read(&self.me, &Subject::volumes()).unwrap_or_default();
        let known_marks: BTreeMap<VolumeId, Wall> = before.marks.into_iter().collect();
        let mut volumes: BTreeMap<&VolumeId, Wall> = present.iter().map(|id| (id, self.now.wall)).collect();
        let (mut missing, mut gone) = (Vec::new(), Vec::new());
        for HeldVolume { id, since } in &before.volumes {
            let is_new = |other: &&VolumeId| before.volumes.iter().all(|held| held.id != **other);
            let others = self.renames.other_ids(id);
            let renamed = others.iter().filter(is_new).find_map(|other| present.get(other));
            if let Some(renamed) = renamed.filter(|_| !present.contains(id) && !before.missing.contains(id)) {
                volumes.insert(renamed, *since);
                gone.push(id.instance.clone());
                continue;
            }
            let due = self.due_name(id);
            let VolumeId { instance, origin, .. } = due.as_ref().unwrap_or(id);
            let service = self.services.get(&instance.service).filter(|it| it.current.revision.origin == *origin);
            let known = known_marks.get(id);
            let is_same = known.is_none_or(|known| {
                // Data that was put there while the node or the service was stopped is a user's decision.
                let was_stopped = |it: &Service| self.is_stopped(it) || self.volumes.were_stopped.contains(&it.name);
                let is_chosen = |found| (found > known && !self.volumes.is_known) || service.is_some_and(was_stopped);
                marks.get(id).is_some_and(|found| found == known || is_chosen(found))
            });
            if service.is_some() && !self.volumes.removing.contains(id) && !(present.contains(id) && is_same) {
                missing.push(id.clone());
                marks.extend(known.map(|mark| (id.clone(), *mark)));
            } else if !present.contains(id) {
                gone.push(id.instance.clone());
                continue;
            }
            volumes.insert(id, *since);
        }
        let report = Report {
            volumes: volumes.into_iter().map(|(id, since)| HeldVolume { id: id.clone(), since }).collect(),
            deleted: deleted.into_iter().collect(),
            marks: marks.into_iter().collect(),
            missing,
        };
        (Some(report).filter(|report| *report != Report::default()), gone)
    }

    /// The owners of the volumes here that a stopped service uses, unless another service that uses them is running.
    pub(crate) fn stopped_owners(&self, name: &ServiceName) -> Vec<ServiceName> {
        if self.services.get(name).is_none_or(|service| !service.current.revision.stopped) {
            return Vec::new();
        }
        let owners = self.reports.volumes_on(&self.me).iter().map(|held| &held.id.instance.service);
        let used = owners.filter(|owner| *owner == name || self.volume_dependents(owner).contains(name));
        used.filter(|owner| self.services.get(owner).is_some_and(|it| self.is_stopped(it))).cloned().collect()
    }

    /// Whether a service had volumes here before this node started, and the node has yet to look for them.
    pub(crate) fn awaits_first_scan(&self, name: &ServiceName) -> bool {
        let is_its = |held: &HeldVolume| {
            let owner = &held.id.instance.service;
            owner == name || self.volume_dependents(owner).contains(name)
        };
        !self.volumes.is_known && self.reports.volumes_on(&self.me).iter().any(is_its)
    }

    /// A volume of an instance whose data a node lacks.
    pub(crate) fn missing_volume(&self, service: &Service, index: u32, node: &NodeKey) -> Option<&VolumeId> {
        let own = self.reports.missing_volumes_on(node).iter().find(|VolumeId { instance, origin, name }| {
            (&instance.service, instance.index, *origin) == (&service.name, index, service.current.revision.origin)
                && service.current.spec.volumes.iter().any(|volume| volume.name == *name)
        });
        own.or_else(|| self.unrenamed_on(service, index, node).into_iter().find(|id| self.reports.is_missing(node, id)))
    }

    /// The start of a hint that names the newest snapshot of a volume. Empty if there is none.
    pub(super) fn restore_hint(&self, id: &VolumeId) -> String {
        let newest = self.snapshots_of(id).next_back();
        let command = format!("`narun volume restore {}`", self.current_id(id));
        newest.map(|newest| format!("{command} restores the snapshot of {}; ", newest.at)).unwrap_or_default()
    }

    pub(crate) fn missing_volumes(&self, service: &Service) -> Vec<Problem> {
        // A volume that seems unwritten holds its instance too, because its last writes may have gone unnoticed.
        let assignments = self.assignments.get(&service.name).filter(|all| !all.is_empty());
        let is_needed = |node: &NodeKey, held: &HeldVolume| {
            let is_its = |it: &Assignment| it.index == held.id.instance.index && it.node == Some(*node);
            !self.is_unwritten(&service.current.spec, node, held)
                || assignments.is_none_or(|all| all.iter().any(is_its))
        };
        let copies = self.current_copies(service);
        let missing = copies.filter(|(node, held)| self.reports.is_missing(node, &held.id) && is_needed(node, held));
        let problem = |(node, HeldVolume { id, .. }): (&NodeKey, &HeldVolume)| {
            let (node, folder) = (self.shown(node), Layout::new("").volume(id));
            let restore = self.restore_hint(id);
            Problem {
                subject: id.instance.to_string(),
                code: ProblemCode::VolumeMissing,
                message: format!(
                    "does not start: the data of volume `{}` is not in `{}` on `{node}`",
                    id.name,
                    folder.display()
                ),
                hint: format!(
                    "mount its disk, or stop the service, put a copy there and delete `.{}.mark` beside it; {restore}`narun \
                     volume reset {id} --node {node}` starts it with an empty volume",
                    id.name
                ),
            }
        };
        missing.map(problem).collect()
    }
}
