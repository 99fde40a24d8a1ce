//! The flags that say what a turn has to recompute. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, SecretName, ServiceName};
use narun_core::time::Mono;
use narun_crdt::roster::HashPart;

/// What changed since the last settle.
#[derive(Debug, Default)]
pub(crate) struct Dirty {
    /// These services, or any node's reports on them.
    pub(crate) services: BTreeSet<ServiceName>,
    /// The view's rows for these services.
    pub(crate) rows: BTreeSet<ServiceName>,
    /// The members or their facts.
    pub(crate) cluster: bool,
    /// Which blobs are referenced, or which nodes hold them.
    pub(crate) copies: bool,
    /// Like `copies`, but only for these blobs and those that are being fetched or run.
    pub(crate) blobs: Option<BTreeSet<BlobHash>>,
    /// The view of the members.
    pub(crate) nodes: bool,
    /// The view of the instances.
    pub(crate) instances: bool,
    /// Which node holds which blob.
    pub(crate) holders: BTreeSet<HashPart>,
    /// The view of shared files.
    pub(crate) files: bool,
    /// Which nodes must be able to decrypt which secret.
    pub(crate) secrets: bool,
    /// Which nodes must be able to decrypt these secrets.
    pub(crate) secret_readers: BTreeSet<SecretName>,
    /// The view's rows for these secrets.
    pub(crate) secret_rows: BTreeSet<SecretName>,
    /// The view of tickets and tokens.
    pub(crate) tickets: bool,
    /// The audit log.
    pub(crate) audit_entries: bool,
    /// Whether this node needs a proxy, and the proxy's table and keys.
    pub(crate) traffic: bool,
    /// Only the problem list.
    pub(crate) problems: bool,
    /// The whole view.
    pub(crate) view: bool,
    /// When the search for problems must run at the latest.
    pub(crate) check_problems_by: Option<Mono>,
}

impl Dirty {
    pub(crate) fn mark_blobs(&mut self, blobs: impl IntoIterator<Item = BlobHash>) {
        self.blobs.get_or_insert_default().extend(blobs);
    }

    pub(crate) fn has_blobs(&self) -> bool {
        self.copies || self.blobs.is_some()
    }

    /// Whether services or their blobs must be settled.
    pub(crate) fn has_services(&self) -> bool {
        !self.services.is_empty() || self.has_blobs()
    }

    pub(crate) fn check_problems_by(&mut self, due: Mono) {
        self.check_problems_by = Some(self.check_problems_by.map_or(due, |known| known.min(due)));
    }

    /// Moves the flags of `other` into these.
    pub(crate) fn append(&mut self, other: &mut Self) {
        let Self {
            services,
            rows,
            cluster,
            copies,
            blobs,
            nodes,
            instances,
            holders,
            files,
            secrets,
            secret_readers,
            secret_rows,
            tickets,
            audit_entries,
            traffic,
            problems,
            view,
            check_problems_by,
        } = std::mem::take(other);
        merge(&mut self.services, services);
        merge(&mut self.rows, rows);
        self.cluster |= cluster;
        self.copies |= copies;
        self.nodes |= nodes;
        self.instances |= instances;
        merge(&mut self.holders, holders);
        self.files |= files;
        self.secrets |= secrets;
        merge(&mut self.secret_readers, secret_readers);
        merge(&mut self.secret_rows, secret_rows);
        self.tickets |= tickets;
        self.audit_entries |= audit_entries;
        self.traffic |= traffic;
        self.problems |= problems;
        self.view |= view;
        blobs.into_iter().for_each(|blobs| self.mark_blobs(blobs));
        check_problems_by.into_iter().for_each(|due| self.check_problems_by(due));
    }
}

/// Takes time in proportion to `more`, unlike [`BTreeSet::append`].
fn merge<T: Ord>(set: &mut BTreeSet<T>, more: BTreeSet<T>) {
    if set.is_empty() { *set = more } else { set.extend(more) }
}
