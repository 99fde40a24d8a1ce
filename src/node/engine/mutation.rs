//! The changes that components request, and how the engine applies them. Pure.
//!
//! A component cannot change the [`ClusterState`](crate::ClusterState). It adds a [`Mutation`] to its output, and the
//! engine applies the mutations in order once the component has returned. A component therefore does not see its own
//! changes until it is called again.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::plan::Sweep;
use narun_core::ids::{BlobHash, InstanceId, NodeKey, RunId, ServiceName, StateName};
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_crdt::catalog::{DocDelta, DocKey, DocState};
use narun_crdt::document::RevisionId;
use narun_crdt::roster::Subject;
use narun_crdt::snapshot::Order;
use narun_ledger_core::command::LeaseKey;
use narun_spec::ServiceSpec;

use crate::Engine;
use crate::cluster::handover::OwnDepartures;
use crate::editor::Editor;
use crate::effect::Response;
use crate::input::StartWorkflow;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::workflows::start::Client;

pub(crate) enum Mutation {
    /// Edits a document, and gossips the change once it is durable.
    Document(DocKey, Edit),
    /// Replaces a record of this node. Empty content withdraws the record.
    Record(Subject, Vec<u8>),
    /// Adds a revision to a service.
    Revise(Box<(ServiceSpec, Draft)>),
    /// Responds to a request once this many nodes have stored a document as it is now.
    ReplyWhenStored {
        request: u64,
        key: DocKey,
        copies: u32,
        within: Duration,
        response: Box<Response>,
    },
    /// Sends a request to the ledger.
    Call(Box<(Call, narun_ledger_core::question::Question)>),
    /// Recomputes the candidates for the lease with this name.
    UpdateLease(ServiceName),
    ReleaseLease(LeaseKey),
    /// Claims no more slots, because this process is about to be replaced.
    StopClaiming,
    /// Reports whether the workflow run of a slot's attempt has started.
    SlotStarted(RunId, Result<(), Refusal>),
    /// Starts the run of a trigger. With a period of leadership, the outcome comes back as `TriggeredRunStarted`.
    StartTriggered(Option<u64>, Box<StartWorkflow>),
    TriggeredRunStarted(u64, Result<(), Refusal>),
    /// Enters a blob that a shell has written.
    AddBlob(Blob),
    /// Removes an uploaded blob, unless a version of this Terraform state refers to it.
    DiscardUpload(StateName, BlobHash),
    RestartInstance(InstanceId),
    /// Ignores the health checks that are in progress, because the instance is about to be frozen.
    ForgetProbes(InstanceId),
    TakeSnapshot(Box<Order>),
    SetDepartures(OwnDepartures),
    /// Removes a member that has handed everything over.
    CompleteDeparture(NodeKey),
}

pub(crate) enum Edit {
    /// Adds a revision, whose body may depend on its number. Newer revisions are dropped rather than those in use.
    Put {
        body: Box<dyn FnOnce(u32) -> Vec<u8>>,
        in_use: BTreeSet<RevisionId>,
    },
    /// Marks revisions whose blobs are discarded.
    Release(Vec<RevisionId>),
    /// Marks a revision as completed.
    Complete(RevisionId),
    CompleteCurrent,
    Delete,
}

impl Edit {
    pub(crate) fn put(body: impl FnOnce(u32) -> Vec<u8> + 'static) -> Self {
        Self::Put { body: Box::new(body), in_use: BTreeSet::new() }
    }
}

impl Engine {
    /// Applies the mutations and the dirty flags that components have left in the output.
    pub(crate) fn apply_mutations(&mut self, out: &mut Out) {
        self.dirty.append(&mut out.dirty);
        while let Some(mutation) = out.next_mutation() {
            self.apply_mutation(mutation, out);
            self.dirty.append(&mut out.dirty);
        }
        if let Some(due) = self.dirty.check_problems_by.take() {
            self.components.checkup.hurry(due);
        }
    }

    fn apply_mutation(&mut self, mutation: Mutation, out: &mut Out) {
        let now = self.cluster.now;
        match mutation {
            Mutation::Document(key, edit) => _ = self.edit_document(&key, edit, out),
            Mutation::Record(subject, content) => _ = self.publish_encoded(subject, content, out),
            Mutation::Revise(revision) => _ = Editor::new(self).revise(&revision.0, revision.1, out),
            Mutation::ReplyWhenStored { request, key, copies, within, response } => {
                let catalog = &self.cluster.catalog;
                let epoch = catalog.get(&key).map(|entry| entry.epoch()).filter(|_| copies > 1);
                let Some((epoch, whole)) = epoch.zip(catalog.since(&DocState::nothing(key.clone()))) else {
                    return out.reply(request, Ok(*response));
                };
                let update = self.spread_document_and(whole, true, out);
                self.acks.wait(now.mono, request, update, copies, now.mono + within, *response);
                self.acks.watch(request, key, epoch);
            }
            Mutation::Call(call) => self.call(call.0, call.1, out),
            Mutation::UpdateLease(name) => self.settle_leases(&name),
            Mutation::ReleaseLease(lease) => self.release(&lease, out),
            Mutation::StopClaiming => self.cluster.runs.stop_claiming(),
            Mutation::SlotStarted(attempt, outcome) => self.cluster.runs.workflow_started(now, attempt, outcome),
            Mutation::StartTriggered(period, start) => {
                self.components.starts.start_workflow(&self.cluster, Client::Trigger(period), *start, out);
            }
            Mutation::TriggeredRunStarted(period, outcome) => {
                self.components.triggers.started(&self.cluster, period, outcome, out);
            }
            Mutation::AddBlob(blob) => self.apply_blob(BlobEvent::Uploaded(blob.hash, blob.size)),
            Mutation::DiscardUpload(state, blob) => {
                if self.cluster.copies.holds(&blob) && !self.cluster.states.refers_to(&state, &blob) {
                    out.act(self.cluster.copies.sweep(blob, Sweep::Blob));
                    self.dirty.mark_blobs([blob]);
                }
            }
            Mutation::RestartInstance(instance) => {
                self.cluster.instances.restart(&instance, now.mono, out);
                self.dirty.services.insert(instance.service);
            }
            Mutation::ForgetProbes(instance) => self.cluster.instances.forget_probes(&instance),
            Mutation::TakeSnapshot(order) => self.components.snapshots.accept(&self.cluster, *order),
            Mutation::SetDepartures(departures) => {
                // They are part of this node's facts.
                self.dirty.cluster |= departures.changes_facts(&self.cluster.departures, &self.cluster.me);
                self.cluster.departures = departures;
            }
            Mutation::CompleteDeparture(node) => self.complete_departure(node, out),
        }
    }

    /// Edits a document at once. Returns false if there was nothing to delete or to complete.
    pub(crate) fn edit_document(&mut self, key: &DocKey, edit: Edit, out: &mut Out) -> bool {
        let (actor, catalog) = (self.cluster.actor(), &mut self.cluster.catalog);
        let delta = match edit {
            Edit::Put { body, in_use } => Some(catalog.put_revision_beside(key, actor, &in_use, body).1),
            Edit::Release(revisions) => Some(catalog.release(key, actor, &revisions)),
            Edit::Complete(revision) => Some(catalog.complete(key, actor, revision)),
            Edit::CompleteCurrent => {
                let current = catalog.get(key).and_then(|entry| entry.content().current);
                current.map(|revision| catalog.complete(key, actor, revision))
            }
            Edit::Delete => catalog.delete(key, actor, self.cluster.now.wall),
        };
        delta.map(|delta| self.write_delta(delta, out)).is_some()
    }

    /// Stores, applies and gossips a local change to the catalog.
    pub(crate) fn write_delta(&mut self, delta: DocDelta, out: &mut Out) {
        self.document_changed(&delta.key, out);
        self.spread_document(delta, out);
    }
}
