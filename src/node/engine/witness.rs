//! Records the keys that scoped tokens write, so that `tests/netsim/` can check them without relying on what
//! authorization has derived. Compiled only with the feature `testing`. Pure.

use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    static WRITES: RefCell<Vec<Write>> = const { RefCell::new(Vec::new()) };
}

/// A document or a row that a request has written.
#[derive(Debug)]
pub struct Write {
    /// The scope of the request's token.
    pub scope: BTreeSet<String>,
    pub key: String,
}

pub(crate) fn record(scope: &BTreeSet<String>, keys: impl Iterator<Item = String>) {
    WRITES.with_borrow_mut(|writes| writes.extend(keys.map(|key| Write { scope: scope.clone(), key })));
}

/// The writes in this thread since the last call.
pub fn take() -> Vec<Write> {
    WRITES.take()
}
