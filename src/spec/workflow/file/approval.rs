//! Reads the fields of an approval step. Pure.

use std::collections::BTreeSet;

use super::{Draft, Reader, text, texts};
use crate::check::joined;
use crate::tree::{self, Fields, Node};
use crate::workflow::fields::APPROVERS_MAX;
use crate::workflow::{Approval, ApprovalRule, expression};

/// The fields that only an approval step has.
pub(super) const OWN: [&str; 3] = ["approvers", "approvalsRequired", "selfApproval"];

/// The other fields that an approval step accepts.
const COMMON: [&str; 6] = ["name", "description", "approve", "needs", "if", "always"];

impl Reader {
    pub(super) fn approval(&mut self, step: &Fields, path: &str, draft: &mut Draft) -> Approval {
        let is_accepted = |name: &str| OWN.contains(&name) || COMMON.contains(&name);
        if let Some((name, _)) = step.iter().find(|(name, _)| !is_accepted(name)) {
            self.wrong(joined(path, name), "a step with `approve` only waits for approval, and runs nothing");
        }
        let rule = ApprovalRule {
            approvers: self.approvers(tree::field(step, "approvers"), &joined(path, "approvers")),
            required: match tree::field(step, "approvalsRequired") {
                Some(Node::Whole(number, _)) => u32::try_from(*number).unwrap_or(u32::MAX),
                _ => 1,
            },
            self_approval: !matches!(tree::field(step, "selfApproval"), Some(Node::Flag(false, _))),
        };
        if (1..rule.required as usize).contains(&rule.approvers.len()) {
            let message = format!("is {}, but `approvers` names only {}", rule.required, rule.approvers.len());
            self.wrong(joined(path, "approvalsRequired"), message);
        }
        if self.is_strict {
            self.note(draft, joined(path, "approve"), expression::in_text(text(step, "approve")));
        }
        let rule = Some(rule).filter(|rule| *rule != ApprovalRule::default());
        Approval { prompt: text(step, "approve").to_owned(), rule }
    }

    fn approvers(&mut self, given: Option<&Node>, path: &str) -> BTreeSet<String> {
        let Some(node) = given else { return BTreeSet::new() };
        let names = match node {
            Node::List(list) if list.iter().all(|node| node.text().is_some()) => texts(given),
            node => node.text().into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect(),
        };
        let names: BTreeSet<String> = names.iter().map(|name| name.trim().to_owned()).collect();
        if names.is_empty() || names.contains("") {
            self.wrong(path, "expected a list of names, as in `approvers: [anna, bob]`; omit it to allow all");
        } else if names.iter().any(|name| name.contains("${{")) {
            self.wrong(
                path,
                "cannot contain expressions, because the user who starts a run could choose its approvers",
            );
        } else if names.len() > APPROVERS_MAX {
            self.wrong(path, format!("has {} names; the limit is {APPROVERS_MAX}", names.len()));
        }
        names
    }

    /// For a step that is not an approval.
    pub(super) fn reject_approval_fields(&mut self, step: &Fields, path: &str) {
        for name in OWN.into_iter().filter(|name| tree::field(step, name).is_some()) {
            self.wrong(joined(path, name), "applies only to a step with `approve`");
        }
    }
}
