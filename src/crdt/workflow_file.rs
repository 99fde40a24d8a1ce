//! Workflows in the catalog. Pure.
//!
//! The document `workflow/<name>` holds revisions of the file's original text. Each workflow run has its own copy, so a
//! change affects only later runs.

use narun_core::image::Image;
use narun_core::time::Wall;
use narun_spec::timetable::Timetable;

use crate::access::Grant;
use crate::document::Content;

/// A revision of a workflow's file.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct WorkflowFile {
    /// Revision number, from 1.
    #[n(0)]
    pub number: u32,
    /// The file, as text.
    #[n(1)]
    pub text: String,
    /// When it was deployed.
    #[n(2)]
    pub at: Wall,
    /// The user who deployed it.
    #[n(3)]
    pub by: String,
    /// Whether the triggers in `on` are disabled.
    #[cbor(n(4), default)]
    pub is_paused: bool,
    /// Since when the workflow has had its schedule without a pause, if that was before this revision.
    #[n(5)]
    pub scheduled_since: Option<Wall>,
    /// The token that deployed the workflow, unless it was deployed with all rights.
    #[n(6)]
    pub deployer: Option<Deployer>,
    /// The container images that steps name, one for each name and platform.
    #[cbor(n(7), default, skip_if = "Vec::is_empty")]
    pub images: Vec<Image>,
    /// Since when the workflow has had any schedule without a pause, if that was before its schedule last changed.
    #[n(8)]
    pub resumed_at: Option<Wall>,
    /// The last timetables before the current one, oldest first, each with the time of its deploy. The ledger needs
    /// them if it had no majority when they were deployed.
    #[cbor(n(9), default, skip_if = "Vec::is_empty")]
    pub earlier: Vec<(Wall, Timetable)>,
}

/// The token that deployed a workflow. The record outlives the token.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Deployer {
    #[n(0)]
    pub token_id: String,
    #[n(1)]
    pub grant: Grant,
}

impl WorkflowFile {
    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Decodes the current revision in a document. `None` if the workflow was deleted or written by a later version.
    pub fn of(document: &Content) -> Option<Self> {
        document.deleted_at.is_none().then(|| Self::last_of(document))?
    }

    /// Decodes the current revision, or the last one of a deleted workflow.
    pub fn last_of(document: &Content) -> Option<Self> {
        minicbor::decode(document.revisions.get(&document.current?)?).ok()
    }
}
