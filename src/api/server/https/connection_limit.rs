//! Limits concurrent HTTP connections. Unauthenticated connections are evicted, oldest first, so that idle connections
//! cannot lock clients out.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections. Each takes a few tens of kilobytes with TLS.
const PLACES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ConnectionLimit(Mutex<Inside>);

#[derive(Debug, Default)]
struct Inside {
    next: u64,
    unauthenticated: BTreeMap<u64, CancellationToken>,
    authenticated: usize,
}

/// A connection's permit, released on drop.
#[derive(Debug)]
pub(crate) struct Place {
    connection_limit: Arc<ConnectionLimit>,
    number: u64,
    turned_out: CancellationToken,
}

impl ConnectionLimit {
    fn inside(&self) -> MutexGuard<'_, Inside> {
        self.0.lock()
    }

    /// Admits a connection. Returns `None` if authenticated connections hold all permits.
    pub(super) fn enter(self: &Arc<Self>) -> Option<Place> {
        let mut inside = self.inside();
        if inside.unauthenticated.len() + inside.authenticated >= PLACES_MAX {
            let (_, oldest) = inside.unauthenticated.pop_first()?;
            oldest.cancel();
        }
        let (number, turned_out) = (inside.next, CancellationToken::new());
        inside.next += 1;
        inside.unauthenticated.insert(number, turned_out.clone());
        drop(inside);
        Some(Place { connection_limit: self.clone(), number, turned_out })
    }
}

impl Place {
    /// Cancelled when the connection is evicted.
    pub(super) fn turned_out(&self) -> CancellationToken {
        self.turned_out.clone()
    }

    /// Marks the connection as authenticated.
    pub(crate) fn prove(&self) {
        let mut inside = self.connection_limit.inside();
        inside.authenticated += usize::from(inside.unauthenticated.remove(&self.number).is_some());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inside = self.connection_limit.inside();
        let was_unauthenticated =
            inside.unauthenticated.remove(&self.number).is_some() || self.turned_out.is_cancelled();
        inside.authenticated -= usize::from(!was_unauthenticated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unauthenticated_connections_are_evicted_and_others_stay() {
        let connection_limit = Arc::new(ConnectionLimit::default());
        let mut places: Vec<Place> = (0..PLACES_MAX).map(|_| connection_limit.enter().unwrap()).collect();
        places[0].prove();
        let late = connection_limit.enter().unwrap();
        assert!(!places[0].turned_out.is_cancelled() && places[1].turned_out.is_cancelled());
        places.iter().skip(2).for_each(Place::prove);
        late.prove();
        assert!(connection_limit.enter().is_none(), "all have shown a token");
        places.truncate(2);
        assert!(connection_limit.enter().is_some());
        drop((places, late));
        let inside = connection_limit.inside();
        assert_eq!((inside.unauthenticated.len(), inside.authenticated), (0, 0));
    }
}
