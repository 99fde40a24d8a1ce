//! The client's task, which presents all keepers to the engine as one. Shell.
//!
//! Starts go to the current keeper, and a request about a run goes to the keeper that holds the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::select_all;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::{Kept, LaunchPlan, Limitation, ProcessEvent};
use narun_core::shell_error::ShellError;
use narun_core::time::Mono;
use narun_sys::events::EventSender;

use super::connection::{Connection, Losses, Update};
use super::names::RunNames;
use super::ports::Ports;
use super::prepare::Preparation;
use super::retiring::Retiring;
use super::startup::Keepers;
use super::watchdog::CHECK_EVERY;
use super::{Ask, failed, reports, request_of};
use crate::keeper::message::{Request, VERSION_0_12};

pub(super) struct Router {
    current: Connection,
    retiring: Vec<Retiring>,
    queue: mpsc::UnboundedReceiver<Ask>,
    inputs: EventSender<ProcessEvent>,
    preparation: Preparation,
    /// The plans in `preparation` that are not launches but [`Request::Prepare`], with their deadlines.
    ahead: BTreeMap<InstanceId, (RunId, Mono)>,
    ports: Ports,
    names: RunNames,
    /// The events of the current step, which are delivered before the next one.
    events: Vec<ProcessEvent>,
    /// Whether the engine was told that all keepers are gone, and waits for the table of the next one.
    is_table_due: bool,
    /// Whether a silent keeper was reported to the engine.
    is_silent: bool,
    /// The callers that wait for a shutdown to finish.
    waiters: Vec<oneshot::Sender<()>>,
    pub(super) pids: watch::Sender<Vec<i32>>,
    pub(super) limitations: watch::Sender<BTreeSet<Limitation>>,
}

impl Router {
    pub(super) fn new(
        Keepers { current, retiring, kept }: Keepers,
        queue: mpsc::UnboundedReceiver<Ask>,
        inputs: EventSender<ProcessEvent>,
    ) -> Self {
        let mut router = Self {
            current,
            retiring,
            queue,
            inputs,
            preparation: Preparation::new(),
            ahead: BTreeMap::new(),
            ports: Ports::default(),
            names: RunNames::default(),
            events: Vec::new(),
            is_table_due: false,
            is_silent: false,
            waiters: Vec::new(),
            pids: watch::Sender::default(),
            limitations: watch::Sender::default(),
        };
        router.report_table(kept);
        router.introduce();
        (0..router.retiring.len()).for_each(|index| router.release(index));
        router.publish();
        router
    }

    /// Runs until all clients are gone, or until all keepers have exited after a shutdown request.
    pub(super) async fn run(mut self) {
        let mut checks = interval_at(Instant::now() + CHECK_EVERY, CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_silent = self.connections().any(|connection| connection.is_silent());
            if std::mem::replace(&mut self.is_silent, is_silent) != is_silent {
                self.events.push(ProcessEvent::KeeperSilent(is_silent));
            }
            self.deliver().await;
            if self.current.is_gone() && self.retiring.is_empty() {
                for waiter in self.waiters {
                    // The caller may have stopped waiting.
                    let _ = waiter.send(());
                }
                return;
            }
            self.retiring.iter_mut().for_each(Retiring::stop_if_empty);
            tokio::select! {
                update = self.current.next() => self.update_current(update),
                (index, update) = next_of(&mut self.retiring) => self.update_retiring(index, update),
                prepared = self.preparation.next() => for (plan, outcome) in prepared {
                    self.looked_up(plan, outcome);
                },
                _ = checks.tick() => self.connections().for_each(Connection::check),
                ask = self.queue.recv() => match ask {
                    Some(ask) => self.ask(ask),
                    None => break,
                },
            }
        }
        for connection in self.connections() {
            connection.flush().await;
        }
    }

    // Requests.

    fn ask(&mut self, ask: Ask) {
        match ask {
            Ask::Request(request) => self.request(request),
            Ask::Beside(plan, begun) => {
                self.keeper_of_plan(&plan).sessions.begins(&plan, begun);
                self.request(request_of(plan));
            }
            Ask::Terminal(instance, answer) => {
                self.keeper_of_terminal(&instance).sessions.wants_terminal(instance.clone(), answer);
                self.request(Request::Terminal { instance });
            }
            Ask::Names(directory) => self.names.replace(directory).into_iter().for_each(|update| self.request(update)),
            Ask::Shutdown { grace_max, done } => self.shut_down(grace_max, done),
        }
    }

    fn request(&mut self, request: Request) {
        if let Request::Kill { run } | Request::Signal { run, .. } = &request
            && let Some(plan) = self.preparation.cancel(run)
        {
            return self.events.push(failed(&plan, "stopped before it could start".to_owned()));
        }
        match &request {
            Request::Launch { plan } | Request::Prepare { plan, .. } => self.cancel_ahead(&plan.instance),
            Request::Discard { instance } => self.cancel_ahead(instance),
            _ => {}
        }
        match request {
            Request::Launch { plan } | Request::Check { plan } => self.look_up(plan),
            Request::Prepare { .. } | Request::Discard { .. } if self.current.version <= VERSION_0_12 => {}
            Request::Prepare { plan, until } => {
                self.ahead.insert(plan.instance.clone(), (plan.run, until));
                self.look_up(plan);
            }
            Request::Signal { run, .. }
            | Request::Kill { run }
            | Request::Acknowledge { run }
            | Request::Names { run, .. }
            | Request::Extend { run, .. } => self.keeper_of_run(&run).send(request),
            Request::Terminal { ref instance }
            | Request::Resize { ref instance, .. }
            | Request::EndInput { ref instance, .. } => {
                self.keeper_of_terminal(instance).send(request);
            }
            Request::Freeze { name, ref instance, .. } | Request::Thaw { name, ref instance } => {
                let keeper = self.keeper(|keeper| keeper.foreign_runs().any(|it| it.instance == *instance));
                if keeper.version > VERSION_0_12 {
                    return keeper.send(request);
                }
                let error =
                    "an earlier version of narun started the instance and cannot freeze it; restart the service";
                self.events.push(ProcessEvent::Checked { run: name, error: Some(error.to_owned()) });
            }
            request => self.current.send(request),
        }
    }

    fn look_up(&mut self, plan: Box<LaunchPlan>) {
        if let Some(plan) = self.preparation.start(plan) {
            self.looked_up(plan, Ok(()));
        }
    }

    fn looked_up(&mut self, plan: Box<LaunchPlan>, outcome: Result<(), ShellError>) {
        let is_ahead = self.ahead.get(&plan.instance).is_some_and(|(run, _)| *run == plan.run);
        let ahead = if is_ahead { self.ahead.remove(&plan.instance) } else { None };
        match (ahead, outcome.and_then(|()| Ok(plan.check_token_users()?))) {
            (Some((_, until)), Ok(())) => self.current.send(Request::Prepare { plan, until }),
            // The launch repeats the look-up, and reports the error.
            (Some(_), Err(_)) => {}
            (None, Ok(())) => self.send_plan(plan),
            (None, Err(error)) => self.events.push(failed(&plan, error.to_string())),
        }
    }

    /// Drops a [`Request::Prepare`] that waits for a look-up, so that it cannot follow a later request.
    fn cancel_ahead(&mut self, instance: &InstanceId) {
        if let Some((run, _)) = self.ahead.remove(instance) {
            self.preparation.cancel(&run);
        }
    }

    /// Sends a prepared launch or check.
    fn send_plan(&mut self, mut plan: Box<LaunchPlan>) {
        let keeper = self.keeper_of_plan(&plan);
        let has_shut_down = keeper.is_gone() && keeper.is_shutting_down();
        let error = match plan.alongside() {
            _ if has_shut_down => Some("the keeper is shutting down".to_owned()),
            Some(run) => {
                let holder = self.retiring.iter_mut().find(|keeper| keeper.connection.knows(&run));
                holder.and_then(|keeper| keeper.refusal(&run, &plan)).inspect(|_| self.publish())
            }
            None if plan.check.is_none() => {
                self.names.give(&mut plan);
                self.ports.give(&mut plan).err().map(|error| error.to_string())
            }
            None => None,
        };
        match error {
            Some(error) => self.events.push(failed(&plan, error)),
            None => self.keeper_of_plan(&plan).send(request_of(plan)),
        }
    }

    fn shut_down(&mut self, grace_max: Duration, done: oneshot::Sender<()>) {
        self.waiters.push(done);
        self.connections().for_each(|connection| connection.shut_down(grace_max));
    }

    fn connections(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.retiring.iter_mut().map(|keeper| &mut keeper.connection).chain([&mut self.current])
    }

    /// The first retiring keeper that matches, or else the current keeper.
    fn keeper(&mut self, matches: impl Fn(&Retiring) -> bool) -> &mut Connection {
        self.retiring.iter_mut().find(|keeper| matches(keeper)).map_or(&mut self.current, |one| &mut one.connection)
    }

    fn keeper_of_run(&mut self, run: &RunId) -> &mut Connection {
        self.keeper(|keeper| keeper.connection.knows(run))
    }

    fn keeper_of_plan(&mut self, plan: &LaunchPlan) -> &mut Connection {
        self.keeper(|keeper| plan.alongside().is_some_and(|run| keeper.connection.knows(&run)))
    }

    fn keeper_of_terminal(&mut self, instance: &InstanceId) -> &mut Connection {
        self.keeper(|keeper| keeper.has_terminal(instance))
    }

    // Events.

    fn update_current(&mut self, update: Update) {
        match update {
            Update::Events(events) => return self.events.extend(events),
            Update::Reconnected(missed) => {
                self.events.extend(missed);
                self.introduce();
            }
            Update::Started(kept) => {
                if std::mem::take(&mut self.is_table_due) {
                    self.report_table(kept);
                }
                self.introduce();
            }
            Update::Gone => self.lose_current(),
        }
        self.publish();
    }

    fn update_retiring(&mut self, index: usize, update: Update) {
        let is_gone = matches!(update, Update::Gone);
        match update {
            Update::Events(events) | Update::Reconnected(events) => self.events.extend(events),
            Update::Started(_) => unreachable!("a retiring keeper is never restarted"),
            Update::Gone => {
                let Losses { runs, plans } = self.retiring[index].connection.take_losses();
                self.events.extend(runs.into_iter().map(|run| ProcessEvent::Lost { run }));
                self.events.extend(plans.iter().map(failed_with_keeper));
            }
        }
        // This precedes the delivery of an exit, so the log is released before the engine can start a replacement.
        self.release(index);
        if is_gone {
            self.retiring.remove(index);
            self.publish();
        }
    }

    /// Reports what was lost with the current keeper, and replaces the keeper unless the node is shutting down.
    fn lose_current(&mut self) {
        let is_last = self.retiring.is_empty();
        // Requests that were meant for the lost keeper must not reach the next one.
        while let Ok(ask) = self.queue.try_recv() {
            self.ask(ask);
        }
        for (run, _) in std::mem::take(&mut self.ahead).into_values() {
            self.preparation.cancel(&run);
        }
        let Losses { runs, mut plans } = self.current.take_losses();
        if !self.current.is_shutting_down() {
            self.current.restart();
        }
        if is_last {
            plans.extend(self.preparation.cancel_all().map(|plan| *plan));
            // The engine repeats checks with the next keeper.
            self.events.extend(plans.iter().filter(|plan| plan.check.is_none()).map(failed_with_keeper));
            self.events.push(ProcessEvent::KeeperLost);
            self.is_table_due = true;
            return;
        }
        self.events.extend(runs.into_iter().map(|run| ProcessEvent::Lost { run }));
        for plan in plans {
            // A failed start check would be blamed on the revision.
            match plan.check.is_some() && plan.alongside().is_none() {
                true => self.send_plan(Box::new(plan)),
                false => self.events.push(failed_with_keeper(&plan)),
            }
        }
    }

    fn report_table(&mut self, kept: Vec<Kept>) {
        self.ports.adopt(&kept);
        self.names.adopt(&kept);
        self.events.extend(reports(&kept));
        self.events.push(ProcessEvent::Holding(kept));
    }

    async fn deliver(&mut self) {
        for event in std::mem::take(&mut self.events) {
            match &event {
                ProcessEvent::Checked { run, error: Some(error) }
                    if self
                        .connections()
                        .any(|one| one.sessions.has_ended(run, Err(ShellError::Temporary(error.clone())))) =>
                {
                    continue;
                }
                ProcessEvent::LaunchFailed { run, .. }
                | ProcessEvent::Exited { run, .. }
                | ProcessEvent::Lost { run } => {
                    self.ports.ended(run);
                    self.names.ended(run);
                }
                _ => {}
            }
            // A node that is shutting down has stopped listening, but may still be waiting for its instances to exit.
            let _ = self.inputs.send(event).await;
        }
    }

    // What the keepers share.

    /// Tells the current keeper, ahead of any launch, about the runs and sockets of the other keepers.
    fn introduce(&mut self) {
        let runs = self.retiring.iter().flat_map(Retiring::foreign_runs).collect();
        let mut requests = vec![(Request::ForeignRuns { runs }, Vec::new())];
        requests.extend(self.retiring.iter().flat_map(Retiring::socket_requests));
        self.current.send_first(requests);
    }

    /// Tells the current keeper which runs of a retiring keeper have finished.
    fn release(&mut self, index: usize) {
        let finished = self.retiring[index].release();
        if !finished.is_empty() {
            finished.into_iter().for_each(|run| self.current.send(Request::ForeignRunEnded { run }));
            self.publish();
        }
    }

    fn publish(&mut self) {
        let pids = self.connections().filter_map(|connection| connection.pid).collect();
        self.pids.send_replace(pids);
        self.limitations.send_replace(self.retiring.iter().flat_map(Retiring::limitations).collect());
    }
}

/// The next update of any retiring keeper, with the keeper's index. Cancel-safe.
async fn next_of(retiring: &mut [Retiring]) -> (usize, Update) {
    if retiring.is_empty() {
        return std::future::pending().await;
    }
    let (update, index, _) = select_all(retiring.iter_mut().map(|keeper| Box::pin(keeper.connection.next()))).await;
    (index, update)
}

fn failed_with_keeper(plan: &LaunchPlan) -> ProcessEvent {
    failed(plan, "the keeper exited before it could start the program".to_owned())
}
