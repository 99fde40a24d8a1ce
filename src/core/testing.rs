//! Sample values for the tests of all crates.

use std::path::Path;

use crate::capacity::{Capacity, CgroupLayout};
use crate::confinement::Confinement;
use crate::ids::{BlobHash, InstanceId, NodeKey, RunId, ServiceName};
use crate::plan::{LaunchPlan, Stop};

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
        instance: InstanceId { service: ServiceName::new("web").unwrap(), index: 0 },
        run: RunId([1; 16]),
        launch_hash: BlobHash([0; 32]),
        binary: binary.to_owned(),
        interpreter: None,
        args: Vec::new(),
        env: Vec::new(),
        work_dir: "/data/instances/web-0".into(),
        log_dir: "/data/logs/web-0".into(),
        replaceable: false,
        revision: 1,
        confinement: Confinement::default(),
        identity: None,
        stop: Stop::default(),
        is_ledger_run: false,
        lease_until: None,
        check: None,
        called: None,
        files: Vec::new(),
        secrets: Vec::new(),
        shows_secrets: false,
        volumes: Vec::new(),
        ports: Vec::new(),
        directory: None,
        reloads: 0,
        before: Vec::new(),
        sockets: Vec::new(),
        notify: None,
        instead: Vec::new(),
        terminal: None,
        starts: Vec::new(),
        slot: 0,
        overlaps: false,
        release: None,
        may_deploy: false,
        root: None,
        network: None,
        timeout_seconds: None,
        start_by: None,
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
