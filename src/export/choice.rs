//! Selects the backup of a cluster, and the snapshots, that `narun restore --target` restores. Pure.

use std::collections::BTreeMap;

use narun_client::wire::targets::{ClusterBackup, StoredSnapshot};
use narun_spec::{CronScope, Placement, RunMode, ServiceSpec};

use crate::format::{Catalog, ExportedService};

/// The restore of one instance's volumes from one snapshot.
pub struct PlannedRestore<'a> {
    pub service: &'a ExportedService,
    pub instance: &'a str,
    /// One volume, or all in the snapshot.
    pub volume: Option<&'a str>,
    pub snapshot: &'a StoredSnapshot,
}

/// The requested backup, or the newest.
pub fn choose<'a>(id: Option<&str>, stored: &'a [StoredSnapshot]) -> Option<(&'a StoredSnapshot, &'a ClusterBackup)> {
    let mut backups = stored.iter().filter_map(|label| Some((label, label.backup.as_ref()?)));
    backups.rfind(|(label, _)| id.is_none_or(|id| id.eq_ignore_ascii_case(&label.id)))
}

/// The newest backup of each cluster that has any.
pub fn newest_by_cluster(stored: &[StoredSnapshot]) -> BTreeMap<&str, &ClusterBackup> {
    stored.iter().filter_map(|label| Some((label.cluster.as_deref()?, label.backup.as_ref()?))).collect()
}

/// Plans the restores of a backup, or with `newest` of its cluster's newest snapshots. Also
/// returns why some services cannot get all their volumes.
pub fn plan_volumes<'a>(
    catalog: &'a Catalog,
    (label, backup): (&StoredSnapshot, &ClusterBackup),
    stored: &'a [StoredSnapshot],
    newest: bool,
) -> (Vec<PlannedRestore<'a>>, BTreeMap<String, String>) {
    let is_wanted = |it: &&StoredSnapshot| backup.snapshots.contains(&it.id) || (newest && it.key == label.key);
    let mut chosen = BTreeMap::new();
    for snapshot in stored.iter().filter(is_wanted) {
        let Some((instance, volume)) = snapshot.volume.as_ref().and_then(|it| it.split_once('/')) else { continue };
        let name = instance.rsplit_once('-').map(|(name, _)| name);
        let Some(service) = catalog.services.iter().find(|it| Some(it.name.as_str()) == name) else { continue };
        let Ok(spec) = ServiceSpec::from_yaml(&service.spec) else { continue };
        if spec.volumes.iter().any(|it| it.name.as_str() == volume) {
            // The list is oldest first, so the newest snapshot stays.
            let key = (instance, snapshot.node.as_ref().filter(|_| is_per_node(service)), volume);
            chosen.insert(key, PlannedRestore { service, instance, volume: Some(volume), snapshot });
        }
    }
    let mut volumes: Vec<PlannedRestore<'_>> = chosen.into_values().collect();
    let lacking = backup.incomplete.iter().filter(|name| volumes.iter().all(|it| it.service.name != **name) || !newest);
    let why = "the backup lacks some of its volumes; try --newest, or an earlier --backup";
    let mut problems: BTreeMap<_, _> = lacking.map(|name| (name.clone(), why.to_owned())).collect();
    if let Some(id) = backup.snapshots.iter().find(|id| stored.iter().all(|it| it.id != **id)) {
        let why = format!("snapshot {id} of the backup is missing, and may be of this service");
        problems.extend(
            catalog
                .services
                .iter()
                .filter(|it| may_lack_volumes(it, &volumes))
                .map(|it| (it.name.clone(), why.clone())),
        );
    }
    // The volumes of one snapshot are restored together.
    let has_one_source = |instance: &str, volumes: &[PlannedRestore<'_>]| {
        let mut ids = volumes.iter().filter(|it| it.instance == instance).map(|it| &it.snapshot.id);
        ids.next().is_some_and(|first| ids.all(|id| id == first))
    };
    let whole: Vec<bool> = volumes.iter().map(|it| has_one_source(it.instance, &volumes)).collect();
    volumes.iter_mut().zip(whole).filter(|(_, is_whole)| *is_whole).for_each(|(it, _)| it.volume = None);
    volumes.dedup_by(|a, b| a.volume.is_none() && a.instance == b.instance);
    (volumes, problems)
}

/// What `newest` cannot give the volumes of a backup, although it may be their newest data.
pub fn passed_over(label: &StoredSnapshot, stored: &[StoredSnapshot], planned: &[PlannedRestore<'_>]) -> Vec<String> {
    let is_planned = |volume: &str| {
        let has = |it: &PlannedRestore<'_>| {
            let volumes = ServiceSpec::from_yaml(&it.service.spec).map(|spec| spec.volumes).unwrap_or_default();
            volumes.iter().any(|own| volume == format!("{}/{}", it.instance, own.name))
        };
        planned.iter().filter(|it| volume.starts_with(it.instance)).any(has)
    };
    let later = stored.iter().filter(|it| it.key == label.key && it.taken_at > label.taken_at);
    let later = later.filter_map(|it| Some((it.volume.as_ref()?, &it.id)));
    let unknown =
        later.collect::<BTreeMap<_, _>>().into_iter().filter(|(volume, _)| !is_planned(volume)).map(|(volume, id)| {
            format!(
                "the backup has no `{volume}`, so snapshot {id} is not used; the volume may have been renamed since"
            )
        });
    let damaged = planned.iter().filter_map(|it| Some((it.instance, it.snapshot.damaged_peers.first()?)));
    let damaged =
        damaged.map(|(instance, id)| format!("snapshot {id} of `{instance}` is damaged, and may be the newest"));
    unknown.chain(damaged).collect()
}

/// The names of a service's instances.
pub fn instances_of(service: &ExportedService) -> Vec<String> {
    let Ok(spec) = ServiceSpec::from_yaml(&service.spec) else { return Vec::new() };
    let replicas = match &spec.placement {
        _ if spec.singleton || spec.mode != RunMode::Service => 1,
        Placement::Cluster { replicas } | Placement::EachNode { replicas } => *replicas,
        Placement::Named(places) => places.iter().map(|place| place.replicas).max().unwrap_or(0),
    };
    (0..replicas).map(|index| format!("{}-{index}", service.name)).collect()
}

/// Whether a service may have had a volume that `planned` does not restore.
fn may_lack_volumes(service: &ExportedService, planned: &[PlannedRestore<'_>]) -> bool {
    let Some(spec) = ServiceSpec::from_yaml(&service.spec).ok().filter(ServiceSpec::has_volumes) else { return false };
    let count = |instance: &str| planned.iter().filter(|it| it.instance == instance).count();
    is_per_node(service) || instances_of(service).iter().any(|instance| count(instance) < spec.volumes.len())
}

/// Returns whether several nodes have instances with the same name.
pub fn is_per_node(service: &ExportedService) -> bool {
    ServiceSpec::from_yaml(&service.spec).is_ok_and(|spec| match (&spec.mode, &spec.placement) {
        (RunMode::Cron(cron), _) => cron.scope == CronScope::Node,
        (_, Placement::EachNode { .. }) => !spec.singleton,
        (_, Placement::Named(places)) => places.len() > 1 && !spec.singleton,
        (_, Placement::Cluster { .. }) => false,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn snapshot(id: &str, volume: &str, node: &str, key: &str) -> StoredSnapshot {
        let fields = json!({ "id": id, "taken_at": "", "volume": volume, "node": node, "size": 0, "key": key });
        serde_json::from_value(fields).unwrap()
    }

    fn backup(id: &str, snapshots: &[&str], incomplete: &[&str]) -> StoredSnapshot {
        let backup = json!({ "id": id, "taken_at": "", "snapshots": snapshots, "incomplete": incomplete, "omitted_secrets": [] });
        serde_json::from_value(json!({ "id": id, "taken_at": "", "size": 0, "key": "own", "backup": backup })).unwrap()
    }

    fn catalog(placement: &str) -> Catalog {
        let spec = format!("{{name: db, tag: v1, volumes: [{{name: a, path: a}}, {{name: b, path: b}}], {placement}}}");
        let services = [json!({ "name": "db", "spec": spec, "stopped": false, "images": [] })];
        let catalog = json!({ "format": 1, "narun": "", "at": "", "services": services, "files": [], "secrets": [] });
        serde_json::from_value(catalog).unwrap()
    }

    /// The restores of the newest backup as `INSTANCE[/VOLUME]=ID`, and the services that stay stopped.
    fn planned(placement: &str, stored: &[StoredSnapshot], newest: bool) -> (Vec<String>, Vec<String>) {
        let catalog = catalog(placement);
        let (volumes, problems) = plan_volumes(&catalog, choose(None, stored).unwrap(), stored, newest);
        let shown = |it: &PlannedRestore<'_>| {
            format!(
                "{}{}={}",
                it.instance,
                it.volume.map(|name| format!("/{name}")).unwrap_or_default(),
                it.snapshot.id
            )
        };
        (volumes.iter().map(shown).collect(), problems.into_keys().collect())
    }

    #[test]
    fn the_newest_backup_is_chosen_unless_one_is_named() {
        let stored = [backup("aa", &[], &[]), backup("bb", &[], &[]), snapshot("cc", "db-0/a", "n1", "own")];
        let chosen = |id| choose(id, &stored).map(|(label, _)| label.id.as_str());
        assert_eq!([None, Some("AA"), Some("cc")].map(chosen), [Some("bb"), Some("aa"), None]);
    }

    #[test]
    fn later_snapshots_count_only_on_request_and_only_from_the_same_cluster() {
        let stored = [
            snapshot("1", "db-0/a", "n1", "own"),
            snapshot("1", "db-0/b", "n1", "own"),
            backup("b", &["1"], &[]),
            snapshot("2", "db-0/a", "n2", "own"),
            snapshot("3", "db-0/b", "n1", "other"),
        ];
        assert_eq!(planned("", &stored, false).0, ["db-0=1"]);
        assert_eq!(planned("", &stored, true).0, ["db-0/a=2", "db-0/b=1"]);
    }

    #[test]
    fn later_snapshots_of_a_volume_that_the_backup_lacks_are_named() {
        let later = |volume| StoredSnapshot { taken_at: "2".to_owned(), ..snapshot("2", volume, "n1", "own") };
        let stored = [snapshot("1", "db-0/a", "n1", "own"), backup("b", &["1"], &[]), later("db-0/b"), later("db-0/c")];
        let catalog = catalog("");
        let (planned, _) = plan_volumes(&catalog, choose(None, &stored).unwrap(), &stored, true);
        let warnings = passed_over(&stored[1], &stored, &planned);
        assert!(warnings.len() == 1 && warnings[0].contains("`db-0/c`"), "{warnings:?}");
    }

    #[test]
    fn each_node_gets_its_own_snapshot_of_an_instance_that_several_have() {
        let stored =
            [snapshot("1", "db-0/a", "n1", "own"), snapshot("2", "db-0/a", "n2", "own"), backup("b", &["1", "2"], &[])];
        assert_eq!(planned("nodes: [{name: n1}, {name: n2}]", &stored, false).0, ["db-0/a=1", "db-0/a=2"]);
    }

    #[test]
    fn a_service_stays_stopped_if_the_backup_lacks_its_volumes() {
        let incomplete = [snapshot("1", "db-0/a", "n1", "own"), backup("b", &[], &["db"])];
        assert_eq!(planned("", &incomplete, false).1, ["db"]);
        assert_eq!(planned("", &incomplete, true), (vec!["db-0=1".to_owned()], Vec::new()));
        assert_eq!(planned("", &[backup("b", &["1"], &[])], false).1, ["db"]);
        let whole =
            [snapshot("1", "db-0/a", "n1", "own"), snapshot("1", "db-0/b", "n1", "own"), backup("b", &["1", "2"], &[])];
        assert!(planned("", &whole, false).1.is_empty(), "the missing snapshot is of another service");
        assert_eq!(planned("replicas: 2", &whole, false).1, ["db"]);
    }
}
