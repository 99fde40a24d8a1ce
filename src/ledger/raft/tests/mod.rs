//! The whole ledger on several nodes in simulated time.

// The numbers are shown when the tests run with `--nocapture`.
#![allow(clippy::print_stdout)]

mod cluster;
mod recovered;
mod rolled_back;
mod slow;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::time::Wall;

use super::routes::Tried;
use super::types::{ELECTION_MAX, ELECTION_MIN};
use crate::command::{Command, CommandError, Reply};
use crate::job::Watched;
use crate::leader::SESSION_TTL;
use crate::question::{Answer, Question};
use cluster::{TestCluster, claim, cron_job, node, seeded};

const SECOND: Duration = Duration::from_secs(1);

/// Maximum time from the loss of a leader to the next leader's first response. The loss goes unnoticed for the election
/// timeout, two voters may draw the same timeout, and a leader starts its work on a tick.
const ELECTED_WITHIN: Duration = Duration::from_secs(3);

fn is_granted(answer: &Answer) -> bool {
    matches!(answer, Answer::Applied { reply: Reply::Granted(_), .. })
}

#[tokio::test(start_paused = true)]
async fn one_node_claims_alone() {
    seeded(1, async {
        let mut cluster = TestCluster::new(1, 1).await;
        cluster.until_voters(1).await;
        let session = cluster.open(0).await;
        cluster.want(1, 0..1, |_| vec![0]);
        cluster.until("the lease is held", SECOND, |cluster| cluster.holder(0, 0) == Some(node(0))).await;
        let first = cluster.ledger(0).ask(claim(0, session, 1, 1)).await;
        assert!(is_granted(&first), "{first:?}");
        let again = cluster.ledger(0).ask(claim(0, session, 1, 2)).await;
        assert!(matches!(again, Answer::Applied { reply: Reply::Refused(CommandError::Cursor(_)), .. }), "{again:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_ledger_is_founded_once() {
    seeded(1, async {
        let mut cluster = TestCluster::new(1, 1).await;
        cluster.until_voters(1).await;
        assert!(cluster.ledger(0).found().await.is_err());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn five_members_claim_from_everywhere_each_slot_once() {
    seeded(2, async {
        let mut cluster = TestCluster::new(5, 2).await;
        let took = cluster.until("five voters", 10 * SECOND, |cluster| cluster.status(0).voters.len() == 5).await;
        assert!(took < 5 * SECOND, "{took:?} until five vote");
        cluster.until_voters(5).await;
        let sessions = cluster.open_all().await;
        cluster.want(1, 0..20, |cron_job| (0..5).map(|turn| (cron_job + turn) % 5).collect());
        cluster
            .until("all leases are held", 3 * SECOND, |cluster| {
                (0..20).all(|cron_job| cluster.holder(0, cron_job) == Some(node(cron_job % 5)))
            })
            .await;
        let mut fences = BTreeSet::new();
        for second in 1..=5 {
            // All holders claim at once, each alongside a node that does not hold the lease.
            let asked = (0..20).flat_map(|cron_job| {
                let (holder, other) = (cron_job % 5, (cron_job + 1) % 5);
                [(holder, true), (other, false)].map(|(number, is_holder)| (cron_job, number, is_holder))
            });
            let asked = asked.map(|(cron_job, number, is_holder)| {
                let question = claim(cron_job, sessions[number], second, u8::try_from(number).unwrap());
                let ledger = cluster.ledger(number).clone();
                async move { (is_holder, ledger.ask(question).await) }
            });
            for (is_holder, answer) in futures::future::join_all(asked).await {
                match answer {
                    Answer::Applied { index, reply: Reply::Granted(fence) } if is_holder => {
                        assert_eq!(fence.0, index);
                        assert!(fences.insert(fence), "a fence was given out twice");
                    }
                    Answer::Applied {
                        reply: Reply::Refused(CommandError::NotHolder | CommandError::Cursor(_)),
                        ..
                    } => {
                        assert!(!is_holder, "the holder was refused");
                    }
                    other => panic!("holder {is_holder}: {other:?}"),
                }
            }
            cluster.pass(SECOND).await;
        }
        assert_eq!(fences.len(), 100);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_is_followed_by_another_and_grants_nothing() {
    seeded(3, async {
        let mut cluster = TestCluster::new(5, 3).await;
        let old = cluster.until_voters(5).await;
        let others: Vec<usize> = (0..5).filter(|number| *number != old).collect();
        let holder = others[0];
        let sessions = cluster.open_all().await;
        let (mine, theirs) = (sessions[old], sessions[holder]);
        cluster.want(1, 0..1, |_| vec![old, holder]);
        cluster
            .until("the leader holds the lease", 2 * SECOND, |cluster| cluster.holder(old, 0) == Some(node(old)))
            .await;

        cluster.cut_off(&[old]);
        // The old leader cannot commit what it accepts. A little later it accepts nothing.
        let (doubtful, refused) = (cluster.ledger(old).ask(claim(0, mine, 1, 1)), async {
            tokio::time::sleep(ELECTION_MAX + 2 * ELECTION_MIN).await;
            cluster.ledger(old).ask_within(claim(0, mine, 1, 2), SECOND).await
        });
        let (doubtful, refused) = futures::join!(doubtful, refused);
        assert_eq!(doubtful, Answer::Unknown);
        assert!(matches!(refused, Answer::NotLeader { .. } | Answer::Unknown), "{refused:?}");
        assert_ne!(cluster.status(old).leader, Some(node(old)), "nobody says that it leads without a majority");

        cluster.until("another leads", ELECTED_WITHIN, |cluster| cluster.leader_of(&others).is_some()).await;
        cluster
            .until("the lease is handed over", 2 * SESSION_TTL, |cluster| {
                cluster.holder(holder, 0) == Some(node(holder))
            })
            .await;
        let granted = cluster.ledger(holder).ask(claim(0, theirs, 1, 3)).await;
        assert!(is_granted(&granted), "{granted:?}");

        cluster.heal();
        cluster.until("all agree", 5 * SECOND, |cluster| cluster.leader_of(&[0, 1, 2, 3, 4]).is_some()).await;
        cluster
            .until("all have the same", 5 * SECOND, |cluster| (0..5).all(|number| cluster.is_same(number, holder)))
            .await;
        let late = cluster.ledger(old).ask(claim(0, mine, 1, 4)).await;
        assert!(!is_granted(&late), "a second run of the slot was granted: {late:?}");
        let Answer::History(Some(account)) = cluster.ledger(old).ask(Question::History { cron_job: cron_job(0) }).await
        else {
            panic!("no history");
        };
        assert_eq!(account.runs.len(), 1, "{account:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_hears_no_leader_says_how_old_its_history_is() {
    seeded(13, async {
        let mut cluster = TestCluster::new(3, 13).await;
        let leader = cluster.until_voters(3).await;
        let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let sessions = cluster.open_all().await;
        cluster.want(1, 0..1, |_| vec![other]);
        cluster.until("the lease is held", 4 * SECOND, |cluster| cluster.holder(other, 0) == Some(node(other))).await;
        let asked = Command::RequestRun { cron_job: cron_job(0), request: [7; 16], at: Wall(1) };
        let answer = cluster.ledger(away).ask(Question::Propose(asked)).await;
        assert!(matches!(answer, Answer::Applied { .. }), "{answer:?}");
        cluster
            .until("all have the same", 5 * SECOND, |cluster| (0..3).all(|number| cluster.is_same(number, leader)))
            .await;
        let account = async |cluster: &TestCluster, number| match cluster
            .ledger(number)
            .ask(Question::History { cron_job: cron_job(0) })
            .await
        {
            Answer::History(Some(account)) => account,
            answer => panic!("no history: {answer:?}"),
        };
        let found = account(&cluster, away).await;
        assert_eq!((found.as_of, found.asked.len(), found.holder), (None, 1, Some(node(other))));

        cluster.cut_off(&[away]);
        cluster.until("it names no leader", 5 * SECOND, |cluster| cluster.status(away).leader.is_none()).await;
        let first = account(&cluster, away).await.as_of.expect("it hears nobody");
        let granted = cluster.ledger(other).ask(claim(0, sessions[other], 1, 1)).await;
        assert!(is_granted(&granted), "{granted:?}");
        let later = account(&cluster, away).await;
        assert_eq!((later.as_of, later.runs.len()), (Some(first), 0), "it stands still");
        assert_eq!(account(&cluster, other).await.as_of, None);

        cluster.heal();
        cluster.until("all agree", 5 * SECOND, |cluster| cluster.leader_of(&[0, 1, 2]).is_some()).await;
        cluster.until("all have the same", 5 * SECOND, |cluster| cluster.is_same(away, other)).await;
        let healed = account(&cluster, away).await;
        assert_eq!((healed.as_of, healed.runs.len()), (None, 1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_is_there_within_the_election_time() {
    seeded(4, async {
        let mut slowest = Duration::ZERO;
        for seed in 0..10 {
            let mut cluster = TestCluster::new(3, 40 + seed).await;
            let old = cluster.until_voters(3).await;
            cluster.crash(old).await;
            let others: Vec<usize> = cluster.running().collect();
            slowest = slowest.max(
                cluster.until("another leads", ELECTED_WITHIN, |cluster| cluster.leader_of(&others).is_some()).await,
            );
        }
        println!("ten leaders died; another led after {slowest:?} at most");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_after_a_minute_and_not_before() {
    seeded(5, async {
        let mut cluster = TestCluster::new(4, 5).await;
        cluster.until_voters(3).await;
        let voters = cluster.status(0).voters;
        let dead = (0..4).find(|number| *number != 0 && voters.contains(&node(*number))).unwrap();
        let spare = (0..4).find(|number| !voters.contains(&node(*number))).unwrap();
        cluster.crash(dead).await;
        cluster.pass(55 * SECOND).await;
        assert!(cluster.status(spare).voters.is_empty(), "it was replaced too early");
        cluster
            .until("it is replaced", 15 * SECOND, |cluster| cluster.status(spare).voters.contains(&node(spare)))
            .await;
        let leader = cluster.until_voters(3).await;
        assert!(!cluster.status(leader).voters.contains(&node(dead)));
        // With the new voter, another one may fail.
        let next = cluster.running().find(|number| ![leader, spare].contains(number)).unwrap();
        cluster.crash(next).await;
        cluster.open(spare).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_replaced_while_it_was_away_tells_nothing_old() {
    seeded(14, async {
        let mut cluster = TestCluster::new(4, 14).await;
        cluster.until_voters(3).await;
        let voters = cluster.status(0).voters;
        let replaced = (0..4).find(|number| *number != 0 && voters.contains(&node(*number))).unwrap();
        let spare = (0..4).find(|number| !voters.contains(&node(*number))).unwrap();
        cluster.crash(replaced).await;
        cluster
            .until("it is replaced", 90 * SECOND, |cluster| cluster.status(spare).voters.contains(&node(spare)))
            .await;
        let mut sessions = BTreeMap::new();
        for number in cluster.running().collect::<Vec<_>>() {
            sessions.insert(number, cluster.open(number).await);
        }
        cluster.want(1, 0..1, |_| vec![spare]);
        cluster.until("the lease is held", 4 * SECOND, |cluster| cluster.holder(spare, 0) == Some(node(spare))).await;
        let granted = cluster.ledger(spare).ask(claim(0, sessions[&spare], 1, 1)).await;
        assert!(is_granted(&granted), "{granted:?}");

        cluster.start(replaced).await;
        cluster.pass(5 * SECOND).await;
        assert_eq!(cluster.status(replaced).leader, None, "it learns of no leader");
        let back = cluster.ledger(replaced);
        let Answer::History(Some(account)) = back.ask(Question::History { cron_job: cron_job(0) }).await else {
            panic!("no history");
        };
        assert_eq!((account.as_of, account.runs.len()), (None, 1), "{account:?}");
        let Answer::Status(status) = back.ask(Question::Status).await else { panic!("no standing") };
        assert!(status.leader.is_some() && !status.voters.contains(&node(replaced)), "{status:?}");
        // The replaced voter does not obstruct a request that goes to it first.
        let session = cluster.open(replaced).await;
        cluster.want(2, 0..1, |_| vec![replaced]);
        cluster
            .until("the lease has moved", 4 * SECOND, |cluster| cluster.holder(spare, 0) == Some(node(replaced)))
            .await;
        let granted = cluster.ledger(replaced).ask(claim(0, session, 2, 1)).await;
        assert!(is_granted(&granted), "{granted:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_leader_hands_over() {
    seeded(12, async {
        let mut cluster = TestCluster::new(4, 12).await;
        let old = cluster.until_voters(3).await;
        cluster.remove(old);
        let others: Vec<usize> = (0..4).filter(|number| *number != old).collect();
        let has_gone = |cluster: &TestCluster| {
            let leader = cluster.leader_of(&others);
            leader.is_some_and(|leader| !cluster.status(leader).voters.contains(&node(old)))
        };
        cluster.until("another leads, and the removed one does not vote", 10 * SECOND, has_gone).await;
        assert_eq!(cluster.status(others[0]).voters.len(), 3);
        cluster.open(others[0]).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_ends_the_ledger_and_says_so() {
    seeded(13, async {
        let mut cluster = TestCluster::new(1, 13).await;
        cluster.until_voters(1).await;
        let ended = cluster.fail_disk(0).await;
        assert!(ended.is_err_and(|stopped| stopped.to_string().contains("the ledger has stopped")));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn all_hosts_lose_their_power_and_nothing_that_was_granted() {
    seeded(6, async {
        let mut cluster = TestCluster::with_snapshots(3, 6, 40).await;
        cluster.until_voters(3).await;
        let sessions = cluster.open_all().await;
        cluster.pass(25 * SECOND).await;
        for round in 0..4 {
            cluster.want(1, 0..4, |_| vec![1]);
            cluster.until("the lease is held", 4 * SECOND, |cluster| cluster.holder(1, round) == Some(node(1))).await;
            // Let the new leader learn the voters' clocks.
            cluster.pass(SECOND).await;
            for number in 1..=25 {
                let answer = cluster.ledger(1).ask(claim(round, sessions[1], number, 1)).await;
                assert!(is_granted(&answer), "slot {number}: {answer:?}");
            }
            for number in 0..3 {
                if round == 1 { cluster.stop(number).await } else { cluster.crash(number).await }
            }
            cluster.pass(SECOND).await;
            for number in 0..3 {
                cluster.start(number).await;
            }
            cluster.until_voters(3).await;
            for round in 0..=round {
                let asked = cluster.ledger(2).ask(Question::History { cron_job: cron_job(round) }).await;
                let Answer::History(Some(account)) = asked else { panic!("no history: {asked:?}") };
                assert_eq!((account.cursor, account.runs.len()), (cluster::slot(25), 25), "round {round}");
            }
            // The sessions survive: every new leader gives them a full TTL.
            for (number, session) in (0..).zip(&sessions) {
                cluster.renew_from_now(number, *session);
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_lost_what_it_had_sent_gives_its_name_to_nothing_else() {
    seeded(14, async {
        for seed in 0..16 {
            let mut cluster = TestCluster::new(3, 140 + seed).await;
            let leader = cluster.until_voters(3).await;
            let (follower, away) = ((leader + 1) % 3, (leader + 2) % 3);
            cluster.crash(away).await;
            let term = cluster.status(leader).term;
            let open =
                move |boot_id| Question::Propose(Command::Open { node: node(leader), boot_id, attempts: Vec::new() });
            let ledger = cluster.ledger(leader).clone();
            let asked = tokio::spawn(seeded(seed, async move { ledger.ask(open(1)).await }));
            // Crash somewhere between the send, the follower's write and the leader's own write.
            tokio::time::sleep(Duration::from_micros(500 * (seed + 1))).await;
            asked.abort();
            cluster.crash(leader).await;
            cluster.start(leader).await;
            let both = [leader, follower];
            cluster.until("one leads", 10 * SECOND, |cluster| cluster.leader_of(&both).is_some()).await;
            assert!(cluster.status(leader).term > term, "it leads without having been elected");
            let answer = cluster.ledger(leader).ask(open(2)).await;
            assert!(matches!(answer, Answer::Applied { .. }), "{answer:?}");
            cluster.until("both hold the same", SECOND, |cluster| cluster.is_same(leader, follower)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_away_is_sent_a_snapshot() {
    seeded(7, async {
        let mut cluster = TestCluster::with_snapshots(3, 7, 64).await;
        cluster.until_voters(3).await;
        let leader = cluster.leader_of(&[0, 1, 2]).unwrap();
        let away = (leader + 1) % 3;
        cluster.cut_off(&[away]);
        for boot_id in 0..300 {
            let command = Command::Open { node: node(leader), boot_id, attempts: Vec::new() };
            let answer = cluster.ledger(leader).ask(Question::Propose(command)).await;
            assert!(matches!(answer, Answer::Applied { reply: Reply::Opened(_), .. }), "{answer:?}");
        }
        assert!(!cluster.is_same(leader, away));
        cluster.heal();
        cluster.until("it has caught up", 10 * SECOND, |cluster| cluster.is_same(leader, away)).await;
        let snapshot = cluster.snapshot(away);
        assert!(snapshot > Some(200), "it came by snapshot, not by entries: {snapshot:?}");
        cluster.crash(away).await;
        cluster.start(away).await;
        assert!(cluster.applied(away) > 200, "it is on its disk");
        cluster.until("it has caught up again", 5 * SECOND, |cluster| cluster.is_same(leader, away)).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_down_is_replaced_when_its_lease_ends_and_no_sooner() {
    for seed in 20..26 {
        seeded(seed, async {
            let mut cluster = TestCluster::new(5, seed).await;
            let old = cluster.until_voters(5).await;
            let others: Vec<usize> = (0..5).filter(|number| *number != old).collect();
            // The last entry is also the last message from the leader.
            cluster.open_all().await;
            let term = cluster.status(old).term;
            cluster.crash(old).await;
            let took = cluster.until("another leads", ELECTED_WITHIN, |it| it.leader_of(&others).is_some()).await;
            assert!(took > ELECTION_MAX - SECOND / 20, "seed {seed}: elected after {took:?}, within the lease");
            assert!(took < ELECTION_MAX + ELECTION_MIN, "seed {seed}: elected after {took:?}");
            assert_eq!(cluster.status(others[0]).term, term + 1, "seed {seed}: the vote was split");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_has_its_full_time_under_a_new_leader() {
    seeded(8, async {
        let mut cluster = TestCluster::new(3, 8).await;
        let old = cluster.until_voters(3).await;
        let (one, two) = ((old + 1) % 3, (old + 2) % 3);
        let session = cluster.open_all().await[one];
        cluster.want(1, 0..1, |_| vec![one]);
        cluster.until("the lease is held", 2 * SECOND, |cluster| cluster.holder(two, 0) == Some(node(one))).await;
        // The session is close to expiry when the leader fails.
        cluster.stop_renewing(one);
        cluster.pass(SESSION_TTL - SECOND / 2).await;
        cluster.crash(old).await;
        cluster.until("another leads", ELECTED_WITHIN, |cluster| cluster.leader_of(&[one, two]).is_some()).await;
        let is_open = |cluster: &TestCluster| cluster.session(two, session) == Some(node(one));
        assert!(is_open(&cluster));
        cluster.pass(SESSION_TTL - SECOND / 4).await;
        assert!(is_open(&cluster), "the new leader closed it before its time");
        let took = cluster.until("it is closed", SECOND, |cluster| !is_open(cluster)).await;
        println!("closed {:?} after a new leader was there", SESSION_TTL - SECOND / 4 + took);
    })
    .await;
}

/// A hash of everything that happens in a simulation of a few seconds.
async fn lived(seed: u64) -> (String, u64) {
    seeded(seed, async {
        let mut cluster = TestCluster::with_snapshots(5, seed, 64).await;
        let old = cluster.until_voters(5).await;
        cluster.open_all().await;
        cluster.want(1, 0..30, |cron_job| (0..5).map(|turn| (cron_job + turn) % 5).collect());
        cluster.pass(3 * SECOND).await;
        cluster.cut_off(&[old]);
        cluster.pass(4 * SECOND).await;
        cluster.heal();
        cluster.crash((old + 1) % 5).await;
        cluster.pass(2 * SECOND).await;
        cluster.start((old + 1) % 5).await;
        cluster.pass(2 * SECOND).await;
        cluster.trace()
    })
    .await
}

#[test]
fn one_seed_is_one_simulation() {
    let live = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(lived(seed))
    };
    let mut lives = BTreeSet::new();
    for seed in 11..15 {
        let (boot_id, messages) = live(seed);
        assert_eq!(live(seed), (boot_id.clone(), messages), "the same seed, and another life");
        assert!(lives.insert(boot_id), "another seed, and the same life");
        println!("seed {seed}: {messages} messages");
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_speaks_for_another() {
    seeded(9, async {
        let mut cluster = TestCluster::new(3, 9).await;
        cluster.until_voters(3).await;
        let session = cluster.open(1).await;
        let other = Command::Open { node: node(1), boot_id: 99, attempts: Vec::new() };
        assert_eq!(cluster.ledger(2).ask(Question::Propose(other)).await, Answer::NotAllowed);
        assert_eq!(cluster.ledger(2).ask(Question::Propose(Command::Close { session })).await, Answer::NotAllowed);
        assert_eq!(cluster.ledger(2).ask(Question::Propose(Command::Tick)).await, Answer::NotAllowed);
        let wall = narun_core::time::Wall(0);
        assert_eq!(
            cluster.ledger(2).ask(Question::Renew { session, known: 0, wall, offer: None }).await,
            Answer::NoSession
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn five_hundred_claims_share_a_few_syncs() {
    seeded(10, async {
        let mut cluster = TestCluster::new(3, 10).await;
        let leader = cluster.until_voters(3).await;
        let session = cluster.open_all().await[leader];
        cluster.want(1, 0..500, |_| vec![leader]);
        cluster
            .until("all leases are held", 5 * SECOND, |cluster| {
                (0..500).all(|cron_job| cluster.holder(leader, cron_job).is_some())
            })
            .await;
        let before = cluster.disk_operations(leader);
        let asked = (0..500).map(|cron_job| cluster.ledger(leader).ask(claim(cron_job, session, 1, 1)));
        let began = Instant::now();
        let answers = futures::future::join_all(asked).await;
        assert!(answers.iter().all(is_granted));
        let syncs = cluster.disk_operations(leader) - before;
        println!("500 claims in {:?} of simulated time, {syncs} operations of the disk", began.elapsed());
        assert!(syncs < 400, "{syncs} operations of the disk for 500 claims");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn waiting_in_vain_for_a_change_does_not_lose_the_way_to_the_leader() {
    seeded(12, async {
        let mut cluster = TestCluster::new(8, 12).await;
        cluster.until("five voters", 10 * SECOND, |cluster| cluster.status(0).voters.len() == 5).await;
        let leader = cluster.until_voters(5).await;
        let voters = cluster.status(leader).voters;
        for number in (0..8).filter(|number| *number != leader) {
            let ledger = cluster.ledger(number).clone();
            assert!(matches!(ledger.ask(Question::Status).await, Answer::Status(_)));
            assert!(matches!(ledger.ask(Question::Queues).await, Answer::Queues(_)));
            let first = || ledger.shared.routes().next(&mut Tried::default(), None, &[], Instant::now());
            let before = first();
            assert!(before.is_some_and(|node| voters.contains(&node)));
            let unchanged = Question::Await { watched: Watched::Own, since: 7 };
            assert_eq!(ledger.ask_within(unchanged, SECOND).await, Answer::Changed(7));
            assert_eq!(first(), before);
        }
    })
    .await;
}
