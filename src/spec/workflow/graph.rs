//! Decides which steps of a workflow run are next. Pure.
//!
//! The result depends only on the state of all steps, so it does not matter which node computes it, or how often. The
//! ledger's leader and `narun workflow run-local` use the same function.

use std::collections::{BTreeMap, BTreeSet};

use super::expression::{Expression, unwrapped};
use super::recipe::{Context, Names};

/// A step's dependencies and conditions.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Link {
    /// The indices of the steps that must finish first.
    #[n(0)]
    pub needs: Vec<u32>,
    /// The expression that must be true, or empty.
    #[n(1)]
    pub condition: String,
    /// Whether the step also runs after a failure or a cancellation.
    #[n(2)]
    pub is_always: bool,
    /// The step's matrix values, for its condition.
    #[n(3)]
    pub matrix: BTreeMap<String, String>,
    /// The shared workspace, or empty. Steps that share a workspace run one at a time.
    #[cbor(n(4), default)]
    pub workspace: String,
    /// Whether the step is inside a `uses` step whose condition must also be true ([`Context::is_off`]).
    #[cbor(n(5), default)]
    pub is_conditional: bool,
    /// The scope of the `uses` step from which the step inherits `is_always`. A failure in that scope still stops the
    /// step.
    #[n(6)]
    pub always_from: Option<u32>,
    /// Whether the step's failure cancels the other combinations of its matrix. See [`Link::cancels_others`].
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub is_fail_fast: bool,
}

impl Link {
    /// Whether this outcome of the step cancels the combinations of its matrix that have started.
    pub fn cancels_others(&self, outcome: Outcome) -> bool {
        self.is_fail_fast && matches!(outcome, Outcome::Failed | Outcome::TimedOut | Outcome::Lost)
    }

    /// Whether the condition tests the state of the step with this name.
    pub fn looks_at(&self, step: &str) -> bool {
        let is_it = |name: &&[String]| *name == ["steps", step, "state"];
        !self.condition.is_empty() && Expression::parse(&self.condition).is_ok_and(|it| it.names().iter().any(is_it))
    }

    /// Makes the condition test the state of a step, without changing its result. Does nothing if no valid expression
    /// can do that.
    pub fn look_at(&mut self, step: &str) {
        let test = format!("(steps.{step}.state || 'true')");
        let condition = match self.condition.as_str() {
            "" => test,
            own => format!("{test} && ({})", unwrapped(own)),
        };
        let changed = Self { condition, ..self.clone() };
        if !self.looks_at(step) && changed.looks_at(step) {
            *self = changed;
        }
    }
}

/// The outcome of a step or a workflow run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Outcome {
    #[n(0)]
    Succeeded,
    #[n(1)]
    Failed,
    #[n(2)]
    TimedOut,
    /// Cancelled by a user.
    #[n(3)]
    Cancelled,
    /// The step's node was lost.
    #[n(4)]
    Lost,
    /// Not run, because another step failed or the condition was false.
    #[n(5)]
    Skipped,
    /// A user rejected the approval.
    #[n(6)]
    Rejected,
}

impl Outcome {
    pub const ALL: [Self; 7] =
        [Self::Succeeded, Self::Failed, Self::TimedOut, Self::Cancelled, Self::Lost, Self::Skipped, Self::Rejected];

    /// The word in tables, expressions and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed-out",
            Self::Cancelled => "cancelled",
            Self::Lost => "lost",
            Self::Skipped => "skipped",
            Self::Rejected => "rejected",
        }
    }

    /// Whether this outcome fails the workflow run.
    pub fn is_failure(self) -> bool {
        !matches!(self, Self::Succeeded | Self::Skipped)
    }
}

/// The state of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Now {
    /// Not started.
    Waiting,
    /// Started and not finished.
    Open,
    /// Finished.
    Over(Outcome),
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    /// Steps to start.
    pub starts: Vec<u32>,
    /// Steps to skip.
    pub skips: Vec<u32>,
    /// The outcome of the workflow run, if it has finished.
    pub end: Option<Outcome>,
}

/// What the graph needs to know about a run beyond its links.
pub trait Facts {
    /// What a step can see.
    fn context(&self, step: u32) -> Context;
    /// Whether `earlier` is an approval whose state the condition of `step` does not test.
    fn is_gate(&self, step: u32, earlier: u32) -> bool;
    /// Whether a step is in the scope with this number, or in a scope inside it.
    fn is_within(&self, step: u32, scope: u32) -> bool;
}

/// Computes the next moves of a workflow run.
pub fn next(links: &[&Link], now: &[Now], is_cancelled: bool, facts: &dyn Facts) -> Moves {
    let mut now = now.to_vec();
    let mut moves = Moves::default();
    let has_failed = is_cancelled || now.iter().any(|now| matches!(now, Now::Over(outcome) if outcome.is_failure()));
    let mut waiting: Vec<usize> = (0..now.len()).filter(|step| now[*step] == Now::Waiting).collect();
    let open = links.iter().zip(&now).filter(|(link, now)| **now == Now::Open && !link.workspace.is_empty());
    let mut in_use: BTreeSet<&str> = open.map(|(link, _)| link.workspace.as_str()).collect();
    loop {
        let before = waiting.len();
        waiting.retain(|step| {
            let (link, number) = (links[*step], *step as u32);
            let is_over = |need: &u32| matches!(now.get(*need as usize), Some(Now::Over(_)));
            // After a failure, steps are skipped before their dependencies finish, so check transitively.
            let is_ready = || match has_failed {
                true => steps_before(links, number).iter().all(is_over),
                false => link.needs.iter().all(is_over),
            };
            let is_given_up = has_failed && !link.is_always;
            if !is_given_up && !is_ready() {
                return true;
            }
            let is_given_up = is_given_up || (has_failed && is_barred(links, number, &now, facts));
            if !is_given_up && is_wanted(link, number, facts) {
                if !link.workspace.is_empty() && !in_use.insert(&link.workspace) {
                    return true;
                }
                now[*step] = Now::Open;
                moves.starts.push(number);
            } else {
                now[*step] = Now::Over(Outcome::Skipped);
                moves.skips.push(number);
            }
            false
        });
        // A skipped step may have been another step's last dependency.
        if waiting.len() == before {
            break;
        }
    }
    let outcomes: Option<Vec<Outcome>> = now
        .iter()
        .map(|now| match now {
            Now::Over(outcome) => Some(*outcome),
            Now::Waiting | Now::Open => None,
        })
        .collect();
    moves.end = outcomes.map(|all| match all.iter().find(|one| one.is_failure()) {
        _ if is_cancelled => Outcome::Cancelled,
        Some(Outcome::Rejected) => Outcome::Rejected,
        Some(_) => Outcome::Failed,
        None => Outcome::Succeeded,
    });
    moves
}

/// Whether a step with `always` is skipped nevertheless, in a run that has failed or was cancelled.
fn is_barred(links: &[&Link], step: u32, now: &[Now], facts: &dyn Facts) -> bool {
    let has_passed = |other: &u32| match now[*other as usize] {
        Now::Over(Outcome::Succeeded) => true,
        Now::Over(Outcome::Skipped) => !is_wanted(links[*other as usize], *other, facts),
        _ => false,
    };
    // An approval's condition may be false only because an earlier step did not run.
    let is_settled = |approval: u32| {
        now[approval as usize] == Now::Over(Outcome::Succeeded)
            || (has_passed(&approval) && steps_before(links, approval).iter().all(has_passed))
    };
    let has_failed_in = |scope: u32| {
        let mut all = (0..).zip(now);
        all.any(|(other, now)| matches!(now, Now::Over(it) if it.is_failure()) && facts.is_within(other, scope))
    };
    steps_before(links, step).into_iter().any(|earlier| facts.is_gate(step, earlier) && !is_settled(earlier))
        || links[step as usize].always_from.is_some_and(has_failed_in)
}

/// Whether the conditions of a step and of its enclosing `uses` steps are true.
fn is_wanted(link: &Link, step: u32, facts: &dyn Facts) -> bool {
    if link.condition.is_empty() && !link.is_conditional {
        return true;
    }
    let context = facts.context(step);
    if context.is_off || link.condition.is_empty() {
        return !context.is_off;
    }
    // The condition was validated with the file.
    let condition = Expression::parse(&link.condition).unwrap_or(Expression::Text(String::new()));
    condition.is_true(&Names { context: &context, matrix: &link.matrix })
}

/// The transitive dependencies of a step, in the order in which their results enter its context. The last failure of a
/// matrix counts as its state, so the combinations that `fail-fast` has cancelled come first.
pub fn steps_seen(links: &[&Link], of: u32, outcome: impl Fn(u32) -> Option<Outcome>) -> Vec<u32> {
    let mut before = steps_before(links, of);
    before.sort_by_key(|step| !(links[*step as usize].is_fail_fast && outcome(*step) == Some(Outcome::Cancelled)));
    before
}

/// The transitive dependencies of the step `of`.
pub fn steps_before(links: &[&Link], of: u32) -> Vec<u32> {
    let mut found = vec![false; links.len()];
    let mut open: Vec<u32> = vec![of];
    while let Some(step) = open.pop() {
        for need in links.get(step as usize).into_iter().flat_map(|link| &link.needs) {
            if let Some(is_found @ false) = found.get_mut(*need as usize) {
                *is_found = true;
                open.push(*need);
            }
        }
    }
    (0..links.len() as u32).filter(|step| found[*step as usize]).collect()
}
