//! Finds phases in which narun had everything that it needs, whatever failed elsewhere.

use std::collections::BTreeSet;

use super::Evidence;
use crate::history::{Affected, Moment};

/// The largest set of hosts that were up throughout the interval, could reach each other, and included a majority of
/// the voters. Every other host was cut off from all of them or from none.
pub(super) fn sound_majority(evidence: &Evidence<'_>, from: Moment, until: Moment) -> Option<BTreeSet<usize>> {
    let history = evidence.history;
    let incidents: Vec<_> = history.incidents.iter().filter(|incident| incident.is_in(from, until)).collect();
    if incidents.iter().any(|incident| matches!(incident.of, Affected::MessageFaults)) {
        return None;
    }
    // The voters must be known and must not change.
    let changes = history.voters.iter().any(|(at, _)| (from.saturating_sub(1_000)..=until).contains(at));
    let voters = history.voters.iter().rev().find(|(at, _)| *at <= from).map(|(_, voters)| voters)?;
    if changes {
        return None;
    }
    let is_up =
        |host: &usize| !incidents.iter().any(|incident| matches!(&incident.of, Affected::Host(of) if of == host));
    let up: Vec<usize> = (0..evidence.hosts).filter(is_up).collect();
    let cuts: Vec<_> = incidents
        .iter()
        .filter_map(|incident| match &incident.of {
            Affected::Ways(ways) => Some(ways),
            _ => None,
        })
        .collect();
    let is_whole = |set: &BTreeSet<usize>| {
        cuts.iter().all(|ways| {
            let inside = ways.iter().any(|(a, b)| set.contains(a) && set.contains(b));
            // Each other host reaches all of them or none.
            let others = (0..evidence.hosts).filter(|host| !set.contains(host));
            let is_clean = |other: usize| {
                let cut = set.iter().flat_map(|one| [(*one, other), (other, *one)]);
                let count = cut.filter(|way| ways.contains(way)).count();
                count == 0 || count == 2 * set.len()
            };
            !inside && others.into_iter().all(is_clean)
        })
    };
    let sets = (1_u32..1 << up.len()).map(|bits| -> BTreeSet<usize> {
        up.iter().enumerate().filter(|(place, _)| bits >> place & 1 == 1).map(|(_, host)| *host).collect()
    });
    let has_majority = |set: &BTreeSet<usize>| set.intersection(voters).count() > voters.len() / 2;
    sets.filter(|set| has_majority(set) && is_whole(set)).max_by_key(BTreeSet::len)
}
