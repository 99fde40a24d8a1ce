//! The access of a feature that writes several documents in one request. Pure.
//!
//! A component's mutations apply after it has returned. A deploy or a rollback instead reads what it has just written,
//! such as the number of a part's revision. Such a feature is a set of methods of [`Editor`], which can read the
//! [`ClusterState`] and edit the catalog, and nothing else.

use std::time::Duration;

use narun_crdt::app::PartOf;
use narun_crdt::catalog::{DocKey, Entry};
use narun_crdt::document::RevisionId;
use narun_crdt::places::Places;
use narun_crdt::revision::Revision;
use narun_gossip_core::message::UpdateId;
use narun_spec::ServiceSpec;

use crate::effect::Response;
use crate::mutation::Edit;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::{ClusterState, Engine};

/// Edits documents. Each edit is applied at once, and gossiped when it is durable.
pub(crate) struct Editor<'a> {
    engine: &'a mut Engine,
}

impl<'a> Editor<'a> {
    pub(crate) fn new(engine: &'a mut Engine) -> Self {
        Self { engine }
    }

    pub(crate) fn cluster(&self) -> &ClusterState {
        &self.engine.cluster
    }

    /// Returns false if there was nothing to delete or to complete.
    pub(crate) fn edit_document(&mut self, key: &DocKey, edit: Edit, out: &mut Out) -> bool {
        self.engine.edit_document(key, edit, out)
    }

    /// Adds a revision, whose body depends on its number, to a document.
    pub(crate) fn put_revision(
        &mut self,
        key: &DocKey,
        body: impl FnOnce(u32) -> Vec<u8>,
        out: &mut Out,
    ) -> RevisionId {
        let cluster = &mut self.engine.cluster;
        let (id, delta) = cluster.catalog.put_revision(key, cluster.actor(), body);
        self.engine.write_delta(delta, out);
        id
    }

    /// Adds a revision to a service.
    pub(crate) fn revise(&mut self, spec: &ServiceSpec, draft: Draft, out: &mut Out) -> Response {
        let app = self.cluster().next_part_of(&spec.name);
        Response::Revised { revision: self.revise_as(spec, draft, app, None, out).number, changed: true }
    }

    /// Adds a revision that records this about its app. Without `places`, it chooses the nodes of the new instances.
    pub(crate) fn revise_as(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        app: Option<PartOf>,
        places: Option<Places>,
        out: &mut Out,
    ) -> RevisionId {
        let revision = self.cluster().next_revision(spec, draft, app, places);
        self.write_revision(spec, revision, false, out).0
    }

    /// Adds a revision to a service, and responds to the request once `copies` nodes have stored it.
    pub(crate) fn revise_and_reply_when_stored(
        &mut self,
        spec: &ServiceSpec,
        draft: Draft,
        request: u64,
        (copies, within): (u32, Duration),
        out: &mut Out,
    ) {
        let revision = self.cluster().next_revision(spec, draft, self.cluster().next_part_of(&spec.name), None);
        let (id, update) = self.write_revision(spec, revision, true, out);
        let Engine { cluster, acks, .. } = self.engine;
        let (now, key) = (cluster.now.mono, DocKey::service(&spec.name));
        acks.wait(now, request, update, copies, now + within, Response::Revised { revision: id.number, changed: true });
        if let Some(epoch) = cluster.catalog.get(&key).map(Entry::epoch) {
            acks.watch(request, key, epoch);
        }
    }

    fn write_revision(
        &mut self,
        spec: &ServiceSpec,
        revision: Revision,
        acknowledge: bool,
        out: &mut Out,
    ) -> (RevisionId, UpdateId) {
        let (key, cluster) = (DocKey::service(&spec.name), &mut self.engine.cluster);
        let in_use = cluster.services.get(&spec.name).map(|it| cluster.revisions_in_use(it)).unwrap_or_default();
        let body = |number| Revision { number, ..revision }.encode();
        let (id, delta) = cluster.catalog.put_revision_beside(&key, cluster.actor(), &in_use, body);
        self.engine.document_changed(&key, out);
        // The next request of this turn must find the memory reserved.
        self.engine.settle_assignments(&spec.name);
        (id, self.engine.spread_document_and(delta, acknowledge, out))
    }
}
