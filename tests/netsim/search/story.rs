//! Runs a script in a world: the random phase, a time with the faults that stay, a time without any, and the repairs.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use narun_engine::view::NodeStatus;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::task::JoinHandle;

use super::checks::data::Data;
use super::checks::rollouts::Rollouts;
use super::checks::traffic::Certificates;
use super::checks::{access, schedules, work};
use super::faults::{Fault, FaultKind, strike};
use super::files::Template;
use super::history::{Chore, Shared};
use super::names::TEAMS;
use super::operations::{Kind, Operation};
use super::runs::Runs;
use super::script::{Action, Area, Script, Setup, Step};
use super::user::{Machine, User};
use crate::invariants::Check;
use crate::invariants::snapshots::Reported;
use crate::operator::Operator;
use crate::random::{self, Stream};
use crate::world::World;

/// How often the checks look at the world.
const TICK: Duration = Duration::from_millis(50);

/// The longest request of a visitor, in milliseconds.
const REQUEST_MS_MAX: u64 = 4_000;

/// The share of faults that outlast the random phase, among those that can.
const STAYS: f64 = 0.3;

pub(super) struct Story {
    pub(super) world: World,
    pub(super) setup: Arc<Setup>,
    pub(super) history: Shared,
    pub(super) runs: Runs,
    pub(super) data: Data,
    rollouts: Rollouts,
    snapshots: Reported,
    certificates: Certificates,
    /// The repairs that are due, by time and number.
    agenda: BTreeMap<(Duration, u64), Fault>,
    /// The faults that outlast the random phase.
    pub(super) lasting: Vec<Fault>,
    /// The operations in progress.
    pub(super) tasks: Vec<JoinHandle<()>>,
    /// Set when users start to replace and delete things without regard to their data.
    pub(super) is_repaired: bool,
    visitors: Stream,
    next_second: u64,
}

/// Runs a script to its end, or until a check fails.
pub(super) async fn tell(script: &Script, mut world: World) {
    let setup = script.setup.clone();
    if setup.has(Area::Traffic) {
        world.hosts.iter_mut().take(5).step_by(2).for_each(|host| host.has_ingress = true);
    }
    world.assemble_first(setup.founders).await;
    let mut story = Story {
        world,
        setup,
        history: Shared::default(),
        runs: Runs::default(),
        data: Data::default(),
        rollouts: Rollouts::default(),
        snapshots: Reported::default(),
        certificates: Certificates::default(),
        agenda: BTreeMap::new(),
        lasting: Vec::new(),
        tasks: Vec::new(),
        is_repaired: false,
        visitors: random::stream(script.seed(), "visitors"),
        next_second: 0,
    };
    for step in &script.steps {
        story.pass(step.at.saturating_sub(story.now())).await;
        story.take(step).await;
    }
    story.pass(script.setup.ends_at.saturating_sub(story.now())).await;
    story.agenda.retain(|_, repair| matches!(repair, Fault::PutBack(_)));
    story.end().await;
}

impl Story {
    pub(super) fn now(&self) -> Duration {
        self.world.stamps.now()
    }

    /// The members, as far as users know.
    pub(super) fn members(&self) -> Vec<usize> {
        (0..self.world.hosts.len()).filter(|host| self.world.is_member(*host)).collect()
    }

    async fn take(&mut self, step: &Step) {
        let seed = self.setup.plan.seed;
        let mut own = random::stream(seed, &format!("place of step {}", step.number));
        let stream = random::stream(seed, &format!("step {}", step.like));
        match step.action {
            Action::Break(kind) => self.break_something(kind, step.number, stream).await,
            Action::Open(operation, number) => {
                let team = TEAMS[number % TEAMS.len()];
                let user = self.user(0, stream).map(|user| User { team, careful: Some(number), ..user });
                user.into_iter().for_each(|user| self.operate(operation, step.number, user));
            }
            Action::Operate(operation) => {
                let serves = |host: &usize| self.world.runs(*host) && !self.world.view(*host).awaits_catalog;
                let up: Vec<usize> = self.members().into_iter().filter(serves).collect();
                // Users have a habitual node.
                let host = if own.random_bool(0.3) { up.first() } else { up.choose(&mut own) };
                let Some(mut user) = host.and_then(|host| self.user(*host, stream)) else { return };
                user.team =
                    TEAMS[usize::from(user.stream.random_bool(if operation.area == Area::Apps { 0.1 } else { 0.4 }))];
                let tokens: Vec<_> =
                    self.history.lock().tokens.iter().filter(|it| it.team == user.team).cloned().collect();
                user.token = tokens.choose(&mut user.stream).cloned().filter(|_| user.stream.random_bool(0.6));
                user.name = user.stream.random_bool(0.2).then(|| user.team.to_owned());
                self.operate(operation, step.number, user);
            }
        }
    }

    /// An administrator at a host, if its node runs.
    pub(super) fn user(&self, host: usize, stream: Stream) -> Option<User> {
        let world = &self.world;
        let machine = |(number, host): (usize, &crate::host::Host)| Machine {
            key: host.key,
            name: host.name.clone(),
            addresses: host.addresses(),
            shelf: host.shelf.clone(),
            is_member: world.is_member(number),
            has_wrong_clock: host.clock.ahead_ms().abs() > 1_000,
            node: world.runs(number).then(|| Operator::at(world, number)),
        };
        let is_up = |other: usize| {
            let view = world.view(host);
            view.nodes.iter().any(|node| node.key == world.hosts[other].key && node.status == NodeStatus::Alive)
        };
        world.runs(host).then(|| User {
            stream,
            setup: self.setup.clone(),
            history: self.history.clone(),
            journal: world.journal.clone(),
            trace: world.trace.clone(),
            machines: world.hosts.iter().enumerate().map(machine).collect(),
            host,
            team: TEAMS[0],
            token: None,
            name: None,
            careful: None,
            running: self.runs.steady(is_up),
            label: "repair".to_owned(),
        })
    }

    fn operate(&mut self, operation: &'static Operation, number: usize, user: User) {
        let (trace, label) = (user.trace.clone(), format!("#{number} {}", operation.name));
        self.spawn(async move {
            if (operation.run)(User { label, ..user }).await.is_some() {
                trace.count(operation.name);
            }
        });
    }

    pub(super) fn spawn<T>(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.tasks.push(tokio::spawn(async move { drop(task.await) }));
    }

    async fn break_something(&mut self, kind: &FaultKind, number: usize, mut stream: Stream) {
        let mut members = self.members();
        // A fault of an area strikes where that area has something to lose.
        let has_volumes = |host: &usize| !self.world.hosts[*host].keeper.volumes().is_empty();
        let targets: Vec<usize> = match kind.area {
            Some(Area::Volumes) => members.iter().copied().filter(has_volumes).collect(),
            Some(Area::Certificates) => {
                members.iter().copied().filter(|it| self.world.hosts[*it].has_ingress).collect()
            }
            _ => members.clone(),
        };
        let Some(host) = targets.choose(&mut stream).copied() else { return };
        let (fault, repair) = (kind.draw)(&mut stream, host, &std::mem::take(&mut members));
        let is_long = stream.random_bool(0.25) || kind.area.is_some();
        let lasts = if is_long {
            random::millis(&mut stream, 15_000, 45_000)
        } else {
            random::millis(&mut stream, 300, 20_000)
        };
        let stays = kind.can_stay && stream.random_bool(if kind.area.is_some() { 2.0 * STAYS } else { STAYS });
        let time = if stays { " for good" } else { "" };
        self.world.trace.note(&format!("#{number} {}: {fault:?}{time}", kind.name));
        self.world.trace.count(kind.name);
        self.world.calm.fault(self.now());
        self.history.lock().faults.push(fault.clone());
        match repair {
            _ if stays => self.lasting.push(fault.clone()),
            Some(repair) => self.plan(lasts * self.setup.stretch, repair),
            None => {}
        }
        strike(&mut self.world, fault).await;
    }

    fn plan(&mut self, after: Duration, repair: Fault) {
        self.agenda.insert((self.now() + after, self.history.lock().next()), repair);
    }

    /// Runs the world for `span` while the checks watch it.
    pub(super) async fn pass(&mut self, span: Duration) {
        let end = self.now() + span;
        while self.now() < end {
            self.world.run_for(TICK.min(end - self.now())).await;
            while let Some(due) = self.agenda.first_entry().filter(|due| due.key().0 <= self.world.stamps.now()) {
                let repair = due.remove();
                self.world.trace.note(&format!("repair: {repair:?}"));
                strike(&mut self.world, repair).await;
            }
            self.do_chores().await;
            for task in self.tasks.extract_if(.., |task| task.is_finished()).collect::<Vec<_>>() {
                task.await.unwrap_or_else(|error| resume_unwind(error.into_panic()));
            }
            self.watch();
            self.world.end_if_violated();
        }
    }

    pub(super) fn has_agenda(&self) -> bool {
        !self.agenda.is_empty()
    }

    async fn do_chores(&mut self) {
        let chores = std::mem::take(&mut self.history.lock().chores);
        for chore in chores {
            match chore {
                Chore::Start(host, welcome) if self.history.lock().joining.remove(&host) => {
                    self.world.hosts[host].belong(&welcome.founding, Some(&welcome));
                    self.world.start(host).await;
                }
                Chore::Start(..) => {}
                Chore::Reboot(host) => {
                    self.world.kill(host).await;
                    let after = random::millis(&mut self.visitors, 2_000, 25_000);
                    self.plan(after, Fault::Start(host));
                }
            }
        }
    }

    fn watch(&mut self) {
        let (started, shared) = (self.runs.look(&self.world), self.history.clone());
        self.world.calm.may_change_voters = shared.lock().has_tried_departure;
        let (world, history) = (&self.world, shared.lock());
        if self.setup.has(Area::Services) {
            self.rollouts.check(world, &history, &self.runs);
        }
        for run in started.iter().map(|id| &self.runs.0[id]) {
            let Some(release) = history.release(run.service(), &run.plan.args) else { continue };
            access::started(world, run, release);
            if run.is_instance() {
                self.rollouts.started(world, &history, &self.runs, run, release);
            }
            if run.is_instance() && !self.is_repaired {
                self.data.started(world, &history, run, release);
            }
        }
        if self.setup.has(Area::Schedules) {
            schedules::note_scopes(world, TICK);
        }
        if self.setup.has(Area::Volumes) {
            self.snapshots.check(world);
        }
        if self.setup.has(Area::Upgrades) {
            let is_staying = |host: &usize| world.is_member(*host) && !history.departing.contains(host);
            let trial =
                |host: usize| Some((host, world.hosts[host].binaries.state().trial.as_ref()?.candidate.upgrade));
            let all: Vec<(usize, u64)> = world.up().into_iter().filter(is_staying).filter_map(trial).collect();
            // A user's retry ends the turn of a node that is cut off.
            let is_skipped = |(host, own): &(usize, u64)| {
                let others = all.iter().filter(|(_, upgrade)| upgrade != own);
                others.filter_map(|(_, upgrade)| history.skipped_by_upgrade.get(upgrade)).any(|it| it.contains(host))
            };
            let trials: Vec<usize> = all.iter().filter(|it| !is_skipped(it)).map(|(host, _)| *host).collect();
            if !trials.is_empty() && !history.disturbed.contains("upgrade") {
                world.trace.check(Check::OneUpgradeAtATime, trials.len() == 1, || format!("{trials:?} are on trial"));
            }
        }
        // An edit can shorten a drain, and a long fault can outlast it.
        if self.setup.has(Area::Traffic)
            && !self.setup.has_edits
            && self.setup.stretch == 1
            && !history.has_any(&[Kind::End])
        {
            let is_visited = |name: &_| history.releases_of(name).any(|release| release.template == Template::Web);
            for host in &world.hosts {
                host.keeper.proxies().request(random::millis(&mut self.visitors, 1, REQUEST_MS_MAX), is_visited);
            }
        }
        if world.stamps.now().as_secs() < self.next_second {
            return;
        }
        self.next_second += 1;
        self.data.each_second(world, &history, &self.runs);
        if !self.is_repaired {
            self.certificates.check(world, &history);
        }
        drop(history);
        let host = self
            .world
            .up()
            .first()
            .copied()
            .filter(|_| self.setup.has(Area::Work) && self.next_second.is_multiple_of(5));
        if let Some(user) = host.and_then(|host| self.user(host, self.visitors.clone())) {
            self.spawn(work::note_slots(user));
        }
    }

    /// The largest group of members that run and reach each other.
    pub(super) fn largest_group(&self) -> BTreeSet<usize> {
        let (world, mut up) = (&self.world, self.members());
        up.retain(|host| world.runs(*host));
        let is_cut = |a: usize, b: usize| a != b && world.fabric.is_cut(world.hosts[a].key, world.hosts[b].key);
        let group = |host: &usize| up.iter().copied().filter(|other| !is_cut(*host, *other)).collect::<BTreeSet<_>>();
        up.iter().rev().map(group).max_by_key(BTreeSet::len).unwrap_or_default()
    }
}
