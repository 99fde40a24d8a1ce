//! A host's fake writer of backups of the cluster. It stores the configuration, but no export.

use std::sync::Arc;
use std::time::Duration;

use narun_core::secret_value::SecretValue;
use narun_core::shell_error::ShellError;
use narun_crdt::configuration::{Configuration, Entry};
use narun_engine::backups::task::{Outcome, Task, Work};
use narun_engine::input::Input;
use narun_node::shells::Backups;

use crate::buckets::{Buckets, Failure};
use crate::node_process::NodeProcess;
use crate::outbox::Outbox;

/// How long a request to a healthy bucket takes.
const REQUEST_TIME: Duration = Duration::from_millis(50);

pub(crate) struct SimBackups {
    pub(crate) buckets: Buckets,
    pub(crate) life: Arc<NodeProcess>,
    pub(crate) outbox: Outbox,
}

impl Backups for SimBackups {
    fn start(&mut self, Task { target, id, work }: Task) {
        if self.life.is_over() {
            return;
        }
        let result = self.buckets.with_backups(&target, |stored| {
            match work {
                Work::Check => {}
                Work::Store { backup, items, sealed } => {
                    let items = items.into_iter().map(|item| Entry(Some(item))).collect();
                    let values =
                        sealed.into_iter().map(|it| (it.name.to_string(), SecretValue::new(it.bytes))).collect();
                    stored.retain(|(known, _)| known.id != id);
                    stored.push((backup, Configuration { items, values }));
                }
                Work::Prune { expired, .. } => stored.retain(|(backup, _)| !expired.contains(&backup.id)),
            }
            stored.iter().map(|(backup, _)| backup.clone()).collect()
        });
        let (after, result) = match result {
            Ok(found) => (REQUEST_TIME, Ok(found)),
            Err(Failure { after, error }) => (after, Err(ShellError::Temporary(error))),
        };
        let outbox = self.outbox.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            outbox.put(Input::Backup(Outcome { target, id, result }));
        });
    }
}
