//! Replaces the account and all keys on request, and ends the use of the old ones at the CA. Pure.

use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::SecretName;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::Account;
use narun_crdt::certificate::{Record, Settings};

use super::CertificateTable;
use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

/// How long a certificate has been replaced before it is revoked: the time for its successor to reach every node.
const REVOKED_AFTER: Duration = Duration::from_secs(60);

/// The pause after the CA has failed to revoke a certificate or to close an account.
pub(super) const ENDED_AGAIN_AFTER: Duration = Duration::from_secs(600);

pub(crate) fn rotate_certificates(cluster: &ClusterState, out: &mut Out) -> Answer {
    cluster.all_know("replacing all keys of certificates", Feature::KeyRotation)?;
    let old = &cluster.certificates.settings;
    let new = Settings { rotations: old.rotations.saturating_add(1), ..old.clone() };
    out.put_document(&DocKey::acme_settings(), new.encode());
    Ok(Response::AcmeSettings(Box::new(new)))
}

impl CertificateTable {
    /// The record after a rotation that the issuer has not seen yet, if there is one.
    pub(super) fn rotated(&self, record: &Record) -> Option<Record> {
        let rotations = Some(self.settings.rotations).filter(|rotations| *rotations != record.rotations)?;
        let own = record.issued.as_ref().filter(|issued| issued.directory == self.settings.directory());
        let to_revoke = own.map(|issued| issued.chain.clone());
        Some(Record { rotations, to_revoke, is_requested: true, next_key: None, order: None, ..record.clone() })
    }

    /// Whether a certificate is about to be revoked. A host whose order fails may not get that far for a long time.
    pub(super) fn revokes_soon(&self) -> bool {
        let mut records = self.ordered().filter_map(|host| self.records.get(host));
        records.any(|it| it.failure.is_none() && (it.to_revoke.is_some() || it.rotations != self.settings.rotations))
    }

    /// The accounts from before the rotations. Their keys exist until they are closed.
    pub(super) fn former_accounts(&self) -> impl Iterator<Item = SecretName> {
        (0..self.settings.rotations).map(|rotations| Settings { rotations, ..self.settings.clone() }.account())
    }
}

impl ClusterState {
    /// The oldest account from before a rotation that is not closed yet.
    pub(super) fn former_account(&self) -> Option<Account> {
        self.certificates.former_accounts().find_map(|name| self.account(&name))
    }
}

/// The certificate to revoke, and when.
pub(super) fn revocation(record: &Record) -> Option<(&String, Wall)> {
    let (old, successor) = record.to_revoke.as_ref().zip(record.issued.as_ref())?;
    (*old != successor.chain).then(|| (old, successor.at.plus(REVOKED_AFTER)))
}
