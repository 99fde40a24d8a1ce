//! The volumes in an app's file: `sharedVolumes`, and `renamedFrom` on parts and volumes. Pure.
//!
//! The shared volumes become the ordinary volumes of one more part, the *owner*, which has no program. So they are
//! listed, moved, restored and backed up like all others.

use narun_core::ids::{AppName, ServiceName};

use super::{Part, service_name};
use crate::check::joined;
use crate::inherit::Given;
use crate::mistake::Mistake;
use crate::tree::{Fields, Node, shortened};
use crate::{FormerName, ServiceSpec};

/// The key of the part that owns the shared volumes.
pub(super) const OWNER: &str = "shared";

/// The service that owns an app's shared volumes. `None` if the app's name leaves no room for it.
pub fn owner_name(app: &AppName) -> Option<ServiceName> {
    ServiceName::new(&format!("{app}-{OWNER}")).ok()
}

impl ServiceSpec {
    /// Whether this is the owner of an app's shared volumes. `has_program` says whether any files are deployed with it.
    pub fn owns_shared_volumes(&self, has_program: bool) -> bool {
        let runs_nothing = !has_program && self.command.is_none() && self.container.image.is_none();
        runs_nothing && self.has_volumes() && self.name.as_str().rsplit_once('-').is_some_and(|(_, key)| key == OWNER)
    }
}

/// The fields of the owner's specification, for the entries of `sharedVolumes`.
pub(super) fn owner_fields(declared: &Fields, mistakes: &mut Vec<Mistake>) -> Fields {
    let volume = |(name, node): &(String, Node)| {
        let (path, mut fields) =
            (joined("sharedVolumes", &shortened(name)), node.fields().cloned().unwrap_or_default());
        if !matches!(node, Node::Map(_) | Node::Null) {
            mistakes.push(Mistake::new(&path, format!("found {}, expected a map of fields", node.described())));
        }
        for (key, _) in fields.extract_if(.., |(key, _)| key == "name" || key == "path") {
            mistakes.push(Mistake::new(joined(&path, &key), "belongs in the `sharedVolumes` of a service"));
        }
        fields.extend(["name", "path"].map(|key| (key.to_owned(), Node::Text(name.clone()))));
        Node::Map(fields)
    };
    vec![
        ("description".to_owned(), Node::Text("the shared volumes of the app".to_owned())),
        ("volumes".to_owned(), Node::List(declared.iter().map(volume).collect())),
    ]
}

/// Turns the path of an error in the owner's specification into its path in the app file.
pub(super) fn place(declared: &Fields, within: &str) -> String {
    let entry = within.strip_prefix("volumes[").and_then(|rest| rest.split_once(']'));
    match entry.and_then(|(at, rest)| Some((&declared.get(at.parse::<usize>().ok()?)?.0, rest))) {
        Some((name, ".name" | ".path")) => joined("sharedVolumes", &shortened(name)),
        Some((name, rest)) => joined("sharedVolumes", &shortened(name)) + rest,
        None => "sharedVolumes".to_owned(),
    }
}

pub(super) fn owner(spec: ServiceSpec) -> Part {
    Part {
        name: ServiceName::new(OWNER).expect("it is a name"),
        spec,
        depends_on: Vec::new(),
        source: Vec::new(),
        image_build: None,
        always_pulls: false,
        files: Vec::new(),
        shared_env: None,
        shared_secrets: None,
        own_env: Vec::new(),
        given: Given { place: false, replicas: false, mode: true, by_file: true },
    }
}

/// Checks that the parts mount only declared volumes, and leave the owner's key free.
pub(super) fn check(parts: &[Part], declared: &Fields, mistakes: &mut Vec<Mistake>) {
    for Part { name: key, spec, .. } in parts {
        if key.as_str() == OWNER && !declared.is_empty() {
            mistakes.push(Mistake::new(format!("services.{key}"), "this name is reserved for the `sharedVolumes`"));
        }
        for (at, volume) in spec.shared_volumes.iter().enumerate() {
            if declared.iter().all(|(name, _)| name != volume.name.as_str()) {
                let message = format!("`{}` is not declared in the app's `sharedVolumes`", volume.name);
                mistakes.push(Mistake::new(format!("services.{key}.sharedVolumes[{at}].name"), message));
            }
        }
    }
}

/// Gives the volumes of a part their full former names. `former` is the part's own former key.
pub(super) fn resolve_renames(app: &AppName, spec: &mut ServiceSpec, former: Option<&ServiceName>) {
    for volume in &mut spec.volumes {
        let own = volume.renamed_from.take();
        let key = own.as_ref().and_then(|own| own.service.as_ref()).or(former);
        // No service can have had a name that is too long.
        let service = key.and_then(|key| service_name(app, key).ok());
        let name = own.map(|own| own.volume).or_else(|| service.as_ref().map(|_| volume.name.clone()));
        volume.renamed_from = name.map(|volume| FormerName { service, volume });
    }
}
