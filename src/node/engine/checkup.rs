//! The problems that take a search or a request to the ledger to find. Pure.
//!
//! The read model derives the problems of nodes, services and instances on every change. Those of schedules, workflows,
//! jobs, secrets, blobs and the ledger are searched for periodically, and whenever a client asks for all problems.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use narun_blobs_core::plan::COPIES;
use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, ServiceName, WorkflowName};
use narun_core::reason::Reason;
use narun_core::stored_program::named;
use narun_core::time::Mono;
use narun_ledger_core::question::{Answer, FailedCronJob, Question};
use narun_ledger_core::survey::{FailedWorkflow, Survey, SurveyScope, Usage, WaitingJobs, Work};
use narun_ledger_core::workflow_run::commit::UnreportedWorkflow;
use narun_spec::RunMode;
use narun_spec::workflow::outline::Outline;

use crate::ClusterState;
use crate::components::Component;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::view::{Problem, ProblemCode};

/// The interval between searches. Each costs the ledger's leader one query per node.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// The update about a deploy may arrive this long before the one about its upload.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// How long a blob may have too few copies before that is reported. Most repairs are faster.
const REPAIRED_WITHIN: Duration = Duration::from_secs(30);

/// Maximum blobs with too few copies that are listed. More of them have a common cause.
const BLOBS_LISTED_MAX: usize = 10;

#[derive(Debug, Default)]
pub(crate) struct Checkup {
    due: Mono,
    /// The ledger's last report.
    survey: Survey,
    /// Since when each blob has had too few copies.
    short_since: BTreeMap<BlobHash, Mono>,
    problems: Vec<Problem>,
}

impl Checkup {
    /// Keeps what a response of the ledger says about problems.
    pub(crate) fn note(&mut self, answer: &Answer) {
        match answer {
            Answer::Survey(survey) => self.survey = Survey { unstarted: Vec::new(), ..Survey::clone(survey) },
            Answer::Failed(failed) => self.survey.failed.clone_from(failed),
            _ => {}
        }
    }

    /// Schedules a search no later than `due`.
    pub(crate) fn hurry(&mut self, due: Mono) {
        self.due = self.due.min(due);
    }
}

fn problem(subject: &dyn Display, code: ProblemCode, message: String, hint: &str) -> Problem {
    Problem { subject: subject.to_string(), code, message, hint: hint.to_owned() }
}

impl Component for Checkup {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        if self.due > cluster.now.mono {
            return;
        }
        self.due = cluster.now.mono + CHECK_EVERY;
        if cluster.may_survey() {
            out.call(Call::Checkup, Question::Survey(SurveyScope::default()));
        } else if cluster.may_ask_for_failures() {
            out.call(Call::Checkup, Question::Failed);
        } else {
            self.search_problems(cluster, out);
        }
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        Some(self.due)
    }

    fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl Checkup {
    pub(crate) fn search_problems(&mut self, cluster: &ClusterState, out: &mut Out) {
        // Until then, anything could seem to be missing.
        if !cluster.caught_up {
            return;
        }
        let mut problems = self.ledger_problems(cluster);
        problems.extend(cluster.order_problems());
        problems.extend(self.schedule_problems(cluster));
        problems.extend(self.workflow_problems(cluster));
        problems.extend(self.job_problems(cluster));
        problems.extend(cluster.secret_problems());
        problems.extend(cluster.snapshot_problems());
        problems.extend(cluster.cluster_backup_problems());
        problems.extend(cluster.lost_blobs());
        problems.extend(self.short_blobs(cluster));
        out.dirty.problems |= problems != self.problems;
        self.problems = problems;
    }

    fn ledger_problems(&self, cluster: &ClusterState) -> Vec<Problem> {
        let full = self.survey.full.iter().map(|Usage { limit, used, max }| {
            let text = format!("is nearly full: {used} of {max} {}; past that, new ones are refused", limit.what());
            let hint = "cancel what is not needed: `narun queue list` and `narun workflow runs` show unfinished work";
            problem(&"ledger", ProblemCode::LedgerFull, text, hint)
        });
        let is_older =
            |version: &str| cluster.runs.runner().is_upgraded() && cluster.feature_of_voters().is_missing_from(version);
        let older = cluster.nodes.members().iter().filter_map(|(key, member)| {
            let version = &cluster.reports.facts(key).filter(|facts| is_older(&facts.version))?.version;
            let text = format!("runs version {version}, which cannot vote in this cluster's upgraded ledger");
            Some(problem(&member.name, ProblemCode::OlderVersion, text, "upgrade narun on that node"))
        });
        full.chain(older).collect()
    }

    fn schedule_problems(&self, cluster: &ClusterState) -> Vec<Problem> {
        let fires = |name: &ServiceName| {
            let current = cluster.services.get(name).map(|service| &service.current);
            current.is_some_and(|rev| matches!(rev.spec.mode, RunMode::Cron(_)) && !rev.is_suspended())
        };
        let mut problems = Vec::new();
        for service in cluster.services.iter().filter(|service| fires(&service.name)) {
            let name = &service.name;
            let why =
                match service.current.spec.secrets().into_iter().find(|it| !cluster.secrets.all().contains_key(*it)) {
                    Some(secret) => format!("there is no secret `{secret}`"),
                    None if cluster.leases.candidates(name).any(|node| cluster.is_up(node)) => continue,
                    None if cluster.awaits_word_on_program(service) => continue,
                    None => cluster.obstacles(service, None),
                };
            let hint = format!("make a node available for `{name}`, or deploy it with other nodes or constraints");
            let text = format!("no node can run this schedule: {why}");
            problems.push(problem(name, ProblemCode::ScheduleCannotRun, text, &hint));
        }
        let failed = self.survey.failed.iter().filter(|one| match one.cron_job.is_workflow {
            true => cluster
                .workflows
                .get(&WorkflowName::from_service_name(&one.cron_job.name))
                .is_some_and(|workflow| !workflow.file.is_paused),
            false => fires(&one.cron_job.name),
        });
        problems.extend(failed.filter_map(|one| cluster.failed_run(one)));
        problems
    }

    fn workflow_problems(&self, cluster: &ClusterState) -> Vec<Problem> {
        let is_active =
            |name: &WorkflowName| cluster.workflows.get(name).is_some_and(|workflow| !workflow.file.is_paused);
        let failed = self.survey.failed_workflows.iter().filter(|one| is_active(&one.workflow));
        let failed = failed.map(|FailedWorkflow { workflow, run, at, step, error }| {
            let text = format!("a run of this workflow failed at {at}, in step `{step}`: {error}");
            let hint = format!("`narun workflow info {run}` shows the run; a successful run or retry resolves this");
            problem(workflow, ProblemCode::WorkflowFailed, text, &hint)
        });
        let triggered =
            cluster.outlines().filter(|(name, outline)| is_active(name) && outline.triggers != Default::default());
        let blocked = triggered.filter_map(|(name, outline)| {
            let text = format!("this workflow cannot start: there is no {}", cluster.missing_for(outline)?);
            Some(problem(name, ProblemCode::WorkflowCannotStart, text, "create it, or deploy the workflow without it"))
        });
        let restored = self.survey.restored.iter().map(|(workflow, run)| {
            let text = format!("run `{run}` was restored from a backup, and may have been approved and finished since");
            let hint = format!("`narun workflow cancel {run}` ends it; approve it only if its steps may run again");
            problem(workflow, ProblemCode::RunRestored, text, &hint)
        });
        let unreported = self.survey.unreported.iter().filter_map(|UnreportedWorkflow { workflow, failed }| {
            cluster.workflows.get(workflow)?.status_target()?;
            let text =
                format!("cannot set the commit status of run `{}`: {}", failed.workflow_run, failed.error.as_ref()?);
            let hint = "check `on.webhook.status` and its token; narun retries for some hours, and with the next run";
            Some(problem(workflow, ProblemCode::CommitStatusFailed, text, hint))
        });
        let incomplete = self.survey.interrupted_states.iter().map(|(name, lock)| {
            let (cause, creator) = match lock.id == narun_ledger_core::states::RESTORED {
                true => (format!("it was restored as of {}", lock.at), "later applies"),
                false => (format!("{} was lost in an apply from {}", lock.by, lock.at), "that step"),
            };
            let text = format!("this state may lack resources: {cause}");
            let hint = format!("import what {creator} created, then confirm with `narun state unlock {name}`");
            problem(name, ProblemCode::StateIncomplete, text, &hint)
        });
        blocked
            .chain(incomplete)
            .chain(cluster.suspended_deploys())
            .chain(cluster.unsaved_states())
            .chain(failed)
            .chain(restored)
            .chain(unreported)
            .collect()
    }

    fn job_problems(&self, cluster: &ClusterState) -> Vec<Problem> {
        let stuck = self.survey.waiting.iter().filter_map(|WaitingJobs { first, body, count }| {
            let more = if *count > 1 { format!(" and {} more", count - 1) } else { String::new() };
            let text = format!("no node can run {first}{more}: {}", cluster.why_waits(body)?);
            let (subject, cancel) = match first {
                Work::WorkflowRun(workflow, id) => (workflow.to_string(), format!("workflow cancel {id}")),
                Work::Job(id) | Work::Run(_, id) => (id.to_string(), format!("job cancel {id}")),
            };
            let hint = format!("it waits until a node can run it; `narun {cancel}` cancels it");
            Some(problem(&subject, ProblemCode::JobsCannotRun, text, &hint))
        });
        let held = self.survey.held.iter().map(|(queue, count)| {
            let jobs = if *count == 1 {
                "1 job of this queue is".to_owned()
            } else {
                format!("{count} jobs of this queue are")
            };
            let text = format!("{jobs} held: the ledger was restored from a backup, and held jobs may have run since");
            let hint = format!("cancel those that have run, then release the rest with `narun queue resume {queue}`");
            problem(queue, ProblemCode::JobsHeld, text, &hint)
        });
        stuck.chain(held).collect()
    }

    /// Blobs that have had fewer reachable copies than the reachable members allow.
    fn short_blobs(&mut self, cluster: &ClusterState) -> Vec<Problem> {
        let holders = cluster.blob_holders();
        let wanted = holders.open.iter().filter(|node| cluster.is_up(node)).count().min(COPIES);
        let copies = |hash: &BlobHash| cluster.reports.holders(hash).filter(|node| cluster.is_up(node)).count();
        let is_short = |hash: &BlobHash| cluster.reports.holders(hash).next().is_some() && copies(hash) < wanted;
        let now = cluster.now.mono;
        let since = |hash| (hash, self.short_since.get(&hash).copied().unwrap_or(now));
        let short: BTreeMap<BlobHash, Mono> = cluster.needs().into_keys().filter(is_short).map(since).collect();
        let lasting = short.iter().filter(|(_, since)| now.since(**since) >= REPAIRED_WITHIN);
        let mut lasting: Vec<(usize, &BlobHash)> = lasting.map(|(hash, _)| (copies(hash), hash)).collect();
        lasting.sort_unstable();
        let references = if lasting.is_empty() { BTreeMap::new() } else { cluster.references() };
        let problems = lasting.into_iter().take(BLOBS_LISTED_MAX).filter_map(|(copies, hash)| {
            let referred = references.get(hash)?;
            let text = format!("has {copies} of {wanted} copies, and is needed for {}", referred.references.first()?);
            let hint = "narun keeps copying it; check the nodes' disks and `--repair-limit` if this lasts";
            Some(problem(&referred.name(hash), ProblemCode::TooFewCopies, text, hint))
        });
        let problems = problems.collect();
        self.short_since = short;
        problems
    }
}

impl ClusterState {
    /// Whether a ledger that is not upgraded can report the failed runs of schedules.
    pub(crate) fn may_ask_for_failures(&self) -> bool {
        self.runs.runner().is_present() && !self.runs.is_ledger_silent() && self.all_support(Feature::FailedRunsQuery)
    }

    fn order_problems(&self) -> impl Iterator<Item = Problem> {
        self.services.iter().filter(|service| service.current.spec.updates.starts_first()).filter_map(|service| {
            let hint = "run those nodes as root, or set `order: stop-first`";
            Some(problem(&service.name, ProblemCode::StopsFirst, self.why_stops_first(&service.current.spec)?, hint))
        })
    }

    fn failed_run(&self, FailedCronJob { cron_job, run }: &FailedCronJob) -> Option<Problem> {
        let (name, end) = (&cron_job.name, run.end.as_ref()?);
        let node =
            run.node.and_then(|node| self.name_of(&node).cloned().or_else(|| self.former_members().remove(&node)));
        let on = node.map_or_else(String::new, |node| format!(" on {node}"));
        let why = end.reason().or_else(|| end.code.map(|code| format!("exited with code {code}")));
        let why = why.map_or_else(String::new, |why| format!(": {why}"));
        let (due, outcome) = (format!("{}{on}", run.scheduled), format!("{}{why}", end.status.word()));
        let text = Reason::LastRunFailed { due, outcome }.to_string();
        let (code, hint) = match cron_job.is_workflow {
            true => (ProblemCode::WorkflowFailed, format!("`narun workflow history {name}` lists its slots")),
            false => {
                let id = &run.id.to_string()[..10];
                (ProblemCode::RunFailed, format!("`narun logs {name} --run {id}` shows its output"))
            }
        };
        Some(problem(name, code, text, &hint))
    }

    /// The first thing that a workflow's steps need and that does not exist.
    fn missing_for(&self, outline: &Outline) -> Option<String> {
        let secret = outline.secrets.keys().find(|name| !self.secrets.all().contains_key(*name));
        let file = outline.files.iter().find(|name| self.files.get(name).is_none());
        let used = outline.uses.iter().find(|name| self.workflows.keys().all(|known| known.as_str() != *name));
        let programs = if outline.images.is_empty() { Vec::new() } else { self.stored_programs() };
        let image = outline.images.iter().find(|name| named(&programs, name).is_err());
        (secret.map(|name| format!("secret `{name}`")))
            .or(file.map(|name| format!("shared file `{name}`")))
            .or(used.map(|name| format!("workflow `{name}`")))
            .or(image.map(|name| format!("stored program `{name}`")))
    }

    fn secret_problems(&self) -> impl Iterator<Item = Problem> {
        // Internal secrets are replaced.
        let secrets = self.secrets.all().iter().filter(|(name, _)| name.area().is_none());
        let lost = secrets.filter(|(_, secret)| secret.readers.iter().all(|reader| self.is_gone(&reader.node)));
        lost.map(|(name, _)| {
            let text = "no member can decrypt this secret: the nodes that could have left the cluster".to_owned();
            let hint = format!("set its value again with `narun secret set '{name}' --nodes ''`, or delete it");
            problem(name, ProblemCode::SecretUnreadable, text, &hint)
        })
    }

    /// Current binaries and shared files that no member has, not even one that is down.
    fn lost_blobs(&self) -> Vec<Problem> {
        let is_lost =
            |hash: &_, at| self.reports.holders(hash).next().is_none() && self.now.wall.since(at) > HEARD_WITHIN;
        let revisions = self.services.iter().map(|service| (&service.name, &service.current.revision));
        let services = revisions
            .filter(|(_, it)| it.images.iter().flat_map(|image| image.blobs()).any(|blob| is_lost(&blob.hash, it.at)));
        let services = services.map(|(name, _)| {
            problem(name, ProblemCode::BlobLost, "no node has its binary".to_owned(), "deploy the same file again")
        });
        let files = self.files.iter().filter(|(_, file)| is_lost(&file.content.hash, file.content.at));
        let files = files.map(|(name, _)| {
            problem(name, ProblemCode::BlobLost, "no node has this shared file".to_owned(), "add or deploy it again")
        });
        services.chain(files).collect()
    }
}
