//! The cluster-wide audit log. Wiring.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::Json;

use narun_client::wire::access::{Audit, AuditEntry};
use narun_core::ids::RunId;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::access::matches;
use narun_engine::access::service_of_instance;
use narun_ledger::workflow_run::Origin;
use narun_node::audit::{Entry, Row};

use crate::access::recording::REFUSED;
use crate::access::rule::Rules;
use crate::server::error::{ApiError, Params};
use crate::state::{ApiState, State};

/// Default number of entries returned.
const LIMIT_DEFAULT: usize = 1_000;

/// The fewest digits that select an ID. Shorter text is more likely a name, such as `db`.
const DIGITS_MIN: usize = 6;

/// The action of a row that marks a gap. Such rows pass every filter.
const MISSING: &str = "missing";

/// How long before an event its cause may have been recorded: gossip is delayed while connections are restored.
const CAUSED_BEFORE: Duration = Duration::from_secs(60);

/// How long after an event its cause may have been recorded: the entry follows the change, and clocks differ.
const CAUSED_AFTER: Duration = Duration::from_secs(5);

/// `GET /v1/audit`: oldest first
pub(crate) async fn list(
    State(state): State<ApiState>,
    Extension(rules): Extension<Arc<Rules>>,
    Params(wanted): Params<Audit>,
) -> Result<Json<Vec<AuditEntry>>, ApiError> {
    let Audit { since_ms, limit, holder, action, name } = wanted;
    let operations = action.as_deref().map(|pattern| operations(&rules, pattern)).transpose()?;
    let is_wanted = move |entry: &Entry| {
        holder.as_ref().is_none_or(|holder| is_by(entry, holder))
            && operations.as_ref().is_none_or(|operations| operations.contains(entry.action.as_str()))
            && name.as_ref().is_none_or(|name| names(entry).any(|one| matches(name, one) || abbreviates(name, one)))
    };
    let rows = state.audit.list(Wall(since_ms.unwrap_or_default()), limit.unwrap_or(LIMIT_DEFAULT), is_wanted).await;
    Ok(Json(rows.into_iter().map(shown).collect()))
}

/// Whether a pattern matches an entry's holder, or is the ID of its token.
fn is_by(entry: &Entry, pattern: &str) -> bool {
    let token = entry.who.strip_suffix(')').and_then(|who| who.rsplit_once(" (token "));
    matches(pattern, &entry.holder) || token.is_some_and(|(_, id)| id == pattern)
}

/// Whether `digits` is the start of `word`, and `word` is the ID of a job or run.
fn abbreviates(digits: &str, word: &str) -> bool {
    digits.len() >= DIGITS_MIN && word.starts_with(digits) && word.parse::<RunId>().is_ok()
}

/// The operations that match a pattern by their own name, or by the name of their action.
fn operations(rules: &Rules, pattern: &str) -> Result<BTreeSet<&'static str>, Refusal> {
    let rules = rules.values().filter(|rule| {
        let action = rule.actions.unwrap_or_default().first();
        matches(pattern, rule.name) || action.is_some_and(|action| matches(pattern, action.word()))
    });
    let found: BTreeSet<&str> =
        rules.map(|rule| rule.name).chain(matches(pattern, REFUSED).then_some(REFUSED)).collect();
    match found.is_empty() && !matches(pattern, MISSING) {
        true => Err(Refusal::invalid(format!("unknown action `{pattern}`"))
            .hint("give a value of the column ACTION, such as `deploy`, or an action of tokens, such as `secret.*`")),
        false => Ok(found),
    }
}

/// The names and IDs in an entry's subject. An instance also stands for its service.
fn names(entry: &Entry) -> impl Iterator<Item = &str> {
    let is_instance = |word: &&str| word.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
    let words = entry.subject.split([' ', '/']);
    words.clone().chain(words.filter(is_instance).map(service_of_instance)).chain([entry.subject.as_str()])
}

/// The holders and local users who have acted on the objects whose events led to a run, at about the time of those
/// events.
pub(crate) async fn changers(state: &ApiState, origins: &[Origin]) -> BTreeSet<String> {
    let Some(first) = origins.iter().map(|origin| origin.at).min() else { return BTreeSet::new() };
    let origins = origins.to_vec();
    let is_cause = move |entry: &Entry| {
        let is_then =
            |at: Wall| at <= Wall(entry.at_ms).plus(CAUSED_BEFORE) && Wall(entry.at_ms) <= at.plus(CAUSED_AFTER);
        entry.action != REFUSED
            && origins.iter().any(|origin| is_then(origin.at) && names(entry).any(|name| name == origin.name))
    };
    let since = Wall(first.0.saturating_sub(CAUSED_BEFORE.as_millis() as u64));
    let rows = state.audit.list(since, usize::MAX, is_cause).await;
    rows.into_iter().filter_map(|row| if let Row::Entry(entry) = row { Some(entry.holder) } else { None }).collect()
}

fn shown(row: Row) -> AuditEntry {
    let (entry, missing) = match row {
        Row::Entry(entry) => (entry, None),
        Row::Gap { numbers, next: Entry { node, at_ms, .. } } => {
            let (first, number) = numbers.into_inner();
            let (action, subject) = (MISSING.to_owned(), format!("entries {first} to {number}"));
            let detail = "no reachable member has provided them".to_owned();
            (Entry { number, node, action, subject, detail, at_ms, ..Entry::default() }, Some(number - first + 1))
        }
    };
    let Entry { number, node, who, holder, from, action, subject, detail, at_ms } = entry;
    let (timestamp, from) = (Wall(at_ms).to_string(), Some(from).filter(|from| !from.is_empty()));
    AuditEntry { timestamp, node, number, who, from, action, subject, holder, detail, missing }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_accept_token_ids_short_ids_and_gaps() {
        let holder = "ci (token aaaa)".to_owned();
        let entry = Entry { who: format!("{holder} (token bbbb)"), holder, ..Entry::default() };
        assert!(is_by(&entry, "ci*") && is_by(&entry, "bbbb") && !is_by(&entry, "aaaa"));
        let id = "db".repeat(16);
        assert!(abbreviates(&id[..8], &id) && !abbreviates("db", &id) && !abbreviates("shop-w", "shop-web"));
        assert!(
            operations(&crate::server::routes::table().1, "missing").unwrap().is_empty()
                && operations(&crate::server::routes::table().1, "mising").is_err()
        );
    }
}
