//! Puts the spans of finished deploys, runs and jobs in the outbox. Shell; `spans` builds them.
//!
//! The node that accepted a revision exports its deploy, and the ledger's leader exports everything else.

mod spans;

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::time::sleep;

use narun_core::time::Wall;
use narun_ledger::job::JobQuery;
use narun_ledger::question::{Answer, Happened, Question};
use narun_ledger::workflow_run::WorkflowRunQuery;
use narun_node::host_watch::ProblemSlot;
use narun_sys::blocking;

use crate::proto::{OfResource, Span};
use crate::{Export, disk_failed, now};

/// How often the leader reads the ledger's events. Finished jobs beyond a queue's retention are kept somewhat longer.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How far back a new leader starts, in milliseconds. That covers an election, and the last reads of the old leader.
const TAKEOVER_MARGIN_MS: u64 = 10_000;

/// The maximum number of spans in a request. They take less than 1 MiB.
const SPANS_PER_REQUEST: usize = 512;

/// The file with the ID of the last event of a revision that was processed.
const DEPLOYS_NAME: &str = "deploys";

/// The file with the ledger's log index up to which events were processed, and the time of the first wanted event. It
/// exists only on the leader.
const RUNS_NAME: &str = "runs";

/// Runs for ever.
pub(crate) async fn collect(export: &Arc<Export>) {
    tokio::join!(collect_deploys(export), collect_runs(export));
}

async fn collect_deploys(export: &Arc<Export>) {
    let (problem, mut last) = (export.exporter.problems.slot(), export.position(DEPLOYS_NAME).await);
    loop {
        let mut events = export.exporter.sources.revision_events(last.as_deref(), export.since);
        while let Some(event) = events.next().await {
            let spans = spans::of_revision_event(&export.exporter.view(), &event);
            if !spans.is_empty() {
                export.store(spans, (DEPLOYS_NAME, event.id.clone()), &problem).await;
            }
            last = Some(event.id);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn collect_runs(export: &Arc<Export>) {
    let (problem, sources) = (export.exporter.problems.slot(), &export.exporter.sources);
    let stored = export.position(RUNS_NAME).await;
    let parsed = |text: &str| text.split_once(' ').and_then(|(index, at)| index.parse().ok().zip(at.parse().ok()));
    let takeover = || (0, Wall(now().0.saturating_sub(TAKEOVER_MARGIN_MS)).max(export.since));
    let (mut index, mut since): (u64, Wall) = stored.as_deref().and_then(parsed).unwrap_or_else(takeover);
    let mut is_stored = stored.is_some();
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(leader) = sources.ledger_leader() else { continue };
        if leader != export.exporter.view().me.key {
            (index, since) = takeover();
            if std::mem::take(&mut is_stored) {
                let path = export.dir.join(RUNS_NAME);
                // A position that remains causes repeated spans at worst.
                drop(blocking(move || fs::remove_file(path)).await);
            }
            continue;
        }
        while let Some((spans, upto)) = next_page(export, index, since).await {
            let is_last = spans.is_none();
            if let Some(spans) = spans.filter(|spans| !spans.is_empty()) {
                export.store(spans, (RUNS_NAME, format!("{upto} {since}")), &problem).await;
                is_stored = true;
            }
            index = upto;
            if is_last {
                break;
            }
        }
    }
}

/// The spans for the ledger's events after `index`, and the index after them. The spans are `None` if there are no
/// events. Returns `None` if the ledger does not respond.
async fn next_page(export: &Export, index: u64, since: Wall) -> Option<(Option<Vec<Span>>, u64)> {
    let (sources, view) = (&export.exporter.sources, export.exporter.view());
    let Answer::Happened(page) = sources.ask_ledger(Question::Happened { since: index }).await else { return None };
    if !page.is_whole && index > 0 {
        tracing::warn!("the ledger has dropped events before their spans were exported");
    }
    let mut all = Vec::new();
    for happening in page.told.iter().filter(|happening| happening.at >= since) {
        match &happening.what {
            Happened::RunEnded { cron_job: Some(cron_job), run } => {
                all.extend(spans::of_run(&view, &cron_job.name, run));
            }
            Happened::RunEnded { cron_job: None, run } => {
                let query = JobQuery { id: Some(run.id.to_string()), limit: 1, ..JobQuery::default() };
                let Answer::Jobs(found) = sources.ask_ledger(Question::Jobs(query)).await else { return None };
                // A step is exported with its workflow run.
                if let Some(job) = found.jobs.first().filter(|job| job.new.step.is_none()) {
                    all.extend(spans::of_job(&view, sources.name_of(job), job));
                }
            }
            Happened::WorkflowRun { run, state, .. } if state != "waiting" => {
                let query = WorkflowRunQuery { id: Some(run.to_string()), limit: 1, ..WorkflowRunQuery::default() };
                let Answer::WorkflowRuns(found) = sources.ask_ledger(Question::WorkflowRuns(query)).await else {
                    return None;
                };
                all.extend(found.workflow_runs.iter().flat_map(|run| spans::of_workflow_run(&view, run)));
            }
            _ => {}
        }
    }
    Some(((!page.told.is_empty()).then_some(all), page.upto))
}

impl Export {
    async fn position(&self, name: &str) -> Option<String> {
        let path = self.dir.join(name);
        blocking(move || fs::read_to_string(path).ok()).await
    }

    /// Puts spans in the outbox, and then stores a position by its name. Waits until that is possible.
    async fn store(self: &Arc<Self>, spans: Vec<Span>, position: (&'static str, String), problem: &ProblemSlot) {
        loop {
            while self.outbox.is_full() {
                sleep(POLL_INTERVAL).await;
            }
            let (export, spans, (name, position)) = (self.clone(), spans.clone(), position.clone());
            let stored: io::Result<()> = blocking(move || {
                for spans in spans.chunks(SPANS_PER_REQUEST) {
                    let mut request = Vec::new();
                    OfResource::new(&export.exporter.view(), "narun", [], spans.to_vec()).encode_into(&mut request);
                    export.outbox.push(&request)?;
                }
                let partial = export.dir.join(name).with_extension("partial");
                fs::write(&partial, position)?;
                fs::rename(partial, export.dir.join(name))
            })
            .await;
            match stored {
                Ok(()) => return problem.clear(),
                Err(error) => disk_failed(problem, self.signal, &error).await,
            }
        }
    }
}
