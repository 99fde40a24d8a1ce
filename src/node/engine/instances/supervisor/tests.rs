//! Tests of an instance's state transitions.

use proptest::prelude::*;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use narun_core::plan::Memory;

use super::*;

fn target(n: u8) -> Target {
    Target { launch_hash: BlobHash([n; 32]), revision: u32::from(n) }
}

fn desired(n: u8) -> Desired {
    Desired {
        target: target(n),
        executable: true,
        may_replace: true,
        restart: Restart::Always,
        restarts_max: None,
        health: None,
        is_startup_check: false,
        is_patient: false,
        spares_unhealthy: false,
        slow_after: None,
        watchdog_seconds: 0,
        ready_after: READY_AFTER,
        proven_after: READY_AFTER,
        up_within: None,
    }
}

fn at(mono: Mono) -> Now {
    Now { mono, wall: Wall(1_000_000 + mono.0) }
}

fn exit(code: i32) -> Ended {
    Ended { code: Some(code), signal: None, at: Wall(0), ..Ended::default() }
}

/// Records the launch of a program that will be found alive.
fn launch(one: &mut Supervisor, now: Mono, pid: u32) {
    one.launched(now, pid, Wall(0), Enforced::default());
    one.found_alive();
}

fn running(n: u8, rng: &mut ChaCha8Rng) -> Supervisor {
    let mut one = Supervisor::new(target(n));
    assert!(matches!(one.settle(at(Mono(0)), Some(&desired(n)), rng), Some(Act::Launch(_))));
    launch(&mut one, Mono(0), 100);
    one
}

#[test]
fn it_waits_for_its_binary_then_starts_and_becomes_ready() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = Supervisor::new(target(1));
    let without = Desired { executable: false, ..desired(1) };
    assert_eq!(one.settle(at(Mono(0)), Some(&without), &mut rng), None);
    assert_eq!(one.report(0).state(), State::Fetching);
    assert!(matches!(one.settle(at(Mono(5)), Some(&desired(1)), &mut rng), Some(Act::Launch(_))));
    one.launched(Mono(10), 100, Wall(0), Enforced::default());
    assert!(!one.report(0).ready);
    assert_eq!(one.next_deadline(), Some(Mono(10) + READY_AFTER));
    assert_eq!(one.settle(at(Mono(10) + READY_AFTER), Some(&desired(1)), &mut rng), None);
    assert_eq!(one.ask_if_alive(Mono(10) + READY_AFTER), one.run().zip(Some(100)));
    assert_eq!((one.report(0).ready, one.next_deadline(), one.ask_if_alive(Mono(5_000))), (false, None, None));
    one.found_alive();
    assert_eq!(one.settle(at(Mono(5_000)), Some(&desired(1)), &mut rng), None);
    assert!(one.report(0).ready);
}

#[test]
fn stopping_asks_first_and_kills_after_the_grace_once() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    let run = one.run().unwrap();
    assert_eq!(one.settle(at(Mono(100)), None, &mut rng), Some(Act::Signal(run, 15, None)));
    assert_eq!(one.settle(at(Mono(200)), None, &mut rng), None);
    let late = Mono(100) + Duration::from_secs(10);
    assert_eq!(one.settle(at(late), None, &mut rng), Some(Act::Kill(run)));
    assert_eq!(one.settle(at(late), None, &mut rng), None);
    one.exited(late, exit(0));
    assert!(one.is_idle());
}

#[test]
fn another_revision_of_equal_launch_keeps_the_process() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    let scaled = Desired { target: Target { revision: 9, ..target(1) }, ..desired(1) };
    assert_eq!(one.settle(at(Mono(1)), Some(&scaled), &mut rng), None);
    assert_eq!(one.report(0).revision, 9);
}

#[test]
fn an_outdated_process_is_replaced_only_when_it_may_be() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    let not_yet = Desired { may_replace: false, ..desired(2) };
    assert_eq!(one.settle(at(Mono(1)), Some(&not_yet), &mut rng), None);
    assert!(matches!(one.settle(at(Mono(2)), Some(&desired(2)), &mut rng), Some(Act::Signal(..))));
    one.exited(Mono(3), exit(0));
    assert!(matches!(one.settle(at(Mono(3)), Some(&desired(2)), &mut rng), Some(Act::Launch(_))));
    assert_eq!(one.report(0).restarts, 0, "a replacement is not a restart");
}

/// Starts the instance and makes it exit with `code`, `times` times. Returns the time of the last exit.
fn fails(one: &mut Supervisor, rng: &mut ChaCha8Rng, times: u32, code: i32) -> Mono {
    let mut now = Mono(1);
    for _ in 0..times {
        now = one.next_deadline().unwrap_or(now).max(now);
        if one.is_idle() {
            assert!(matches!(one.settle(at(now), Some(&desired(1)), rng), Some(Act::Launch(_))));
            launch(one, now, 100);
        }
        one.exited(now, exit(code));
        assert_eq!(one.settle(at(now), Some(&desired(1)), rng), None);
    }
    now
}

#[test]
fn what_fails_again_and_again_is_shown_as_a_crash_loop_and_never_given_up() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    fails(&mut one, &mut rng, 5, 1);
    assert_eq!(one.report(0).state(), State::Backoff);
    let mut last = fails(&mut one, &mut rng, 1, 1);
    let report = one.report(0);
    assert_eq!((report.state(), report.restarts), (State::CrashLoop, 6));
    assert_eq!(report.error.as_deref(), Some("exited with code 1"));
    assert_eq!(report.retry_at, one.next_deadline().map(|due| at(due).wall), "it says when it is tried next");
    for _ in 0..100 {
        let now = fails(&mut one, &mut rng, 1, 1);
        assert!(now.since(last) <= Duration::from_secs(60), "{:?}", now.since(last));
        last = now;
    }
    // The program finally works, and its earlier failures are forgotten.
    let due = one.next_deadline().unwrap();
    assert!(matches!(one.settle(at(due), Some(&desired(1)), &mut rng), Some(Act::Launch(_))));
    launch(&mut one, due, 100);
    one.settle(at(due + READY_AFTER), Some(&desired(1)), &mut rng);
    let report = one.report(0);
    assert_eq!((report.state(), report.error.is_some()), (State::Running, true), "still reported while it is up");
    assert_eq!(one.next_deadline(), Some(due + FORGIVEN_AFTER));
    one.settle(at(due + FORGIVEN_AFTER), Some(&desired(1)), &mut rng);
    assert_eq!((one.report(0).error, one.next_deadline()), (None, None));
    let healthy = due + Duration::from_secs(300);
    one.exited(healthy, exit(1));
    one.settle(at(healthy), Some(&desired(1)), &mut rng);
    assert_eq!(one.report(0).state(), State::Backoff);
    assert!(one.next_deadline().unwrap().since(healthy) < Duration::from_millis(200));
    // A new revision skips the backoff.
    fails(&mut one, &mut rng, 10, 1);
    assert!(matches!(one.settle(at(last), Some(&desired(2)), &mut rng), Some(Act::Launch(_))));
}

#[test]
fn what_ends_well_is_started_again_after_a_second_for_ever() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    let mut now = Mono(0);
    for _ in 0..50 {
        now = now + Duration::from_secs(11);
        one.exited(now, exit(0));
        assert_eq!(one.settle(at(now), Some(&desired(1)), &mut rng), None);
        assert_eq!(one.report(0).state(), State::Backoff);
        let due = one.next_deadline().unwrap();
        assert_eq!(due.since(now), Duration::from_secs(1));
        assert!(matches!(one.settle(at(due), Some(&desired(1)), &mut rng), Some(Act::Launch(_))));
        launch(&mut one, due, 100);
        now = due;
    }
    // A program that always exits before it is ready is a crash loop too.
    fails(&mut one, &mut rng, 7, 0);
    assert_eq!(one.report(0).state(), State::CrashLoop);
}

#[test]
fn a_start_that_fails_is_tried_again_and_says_why() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = Supervisor::new(target(1));
    one.settle(at(Mono(0)), Some(&desired(1)), &mut rng);
    one.launch_failed(Mono(0), "cannot run `x`".into());
    assert_eq!(one.settle(at(Mono(0)), Some(&Desired { restart: Restart::Never, ..desired(1) }), &mut rng), None);
    let report = one.report(0);
    assert_eq!((report.state(), report.error.as_deref()), (State::Backoff, Some("cannot run `x`")));
    let due = one.next_deadline().unwrap();
    assert!(matches!(one.settle(at(due), Some(&desired(1)), &mut rng), Some(Act::Launch(_))));
}

#[test]
fn an_instance_is_given_up_after_its_restarts_until_a_user_restarts_it() {
    let (mut rng, limited) = (ChaCha8Rng::seed_from_u64(1), Desired { restarts_max: Some(2), ..desired(1) });
    let (mut one, mut now) = (Supervisor::new(target(1)), Mono(0));
    for _ in 0..3 {
        now = one.next_deadline().unwrap_or(now);
        assert!(matches!(one.settle(at(now), Some(&limited), &mut rng), Some(Act::Launch(_))));
        one.launch_failed(now, "cannot run `x`".into());
        assert_eq!(one.settle(at(now), Some(&limited), &mut rng), None);
    }
    let much_later = now + Duration::from_secs(3_600);
    assert_eq!(one.settle(at(much_later), Some(&limited), &mut rng), None);
    let report = one.report(0);
    assert_eq!((report.state(), report.restarts, report.ready), (State::Finished, 2, false));
    one.start_again(much_later);
    assert!(matches!(one.settle(at(much_later), Some(&limited), &mut rng), Some(Act::Launch(_))));
}

fn under(restart: Restart) -> Desired {
    Desired { restart, ..desired(1) }
}

#[test]
fn a_policy_decides_what_follows_an_end() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let by_signal = Ended { code: None, signal: Some(9), ..exit(0) };
    for (restart, ended, state, ready, error) in [
        (Restart::Always, exit(0), State::Backoff, false, Some("exited with code 0")),
        (Restart::OnFailure, exit(0), State::Finished, true, None),
        (Restart::OnFailure, exit(3), State::Backoff, false, Some("exited with code 3")),
        (Restart::OnFailure, by_signal, State::Backoff, false, Some("ended by signal 9")),
        (Restart::Never, exit(0), State::Finished, true, None),
        (Restart::Never, exit(3), State::Finished, false, Some("exited with code 3")),
        (Restart::Never, by_signal, State::Finished, false, Some("ended by signal 9")),
    ] {
        let mut one = running(1, &mut rng);
        one.exited(Mono(50), ended);
        assert_eq!(one.settle(at(Mono(50)), Some(&under(restart)), &mut rng), None);
        let report = one.report(0);
        let told = format!("{restart:?} after {ended:?}: {report:?}");
        assert_eq!((report.state(), report.ready, report.error.as_deref()), (state, ready, error), "{told}");
        assert_eq!(report.restarts, u32::from(state == State::Backoff), "{told}");
        assert_eq!(one.next_deadline().is_some(), state == State::Backoff, "{told}");
    }
}

#[test]
fn what_has_finished_is_started_by_a_new_revision_or_another_policy_alone() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    one.exited(Mono(50), exit(0));
    let much_later = Mono(50) + Duration::from_secs(86_400);
    assert_eq!(one.settle(at(much_later), Some(&under(Restart::Never)), &mut rng), None);
    let report = one.report(0);

    // After a node restart, the state is unchanged and the instance is not started again.
    let mut again = Supervisor::new(target(1)).remembering(Some(&report));
    assert_eq!(again.settle(at(much_later), Some(&under(Restart::Never)), &mut rng), None);
    assert_eq!(again.report(0), report);
    let mut other = Supervisor::new(target(2)).remembering(Some(&report));
    let new = Desired { restart: Restart::Never, ..desired(2) };
    assert!(matches!(other.settle(at(much_later), Some(&new), &mut rng), Some(Act::Launch(_))));

    assert!(matches!(one.clone().settle(at(much_later), Some(&new), &mut rng), Some(Act::Launch(_))));
    assert_eq!(one.settle(at(much_later), Some(&under(Restart::OnFailure)), &mut rng), None);
    assert!(matches!(one.settle(at(much_later), Some(&under(Restart::Always)), &mut rng), Some(Act::Launch(_))));
}

#[test]
fn what_an_older_version_had_given_up_is_started_after_the_upgrade() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let report = InstanceReport {
        nearest: State::CrashLoop,
        restarts: 5,
        exit: Some(exit(1)),
        error: Some("exited with code 1".into()),
        ..running(1, &mut rng).report(0)
    };
    let remembered = || Supervisor::new(target(1)).remembering(Some(&report));
    let mut again = remembered();
    assert!(matches!(again.settle(at(Mono(9)), Some(&under(Restart::OnFailure)), &mut rng), Some(Act::Launch(_))));
    launch(&mut again, Mono(9), 100);
    again.exited(Mono(9), exit(1));
    again.settle(at(Mono(9)), Some(&desired(1)), &mut rng);
    let told = again.report(0);
    assert_eq!((told.state(), told.restarts), (State::CrashLoop, 6), "it is in the same loop as before");
    // It stays finished if the policy has since changed to `Never`.
    let mut again = remembered();
    assert_eq!(again.settle(at(Mono(9)), Some(&under(Restart::Never)), &mut rng), None);
    assert_eq!(again.report(0).state(), State::Finished);
}

#[test]
fn a_lost_keeper_is_made_good_whatever_the_policy() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    one.keeper_lost(at(Mono(5)));
    assert!(matches!(one.settle(at(Mono(5)), Some(&under(Restart::Never)), &mut rng), Some(Act::Launch(_))));
    assert_eq!(one.report(0).restarts, 1);
}

#[test]
fn a_start_that_waits_says_until_when() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    one.exited(Mono(500), exit(1));
    assert_eq!(one.settle(at(Mono(500)), Some(&desired(1)), &mut rng), None);
    let due = one.next_deadline().unwrap();
    assert_eq!(one.report(0).retry_at, Some(at(due).wall));
    one.settle(at(due), Some(&desired(1)), &mut rng);
    assert_eq!(one.report(0).retry_at, None);
}

#[test]
fn it_is_asked_to_stop_as_its_specification_says_now() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(1, &mut rng);
    let run = one.run().unwrap();
    one.stop_by(Stop { signal: 2, grace_ms: 300 });
    assert_eq!(one.settle(at(Mono(100)), None, &mut rng), Some(Act::Signal(run, 2, None)));
    assert_eq!(one.next_deadline(), Some(Mono(400)));
    assert_eq!(one.settle(at(Mono(400)), None, &mut rng), Some(Act::Kill(run)));

    let mut one = running(1, &mut rng);
    let run = one.run().unwrap();
    one.stop_by(Stop { signal: SIGKILL, grace_ms: 300 });
    assert_eq!(one.settle(at(Mono(100)), None, &mut rng), Some(Act::Kill(run)), "no grace for what is to be killed");
    assert_eq!(one.next_deadline(), None);
}

#[test]
fn memory_that_was_used_up_is_named_as_the_cause() {
    let ended = |code, signal, oom_kills| describe(&Ended { code, signal, at: Wall(0), oom_kills, ..Ended::default() });
    assert_eq!(ended(None, Some(9), 2), "ended by signal 9: it used up its memory");
    assert_eq!(ended(None, Some(9), 0), "ended by signal 9");
    let worker = "exited with code 1; it had used up its memory, for which the kernel killed 1 of its processes";
    assert_eq!(ended(Some(1), None, 1), worker);
    let by_others = |out_of_memory| Ended { signal: Some(9), oom_kills: 1, out_of_memory, ..Ended::default() };
    assert_eq!(describe(&by_others(Memory::Host)), "ended by signal 9: the host had no memory left");
    assert_eq!(
        describe(&by_others(Memory::Above)),
        "ended by signal 9: a control group above it had used up its memory"
    );
    let worker = Ended { code: Some(1), signal: None, ..by_others(Memory::Host) };
    let text = "exited with code 1; the host had no memory left, for which the kernel killed 1 of its processes";
    assert_eq!(describe(&worker), text);
}

#[test]
fn a_daemonizing_program_is_distinguished_from_a_finished_one() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    for restart in Restart::ALL {
        let mut one = running(1, &mut rng);
        one.exited(Mono(50), Ended { left_behind: 2, ..exit(0) });
        one.settle(at(Mono(50)), Some(&under(restart)), &mut rng);
        let error = one.report(0).error.unwrap();
        assert!(error.starts_with("exited with code 0: it left 2 processes in the background"), "{restart:?}: {error}");
        assert!(error.contains("foreground"), "{error}");
    }
    // After a failure, background processes are not worth mentioning.
    assert_eq!(describe(&Ended { left_behind: 2, ..exit(3) }), "exited with code 3");
}

#[derive(Clone, Debug)]
enum Step {
    Settle(Option<(u8, Restart)>),
    Launched,
    Failed,
    Exited,
    KeeperLost,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => proptest::option::of((1_u8..3, proptest::sample::select(Restart::ALL.to_vec()))).prop_map(Step::Settle),
        1 => Just(Step::Launched),
        1 => Just(Step::Failed),
        1 => Just(Step::Exited),
        1 => Just(Step::KeeperLost),
    ]
}

/// Probes every ten seconds, is unhealthy after two failures, and has a start period of five seconds.
const TIMING: Timing = Timing { interval_seconds: 10, timeout_seconds: 2, retries: 2, start_seconds: 5 };

fn checked(n: u8) -> Desired {
    Desired { health: Some(TIMING), up_within: Some(TIMING.up_within()), ..desired(n) }
}

/// Settles at a time when a probe is due, and answers that probe.
fn probe(one: &mut Supervisor, now: Mono, wrong: Option<&str>, rng: &mut ChaCha8Rng) {
    assert!(one.next_deadline().is_some_and(|due| due <= now), "{:?} at {now:?}", one.next_deadline());
    let Some(Act::Probe(name)) = one.settle(at(now), Some(&checked(1)), rng) else { panic!("no probe at {now:?}") };
    one.probed(now, RunId([9; 16]), Some("another's".into()));
    one.probed(now, name, wrong.map(str::to_owned));
}

#[test]
fn a_program_with_a_health_check_is_ready_when_it_is_well() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = Supervisor::new(target(1));
    one.settle(at(Mono(0)), Some(&checked(1)), &mut rng);
    launch(&mut one, Mono(0), 100);
    probe(&mut one, Mono(0), Some("refused"), &mut rng);
    assert_eq!(one.settle(at(Mono(99)), Some(&checked(1)), &mut rng), None);
    probe(&mut one, Mono(2_000), Some("refused"), &mut rng);
    assert_eq!((one.report(0).ready, one.report(0).unwell.as_deref()), (false, Some("refused")));
    // Some programs crash on their first request.
    probe(&mut one, Mono(2_200), None, &mut rng);
    assert_eq!(one.settle(at(Mono(2_200)), Some(&checked(1)), &mut rng), None);
    assert!(!one.is_ready());
    probe(&mut one, Mono(2_300), None, &mut rng);
    assert_eq!(one.settle(at(Mono(2_300)), Some(&checked(1)), &mut rng), None);
    assert_eq!((one.report(0).ready, one.report(0).unwell), (true, None));
    // Aligned to an eighth of the interval, like all other instances.
    assert_eq!(one.next_deadline(), Some(Mono(12_500)));

    // A single failure is tolerated.
    probe(&mut one, Mono(12_500), Some("500"), &mut rng);
    probe(&mut one, Mono(22_500), None, &mut rng);
    probe(&mut one, Mono(32_500), Some("500"), &mut rng);
    probe(&mut one, Mono(42_500), Some("503"), &mut rng);
    let act = one.settle(at(Mono(42_500)), Some(&checked(1)), &mut rng);
    assert_eq!(act, Some(Act::Signal(one.run().unwrap(), 15, Some("its health check failed: 503".into()))));
    one.exited(Mono(42_600), exit(0));
    let rare = Desired { restart: Restart::OnFailure, ..checked(1) };
    assert_eq!(one.settle(at(Mono(42_600)), Some(&rare), &mut rng), None);
    let report = one.report(0);
    assert_eq!((report.state(), report.restarts), (State::Backoff, 1), "whatever its exit code says");
    assert_eq!(report.error.as_deref(), Some("its health check failed: 503"));
    assert!(matches!(one.settle(at(Mono(43_500)), Some(&rare), &mut rng), Some(Act::Launch(_))));
}

#[test]
fn a_start_that_never_became_healthy_is_reported_until_a_later_one_is_ready() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let (mut one, mut now) = (running(1, &mut rng), Mono(0));
    let mut run = |one: &mut Supervisor, seconds: u64, wrong: Option<&str>| {
        for _ in 0..seconds * 10 {
            now = now + Duration::from_millis(100);
            match one.settle(at(now), Some(&checked(1)), &mut rng) {
                Some(Act::Probe(name)) => _ = one.probed(now, name, wrong.map(str::to_owned)),
                Some(Act::Signal(..)) => one.exited(now, exit(0)),
                Some(Act::Launch(_)) => launch(one, now, 101),
                _ => {}
            }
        }
        let report = one.report(0);
        (report.state(), report.restarts, report.ready, report.error.is_some())
    };
    assert_eq!(run(&mut one, 35, Some("refused")), (State::Running, 1, false, true));
    assert_eq!(run(&mut one, 3, None), (State::Running, 1, true, false));
}

#[test]
fn a_patient_check_stops_only_a_program_that_has_passed_it() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let (mut one, mut now) = (running(1, &mut rng), Mono(0));
    let slow_after = Some(Duration::from_secs(10));
    let patient = Desired { is_patient: true, up_within: None, slow_after, ..checked(1) };
    // Returns whether the program was asked to stop.
    let mut run = |one: &mut Supervisor, seconds: u64, wrong: Option<&str>| {
        (0..seconds * 10).any(|_| {
            now = now + Duration::from_millis(100);
            let act = one.settle(at(now), Some(&patient), &mut rng);
            if let Some(Act::Probe(name)) = act {
                one.probed(now, name, wrong.map(str::to_owned));
            }
            matches!(act, Some(Act::Signal(..)))
        })
    };
    let state = |one: &Supervisor| {
        let report = one.report(0);
        (report.ready, report.is_unstable, report.error.is_some())
    };
    assert_eq!((run(&mut one, 20, Some("importing")), state(&one)), (false, (false, false, false)));
    assert!(one.report(0).is_slow);
    assert_eq!((run(&mut one, 600, Some("importing")), state(&one)), (false, (false, true, true)));
    assert_eq!((run(&mut one, 5, None), state(&one)), (false, (true, false, false)));
    assert!(!one.report(0).is_slow);
    assert!(run(&mut one, 30, Some("hung")));
}

#[test]
fn a_program_that_has_passed_its_checks_becomes_ready_between_two_probes() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = Supervisor::new(target(1));
    one.settle(at(Mono(0)), Some(&checked(1)), &mut rng);
    launch(&mut one, Mono(0), 100);
    let due = Mono(0) + READY_AFTER;
    (50..due.0).step_by(100).for_each(|now| probe(&mut one, Mono(now), None, &mut rng));
    assert_eq!(one.next_deadline(), Some(due));
    assert_eq!(one.settle(at(due), Some(&checked(1)), &mut rng), None);
    assert!(one.is_ready());
}

/// A program that has passed its health check and counts as working.
fn healthy(rng: &mut ChaCha8Rng) -> Supervisor {
    let mut one = Supervisor::new(target(1));
    one.settle(at(Mono(0)), Some(&checked(1)), rng);
    launch(&mut one, Mono(0), 100);
    probe(&mut one, Mono(0), None, rng);
    probe(&mut one, Mono(1_000), None, rng);
    one.settle(at(Mono(1_200)), Some(&checked(1)), rng);
    assert!(one.is_ready());
    one
}

#[test]
fn a_program_that_announces_its_stop_gets_no_signal_and_its_exit_counts() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let on_failure = Desired { restart: Restart::OnFailure, ..checked(1) };
    let mut stopping = healthy(&mut rng);
    stopping.notified(Notified { is_stopping: true, ..Notified::default() });
    assert_eq!(stopping.settle(at(Mono(2_000)), Some(&on_failure), &mut rng), None);
    assert_eq!((stopping.report(0).state(), stopping.report(0).ready), (State::Stopping, false));
    assert_eq!(stopping.next_deadline(), Some(Mono(12_000)));
    for (code, is_restarted, state) in
        [(0, false, State::Finished), (1, false, State::Backoff), (0, true, State::Starting)]
    {
        let mut one = stopping.clone();
        if is_restarted {
            assert_eq!(one.start_again(Mono(3_000)), None);
        }
        one.exited(Mono(4_000), exit(code));
        one.settle(at(Mono(4_000)), Some(&on_failure), &mut rng);
        assert_eq!(one.report(0).state(), state);
    }
    assert_eq!(stopping.settle(at(Mono(12_000)), Some(&on_failure), &mut rng), stopping.run().map(Act::Kill));
}

#[test]
fn a_program_extends_its_grace_period_but_cannot_shorten_it() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = healthy(&mut rng);
    one.settle(at(Mono(2_000)), None, &mut rng);
    for (until, kill_at) in [(5_000, 12_000), (30_000, 30_000)] {
        one.notified(Notified { stop_until: Some(Mono(until)), ..Notified::default() });
        assert_eq!(one.next_deadline(), Some(Mono(kill_at)));
    }
    assert_eq!(one.settle(at(Mono(30_000)), None, &mut rng), one.run().map(Act::Kill));
}

#[test]
fn an_extended_start_is_neither_stopped_nor_rolled_back_until_its_time_is_up() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = Supervisor::new(target(1));
    one.settle(at(Mono(0)), Some(&checked(1)), &mut rng);
    launch(&mut one, Mono(0), 100);
    one.notified(Notified { start_until: Some(Mono(60_000)), ..Notified::default() });
    probe(&mut one, Mono(59_000), Some("not ready"), &mut rng);
    assert_eq!((one.settle(at(Mono(59_000)), Some(&checked(1)), &mut rng), one.is_late()), (None, None));

    let mut crashed = one.clone();
    crashed.exited(Mono(59_001), exit(1));
    crashed.settle(at(Mono(59_001)), Some(&checked(1)), &mut rng);
    assert!(crashed.is_late().is_some(), "the extension ends with the process");

    probe(&mut one, Mono(60_000), Some("not ready"), &mut rng);
    let act = one.settle(at(Mono(60_000)), Some(&checked(1)), &mut rng);
    assert!(matches!(act, Some(Act::Signal(_, 15, Some(why))) if why.contains("60 s")) && one.is_late().is_some());
}

#[test]
fn a_watchdog_that_the_program_enables_or_triggers_fails_at_the_first_probe() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let enabled = Notified { watchdog_ms: Some(2_000), ..Notified::default() };
    // Only the trigger counts during `startSeconds`.
    for (notified, now) in
        [(enabled, Mono(5_000)), (Notified { is_triggered: true, ..Notified::default() }, Mono(2_000))]
    {
        let mut one = healthy(&mut rng);
        one.notified(notified);
        probe(&mut one, now, Some("silent"), &mut rng);
        assert!(matches!(one.settle(at(now), Some(&checked(1)), &mut rng), Some(Act::Signal(..))));
    }
}

#[test]
fn a_start_that_is_never_well_is_late_and_says_what_ran_before() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut one = running(2, &mut rng);
    one.settle(at(Mono(0) + READY_AFTER), Some(&desired(2)), &mut rng);
    one.settle(at(Mono(2_000)), Some(&checked(1)), &mut rng);
    one.exited(Mono(2_000), exit(0));
    assert!(matches!(one.settle(at(Mono(2_000)), Some(&checked(1)), &mut rng), Some(Act::Launch(_))));
    launch(&mut one, Mono(2_000), 101);
    // A crash does not reset the deadline.
    one.exited(Mono(20_000), exit(1));
    one.settle(at(Mono(20_000)), Some(&checked(1)), &mut rng);
    assert!(matches!(one.settle(at(Mono(21_000)), Some(&checked(1)), &mut rng), Some(Act::Launch(_))));
    launch(&mut one, Mono(21_000), 102);
    probe(&mut one, Mono(26_900), Some("refused"), &mut rng);
    assert_eq!((one.is_late(), one.next_deadline()), (None, Some(Mono(27_000))));
    probe(&mut one, Mono(27_000), Some("refused"), &mut rng);
    one.settle(at(Mono(27_000)), Some(&checked(1)), &mut rng);
    let before = Predecessor { launch_hash: target(2).launch_hash, revision: Some(2) };
    assert_eq!(one.is_late(), Some(("refused".into(), Some(before))));
    // The program is stopped when its own deadline passes. If the host was suspended until then, it is probed again
    // first.
    probe(&mut one, Mono(45_900), Some("refused"), &mut rng);
    let mut slept = one.clone();
    assert!(matches!(slept.settle(at(Mono(900_000)), Some(&checked(1)), &mut rng), Some(Act::Probe(_))));
    assert!(slept.next_deadline().is_some_and(|due| due > Mono(900_000)));
    probe(&mut one, Mono(46_000), Some("refused"), &mut rng);
    let act = one.settle(at(Mono(46_000)), Some(&checked(1)), &mut rng);
    assert!(matches!(act, Some(Act::Signal(_, 15, Some(_)))));
    assert!(one.report(0).error.unwrap().starts_with("not healthy within 25 s: "));
}

#[test]
fn an_update_knows_what_ran_before_a_wait_until_it_has_worked() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let resumed = |stopped: &Supervisor, n| stopped.replaced_by(target(n).launch_hash).and_then(|it| it.revision);
    let mut one = running(2, &mut rng);
    one.settle(at(Mono(0) + READY_AFTER), Some(&desired(2)), &mut rng);
    assert_eq!((resumed(&one, 2), resumed(&one, 1)), (None, Some(2)));
    one.settle(at(Mono(2_000)), Some(&desired(1)), &mut rng);
    one.exited(Mono(2_000), exit(0));
    one.settle(at(Mono(2_000)), Some(&desired(1)), &mut rng);
    launch(&mut one, Mono(2_000), 101);
    assert_eq!(resumed(&one, 1), Some(2));
    one.settle(at(Mono(2_000) + READY_AFTER), Some(&desired(1)), &mut rng);
    assert_eq!(resumed(&one, 1), None);
}

proptest! {
    /// A launch is requested only while nothing is running, so an instance never has two processes.
    #[test]
    fn never_two_processes(steps in proptest::collection::vec((step(), 0_u64..20_000), 1..80)) {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut one = Supervisor::new(target(1));
        let (mut now, mut alive, mut asked) = (Mono(0), false, false);
        for (step, wait) in steps {
            now = now + Duration::from_millis(wait);
            match step {
                Step::Settle(wished) => {
                    let desired = wished.map(|(n, restart)| Desired { restart, ..desired(n) });
                    if let Some(Act::Launch(_)) = one.settle(at(now), desired.as_ref(), &mut rng) {
                        prop_assert!(!alive && !asked, "a second process was asked for");
                        asked = true;
                    }
                }
                Step::Launched if asked => { (asked, alive) = (false, true); launch(&mut one, now, 1); }
                Step::Failed if asked => { asked = false; one.launch_failed(now, "x".into()); }
                Step::Exited if alive => { alive = false; one.exited(now, exit(1)); }
                Step::KeeperLost => { (asked, alive) = (false, false); one.keeper_lost(at(now)); }
                _ => {}
            }
            prop_assert_eq!(one.is_idle(), !alive && !asked);
        }
    }
}

fn describe(exit: &Ended) -> String {
    Reason::of_exit(exit).to_string()
}
