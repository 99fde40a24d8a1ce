//! The blobs of writes that do not become current.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{BlobHash, SecretName};
use narun_crdt::state::{KEY_AREA, StateContent};
use narun_ledger_core::command::Command;

use super::{StateRequest, Write};
use crate::input::{Input, Request};
use crate::solo_cluster::SoloCluster;
use crate::tests::Node;

pub(crate) fn content(serial: u8) -> StateContent {
    let (blob, key, lineage) = (BlobHash([serial; 32]), SecretName::internal(KEY_AREA, "key"), String::new());
    StateContent { blob, blob_size: 1, key, digest: blob, size: 1, serial: serial.into(), lineage, resources: None }
}

/// Uploads the blob and writes it. Returns whether the write is accepted.
fn write(solo: &mut SoloCluster, content: StateContent, lock: Option<&str>) -> bool {
    let id = (1 << 32) + u64::from(content.blob.0[0]);
    solo.node.input(Input::Blob(BlobEvent::Uploaded(content.blob, content.blob_size)));
    let write = Write {
        content: Some(content),
        lock: lock.map(str::to_owned),
        force: false,
        is_from_tool: false,
        written_at: None,
        by: String::new(),
    };
    let request = Request::States(Box::new(StateRequest::Write("prod".parse().unwrap(), write)));
    solo.node.input(Input::Request { id, request });
    solo.wait(Duration::from_secs(1));
    solo.answers_to(id).pop().expect("the write is answered").is_ok()
}

#[test]
fn a_write_that_leaves_no_version_leaves_no_blob() {
    let mut solo = SoloCluster::new(Node::founder());
    solo.apply(Command::Upgrade);
    solo.wait(Duration::from_secs(1));
    let (current, outdated, unlocked) = (content(5), content(4), content(6));
    let repeated = StateContent { blob: BlobHash([9; 32]), ..current.clone() };
    assert!(write(&mut solo, current.clone(), None));
    assert!(!write(&mut solo, outdated.clone(), None) && write(&mut solo, repeated.clone(), None));
    let is_held = |content: &StateContent| solo.node.engine.cluster.copies.holds(&content.blob);
    assert_eq!([&current, &outdated, &repeated].map(is_held), [true, false, false]);

    // Only the ledger refuses this write, after it was staged.
    assert!(!write(&mut solo, unlocked.clone(), Some("released")));
    assert_eq!(solo.node.engine.cluster.state_blobs().map(|(_, blob, _)| blob).collect::<Vec<_>>(), [current.blob]);
    assert!(!solo.node.engine.cluster.keeps_state_blob(&unlocked.blob));
}
