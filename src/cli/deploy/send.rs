//! Uploads the parts of a blob that a node lacks, and resumes after a broken connection. Shell.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};

use narun_blobs_core::limits::BLOB_LEN_MAX;
use narun_blobs_core::manifest::{Builder, Manifest, PIECE_LEN_MIN};
use narun_blobs_core::swarm::{Portion, frame};
use narun_client::wire::stores::Upload;
use narun_client::{Client, ClientError, Content};
use narun_core::ids::BlobHash;
use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_sys::pipe::written_by;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::progress::Progress;
use crate::console::words;

/// How long after its last progress a failed upload is retried, and at what interval. A node restart takes less time.
const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// How long a connection may accept no bytes before it counts as broken.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The minimum throughput assumed for the node's disk while the client waits, in bytes per second.
const DISK_RATE_MIN: u64 = 10 << 20;

/// From this size up, the CLI reports how much of the upload it skipped.
const NOTED_LEN_MIN: u64 = 1 << 20;

/// Writes the content from the start. May be called several times.
pub(crate) type Source = Arc<dyn Fn(&mut dyn Write) -> io::Result<()> + Send + Sync>;

/// Fails if content of this size cannot be stored. Call it before reading the content, which can take hours.
pub(crate) fn check_size(size: u64) -> Result<(), ShellError> {
    match size > BLOB_LEN_MAX {
        true => Err(permanent!("its size is {}; the limit is {}", words::size(size), words::size(BLOB_LEN_MAX))),
        false => Ok(()),
    }
}

/// A blob to upload.
pub(crate) struct Sending<'a> {
    /// The name shown to the user.
    pub(crate) name: &'a str,
    pub(crate) hash: BlobHash,
    pub(crate) size: u64,
    pub(crate) source: Source,
    /// Saves a pass over the source.
    pub(crate) manifest: Option<&'a Manifest>,
}

impl Sending<'_> {
    /// Uploads the blob. Returns false if the source does not match the hash.
    pub(crate) async fn send(&self, client: &Client) -> Result<bool, Failure> {
        self.send_noting(client, NOTED_LEN_MIN).await
    }

    /// Like [`send`](Self::send), for one of many blobs, whose savings are not reported.
    pub(crate) async fn send_as_part(&self, client: &Client) -> Result<bool, Failure> {
        self.send_noting(client, u64::MAX).await
    }

    async fn send_noting(&self, client: &Client, noted_len_min: u64) -> Result<bool, Failure> {
        check_size(self.size).map_err(Failure::failed)?;
        let manifest = match self.manifest {
            Some(manifest) => Cow::Borrowed(manifest),
            None => Cow::Owned(self.read_manifest().await.map_err(Failure::failed)?),
        };
        if manifest.hash() != self.hash {
            return Ok(false);
        }
        let (mut least_missing, mut retry_until) = (u64::MAX, Instant::now());
        loop {
            let before = least_missing;
            let error = match self.try_once(client, &manifest, &mut least_missing, noted_len_min).await {
                Ok(true) => return Ok(true),
                // A 0.4.0 node, or the node could not assemble the pieces from its existing data.
                Ok(false) => return self.send_whole(client).await,
                Err(error @ (ClientError::Refused(_) | ClientError::Untrusted { .. })) => return Err(error.into()),
                Err(error) => error,
            };
            if least_missing < before {
                note(format!("the upload of `{}` was interrupted, retrying: {error}", self.name));
                retry_until = Instant::now() + RETRY_FOR;
            }
            if Instant::now() >= retry_until {
                let has_started = least_missing != u64::MAX;
                let failure = Failure::from(error);
                return Err(if has_started {
                    failure.hint("run the same command again to resume the upload")
                } else {
                    failure
                });
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn read_manifest(&self) -> io::Result<Manifest> {
        let (progress, source) = (Progress::new(&format!("reading {}", self.name), self.size), self.source.clone());
        let (mut content, mut builder) = (counted(written_by(move |sink| source(sink)), &progress), Builder::default());
        while let Some(bytes) = content.try_next().await? {
            builder.write_all(&bytes)?;
        }
        progress.done();
        Ok(builder.finish())
    }

    /// Returns true if the node has the complete blob afterwards.
    async fn try_once(
        &self,
        client: &Client,
        manifest: &Manifest,
        least_missing: &mut u64,
        noted_len_min: u64,
    ) -> Result<bool, ClientError> {
        let patience = STALL_MAX + Duration::from_secs(self.size / DISK_RATE_MIN);
        let begun = tokio::time::timeout(patience, client.begin_upload(manifest.encode())).await;
        let Upload { missing } = match begun.map_err(|_| ClientError::TimedOut(patience))? {
            Err(error) if error.is_not_found() => return Ok(false),
            begun => begun?,
        };
        let portions: VecDeque<_> =
            missing.into_iter().map(|one| Portion { piece: one.piece, ranges: one.ranges }).collect();
        let len: u64 = portions.iter().filter_map(|portion| portion.checked_len(self.size)).map(|len| len as u64).sum();
        if portions.is_empty() {
            return Ok(true);
        }
        if self.size >= noted_len_min && len + PIECE_LEN_MIN <= self.size && len < *least_missing {
            let (len, size) = (words::size(len), words::size(self.size));
            note(format!("`{}`: sending {len} of {size}, the node has the rest", self.name));
        }
        *least_missing = len.min(*least_missing);
        let (progress, source) = (Progress::new(self.name, len), self.source.clone());
        let content = written_by(move |sink| source(&mut Selection { sink, portions, sent_ranges: 0, at: 0 }));
        let sent = tokio::select! {
            sent = client.continue_upload(self.hash, counted(content, &progress)) => sent,
            () = progress.stalls_for(STALL_MAX) => Err(ClientError::TimedOut(STALL_MAX)),
        };
        progress.done();
        match sent {
            // The node restarted between the requests, or a proxy chose a different node.
            Err(error) if error.is_not_found() => Ok(false),
            sent => Ok(sent?.missing.is_empty()),
        }
    }

    async fn send_whole(&self, client: &Client) -> Result<bool, Failure> {
        if client.blob(self.hash).await?.is_some() {
            return Ok(true);
        }
        let (progress, source) = (Progress::new(self.name, self.size), self.source.clone());
        let uploaded = client.upload(counted(written_by(move |sink| source(sink)), &progress)).await;
        progress.done();
        Ok(uploaded?.hash == self.hash.to_string())
    }
}

fn counted(content: Content, progress: &Progress) -> Content {
    let progress = progress.clone();
    content.inspect_ok(move |bytes| progress.sent(bytes.len())).boxed()
}

/// A writer that receives the whole content and forwards only the requested portions, each preceded by its frame.
struct Selection<'a> {
    sink: &'a mut dyn Write,
    portions: VecDeque<Portion>,
    /// The number of ranges of the first portion that have been sent.
    sent_ranges: usize,
    /// The offset of the next byte.
    at: u64,
}

impl Write for Selection<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let next = self.portions.front().and_then(|portion| Some((portion, portion.ranges.get(self.sent_ranges)?)));
        let Some((portion, range)) = next.filter(|_| !bytes.is_empty()) else { return Ok(bytes.len()) };
        let is_wanted = self.at >= range.start;
        let until = if is_wanted { range.end } else { range.start };
        let len = until.saturating_sub(self.at).min(bytes.len() as u64) as usize;
        if self.sent_ranges == 0 && self.at == range.start {
            self.sink.write_all(&frame(portion))?;
        }
        if is_wanted {
            self.sink.write_all(&bytes[..len])?;
        }
        self.at += len as u64;
        self.sent_ranges += usize::from(self.at == range.end);
        if self.sent_ranges == portion.ranges.len() {
            self.portions.pop_front();
            self.sent_ranges = 0;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wanted_bytes_are_passed_on_however_they_are_written() {
        let portions = [Portion { piece: 0, ranges: vec![0..2, 4..5] }, Portion { piece: 1, ranges: vec![5..6, 7..9] }];
        let expected = [&frame(&portions[0])[..], b"014", &frame(&portions[1]), b"578"].concat();
        for step in 1..=10 {
            let mut sent = Vec::new();
            let mut selection = Selection { sink: &mut sent, portions: portions.clone().into(), sent_ranges: 0, at: 0 };
            b"0123456789".chunks(step).for_each(|bytes| selection.write_all(bytes).unwrap());
            assert_eq!(sent, expected);
        }
    }
}
