//! Planned operations: departures, drains, restores and the deletion of volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinHandle;

use narun_core::refusal::Refusal;
use narun_engine::effect::Response;
use narun_engine::input::{Departing, Request, WhichVolumes};
use narun_engine::view::VolumeState;
use narun_ledger::command::Command;
use narun_ledger::job::QueueUpdate;
use narun_ledger::question::{Answer, Question};
use narun_spec::QUEUE_DEFAULT;
use narun_spec::workflow::graph::Outcome;

use super::Story;
use crate::host::Rollback;
use crate::operations::{Deployment, anywhere, service_name};
use crate::operator::Operator;
use crate::program::Program;
use crate::random_seeds::REST;
use crate::world::World;

const HOW: Departing = Departing { force: false, waits_for_work: true, within: Duration::from_secs(100) };

/// Large enough that a copy takes longer than a change of voters.
const LARGE_FILE: u64 = 100 << 20;

type Leaving = JoinHandle<Result<Response, Refusal>>;

impl Story {
    async fn join_one(&mut self) {
        let member = self.any_member();
        self.world.join(self.spare, member).await;
        self.spare += 1;
    }

    fn begin_leave(&self, host: usize) -> Leaving {
        let at = Operator::at(&self.world, host);
        tokio::spawn(async move { at.request(Request::Leave(HOW)).await })
    }

    /// Waits for the response to a departure, and returns the refusal if there is one.
    async fn end_leave(&mut self, host: usize, leaving: Leaving) -> Option<Refusal> {
        let refusal = self.world.answer(leaving).await.err().filter(|_| self.world.hosts[host].belongs());
        match refusal {
            Some(_) => self.count("refused departures", 1),
            None => {
                self.world.journal.strike(self.world.hosts[host].key);
                self.count("departures", 1);
            }
        }
        refusal
    }

    /// Replaces the members, one or two at a time and as fast as the commands return, while a plan waits.
    pub(super) async fn replace_every_node(&mut self) {
        let (old, held) = (self.members(), self.waiting_run("held").await);
        self.insist("a deploy", async |at| at.deploy(Deployment::new("web", "web", anywhere(2))).await.ok()).await;
        self.insist("a file", async |at| at.add_file("large", LARGE_FILE).await.ok()).await;
        let together = self.stream.random_range(1..=2);
        for hosts in old.chunks(together) {
            for _ in hosts {
                self.join_one().await;
            }
            self.request_something();
            for host in hosts {
                if self.stream.random_bool(0.5) {
                    let node = self.world.hosts[*host].name.clone();
                    self.world.ask(*host, Request::DrainNode { node }).await;
                }
            }
            let leaving: Vec<_> = hosts.iter().map(|host| (*host, self.begin_leave(*host))).collect();
            for (host, leaving) in leaving {
                let refusal = self.end_leave(host, leaving).await;
                assert_eq!(refusal, None, "n{host} cannot leave although all is well");
            }
        }
        self.settle().await;
        self.check();
        self.insist("an approval", move |at| async move { at.decide(held, true).await }).await;
        let run = self.until_run(held, |run| run.end.is_some()).await;
        assert!(run.end.is_some_and(|end| end.outcome == Outcome::Succeeded), "the waiting plan is lost: {run:#?}");
    }

    /// The only two nodes that may read a secret leave at the same time.
    pub(super) async fn two_leave_at_once(&mut self) {
        self.join_one().await;
        self.settle().await;
        // Voters give up their votes one after the other, but nothing else separates two members without a vote.
        let voters = async |at: Operator| match at.ask(Question::Status).await {
            Answer::Status(status) => Some(status.voters),
            _ => None,
        };
        self.world.run_for(Duration::from_secs(5)).await;
        let (voters, mut members) = (self.insist("the voters are known", voters).await, self.members());
        members.sort_by_key(|host| voters.contains(&self.world.hosts[*host].key));
        let hosts = [members[0], members[1]];
        let nodes: BTreeSet<_> = hosts.iter().map(|host| self.world.hosts[*host].name.clone()).collect();
        let set = move |at: Operator| {
            let nodes = nodes.clone();
            async move { at.set_secret("of-two", nodes).await.ok() }
        };
        self.insist("a secret", set).await;
        let knows =
            |world: &World, host: &usize| world.view(*host).secrets.iter().any(|it| it.name.as_str() == "of-two");
        let is_known =
            |world: &World| hosts.iter().all(|host| knows(world, host)).then_some(()).ok_or_else(String::new);
        self.world.until(REST, "both know the secret", is_known).await;
        let mut refusals = Vec::new();
        for (host, leaving) in hosts.map(|host| (host, self.begin_leave(host))) {
            refusals.extend(self.end_leave(host, leaving).await);
        }
        self.settle().await;
        self.check();
        assert!(matches!(&refusals[..], [only] if only.message.contains("of-two")), "{refusals:?}");
    }

    /// A host dies and is removed and replaced, and then two nodes leave at once.
    pub(super) async fn remove_one_and_two_leave(&mut self) {
        let dead = self.any_member();
        self.request_something();
        self.world.run_for(Duration::from_millis(300)).await;
        self.world.kill(dead).await;
        self.world.run_for(Duration::from_secs(12)).await;
        let (node, at) = (self.world.hosts[dead].name.clone(), self.any_operator());
        let how = Departing { waits_for_work: false, ..HOW };
        if self.wait(async move { at.request(Request::RemoveNode { node, how }).await }).await.is_ok() {
            self.world.journal.strike(self.world.hosts[dead].key);
            self.count("departures", 1);
            self.join_one().await;
        } else {
            // It has the last copy of something.
            self.count("refused departures", 1);
            self.world.start(dead).await;
        }
        self.two_leave_at_once().await;
    }

    async fn pause_queue(&mut self, is_paused: bool) {
        let pause = move |at: Operator| async move {
            let update = QueueUpdate { is_paused: Some(is_paused), ..QueueUpdate::default() };
            let command = Command::UpdateQueue { queue: service_name(QUEUE_DEFAULT), update };
            matches!(at.ask(Question::Propose(command)).await, Answer::Applied { .. }).then_some(())
        };
        self.insist("the queue changes", pause).await;
    }

    /// Backs up the only node while work is queued, lets that work run, and restores the backup.
    pub(super) async fn back_up_and_restore(&mut self) {
        self.pause_queue(true).await;
        for _ in 0..8 {
            let program = Program::Ends { code: 0, after_ms: 3_000 };
            let (at, job) =
                (self.any_operator(), Deployment::new("job", &self.name("x"), anywhere(1)).program(program));
            self.wait(async move { at.submit_job(job).await }).await;
        }
        self.insist("a run starts", async |at| at.run_workflow("wide").await).await;
        self.pause_queue(false).await;
        self.world.run_for(Duration::from_secs(1)).await;
        let backup = self.world.hosts[0].picture();
        let pause = crate::random::millis(&mut self.stream, 22_000, 40_000);
        self.world.run_for(pause).await;
        self.note_slots().await;
        self.world.kill(0).await;
        self.world.hosts[0].put_back(&backup, Rollback::OfDirectory);
        self.world.start(0).await;
        self.world.run_for(Duration::from_secs(25)).await;
        self.note_slots().await;
        self.check();
        self.count("restores", 1);

        let Some(Ok(Response::Problems(problems))) = self.world.ask(0, Request::Problems).await else {
            panic!("no list")
        };
        assert!(problems.iter().any(|problem| problem.code.words().0 == "jobs-held"), "{problems:#?}");
        self.cancel_held_jobs().await;
    }

    async fn cancel_held_jobs(&mut self) {
        let cancel = async |at: Operator| {
            let query = narun_ledger::job::JobQuery { limit: 200, ..Default::default() };
            let Answer::Jobs(page) = at.ask(Question::Jobs(query)).await else { return None };
            for job in page.jobs.iter().filter(|job| job.is_held) {
                at.ask(Question::Propose(Command::Cancel { job: job.run.id })).await;
            }
            page.jobs.iter().all(|job| !job.is_held).then_some(())
        };
        self.insist("the held jobs are cancelled", cancel).await;
        let cancel = async |at: Operator| {
            let waiting = at.workflow_runs(super::work::in_states(None, &["waiting"])).await?;
            for run in waiting.iter().filter(|run| run.is_restored) {
                at.ask(Question::Propose(Command::CancelWorkflowRun { workflow_run: run.new.id })).await;
            }
            waiting.iter().all(|run| !run.is_restored).then_some(())
        };
        self.insist("the restored runs are cancelled", cancel).await;
    }

    /// Deletes the volume of a stopped service while its node is down, and restores it after the node is back.
    pub(super) async fn delete_and_undelete_volume(&mut self) {
        let db = || Deployment::new("db", "db", anywhere(1)).volume("data");
        self.insist("a deploy", move |at| async move { at.deploy(db()).await.ok() }).await;
        self.until_volume(VolumeState::Used, "the volume is used").await;
        self.insist("a stop", async |at| at.request(Request::Stop { service: service_name("db") }).await.ok()).await;
        self.until_volume(VolumeState::Idle, "the volume is idle").await;
        let members = self.members();
        let home = members.iter().find(|host| !self.world.hosts[**host].keeper.volumes().is_empty());
        let home = *home.expect("a member has the volume");
        if members.len() > 1 {
            self.world.kill(home).await;
        }
        let which = || WhichVolumes { service: service_name("db"), index: None, name: None, node: None, unused: false };
        let delete = move |at: Operator| async move {
            at.request(Request::DeleteVolumes { which: which(), now: false }).await.ok()
        };
        self.insist("a deletion", delete).await;
        self.world.heal(&[]).await;
        self.until_volume(VolumeState::Deleted, "the deleted volume is kept").await;
        let undelete = move |at: Operator| async move { at.request(Request::UndeleteVolumes(which())).await.ok() };
        self.insist("an undeletion", undelete).await;
        self.until_volume(VolumeState::Idle, "the volume is back").await;
        assert_eq!(self.world.hosts[home].keeper.volumes().len(), 1);
        self.settle().await;
        // The ledger gives up the work that the host had when it was killed.
        self.world.run_for(Duration::from_secs(5)).await;
    }

    async fn until_volume(&mut self, state: VolumeState, what: &str) {
        let members = self.members();
        let is_so = |world: &World| {
            let states = |host: &usize| world.view(*host).volumes.iter().map(|volume| volume.state).collect::<Vec<_>>();
            members
                .iter()
                .map(states)
                .find(|states| *states != [state])
                .map_or(Ok(()), |states| Err(format!("{states:?}")))
        };
        self.world.until(REST, what, is_so).await;
    }
}
