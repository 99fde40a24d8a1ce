//! Remembers what an unfinished update replaces while its instance is stopped. Pure.
//!
//! An instance that waits, as for a rename or in a drain, has no supervisor and no report. Without this record, its
//! update would seem to replace nothing, and would not be rolled back. The record is stored, because a node that shuts
//! down drains itself first.

use std::collections::BTreeMap;

use narun_core::ids::{BlobHash, ServiceName};

use super::supervisor::Predecessor;
use crate::effect::Table;
use crate::out::Out;

const ROW_PREFIX: &str = "interrupted/";

#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct Update {
    /// The launch hash that has yet to work.
    #[n(0)]
    pub(super) target: BlobHash,
    #[n(1)]
    pub(super) ran_before: Predecessor,
}

/// The interrupted updates of this node, by service and index.
#[derive(Debug, Default)]
pub(crate) struct Interrupted(BTreeMap<ServiceName, BTreeMap<u32, Update>>);

impl Interrupted {
    /// Loads a stored row if it has this prefix. An unreadable row is skipped.
    pub(crate) fn restore(&mut self, key: &[u8], row: &[u8]) {
        let name = str::from_utf8(key).ok().and_then(|key| ServiceName::new(key.strip_prefix(ROW_PREFIX)?).ok());
        self.0.extend(name.zip(minicbor::decode(row).ok()));
    }

    pub(super) fn of(&self, name: &ServiceName) -> BTreeMap<u32, Update> {
        self.0.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn set(&mut self, name: &ServiceName, updates: BTreeMap<u32, Update>, out: &mut Out) {
        if updates == self.of(name) {
            return;
        }
        let key = format!("{ROW_PREFIX}{name}").into_bytes();
        if updates.is_empty() {
            self.0.remove(name);
            out.remove(Table::Meta, &key);
        } else {
            out.put(Table::Meta, &key, minicbor::to_vec(&updates).expect("encoding into memory cannot fail"));
            self.0.insert(name.clone(), updates);
        }
    }
}
