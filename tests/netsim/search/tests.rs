//! The search itself, and the proof that it finds deliberate bugs and known failures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use super::faults::FAULTS;
use super::known::KNOWN;
use super::operations::{Kind, OPERATIONS};
use super::outcome::{Outcome, STEPS_VARIABLE, run};
use super::script::Script;
use crate::invariants::Check;
use crate::seeds::{SEED_VARIABLE, seeds as selected_seeds, variable};
use crate::trace::Counts;

/// The default number of seeds.
const SEEDS: u64 = 12;

/// From this many seeds on, every operation must have succeeded, and every check must have had something to check.
const COVERS_ALL_FROM: usize = 1_000;

/// The search stops after this many failures, because more would add little information.
const FAILURES_MAX: usize = 5;

/// How many scripts are tried for a known failure. Any change of the engine can shift the seed that finds it.
const KNOWN_SCRIPTS_MAX: usize = 100;

/// How many scripts may miss their known failure in total. More would take minutes on a busy machine.
const KNOWN_MISSES_MAX: usize = 10;

const PROGRESS_EVERY: u64 = 25;

/// Selects the seeds whose worlds have all of these areas, such as `Volumes,Apps`.
const AREAS_VARIABLE: &str = "NARUN_SIM_AREAS";

/// How many seeds are looked at for each one that has those areas.
const SKIPPED_MAX: usize = 1_000;

#[derive(Default)]
struct Totals {
    counts: Counts,
    known: BTreeMap<&'static str, Vec<u64>>,
    failed: Vec<u64>,
}

impl Totals {
    fn add(&mut self, outcome: &Outcome) {
        outcome.trace.counts().into_iter().for_each(|(name, count)| *self.counts.entry(name).or_default() += count);
        let names: BTreeSet<_> = outcome.known().map(|known| known.name).collect();
        names.into_iter().for_each(|name| self.known.entry(name).or_default().push(outcome.script.seed()));
        self.failed.extend(outcome.unknown().map(|_| outcome.script.seed()));
    }

    /// Prints the counts, and returns the names of those that are zero.
    fn print(&self) -> Vec<&'static str> {
        let groups: [(&str, Vec<&str>); 4] = [
            ("requests that succeeded", Kind::GENERATED.iter().map(|kind| kind.name()).collect()),
            ("operations that succeeded", OPERATIONS.iter().map(|operation| operation.name).collect()),
            ("faults", FAULTS.iter().map(|fault| fault.name).collect()),
            ("checks that had something to check", Check::ALL.iter().map(|check| check.text()).collect()),
        ];
        for (title, names) in &groups {
            eprintln!("{title}:");
            names.iter().for_each(|name| eprintln!("{:>10}  {name}", self.counts.get(name).unwrap_or(&0)));
        }
        eprintln!("known failures:");
        for (name, seeds) in &self.known {
            eprintln!("{:>10}  {name}, such as with the seeds {:?}", seeds.len(), &seeds[..seeds.len().min(3)]);
        }
        groups.into_iter().flat_map(|(_, names)| names).filter(|name| !self.counts.contains_key(name)).collect()
    }
}

fn has_areas(seed: u64, names: &str) -> bool {
    let areas = Script::of(seed).setup.areas.clone();
    names.split(',').all(|name| areas.iter().any(|area| format!("{area:?}") == name))
}

fn script_of(seed: u64) -> Script {
    let Ok(steps) = std::env::var(STEPS_VARIABLE) else { return Script::of(seed) };
    let steps: Vec<usize> = steps.split_terminator(',').map(|it| it.parse().expect("steps are numbers")).collect();
    Script::of(seed).with(|step| steps.contains(&step.number))
}

#[test]
fn seeds() {
    let mut seeds = selected_seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    let areas = std::env::var(AREAS_VARIABLE).ok();
    if let Some(areas) = &areas {
        seeds = (seeds[0]..)
            .take(SKIPPED_MAX * seeds.len())
            .filter(|seed| has_areas(*seed, areas))
            .take(seeds.len())
            .collect();
        assert!(!seeds.is_empty(), "no world has the areas {areas}");
    }
    let (next, totals) = (AtomicUsize::new(0), Mutex::new(Totals::default()));
    let totals_now = || totals.lock().unwrap_or_else(PoisonError::into_inner);
    let failures_max = variable("NARUN_SIM_FAILURES").map_or(FAILURES_MAX, |count| count as usize);
    // Each world has its own thread and virtual time, so parallelism does not affect the results.
    let search = || {
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            if (seed - seeds[0]).is_multiple_of(PROGRESS_EVERY) {
                eprintln!("at seed {seed}, with {} failures", totals_now().failed.len());
            }
            let outcome = run(script_of(*seed));
            totals_now().add(&outcome);
            let shrinks =
                variable("NARUN_SIM_SHRINK").is_none_or(|it| it > 0) && std::env::var_os(STEPS_VARIABLE).is_none();
            if outcome.unknown().is_some() || variable(SEED_VARIABLE).is_some() {
                eprintln!("{}", if shrinks { outcome.shrunk() } else { outcome }.report());
            }
            if totals_now().failed.len() >= failures_max {
                next.store(seeds.len(), Ordering::Relaxed);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(search))));
    let unused = if seeds.len() > 1 { totals_now().print() } else { Vec::new() };
    assert_eq!(totals_now().failed, [0; 0], "these seeds have failed");
    assert!(
        unused.is_empty() || seeds.len() < COVERS_ALL_FROM || areas.is_some(),
        "these have a count of zero: {unused:?}"
    );
}

/// A known failure that no longer occurs must leave the list.
#[test]
fn the_known_failures_still_occur() {
    let (mut gone, mut misses) = (Vec::new(), 0);
    for known in KNOWN {
        let scripts = (known.seed..).map(Script::of).filter(|script| script.has_all(known.needs));
        let finds = |(_, script): &(usize, Script)| run(script.clone()).known().any(|found| found.name == known.name);
        match scripts.take(KNOWN_SCRIPTS_MAX).enumerate().find(finds) {
            Some((missed, script)) => {
                eprintln!("seed {}, after {missed} misses: {}", script.seed(), known.name);
                misses += missed;
            }
            None => gone.push(known.name),
        }
    }
    assert_eq!(gone, [""; 0], "remove these from the list if they are fixed, or else give them new seeds");
    assert!(misses <= KNOWN_MISSES_MAX, "put the seeds that are printed above into the list");
}

#[test]
fn a_seed_replays_to_the_byte() {
    let digests = [1, 2, 1, 2].map(|seed| run(Script::of(seed)).trace.digest());
    assert_eq!(digests[..2], digests[2..]);
    assert_ne!(digests[0].0, digests[1].0);
}
