//! Completes the parts of a `narun up` with what keeps their data: the volumes of their images, and the node of their
//! host paths. Pure.

use std::path::Path;

use narun_core::ids::{NodeName, ServiceName};
use narun_spec::app::owner_name;
use narun_spec::image_volumes::implicit_name;
use narun_spec::{NamedPlace, Place, Placement, ServiceSpec, SharedVolume, VOLUMES_MAX, Volume, inherit};

use super::{NewPart, Up};
use crate::ClusterState;
use crate::volumes::of_images::declared_in;

fn overlap(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let is_near = |a: &String, b: &String| Path::new(a).starts_with(b) || Path::new(b).starts_with(a);
    one.node_paths().any(|a| other.node_paths().any(|b| is_near(a, b)))
}

impl ClusterState {
    /// Adds the volumes that the parts' images declare.
    pub(super) fn with_image_volumes(&self, up: &Up) -> Up {
        let mut up = up.clone();
        let owner = up.parts.iter().position(NewPart::owns_shared_volumes);
        for at in 0..up.parts.len() {
            let NewPart { spec, images, given, .. } = &mut up.parts[at];
            // The count that `service scale` has set decides too.
            let mut scaled = spec.clone();
            if let Some(known) = self.services.get(&spec.name) {
                inherit::inherit(&mut scaled, *given, &known.inheritable());
            }
            self.add_image_volumes(&mut scaled, images);
            spec.volumes = scaled.volumes;
            owner.into_iter().for_each(|owner| self.share_image_volumes(&mut up.parts, at, owner));
        }
        let owner = owner_name(&up.app);
        self.continue_volumes(&mut up.parts.iter_mut().map(|part| &mut part.spec).collect::<Vec<_>>(), owner.as_ref());
        up
    }

    /// A part that mounts shared volumes moves with them, so the volumes of its image must be shared ones too.
    fn share_image_volumes(&self, parts: &mut [NewPart], at: usize, owner: usize) {
        let NewPart { name: part, spec, images, .. } = &parts[at];
        let before = self.last_volumes(&spec.name).map(|(_, spec)| spec);
        let mut added = Vec::new();
        for path in spec.unkept(declared_in(images)).into_iter().filter(|_| spec.shares_volumes()) {
            let name = implicit_name(Some(part.as_str()), &path);
            let had_it = before.iter().flat_map(|spec| &spec.shared_volumes).any(|it| it.name == name);
            if had_it || spec.why_no_implicit_volumes().is_none() {
                added.push(SharedVolume { name, path, is_read_only: false, subpath: None });
            }
        }
        for mount in added {
            let volumes = &mut parts[owner].spec.volumes;
            if volumes.len() < VOLUMES_MAX && volumes.iter().all(|volume| volume.name != mount.name) {
                volumes.push(Volume::new(mount.name.clone(), mount.name.to_string()));
                parts[at].spec.shared_volumes.push(mount);
            }
        }
    }

    /// Gives `local` its node for a part with host paths. Returns a note for a part that gets its first one.
    pub(super) fn place_at_paths(&self, up: &Up, spec: &mut ServiceSpec) -> Option<String> {
        let Placement::Named(places) = &spec.placement else { return None };
        let [NamedPlace { node: Place::Local, replicas }] = places[..] else { return None };
        spec.node_paths().next()?;
        let node = self.node_for_paths(up, spec).unwrap_or_else(|| self.config.name.clone());
        let is_new = self.node_with_paths(&spec.name).as_ref() != Some(&node);
        let note = is_new.then(|| format!("`{}` mounts paths of the node `{node}`, and stays there", spec.name));
        spec.placement = Placement::Named(vec![NamedPlace { node: Place::Node(node), replicas }]);
        note
    }

    /// The node whose paths a part means, unless that is the node that receives the request. It is the node that the
    /// part has had, or else that of another part, preferably one with the same paths.
    pub(super) fn node_for_paths(&self, up: &Up, spec: &ServiceSpec) -> Option<NodeName> {
        let deployed = |part: &NewPart| self.node_with_paths(&part.spec.name);
        let named = |part: &NewPart| part.spec.placement.only_node().cloned().or_else(|| deployed(part));
        let others = || up.parts.iter().filter(|part| part.spec.name != spec.name);
        let mut writers = others().filter(|part| part.spec.writes_to_node() && overlap(&part.spec, spec));
        // 0.13.0 has let a part that only reads run anywhere.
        let is_pinned = self.last_volumes(&spec.name).is_some_and(|(_, it)| it.placement.only_node().is_some());
        let own = self.node_with_paths(&spec.name);
        let of_writer = writers.find_map(named).filter(|_| !is_pinned);
        let of_app = || self.apps.owned(&up.app).find_map(|(name, _)| self.node_with_paths(name));
        of_writer.or(own).or_else(of_app)
    }

    /// The member on which a service has mounted host paths, even if the service has been deleted since.
    pub(super) fn node_with_paths(&self, name: &ServiceName) -> Option<NodeName> {
        let (_, spec) = self.last_volumes(name).filter(|(_, spec)| spec.node_paths().next().is_some())?;
        let of_shared = || {
            let (_, owner) =
                self.last_volumes(&owner_name(&self.app_of(name)?.app)?).filter(|_| spec.shares_volumes())?;
            owner.placement.only_node().cloned()
        };
        let running = || self.reports.reports(name).find(|(_, it)| !it.instances.is_empty());
        let running = || self.name_of(running()?.0).cloned();
        let node = spec.placement.only_node().cloned().or_else(of_shared).or_else(running);
        node.filter(|node| self.nodes.by_name(node).is_some())
    }
}
