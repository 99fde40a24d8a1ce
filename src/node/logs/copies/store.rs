//! The copies on this node's disk. Shell; every method blocks.
//!
//! ```text
//! log-copies/<source's key>/<instance>/<first line>.seg    segments of blocks
//! log-copies/<source's key>/gone                           when the source was first known to be a former member
//! ```
//!
//! Like logs, copies are not synced to disk. A copy ends with its last valid block, and its source resumes there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use narun_core::ids::{InstanceId, NodeKey, ServiceName, job_digits};
use narun_core::time::Wall;
use narun_exec::logs::blocks::{BLOCKS_HEADER, Block};
use narun_exec::logs::tail::Position;
use narun_exec::logs::{segment_name, segments};

use super::rules::surplus;
use super::wire::{Append, Listed};
use crate::host_files::names;
use crate::logs::parse_instance;

const GONE: &str = "gone";

/// A budget is this many segments, and history is lost in units of a segment.
const SEGMENTS_PER_BUDGET: u64 = 16;

/// The bounds of a segment's size. Smaller ones waste disk blocks, and larger ones take long to check after a restart.
const SEGMENT_LEN: (u64, u64) = (32 << 10, 8 << 20);

/// Files count with whole disk blocks.
const DISK_BLOCK_LEN: u64 = 4_096;

pub(super) const FIRST_BLOCK: u64 = BLOCKS_HEADER.len() as u64;

/// An instance and its source.
type Key = (InstanceId, NodeKey);

#[derive(Debug)]
pub(super) struct Store {
    root: PathBuf,
    copies: BTreeMap<Key, LogCopy>,
}

#[derive(Debug, Default)]
struct LogCopy {
    /// By their first lines.
    segments: BTreeMap<u64, Segment>,
    end: Option<Position>,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    len: u64,
    written: SystemTime,
    /// False if the segment has only a [`Block::empty`], which keeps the source from sending everything again.
    has_output: bool,
}

/// The copies that share a budget.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Group {
    Service(ServiceName),
    AllJobs,
}

/// The directory with the copies from one source.
pub(super) fn dir_of(root: &Path, source: NodeKey) -> PathBuf {
    root.join(source.to_string())
}

pub(super) fn sources(root: &Path) -> Vec<NodeKey> {
    names(root).filter_map(|name| name.parse().ok()).collect()
}

impl Store {
    /// Finds the copies in `root`. Unreadable ones are removed, so that their sources send them again.
    pub(super) fn open(root: &Path) -> Self {
        let mut store = Self { root: root.to_owned(), copies: BTreeMap::new() };
        for source in sources(root) {
            for instance in names(&dir_of(root, source)).filter_map(|name| parse_instance(&name)) {
                let key = (instance, source);
                let dir = store.dir(&key);
                match LogCopy::open(&dir) {
                    Ok(copy) if copy.end.is_some() => drop(store.copies.insert(key, copy)),
                    // A failure is reported when a block cannot be stored there.
                    _ => drop(fs::remove_dir_all(dir)),
                }
            }
        }
        store
    }

    fn dir(&self, (instance, source): &Key) -> PathBuf {
        dir_of(&self.root, *source).join(instance.to_string())
    }

    pub(super) fn end(&self, source: NodeKey, instance: InstanceId) -> Option<Position> {
        self.copies.get(&(instance, source))?.end
    }

    pub(super) fn list(&self, wants: impl Fn(NodeKey, &InstanceId) -> bool) -> Vec<Listed> {
        let wanted = self.copies.iter().filter(|((instance, source), _)| wants(*source, instance));
        let listed = |((instance, source), copy): (&Key, &LogCopy)| {
            Some(Listed { source: *source, instance: instance.clone(), end: copy.end? })
        };
        wanted.filter_map(listed).collect()
    }

    pub(super) fn append(&mut self, source: NodeKey, append: Append) -> io::Result<()> {
        let Append { instance, after, block, budget } = append;
        let key = (instance, source);
        let dir = self.dir(&key);
        let copy = self.copies.entry(key.clone()).or_default();
        if copy.end != after {
            return Err(io::Error::other("the copy was changed at the same time"));
        }
        let (least, most) = SEGMENT_LEN;
        let len_max = budget.map_or(most, |budget| (budget.own / SEGMENTS_PER_BUDGET).clamp(least, most));
        let written = copy.write(&dir, &block, len_max);
        if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            // A user has deleted the copy.
            self.copies.remove(&key);
        }
        written
    }

    pub(super) fn remove(&mut self, source: NodeKey, instance: InstanceId) -> io::Result<()> {
        let key = (instance, source);
        self.copies.remove(&key);
        ignore_missing(fs::remove_dir_all(self.dir(&key)))
    }

    pub(super) fn remove_source(&mut self, source: NodeKey) -> io::Result<()> {
        self.copies.retain(|(_, of), _| *of != source);
        ignore_missing(fs::remove_dir_all(dir_of(&self.root, source)))
    }

    /// Removes the oldest segments of a group until it fits in `budget`.
    pub(super) fn trim(&mut self, group: &Group, budget: u64) -> io::Result<()> {
        let copies: Vec<(&Key, &LogCopy)> = match group {
            Group::Service(name) => {
                let first = (InstanceId { service: name.clone(), index: 0 }, NodeKey([0; 32]));
                self.copies.range(first..).take_while(|((instance, _), _)| instance.service == *name).collect()
            }
            Group::AllJobs => self.copies.iter().filter(|((it, _), _)| job_digits(&it.service).is_some()).collect(),
        };
        let files = copies.into_iter().flat_map(|(key, copy)| {
            let with_output = copy.segments.iter().filter(|(_, segment)| segment.has_output);
            with_output.map(move |(first, it)| (it.written, (key, *first), it.len.next_multiple_of(DISK_BLOCK_LEN)))
        });
        let old = surplus(files.collect(), budget).into_iter().map(|(key, first)| (key.clone(), first)).collect();
        self.remove_segments(old)
    }

    /// Removes the segments that were last written `age` ago, except the newest of each copy.
    pub(super) fn expire(&mut self, age: Duration) -> io::Result<()> {
        let old = self.copies.iter().flat_map(|(key, copy)| {
            let closed = copy.segments.iter().take(copy.segments.len().saturating_sub(1));
            let old = closed.filter(|(_, segment)| segment.written.elapsed().is_ok_and(|elapsed| elapsed >= age));
            old.map(|(first, _)| (key.clone(), *first))
        });
        self.remove_segments(old.collect())
    }

    fn remove_segments(&mut self, segments: Vec<(Key, u64)>) -> io::Result<()> {
        for (key, first) in segments {
            let dir = self.dir(&key);
            let Some(copy) = self.copies.get_mut(&key) else { continue };
            let is_newest = copy.segments.last_key_value().is_some_and(|(newest, _)| *newest == first);
            if let Some(end) = copy.end.filter(|_| is_newest) {
                copy.write(&dir, &Block::empty(end), 0)?;
            }
            ignore_missing(fs::remove_file(dir.join(segment_name(first))))?;
            copy.segments.remove(&first);
        }
        Ok(())
    }

    /// Records that a source is a former member since `at`, unless an earlier time is recorded. Returns the time.
    pub(super) fn mark_gone(&self, source: NodeKey, at: Wall) -> io::Result<Wall> {
        let dir = dir_of(&self.root, source);
        let known = fs::read_to_string(dir.join(GONE)).ok().and_then(|text| text.parse::<Wall>().ok());
        if let Some(known) = known.filter(|known| *known <= at) {
            return Ok(known);
        }
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(GONE), at.to_string()).map(|()| at)
    }
}

impl LogCopy {
    fn open(dir: &Path) -> io::Result<Self> {
        let mut copy = Self::default();
        for first in segments(dir)?.into_iter().rev() {
            let path = dir.join(segment_name(first));
            let found = fs::metadata(&path)?;
            let mut segment = Segment { len: found.len(), written: found.modified()?, has_output: true };
            if copy.end.is_none() {
                let file = File::open(&path)?;
                (segment.len, segment.has_output) = (FIRST_BLOCK, false);
                while let Some((block, next)) = Block::read(&file, segment.len)? {
                    segment.has_output |= block.has_output();
                    (copy.end, segment.len) = (Some(block.end), next);
                }
            }
            match copy.end {
                Some(_) => drop(copy.segments.insert(first, segment)),
                None => fs::remove_file(path)?,
            }
        }
        Ok(copy)
    }

    /// Appends a block, to a new segment if the newest one has `len_max` bytes.
    fn write(&mut self, dir: &Path, block: &Block, len_max: u64) -> io::Result<()> {
        let (first, before, bytes) = match self.segments.last_key_value() {
            Some((first, newest)) if newest.len < len_max => (*first, Some(*newest), block.encode()),
            newest => {
                fs::create_dir_all(dir)?;
                // Line numbers start again if the original was deleted or lost its end.
                let first = block.first_line.max(newest.map_or(0, |(first, _)| first + 1));
                (first, None, [&BLOCKS_HEADER[..], &block.encode()].concat())
            }
        };
        let (path, offset) = (dir.join(segment_name(first)), before.map_or(0, |segment| segment.len));
        let file = File::options().write(true).create(before.is_none()).truncate(before.is_none()).open(&path)?;
        // This overwrites a torn block.
        if let Err(error) = file.write_all_at(&bytes, offset) {
            if before.is_none() {
                let _ = fs::remove_file(path);
            }
            return Err(error);
        }
        let has_output = block.has_output() || before.is_some_and(|segment| segment.has_output);
        let segment = Segment { len: offset + bytes.len() as u64, written: SystemTime::now(), has_output };
        self.segments.insert(first, segment);
        self.end = Some(block.end);
        Ok(())
    }
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
