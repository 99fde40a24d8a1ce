//! What users do when narun stops a deploy that seems to rename a volume.

use narun_core::refusal::Refusal;
use narun_engine::view::View;
use narun_spec::{FormerName, ServiceSpec};

/// Whether a refusal offers to start with empty volumes.
pub(super) fn is_about_data(refusal: &Refusal) -> bool {
    refusal.hint.as_ref().is_some_and(|hint| hint.contains("--empty-volumes"))
}

/// Adds `renamedFrom` to each new volume that has the path or the place of one that it replaces. `services` are the
/// names that the service may have had.
pub(super) fn add_former_names(view: &View, spec: &mut ServiceSpec, services: &[&str]) {
    let Some(before) = services.iter().find_map(|name| view.service(name)).map(|it| &it.current.spec) else { return };
    let is_same = before.name == spec.name;
    let names: Vec<_> = spec.volumes.iter().map(|volume| volume.name.clone()).collect();
    let mut dropped: Vec<_> = before.volumes.iter().filter(|it| !(is_same && names.contains(&it.name))).collect();
    for volume in &mut spec.volumes {
        let is_new = !is_same || before.volumes.iter().all(|it| it.name != volume.name);
        if is_new && !dropped.is_empty() {
            let former = dropped.remove(dropped.iter().position(|it| it.path == volume.path).unwrap_or(0));
            volume.renamed_from = Some(FormerName { service: Some(before.name.clone()), volume: former.name.clone() });
        }
    }
}
