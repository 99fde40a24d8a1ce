//! Describes cron specs: their due times, their history and the nodes that cannot run them. Pure.

pub(crate) mod barred;
pub(crate) mod nats_values;
pub(crate) mod rows;

use narun_client::wire::cron::{Cron, CronHistory, CronJob, CronRow};
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_describe::slots;
use narun_engine::view::{RevisionView, ServiceView, View, name_of};
use narun_ledger::command::CronKey;
use narun_ledger::question::Account;
use narun_spec::RunMode;

/// Number of upcoming due times listed per cron spec.
const NEXT: usize = 3;

/// The entry of a cron spec in the list.
pub(crate) fn summary(service: &ServiceView, rows: Option<Vec<CronRow>>, now: Wall) -> Cron {
    let spec = &service.current.spec;
    let (schedule, zone) = match &spec.mode {
        RunMode::Cron(cron) => (cron.schedule.clone(), cron.timezone.name().to_owned()),
        RunMode::Service | RunMode::Job(_) => Default::default(),
    };
    let suspended = is_suspended(&service.current);
    let next = if suspended { Vec::new() } else { slots::slots(spec, now, NEXT).unwrap_or_default() };
    Cron {
        service: service.name.to_string(),
        cron_schedule: schedule,
        timezone: zone,
        suspended,
        next: next.into_iter().map(|slot| slot.scheduled_at).collect(),
        rows,
    }
}

/// Builds a history from the ledger's responses. `missing` is the refusal for a name that the catalog does not have.
pub(crate) fn history_of(
    view: &View,
    name: &ServiceName,
    missing: Option<&Refusal>,
    accounts: &[(CronKey, Option<Account>)],
) -> Result<CronHistory, Refusal> {
    if let Some(refusal) = missing
        && accounts.iter().all(|(_, account)| account.is_none())
    {
        return Err(refusal.clone());
    }
    let name_of = |key: &NodeKey| name_of(view, key);
    let mut history = CronHistory { service: name.to_string(), ..CronHistory::default() };
    for (cron_job, account) in accounts {
        let node = cron_job.node.as_ref().map(name_of);
        history.jobs.push(job_of(node.clone(), account.as_ref(), &name_of));
        let rows = account.iter().flat_map(|account| rows::rows(account, &name_of));
        history.rows.extend(rows.map(|mut row| {
            row.node = row.node.or_else(|| node.clone());
            row
        }));
    }
    // The sort is stable, so each node's order is kept for equal due times. The timestamps sort chronologically.
    history.rows.sort_by(|one, other| other.scheduled_at.cmp(&one.scheduled_at));
    Ok(history)
}

fn job_of(node: Option<String>, account: Option<&Account>, name_of: &dyn Fn(&NodeKey) -> String) -> CronJob {
    let Some(account) = account else { return CronJob { node, ..CronJob::default() } };
    CronJob {
        node,
        known: true,
        holder: account.holder.as_ref().map(name_of),
        decided_until: Some(account.cursor.to_string()),
        last_success: account.last_success.map(|run| run.to_string()),
        asked: account.asked.len() as u64,
        as_of: account.as_of.map(|at| at.to_string()),
    }
}

/// Whether a revision is paused or stopped, so that no slot fires.
pub(crate) fn is_suspended(revision: &RevisionView) -> bool {
    match &revision.spec.mode {
        RunMode::Cron(cron) => revision.stopped || cron.policy.suspend,
        RunMode::Service | RunMode::Job(_) => false,
    }
}
