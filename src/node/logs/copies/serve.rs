//! Serves the requests about the copies that this node holds. A shell over one stream.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tokio::io::AsyncWriteExt;

use narun_blobs::store::check_free_space;
use narun_core::ids::{InstanceId, NodeKey};
use narun_core::time::Wall;
use narun_exec::logs::events::events;
use narun_sys::cause::why;

use super::store::{Group, dir_of};
use super::wire::{Append, LOGS_PER_FRAME, Listed, Reply, Request, Step, is_full_batch};
use super::{Copies, read, receive};
use crate::logs::serve::{StreamError, send_items};
use crate::logs::wire::{Question, encode};
use crate::logs::{LocalItem, LocalLogs, Start, disk, local};
use crate::peers::Duplex;
use crate::sessions::Answer;

impl Copies {
    /// Serves a request until the response is complete or the client disconnects.
    pub(in crate::logs) async fn serve(
        &self,
        mut stream: impl Duplex,
        mut question: Question,
    ) -> Result<(), StreamError> {
        let (view, root) = (self.view(), self.0.layout.log_copies());
        match question.copies.take() {
            Some(Request::Store { source, gone_at }) => self.store(&mut stream, source, gone_at).await?,
            Some(Request::List { sources, is_complete }) => {
                let wants = move |source: NodeKey, instance: &InstanceId| {
                    let is_former = || view.former.contains_key(&source);
                    sources.as_ref().map_or_else(is_former, |sources| sources.contains(&source))
                        && (is_complete || question.query.wants_instance(instance))
                };
                let listed = self.with_store(move |store| store.list(wants)).await;
                for frame in listed.chunks(LOGS_PER_FRAME).chain([&[] as &[Listed]]) {
                    stream.write_all(&encode(&frame)).await?;
                }
            }
            Some(Request::Lines { source, instances }) => {
                let Some(name) = read::name_of(&view, source) else { return Ok(()) };
                let listed = move |of, instance: &InstanceId| of == source && instances.contains(instance);
                let copies = self.with_store(move |store| store.list(listed)).await;
                let logs = CopiedLogs { dir: dir_of(&root, source), copies };
                return send_items(stream, local::lines(Arc::new(logs), name, question)).await;
            }
            Some(Request::Events { source, instance, from }) => {
                let mut events = events(dir_of(&root, source).join(instance.to_string()), from, None).boxed();
                let last = loop {
                    match events.next().await {
                        Some(Ok(event)) => stream.write_all(&encode(&Answer::Event(event))).await?,
                        Some(Err(error)) => {
                            break Answer::Refused(format!("cannot read the log's copy: {error}"), None);
                        }
                        None => break Answer::End,
                    }
                };
                stream.write_all(&encode(&last)).await?;
            }
            None => {}
        }
        Ok(stream.shutdown().await?)
    }

    /// Carries out steps until the client disconnects.
    async fn store(&self, stream: &mut impl Duplex, source: NodeKey, gone_at: Option<Wall>) -> io::Result<()> {
        let mut result = match gone_at {
            Some(at) => self.with_store(move |store| store.mark_gone(source, at)).await.map(drop),
            None => Ok(()),
        };
        let (mut jobs_budget, mut appends) = (None, Vec::new());
        loop {
            let step = receive::<Step>(stream).await;
            if !appends.is_empty() && (is_full_batch(&appends) || !matches!(step, Ok(Step::Append(_)))) {
                result = self.append(source, std::mem::take(&mut appends)).await;
            }
            let Ok(step) = step else { return Ok(()) };
            match step {
                Step::Ends(instances) => {
                    // The sum over all jobs takes too long to compute for each block.
                    if let Some(budget) = jobs_budget.take() {
                        result = result.and(self.with_store(move |store| store.trim(&Group::AllJobs, budget)).await);
                    }
                    let reply = match &result {
                        Ok(()) => self.ends(source, instances).await,
                        Err(error) => Reply::Failed(why(error)),
                    };
                    stream.write_all(&encode(&reply)).await?;
                    stream.flush().await?;
                }
                _ if result.is_err() => {}
                Step::Append(append) => {
                    jobs_budget = append.budget.and_then(|budget| budget.jobs).or(jobs_budget);
                    appends.push(append);
                }
                Step::Remove(instance) => result = self.with_store(move |store| store.remove(source, instance)).await,
            }
        }
    }

    /// Stores blocks up to the first that fails.
    async fn append(&self, source: NodeKey, appends: Vec<Append>) -> io::Result<()> {
        self.with_store(move |store| {
            appends.into_iter().try_for_each(|append| {
                let (group, budget) = (Group::Service(append.instance.service.clone()), append.budget);
                store.append(source, append)?;
                budget.map_or(Ok(()), |budget| store.trim(&group, budget.own))
            })
        })
        .await
    }

    /// Refuses further blocks while the disk is nearly full, so that copies never take the space that the node needs.
    async fn ends(&self, source: NodeKey, instances: Vec<InstanceId>) -> Reply {
        let root = self.0.layout.root().to_owned();
        self.with_store(move |store| match instances.is_empty() || check_free_space(&root, 0).is_ok() {
            true => Reply::Ends(instances.into_iter().map(|instance| store.end(source, instance)).collect()),
            false => Reply::Failed("its disk is full".to_owned()),
        })
        .await
    }
}

/// Some copies from one source.
struct CopiedLogs {
    dir: PathBuf,
    copies: Vec<Listed>,
}

impl LocalLogs for CopiedLogs {
    fn instances(&self) -> BoxFuture<'_, Vec<InstanceId>> {
        std::future::ready(self.copies.iter().map(|copy| copy.instance.clone()).collect()).boxed()
    }

    /// A copy does not grow while it is needed, so it is never followed.
    fn lines(&self, instance: &InstanceId, start: Start, _: bool) -> BoxStream<'static, LocalItem> {
        let dir = self.dir.join(instance.to_string());
        let next = self.copies.iter().find(|copy| copy.instance == *instance).map_or(1, |copy| copy.end.line);
        let lines = disk::read(dir.clone(), disk::query(start));
        stream::once(missing_before(dir, start, next)).filter_map(std::future::ready).chain(lines).boxed()
    }
}

/// Reports the lines before the start of a copy, if a read from `start` would have included some of them. `next` is the
/// number of the line after the copy.
async fn missing_before(dir: PathBuf, start: Start, next: u64) -> Option<LocalItem> {
    let first = match disk::read(dir, disk::query(Start::Beginning)).next().await {
        Some(LocalItem::Line(line)) => Some(line),
        _ => None,
    };
    let first_seq = first.as_ref().map_or(next, |line| line.seq);
    let missing = first_seq.saturating_sub(1);
    let missing = match start {
        Start::Since(since) if first.as_ref().is_some_and(|line| line.at_ns < since) => 0,
        Start::Beginning | Start::Since(_) => missing,
        Start::Tail(lines) => missing.min(lines.saturating_sub(next.saturating_sub(first_seq))),
        // The reader reports this gap with the first line after it.
        Start::After(seq) => first.map_or(missing.saturating_sub(seq), |_| 0),
    };
    (missing > 0).then_some(LocalItem::Missed(missing))
}
