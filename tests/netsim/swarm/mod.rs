//! Swarms in simulated time, on links with limited rates and latency. `--nocapture` shows the figures.

mod links;
mod transfer;

use std::time::Duration;

use rand::RngExt;

use narun_blobs::swarm::{Fault, Outcome, STALL_MAX};

use self::links::{FAST, Tree};
use self::transfer::{Host, Transfer, Trick};
use crate::random::{millis, pick, stream};
use crate::seeds::{seeds, variable};

const SIZE: u64 = 64 << 20;

/// The seconds that one link needs to transfer the blob.
const ONE_LINK: f64 = SIZE as f64 / FAST;

/// The number of random swarms, unless `NARUN_SIM_SEEDS` overrides it.
const SEEDS: u64 = 100;

const SECOND: Duration = Duration::from_secs(1);

fn star(count: usize) -> Transfer {
    Transfer::new(Tree::star(count, Duration::from_millis(1)), count, SIZE, 1)
}

/// Runs the transfer. Asserts that all healthy hosts have the blob within `links` times [`ONE_LINK`], and that the
/// origin sends at most `copies` copies.
#[track_caller]
fn completes(transfer: &mut Transfer, links: f64, copies: f64) {
    let (took, sent) = (transfer.run() / ONE_LINK, transfer.hosts[0].sent);
    let figures = format!("{} hosts: {took:.2} times one link, {sent:.2} copies", transfer.hosts.len());
    eprintln!("{figures}");
    assert!(transfer.hosts.iter().all(|host| host.is_whole() || host.trick.is_some()), "{figures}");
    assert!(took <= links && sent <= copies, "{figures}");
}

#[test]
fn the_time_hardly_grows_with_the_number_of_hosts() {
    for (count, links) in [(2, 1.05), (3, 1.2), (8, 1.3), (16, 1.4), (100, 1.8)] {
        completes(&mut star(count), links, 1.5);
    }
}

#[test]
fn an_origin_with_a_fast_link_is_spared_all_the_same() {
    let mut transfer = star(16);
    transfer.tree.0[0].up *= 50.0;
    completes(&mut transfer, 1.4, 1.5);
}

#[test]
fn a_slow_origin_sends_one_copy() {
    let mut transfer = star(8);
    transfer.tree.0[0].up /= 10.0;
    completes(&mut transfer, 11.0, 1.1);
}

#[test]
fn slow_holders_add_up() {
    let mut transfer = star(4);
    for holder in 0..3 {
        (transfer.hosts[holder].holds, transfer.tree.0[holder].up) = (true, FAST / 3.0);
    }
    completes(&mut transfer, 1.1, 0.4);
}

#[test]
fn a_long_way_is_kept_full() {
    completes(&mut Transfer::new(Tree::star(2, Duration::from_millis(25)), 2, SIZE, 1), 1.6, 1.01);
}

#[test]
fn a_peer_that_hardly_sends_holds_up_nobody() {
    for (count, bound) in [(3, 1.8), (8, 1.6)] {
        let mut transfer = star(count);
        transfer.tree.0[1].up /= 1_000.0;
        completes(&mut transfer, bound, bound);
    }
}

#[test]
fn a_source_that_dies_lies_or_stalls_costs_little() {
    for trick in [Trick::Dies, Trick::Lies, Trick::Stalls] {
        for holds in [false, true] {
            let mut transfer = star(8);
            (transfer.hosts[1].holds, transfer.hosts[1].trick) = (holds, Some((SECOND, trick)));
            completes(&mut transfer, 1.6, 1.6);
        }
    }
}

#[test]
fn all_give_up_and_name_the_origin_if_it_is_lost_with_the_only_copy() {
    let mut transfer = star(6);
    transfer.hosts[0].trick = Some((SECOND, Trick::Stalls));
    assert!(transfer.run() < STALL_MAX.as_secs_f64() + 3.0);
    for Host { end, .. } in &transfer.hosts[1..] {
        assert!(matches!(end, Some((_, Outcome::Failed(faults))) if faults[0].1 == Fault::Stalled), "{end:?}");
    }
}

#[test]
fn a_repair_keeps_to_its_rate() {
    let mut transfer = star(3);
    (transfer.hosts[1].holds, transfer.hosts[2].rate) = (true, Some(SIZE / 8));
    let took = transfer.run();
    assert!((7.9..8.2).contains(&took) && transfer.hosts[2].received < 1.01, "{took} s");
}

#[test]
fn random_swarms_end_and_spare_their_origin() {
    let seeds = seeds(variable("NARUN_SIM_SEEDS").unwrap_or(SEEDS));
    let mut copies: Vec<f64> = seeds.into_iter().map(random_swarm).collect();
    copies.sort_by(f64::total_cmp);
    eprintln!("copies from the origin: median {:.2}, worst {:.2}", copies[copies.len() / 2], copies[copies.len() - 1]);
}

/// Returns the number of copies that the origin sent.
fn random_swarm(seed: u64) -> f64 {
    let rng = &mut stream(seed, "swarm");
    let count = rng.random_range(3..=24);
    let mut transfer = Transfer::new(Tree::random(count, rng), count, rng.random_range(SIZE / 2..=SIZE), seed);
    for host in &mut transfer.hosts[1..] {
        let is_late = rng.random_bool(0.2);
        host.begins_at = millis(rng, 0, if is_late { 2_000 } else { 150 });
        host.holds = rng.random_bool(0.03);
        let tricks = [Trick::Dies, Trick::Lies, Trick::Stalls];
        host.trick = rng.random_bool(0.15).then(|| (millis(rng, 0, 3_000), *pick(rng, &tricks)));
    }
    transfer.run();
    for host in transfer.hosts.iter().filter(|host| host.trick.is_none()) {
        assert!(host.is_whole(), "NARUN_SIM_SEED={seed}: {:?}", host.end);
        assert!(host.received < 1.2, "NARUN_SIM_SEED={seed}: a host received {:.2} copies", host.received);
    }
    let copies = transfer.hosts[0].sent;
    assert!(copies <= 3.0, "NARUN_SIM_SEED={seed}: the origin sent {copies:.2} copies to {count} hosts");
    copies
}
