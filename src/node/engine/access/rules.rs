//! Token rules, which any node can store and delete. Pure.

use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_crdt::access::TokenRule;
use narun_crdt::catalog::DocKey;

use super::oidc;
use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

/// The maximum number of rules: several for each repository of a large team.
const RULES_MAX: usize = 1_000;

/// The maximum validity of an issued token: the longest job that GitHub Actions hosts is six hours.
const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Stores a rule. Replacing a rule with a different one revokes the tokens that it has issued.
pub(crate) fn put_token_rule(cluster: &ClusterState, name: &ServiceName, rule: TokenRule, out: &mut Out) -> Answer {
    cluster.all_know("token rules", Feature::TokenRules)?;
    cluster.check_grant(&rule.grant)?;
    oidc::check_rule(&rule)?;
    if !(1..=TTL_MAX.as_secs()).contains(&rule.ttl_seconds) {
        let text = "the tokens of a rule must be valid for at least one second and at most one day";
        return Err(Refusal::invalid(text));
    }
    let known = cluster.token_rules.get(name);
    if known.is_some_and(|known| *known == TokenRule { created: known.created, ..rule.clone() }) {
        return Ok(Response::RuleStored { changed: false });
    }
    if known.is_none() && cluster.token_rules.len() >= RULES_MAX {
        return Err(Refusal::limit(format!("too many token rules: the limit is {RULES_MAX}")));
    }
    let created = known.map_or(cluster.now.wall, |it| cluster.now.wall.max(it.created.plus(Duration::from_millis(1))));
    let key = DocKey::token_rule(name);
    out.put_document(&key, TokenRule { created, ..rule }.encode());
    Ok(Response::RuleStored { changed: true })
}

pub(crate) fn delete_token_rule(cluster: &ClusterState, name: &ServiceName, out: &mut Out) -> Answer {
    let key = DocKey::token_rule(name);
    if !cluster.delete_document(&key, out) {
        return Err(Refusal::not_found(format!("there is no token rule `{name}`"))
            .hint("`narun token rule list` shows all rules"));
    }
    Ok(Response::Revoked)
}
