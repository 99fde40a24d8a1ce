//! Workflow files, which any node accepts and all nodes store. Pure. Workflow runs are in the ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::catalog::DocKey;
use narun_crdt::workflow_file::WorkflowFile;
use narun_ledger::workflow_run::TEXT_LEN_MAX;

use crate::Engine;
use crate::compat::Feature;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::view::WorkflowView;

/// The maximum number of workflows in a cluster.
const WORKFLOWS_MAX: usize = 1_000;

/// All workflows, by name.
pub(crate) type Workflows = BTreeMap<ServiceName, Arc<WorkflowFile>>;

impl Engine {
    /// Stores a validated workflow file.
    pub(crate) fn put_workflow(
        &mut self,
        name: &ServiceName,
        (text, is_paused): (String, Option<bool>),
        by: String,
        out: &mut Out,
    ) -> Answer {
        self.all_know("workflows", Feature::Workflows)?;
        let limit = |text: String| Err(Refusal::new(RefusalCode::Limit, text));
        if text.len() > TEXT_LEN_MAX {
            return limit(format!("the file is {} bytes long; the limit is {TEXT_LEN_MAX}", text.len()));
        }
        let known = self.workflows.get(name);
        let is_paused = is_paused.or_else(|| known.map(|known| known.is_paused)).unwrap_or_default();
        match known {
            Some(known) if known.text == text && known.is_paused == is_paused => {
                return Ok(Response::Revised { revision: known.number, changed: false });
            }
            None if self.workflows.len() >= WORKFLOWS_MAX => {
                return limit(format!("too many workflows: the limit is {WORKFLOWS_MAX}"));
            }
            _ => {}
        }
        let (key, at) = (DocKey::workflow(name), self.now.wall);
        let (id, delta) = self
            .catalog
            .put_revision(&key, self.actor(), |number| WorkflowFile { number, text, at, by, is_paused }.encode());
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(Response::Revised { revision: id.number, changed: true })
    }

    pub(crate) fn delete_workflow(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let key = DocKey::workflow(name);
        let Some(delta) = self.catalog.delete(&key, self.actor(), self.now.wall) else {
            return Ok(Response::Deleted { existed: false });
        };
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(Response::Deleted { existed: true })
    }

    /// Handles a change of a workflow's document.
    pub(crate) fn workflow_changed(&mut self, name: &ServiceName) {
        match self.catalog.get(&DocKey::workflow(name)).and_then(|entry| WorkflowFile::of(entry.content())) {
            Some(file) => drop(self.workflows.insert(name.clone(), Arc::new(file))),
            None => drop(self.workflows.remove(name)),
        }
        self.dirty.files = true;
    }

    pub(crate) fn workflow_views(&self) -> Vec<WorkflowView> {
        self.workflows.iter().map(|(name, file)| WorkflowView { name: name.clone(), file: file.clone() }).collect()
    }
}
