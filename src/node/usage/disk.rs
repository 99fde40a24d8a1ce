//! The disk usage of this node's instances and volumes. Shell.
//!
//! A directory may hold a million files, so it is measured only on request, and a large one rarely. A caller waits
//! only briefly, and otherwise gets the figure next time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;

use narun_core::ids::{InstanceId, VolumeId};
use narun_core::layout::Layout;
use narun_folders::quota::{self, Quota};
use narun_folders::remove::size;

/// A measurement is cached for this many times as long as it took, so measuring takes a fixed share of the time.
const GOOD_FOR_FACTOR: u32 = 1_000;

/// The longest that a measurement is cached.
const GOOD_FOR_MAX: Duration = Duration::from_secs(10 * 60);

/// How long to wait for a measurement. All nodes together have two seconds to respond.
const WAITS_FOR: Duration = Duration::from_millis(500);

/// The maximum number of files and directories scanned for one instance: a few seconds with a cold cache.
const ENTRIES_MAX: usize = 1_000_000;

/// What can be measured.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DiskItem {
    /// The working directory and the logs of an instance, with the origin of its service.
    Instance(InstanceId, u32),
    /// A volume.
    Volume(VolumeId),
}

/// The cached disk usage of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct DiskUse {
    layout: Layout,
    known: Arc<Mutex<BTreeMap<DiskItem, Figure>>>,
}

#[derive(Clone, Copy, Debug)]
struct Figure {
    /// `None` if it has not been measured yet or cannot be.
    bytes: Option<u64>,
    /// When the measurement was requested.
    at: Instant,
    /// How long after that it is repeated.
    good_for: Duration,
}

impl DiskUse {
    pub fn new(layout: Layout) -> Self {
        Self { layout, known: Arc::default() }
    }

    /// The known sizes of these directories, in bytes.
    pub(super) async fn of(&self, items: Vec<DiskItem>) -> BTreeMap<DiskItem, u64> {
        let due = self.take_due(&items);
        if !due.is_empty() {
            let this = self.clone();
            // The measurement continues after the timeout.
            let _ = timeout(WAITS_FOR, tokio::task::spawn_blocking(move || this.measure(due))).await;
        }
        let known = self.known();
        items.into_iter().filter_map(|one| known.get(&one)?.bytes.map(|bytes| (one, bytes))).collect()
    }

    /// Selects the directories that are due, and marks them so that no other caller measures them too.
    fn take_due(&self, items: &[DiskItem]) -> Vec<DiskItem> {
        let mut known = self.known();
        // An entry that has not been requested for this long has most likely gone.
        known.retain(|_, figure| figure.at.elapsed() < 6 * GOOD_FOR_MAX);
        let is_due = |one: &&DiskItem| known.get(*one).is_none_or(|figure| figure.at.elapsed() >= figure.good_for);
        let due: Vec<DiskItem> = items.iter().filter(is_due).cloned().collect();
        for one in &due {
            let bytes = known.get(one).and_then(|figure| figure.bytes);
            known.insert(one.clone(), Figure { bytes, at: Instant::now(), good_for: GOOD_FOR_MAX });
        }
        due
    }

    /// The quota of a volume, if it has one.
    pub(super) fn quota(&self, id: &VolumeId) -> Option<Quota> {
        quota::of(&self.layout.volume(id))
    }

    fn measure(&self, items: Vec<DiskItem>) {
        for one in items {
            let folders = match &one {
                DiskItem::Instance(id, origin) => vec![self.layout.work_dir(id, *origin), self.layout.log_dir(id)],
                DiskItem::Volume(id) => vec![self.layout.volume(id)],
            };
            let start = Instant::now();
            let sizes = folders.iter().map(|folder| size(folder, ENTRIES_MAX));
            let bytes = sizes.sum::<Option<u64>>();
            if let Some(figure) = self.known().get_mut(&one) {
                figure.bytes = bytes;
                figure.good_for = GOOD_FOR_MAX.min(start.elapsed() * GOOD_FOR_FACTOR);
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<DiskItem, Figure>> {
        self.known.lock()
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ServiceName;

    use super::*;

    #[test]
    fn a_directory_is_measured_again_after_a_time_that_depends_on_the_effort() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let instance = InstanceId { service: ServiceName::new("web").unwrap(), index: 0 };
        std::fs::create_dir_all(layout.work_dir(&instance, 0)).unwrap();
        std::fs::create_dir_all(layout.log_dir(&instance)).unwrap();
        std::fs::write(layout.work_dir(&instance, 0).join("file"), vec![7; 1 << 20]).unwrap();
        let (disk, items) = (DiskUse::new(layout), [DiskItem::Instance(instance, 0)]);
        assert_eq!(disk.take_due(&items), items);
        assert_eq!(disk.take_due(&items), [], "it is being measured");

        let start = Instant::now();
        disk.measure(items.to_vec());
        let (took, figure) = (start.elapsed(), disk.known()[&items[0]]);
        assert!(figure.bytes >= Some(1 << 20), "{figure:?}");
        assert!(figure.good_for <= took * GOOD_FOR_FACTOR, "{figure:?}");

        disk.known().insert(items[0].clone(), Figure { good_for: Duration::ZERO, ..figure });
        assert_eq!(disk.take_due(&items), items);
        assert_eq!(disk.known()[&items[0]].bytes, figure.bytes, "the last figure stays meanwhile");
    }

    #[tokio::test]
    async fn a_recent_measurement_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        let item = DiskItem::Instance(InstanceId { service: ServiceName::new("web").unwrap(), index: 0 }, 0);
        let disk = DiskUse::new(Layout::new(dir.path()));
        disk.known().insert(item.clone(), Figure { bytes: Some(7), at: Instant::now(), good_for: GOOD_FOR_MAX });
        assert_eq!(disk.of(vec![item.clone()]).await, [(item, 7)].into());
    }
}
