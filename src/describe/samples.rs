//! Sample responses.

use narun_client::wire::cron::{CronHistory, CronJob, CronRow};
use narun_client::wire::*;

pub fn run(status: &str, minute: u32) -> CronRow {
    CronRow {
        run_id: Some("ab".repeat(16)),
        scheduled_at: format!("2026-11-21T10:{minute:02}:00.000Z"),
        started_at: Some(format!("2026-11-21T10:{minute:02}:00.120Z")),
        ended_at: Some(format!("2026-11-21T10:{minute:02}:07.000Z")),
        status: status.into(),
        state: status.into(),
        exit_code: Some(0),
        attempts: Some(1),
        error: None,
        attempts_max: Some(3),
        node: Some("n1".into()),
        trigger: "slot".into(),
        count: 1,
        last_scheduled_at: format!("2026-11-21T10:{minute:02}:00.000Z"),
        revision: Some(2),
        request: None,
    }
}

pub fn gap(status: &str, minute: u32, error: &str) -> CronRow {
    CronRow {
        run_id: None,
        started_at: None,
        ended_at: None,
        exit_code: None,
        attempts: None,
        attempts_max: None,
        error: Some(error.into()),
        revision: None,
        node: None,
        ..run(status, minute)
    }
}

pub fn nightly(rows: Vec<CronRow>) -> CronHistory {
    let job = CronJob {
        node: None,
        known: true,
        holder: Some("n1".into()),
        decided_until: Some("2026-11-21T10:30:00.000Z".into()),
        last_success: Some("ab".repeat(16)),
        asked: 0,
        as_of: None,
    };
    CronHistory { service: "nightly".into(), jobs: vec![job], rows, barred: Vec::new(), only_node: None }
}

pub fn placement(node: Option<&str>, status: Option<&str>, desired: u32, ids: &[&str]) -> Placement {
    Placement {
        node: node.map(Into::into),
        node_status: status.map(Into::into),
        node_platform: status.map(|_| "linux/amd64".into()),
        desired,
        in_spec: desired > 0,
        running: ids.len().try_into().unwrap(),
        instance_ids: ids.iter().map(ToString::to_string).collect(),
    }
}

pub fn instance(name: &str, node: &str, wanted: bool) -> Instance {
    Instance {
        instance: name.into(),
        service: "web".into(),
        index: 0,
        node: node.into(),
        node_status: "alive".into(),
        state: "running".into(),
        ready: true,
        revision: 2,
        current: true,
        wanted,
        run: Some("cd".repeat(16)),
        pid: Some(77),
        started_at: Some("2026-11-21T10:30:00.000Z".into()),
        restarts: 1,
        exit: Some(Exit { code: None, signal: Some(9), at: "2026-11-21T10:29:00.000Z".into(), oom_kills: 0 }),
        error: None,
        retry_at: None,
        pending: None,
        enforced: Enforced::default(),
        tag: Some("v1".into()),
        unhealthy: None,
        ports: [].into(),
    }
}

pub fn web() -> Service {
    let failing = Instance {
        state: "backoff".into(),
        ready: false,
        current: false,
        pid: None,
        revision: 1,
        error: Some("exit code 1".into()),
        retry_at: Some("2026-11-21T10:31:00.250Z".into()),
        exit: Some(Exit { code: None, signal: Some(9), at: "2026-11-21T10:29:00.000Z".into(), oom_kills: 2 }),
        ..instance("web-1", "n1", true)
    };
    Service {
        service: "web".into(),
        revision: Revision {
            revision: 2,
            id: "2-aabbccdd".into(),
            status: "current".into(),
            tag: "v1".into(),
            description: String::new(),
            mode: "service".into(),
            cron_schedule: None,
            stopped: false,
            cause: "deploy".into(),
            author: "n1".into(),
            at: "2026-11-21T10:30:00.000Z".into(),
            images: vec![ImageRef {
                os: "linux".into(),
                arch: "amd64".into(),
                hash: "ab".repeat(32),
                size: 2048,
                file_name: "web".into(),
                release: None,
                container: None,
            }],
            spec: "name: web\ntag: v1\n".into(),
            suspended: false,
            released: false,
            reason: None,
            like: None,
            failure: None,
            health: Some("healthy".into()),
            by: None,
            commit: None,
        },
        placements: vec![
            placement(Some("n1"), Some("alive"), 2, &["web-0"]),
            placement(Some("n9"), None, 1, &[]),
            placement(Some("n2"), Some("down"), 0, &["web-5"]),
            placement(None, None, 2, &[]),
        ],
        instances: vec![
            instance("web-0", "n1", true),
            failing,
            Instance {
                enforced: Enforced { landlock_abi: Some(4), missing: vec!["scopes need version 6".into()] },
                ..instance("web-5", "n2", false)
            },
        ],
    }
}
