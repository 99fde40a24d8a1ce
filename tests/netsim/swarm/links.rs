//! A tree of links. Flows on the same link share its rate fairly, roughly as in TCP.

use std::time::Duration;

use rand::RngExt;

use crate::random::{Stream, millis, pick};

/// 200 Mbit/s, in bytes per second.
pub(super) const FAST: f64 = 25e6;

/// The link from a host or a switch towards the root.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    parent: Option<usize>,
    /// Bytes per second.
    pub(super) up: f64,
    pub(super) down: f64,
    delay: Duration,
}

/// The links of all hosts by host index, followed by the links of the switches.
#[derive(Debug)]
pub(super) struct Tree(pub(super) Vec<Link>);

/// The path from one host to another.
#[derive(Debug)]
pub(super) struct Route {
    /// Each link has two channel indices: up, then down.
    indices: Vec<usize>,
    pub(super) delay: Duration,
}

impl Tree {
    /// Identical hosts on one switch.
    pub(super) fn star(hosts: usize, delay: Duration) -> Self {
        Self(vec![Link { parent: None, up: FAST, down: FAST, delay }; hosts])
    }

    /// Hosts of different speeds behind up to five switches.
    pub(super) fn random(hosts: usize, rng: &mut Stream) -> Self {
        let count = hosts + rng.random_range(0..=5);
        let link = |number: usize| {
            let parent = Some(rng.random_range(hosts.max(number + 1)..=count)).filter(|parent| *parent < count);
            let (factors, delay_max) =
                if number < hosts { ([0.5, 1.0, 1.0, 2.0], 2) } else { ([2.0, 5.0, 5.0, 50.0], 15) };
            let rate = FAST * pick(rng, &factors);
            Link { parent, up: rate, down: rate, delay: millis(rng, 0, delay_max) }
        };
        Self((0..count).map(link).collect())
    }

    pub(super) fn route(&self, from: usize, to: usize) -> Route {
        let to_root = |host| std::iter::successors(Some(host), |at: &usize| self.0[*at].parent).collect::<Vec<_>>();
        let (up, down) = (to_root(from), to_root(to));
        let ups = up.iter().filter(|link| !down.contains(link)).map(|link| 2 * link);
        let indices: Vec<_> =
            ups.chain(down.iter().filter(|link| !up.contains(link)).map(|link| 2 * link + 1)).collect();
        Route { delay: indices.iter().map(|index| self.0[index / 2].delay).sum(), indices }
    }

    /// The max-min fair rate of each flow: the most congested channel limits its flows, and the others share the
    /// remaining capacity.
    pub(super) fn rates(&self, flows: &[&Route]) -> Vec<f64> {
        let mut left: Vec<f64> = self.0.iter().flat_map(|link| [link.up, link.down]).collect();
        let mut users = vec![Vec::new(); left.len()];
        for (flow, route) in flows.iter().enumerate() {
            route.indices.iter().for_each(|index| users[*index].push(flow));
        }
        let mut rates = vec![0.0; flows.len()];
        loop {
            let used = (0..left.len()).filter(|index| !users[*index].is_empty());
            let shares = used.map(|index| (left[index] / users[index].len() as f64, index));
            let Some((share, fullest)) = shares.min_by(|a, b| a.0.total_cmp(&b.0)) else { return rates };
            for flow in users[fullest].clone() {
                rates[flow] = share;
                for index in &flows[flow].indices {
                    left[*index] -= share;
                    users[*index].retain(|user| *user != flow);
                }
            }
        }
    }
}
