//! Reports this node's latest audit entries. Pure: `narun_node::audit` stores the log and fetches what is missing.

use narun_crdt::roster::{AuditEntries, AuditEntry, Subject};

use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

pub(crate) fn publish_audit(cluster: &ClusterState, audit_entries: Vec<AuditEntry>, out: &mut Out) -> Answer {
    out.publish(cluster, Subject::audit_entries(), Some(&AuditEntries { audit_entries }));
    Ok(Response::Noted)
}
