//! The limit on an instance's processes and threads. The files are the same in v1 and v2
//! (Documentation/admin-guide/cgroup-v1/pids.rst).

use std::path::Path;

use narun_core::confinement::Limits;

use super::files::read;
use super::setting::Setting;
use crate::usage::{Usage, number};

pub(super) fn settings(limits: &Limits) -> Vec<Setting> {
    vec![Setting::needed("pids.max", limits.pids_max)]
}

pub(super) fn usage(group: &Path, usage: &mut Usage) {
    let get = |file: &str| number(&read(&group.join(file))?);
    usage.pids = get("pids.current");
    usage.pids_peak = get("pids.peak");
    usage.pids_max = get("pids.max");
}
