//! Runs blocking work on a few threads. Shell.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::Error;

/// The maximum number of threads that compute. Four are faster than most disks, and services need the other CPUs.
const COMPUTING_MAX: usize = 4;

/// The number of concurrent small requests to a store. They hide its latency.
pub(crate) const REQUESTS: usize = 8;

/// The number of concurrent transfers of packs. Each holds a pack in memory.
pub(crate) const TRANSFERS: usize = 3;

/// The number of threads that compute.
pub(crate) fn computing() -> usize {
    static COUNT: LazyLock<usize> =
        LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from).min(COMPUTING_MAX));
    *COUNT
}

/// Applies `work` to every item, and returns the results in order. Stops at the first error.
pub(crate) fn map<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<R, Error> + Sync,
) -> Result<Vec<R>, Error> {
    let next = AtomicUsize::new(0);
    let run = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return Ok::<_, Error>(results) };
            results.push((index, work(item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed))?));
        }
    };
    let mut results = thread::scope(|scope| {
        let others: Vec<_> = (1..threads.min(items.len())).map(|_| scope.spawn(run)).collect();
        let mut results = run()?;
        for other in others {
            results.extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok::<_, Error>(results)
    })?;
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}
