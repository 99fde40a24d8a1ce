//! The volumes of parts that leave their app. Pure.
//!
//! In a Compose file, a volume outlives the services that mount it. Here it belongs to one service, so a part that runs
//! a container image keeps its data when it is removed, until a user deletes the volumes.

use narun_core::ids::{AppName, ServiceName};
use narun_spec::ServiceSpec;

use super::plan::{Plan, Planned};
use crate::ClusterState;
use crate::services::Service;
use crate::volumes::comparison::Comparison;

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
        let has_both =
            |spec: &ServiceSpec| spec.container.image.is_some() && (spec.uses_volumes() || spec.writes_to_node());
        let outlives = |name| self.services.get(name).is_some_and(|service| has_both(&service.current.spec));
        self.apps.owned(app).any(|(name, _)| is_unreadable(name) || outlives(name))
    }

    /// The parts that a deleted app had last, if it has kept their data.
    fn kept_by_down(&self, name: &AppName) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let last = self.apps.all.get(name).filter(|app| app.is_deleted).and_then(|app| app.line().nth(1));
        let parts = last.into_iter().flat_map(|rev| &rev.revision.parts).map(|part| &part.service);
        parts.filter(|name| self.has_kept_data(name))
    }

    /// The origin that a planned part will have.
    pub(super) fn origin_for(&self, planned: &Planned) -> u32 {
        planned.draft.as_ref().and_then(|draft| draft.origin).unwrap_or_else(|| self.origin_of(&planned.spec.name))
    }

    /// What a plan does to the volumes of its app.
    pub(super) fn volumes_in<'a>(&self, plan: &'a Plan) -> Comparison<'a> {
        let specs: Vec<_> = plan.parts.iter().map(|planned| (&planned.spec, self.origin_for(planned))).collect();
        let removed = plan.removed.iter().chain(self.kept_by_down(&plan.app)).cloned();
        self.compare_volumes(&specs, &removed.collect::<Vec<_>>(), Some(&plan.app))
    }

    /// Whether a plan keeps the data of the parts that it removes. For `down`, the request decides.
    pub(super) fn keeps_removed_data(&self, plan: &Plan) -> bool {
        let (volumes, mut removed) =
            (self.volumes_in(plan), plan.removed.iter().filter_map(|it| self.services.get(it)));
        let outlives = |service: &Service| outlives_part(&service.current.spec) && !volumes.is_succeeded(&service.name);
        plan.keep_data || (!plan.parts.is_empty() && removed.any(outlives))
    }

    /// For a removed part, that its volumes are kept. For another, which volumes it gains and loses.
    pub(super) fn volume_notes(&self, plan: &Plan, volumes: &Comparison<'_>, name: &ServiceName) -> Vec<String> {
        if !plan.removed.contains(name) {
            let planned = plan.parts.iter().find(|planned| planned.spec.name == *name);
            let left = planned.and_then(|planned| self.left_volumes_note(&planned.spec, self.origin_for(planned)));
            return volumes.notes(self, name).into_iter().chain(left).collect();
        }
        let is_kept = self.services.get(name).is_some_and(|it| outlives_part(&it.current.spec));
        let note = format!("the volumes of `{name}` are kept until `narun volume delete {name}`");
        (is_kept && !volumes.is_succeeded(name)).then_some(note).into_iter().collect()
    }
}
