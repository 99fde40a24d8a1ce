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

/// Sets a secret on a node, and returns its name.
async fn set_secret(world: &mut World, node: usize, name: String) -> String {
    let (at, secret) = (Operator::at(world, node), name.clone());
    world.answer(tokio::spawn(async move { at.set_secret(&secret, BTreeSet::new()).await })).await.unwrap();
    name
}

#[test]
fn each_event_starts_one_run_after_an_outage_of_the_ledger_or_a_partition() {
    scenario_with_ledger(
        "each_event_starts_one_run_after_an_outage_of_the_ledger_or_a_partition",
        3,
        async |mut world| {
            let (world, mut secrets) = (&mut world, Vec::new());
            let at = Operator::at(world, 0);
            world.answer(tokio::spawn(async move { at.deploy_workflow("first", ON_SECRETS).await })).await.unwrap();
            world.run_for(Duration::from_secs(2)).await;
            // Any voter may lead afterwards, also one that was down during the events.
            for (round, outage_ms) in [300, 8_000, 8_000, 200_000].into_iter().enumerate() {
                let leader = leader(world).expect("there is a leader");
                let (other, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
                world.crash(leader).await;
                world.crash(other).await;
                secrets.push(set_secret(world, survivor, format!("early-{round}")).await);
                world.run_for(Duration::from_millis(outage_ms)).await;
                secrets.push(set_secret(world, survivor, format!("late-{round}")).await);
                world.start(leader).await;
                world.start(other).await;
                until_voters(world, 3).await;
                world.run_for(Duration::from_secs(20)).await;
            }
            // The node that was cut off sees the other side's event long after its run.
            let leader = leader(world).expect("there is a leader");
            let alone = (leader + 1) % 3;
            split(world, &[alone]);
            for (node, name) in [(leader, "majority"), (alone, "minority")] {
                secrets.push(set_secret(world, node, name.to_owned()).await);
            }
            world.run_for(Duration::from_secs(200)).await;
            world.fabric.heal_all();
            world.run_for(Duration::from_secs(90)).await;
            let started = runs(world, "first").await.into_iter().map(|(_, secret)| secret);
            assert_eq!(sorted(started), sorted(secrets.into_iter()));
        },
    );
}
