//! Watches where the names of hosts without a valid challenge lead, and ends their backoff when that changes. Pure.
//!
//! A check never delays or prevents an order: a node behind NAT may not reach its own public address.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::ids::BlobHash;
use narun_core::time::Wall;
use narun_crdt::certificate::task::{Location, Task};
use narun_crdt::certificate::{Cause, Failure, Record};

use super::Certificates;
use super::issuer::write_record;
use crate::ClusterState;
use crate::out::Out;

const CHECK_EVERY: Duration = Duration::from_secs(10);

/// The number of concurrent checks. Each takes at most five seconds.
const AT_ONCE: usize = 32;

/// The first and the longest time between two fresh starts for the same reason. The addresses of a CDN change all the
/// time, and a CA limits failed validations.
const RESTART_PAUSES: (Duration, Duration) = (Duration::from_secs(3_600), Duration::from_secs(30 * 86_400));

#[derive(Debug, Default)]
pub(super) struct SelfChecks(BTreeMap<String, Watched>);

#[derive(Debug, Default)]
struct Watched {
    task: Option<u64>,
    due: Wall,
    /// The last result. `None` before the first one, unless the challenge had already failed by then.
    last: Option<Location>,
    arrivals: Restarts,
    moves: Restarts,
    /// Whether the next failed challenge, or the last one, is tried again at once.
    has_changed: bool,
}

#[derive(Debug, Default)]
struct Restarts {
    count: u32,
    not_before: Wall,
}

impl Restarts {
    fn take(&mut self, now: Wall) -> bool {
        let is_allowed = now >= self.not_before;
        if is_allowed {
            self.not_before = now.plus(doubled(RESTART_PAUSES.0, self.count, RESTART_PAUSES.1));
            self.count += 1;
        }
        is_allowed
    }
}

impl SelfChecks {
    pub(super) fn located(&mut self, task: u64, location: Location, now: Wall) {
        let Some(watched) = self.0.values_mut().find(|watched| watched.task == Some(task)) else { return };
        (watched.task, watched.due) = (None, now.plus(CHECK_EVERY));
        let Some(last) = &watched.last else {
            watched.last = Some(location);
            return;
        };
        watched.has_changed |= match location.is_here {
            true => !last.is_here && watched.arrivals.take(now),
            // An empty result may be a failure of the resolver.
            false if location.addresses.is_empty() => return,
            false => location.addresses != last.addresses && watched.moves.take(now),
        };
        watched.last = Some(location);
    }
}

fn failed_challenge(record: &Record) -> Option<&Failure> {
    record.failure.as_ref().filter(|failure| failure.cause == Cause::Validation)
}

impl Certificates {
    /// Returns whether it has written a record.
    pub(super) fn settle_self_checks(&mut self, cluster: &ClusterState, out: &mut Out) -> bool {
        let mut has_written = false;
        let (now, mut before) = (cluster.now.wall, std::mem::take(&mut self.self_checks.0));
        let mut running = before.values().filter(|watched| watched.task.is_some()).count();
        let mut hosts: Vec<&String> =
            cluster.certificates.ordered().filter(|_| cluster.certificates.has_https).collect();
        hosts.sort_by_key(|host| before.get(*host).map(|watched| watched.due));
        for host in hosts {
            let record = cluster.certificates.records.get(host);
            if record.is_some_and(|record| cluster.order_at(record) > now) {
                continue;
            }
            let failed = record.and_then(|record| Some((record, failed_challenge(record)?)));
            let new = || Watched { last: failed.map(|_| Location::default()), ..Watched::default() };
            let mut watched = before.remove(host).unwrap_or_else(new);
            if let Some((record, failure)) =
                failed.filter(|(record, _)| record.order.is_none() && !self.issuer.works_on(host))
                && std::mem::take(&mut watched.has_changed)
            {
                let retry_at = failure.retry_after.unwrap_or_default();
                let failure = Some(Failure { rejections: 0, retry_at, ..failure.clone() });
                write_record(&Record { failure, ..record.clone() }, out);
                has_written = true;
            }
            // The first check shows where the name has led before the first challenge.
            let is_wanted = watched.task.is_none() && (failed.is_some() || watched.last.is_none());
            if is_wanted && watched.due > now {
                self.wake_at(watched.due);
            } else if is_wanted && running < AT_ONCE {
                running += 1;
                watched.task = Some(self.start(Task::Locate { host: host.clone(), proof: cluster.proof() }, out));
            }
            self.self_checks.0.insert(host.clone(), watched);
        }
        has_written
    }
}

impl ClusterState {
    pub(crate) fn proof(&self) -> String {
        BlobHash::of(&self.config.founding.cluster().0).to_string()
    }
}
