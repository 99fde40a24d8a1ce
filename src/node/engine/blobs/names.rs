//! The stored programs of a cluster, and the names that select them. Pure.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, ServiceName, WorkflowName};
use narun_core::image::Image;
use narun_core::stored_program::{DIGEST, StoredProgram, named};

use crate::ClusterState;

/// Whether a name can resolve to this binary of a revision. A whole digest does not count: it fixes the content.
pub(crate) fn can_select(name: &str, service: &ServiceName, tag: &str, image: &Image) -> bool {
    let digest = name.trim().strip_prefix(DIGEST).and_then(|digits| digits.to_lowercase().parse::<BlobHash>().ok());
    let (object_name, used_by) = (image.object_name(service, tag), vec![service.to_string()]);
    let program = StoredProgram { image: image.clone(), object_name, used_by, modified: String::new() };
    image.container.is_none() && digest.is_none() && named(&[program], name).is_ok()
}

impl ClusterState {
    /// The programs of all revisions that are not released, sorted by name.
    pub(crate) fn stored_programs(&self) -> Vec<StoredProgram> {
        let mut programs: BTreeMap<(String, BlobHash), StoredProgram> = BTreeMap::new();
        for service in self.services.iter() {
            for rev in service.history.iter().rev().filter(|rev| !rev.is_released) {
                for image in rev.revision.images.iter().filter(|image| image.is_binary()) {
                    let object_name = image.object_name(&service.name, &rev.spec.tag);
                    programs.entry((object_name.clone(), image.hash)).or_insert_with(|| StoredProgram {
                        image: image.clone(),
                        object_name,
                        used_by: vec![service.name.to_string()],
                        modified: rev.revision.at.to_string(),
                    });
                }
            }
        }
        programs.into_values().collect()
    }

    /// The stored programs that steps name, each with the step's workflow.
    pub(crate) fn images_of_workflows(&self) -> Vec<(&WorkflowName, Image)> {
        let names = self.outlines().flat_map(|(workflow, it)| it.images.iter().map(move |name| (workflow, name)));
        let names: Vec<_> = names.collect();
        let programs = if names.is_empty() { Vec::new() } else { self.stored_programs() };
        let images = names.into_iter().flat_map(|(workflow, name)| {
            named(&programs, name).into_iter().flatten().map(move |image| (workflow, image))
        });
        images.collect()
    }
}
