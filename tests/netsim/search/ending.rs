//! The end of a story, in which the world comes to rest three times and is judged each time.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::Problem;

use super::checks::{Scene, Verdicts, access, schedules, services, work};
use super::faults::{Fault, strike};
use super::operations::{members, states};
use super::repairs;
use super::script::Area;
use super::story::Story;
use super::user::User;
use crate::invariants::{Check, slots};
use crate::random;
use crate::world::REST;

/// How often `status` is asked.
const POLL: Duration = Duration::from_secs(2);

/// How long the faults that stay last before they are judged: `status` has this long to report a failure.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);

/// How long the checks must hold in a row. A program that ignores SIGTERM is killed after ten seconds, and until then
/// may look like an instance that is wanted.
const CALM: Duration = Duration::from_secs(12);

/// How long a schedule can take to run the slots that became due during a fault.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(20);

/// How often the administrator repairs what is still broken.
const REPAIR_EVERY: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    Lasting,
    Healed,
    Repaired,
}

impl Story {
    pub(super) async fn end(&mut self) {
        // Only its node ends the hang of a keeper.
        while self.has_agenda() || self.world.hosts.iter().any(|host| host.keeper.is_hung()) {
            self.pass(POLL).await;
        }
        if !self.lasting.is_empty() {
            self.heal(Phase::Lasting).await;
            self.pass(REPORTED_WITHIN).await;
            self.settle(Phase::Lasting).await;
        }
        self.lasting.clear();
        self.heal(Phase::Healed).await;
        self.settle_members().await;
        self.settle(Phase::Healed).await;
        self.audit().await;

        self.world.trace.note("users repair what is broken");
        self.is_repaired = true;
        self.insist("the settings are reset", repairs::reset).await;
        self.settle(Phase::Repaired).await;
        if self.setup.has(Area::Traffic) {
            self.restart_nodes().await;
        }
        access::check_notifications(&self.world);
        self.world.end_if_violated();
    }

    /// Ends all faults except the lasting ones.
    async fn heal(&mut self, phase: Phase) {
        self.world.trace.note(&format!("the faults end, except {:?}", self.lasting));
        self.world.hosts.iter().for_each(|host| host.clock.set_skew(0));
        self.world.heal(&self.dead()).await;
        for fault in self.lasting.clone().into_iter().filter(|_| phase == Phase::Lasting) {
            strike(&mut self.world, fault).await;
        }
    }

    fn dead(&self) -> Vec<usize> {
        let host =
            |fault: &Fault| if let Fault::Crash(host) | Fault::PowerCut(host) = fault { Some(*host) } else { None };
        self.lasting.iter().filter_map(host).collect()
    }

    /// Waits until the next poll. A fault that was pending when the world was healed can still stop a node.
    async fn poll(&mut self) {
        self.pass(POLL).await;
        for host in self.members() {
            if !self.dead().contains(&host) && !self.has_agenda() {
                strike(&mut self.world, Fault::Start(host)).await;
            }
        }
    }

    /// An administrator at a node of the largest group.
    fn administrator(&self) -> Option<User> {
        let stream = random::stream(self.setup.plan.seed, &format!("administrator at {:?}", self.now()));
        let user = self.user(*self.largest_group().first()?, stream)?;
        Some(User { careful: Some(0), ..user })
    }

    /// Lets the administrator do something, and waits for the result.
    async fn perform<T: Send + 'static, F>(&mut self, task: impl Fn(User) -> F) -> Option<T>
    where
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let task = tokio::spawn(task(self.administrator()?));
        while !task.is_finished() {
            self.pass(Duration::from_millis(10)).await;
        }
        task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    /// Repeats something until it succeeds, as it must in a world without faults.
    async fn insist<T: Send + 'static, F>(&mut self, what: &str, task: impl Fn(User) -> F) -> T
    where
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let deadline = self.now() + REST;
        loop {
            if let Some(result) = self.perform(&task).await {
                return result;
            }
            if self.now() > deadline {
                self.world.trace.violated("a healthy cluster serves requests", &format!("not yet so: {what}"));
            }
            self.poll().await;
        }
    }

    /// Waits for the operations in progress, and completes or clarifies the changes of the membership.
    async fn settle_members(&mut self) {
        while !self.tasks.is_empty() {
            self.pass(Duration::from_millis(350)).await;
        }
        let (joining, departing) = {
            let history = self.history.lock();
            (history.joining.clone(), history.departing.clone())
        };
        if !joining.is_empty() || !departing.is_empty() {
            for _ in 0..15 {
                self.poll().await;
            }
        }
        let joining = self.history.lock().joining.clone();
        for host in joining {
            self.insist("a host joins", move |user| async move { members::let_in(&user, host).await }).await;
        }
        for host in departing {
            let key = self.world.hosts[host].key;
            let is_shown = |other: usize| self.world.view(other).nodes.iter().any(|node| node.key == key);
            if !self.world.up().into_iter().any(is_shown) {
                self.world.journal.strike(key);
            } else if !self.world.hosts[host].belongs() {
                // The node has recorded its departure, and has stopped before it could tell anybody.
                self.insist("a host is removed", move |user| members::complete_departure(user, host)).await;
            }
        }
        // A node that knows none of today's members cannot learn that it was removed.
        let members: Vec<_> = self.members().into_iter().map(|host| self.world.hosts[host].key).collect();
        for host in self.world.up() {
            if !self.world.view(host).nodes.iter().any(|node| members.contains(&node.key))
                && !self.world.is_member(host)
            {
                self.world.kill(host).await;
            }
        }
    }

    async fn status(&mut self) -> Option<Vec<Problem>> {
        let status = async |user: User| match user.node().request(Request::Problems).await {
            Ok(Response::Problems(problems)) => Some(problems),
            _ => None,
        };
        self.perform(status).await
    }

    fn with_scene<T>(&self, problems: &[Problem], look: impl FnOnce(&Scene) -> T) -> Option<T> {
        let (world, well, history) = (&self.world, &self.largest_group(), &*self.history.lock());
        let ledgers = world.hosts.iter().filter_map(|host| host.running.as_ref()?.ledger.as_ref());
        let voters = ledgers.map(|ledger| ledger.status().borrow().clone()).max_by_key(|status| status.applied)?.voters;
        let present = well.iter().filter(|host| voters.contains(&world.hosts[**host].key)).count();
        let has_majority = world.calm.is_majority(present, voters.len());
        let is_whole = well.len() == self.members().len()
            && (self.lasting.is_empty() || (history.joining.is_empty() && history.departing.is_empty()));
        let (view, runs, is_repaired) = (world.view(*well.first()?), &self.runs, self.is_repaired);
        // A removal behind a lasting partition never arrives, so that host continues to work for the group.
        let is_partitioned = self.lasting.iter().any(|fault| matches!(fault, Fault::Partition(_)));
        let is_unaware = |host: &usize| {
            let key = world.hosts[*host].key;
            world.journal.removed().contains(&key)
                && view.nodes.iter().any(|node| node.key == key)
                && well.iter().all(|other| !world.fabric.is_cut(key, world.hosts[*other].key))
        };
        let well = &(well | &world.up().into_iter().filter(|host| is_partitioned && is_unaware(host)).collect());
        Some(look(&Scene { world, history, runs, well, is_whole, has_majority, is_repaired, view, problems }))
    }

    async fn verdicts(&mut self, phase: Phase, problems: &[Problem]) -> Option<Verdicts> {
        let mut verdicts = Verdicts::new();
        if phase == Phase::Repaired && self.setup.has(Area::Work) {
            let stamps = self.world.stamps.all();
            verdicts = self.perform(|user| work::judge_ledger(user, stamps.clone())).await?;
        }
        if phase == Phase::Lasting {
            let is_partitioned = self.lasting.iter().any(|fault| matches!(fault, Fault::Partition(_)));
            verdicts.extend(self.data.verdicts(&self.history.lock(), is_partitioned));
        }
        let judge = |scene: &Scene| if phase == Phase::Lasting { scene.verdicts() } else { scene.verdicts_at_rest() };
        verdicts.extend(self.with_scene(problems, judge)?);
        Some(verdicts)
    }

    /// Waits until all checks have held for a while, and records their verdicts then or at the deadline.
    async fn settle(&mut self, phase: Phase) {
        // An update of a service on all nodes stops one instance at a time.
        let rest = REST.max(CALM * self.members().len() as u32);
        let limit = if phase == Phase::Repaired { 2 * rest } else { rest };
        let (deadline, mut held_since, mut next_repair) = (self.now() + limit, self.now(), self.now());
        if self.largest_group().is_empty() && phase == Phase::Lasting {
            return;
        }
        loop {
            let problems = self.status().await;
            if let Some(problems) = problems.as_ref().filter(|_| phase == Phase::Repaired && self.now() >= next_repair)
            {
                self.repair(problems);
                next_repair = self.now() + REPAIR_EVERY;
            }
            let verdicts = match problems {
                Some(problems) => self.verdicts(phase, &problems).await,
                None => None,
            };
            let verdicts = verdicts.unwrap_or(vec![(Check::MembersAgree, Err("no node responds".to_owned()))]);
            let holds = verdicts.iter().all(|(_, result)| result.is_ok());
            if !holds {
                held_since = self.now();
            }
            if self.now() >= if holds { held_since + CALM } else { deadline } {
                verdicts.into_iter().for_each(|(check, result)| self.world.trace.verdict(check, result));
                return self.world.end_if_violated();
            }
            self.poll().await;
        }
    }

    /// Replaces the services that users have broken or that are a problem, and follows the hints of problems.
    fn repair(&mut self, problems: &[Problem]) {
        let awaits_stop = |service: &ServiceName| {
            let mut pending = problems.iter().filter(|it| it.code.words().0 == "volume-deletion-pending");
            pending.any(|it| it.subject.starts_with(service.as_str()))
        };
        let broken = self.with_scene(problems, |scene| {
            let broken = scene.view.services.iter().filter(|service| services::needs_repair(scene, service));
            // An app is deployed once for all its parts.
            let app = |name: &ServiceName| {
                scene.view.apps.owners.get(name).map_or(name.clone(), |of| of.app.to_service_name())
            };
            // A deploy would undo the stop that a pending deletion needs.
            let names = scene.view.services.iter().map(|service| &service.name);
            let mut apps: BTreeSet<ServiceName> = names.filter(|name| awaits_stop(name)).map(app).collect();
            broken.map(|service| service.name.clone()).filter(|name| apps.insert(app(name))).collect::<Vec<_>>()
        });
        let Some(user) = self.administrator() else { return };
        broken.into_iter().flatten().for_each(|it| self.spawn(repairs::redeploy(user.clone(), it)));
        problems.iter().for_each(|problem| self.spawn(repairs::follow_hint(user.clone(), problem.clone())));
    }

    /// Compares the records of the ledger with what ran and what was written.
    async fn audit(&mut self) {
        let specs = self.with_scene(&[], schedules::auditable).unwrap_or_default();
        for spec in specs {
            let specs = [spec];
            let mut result = slots::try_audit(&mut self.world, &specs).await;
            if result.is_err() {
                self.pass(CATCHES_UP_WITHIN).await;
                result = slots::try_audit(&mut self.world, &specs).await;
            }
            self.world.trace.verdict(Check::SlotsAreRecorded, result.map(drop));
        }
        if self.setup.has(Area::Work) {
            self.perform(work::note_slots).await;
        }
        if !self.history.lock().states.is_empty() {
            self.insist("the state is read", async |user| states::read(&user).await).await;
        }
        let history = self.history.lock();
        let verdicts = work::judge_stamps(&self.world.stamps.all(), &history)
            .into_iter()
            .chain(self.data.verdicts(&history, false));
        verdicts.for_each(|(check, result)| self.world.trace.verdict(check, result));
        drop(history);
        self.world.end_if_violated();
    }

    /// Restarts one node. No proxy may be replaced, and no table may lose a run even for a moment.
    async fn restart_nodes(&mut self) {
        let offered =
            |story: &Self| story.world.hosts.iter().map(|host| host.keeper.proxies().offered()).collect::<Vec<_>>();
        let members = self.members();
        let (before, host) = (offered(self), members[self.setup.plan.seed as usize % members.len()]);
        // A singleton stops with its node.
        if self.runs.0.values().any(|run| run.host == host && run.plan.lease_until.is_some()) {
            return;
        }
        self.world.trace.note(&format!("n{host} restarts"));
        self.world.crash(host).await;
        for tick in 0..100 {
            if tick == 10 {
                self.world.start(host).await;
            }
            self.pass(Duration::from_millis(50)).await;
            let now = offered(self);
            self.world.trace.check(Check::TablesSurviveRestarts, now == before, || format!("{now:?} after {before:?}"));
        }
    }
}
