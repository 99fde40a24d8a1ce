//! Copies of logs and of the audit log, by the nodes' own rules and views. Only the transfers are modeled.

use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, NodeName};
use narun_engine::input::{Departing, Request};
use narun_node::audit::replication::{Held, Sources, gaps, serving, to_send};
use narun_node::logs::copies::rules::{Duty, Upkeep, holders};
use rand::RngExt;

use super::*;
use crate::random::{self, Stream};

/// What one host stores.
struct Stored {
    /// The nodes whose logs it has copies of.
    copies: BTreeSet<NodeKey>,
    upkeep: Upkeep,
    audit: Held,
    sources: Sources,
}

struct Model {
    hosts: Vec<Stored>,
    stream: Stream,
}

impl Model {
    /// The host of a node, if a transfer reaches it.
    fn reach(&mut self, world: &World, node: NodeKey) -> Option<usize> {
        let host = world.up().into_iter().find(|host| world.hosts[*host].key == node);
        host.filter(|_| self.stream.random_bool(0.7))
    }

    fn copy_logs(&mut self, world: &World, host: usize) {
        let (view, now) = (world.view(host), world.hosts[host].clock.read().mono);
        for holder in holders(&view, view.me.key) {
            self.reach(world, holder).map(|holder| self.hosts[holder].copies.insert(view.me.key));
        }
        for source in self.hosts[host].copies.clone() {
            match self.hosts[host].upkeep.duty(&view, source, now, Duration::ZERO) {
                Duty::Keep => {}
                Duty::Remove => _ = self.hosts[host].copies.remove(&source),
                Duty::PassOn => {
                    for holder in self.hosts[host].upkeep.recipients(&view, source) {
                        let Some(reached) = self.reach(world, holder) else { continue };
                        self.hosts[reached].copies.insert(source);
                        self.hosts[host].upkeep.mark_passed_on(source, holder);
                    }
                }
            }
        }
    }

    fn fetch_audit(&mut self, world: &World, host: usize) {
        let Stored { audit, sources, .. } = &mut self.hosts[host];
        sources.retry();
        sources.set_up(serving(&world.view(host)));
        sources.set_gaps(gaps(audit));
        while let Some(node) = self.hosts[host].sources.take_next() {
            let Some(other) = self.reach(world, node) else { continue };
            let sent = to_send(&self.hosts[other].audit, &self.hosts[host].audit);
            let Stored { audit, sources, .. } = &mut self.hosts[host];
            for (author, ranges) in sent {
                ranges.into_iter().flatten().for_each(|number| audit.entry(author).or_default().insert(number));
            }
            sources.fetched(node);
            sources.set_gaps(gaps(audit));
        }
    }

    /// Adds a burst of audit entries, of which the roster shows only the last to the nodes that run.
    fn write_audit(&mut self, world: &World, host: usize) {
        let author = world.hosts[host].key;
        let own = self.hosts[host].audit.entry(author).or_default();
        (0..5).for_each(|_| own.insert(own.last() + 1));
        let last = own.last();
        world.up().into_iter().for_each(|other| self.hosts[other].audit.entry(author).or_default().insert(last));
    }

    async fn run(&mut self, world: &mut World, seconds: u64) {
        for _ in 0..seconds {
            world.run_for(Duration::from_secs(1)).await;
            for host in world.up() {
                self.copy_logs(world, host);
                self.fetch_audit(world, host);
            }
        }
    }
}

#[test]
fn logs_and_audit_entries_outlive_their_node_and_its_first_holders() {
    scenario("logs_and_audit_entries_outlive_their_node_and_its_first_holders", 6, async |mut world| {
        until_facts(&mut world).await;
        let stored = |key| Stored {
            copies: BTreeSet::new(),
            upkeep: Upkeep::default(),
            audit: Held::new(),
            sources: Sources::new(key),
        };
        let hosts = world.hosts.iter().map(|host| stored(host.key)).collect();
        let mut model = Model { hosts, stream: random::stream(world.plan.seed, "copies") };
        let first = world.hosts[0].key;
        let lost = std::iter::once(first).chain(holders(&world.view(0), first));
        let lost: Vec<usize> = lost.filter_map(|key| world.hosts.iter().position(|host| host.key == key)).collect();
        let [absent, witness, _] = (0..6).filter(|host| !lost.contains(host)).collect::<Vec<_>>()[..] else {
            panic!("{lost:?}")
        };

        // This node misses every entry, and returns only once their authors are gone.
        world.kill(absent).await;
        for host in lost.iter().copied() {
            model.write_audit(&world, host);
            model.run(&mut world, 40).await;
            world.kill(host).await;
            model.run(&mut world, 20).await;
            let node = NodeName::new(&format!("n{host}")).unwrap();
            let removed = world.ask(witness, Request::RemoveNode { node, how: Departing::forced(true) }).await;
            assert!(matches!(removed, Some(Ok(_))), "{removed:?}");
        }
        world.start(absent).await;
        model.run(&mut world, 60).await;

        let view = world.view(witness);
        for source in lost.iter().map(|host| world.hosts[*host].key) {
            for host in world.up() {
                let (stored, is_holder) = (&model.hosts[host], holders(&view, source).contains(&world.hosts[host].key));
                assert!(!is_holder || stored.copies.contains(&source), "n{host} lacks the logs of {source}");
                assert!(
                    (1..=5).all(|number| stored.audit[&source].contains(number)),
                    "n{host} lacks entries of {source}"
                );
            }
        }
    });
}
