//! Detects host problems, which `narun status` shows on every node, such as a full disk. Shell.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use narun_blobs::store::{BlobError, DISK_RESERVE, check_free_space};
use narun_core::layout::Layout;
use narun_core::plan::Limitation;
use narun_crdt::roster::HostProblem;
use narun_database::FreeSpace;
use narun_engine::input::{HostState, Input};

use crate::own_log::OwnLog;

/// How often the host is checked. A check is a few system calls, and users who clean up want to see the effect.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Monitors this node's host.
#[derive(Debug)]
pub struct HostWatch {
    data_dir: PathBuf,
    databases: [FreeSpace; 2],
    log: OwnLog,
    limitations: watch::Receiver<BTreeSet<Limitation>>,
    certificate: Option<watch::Receiver<Vec<HostProblem>>>,
    of_tasks: Problems,
}

/// The problems that the node's background tasks report. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Problems(Arc<Mutex<Vec<watch::Receiver<Option<HostProblem>>>>>);

/// The place for one task's problem. The problem ends when the slot is dropped.
#[derive(Debug)]
pub struct ProblemSlot(watch::Sender<Option<HostProblem>>);

impl Problems {
    pub fn slot(&self) -> ProblemSlot {
        let (slot, problem) = watch::channel(None);
        self.0.lock().push(problem);
        ProblemSlot(slot)
    }

    pub fn current(&self) -> Vec<HostProblem> {
        let mut slots = self.0.lock();
        slots.retain(|problem| problem.has_changed().is_ok());
        slots.iter().filter_map(|problem| problem.borrow().clone()).collect()
    }
}

impl ProblemSlot {
    /// The message up to its first colon identifies the problem.
    pub fn set(&self, message: String, hint: String) {
        self.0.send_replace(Some(HostProblem { message, hint }));
    }

    pub fn clear(&self) {
        self.0.send_replace(None);
    }
}

impl HostWatch {
    /// Monitors a data directory, its two databases, the node's own log and the limitations of older keepers.
    pub fn new(
        layout: &Layout,
        databases: [FreeSpace; 2],
        log: OwnLog,
        limitations: watch::Receiver<BTreeSet<Limitation>>,
    ) -> Self {
        let data_dir = layout.root().to_owned();
        Self { data_dir, databases, log, limitations, certificate: None, of_tasks: Problems::default() }
    }

    /// Where other tasks report problems of this node.
    pub fn problems(&self) -> Problems {
        self.of_tasks.clone()
    }

    /// Also reports the problems of the HTTPS certificate, if the node has one.
    pub fn with_certificate(self, certificate: Option<watch::Receiver<Vec<HostProblem>>>) -> Self {
        Self { certificate, ..self }
    }

    /// Reports every change to the engine until the engine stops.
    pub async fn run(self, inputs: mpsc::Sender<Input>) {
        let mut told = HostState::default();
        let mut memory = crate::free_memory::FreeMemory::new();
        loop {
            memory.release();
            let state = self.look();
            if state != told {
                if inputs.send(Input::Host(state.clone())).await.is_err() {
                    return;
                }
                told = state;
            }
            narun_sys::polling::next_poll(POLL_INTERVAL).await;
        }
    }

    fn look(&self) -> HostState {
        let unwritable = self.databases.iter().find_map(FreeSpace::trouble);
        let mut host_problems = Vec::new();
        let lack = unwritable.clone().or_else(|| lacks_space(&self.data_dir));
        if let Some(what) = &lack {
            host_problems.push(HostProblem {
                message: format!("no space on the disk of `{}`: {what}", self.data_dir.display()),
                hint: "free up space: until then, program output is lost, and the node accepts no deploys or jobs"
                    .to_owned(),
            });
        }
        if let Some(cause) = self.log.trouble() {
            host_problems.push(HostProblem {
                message: format!("the node's own log cannot be written: {cause}"),
                hint: "log lines are being dropped; check where the node's standard error goes".to_owned(),
            });
        }
        let blocked = narun_exec::blocked_traffic(&self.data_dir);
        host_problems.extend(blocked.map(|(message, hint)| HostProblem { message, hint }));
        host_problems.extend(self.certificate.iter().flat_map(|problems| problems.borrow().clone()));
        host_problems.extend(self.of_tasks.current());
        let limitations = self.limitations.borrow().clone();
        HostState { host_problems, unwritable, is_disk_full: lack.is_some(), limitations }
    }
}

/// Whether the disk of a directory has so many bytes free. A file system that cannot be queried counts as having them.
pub fn has_space(folder: &Path, len: u64) -> bool {
    !matches!(check_free_space(folder, len), Err(BlobError::Full { .. } | BlobError::NoFiles { .. }))
}

/// Why nothing more can be stored in a directory, if so. A file system that cannot be queried is not reported.
fn lacks_space(folder: &Path) -> Option<String> {
    if statvfs(folder).is_ok_and(|stat| stat.flags().contains(FsFlags::ST_RDONLY)) {
        return Some("it is read-only".to_owned());
    }
    // Omit the current figures, which change constantly.
    match check_free_space(folder, 0) {
        Err(BlobError::Full { .. }) => Some(format!("less than {} MiB is free", DISK_RESERVE >> 20)),
        Err(BlobError::NoFiles { .. }) => Some("it is out of inodes (see `df -i`)".to_owned()),
        _ => None,
    }
}
