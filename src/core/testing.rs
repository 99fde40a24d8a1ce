//! Sample values for the tests of all crates.

use std::path::Path;

use crate::capacity::{Capacity, CgroupLayout};
use crate::ids::{InstanceId, NodeKey, RunId, ServiceName};
use crate::plan::LaunchPlan;

/// An ordinary host, for tests.
pub fn some_capacity() -> Capacity {
    Capacity {
        cores: 4,
        memory_bytes: 8 << 30,
        kernel: "6.12.0".into(),
        landlock_abi: 6,
        cgroup: CgroupLayout::V2,
        cgroup_controllers: vec!["cpu".into(), "memory".into()],
        is_root: true,
        no_images: None,
    }
}

/// A plan that starts a program without confinement.
pub fn plan(binary: &Path) -> LaunchPlan {
    LaunchPlan {
        revision: 1,
        ..LaunchPlan::new(
            InstanceId { service: ServiceName::new("web").unwrap(), index: 0 },
            RunId([1; 16]),
            binary.to_owned(),
            ("/data/instances/web-0".into(), "/data/logs/web-0".into()),
        )
    }
}

/// openraft's test suite identifies nodes by number.
impl From<u64> for NodeKey {
    fn from(number: u64) -> Self {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&number.to_be_bytes());
        Self(key)
    }
}
