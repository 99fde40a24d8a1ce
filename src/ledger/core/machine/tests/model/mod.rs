//! Random commands from nodes with partial, stale knowledge, checked against a model built only from the state
//! machine's replies.
//!
//! The model is deliberately simple. It keeps sessions, holders, cursors, decided slots and each run's current attempt
//! in plain maps, and searches them linearly.

mod acts;
mod record;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::Index as Pick;

use self::acts::{Act, act};
use self::record::{Became, Record, RunRecord};
use super::watching::Listener;
use super::*;

const NODES: u8 = 3;
pub(super) const CRON_JOBS: usize = 3;

/// A node and its view of the ledger.
#[derive(Default)]
struct Actor {
    session: SessionId,
    boot_id: u64,
    listener: Listener,
}

#[derive(Default)]
struct World {
    log: Log,
    /// Restored from a snapshot at some point, and given the same commands since.
    twin: Machine,
    actors: BTreeMap<u8, Actor>,
    record: Record,
    runs: u8,
}

/// The cron jobs by number. The last one belongs to node 1 (`cronScope: node`).
pub(super) fn cron_job_of(number: usize) -> CronKey {
    let own = (number == 2).then(|| node(1));
    CronKey { node: own, ..cron_job(["a", "b", "own"][number]) }
}

impl World {
    fn give(&mut self, command: Command) -> Reply {
        let stamped = Stamped {
            at: LedgerTime::default() + self.log.now,
            command: command.clone(),
            wall: Wall(1_000_000).plus(self.log.now),
        };
        let reply = self.log.give(command);
        assert_eq!(self.twin.apply(self.log.machine.applied(), &stamped), reply, "{stamped:?}");
        reply
    }

    fn actor(&mut self, who: u8) -> &mut Actor {
        self.actors.entry(who).or_default()
    }

    fn act(&mut self, act: &Act) {
        match act.clone() {
            Act::Open { who, is_new_boot } => self.open(who, is_new_boot),
            Act::Close { who } => self.close(who),
            Act::Grant { cron_job, who, is_revoked } => self.grant(&cron_job_of(cron_job), who, is_revoked),
            Act::Release { who, cron_job } => self.release(who, &cron_job_of(cron_job)),
            Act::GrantSingleton { who } => self.grant_singleton(who),
            Act::ReleaseSingleton { who } => self.release_singleton(who),
            Act::Listen { who } => self.listen(who),
            Act::Decide { who, cron_job, is_informed, gap, claim } => {
                self.decide(who, &cron_job_of(cron_job), is_informed, gap, claim);
            }
            Act::ClaimAsked { who, cron_job, overlap } => self.claim_asked(who, &cron_job_of(cron_job), overlap),
            Act::Ask { cron_job, request } => self.ask(&cron_job_of(cron_job), request),
            Act::Started { cron_job, run, is_stale } => self.started(&cron_job_of(cron_job), run, is_stale),
            Act::Ended { cron_job, run, is_stale, status, again } => {
                self.ended(&cron_job_of(cron_job), run, is_stale, status, again);
            }
            Act::Attempt { who, cron_job, run, is_stale } => self.attempt(who, &cron_job_of(cron_job), run, is_stale),
            Act::Retire { cron_job } => self.retire(&cron_job_of(cron_job)),
            Act::Forget { cron_job } => self.forget(&cron_job_of(cron_job)),
            Act::Pass { span_ms } => {
                self.log.now += Duration::from_millis(span_ms);
                assert_eq!(self.give(Command::Tick), Reply::Done);
            }
            Act::Reload => self.twin = Machine::decode(&self.log.machine.freeze().encode()).unwrap(),
        }
        self.check();
    }

    fn open(&mut self, who: u8, is_new_boot: bool) {
        let actor = self.actor(who);
        actor.boot_id += u64::from(is_new_boot);
        let boot_id = actor.boot_id;
        let reply = self.give(Command::Open { node: node(who), boot_id, attempts: Vec::new() });
        let session = match self.record.sessions.get(&who) {
            Some((session, of)) if *of == boot_id => *session,
            before => {
                before.map(|(session, _)| *session).into_iter().for_each(|session| self.record.close(session));
                SessionId(self.log.machine.applied())
            }
        };
        assert_eq!(reply, Reply::Opened(session));
        self.record.sessions.insert(who, (session, boot_id));
        self.actor(who).session = session;
    }

    fn close(&mut self, who: u8) {
        let session = self.actor(who).session;
        let reply = self.give(Command::Close { session });
        let expected = if self.record.is_open(session) { Reply::Done } else { Reply::Refused(CommandError::NoSession) };
        assert_eq!(reply, expected);
        self.record.close(session);
    }

    fn grant(&mut self, cron_job: &CronKey, who: u8, is_revoked: bool) {
        let session = self.actor(who).session;
        let is_known = self.record.cursors.contains_key(cron_job);
        // The deploy time: after all decided slots if the ledger has forgotten the cron job, otherwise arbitrary.
        let decided = self.record.slots.get(cron_job).and_then(|slots| slots.keys().last()).copied();
        let begin = if is_known { Slot(103) } else { Slot(decided.unwrap_or(BEGIN.0)) };
        let to = (!is_revoked).then_some(session);
        let reply = self.give(Command::Grant { lease: LeaseKey::Cron(cron_job.clone()), to, begin });
        let expected = match to {
            None if is_known => Reply::Done,
            None => Reply::Refused(CommandError::NoCronJob),
            Some(session) if !self.record.is_open(session) => Reply::Refused(CommandError::NoSession),
            Some(_) if cron_job.node.is_some_and(|own| own != node(who)) => Reply::Refused(CommandError::Malformed),
            Some(_) => Reply::Done,
        };
        assert_eq!(reply, expected);
        if reply != Reply::Done {
            return;
        }
        self.record.holders.remove(cron_job);
        if let Some(session) = to {
            self.record.holders.insert(cron_job.clone(), session);
            let cursor = *self.record.cursors.entry(cron_job.clone()).or_insert(begin);
            if self.record.retired.remove(cron_job) && cursor < begin {
                (cursor.0 + 1..=begin.0).for_each(|slot| self.record.became(cron_job, slot, Became::Nothing));
                self.record.cursors.insert(cron_job.clone(), begin);
            }
        }
    }

    fn release(&mut self, who: u8, cron_job: &CronKey) {
        let session = self.actor(who).session;
        let reply = self.give(Command::Release { lease: LeaseKey::Cron(cron_job.clone()), session });
        let expected = match self.record.holders.get(cron_job) {
            _ if !self.record.is_open(session) => Reply::Refused(CommandError::NoSession),
            Some(holder) if *holder == session => Reply::Done,
            _ => Reply::Refused(CommandError::NotHolder),
        };
        assert_eq!(reply, expected);
        if reply == Reply::Done {
            self.record.holders.remove(cron_job);
        }
    }

    fn grant_singleton(&mut self, who: u8) {
        let session = self.actor(who).session;
        let reply = self.give(Command::Grant { lease: singleton("db"), to: Some(session), begin: BEGIN });
        let expected = match self.record.singleton {
            _ if !self.record.is_open(session) => Reply::Refused(CommandError::NoSession),
            Some(holder) if holder != session => Reply::Refused(CommandError::Held),
            _ => Reply::Done,
        };
        assert_eq!(reply, expected);
        if reply == Reply::Done {
            self.record.singleton = Some(session);
        }
    }

    fn release_singleton(&mut self, who: u8) {
        let session = self.actor(who).session;
        if self.give(Command::Release { lease: singleton("db"), session }) == Reply::Done {
            assert_eq!(self.record.singleton.take(), Some(session));
        }
    }

    /// Checks that a node's updates add up to the complete state, for both the state machine and its restored copy.
    fn listen(&mut self, who: u8) {
        let (mut of_twin, mut whole) = (Listener::default(), Listener::default());
        let machine = &self.log.machine;
        let actor = self.actors.entry(who).or_default();
        std::mem::swap(&mut of_twin, &mut actor.listener);
        let mut listener = Listener {
            known: of_twin.known,
            cron_jobs: of_twin.cron_jobs.clone(),
            singletons: of_twin.singletons.clone(),
        };
        of_twin.listen(&self.twin, &node(who));
        listener.listen(machine, &node(who));
        whole.listen(machine, &node(who));
        assert_eq!(listener, whole);
        assert_eq!(of_twin, whole);
        actor.listener = listener;
    }

    fn draw(&mut self) -> RunId {
        self.runs += 1;
        run_id(self.runs)
    }

    fn decide(
        &mut self,
        who: u8,
        cron_job: &CronKey,
        is_informed: bool,
        gap: u64,
        claim_as: Option<(Overlap, OnNodeLoss, u32)>,
    ) {
        if is_informed {
            self.listen(who);
        }
        let actor = self.actor(who);
        let (session, known) = (actor.session, actor.listener.cron_jobs.get(cron_job).map(|update| update.cursor));
        let cursor = known.unwrap_or(BEGIN);
        let last = cursor.0 + gap;
        let gaps: Vec<Gap> = (gap > 0).then(|| missed(cursor.0 + 1, last)).into_iter().collect();
        let claim = claim_as.map(|(overlap, on_node_loss, attempts_max)| {
            let one = claim(last + 1, 1);
            Claim { run: self.draw(), overlap, on_node_loss, attempts_max, history_limit: 1_000, ..one }
        });
        let upto = if claim.is_some() { Slot(last + 1) } else { Slot(last) };
        let decide =
            Decide { cron_job: cron_job.clone(), session, cursor, gaps, claim: claim.clone(), upto, edition: None };
        let open = self.log.machine.account(cron_job).map(|account| account.runs).unwrap_or_default();
        let in_the_way = open.iter().rev().find(|run| run.end.is_none()).map(|run| run.id);
        let reply = self.give(Command::Decide(decide));

        if let Some(refused) = self.refusal(cron_job, session, cursor) {
            assert_eq!(reply, Reply::Refused(refused));
            return;
        }
        match (&claim, in_the_way) {
            (None, _) if gap == 0 => return assert_eq!(reply, Reply::Refused(CommandError::Malformed)),
            (None, _) => assert_eq!(reply, Reply::Done),
            (Some(claim), Some(run)) if claim.overlap == Overlap::Skip => assert_eq!(reply, Reply::Skipped(run)),
            (Some(claim), _) => self.granted(cron_job, claim, &reply),
        }
        (cursor.0 + 1..=last).for_each(|slot| self.record.became(cron_job, slot, Became::Gap));
        if let Some(claim) = &claim {
            let what = if matches!(reply, Reply::Granted(_)) { Became::Run(claim.run) } else { Became::Gap };
            self.record.became(cron_job, upto.0, what);
        }
        self.record.cursors.insert(cron_job.clone(), upto);
    }

    /// Why a decision must be rejected, according to the model.
    fn refusal(&self, cron_job: &CronKey, session: SessionId, cursor: Slot) -> Option<CommandError> {
        let actual = self.record.cursors.get(cron_job).copied();
        match actual {
            _ if !self.record.is_open(session) => Some(CommandError::NoSession),
            None => Some(CommandError::NoCronJob),
            _ if self.record.holders.get(cron_job) != Some(&session) => Some(CommandError::NotHolder),
            Some(actual) if actual != cursor => Some(CommandError::Cursor(actual)),
            Some(_) => None,
        }
    }

    fn granted(&mut self, cron_job: &CronKey, claim: &Claim, reply: &Reply) {
        let Reply::Granted(fence) = reply else { panic!("{reply:?} for {claim:?} of {cron_job:?}") };
        self.record.fence(*fence);
        let known = RunRecord {
            fences: vec![*fence],
            ended: BTreeSet::new(),
            attempts_max: claim.attempts_max,
            on_node_loss: claim.on_node_loss,
            end: None,
        };
        assert!(self.record.runs.insert(claim.run, known).is_none());
    }

    fn claim_asked(&mut self, who: u8, cron_job: &CronKey, overlap: Overlap) {
        self.listen(who);
        let actor = self.actor(who);
        let Some(update) = actor.listener.cron_jobs.get(cron_job) else { return };
        let Some(asked) = update.asked.first().cloned() else { return };
        let (session, cursor) = (actor.session, update.cursor);
        let run = self.draw();
        let claim = Claim { run, overlap, trigger: Trigger::Asked(asked.request), history_limit: 1_000, ..claim(0, 1) };
        let decide = Decide {
            cron_job: cron_job.clone(),
            session,
            cursor,
            gaps: Vec::new(),
            claim: Some(claim.clone()),
            upto: cursor,
            edition: None,
        };
        let reply = self.give(Command::Decide(decide));
        match self.refusal(cron_job, session, cursor) {
            Some(refused) => assert_eq!(reply, Reply::Refused(refused)),
            None if matches!(reply, Reply::Skipped(_)) => assert_eq!(overlap, Overlap::Skip),
            None => self.granted(cron_job, &claim, &reply),
        }
    }

    fn ask(&mut self, cron_job: &CronKey, request: u8) {
        let reply = self.give(Command::RequestRun { cron_job: cron_job.clone(), request: [request; 16], at: Wall(1) });
        let is_there = self.record.cursors.contains_key(cron_job) && !self.record.retired.contains(cron_job);
        assert_eq!(reply, if is_there { Reply::Done } else { Reply::Refused(CommandError::NoCronJob) });
    }

    /// Picks a run of the cron job, and one of its fences.
    fn pick(&self, cron_job: &CronKey, pick: Pick, is_stale: bool) -> Option<(RunId, Fence)> {
        let runs = self.log.machine.account(cron_job)?.runs;
        let run = pick.get(runs.get(..).filter(|runs| !runs.is_empty())?).id;
        let fences = &self.record.runs[&run].fences;
        Some((run, if is_stale { fences[0] } else { *fences.last()? }))
    }

    fn is_current(&self, run: RunId, fence: Fence) -> bool {
        let known = &self.record.runs[&run];
        known.end.is_none() && known.fences.last() == Some(&fence)
    }

    fn started(&mut self, cron_job: &CronKey, pick: Pick, is_stale: bool) {
        let Some((run, fence)) = self.pick(cron_job, pick, is_stale) else { return };
        let is_current = self.is_current(run, fence);
        let reply = self.give(Command::Started { cron_job: cron_job.clone(), run, fence, at: Wall(1) });
        assert!(is_current || reply == Reply::Refused(CommandError::PassedOver), "{reply:?}");
    }

    fn ended(&mut self, cron_job: &CronKey, pick: Pick, is_stale: bool, status: RunStatus, again: bool) {
        let Some((run, fence)) = self.pick(cron_job, pick, is_stale) else { return };
        let (is_current, end) = (self.is_current(run, fence), ended_as(status));
        let reply = self.give(Command::Ended { cron_job: cron_job.clone(), run, fence, end: end.clone(), again });
        let known = self.record.runs.get_mut(&run).unwrap();
        if is_current {
            assert_eq!(reply, Reply::Done);
            known.ended.insert(fence);
        } else {
            let is_repeated = known.fences.last() == Some(&fence) && known.end == Some(end);
            let expected = if is_repeated { Reply::Done } else { Reply::Refused(CommandError::PassedOver) };
            assert_eq!(reply, expected);
        }
    }

    fn attempt(&mut self, who: u8, cron_job: &CronKey, pick: Pick, is_stale: bool) {
        let Some((run, fence)) = self.pick(cron_job, pick, is_stale) else { return };
        let (session, is_current) = (self.actor(who).session, self.is_current(run, fence));
        let Reply::Granted(later) = self.give(Command::Attempt { cron_job: cron_job.clone(), run, fence, session })
        else {
            return;
        };
        assert!(is_current && self.record.is_open(session));
        self.record.fence(later);
        let known = self.record.runs.get_mut(&run).unwrap();
        let is_over = known.ended.contains(&fence);
        assert!(is_over || known.on_node_loss == OnNodeLoss::Rerun, "attempts overlap without permission");
        known.fences.push(later);
        let reruns = if known.on_node_loss == OnNodeLoss::Rerun { 3 } else { 0 };
        assert!(known.fences.len() as u32 <= known.attempts_max + reruns);
    }

    fn retire(&mut self, cron_job: &CronKey) {
        let reply = self.give(Command::Retire { cron_job: cron_job.clone() });
        if self.record.cursors.contains_key(cron_job) {
            assert_eq!(reply, Reply::Done);
            self.record.holders.remove(cron_job);
            self.record.retired.insert(cron_job.clone());
        } else {
            assert_eq!(reply, Reply::Refused(CommandError::NoCronJob));
        }
    }

    fn forget(&mut self, cron_job: &CronKey) {
        let account = self.log.machine.account(cron_job);
        if self.give(Command::Forget { cron_job: cron_job.clone() }) == Reply::Done {
            assert!(self.record.retired.remove(cron_job));
            assert!(account.unwrap().runs.iter().all(|run| run.end.is_some()));
            self.record.cursors.remove(cron_job);
        }
    }

    /// Checks the invariants that hold after each command.
    fn check(&mut self) {
        assert_eq!(self.twin, self.log.machine);
        check_index(&self.log.machine);
        check_index(&self.twin);
        for number in 0..CRON_JOBS {
            let cron_job = cron_job_of(number);
            let account = self.log.machine.account(&cron_job);
            assert_eq!(account.as_ref().map(|account| account.cursor), self.record.cursors.get(&cron_job).copied());
            let holder = self.log.machine.holder(&LeaseKey::Cron(cron_job.clone()));
            assert_eq!(holder, self.record.holders.get(&cron_job).copied());
            for run in account.into_iter().flat_map(|account| account.runs) {
                self.check_run(&run);
            }
        }
        assert_eq!(self.log.machine.holder(&singleton("db")), self.record.singleton);
    }

    fn check_run(&mut self, run: &Run) {
        let known = self.record.runs.get_mut(&run.id).unwrap();
        assert_eq!(known.fences.last(), Some(&run.fence));
        assert_eq!(known.fences.len() as u32, run.attempt);
        if known.end.is_some() {
            assert_eq!(known.end, run.end, "an end is final");
        }
        known.end = run.end.clone();
        if run.end.is_none() && !run.is_waiting() {
            let is_here = run.node.is_some_and(|node| self.log.machine.session_of(&node).is_some());
            assert_ne!(is_here, run.orphaned.is_some(), "{run:?}");
        }
        let time = self.log.machine.time();
        assert!(run.orphaned.is_none_or(|since| time < since + ORPHAN_GRACE), "{run:?}");
    }

    /// Every slot up to the cursor is in a run or a gap, as it was decided.
    fn check_histories(&self) {
        for cron_job in self.record.cursors.keys() {
            let account = self.log.machine.account(cron_job).unwrap();
            let remembered = account.runs.iter().filter_map(|run| match run.trigger {
                Trigger::Slot(slot) => Some((slot.0, Became::Run(run.id))),
                Trigger::Asked(_) => None,
            });
            let gaps = account.gaps.iter().flat_map(|gap| (gap.first.0..=gap.last.0).map(|slot| (slot, Became::Gap)));
            let mut found = BTreeMap::new();
            for (slot, became) in remembered.chain(gaps) {
                assert_eq!(found.insert(slot, became), None, "slot {slot} is in two places");
            }
            let of_this = |slot: &u64| found.keys().next().is_some_and(|first| slot >= first);
            let decided = self.record.slots.get(cron_job).into_iter().flatten();
            let decided = decided.filter(|(slot, became)| **became != Became::Nothing && of_this(slot));
            assert_eq!(decided.map(|(slot, became)| (*slot, *became)).collect::<BTreeMap<_, _>>(), found);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn no_sequence_of_commands_decides_a_slot_twice(acts in proptest::collection::vec(act(), 1..160)) {
        let mut world = World::default();
        for who in 1..=NODES {
            world.act(&Act::Open { who, is_new_boot: true });
        }
        for act in &acts {
            world.act(act);
        }
        world.check_histories();
    }
}
