//! A queue of compressed requests on disk, one file each, and their delivery. Shell.
//!
//! OTLP allows a retry only after 429, 502, 503 and 504. narun also keeps a request after other failures, such as an
//! expired token, because an operator can fix their causes. It drops only a request whose content is to blame:
//! one that the receiver calls invalid, or that keeps failing while the next one passes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use narun_core::backoff::doubled;
use narun_node::host_watch::has_space;
use narun_sys::blocking;

use crate::receiver::{Failure, Receiver, gzip, halve_last};

/// The size at which an outbox takes no more requests. That is about twenty million log lines.
const LEN_MAX: u64 = 512 << 20;

/// The disk space that a backlog leaves free for the node's databases, and for the logs and data of programs.
const FREE_MIN: u64 = 512 << 20;

/// Files count with whole disk blocks, which also limits their number.
const DISK_BLOCK_LEN: u64 = 4_096;

/// With this many requests waiting, the receiver is down or slow, and larger requests are worth a delay.
const BACKLOG: usize = 4;

/// The first and the longest pause after a failure. A receiver that is back gets new data within the longest.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(15));

/// How often an idle outbox updates its problems.
const IDLE_LOOK_EVERY: Duration = Duration::from_secs(60);

/// After this many errors of the receiver for one request, the next request shows whether that one is to blame.
const SUSPECTED_AFTER: u32 = 3;

const PARTIAL_NAME: &str = "partial";

#[derive(Debug)]
pub(crate) struct Outbox {
    dir: PathBuf,
    queue: watch::Sender<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The number and the size of each file, oldest first.
    files: VecDeque<(u64, u64)>,
    len: u64,
    next: u64,
}

impl Queue {
    fn push(&mut self, number: u64, len: u64) {
        let len = len.next_multiple_of(DISK_BLOCK_LEN);
        self.files.push_back((number, len));
        (self.len, self.next) = (self.len + len, self.next.max(number + 1));
    }
}

impl Outbox {
    /// Blocks on the disk.
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let mut files = Vec::new();
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let number = entry.file_name().to_str().and_then(|name| name.strip_suffix(".gz")?.parse::<u64>().ok());
            files.extend(number.zip(Some(entry.metadata()?.len())));
        }
        files.sort_unstable();
        let mut queue = Queue::default();
        files.into_iter().for_each(|(number, len)| queue.push(number, len));
        Ok(Self { dir, queue: watch::Sender::new(queue) })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full_leaving(FREE_MIN)
    }

    /// Without a backlog the outbox is small, so the export continues on a disk that is nearly full.
    fn is_full_leaving(&self, free: u64) -> bool {
        let len = self.queue.borrow().len;
        len >= LEN_MAX || (self.has_backlog() && !has_space(&self.dir, free))
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.queue.borrow().files.len() >= BACKLOG
    }

    /// Adds a request durably. Blocks on the disk.
    pub(crate) fn push(&self, request: &[u8]) -> io::Result<()> {
        let body = gzip(request);
        let mut number = 0;
        // Two writers must not get the same number.
        self.queue.send_if_modified(|queue| {
            (number, queue.next) = (queue.next, queue.next + 1);
            false
        });
        let partial = self.path(number).with_extension(PARTIAL_NAME);
        let write = || {
            let mut file = File::create(&partial)?;
            file.write_all(&body)?;
            file.sync_data()?;
            fs::rename(&partial, self.path(number))
        };
        write().inspect_err(|_| drop(fs::remove_file(&partial)))?;
        self.queue.send_modify(|queue| queue.push(number, body.len() as u64));
        Ok(())
    }

    /// Sends the requests in order, for ever.
    pub(crate) async fn deliver(&self, mut receiver: Receiver) {
        let (mut queue, (first_pause, longest_pause)) = (self.queue.subscribe(), RETRY_AFTER);
        let (mut pause, mut errors) = (first_pause, 0);
        // What is left of the oldest file, and of the newest.
        let mut unsent: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
        loop {
            let ends = {
                let files = &queue.borrow_and_update().files;
                files.front().zip(files.back()).map(|(oldest, newest)| (oldest.0, newest.0))
            };
            let Some((number, newest)) = ends else {
                tokio::select! {
                    _ = queue.changed() => {}
                    () = receiver.pause(IDLE_LOOK_EVERY) => {}
                }
                continue;
            };
            unsent.retain(|known, _| [number, newest].contains(known));
            let is_suspected = errors >= SUSPECTED_AFTER;
            let others_pass =
                is_suspected && newest != number && self.deliver_one(newest, &mut unsent, &mut receiver).await.is_ok();
            match self.deliver_one(number, &mut unsent, &mut receiver).await {
                Ok(()) => (pause, errors) = (first_pause, 0),
                Err(failure) if others_pass && failure.is_server_error() => {
                    let requests = unsent.entry(number).or_default();
                    if !halve_last(requests, false).await {
                        receiver.lost(&failure.cause());
                        requests.pop();
                        errors = 0;
                    }
                    pause = first_pause;
                }
                Err(failure) => {
                    errors = if failure.is_server_error() { errors + 1 } else { 0 };
                    // Some receivers report their size limit in this way.
                    if is_suspected && failure.is_server_error() {
                        halve_last(unsent.entry(number).or_default(), false).await;
                    }
                    receiver.pause(failure.retry_after().unwrap_or_default().max(pause)).await;
                    pause = doubled(pause, 1, longest_pause);
                }
            }
        }
    }

    /// Sends what is left of a file, and then removes the file.
    async fn deliver_one(
        &self,
        number: u64,
        unsent: &mut BTreeMap<u64, Vec<Vec<u8>>>,
        receiver: &mut Receiver,
    ) -> Result<(), Failure> {
        let path = self.path(number);
        if let Entry::Vacant(entry) = unsent.entry(number) {
            let path = path.clone();
            entry.insert(match blocking(move || fs::read(path)).await {
                Ok(body) => vec![body],
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                Err(error) => {
                    tracing::warn!(%error, "cannot read a queued OTLP request");
                    return Err(Failure::Unsent(error.to_string()));
                }
            });
        }
        receiver.send_all(unsent.entry(number).or_default()).await?;
        unsent.remove(&number);
        // A file that remains is sent again after a restart.
        drop(blocking(move || fs::remove_file(path)).await);
        self.queue.send_modify(|queue| {
            let at = queue.files.iter().position(|(known, _)| *known == number);
            queue.len -= at.and_then(|at| queue.files.remove(at)).map_or(0, |(_, len)| len);
        });
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number}.gz"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_does_not_grow_on_a_disk_that_is_nearly_full() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(dir.path().to_owned()).unwrap();
        for _ in 0..BACKLOG {
            assert!(!outbox.is_full_leaving(u64::MAX));
            outbox.push(b"request").unwrap();
        }
        assert!(outbox.is_full_leaving(u64::MAX) && !outbox.is_full_leaving(0));
    }

    #[test]
    fn requests_keep_their_order_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(dir.path().to_owned()).unwrap();
        (0..11).for_each(|_| outbox.push(b"request").unwrap());
        fs::write(dir.path().join("11.partial"), "torn").unwrap();

        let outbox = Outbox::open(dir.path().to_owned()).unwrap();
        outbox.push(b"request").unwrap();

        let numbers: Vec<u64> = outbox.queue.borrow().files.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, (0..12).collect::<Vec<_>>());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 12);
    }
}
