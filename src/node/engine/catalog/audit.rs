//! Reports this node's latest audit entries. Pure: `narun_node::audit` stores the log and fetches what is missing.

use narun_crdt::roster::{AuditEntries, AuditEntry, Subject};

use crate::Engine;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

impl Engine {
    pub(crate) fn publish_audit(&mut self, audit_entries: Vec<AuditEntry>, out: &mut Out) -> Answer {
        self.publish(Subject::audit_entries(), Some(&AuditEntries { audit_entries }), out);
        Ok(Response::Noted)
    }
}
