//! Token rules, which any node can store and delete. Pure.

use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::TokenRule;
use narun_crdt::catalog::DocKey;

use super::oidc;
use crate::Engine;
use crate::compat::Feature;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

/// The maximum number of rules: several for each repository of a large team.
const RULES_MAX: usize = 1_000;

/// The maximum validity of an issued token: the longest job that GitHub Actions hosts is six hours.
const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

impl Engine {
    /// Stores a rule. Replacing a rule with a different one revokes the tokens that it has issued.
    pub(crate) fn put_token_rule(&mut self, name: &ServiceName, rule: TokenRule, out: &mut Out) -> Answer {
        self.cluster.all_know("token rules", Feature::TokenRules)?;
        self.cluster.check_grant(&rule.grant)?;
        oidc::check_rule(&rule)?;
        if !(1..=TTL_MAX.as_secs()).contains(&rule.ttl_seconds) {
            let text = "the tokens of a rule must be valid for at least one second and at most one day";
            return Err(Refusal::new(RefusalCode::Invalid, text));
        }
        let known = self.cluster.token_rules.get(name);
        if known.is_some_and(|known| *known == TokenRule { created: known.created, ..rule.clone() }) {
            return Ok(Response::RuleStored { changed: false });
        }
        if known.is_none() && self.cluster.token_rules.len() >= RULES_MAX {
            return Err(Refusal::new(RefusalCode::Limit, format!("too many token rules: the limit is {RULES_MAX}")));
        }
        let created = known
            .map_or(self.cluster.now.wall, |it| self.cluster.now.wall.max(it.created.plus(Duration::from_millis(1))));
        let key = DocKey::token_rule(name);
        let (_, delta) =
            self.cluster.catalog.put_revision(&key, self.cluster.actor(), |_| TokenRule { created, ..rule }.encode());
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(Response::RuleStored { changed: true })
    }

    pub(crate) fn delete_token_rule(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let key = DocKey::token_rule(name);
        let Some(delta) = self.cluster.catalog.delete(&key, self.cluster.actor(), self.cluster.now.wall) else {
            return Err(Refusal::new(RefusalCode::NotFound, format!("there is no token rule `{name}`"))
                .hint("`narun token rule list` shows all rules"));
        };
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(Response::Revoked)
    }

    /// Handles a change of a rule's document.
    pub(crate) fn token_rule_changed(&mut self, name: &ServiceName) {
        match self.cluster.catalog.get(&DocKey::token_rule(name)).and_then(|entry| TokenRule::of(entry.content())) {
            Some(rule) => drop(self.cluster.token_rules.insert(name.clone(), rule)),
            None => drop(self.cluster.token_rules.remove(name)),
        }
        self.dirty.tickets = true;
    }
}
