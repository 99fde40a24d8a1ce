//! Removes working directories, volumes and logs of deleted services, and logs of jobs that the ledger has forgotten.
//! Pure.
//!
//! The data is removed a day after this node learns of the deletion. The day is counted in node uptime and stored on
//! disk, so a wall clock jump cannot destroy data, and a node that was off during the deletion starts counting when it
//! returns. Data left by earlier versions is treated the same way.
//!
//! A new service of the same name gets its own files. Logs are shared by all services of a name.
//!
//! `service delete --keep-data` writes a final revision with that flag, which every node finds behind the deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{
    RunId, ServiceName, VolumeId, WorkflowRunId, attempt_digits, job_digits, job_service, workflow_run_digits,
    workflow_run_service,
};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::revision::Revision;
use narun_ledger_core::question::{Answer, Question};

use crate::ClusterState;
use crate::components::Component;
use crate::effect::{Effect, Table};
use crate::input::Data;
use crate::out::Out;
use crate::traffic::proxy::Proxies;

/// How long data outlives its service: long enough to notice an accidental deletion and restore the service.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// How many deleted services of one name keep their files. Scripts may deploy and delete all day.
const KEPT_MAX: usize = 3;

/// How often a node scans for leftover data. A scan lists some directories and writes a row for each service with
/// leftovers. A restart loses the time counted since the last scan.
const POLL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The scan interval while there are workspaces, which may be large.
const LOOK_FOR_WORKSPACES_EVERY: Duration = Duration::from_secs(60);

/// A node also scans once it has started this many jobs since its last scan, or this share of the jobs whose logs it
/// stores if that is more. So the logs of forgotten jobs are a few percent of all, and a job's share of the cost of
/// scans is constant.
const LOOK_AFTER_JOBS_MIN: usize = 64;
const LOOK_AFTER_SHARE: usize = 32;

/// The request ID for asking which jobs the ledger has forgotten. The runner's IDs count up from 0.
pub(crate) const JOBS_QUESTION: u64 = (1 << 63) - 1;

/// The maximum number of jobs per request. The next scan continues with the rest.
const JOBS_ASKED_MAX: usize = 20_000;

/// Key prefix of the rows that record how long data has been unused. The service name follows, and for files also their
/// origin.
const LEFT: &[u8] = b"left/";

/// The state of orphaned data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Left {
    /// How long the data has been orphaned, in milliseconds of node uptime.
    #[n(0)]
    for_ms: u64,
    /// The data is kept permanently.
    #[n(1)]
    is_kept: bool,
}

/// Orphaned data on this node.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    left: BTreeMap<(ServiceName, Data), Left>,
    /// Data that is being removed. Nothing of that name is started in the meantime.
    removing: BTreeSet<(ServiceName, Data)>,
    /// A scan is in progress.
    is_asked: bool,
    /// When the last scan finished.
    looked_at: Option<Mono>,
    /// The workflow runs that have workspaces on this node, by the first half of their IDs.
    workspaces: BTreeSet<u64>,
    /// A step has used a workspace since the last scan.
    has_workspace: bool,
    /// The number of jobs and workflow runs whose data the last scan has found.
    jobs_found: usize,
    /// The number of jobs that have started since.
    jobs_begun: usize,
    /// The first job that the last request had no room for.
    next_job: u64,
}

fn row_key((service, data): &(ServiceName, Data)) -> Vec<u8> {
    let name = match data {
        Data::Logs => service.to_string(),
        Data::Files(origin) => format!("{service}/{origin}"),
    };
    [LEFT, name.as_bytes()].concat()
}

fn parse_row_key(key: &[u8]) -> Option<(ServiceName, Data)> {
    let name = std::str::from_utf8(key.strip_prefix(LEFT)?).ok()?;
    match name.split_once('/') {
        None => Some((ServiceName::new(name).ok()?, Data::Logs)),
        Some((name, origin)) => Some((ServiceName::new(name).ok()?, Data::Files(origin.parse().ok()?))),
    }
}

impl Leftovers {
    /// Loads a stored row if it has this prefix.
    pub(crate) fn restore(&mut self, key: &[u8], row: &[u8]) {
        if let (Some(data), Ok(left)) = (parse_row_key(key), minicbor::decode(row)) {
            self.left.insert(data, left);
        }
    }

    /// Whether data of that name is being removed.
    pub(crate) fn is_removing(&self, service: &ServiceName) -> bool {
        self.removing.iter().any(|(name, _)| name == service)
    }

    fn look_every(&self) -> Duration {
        let has_workspaces = self.has_workspace || !self.workspaces.is_empty();
        if has_workspaces { LOOK_FOR_WORKSPACES_EVERY } else { POLL_INTERVAL }
    }

    fn is_due(&self, now: Mono) -> bool {
        self.jobs_begun >= LOOK_AFTER_JOBS_MIN.max(self.jobs_found / LOOK_AFTER_SHARE)
            || self.looked_at.is_none_or(|at| at + self.look_every() <= now)
    }

    /// Records a new job, for which the ledger may forget an old one.
    pub(crate) fn began_job(&mut self) {
        self.jobs_begun += 1;
    }

    /// Records that a step has used a workspace.
    pub(crate) fn worked_in_workspace(&mut self) {
        self.has_workspace = true;
    }
}

impl Component for Leftovers {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let is_due = self.is_due(cluster.now.mono);
        // Until the keeper has reported, it is unknown what is running.
        if is_due && !self.is_asked && cluster.instances.is_known() {
            self.is_asked = true;
            out.act(Effect::ListData);
        }
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        self.looked_at.filter(|_| !self.is_asked && cluster.instances.is_known()).map(|at| at + self.look_every())
    }
}

impl Leftovers {
    /// Handles the result of a scan.
    pub(crate) fn found_data(
        &mut self,
        cluster: &ClusterState,
        mut found: BTreeSet<(ServiceName, Data)>,
        proxies: &Proxies,
        out: &mut Out,
    ) {
        cluster.found_attempts(found.extract_if(.., |(name, _)| attempt_digits(name).is_some()), out);
        let is_asked_for = |name: &ServiceName| job_digits(name).or_else(|| workflow_run_digits(name)).is_some();
        self.found_jobs(found.extract_if(.., |(name, _)| is_asked_for(name)), out);
        let now = cluster.now.mono;
        let passed = self.looked_at.map_or(Duration::ZERO, |at| now.since(at));
        let passed_ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        self.is_asked = false;
        self.looked_at = Some(now);
        // Their retention may have expired.
        out.dirty.services.extend(cluster.deleted_services());
        let orphaned: BTreeSet<_> =
            found.into_iter().filter(|(name, data)| !proxies.uses(name) && cluster.is_orphaned(name, *data)).collect();
        for (data, _) in self.left.extract_if(.., |data, _| !orphaned.contains(data)) {
            out.remove(Table::Meta, &row_key(&data));
        }
        for key in &orphaned {
            let before = self.left.get(key).copied();
            let is_kept = before.is_some_and(|left| left.is_kept) || cluster.keeps_data(key);
            let for_ms = before.map_or(0, |left| left.for_ms.saturating_add(if is_kept { 0 } else { passed_ms }));
            let left = Left { for_ms, is_kept };
            if before != Some(left) {
                let row = minicbor::to_vec(left).expect("encoding into memory cannot fail");
                out.put(Table::Meta, &row_key(key), row);
                self.left.insert(key.clone(), left);
            }
            let (name, data) = key;
            let of_name = orphaned.range((name.clone(), Data::Files(0))..).take_while(|(other, _)| other == name);
            let is_over = match data {
                // The logs mark the files as narun's, so they go last.
                Data::Logs if of_name.clone().next().is_some() => false,
                Data::Files(origin)
                    if of_name.filter(|(_, other)| *other > Data::Files(*origin)).count() >= KEPT_MAX =>
                {
                    true
                }
                _ => u128::from(for_ms) >= KEPT_FOR.as_millis(),
            };
            if !is_kept && is_over && self.removing.insert(key.clone()) {
                out.act(Effect::RemoveData(name.clone(), *data));
            }
        }
    }

    /// Asks the ledger which of these jobs with logs, and workflow runs with workspaces, it has forgotten.
    fn found_jobs(&mut self, found: impl Iterator<Item = (ServiceName, Data)>, out: &mut Out) {
        self.workspaces.clear();
        self.has_workspace = false;
        let start = |(name, _): (ServiceName, Data)| {
            let digits = job_digits(&name).or_else(|| workflow_run_digits(&name))?;
            let start = u64::from_str_radix(digits, 16).ok()?;
            if workflow_run_digits(&name).is_some() {
                self.workspaces.insert(start);
            }
            Some(start)
        };
        let jobs: BTreeSet<u64> = found.filter_map(start).collect();
        (self.jobs_found, self.jobs_begun) = (jobs.len(), 0);
        if !jobs.is_empty() {
            let first = self.next_job;
            let mut jobs = jobs.range(first..).chain(jobs.range(..first)).copied();
            let question = Question::Absent(jobs.by_ref().take(JOBS_ASKED_MAX).collect());
            self.next_job = jobs.next().unwrap_or_default();
            out.act(Effect::AskLedger { id: JOBS_QUESTION, question });
        }
    }

    /// Removes the output of jobs that the ledger has forgotten.
    pub(crate) fn jobs_answered(&self, cluster: &ClusterState, answer: &Answer, out: &mut Out) {
        let Answer::Absent(jobs) = answer else { return };
        let mut forgotten = BTreeSet::new();
        for job in jobs {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&job.to_be_bytes());
            let workspaces = workflow_run_service(WorkflowRunId(id));
            if self.workspaces.contains(job) && !cluster.runs.works_in(&workspaces) {
                out.act(Effect::RemoveData(workspaces, Data::Files(0)));
                continue;
            }
            let name = job_service(RunId(id));
            if !cluster.runs.has_attempts(&name) {
                forgotten.insert(name);
            }
        }
        if !forgotten.is_empty() {
            out.act(Effect::RemoveJobLogs(forgotten));
        }
    }

    pub(crate) fn removed_data(&mut self, service: &ServiceName, data: Data, out: &mut Out) {
        let key = (service.clone(), data);
        self.removing.remove(&key);
        if self.left.remove(&key).is_some() {
            out.remove(Table::Meta, &row_key(&key));
        }
        // The service may have been deployed again in the meantime.
        out.dirty.services.insert(service.clone());
    }
}

impl ClusterState {
    /// Whether data belongs to no service and is not in use.
    fn is_orphaned(&self, name: &ServiceName, data: Data) -> bool {
        let mut volumes = self.reports.volumes_on(&self.me).iter().map(|held| &held.id);
        let awaits_rename = |id: &VolumeId| id.instance.service == *name && self.due_name(id).is_some();
        if self.services.unreadable().contains(name) || volumes.any(awaits_rename) {
            return false;
        }
        match self.services.get(name) {
            Some(service) => matches!(data, Data::Files(origin) if origin != service.current.revision.origin),
            None => !self.instances.has(name) && !self.runs.has_attempts(name),
        }
    }

    /// Removes the working directories of finished attempts. Such a directory remains only if the node crashed.
    fn found_attempts(&self, found: impl Iterator<Item = (ServiceName, Data)>, out: &mut Out) {
        for (name, data) in found.filter(|(_, data)| *data != Data::Logs) {
            if !self.runs.works_in(&name) {
                out.act(Effect::RemoveData(name, data));
            }
        }
    }

    /// Whether a service was deleted with `--keep-data`.
    fn keeps_data(&self, (name, data): &(ServiceName, Data)) -> bool {
        let content = self.catalog.get(&DocKey::service(name)).map(|entry| entry.content());
        let last = content.and_then(|content| content.revisions.get(&content.current?));
        let last = last.and_then(|body| minicbor::decode::<Revision>(body).ok());
        last.is_some_and(|last| last.keep_data && !matches!(data, Data::Files(origin) if *origin != last.origin))
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::attempt_service;

    use super::*;
    use crate::input::{FilesEvent, Input, LedgerEvent, Request};
    use crate::tests::Node;

    fn web() -> ServiceName {
        ServiceName::new("web").unwrap()
    }

    /// Responds to scans as a host that has data of `web`.
    fn answer(node: &mut Node) {
        let asked = node.take(|effect| matches!(effect, Effect::ListData).then_some(()));
        asked.iter().for_each(|()| {
            node.input(Input::Files(FilesEvent::Data([(web(), Data::Logs), (web(), Data::Files(0))].into())));
        });
    }

    /// Carries out all pending effects. Returns how many programs were started.
    fn settle(node: &mut Node) -> usize {
        answer(node);
        node.obey().len()
    }

    /// Advances time. Returns the data that the engine asked to remove.
    fn wait(node: &mut Node, span: Duration) -> Vec<Data> {
        let until = node.now.mono + span;
        while node.now.mono < until {
            answer(node);
            // Jump like a suspended host, because stepping through each second of a day is too slow.
            node.jump(POLL_INTERVAL.min(until.since(node.now.mono)));
        }
        node.take(|effect| match effect {
            Effect::RemoveData(_, data) => Some(*data),
            _ => None,
        })
    }

    fn deployed_and_deleted(keep_data: bool) -> Node {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        settle(&mut node);
        assert!(wait(&mut node, 2 * KEPT_FOR).is_empty(), "it is there");
        node.request(Request::Delete { service: web(), keep_data }).unwrap();
        settle(&mut node);
        node
    }

    #[test]
    fn data_goes_a_day_after_its_service() {
        let mut node = deployed_and_deleted(false);
        assert!(wait(&mut node, KEPT_FOR - POLL_INTERVAL).is_empty());
        assert_eq!(wait(&mut node, 3 * POLL_INTERVAL), [Data::Files(0)]);
        // Nothing of that name is started until the data is removed.
        node.deploy("{name: web, tag: v2}").unwrap();
        assert_eq!(settle(&mut node), 0);
        let files = (web(), Data::Files(0));
        assert!(node.stored.contains_key(&(Table::Meta, row_key(&files))));
        node.input(Input::Files(FilesEvent::Removed(web(), files.1)));
        assert_eq!(settle(&mut node), 1);
        assert!(!node.stored.contains_key(&(Table::Meta, row_key(&files))));
    }

    #[test]
    fn the_day_is_that_of_a_node_that_runs() {
        let mut node = deployed_and_deleted(false);
        // The wall clock jumps a year ahead.
        node.now.wall = node.now.wall.plus(365 * KEPT_FOR);
        assert!(wait(&mut node, KEPT_FOR / 2).is_empty());
        let mut node = Node::start(1, None, node.stored, node.now.mono.0);
        assert!(wait(&mut node, KEPT_FOR / 3).is_empty());
        assert_eq!(wait(&mut node, KEPT_FOR / 3), [Data::Files(0)], "what has passed before the restart counts");
    }

    #[test]
    fn a_new_service_does_not_keep_the_files_of_the_old_one() {
        let mut node = deployed_and_deleted(false);
        node.deploy("{name: web, tag: v2}").unwrap();
        assert_eq!(settle(&mut node), 1);
        assert_eq!(wait(&mut node, 2 * KEPT_FOR), [Data::Files(0)], "its logs go on");
    }

    #[test]
    fn logs_go_after_the_files() {
        let mut node = deployed_and_deleted(false);
        assert_eq!(wait(&mut node, 2 * KEPT_FOR), [Data::Files(0)]);
        node.input(Input::Files(FilesEvent::Removed(web(), Data::Files(0))));
        node.input(Input::Files(FilesEvent::Data([(web(), Data::Logs)].into())));
        let removed = node.take(|effect| matches!(effect, Effect::RemoveData(_, Data::Logs)).then_some(()));
        assert_eq!(removed.len(), 1);
    }

    #[test]
    fn of_many_deleted_services_the_last_are_kept() {
        let mut node = deployed_and_deleted(false);
        let found = [0, 3, 5, 7, 9].map(|origin| (web(), Data::Files(origin)));
        node.input(Input::Files(FilesEvent::Data(found.into())));
        let removed = node.take(|effect| match effect {
            Effect::RemoveData(_, data) => Some(*data),
            _ => None,
        });
        assert_eq!(removed, [Data::Files(0), Data::Files(3)]);
    }

    #[test]
    fn workspaces_go_with_their_runs() {
        let mut node = Node::founder();
        settle(&mut node);
        let (open, over, lost) = (WorkflowRunId([1; 16]), WorkflowRunId([2; 16]), RunId([3; 16]));
        let found = [workflow_run_service(open), workflow_run_service(over), attempt_service(lost)]
            .map(|name| (name, Data::Files(0)));
        node.input(Input::Files(FilesEvent::Data(found.into())));
        let removed = |effect: &Effect| match effect {
            Effect::RemoveData(name, Data::Files(0)) => Some(name.clone()),
            _ => None,
        };
        assert_eq!(node.take(removed), [attempt_service(lost)], "nothing works there any more");
        let start = |run: WorkflowRunId| u64::from_be_bytes(*run.0.first_chunk().unwrap());
        let asked = node.take(|effect| match effect {
            Effect::AskLedger { id: JOBS_QUESTION, question } => Some(question.clone()),
            _ => None,
        });
        assert_eq!(asked, [Question::Absent(vec![start(open), start(over)])]);
        let answer = Answer::Absent(vec![start(over)]);
        node.input(Input::Ledger(LedgerEvent::Answered { id: JOBS_QUESTION, answer }));
        assert_eq!(node.take(removed), [workflow_run_service(over)]);
    }

    #[test]
    fn a_busy_node_scans_early_and_removes_forgotten_logs_at_once() {
        let mut node = Node::founder();
        answer(&mut node);
        let scans_after = |node: &mut Node, jobs: usize| {
            (0..jobs).for_each(|_| node.engine.components.leftovers.began_job());
            node.input(Input::Tick);
            node.take(|effect| matches!(effect, Effect::ListData).then_some(())).len()
        };
        assert_eq!([LOOK_AFTER_JOBS_MIN - 1, 1].map(|jobs| scans_after(&mut node, jobs)), [0, 1]);
        node.input(Input::Ledger(LedgerEvent::Answered { id: JOBS_QUESTION, answer: Answer::Absent(vec![1, 2, 3]) }));
        let removed = node.take(|effect| match effect {
            Effect::RemoveJobLogs(jobs) => Some(jobs.len()),
            _ => None,
        });
        assert_eq!(removed, [3]);
    }

    #[test]
    fn scans_ask_about_every_job_even_if_one_request_cannot() {
        let mut node = Node::founder();
        let logs = |number: u64| (job_service(RunId((u128::from(number) << 64).to_be_bytes())), Data::Logs);
        let found: BTreeSet<_> = (0..=JOBS_ASKED_MAX as u64).map(logs).collect();
        node.input(Input::Files(FilesEvent::Data(found.clone())));
        node.input(Input::Files(FilesEvent::Data(found.clone())));
        let asked = node.take(|effect| match effect {
            Effect::AskLedger { question: Question::Absent(jobs), .. } => Some(jobs.clone()),
            _ => None,
        });
        assert!(asked.iter().all(|jobs| jobs.len() == JOBS_ASKED_MAX));
        assert_eq!(BTreeSet::from_iter(asked.concat()).len(), found.len());
    }

    #[test]
    fn data_that_is_to_be_kept_stays() {
        let mut node = deployed_and_deleted(true);
        assert!(node.engine.view().services.is_empty());
        assert!(wait(&mut node, 10 * KEPT_FOR).is_empty());
        let mut node = Node::start(1, None, node.stored, node.now.mono.0);
        assert!(wait(&mut node, 3 * KEPT_FOR).is_empty());
    }
}
