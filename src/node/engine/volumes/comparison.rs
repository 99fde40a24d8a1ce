//! What a deploy does to the volumes of the services that it changes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{AppName, NodeKey, NodeName, ServiceName, VolumeId};
use narun_core::refusal::Refusal;
use narun_crdt::revision::{Rename, VolumeKey};
use narun_spec::app::compose::BOUND;
use narun_spec::app::owner_name;
use narun_spec::image_volumes::is_of_image;
use narun_spec::{FormerName, ServiceSpec};

use super::renames::{Renames, keys};
use crate::ClusterState;
use crate::transfers::{excludes, is_unique};

/// The maximum number of renames that connect the volumes of one service. Each of its revisions records them, within
/// the space that is left beside the specification.
const RENAMES_MAX: usize = 24;

/// Volumes, each with the paths at which programs find it.
type Declared = BTreeMap<VolumeKey, Vec<String>>;

pub(crate) struct Comparison<'a> {
    app: Option<&'a AppName>,
    before: Declared,
    after: Declared,
    /// The volumes in `after` that have `renamedFrom`, with its value.
    asking: BTreeMap<VolumeKey, FormerName>,
    /// The volumes in `before` that have nothing but what an image or an upload has filled them with.
    unwritten: BTreeSet<VolumeKey>,
    /// The paths at which the new specifications have shared files.
    copies: BTreeSet<(ServiceName, String)>,
    /// The new specifications that cannot keep the volumes of their images, each with the reason.
    temporary: BTreeMap<ServiceName, &'static str>,
    /// The `nodes` of the new specifications.
    places: BTreeMap<ServiceName, BTreeSet<NodeName>>,
    /// The renames that the deploy adds.
    new: Vec<Rename>,
    /// Those, and all earlier ones.
    renames: Renames,
}

/// The volumes of some specifications, each given with its origin.
fn declared(specs: &[(&ServiceSpec, u32)]) -> Declared {
    let mounts = || specs.iter().flat_map(|(spec, _)| &spec.shared_volumes);
    let volumes = specs.iter().flat_map(|(spec, origin)| keys(spec, *origin));
    let with_paths = |(key, volume): (VolumeKey, &narun_spec::Volume)| {
        let shared = mounts().filter(|mount| mount.name == key.name).map(|mount| &mount.path);
        (key.clone(), shared.chain([&volume.path]).cloned().collect())
    };
    volumes.map(with_paths).collect()
}

impl ClusterState {
    /// Compares new specifications, each given with its origin, with the current ones and those of `removed`.
    pub(crate) fn compare_volumes<'a>(
        &self,
        specs: &[(&ServiceSpec, u32)],
        removed: &[ServiceName],
        app: Option<&'a AppName>,
    ) -> Comparison<'a> {
        let live = specs.iter().map(|(spec, _)| &spec.name).filter(|name| self.services.get(name).is_some());
        let current: Vec<_> = live.chain(removed).filter_map(|name| self.last_volumes(name)).collect();
        let current: Vec<_> = current.iter().map(|(origin, spec)| (&**spec, *origin)).collect();
        let new: Vec<Rename> = specs.iter().flat_map(|(spec, origin)| self.new_renames(spec, *origin, app)).collect();
        let mut renames = self.renames.clone();
        new.iter().for_each(|rename| renames.connect(rename));
        let volumes = specs.iter().flat_map(|(spec, origin)| keys(spec, *origin));
        let asking = volumes.filter_map(|(key, volume)| Some((key, volume.renamed_from.clone()?))).collect();
        let places = specs.iter().map(|(it, _)| (it.name.clone(), it.named_nodes().cloned().collect())).collect();
        let is_unwritten = |spec: &ServiceSpec, (key, volume): &(VolumeKey, &narun_spec::Volume)| {
            (spec.binds_when_written(volume) || is_of_image(&key.name)) && !self.has_data(key)
        };
        let unwritten =
            current.iter().flat_map(|(spec, origin)| keys(spec, *origin).filter(|it| is_unwritten(spec, it)));
        let unwritten = unwritten.map(|(key, _)| key).collect();
        let mounts =
            specs.iter().flat_map(|(spec, _)| spec.mounts.iter().map(|it| (spec.name.clone(), it.path.clone())));
        let (before, after, copies) = (declared(&current), declared(specs), mounts.collect());
        let keeping = specs.iter().map(|(spec, _)| spec).filter(|spec| spec.container.keeps_image_volumes);
        let temporary = keeping.filter_map(|it| Some((it.name.clone(), it.why_no_implicit_volumes()?))).collect();
        Comparison { app, before, after, asking, unwritten, copies, temporary, places, new, renames }
    }

    /// The copies of a volume on the nodes of the last revision that declared it, or all if those nodes have none.
    fn newest_copies<'a>(&'a self, key: &'a VolumeKey) -> Vec<(&'a NodeKey, &'a VolumeId)> {
        let mut history = self.services.get(&key.service).into_iter().flat_map(|service| &service.history);
        let last = history.find(|rev| keys(&rev.spec, rev.revision.origin).any(|(declared, _)| declared == *key));
        let is_older = |node| last.zip(self.name_of(node)).is_some_and(|(rev, name)| excludes(&rev.spec, name));
        let (older, newest): (Vec<_>, Vec<_>) = self.copies_of(key).partition(|(node, _)| is_older(node));
        if newest.is_empty() { older } else { newest }
    }
}

impl Comparison<'_> {
    /// The other name that a volume has among `volumes`.
    fn other_name<'a>(&'a self, key: &VolumeKey, volumes: &Declared) -> Option<&'a VolumeKey> {
        self.renames.others(key).into_iter().find(|other| volumes.contains_key(other))
    }

    /// The volumes of `one` that `other` has under no name.
    fn only_in<'a>(&'a self, one: &'a Declared, other: &'a Declared) -> impl Iterator<Item = &'a VolumeKey> {
        one.keys().filter(|key| !other.contains_key(key) && self.other_name(key, other).is_none())
    }

    /// The volumes that a service gets, and that continue no other.
    fn added<'a>(&'a self, name: &'a ServiceName) -> impl Iterator<Item = &'a VolumeKey> {
        let is_new = |key: &&VolumeKey| key.service == *name && self.renames.others(key).is_empty();
        self.only_in(&self.after, &self.before).filter(is_new)
    }

    /// The volumes with data that no new specification has.
    fn dropped(&self) -> impl Iterator<Item = &VolumeKey> {
        self.only_in(&self.before, &self.after).filter(|key| !self.unwritten.contains(key))
    }

    /// The volume that a new one seems to replace.
    fn replaced_by(&self, new: &VolumeKey) -> Option<&VolumeKey> {
        let has_path = |old: &VolumeKey| self.before[old].iter().any(|path| self.after[new].contains(path));
        let lacks = |volumes: &Declared, key: &VolumeKey| volumes.keys().all(|it| it.service != key.service);
        // One part loses all of its volumes while another gets its first.
        let is_swap = |old: &VolumeKey| !is_of_image(&new.name) && lacks(&self.after, old) && lacks(&self.before, new);
        let likeness =
            |old: &&VolumeKey| (has_path(old), old.name == new.name, old.service == new.service || is_swap(old));
        // No user has asked for the volume of an image, or meant it to follow one of their own.
        self.dropped()
            .filter(|old| !is_of_image(&new.name) || is_of_image(&old.name))
            .max_by_key(likeness)
            .filter(|old| likeness(old) != (false, false, false))
    }

    /// Whether a volume that is new under its name gets the data of another.
    fn is_renamed(&self, key: &VolumeKey) -> bool {
        !self.before.contains_key(key) && self.other_name(key, &self.before).is_some()
    }

    /// Whether a service has volumes, and all of them continue in other services.
    pub(crate) fn is_succeeded(&self, name: &ServiceName) -> bool {
        let mut own = self.before.keys().filter(|key| key.service == *name).peekable();
        own.peek().is_some() && own.all(|key| self.other_name(key, &self.after).is_some())
    }

    /// Whether any volume of a service continues in another service, which waits until it is no longer in use.
    pub(crate) fn hands_over(&self, name: &ServiceName) -> bool {
        self.before.keys().any(|key| key.service == *name && self.other_name(key, &self.after).is_some())
    }

    /// Refuses renames that cannot work, and unless `allows_empty`, what looks like a rename without `renamedFrom`.
    pub(crate) fn check(&self, cluster: &ClusterState, allows_empty: bool) -> Result<(), Refusal> {
        for key in self.after.keys() {
            if let Some(other) = self.other_name(key, &self.after) {
                return Err(Refusal::conflict(format!("`{key}` and `{other}` are two names of the same volume"))
                    .hint("a former name cannot be used for another volume, whose snapshots it would share"));
            }
        }
        for Rename { from, to } in &self.new {
            if cluster.reports.volumes_of(&to.service).any(|(_, held)| VolumeKey::of(&held.id) == *to) {
                let (state, hint) = match cluster.copies_of(to).next() {
                    Some(_) => (
                        "has data of its own",
                        format!("choose another name, or run `narun volume delete {}`", to.at(0)),
                    ),
                    None => {
                        ("is still being deleted", "try again once `narun volume list` no longer shows it".to_owned())
                    }
                };
                return Err(Refusal::conflict(format!("cannot rename `{from}`: `{to}` {state}")).hint(hint));
            }
            if from.service != to.service {
                cluster.check_reported(from)?;
            }
            let is_shared = self.app.and_then(owner_name).is_some_and(|owner| owner == to.service);
            if let Some((_, other)) = cluster.copies_of(from).find(|(_, id)| is_shared && id.instance.index > 0) {
                let text = format!("cannot share `{from}`: each of several instances has its own data");
                return Err(Refusal::conflict(text).hint(format!(
                    "stop the service, copy the files into `{}`, and run `narun volume delete {other}`",
                    from.at(0)
                )));
            }
            let own = self.after.keys().filter(|key| key.service == to.service).cloned().collect();
            if self.renames.reached_from(own).len() > RENAMES_MAX {
                let text = format!("the volumes of `{}` have been renamed {RENAMES_MAX} times", to.service);
                return Err(Refusal::limit(text).hint("`narun volume restore --snapshot` fills a new volume"));
            }
        }
        self.check_places(cluster)?;
        if allows_empty { Ok(()) } else { self.check_dropped(cluster).and_then(|()| self.check_added(cluster)) }
    }

    /// Refuses to put something temporary in the place of a volume with data.
    fn check_dropped(&self, cluster: &ClusterState) -> Result<(), Refusal> {
        let is_covered = |old: &&VolumeKey| {
            let has_copy = |(service, path): &(ServiceName, String)| {
                self.before[*old].contains(path)
                    && (*service == old.service || self.app.and_then(owner_name).as_ref() == Some(&old.service))
            };
            old.name.as_str().starts_with(BOUND) && self.copies.iter().any(has_copy)
        };
        let is_replaced =
            |old: &&VolumeKey| self.after.values().any(|paths| paths.iter().any(|it| self.before[*old].contains(it)));
        for old in self.dropped().filter(|old| !is_replaced(old) && cluster.has_data(old)) {
            let path = self.before[old].concat().escape_debug().to_string();
            if is_covered(&old) {
                let text = format!("this deploy mounts a copy of local files instead of the volume `{old}`");
                return Err(Refusal::conflict(text).hint(
                    "a program has written to that volume, which stays if the mount is writable (a client before 0.14 \
                     makes it read-only); `--empty-volumes` uses the copy",
                ));
            }
            if let Some(why) = self.temporary.get(&old.service).filter(|_| is_of_image(&old.name)) {
                let text = format!("`{}` would start without its data in `{path}`, because {why}", old.service);
                return Err(Refusal::conflict(text).hint(
                    "to keep the data, declare a volume at that path; to start without it, use `--empty-volumes` or \
                     `imageVolumes: false`",
                ));
            }
        }
        Ok(())
    }

    /// Refuses what looks like a rename without `renamedFrom`.
    fn check_added(&self, cluster: &ClusterState) -> Result<(), Refusal> {
        let mut added = self.only_in(&self.after, &self.before);
        let Some((new, old)) = added.find_map(|new| Some((new, self.replaced_by(new)?))) else { return Ok(()) };
        if cluster.copies_of(new).next().is_some() {
            let text =
                format!("this deploy replaces the volume `{old}` with `{new}`, which still has its earlier data");
            return Err(Refusal::conflict(text).hint("`--empty-volumes` returns to that data; it empties nothing"));
        }
        Err(Refusal::conflict(format!("this deploy replaces the volume `{old}` with `{new}`, which lacks its data"))
            .hint(format!("to keep the data, {}; to start without it, use `--empty-volumes`", self.remedy(old, new))))
    }

    /// Refuses a volume that is renamed or declared again, if its data is not on the node of its instance.
    pub(crate) fn check_places(&self, cluster: &ClusterState) -> Result<(), Refusal> {
        for key in self.after.keys().filter(|key| !self.before.contains_key(key)) {
            self.check_return(cluster, key)?;
            let copies = self.renames.others(key).into_iter().flat_map(|other| cluster.copies_of(other));
            let holders: BTreeMap<_, _> = copies.filter_map(|(node, id)| Some((cluster.name_of(node)?, id))).collect();
            let named = &self.places[&key.service];
            let left = holders.iter().find(|(node, _)| !named.contains(**node));
            if let Some(((left, id), to)) = left.zip(named.iter().find(|node| !holders.contains_key(node))) {
                let text = format!("the data of `{key}` is on `{left}`, so it would start empty on `{to}`");
                let mut hint = format!("name `{left}` in `nodes`");
                // A move takes only the volumes that are declared.
                if cluster.services.declares(&VolumeKey::of(&cluster.current_id(id))) {
                    hint += &format!(", or first run `narun volume move {} --from {left} --node {to}`", id.instance);
                }
                return Err(Refusal::conflict(text).hint(hint));
            }
        }
        Ok(())
    }

    fn check_return(&self, cluster: &ClusterState, key: &VolumeKey) -> Result<(), Refusal> {
        let (named, service) = (&self.places[&key.service], cluster.services.get(&key.service));
        let service = service.filter(|it| named.is_empty() && is_unique(&it.current.spec));
        let copies = cluster.newest_copies(key);
        for (left, id) in &copies {
            let mut nodes: BTreeSet<_> =
                named.iter().filter_map(|name| Some(cluster.nodes.by_name(name)?.key)).collect();
            nodes.extend(service.into_iter().flat_map(|service| cluster.holders_of(service, id.instance.index)));
            if let Some(to) = nodes.first().filter(|_| nodes.iter().all(|node| !copies.contains(&(node, id)))) {
                let how = if cluster.has_volume(to, id) { "with older data" } else { "empty" };
                let (left, to) = (cluster.shown(left), cluster.shown(to));
                let text = format!("the data of `{id}` is on `{left}`, so it would start {how} on `{to}`");
                let stay = if named.is_empty() { String::new() } else { format!("name `{left}` in `nodes`, or ") };
                let hint = format!(
                    "{stay}copy what you need with `narun volume cp`, then run `narun volume delete {id} --node {left}`"
                );
                return Err(Refusal::conflict(text).hint(hint));
            }
        }
        Ok(())
    }

    fn remedy(&self, old: &VolumeKey, new: &VolumeKey) -> String {
        if is_of_image(&new.name) {
            let path = self.after[new].concat().escape_debug().to_string();
            return format!("declare a volume at `{path}` with `renamedFrom: {}`", old.name);
        }
        let Some(app) = self.app.filter(|_| old.service != new.service) else {
            return format!("add `renamedFrom: {}` to the volume `{}`", old.name, new.name);
        };
        let [from, to] = [old, new].map(|key| key.service.as_str().get(app.as_str().len() + 1..).unwrap_or_default());
        let is_owner = [old, new].iter().any(|key| Some(&key.service) == owner_name(app).as_ref());
        match old.name == new.name && !is_owner && !self.places.contains_key(&old.service) {
            true if self.before.keys().all(|key| key.service != new.service) => {
                format!(
                    "add `renamedFrom: {from}` to the service `{to}`, or `renamedFrom: {from}/{}` to its volume",
                    old.name
                )
            }
            _ => format!("add `renamedFrom: {from}/{}` to the volume `{}`", old.name, new.name),
        }
    }

    /// What happens to the volumes of a service that stays or is new.
    pub(crate) fn notes(&self, cluster: &ClusterState, name: &ServiceName) -> Vec<String> {
        let is_own = |key: &&VolumeKey| key.service == *name;
        let dropped = self
            .dropped()
            .filter(is_own)
            .map(|key| format!("`{name}` no longer has the volume `{}`; `narun volume list` shows its data", key.name));
        let added = self.only_in(&self.after, &self.before).filter(is_own).filter_map(|key| {
            let old = self.replaced_by(key).filter(|old| old.service != *name)?;
            Some(format!("`{key}` lacks the data of the volume `{}` of `{}`", old.name, old.service))
        });
        let renamed = self.after.keys().filter(is_own).filter(|key| self.is_renamed(key));
        let renamed = renamed.filter_map(|key| {
            Some(format!("`{}` becomes `{key}`, with its data", self.other_name(key, &self.before)?))
        });
        let in_vain = self.added(name).filter(|key| self.asking.contains_key(key) && !self.before.is_empty());
        let in_vain = in_vain.map(|key| format!("`{key}` starts empty: its `renamedFrom` names no volume"));
        let unused = self.after.keys().filter(is_own).filter_map(|key| self.unused_note(cluster, key));
        let losses = dropped.chain(self.left_notes(name)).chain(self.unwritten_notes(name));
        losses.chain(added).chain(renamed).chain(in_vain).chain(unused).collect()
    }

    /// Names the volumes that a renamed part neither takes nor replaces. No later deploy finds them by itself.
    fn left_notes(&self, name: &ServiceName) -> Vec<String> {
        let taken = self.after.keys().filter(|key| key.service == *name);
        let mut former: BTreeSet<_> =
            taken.filter_map(|key| Some(&self.other_name(key, &self.before)?.service)).collect();
        former.retain(|service| !self.places.contains_key(service));
        let is_replaced = |old| self.only_in(&self.after, &self.before).any(|new| self.replaced_by(new) == Some(old));
        let left = self.dropped().filter(|old| former.contains(&old.service) && !is_replaced(*old));
        left.map(|old| format!("`{name}` starts without the volume `{}` of `{}`", old.name, old.service)).collect()
    }

    /// Names the data that an earlier deploy has dropped, if a volume seems to be meant for it.
    fn unused_note(&self, cluster: &ClusterState, new: &VolumeKey) -> Option<String> {
        if self.before.contains_key(new) {
            let FormerName { service, volume } = self.asking.get(new)?;
            let service = service.as_ref().unwrap_or(&new.service);
            let old = self.unused(cluster, service).find(|old| old.name == *volume)?;
            return Some(format!(
                "`{new}` exists already, so `renamedFrom` does not give it the data of `{old}`; to use that \
                 data, deploy without the volume `{}`, run `narun volume delete {new}`, and repeat this deploy",
                new.name
            ));
        }
        // Otherwise it returns to its own data, or replaces that of a deleted service, which has another note.
        let is_first = cluster.reports.volumes_of(&new.service).all(|(_, held)| held.id.name != new.name);
        if !is_first || !self.renames.others(new).is_empty() {
            return None;
        }
        let history = || cluster.services.get(&new.service).into_iter().flat_map(|service| &service.history);
        let has_path = |old: &VolumeKey| {
            let last = history().flat_map(|rev| &rev.spec.volumes).find(|volume| volume.name == old.name);
            old.origin == new.origin && last.is_some_and(|volume| self.after[new].contains(&volume.path))
        };
        let parts = self.app.into_iter().flat_map(|app| cluster.apps.owned(app));
        let of_parts = parts.flat_map(|(part, _)| self.unused(cluster, part));
        let alike = of_parts.filter(|old| old.name == new.name && !is_of_image(&old.name));
        let old = self.unused(cluster, &new.service).filter(has_path).chain(alike).next()?;
        Some(format!(
            "`{new}` starts without the data of `{old}`; only the deploy that adds it can take that data: {}",
            self.remedy(&old, new)
        ))
    }

    /// The volumes of a service that have data, and that neither the current nor the new specifications declare.
    fn unused<'a>(&'a self, cluster: &'a ClusterState, service: &'a ServiceName) -> impl Iterator<Item = VolumeKey> {
        let is_unused = |old: &VolumeKey| {
            let is_in = |volumes: &Declared| volumes.contains_key(old) || self.other_name(old, volumes).is_some();
            !is_in(&self.before)
                && !is_in(&self.after)
                && (cluster.has_data(old) || (!is_of_image(&old.name) && cluster.copies_of(old).next().is_some()))
                && cluster.last_volumes(&old.service).is_some_and(|(origin, _)| origin == old.origin)
        };
        cluster.reports.volumes_of(service).map(|(_, held)| VolumeKey::of(&held.id)).filter(is_unused)
    }

    /// Names the unwritten volumes that a service drops or replaces. Their programs may have written since the last
    /// scan, but most never do, so that is no reason for a refusal.
    fn unwritten_notes(&self, name: &ServiceName) -> Vec<String> {
        let is_replaced = |old: &VolumeKey| {
            let mut added = self.only_in(&self.after, &self.before).filter(|new| new.service == *name);
            added.any(|new| self.after[new].iter().any(|path| self.before[old].contains(path)))
        };
        let note = |old: &VolumeKey| {
            let owner = if old.service == *name { String::new() } else { format!(" of `{}`", old.service) };
            let volume = format!("the volume `{}`{owner}", old.name);
            format!("`{name}` starts without {volume}, which seems unused; `narun volume list` shows any recent data")
        };
        let unwritten = self.only_in(&self.before, &self.after).filter(|old| self.unwritten.contains(old));
        unwritten.filter(|old| old.service == *name || is_replaced(old)).map(note).collect()
    }
}
