//! Applies the resource limits and kernel parameters of an image's specification. Shell.

use std::fs;

use nix::errno::Errno;
use nix::sched::CloneFlags;

use narun_core::confinement::Network;
use narun_core::kernel_settings::{LIMITS, Limit, Namespace, namespace_of};
use narun_core::plan::LaunchPlan;
use narun_sys::cause::why;

use super::RootError;
use crate::launch::Start;

/// The limit that takes effect only at the end of the launch, when all files are open.
const OPEN_FILES: &str = "nofile";

/// Sets the parameters of the namespaces that this process has entered. Must precede the change of the root, in which
/// `/proc/sys` is read-only.
pub(crate) fn set_parameters(start: &Start<'_>) -> Result<(), RootError> {
    let Some(root) = start.plan.new_root().filter(|_| start.plan.check.is_none()) else { return Ok(()) };
    for (name, value) in &root.parameters {
        let failed = |cause: String| RootError::Parameter { name: name.clone(), cause };
        let is_own = match namespace_of(name) {
            Some(Namespace::Network) => start.network.is_some() && start.plan.confinement.network == Network::Host,
            Some(Namespace::Ipc) => start.spaces.contains(CloneFlags::CLONE_NEWIPC),
            None => false,
        };
        if !is_own {
            return Err(failed("the instance has no namespace for it on this node".to_owned()));
        }
        fs::write(format!("/proc/sys/{}", name.replace('.', "/")), value).map_err(|error| failed(why(&error)))?;
    }
    Ok(())
}

/// Sets the resource limits while this process may still raise them.
pub(crate) fn set_limits(start: &Start<'_>) -> Result<(), RootError> {
    let Some(root) = &start.plan.root else { return Ok(()) };
    if let Some(Limit { hard, .. }) = open_files(start.plan).filter(|limit| limit.hard > start.open_files.1) {
        // The last step of the launch reports a failure.
        let _ = set(OPEN_FILES, Limit { soft: hard, hard });
    }
    root.limits.iter().filter(|(name, _)| *name != OPEN_FILES).try_for_each(|(name, limit)| {
        set(name, *limit).map_err(|errno| RootError::Limit { name: name.clone(), cause: why(&errno.into()) })
    })
}

/// The limit on open files that a plan asks for.
pub(crate) fn open_files(plan: &LaunchPlan) -> Option<Limit> {
    let both = Some(u64::from(plan.confinement.limits.open_files)).filter(|most| *most > 0);
    let given = plan.root.as_ref().and_then(|root| root.limits.get(OPEN_FILES));
    // The kernel has no value for an unlimited number of files.
    let most = || fs::read_to_string("/proc/sys/fs/nr_open").ok()?.trim().parse::<u64>().ok();
    let finite = |value: u64| if value == u64::MAX { most().unwrap_or(1 << 20) } else { value };
    given
        .map(|it| Limit { soft: finite(it.soft), hard: finite(it.hard) })
        .or(both.map(|it| Limit { soft: it, hard: it }))
}

fn set(name: &str, Limit { soft, hard }: Limit) -> nix::Result<()> {
    let number = LIMITS.iter().position(|known| *known == name).ok_or(Errno::EINVAL)?;
    let values = libc::rlimit { rlim_cur: soft, rlim_max: hard };
    // SAFETY: the call only reads `values`.
    Errno::result(unsafe { libc::setrlimit(number as _, &raw const values) }).map(drop)
}
