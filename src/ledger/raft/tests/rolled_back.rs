//! Disks that are rolled back: restored copies, and snapshots of whole machines.

use super::cluster::{Noticed, TestCluster, claim, node, seeded, slot};
use super::{ELECTED_WITHIN, SECOND, is_granted};
use crate::command::{CommandError, Reply, SessionId};
use crate::question::Answer;
use crate::raft::rollback::DiskState;

/// How long a node may take to vote again after its disk was rolled back. It requests readmission, is removed from the
/// voters, catches up and is added back.
const BACK_WITHIN: std::time::Duration = std::time::Duration::from_secs(15);

/// The first node holds the lease of a cron job and has claimed its first slot.
async fn claiming(nodes: usize, seed: u64) -> (TestCluster, SessionId) {
    let mut cluster = TestCluster::new(nodes, seed).await;
    cluster.until_voters(if nodes < 3 { 1 } else { nodes }).await;
    let session = cluster.open_all().await[0];
    // The slots that are claimed below are due.
    cluster.pass(25 * SECOND).await;
    cluster.want(1, 0..1, |_| (0..nodes).collect());
    cluster.until("the lease is held", 3 * SECOND, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
    assert!(is_granted(&cluster.ledger(0).ask(claim(0, session, 1, 1)).await));
    (cluster, session)
}

/// Claims all slots up to `last`.
async fn claim_until(cluster: &TestCluster, session: SessionId, last: u64) -> u64 {
    let mut fence = 0;
    for slot in 2..=last {
        match cluster.ledger(0).ask(claim(0, session, slot, 1)).await {
            Answer::Applied { reply: Reply::Granted(granted), .. } => fence = granted.0,
            other => panic!("slot {slot}: {other:?}"),
        }
    }
    fence
}

fn is_sound(cluster: &TestCluster, number: usize) -> bool {
    *cluster.ledger(number).disk_state().borrow() == DiskState::Sound
}

async fn votes_again(cluster: &mut TestCluster, number: usize) {
    cluster
        .until("it votes again", BACK_WITHIN, |cluster| {
            is_sound(cluster, number) && cluster.status(number).voters.len() == 3
        })
        .await;
    cluster
        .until("it has what the others have", 5 * SECOND, |cluster| (0..3).all(|other| cluster.is_same(number, other)))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_copy_of_a_voter_is_let_in_again() {
    seeded(21, async {
        let (mut cluster, session) = claiming(3, 21).await;
        let copy = cluster.copy_of(2);
        claim_until(&cluster, session, 20).await;
        cluster.rolled_back(2, copy, Noticed::Yes).await;
        votes_again(&mut cluster, 2).await;
        // It votes again, so another one may fail.
        cluster.crash(1).await;
        cluster.until("two of three lead", ELECTED_WITHIN, |cluster| cluster.leader_of(&[0, 2]).is_some()).await;
        let next = cluster.ledger(0).ask(claim(0, session, 21, 1)).await;
        assert!(is_granted(&next), "{next:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_others_know_more_than_a_disk_that_went_back_as_a_whole() {
    for number in 0..3 {
        let seed = 30 + number as u64;
        seeded(seed, async {
            let (mut cluster, session) = claiming(3, seed).await;
            let snapshot = cluster.copy_of(number);
            claim_until(&cluster, session, 20).await;
            // After a while, what a leader has reported as committed must be on its disk.
            cluster.pass(12 * SECOND).await;
            cluster.rolled_back(number, snapshot, Noticed::No).await;
            cluster
                .until("it finds out", 3 * SECOND, |cluster| {
                    !matches!(*cluster.ledger(number).disk_state().borrow(), DiskState::Unchecked)
                })
                .await;
            assert!(!is_sound(&cluster, number), "it takes an old memory for a whole one");
            votes_again(&mut cluster, number).await;
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_voter_elects_nobody_who_missed_what_it_has_forgotten() {
    seeded(22, async {
        let (mut cluster, session) = claiming(3, 22).await;
        let copy = cluster.copy_of(1);
        // From here on only two voters know the claims.
        cluster.crash(2).await;
        cluster.until("two lead", ELECTED_WITHIN, |cluster| cluster.leader_of(&[0, 1]).is_some()).await;
        claim_until(&cluster, session, 10).await;
        cluster.crash(0).await;
        cluster.rolled_back(1, copy, Noticed::Yes).await;
        cluster.start(2).await;
        cluster.pass(20 * SECOND).await;
        assert_eq!(cluster.status(2).leader, None, "the two that are left have not heard of the last claims");
        cluster.start(0).await;
        cluster.until("the one that knows leads", BACK_WITHIN, |cluster| cluster.leader_of(&[0, 1, 2]).is_some()).await;
        votes_again(&mut cluster, 1).await;
        let session = cluster.open_all().await[0];
        cluster.want(2, 0..1, |_| vec![0, 1, 2]);
        cluster.until("the lease is held", 5 * SECOND, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
        claims_in_vain(&mut cluster, session).await;
    })
    .await;
}

/// Checks that an old slot is already decided.
async fn claims_in_vain(cluster: &mut TestCluster, session: SessionId) {
    let mut answer = cluster.ledger(0).ask(claim(0, session, 2, 9)).await;
    for _ in 0..10 {
        // No slot counts as due until the voters' clocks are known.
        if !matches!(answer, Answer::Early { .. }) {
            break;
        }
        cluster.pass(SECOND).await;
        answer = cluster.ledger(0).ask(claim(0, session, 2, 9)).await;
    }
    assert!(matches!(answer, Answer::Applied { reply: Reply::Refused(CommandError::Cursor(_)), .. }), "{answer:?}");
}

/// Rolls these hosts back. Afterwards fences are greater than before, and no old slot can be claimed.
async fn continues_after(nodes: usize, restored: &[usize], seed: u64) {
    seeded(seed, async {
        let (mut cluster, session) = claiming(nodes, seed).await;
        let copies: Vec<_> = restored.iter().map(|number| (*number, cluster.copy_of(*number))).collect();
        let fence = claim_until(&cluster, session, 10).await;
        cluster.pass(12 * SECOND).await;
        for (number, copy) in copies {
            cluster.rolled_back(number, copy, Noticed::Yes).await;
        }
        let voters = if nodes < 3 { 1 } else { nodes };
        cluster
            .until("all vote again", 60 * SECOND, |cluster| {
                (0..voters).all(|number| is_sound(cluster, number) && cluster.status(number).voters.len() == voters)
            })
            .await;
        let session = cluster.open_all().await[0];
        cluster.want(2, 0..1, |_| (0..nodes).collect());
        cluster.until("the lease is held", 10 * SECOND, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
        claims_in_vain(&mut cluster, session).await;
        let account = cluster.ledger(0).machine().account(&super::cron_job(0)).unwrap();
        assert_eq!(account.gaps[0].count, 0, "what is not known is recorded as such: {account:?}");
        for _ in 0..10 {
            cluster.pass(SECOND).await;
            let next = claim(0, session, account.cursor.0 - slot(0).0 + 1, 9);
            match cluster.ledger(0).ask(next).await {
                Answer::Applied { reply: Reply::Granted(later), .. } => {
                    assert!(later.0 > fence + (1 << 31));
                    return;
                }
                // The voters' clocks are not known yet.
                Answer::Early { .. } => {}
                other => panic!("{other:?}"),
            }
        }
        panic!("{:?} is never due; {:?}", account.cursor, cluster.status(0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_continues_from_its_copy_without_repeating_a_slot() {
    continues_after(1, &[0], 23).await;
    continues_after(2, &[0], 24).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_restored_as_a_whole_continues_by_itself() {
    continues_after(3, &[0, 1, 2], 25).await;
    continues_after(3, &[1, 2], 26).await;
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_is_no_setback() {
    seeded(27, async {
        let (mut cluster, session) = claiming(3, 27).await;
        claim_until(&cluster, session, 10).await;
        for round in 0..10 {
            let hosts: Vec<usize> = if round % 3 == 0 { vec![0, 1, 2] } else { vec![round % 3] };
            for host in &hosts {
                cluster.crash(*host).await;
            }
            for host in &hosts {
                cluster.start(*host).await;
                cluster.pass(SECOND / 10).await;
            }
            cluster.until("all take part", 4 * SECOND, |cluster| (0..3).all(|number| is_sound(cluster, number))).await;
            cluster.until_voters(3).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_stays_away_is_asked_for_a_while_and_then_no_longer() {
    seeded(28, async {
        let (mut cluster, _) = claiming(3, 28).await;
        cluster.crash(1).await;
        cluster.crash(2).await;
        cluster.start(2).await;
        cluster.pass(90 * SECOND).await;
        assert!(is_sound(&cluster, 2));
        assert!(cluster.leader_of(&[0, 2]).is_some(), "two of three go on");
    })
    .await;
}
