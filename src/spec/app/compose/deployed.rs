//! What the cluster has of a project. Pure.
//!
//! The kind of a mount depends on the files of the client, which differ between checkouts. So what the first deploy has
//! decided takes precedence.

use std::collections::BTreeMap;

use narun_core::ids::VolumeName;

use crate::ServiceSpec;

/// The state of the cluster that a conversion depends on. The default is a current cluster without the app.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Deployed {
    /// The current specifications, by the keys of their parts.
    pub parts: BTreeMap<String, ServiceSpec>,
    /// Whether a member is older than 0.14. The conversion then uses the newer fields only for keys that require them.
    pub has_older_nodes: bool,
}

/// What a deployed service has at a path.
#[derive(Clone, Copy)]
pub(super) enum Shown<'a> {
    /// A read-only copy of the client's files.
    Copy,
    Volume {
        name: &'a VolumeName,
        /// Whether the client's files have filled it.
        is_filled: bool,
    },
}

impl Deployed {
    pub(super) fn shown(&self, part: &str, path: &str) -> Option<Shown<'_>> {
        let spec = self.parts.get(part)?;
        let own = spec.volumes.iter().map(|it| (&it.name, &it.path));
        let mut volumes = own.chain(spec.shared_volumes.iter().map(|it| (&it.name, &it.path)));
        match volumes.find(|(_, at)| *at == path) {
            Some((name, _)) => Some(Shown::Volume { name, is_filled: spec.is_filled(path) }),
            None => spec.is_filled(path).then_some(Shown::Copy),
        }
    }
}
