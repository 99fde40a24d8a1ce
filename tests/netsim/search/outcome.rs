//! How a script ends, and the shortest form of one that fails.

use super::known::{KNOWN, Known};
use super::script::Script;
use super::story;
use crate::seeds::SEED_VARIABLE;
use crate::trace::{Trace, Violation};
use crate::world::attempt;

/// Selects the steps of a seed, as numbers between commas.
pub(super) const STEPS_VARIABLE: &str = "NARUN_SIM_STEPS";

/// How many worlds are run to shrink one script.
const SHRINKS_MAX: usize = 60;

/// How many lines of the timeline are printed.
const LINES_MAX: usize = 80;

pub(super) struct Outcome {
    pub(super) script: Script,
    pub(super) trace: Trace,
    /// What has ended the world early. A panic counts as a violation.
    pub(super) violations: Vec<Violation>,
}

pub(super) fn run(script: Script) -> Outcome {
    let (trace, result) = attempt(script.setup.plan, |world| story::tell(&script, world));
    let mut violations = trace.violations();
    if let Some(panic) = result.err().filter(|_| violations.is_empty()) {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        violations.push(Violation { invariant: "nothing panics", what: text.unwrap_or_default().to_owned() });
    }
    Outcome { script, trace, violations }
}

impl Outcome {
    fn known_as(&self, violation: &Violation) -> Option<&'static Known> {
        KNOWN.iter().find(|known| known.matches(&self.script, violation))
    }

    pub(super) fn known(&self) -> impl Iterator<Item = &'static Known> {
        self.violations.iter().filter_map(|violation| self.known_as(violation))
    }

    /// The first violation that is not a known failure.
    pub(super) fn unknown(&self) -> Option<&Violation> {
        self.violations.iter().find(|violation| self.known_as(violation).is_none())
    }

    /// Removes steps, in ever smaller runs, as long as the same check still fails (Zeller and Hildebrandt, 2002).
    pub(super) fn shrunk(mut self) -> Self {
        let Some(invariant) = self.unknown().map(|violation| violation.invariant) else { return self };
        let (mut len, mut from) = (self.script.steps.len().div_ceil(2), 0);
        for _ in 0..SHRINKS_MAX {
            if from >= self.script.steps.len() {
                (len, from) = (len / 2, 0);
            }
            let removed: Vec<usize> = self.script.steps.iter().rev().skip(from).take(len).map(|it| it.number).collect();
            if removed.is_empty() {
                break;
            }
            let smaller = run(self.script.with(|step| !removed.contains(&step.number)));
            match smaller.unknown().is_some_and(|violation| violation.invariant == invariant) {
                true => self = smaller,
                false => from += len,
            }
        }
        self
    }

    /// The timeline, the violations, and the command that repeats them.
    pub(super) fn report(&self) -> String {
        let (seed, setup, timeline) = (self.script.seed(), &self.script.setup, self.trace.timeline());
        let lines = timeline[timeline.len().saturating_sub(LINES_MAX)..].join("\n");
        let steps: Vec<String> = self.script.steps.iter().map(|step| step.number.to_string()).collect();
        let is_whole = steps.len() == Script::of(seed).steps.len();
        let steps = if is_whole { String::new() } else { format!(" {STEPS_VARIABLE}={}", steps.join(",")) };
        let violation = self.unknown().or(self.violations.first()).map(ToString::to_string).unwrap_or_default();
        format!(
            "seed {seed}: {} of {} hosts are members, {:?}, {:?}\n{lines}\n{violation}\nto see it again:\n    \
             {SEED_VARIABLE}={seed}{steps} scripts/test.sh -O --test netsim search::tests::seeds -- --nocapture\n",
            setup.founders, setup.plan.hosts, setup.plan.mode, setup.areas,
        )
    }
}
