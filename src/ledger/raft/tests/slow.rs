//! Slow links, slow disks and starved processes.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::command::SessionId;

const MILLISECOND: Duration = Duration::from_millis(1);

/// How long a slow cluster may take to adapt and to elect a leader.
const ADAPTED_WITHIN: Duration = Duration::from_secs(40);

/// Opens a session at the first attempt that succeeds.
async fn open(cluster: &TestCluster, number: usize) -> SessionId {
    let began = Instant::now();
    for boot_id in 100.. {
        let open = Question::Propose(Command::Open { node: node(number), boot_id, attempts: Vec::new() });
        match cluster.ledger(number).ask(open).await {
            Answer::Applied { reply: Reply::Opened(session), .. } => return session,
            other => assert!(began.elapsed() < ADAPTED_WITHIN, "node {number} gets no session: {other:?}"),
        }
        // A node also requests this regularly.
        cluster.ledger(number).ask(Question::Status).await;
    }
    unreachable!()
}

async fn renew(cluster: &TestCluster, number: usize, session: SessionId) -> Answer {
    cluster.ledger(number).ask(Question::Renew { session, known: 0, wall: Wall(0), offer: None }).await
}

/// Waits for a leader, and asserts that it keeps its office.
async fn lasting_leader(cluster: &mut TestCluster, among: &[usize]) -> usize {
    let took = cluster.until("a leader", ADAPTED_WITHIN, |it| it.leader_of(among).is_some()).await;
    cluster.pass(ADAPTED_WITHIN - took).await;
    let (leader, term) = (cluster.leader_of(among).expect("a leader"), cluster.status(among[0]).term);
    for _ in 0..100 {
        cluster.pass(SECOND / 2).await;
        assert_eq!((cluster.leader_of(among), cluster.status(leader).term), (Some(leader), term));
    }
    println!("a leader after {took:?}, in term {term}");
    leader
}

#[tokio::test(start_paused = true)]
async fn slow_links_keep_a_leader_and_replace_it() {
    for millis in [400, 800, 1_500] {
        seeded(millis, async {
            let mut cluster = TestCluster::new(4, millis).await;
            cluster.until_voters(3).await;
            let (voters, outside): (Vec<usize>, Vec<usize>) =
                (0..4).partition(|number| cluster.status(0).voters.contains(&node(*number)));
            cluster.set_round_trip(0..4, Duration::from_millis(millis));
            let old = lasting_leader(&mut cluster, &voters).await;
            open(&cluster, outside[0]).await;

            let others: Vec<usize> = voters.iter().copied().filter(|number| *number != old).collect();
            cluster.cut_off(&[old]);
            lasting_leader(&mut cluster, &others).await;
            open(&cluster, others[0]).await;
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn voters_that_restart_on_slow_links_elect_a_leader() {
    seeded(1, async {
        let mut cluster = TestCluster::new(3, 1).await;
        cluster.until_voters(3).await;
        cluster.set_round_trip(0..3, 1_500 * MILLISECOND);
        for number in 0..3 {
            cluster.crash(number).await;
        }
        for number in 0..3 {
            cluster.start(number).await;
        }
        lasting_leader(&mut cluster, &[0, 1, 2]).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_session_lasts_on_slow_links() {
    for millis in [400, 1_000, 1_500] {
        seeded(millis, async {
            let mut cluster = TestCluster::new(3, millis).await;
            cluster.until_voters(3).await;
            cluster.set_round_trip(0..3, Duration::from_millis(millis));
            let number = (lasting_leader(&mut cluster, &[0, 1, 2]).await + 1) % 3;
            let session = open(&cluster, number).await;
            for round in 0..20 {
                let answer = renew(&cluster, number, session).await;
                assert!(matches!(answer, Answer::Renewed(_)), "{millis} ms, renewal {round}: {answer:?}");
                tokio::time::sleep(SECOND / 4).await;
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader() {
    seeded(2, async {
        let mut cluster = TestCluster::new(3, 2).await;
        let old = cluster.until_voters(3).await;
        cluster.set_commit_time(1_200);
        cluster.crash(old).await;
        let leader = lasting_leader(&mut cluster, &[(old + 1) % 3, (old + 2) % 3]).await;
        open(&cluster, leader).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn starved_voters_commit_most_proposals() {
    seeded(3, async {
        let mut cluster = TestCluster::new(5, 3).await;
        cluster.until_voters(5).await;
        for number in 0..5 {
            let (gate, mut random) = (cluster.gate(number), StdRng::seed_from_u64(number as u64));
            tokio::spawn(async move {
                loop {
                    gate.shut();
                    tokio::time::sleep(random.random_range(300..1_500) * MILLISECOND).await;
                    gate.open();
                    tokio::time::sleep(20 * MILLISECOND).await;
                }
            });
        }
        cluster.pass(ADAPTED_WITHIN).await;
        let (term, mut applied) = (cluster.status(0).term, 0);
        for boot_id in 1..=20 {
            let open = Question::Propose(Command::Open { node: node(0), boot_id, attempts: Vec::new() });
            applied += usize::from(matches!(cluster.ledger(0).ask(open).await, Answer::Applied { .. }));
        }
        let elections = cluster.status(0).term - term;
        println!("{applied} of 20 proposals, {elections} elections");
        assert!(applied >= 15 && elections == 0, "{applied} of 20 proposals, {elections} elections");
    })
    .await;
}

/// Singletons rely on this: a successor may be elected [`ELECTION_MAX`] after the last message, by voters whose
/// timeouts are not stretched.
#[tokio::test(start_paused = true)]
async fn a_slow_leader_renews_no_session_beyond_the_shortest_lease() {
    seeded(4, async {
        let mut cluster = TestCluster::new(3, 4).await;
        cluster.until_voters(3).await;
        cluster.set_round_trip(0..3, 800 * MILLISECOND);
        let leader = lasting_leader(&mut cluster, &[0, 1, 2]).await;
        let session = open(&cluster, leader).await;
        assert!(matches!(renew(&cluster, leader, session).await, Answer::Renewed(_)));
        cluster.cut_off(&[leader]);
        cluster.pass(ELECTION_MAX).await;
        assert_eq!(cluster.status(leader).leader, Some(node(leader)), "its own lease is longer");
        let answer = renew(&cluster, leader, session).await;
        assert!(matches!(answer, Answer::NotLeader { .. }), "{answer:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn failover_is_fast_after_a_slow_period_and_beside_one_slow_voter() {
    seeded(5, async {
        let mut cluster = TestCluster::new(5, 5).await;
        cluster.until_voters(5).await;
        cluster.set_round_trip(0..5, 800 * MILLISECOND);
        let old = lasting_leader(&mut cluster, &[0, 1, 2, 3, 4]).await;
        let fast: Vec<usize> = (2..5).map(|turn| (old + turn) % 5).collect();
        cluster.set_round_trip(fast.iter().copied().chain([old]), Duration::ZERO);
        cluster.pass(60 * SECOND).await;
        cluster.cut_off(&[old]);
        cluster.until("another leads", ELECTED_WITHIN, |it| it.leader_of(&fast).is_some()).await;
    })
    .await;
}
