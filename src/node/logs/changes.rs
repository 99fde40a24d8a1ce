//! Finds the logs on this node that have grown. Shell.
//!
//! It polls with one `stat` per log. inotify would wake the node for every write of a busy program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use narun_core::ids::{InstanceId, job_digits};
use narun_core::layout::Layout;
use narun_exec::logs::{SEGMENT_LEN_MAX, segment_name, segments};

use super::parse_instance;
use crate::host_files::names;

/// A directory that was modified this recently can be modified again without a new modification time.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

/// The state of the logs at the last scan.
#[derive(Debug)]
pub struct Changes {
    layout: Layout,
    /// The modification time of the directory of logs, if the last listing is certain to be as new.
    listed: Option<SystemTime>,
    open: BTreeMap<InstanceId, Option<Stamp>>,
    /// The logs of finished jobs. There may be many thousands, and they are not polled.
    complete: BTreeSet<InstanceId>,
}

/// The newest segment of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stamp {
    segment: u64,
    len: u64,
    modified: SystemTime,
}

/// The differences between two scans. In the first scan, every log has grown.
#[derive(Debug, Default)]
pub struct Scan {
    /// Each log with the time of its last write.
    pub grown: Vec<(InstanceId, SystemTime)>,
    pub removed: Vec<InstanceId>,
}

impl Changes {
    pub fn new(layout: Layout) -> Self {
        Self { layout, listed: None, open: BTreeMap::new(), complete: BTreeSet::new() }
    }

    /// Blocks on the disk.
    pub fn scan(&mut self) -> Scan {
        let mut scan = Scan { removed: self.list(), ..Scan::default() };
        for (instance, known) in &mut self.open {
            let dir = self.layout.log_dir(instance);
            // Only a full segment can have a successor.
            let same = known.and_then(|known| stamp(&dir, known.segment)).filter(|new| new.len < SEGMENT_LEN_MAX);
            let new = same.or_else(|| stamp(&dir, *segments(&dir).ok()?.last()?));
            if std::mem::replace(known, new) != new {
                scan.grown.extend(new.map(|new| (instance.clone(), new.modified)));
            }
        }
        scan
    }

    /// Stops polling a job's log. Returns false for other logs, which get further runs.
    pub fn retire(&mut self, instance: &InstanceId) -> bool {
        let is_job = job_digits(&instance.service).is_some();
        if is_job {
            self.complete.extend(self.open.remove_entry(instance).map(|(instance, _)| instance));
        }
        is_job
    }

    pub fn contains(&self, instance: &InstanceId) -> bool {
        self.open.contains_key(instance) || self.complete.contains(instance)
    }

    pub fn all(&self) -> impl Iterator<Item = &InstanceId> {
        self.open.keys().chain(&self.complete)
    }

    /// Adds new logs, and returns the removed ones.
    fn list(&mut self) -> Vec<InstanceId> {
        let folder = self.layout.logs();
        let modified = fs::metadata(&folder).and_then(|found| found.modified()).ok();
        if modified.is_some() && modified == self.listed {
            return Vec::new();
        }
        self.listed = modified.filter(|at| at.elapsed().is_ok_and(|age| age >= TIME_RESOLUTION));
        let found: BTreeSet<InstanceId> = names(&folder).filter_map(|name| parse_instance(&name)).collect();
        // A listing fails without file descriptors, and a log that counts as removed loses its copies.
        let is_gone = |instance: &InstanceId| !found.contains(instance) && !self.layout.log_dir(instance).is_dir();
        let mut removed: Vec<InstanceId> = self.complete.extract_if(.., |instance| is_gone(instance)).collect();
        removed.extend(self.open.extract_if(.., |instance, _| is_gone(instance)).map(|(instance, _)| instance));
        for instance in found.into_iter().filter(|instance| !self.complete.contains(instance)) {
            self.open.entry(instance).or_default();
        }
        removed
    }
}

fn stamp(dir: &Path, segment: u64) -> Option<Stamp> {
    let found = fs::metadata(dir.join(segment_name(segment))).ok()?;
    Some(Stamp { segment, len: found.len(), modified: found.modified().ok()? })
}
