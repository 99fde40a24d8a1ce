//! Reads the new lines of this node's logs into the outbox. Shell; `records` converts the lines.
//!
//! Each log has its bookmark in its own directory, so the bookmark is removed with the log. While the outbox is full,
//! lines stay in their logs, until rotation removes them.

mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use narun_core::ids::{InstanceId, ServiceName, job_digits};
use narun_core::proxy::PROXY_SERVICE;
use narun_engine::view::View;
use narun_exec::logs::is_unredacted;
use narun_exec::logs::tail::{Bookmark, LineTail};
use narun_node::logs::changes::Changes;
use narun_sys::blocking;

use crate::proto::nanos;
use crate::{Export, disk_failed};
use records::Policy;

const BOOKMARK_NAME: &str = "otlp-position";

/// The pause between two rounds, which is the usual delay of a line.
const ROUND_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of batches of one log in a round: 8 MiB or 130,000 lines. A faster program would occupy a CPU.
const BATCHES_PER_ROUND_MAX: usize = 16;

/// The size at which a request is closed, in bytes before compression. With the batch that takes it past this size, it
/// stays below 4 MiB, the lowest limit of common receivers.
const REQUEST_LEN: usize = 1 << 20;

/// How long a small request is kept open while the outbox has a backlog.
const BACKLOG_DELAY: Duration = Duration::from_secs(30);

struct Collector {
    export: Arc<Export>,
    changes: Changes,
    logs: BTreeMap<InstanceId, Log>,
    /// The logs that may have unread lines.
    behind: BTreeSet<InstanceId>,
    /// The open request, and since when it is open.
    request: (Vec<u8>, Option<Instant>),
    /// The bookmarks to store once the open request is in the outbox.
    bookmarks: BTreeMap<InstanceId, Bookmark>,
}

struct Log {
    tail: LineTail,
    /// The last decision, which stays in force when the service is deleted.
    policy: Policy,
}

/// Runs for ever.
pub(crate) async fn collect(export: &Arc<Export>) {
    let (problem, mut collector) = (export.exporter.problems.slot(), Collector::new(export));
    loop {
        let result;
        (result, collector) = blocking(move || (collector.round(), collector)).await;
        match result {
            Ok(()) => problem.clear(),
            Err(error) => {
                // Start again from the stored bookmarks.
                collector = Collector::new(export);
                disk_failed(&problem, export.signal, &error).await;
            }
        }
        tokio::time::sleep(ROUND_EVERY).await;
    }
}

impl Collector {
    fn new(export: &Arc<Export>) -> Self {
        let (logs, behind, request, bookmarks) = Default::default();
        Self {
            export: export.clone(),
            changes: Changes::new(export.exporter.layout.clone()),
            logs,
            behind,
            request,
            bookmarks,
        }
    }

    fn round(&mut self) -> io::Result<()> {
        let (scan, view) = (self.changes.scan(), self.export.exporter.view());
        for instance in scan.removed {
            self.logs.remove(&instance);
            self.behind.remove(&instance);
            self.bookmarks.remove(&instance);
        }
        let since = SystemTime::UNIX_EPOCH + Duration::from_millis(self.export.since.0);
        for (instance, modified) in scan.grown {
            // An old log of a job is read too, to find out whether it is complete.
            if modified >= since || job_digits(&instance.service).is_some() {
                self.behind.insert(instance);
            }
        }
        for instance in self.behind.clone() {
            if self.read(&view, &instance)? {
                self.behind.remove(&instance);
            }
        }
        let is_due = |opened: Instant| !self.export.outbox.has_backlog() || opened.elapsed() >= BACKLOG_DELAY;
        if self.request.1.is_none_or(is_due) {
            self.close_request()?;
        }
        Ok(())
    }

    /// Reads some lines of a log into requests. Returns whether it has reached the end.
    fn read(&mut self, view: &View, instance: &InstanceId) -> io::Result<bool> {
        let dir = self.export.exporter.layout.log_dir(instance);
        let mut log = self.logs.remove(instance).unwrap_or_else(|| Log::open(&dir, &instance.service));
        log.policy = records::policy(view, &instance.service).unwrap_or(log.policy);
        let mut is_at_end = false;
        for _ in 0..BATCHES_PER_ROUND_MAX {
            if self.export.outbox.is_full() {
                break;
            }
            let mut lines = match log.tail.read(&dir) {
                Ok(Some(lines)) => lines,
                Ok(None) => {
                    is_at_end = true;
                    break;
                }
                // One unreadable log must not hold up the others.
                Err(error) => {
                    tracing::debug!(%instance, %error, "cannot read a log in order to export it");
                    break;
                }
            };
            let is_exported = log.is_exported(&dir);
            lines.retain(|(_, line)| is_exported && line.at_ns >= nanos(self.export.since));
            if !lines.is_empty() {
                records::of_lines(view, instance, lines).encode_into(&mut self.request.0);
                self.request.1.get_or_insert_with(Instant::now);
            }
            self.bookmarks.insert(instance.clone(), log.tail.bookmark());
            if self.request.0.len() >= REQUEST_LEN {
                self.close_request()?;
            }
        }
        if !(is_at_end && log.tail.has_ended() && self.changes.retire(instance)) {
            self.logs.insert(instance.clone(), log);
        }
        Ok(is_at_end)
    }

    fn close_request(&mut self) -> io::Result<()> {
        let (request, _) = std::mem::take(&mut self.request);
        if !request.is_empty() {
            self.export.outbox.push(&request)?;
        }
        for (instance, bookmark) in std::mem::take(&mut self.bookmarks) {
            let path = self.export.exporter.layout.log_dir(&instance).join(BOOKMARK_NAME);
            let bytes = minicbor::to_vec(bookmark).expect("encoding into memory cannot fail");
            // One small write in place cannot be torn. Without the bookmark, lines are repeated after a restart.
            let file = File::options().write(true).create(true).truncate(false).open(path);
            if let Err(error) = file.and_then(|mut file| file.write_all(&bytes)) {
                tracing::debug!(%instance, %error, "cannot store the position of a log's export");
            }
        }
        Ok(())
    }
}

impl Log {
    fn open(dir: &Path, service: &ServiceName) -> Self {
        let stored = fs::read(dir.join(BOOKMARK_NAME)).ok().and_then(|bytes| minicbor::decode(&bytes).ok());
        // A service that is already deleted may have forbidden the export.
        let is_service = service.as_str() != PROXY_SERVICE && job_digits(service).is_none();
        let policy = if is_service { Policy::Never } else { Policy::IfRedacted };
        Self { tail: LineTail::at(stored.unwrap_or_default()), policy }
    }

    /// Whether the lines read so far are exported. A run that shows its secrets may start at any time.
    fn is_exported(&self, dir: &Path) -> bool {
        match self.policy {
            Policy::Never => false,
            Policy::IfRedacted => !is_unredacted(dir),
            Policy::Always => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use narun_exec::logs::UNREDACTED_NAME;

    use super::*;

    #[test]
    fn an_unredacted_log_is_exported_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Log::open(dir.path(), &ServiceName::new("web").unwrap());
        log.policy = Policy::IfRedacted;
        assert!(log.is_exported(dir.path()));

        fs::write(dir.path().join(UNREDACTED_NAME), "").unwrap();

        assert!(!log.is_exported(dir.path()));
        log.policy = Policy::Always;
        assert!(log.is_exported(dir.path()));
    }
}
