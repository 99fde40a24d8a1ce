//! Events that trigger workflows.

use super::*;
use crate::operator::{Operator, in_states};

const ON_SECRETS: &str = "inputs: {what: {}}
on: {events: {types: [secret-changed], inputs: {what: '${{ event.subject }}'}}}
steps: [{run: ends 0 100}]";

/// The end of its own runs is such an event too.
const ON_RUNS: &str = "inputs: {what: {}}
on: {events: {types: [workflow-ended], inputs: {what: '${{ event.run }}'}}}
steps: [{run: ends 0 100}]";

/// The ID and the input of each run of a workflow.
async fn runs(world: &mut World, workflow: &'static str) -> Vec<(String, String)> {
    let at = Operator::at(world, world.up()[0]);
    let runs = world.answer(tokio::spawn(async move { at.workflow_runs(in_states(Some(workflow), &[])).await })).await;
    let runs = runs.expect("the ledger responds").into_iter();
    runs.map(|run| (run.new.id.to_string(), run.new.inputs["what"].clone())).collect()
}

fn sorted(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts
}

#[test]
fn each_event_starts_one_run_while_leaders_crash() {
    scenario_with_ledger("each_event_starts_one_run_while_leaders_crash", 3, async |mut world| {
        for (name, text) in [("first", ON_SECRETS), ("second", ON_RUNS)] {
            let at = Operator::at(&world, 0);
            world.answer(tokio::spawn(async move { at.deploy_workflow(name, text).await })).await.unwrap();
        }
        world.run_for(Duration::from_secs(2)).await;
        let mut secrets = Vec::new();
        // The leader is lost before an event, while it queues and starts the run, and around the end of that run.
        for delay_ms in [0, 20, 60, 120, 250, 400, 600] {
            let leader = leader(&world).expect("there is a leader");
            for step in ["before", "during"] {
                let (at, name) = (Operator::at(&world, (leader + 1) % 3), format!("{step}-{delay_ms}"));
                secrets.push(name.clone());
                world.answer(tokio::spawn(async move { at.set_secret(&name, BTreeSet::new()).await })).await.unwrap();
                if step == "before" {
                    world.run_for(Duration::from_millis(delay_ms)).await;
                    world.crash(leader).await;
                }
            }
            world.run_for(Duration::from_secs(10)).await;
            world.start(leader).await;
            until_voters(&mut world, 3).await;
        }
        world.run_for(Duration::from_secs(60)).await;
        let (first, second) = (runs(&mut world, "first").await, runs(&mut world, "second").await);
        assert_eq!(sorted(first.iter().map(|(_, secret)| secret.clone())), sorted(secrets.into_iter()));
        assert_eq!(sorted(second.into_iter().map(|(_, run)| run)), sorted(first.into_iter().map(|(id, _)| id)));
    });
}
