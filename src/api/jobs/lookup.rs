//! Finds jobs in the ledger. Wiring.

use narun_client::wire::jobs as wire;
use narun_client::wire::jobs::Queue;
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_crdt::revision::Revision;
use narun_engine::access::{Intent, Object};
use narun_engine::view::{NodeStatus, name_of};
use narun_ledger::job::{Job, JobBody, JobPage, JobQuery, JobState, PAGE_MAX, QueueCounts};
use narun_ledger::question::{Answer, Question};
use narun_spec::ServiceSpec;

use crate::ledger_client::refused;
use crate::state::ApiState;

/// Finds the job with this ID prefix or the newest job that its submitter gave this ID.
pub(crate) async fn find(state: &ApiState, id: &str) -> Result<Job, Refusal> {
    let digits = id.trim().to_ascii_lowercase();
    let is_prefix = (1..=32).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let mut found = match is_prefix {
        true => page(state, JobQuery { id: Some(digits.clone()), limit: 2, ..JobQuery::default() }).await?.jobs,
        false => Vec::new(),
    };
    // The search by metadata reads all jobs, which a whole ID does not justify.
    if !(is_prefix && digits.len() == 32) && ServiceName::new(&digits).is_ok() {
        let mut named = with_own_id(state, id.trim()).await?;
        if named.is_empty() && id.trim() != digits {
            named = with_own_id(state, &digits).await?;
        }
        found.extend(named);
        found.dedup_by_key(|job| job.run.id);
    } else if !is_prefix {
        return Err(Refusal::invalid(format!("invalid job ID `{digits}`: expected up to 32 hexadecimal digits"))
            .hint("`narun job list` lists the jobs"));
    }
    match (found.pop(), found.pop()) {
        (Some(job), None) => Ok(job),
        (Some(_), Some(_)) => {
            Err(Refusal::conflict(format!("several job IDs start with `{digits}`")).hint("give more digits"))
        }
        (None, _) => {
            Err(Refusal::not_found(format!("no job `{digits}`")).hint("`narun job list` lists the retained jobs"))
        }
    }
}

/// The newest job that its submitter gave exactly this ID, if there is one.
async fn with_own_id(state: &ApiState, id: &str) -> Result<Vec<Job>, Refusal> {
    let metadata = [(wire::ID_KEY.to_owned(), id.to_owned())].into_iter().collect();
    Ok(page(state, JobQuery { metadata, limit: 1, ..JobQuery::default() }).await?.jobs)
}

/// Decodes a job's specification.
pub(crate) fn spec_of(body: &JobBody) -> Result<ServiceSpec, Refusal> {
    ServiceSpec::from_stored(&revision_of(body)?.spec).map_err(|_| unreadable())
}

/// Queries the ledger's leader for the jobs that are in the caller's scope.
pub(crate) async fn page(state: &ApiState, query: JobQuery) -> Result<JobPage, Refusal> {
    let ask = async |query: JobQuery| match state.ledger.ask(Question::Jobs(query)).await {
        Answer::Jobs(page) => Ok(page),
        answer => Err(refused(state, &answer, "cannot look up jobs").await),
    };
    let Some(scope) = state.access.scope() else { return ask(query).await };
    let is_visible = |job: &Job| Object::of_stored_job(&job.new.body).is_some_and(|job| job.is_in_scope(scope));
    let (mut page, limit) = (ask(query.clone()).await?, query.limit as usize);
    page.jobs.retain(is_visible);
    while page.jobs.len() < limit && page.next.is_some() {
        let more = ask(JobQuery { before: page.next, limit: PAGE_MAX, ..query.clone() }).await?;
        page.jobs.extend(more.jobs.into_iter().filter(is_visible));
        page.next = more.next;
    }
    if page.jobs.len() > limit {
        page.jobs.truncate(limit);
        page.next = page.jobs.last().map(|job| job.number);
    }
    Ok(page)
}

pub(crate) fn revision_of(body: &JobBody) -> Result<Revision, Refusal> {
    minicbor::decode(&body.0).map_err(|_| unreadable())
}

pub(crate) fn intent_to_use(body: &JobBody, is_repeated: bool) -> Result<Intent, Refusal> {
    Intent::use_job(&revision_of(body)?, is_repeated).ok_or_else(unreadable)
}

fn unreadable() -> Refusal {
    Refusal::unavailable("this version of narun cannot read the job's specification")
}

/// Describes what a queued job is waiting for.
pub(crate) async fn waits_for(state: &ApiState, job: &Job) -> Option<String> {
    if job.state() != JobState::Queued {
        return None;
    }
    let queue = job.new.queue.as_str();
    if job.is_held {
        let why = "the ledger was restored from a backup, and the job may have run since";
        return Some(format!("`narun queue resume {queue}`: {why}"));
    }
    let is_paused = all_queues(state).await.is_ok_and(|all| all.iter().any(|one| one.queue == queue && one.paused));
    if is_paused {
        return Some(format!("the queue `{queue}`, which is paused"));
    }
    if let Some(pin) = job.pin {
        let view = state.node.view();
        let node = view.nodes.iter().find(|node| node.key == pin.node);
        let trouble = match node {
            Some(node) if node.status != NodeStatus::Alive => format!(" and is {}", node.status.word()),
            Some(_) => String::new(),
            None => " but is no longer a member".to_owned(),
        };
        return Some(format!("node `{}`, which holds its workspace{trouble}", name_of(&view, &pin.node)));
    }
    match state.node.why_waits(job.new.body.clone()).await {
        Ok(Some(why)) => Some(format!("a node that can run it: {why}")),
        _ if job.run.attempt > 0 => Some("the next attempt".to_owned()),
        _ => Some("free capacity on a node".to_owned()),
    }
}

pub(crate) async fn all_queues(state: &ApiState) -> Result<Vec<Queue>, Refusal> {
    let queue = |counts: QueueCounts| Queue {
        queue: counts.name.to_string(),
        paused: counts.settings.is_paused,
        queued: counts.queued,
        running: counts.running,
        ended: counts.ended,
        keep: counts.settings.kept_max,
        keep_seconds: counts.settings.kept_seconds,
    };
    Ok(queue_counts(state).await?.into_iter().map(queue).collect())
}

pub(crate) async fn queue_counts(state: &ApiState) -> Result<Vec<QueueCounts>, Refusal> {
    match state.ledger.ask(Question::Queues).await {
        Answer::Queues(queues) => Ok(queues),
        answer => Err(refused(state, &answer, "cannot look up queues").await),
    }
}
