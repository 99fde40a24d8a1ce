//! A set of entry numbers, stored as ranges. Pure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The first and the last number of each range. Ranges neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Numbers(#[n(0)] BTreeMap<u64, u64>);

impl Numbers {
    pub fn contains(&self, number: u64) -> bool {
        self.0.range(..=number).next_back().is_some_and(|(_, last)| number <= *last)
    }

    /// The highest number, or 0.
    pub fn last(&self) -> u64 {
        self.0.values().next_back().copied().unwrap_or(0)
    }

    pub fn insert(&mut self, number: u64) {
        if self.contains(number) {
            return;
        }
        let last = number.checked_add(1).and_then(|next| self.0.remove(&next)).unwrap_or(number);
        match self.0.range_mut(..number).next_back() {
            Some((_, before)) if *before + 1 == number => *before = last,
            _ => drop(self.0.insert(number, last)),
        }
    }

    /// The parts of `range` that are not in the set, lowest first.
    pub fn missing(&self, range: RangeInclusive<u64>) -> Vec<RangeInclusive<u64>> {
        let (mut missing, mut next) = (Vec::new(), *range.start());
        for (first, last) in self.0.range(..=range.end()) {
            if *first > next {
                missing.push(next..=first - 1);
            }
            next = next.max(last.saturating_add(1));
        }
        missing.extend(Some(next..=*range.end()).filter(|rest| !rest.is_empty()));
        missing
    }

    /// The parts of this set from `first` on that `other` lacks, highest first.
    pub fn without(&self, other: &Self, first: u64) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.0.iter().rev().flat_map(move |(start, last)| other.missing(first.max(*start)..=*last).into_iter().rev())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_behave_like_sets(ours: Vec<u8>, theirs: Vec<u8>, first: u8) {
            let of = |list: &[u8]| {
                let mut numbers = Numbers::default();
                list.iter().for_each(|number| numbers.insert(u64::from(*number / 2)));
                (numbers, list.iter().map(|number| u64::from(*number / 2)).collect::<BTreeSet<u64>>())
            };
            let ((ours, our_set), (theirs, their_set), first) = (of(&ours), of(&theirs), u64::from(first / 2));
            let missing: Vec<u64> = ours.missing(first..=100).into_iter().flatten().collect();
            prop_assert_eq!(missing, (first..=100).filter(|number| !our_set.contains(number)).collect::<Vec<_>>());
            let extra: BTreeSet<u64> = ours.without(&theirs, first).flatten().collect();
            prop_assert_eq!(extra, our_set.difference(&their_set).copied().filter(|number| *number >= first).collect());
            prop_assert_eq!(ours.last(), our_set.last().copied().unwrap_or(0));
        }
    }
}
