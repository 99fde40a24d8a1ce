//! The majority is permanently lost, and a remaining voter continues.

use super::cluster::{TestCluster, claim, node, seeded};
use super::{ELECTED_WITHIN, SECOND, is_granted};
use crate::command::{CommandError, Reply};
use crate::question::Answer;

fn fence(answer: &Answer) -> u64 {
    match answer {
        Answer::Applied { reply: Reply::Granted(fence), .. } => fence.0,
        other => panic!("it was not granted: {other:?}"),
    }
}

/// Three voters, a cron job whose lease the first node holds, and a claim.
async fn three(seed: u64) -> (TestCluster, u64) {
    let mut cluster = TestCluster::new(3, seed).await;
    cluster.until_voters(3).await;
    let session = cluster.open_all().await[0];
    cluster.want(1, 0..1, |_| vec![0, 1, 2]);
    cluster.until("the lease is held", SECOND, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
    let answer = cluster.ledger(0).ask(claim(0, session, 1, 1)).await;
    (cluster, fence(&answer))
}

async fn recovered(cluster: &mut TestCluster) {
    cluster.stop(0).await;
    cluster.recover(0);
    cluster.start(0).await;
    cluster.until("it leads alone", ELECTED_WITHIN, |cluster| cluster.leader_of(&[0]) == Some(0)).await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_continues_alone_with_all_that_it_knew() {
    seeded(11, async {
        let (mut cluster, before) = three(11).await;
        cluster.crash(1).await;
        cluster.crash(2).await;
        recovered(&mut cluster).await;
        assert_eq!(cluster.status(0).voters, [node(0)]);
        let session = cluster.open(0).await;
        cluster.want(2, 0..1, |_| vec![0, 1, 2]);
        cluster.until("the lease is held", ELECTED_WITHIN, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
        let again = cluster.ledger(0).ask(claim(0, session, 1, 2)).await;
        assert!(matches!(again, Answer::Applied { reply: Reply::Refused(CommandError::Cursor(_)), .. }), "{again:?}");
        let next = cluster.ledger(0).ask(claim(0, session, 2, 3)).await;
        assert!(fence(&next) > before + (1 << 31), "{next:?} after {before}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_of_two_that_comes_back_follows_the_ledger_that_was_restarted() {
    seeded(13, async {
        let mut cluster = TestCluster::new(2, 13).await;
        cluster.until_voters(1).await;
        cluster.open(0).await;
        cluster.crash(0).await;
        // This node never voted and has no ledger data.
        cluster.stop(1).await;
        cluster.recover(1);
        cluster.start(1).await;
        cluster.until("it leads alone", ELECTED_WITHIN, |cluster| cluster.leader_of(&[1]) == Some(1)).await;
        cluster.start(0).await;
        cluster
            .until("both know of one ledger", 30 * SECOND, |cluster| {
                (0..2).all(|number| cluster.status(number).voters == [node(1)]) && cluster.status(1).learners.is_empty()
            })
            .await;
        cluster.pass(20 * SECOND).await;
        assert_eq!(cluster.status(0).voters, [node(1)], "it stays so");
        assert_ne!(cluster.status(0).leader, Some(node(0)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lost_voters_that_come_back_follow_whatever_they_did_meanwhile() {
    seeded(12, async {
        let (mut cluster, _) = three(12).await;
        // The other nodes were only unreachable, and continue without this one.
        cluster.cut_off(&[0]);
        cluster.until("the others have a leader", ELECTED_WITHIN, |cluster| cluster.leader_of(&[1, 2]).is_some()).await;
        recovered(&mut cluster).await;
        let session = cluster.open(1).await;
        cluster.want(2, 0..2, |_| vec![1, 2]);
        cluster.until("the lease is held there", ELECTED_WITHIN, |cluster| cluster.holder(1, 1) == Some(node(1))).await;
        assert!(is_granted(&cluster.ledger(1).ask(claim(1, session, 1, 9)).await));
        cluster.heal();
        cluster
            .until("all follow the one", 30 * SECOND, |cluster| {
                (0..3).all(|number| {
                    cluster.status(number).leader == Some(node(0)) && cluster.status(number).voters.len() == 3
                })
            })
            .await;
        cluster
            .until("they hold the same", 30 * SECOND, |cluster| cluster.is_same(0, 1) && cluster.is_same(0, 2))
            .await;
    })
    .await;
}
