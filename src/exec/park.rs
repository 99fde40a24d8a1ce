//! Holds the child of a prepared run before its exec, until the keeper releases it. Shell.
//!
//! The release is one packet on the report socket, with the variables that are known only after the claim. Without that
//! packet the child never execs: the keeper kills it, or it exits when the socket closes.

use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};

use narun_core::plan::LaunchPlan;

use crate::launch::LaunchError;
use crate::program::{Invocation, Program};
use crate::sandbox::landlock;

/// The maximum length of a release in bytes. Six short variables take a tenth of it.
pub(crate) const RELEASE_LEN_MAX: usize = 4096;

/// The files to which a sandbox is tied. Landlock rules and mounts follow inodes, so a run whose files were created,
/// replaced or removed after its preparation needs a new sandbox.
pub(crate) struct Inodes(Vec<(PathBuf, Option<Inode>)>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Inode {
    device: u64,
    number: u64,
    /// A bind mount keeps a removed file at its path.
    is_removed: bool,
}

impl Inode {
    fn at(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        Some(Self { device: metadata.dev(), number: metadata.ino(), is_removed: metadata.nlink() == 0 })
    }
}

impl Inodes {
    /// Must be called before the Landlock rules are added, so that no later change is missed.
    pub(crate) fn of(plan: &LaunchPlan, program: &Program<'_>) -> Self {
        let mut paths = vec![plan.work_dir.clone(), plan.binary.clone()];
        paths.extend(plan.directory.iter().map(|directory| plan.work_dir.join(directory)));
        paths.extend(plan.files.iter().map(|file| plan.work_dir.join(&file.path)));
        paths.extend(program.interpreters());
        if let Some(rules) = &plan.confinement.landlock {
            paths.extend(landlock::named_paths(rules).map(|path| plan.work_dir.join(path)));
        }
        let inodes: Vec<_> = paths.iter().map(|path| Inode::at(path)).collect();
        Self(paths.into_iter().zip(inodes).collect())
    }

    fn check(&self) -> Result<(), LaunchError> {
        match self.0.iter().find(|(path, inode)| Inode::at(path) != *inode) {
            Some((path, _)) => Err(LaunchError::Outdated(path.clone())),
            None => Ok(()),
        }
    }
}

/// Waits for the release, and returns the arguments and environment of the claimed run. Afterwards only the standard
/// streams, `report` and `binary` are open.
pub(crate) fn wait(
    plan: &LaunchPlan,
    inodes: &Inodes,
    report: &OwnedFd,
    binary: BorrowedFd<'_>,
) -> Result<Invocation, LaunchError> {
    close_all_but([report.as_raw_fd(), binary.as_raw_fd()])?;
    let (mut plan, mut packet) = (plan.clone(), [0; RELEASE_LEN_MAX]);
    // Otherwise the exec would have to unmap all the code of the launch sequence.
    crate::resident::release_code();
    let len = loop {
        match recv(report.as_raw_fd(), &mut packet, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            received => break received.unwrap_or(0),
        }
    };
    // The end of the stream does not decode.
    plan.set_run_variables(minicbor::decode(&packet[..len]).map_err(|_| LaunchError::ParentGone)?);
    inodes.check()?;
    Invocation::of(&plan)
}

/// Closes the file descriptors of the launch sequence, so that the exec has less to do.
fn close_all_but(mut kept: [RawFd; 2]) -> Result<(), LaunchError> {
    kept.sort_unstable();
    let [low, high] = kept.map(RawFd::unsigned_abs);
    for (first, last) in [(3, low.saturating_sub(1)), (low + 1, high.saturating_sub(1)), (high + 1, u32::MAX)] {
        if first <= last {
            // SAFETY: the owners of these file descriptors are in outer stack frames, to which this process
            // never returns.
            let result = unsafe { libc::syscall(libc::SYS_close_range, first, last, 0u32) };
            Errno::result(result).map_err(|e| LaunchError::CloseOthers(e.into()))?;
        }
    }
    Ok(())
}
