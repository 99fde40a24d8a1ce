//! Plans that another run has made stale.

use narun_spec::workflow::graph::Outcome;

use super::returns::outcome;
use super::*;
use crate::operator::Operator;

const WORKFLOWS: [(&str, &str); 3] = [
    (
        "infra",
        "steps:
  - {name: plan, run: ends 0 100, plan: {file: p, text: t}}
  - {name: sure, approve: Apply it?}
  - {name: apply, apply: plan, run: ends 0 100}",
    ),
    ("outer", "steps: [{uses: infra}]"),
    ("outermost", "steps: [{uses: outer}]"),
];

/// The first runs start before the ledger has a leader, so they also show that it never follows older rules.
#[test]
fn a_stale_plan_is_rejected_in_every_nesting_from_the_first_request() {
    let name = "a_stale_plan_is_rejected_in_every_nesting_from_the_first_request";
    for seed in seeds(1) {
        with_ledger(name, seed, 1, async |mut world| {
            world.assemble().await;
            for (name, text) in WORKFLOWS {
                let at = Operator::at(&world, 0);
                tokio::spawn(async move { at.deploy_workflow(name, text).await }).await.unwrap().unwrap();
            }
            let names = WORKFLOWS.map(|(name, _)| name);
            for pair in names.into_iter().rev().flat_map(|stale| names.map(|fresh| [stale, fresh])) {
                let mut ids = Vec::new();
                for name in pair {
                    let at = Operator::at(&world, 0);
                    ids.push(world.answer(tokio::spawn(async move { at.run_workflow(name).await })).await.unwrap());
                    world.run_for(Duration::from_secs(2)).await;
                }
                let mut outcomes = Vec::new();
                for id in ids.into_iter().rev() {
                    let at = Operator::at(&world, 0);
                    world.answer(tokio::spawn(async move { at.decide(id, true).await })).await;
                    outcomes.push(outcome(&mut world, id).await == Outcome::Succeeded);
                }
                assert_eq!(outcomes, [true, false], "{pair:?}");
            }
            let steps = world.stamps.all().into_iter().filter_map(|stamp| stamp.step);
            assert_eq!(steps.filter(|step| step.applies_plan).count(), 9);
        });
    }
}
