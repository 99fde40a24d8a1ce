//! Deleted services: their binaries and data are kept for a day, during which they can be restored. Pure.
//!
//! A new service of the same name is a different service, and starts without the deleted one's data. The two are
//! distinguished by their *origin*: the number of the revision that recreated the service.

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::{Content, RevisionId};
use narun_crdt::revision::Revision;
use narun_spec::ServiceSpec;

use super::Rev;
use crate::ClusterState;
use crate::blobs::demand::Use;
use crate::blobs::references::released;
use crate::editor::Editor;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::Draft;
use crate::services::leftovers::KEPT_FOR;

/// The cause recorded in a revision that only precedes a deletion.
pub(crate) const DELETE: &str = "delete";

impl Editor<'_> {
    pub(crate) fn restore_service(&mut self, name: &ServiceName, number: Option<u32>, out: &mut Out) -> Answer {
        if self.cluster().services.get(name).is_some() || self.cluster().services.unreadable().contains(name) {
            return Err(Refusal::conflict(format!("service `{name}` already exists"))
                .hint("to return to a deleted service of this name, delete this one, and restore with `--revision`"));
        }
        let Some(content) = self.cluster().deleted(name) else {
            return Err(Refusal::not_found(format!("no deleted service `{name}`"))
                .hint("services can be restored for a day after `narun service delete`"));
        };
        let Some((id, spec, revision)) = last_alive(content, number) else {
            let text = match number {
                Some(number) => format!("revision {number} of `{name}` is no longer retained"),
                None => format!("no revision of `{name}` is retained"),
            };
            return Err(Refusal::not_found(text).hint("deploy it again"));
        };
        if content.released.contains(&id) {
            return Err(released(name, id.number));
        }
        self.cluster().check_secrets(&spec)?;
        self.cluster().check_fields_known(&spec)?;
        self.cluster().check_claims(&[&spec], &[])?;
        self.cluster().check_not_succeeded(&spec, revision.origin)?;
        self.cluster().check_volumes(&spec, revision.origin)?;
        self.restore_files(&revision.files, out);
        let Revision { images, stopped, generation, reloads, files, secrets, origin, .. } = revision;
        let draft = Draft {
            images,
            stopped,
            generation,
            reloads,
            cause: "restore",
            keep_data: false,
            files,
            secrets,
            origin: Some(origin),
            reason: None,
            like: None,
        };
        Ok(self.revise(&spec, draft, out))
    }
}

impl ClusterState {
    pub(crate) fn deleted_services(&self) -> impl Iterator<Item = ServiceName> {
        let deleted = self.catalog.iter().filter(|(_, entry)| entry.content().deleted_at.is_some());
        deleted.filter_map(|(key, _)| key.as_service())
    }

    /// The document of a service that was deleted.
    pub(crate) fn deleted(&self, name: &ServiceName) -> Option<&Content> {
        let content = self.catalog.get(&DocKey::service(name))?.content();
        content.deleted_at.is_some().then_some(content)
    }

    /// The last revision of a deleted service.
    pub(crate) fn last_of_deleted(&self, name: &ServiceName) -> Option<Revision> {
        let content = self.deleted(name)?;
        minicbor::decode(content.revisions.get(&content.current?)?).ok()
    }

    /// The revision that [`Engine::restore_service`] would restore.
    pub(crate) fn revision_to_restore(
        &self,
        name: &ServiceName,
        number: Option<u32>,
    ) -> Option<(ServiceSpec, Revision)> {
        last_alive(self.deleted(name)?, number).map(|(_, spec, revision)| (spec, revision))
    }

    /// A note for a new service that does not get the volumes of a deleted one.
    pub(crate) fn deleted_data_note(&self, name: &ServiceName) -> Option<String> {
        let (spec, last) = self.revision_to_restore(name, None).filter(|_| !self.restorable(name).is_empty())?;
        (spec.has_volumes() && last.origin != self.origin_of(name)).then(|| {
            format!(
                "`{name}` starts without the volumes of the deleted `{name}`, which are kept for a day; to return to \
                 them, delete it and run `narun service restore {name} --revision {}`",
                last.number
            )
        })
    }

    /// An origin that no revision of a service has had.
    pub(crate) fn unused_origin(&self, name: &ServiceName) -> u32 {
        let key = DocKey::service(name);
        let last = match self.catalog.get(&key) {
            Some(entry) => entry.content().revisions.keys().map(|id| id.number).max(),
            None => self.catalog.last_forgotten(&key),
        };
        last.map_or(0, |last| last + 1)
    }

    /// The origin of the next revision of a service.
    pub(crate) fn origin_of(&self, name: &ServiceName) -> u32 {
        let key = DocKey::service(name);
        let content = self.catalog.get(&key).map(|entry| entry.content());
        let last = content.and_then(|content| content.revisions.get(&content.current?));
        let last = last.and_then(|body| minicbor::decode::<Revision>(body).ok());
        match (content, last) {
            (Some(content), Some(last)) if content.deleted_at.is_none() || last.keep_data => last.origin,
            // Older members would drop the origin when they write the next revision.
            _ if self.all_know("volumes", Feature::Volumes).is_err() => 0,
            _ => self.unused_origin(name),
        }
    }

    /// The revisions that a deleted service could be restored or rolled back to. Their blobs are kept for a day.
    pub(crate) fn restorable(&self, name: &ServiceName) -> Vec<Rev> {
        let is_recent = |at| self.now.wall.since(at) < KEPT_FOR;
        let content = self.deleted(name).filter(|content| content.deleted_at.is_some_and(is_recent));
        let Some(Content { revisions, released, .. }) = content else { return Vec::new() };
        let read = |(id, body): (&RevisionId, &Vec<u8>)| {
            let revision = minicbor::decode::<Revision>(body).ok().filter(|_| !released.contains(id))?;
            Some(Rev { files: revision.files.clone(), ..Rev::read(*id, revision, &self.files, &self.secrets)? })
        };
        revisions.iter().filter_map(read).collect()
    }

    /// The blobs of a deleted service's restorable revisions.
    pub(crate) fn uses_of_deleted(&self, name: &ServiceName) -> Vec<Use> {
        let mut uses = Vec::new();
        for Rev { revision, .. } in self.restorable(name) {
            let of = |hash, size| Use { hash, size, author: revision.author, to_run: false, parts: Vec::new() };
            uses.extend(revision.images.iter().flat_map(|image| Use::of_image(image, revision.author, false)));
            uses.extend(revision.files.iter().map(|file| of(file.content.hash, file.content.size)));
        }
        uses
    }
}

/// The last revision that ran, or the one with this number.
fn last_alive(content: &Content, number: Option<u32>) -> Option<(RevisionId, ServiceSpec, Revision)> {
    let revisions = content.revisions.iter().rev().filter(|(id, _)| number.is_none_or(|number| id.number == number));
    let revisions = revisions.filter_map(|(id, body)| Some((*id, minicbor::decode::<Revision>(body).ok()?)));
    // `service delete --keep-data` and the removal of an app's part add a revision of their own.
    let mut alive = revisions.filter(|(_, revision)| !revision.keep_data && revision.cause != DELETE);
    alive.find_map(|(id, revision)| Some((id, crate::volumes::of_images::spec_of(&revision)?, revision)))
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use std::time::Duration;

    use super::*;
    use crate::effect::{Effect, Response};
    use crate::input::{FilesEvent, Input, Request};
    use crate::tests::Node;

    fn web() -> ServiceName {
        ServiceName::new("web").unwrap()
    }

    fn delete(node: &mut Node, keep_data: bool) {
        node.request(Request::Delete { service: web(), keep_data }).unwrap();
        node.obey();
    }

    fn restore(node: &mut Node, revision: Option<u32>) -> Answer {
        node.request(Request::Restore { service: web(), revision })
    }

    /// The working directories of what is started.
    fn started(node: &mut Node) -> Vec<String> {
        node.obey().iter().map(|plan| plan.work_dir.file_name().unwrap().to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn a_deleted_service_comes_back_with_its_data() {
        let mut node = Node::founder();
        node.engine
            .cluster
            .demand
            .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
        assert_eq!(restore(&mut node, None).unwrap_err().code, RefusalCode::NotFound);
        node.deploy("{name: web, tag: v1, args: [a]}").unwrap();
        assert_eq!(started(&mut node), ["web-0"]);
        assert_eq!(restore(&mut node, None).unwrap_err().code, RefusalCode::Conflict);
        delete(&mut node, false);
        // The binary is still kept after an hour.
        node.wait(Duration::from_secs(3600));
        assert!(node.take(|effect| matches!(effect, Effect::Sweep(..)).then_some(())).is_empty());
        assert_eq!(restore(&mut node, None), Ok(Response::Revised { revision: 2, changed: true }));
        assert_eq!(started(&mut node), ["web-0"]);
        assert_eq!(node.engine.view().services[0].current.spec.args, ["a"]);
    }

    #[test]
    fn a_new_service_of_the_same_name_starts_empty() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        node.obey();
        delete(&mut node, false);
        node.deploy("{name: web, tag: v1}").unwrap();
        assert_eq!(started(&mut node), ["web-0.2"]);
        node.request(Request::Restart { service: web() }).unwrap();
        assert_eq!(started(&mut node), ["web-0.2"], "later revisions keep their data");
        delete(&mut node, false);
        assert!(restore(&mut node, Some(7)).is_err());
        restore(&mut node, Some(1)).unwrap();
        assert_eq!(started(&mut node), ["web-0"], "each has its own");
        delete(&mut node, false);
        restore(&mut node, Some(3)).unwrap();
        assert_eq!(started(&mut node), ["web-0.2"]);
    }

    #[test]
    fn a_deploy_names_the_revision_that_has_the_volumes_of_a_deleted_service() {
        for keep_data in [false, true] {
            let mut node = Node::founder();
            node.deploy("{name: web, tag: v1, volumes: [{name: v, path: v}]}").unwrap();
            node.obey();
            assert_eq!(node.engine.cluster.deleted_data_note(&web()), None);
            delete(&mut node, keep_data);
            let note = node.engine.cluster.deleted_data_note(&web());
            assert_eq!(note.map(|note| note.contains("--revision 1`")), (!keep_data).then_some(true));
        }
    }

    #[test]
    fn data_that_is_kept_belongs_to_the_next_service() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        node.obey();
        delete(&mut node, true);
        node.deploy("{name: web, tag: v2}").unwrap();
        assert_eq!(started(&mut node), ["web-0"]);
        delete(&mut node, true);
        restore(&mut node, None).unwrap();
        assert_eq!(
            (started(&mut node), node.engine.view().services[0].current.spec.tag.as_str()),
            (vec!["web-0".to_owned()], "v2")
        );
    }

    #[test]
    fn after_a_day_the_binary_may_go() {
        let mut node = Node::founder();
        node.engine
            .cluster
            .demand
            .change_jobs(narun_ledger_core::job::BlobChanges { is_whole: true, ..Default::default() });
        node.deploy("{name: web, tag: v1}").unwrap();
        node.obey();
        delete(&mut node, false);
        node.jump(KEPT_FOR);
        node.input(Input::Files(FilesEvent::Data([].into())));
        node.wait(Duration::from_secs(3600));
        assert_eq!(node.take(|effect| matches!(effect, Effect::Sweep(..)).then_some(())).len(), 1);
    }
}
