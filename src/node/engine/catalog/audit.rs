//! The audit log. Each node reports the latest changes made through it, and all other nodes keep them. Pure.

use narun_crdt::roster::{AuditEntries, AuditEntry, Subject};

use crate::Engine;
use crate::effect::Response;
use crate::input::NewAuditEntry;
use crate::out::Out;
use crate::requests::Answer;

/// How many recent changes a node reports. A node that was offline for longer has a gap, and learns how many entries
/// are missing.
const REPORTED_MAX: usize = 32;

impl Engine {
    /// Records a change that a client made through this node.
    pub(crate) fn record_audit(&mut self, new: NewAuditEntry, out: &mut Out) -> Answer {
        let NewAuditEntry { who, from, action, subject } = new;
        let mut audit_entries = self.known.audit_entries_on(&self.me).to_vec();
        let number = audit_entries.last().map_or(1, |last| last.number + 1);
        audit_entries.push(AuditEntry { number, at: self.now.wall, who, from, action, subject });
        audit_entries.drain(..audit_entries.len().saturating_sub(REPORTED_MAX));
        self.say(Subject::audit_entries(), Some(&AuditEntries { audit_entries }), out);
        Ok(Response::Noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Request;
    use crate::tests::{exchange, two_nodes};

    #[test]
    fn every_node_hears_who_changed_what() {
        let (mut a, mut b) = two_nodes();
        for number in 0..REPORTED_MAX + 3 {
            let new = NewAuditEntry {
                who: "token ci".into(),
                from: "10.0.0.1".into(),
                action: "scale-service".into(),
                subject: format!("web-{number}"),
            };
            a.request(Request::RecordAudit(Box::new(new))).unwrap();
        }
        exchange(&mut a, &mut b);
        let view = b.engine.view();
        let audit_entries = &view.audit_entries[&a.engine.view().me.key];
        assert_eq!((audit_entries.len(), audit_entries[0].number), (REPORTED_MAX, 4));
        assert_eq!(audit_entries.last().unwrap().subject, format!("web-{}", REPORTED_MAX + 2));
    }
}
