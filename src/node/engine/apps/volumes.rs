//! The volumes of parts that leave their app. Pure.
//!
//! In a Compose file, a volume outlives the services that mount it. Here it belongs to one service, so a part that runs
//! a container image keeps its data when it is removed or renamed, until a user deletes the volumes.

use narun_core::ids::{AppName, ServiceName};
use narun_spec::ServiceSpec;

use super::plan::Plan;
use crate::ClusterState;

/// Whether the data of a part stays when the part leaves its app.
pub(crate) fn outlives_part(spec: &ServiceSpec) -> bool {
    spec.container.image.is_some() && spec.has_volumes()
}

impl ClusterState {
    /// Whether a deleted service has kept its data. Its tombstone must stay, because the next service of
    /// that name finds the data through it.
    pub(crate) fn has_kept_data(&self, name: &ServiceName) -> bool {
        self.last_of_deleted(name).is_some_and(|last| last.keep_data)
    }

    /// Whether `down` keeps an app's data by default. Compose users restart a project with `down` and `up`.
    pub(super) fn has_image_volumes(&self, app: &AppName) -> bool {
        // A later version may have written a part's specification.
        let is_unreadable = |name: &ServiceName| self.services.unreadable().contains(name);
        let outlives = |name| self.services.get(name).is_some_and(|service| outlives_part(&service.current.spec));
        self.apps.owned(app).any(|(name, _)| is_unreadable(name) || outlives(name))
    }

    /// Whether a plan keeps the data of the parts that it removes. For `down`, the request decides.
    pub(super) fn keeps_removed_data(&self, plan: &Plan) -> bool {
        let mut removed = plan.removed.iter().filter_map(|name| self.services.get(name));
        plan.keep_data || (!plan.parts.is_empty() && removed.any(|service| outlives_part(&service.current.spec)))
    }

    /// For a removed part, that its volumes are kept. For another, the new volumes whose names a former part had.
    pub(super) fn volume_notes(&self, plan: &Plan, name: &ServiceName) -> Vec<String> {
        let spec_of = |name: &ServiceName| match self.services.get(name) {
            Some(service) => Some((*service.current.spec).clone()),
            None => ServiceSpec::from_stored(&self.last_of_deleted(name).filter(|last| last.keep_data)?.spec).ok(),
        };
        let Some(planned) = plan.parts.iter().find(|planned| planned.part.service == *name) else {
            let note = format!("the volumes of `{name}` are kept until `narun volume delete {name}`");
            return spec_of(name).filter(outlives_part).map(|_| note).into_iter().collect();
        };
        let has = |spec: &ServiceSpec, volume: &_| spec.volumes.iter().any(|it| it.name == *volume);
        let before = spec_of(name);
        let volumes = planned.spec.volumes.iter().map(|volume| &volume.name);
        let added = volumes.filter(|volume| before.as_ref().is_none_or(|before| !has(before, *volume)));
        let note = |volume| {
            let keeps = |other| plan.parts.iter().any(|it| it.part.service == other && has(&it.spec, volume));
            let had = |other: &ServiceName| spec_of(other).is_some_and(|it| outlives_part(&it) && has(&it, volume));
            let (other, _) = self.apps.owned(&plan.app).find(|(other, _)| had(other) && !keeps((*other).clone()))?;
            Some(format!(
                "`{name}` starts with an empty volume `{volume}`; the data stays with `{other}`, and returns if that \
                 service mounts the volume again"
            ))
        };
        added.filter_map(note).collect()
    }
}
