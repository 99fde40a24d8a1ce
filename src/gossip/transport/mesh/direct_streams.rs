//! Restricts direct connections to members, for as long as they also have a regular connection. Shell.

use futures::future::select_ok;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use narun_core::ids::NodeKey;
use narun_identity::tls::Tls;

use super::super::counters::count;
use super::super::direct::{Connection, dial};
use super::super::tcp::socket_address;
use super::super::{Protocol, Stream};
use super::bulk::{DIAL_MAX, RETRY_AFTER};
use super::{Done, Mesh};

/// The direct streams with one member. Dropping this closes them.
#[derive(Debug, Default)]
pub(super) struct DirectStreams {
    closed: CancellationToken,
    /// No direct connection is dialled before this time.
    not_before: Option<Instant>,
}

impl Drop for DirectStreams {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl Mesh {
    /// Drops `reply` if no direct stream can be opened.
    pub(super) fn open_direct(&mut self, key: NodeKey, reply: oneshot::Sender<Stream>) {
        let now = Instant::now();
        let Some(member) = self.members.get_mut(&key).filter(|member| member.connected) else { return };
        if !member.bulk.may_dial(now) || member.direct.not_before.is_some_and(|at| now < at) {
            return;
        }
        let Some(slot) = member.slots_out.take(Protocol::Pieces) else { return };
        let (tls, names, closed) = (Tls::new(&self.ends.identity), self.names.clone(), member.direct.closed.clone());
        let (reached_at, addresses) = (member.reached_at.as_ref().and_then(socket_address), member.addresses.clone());
        let connecting = async move {
            let found = match reached_at {
                Some(address) => vec![address],
                None => names.resolve(&addresses, false).await.0.into_iter().map(|(_, address)| address).collect(),
            };
            if found.is_empty() {
                return None;
            }
            let first = select_ok(found.into_iter().map(|address| Box::pin(dial(&tls, key, address)))).await;
            first.ok().map(|(connection, _)| connection)
        };
        self.tasks.spawn(async move {
            let Ok(Some(connection)) = timeout(DIAL_MAX, connecting).await else { return Done::NotDirect { key } };
            // If the requester has gone, the stream is closed here.
            let _ = reply.send(Stream::direct(connection, closed).holding(Some(slot)));
            Done::Served
        });
    }

    /// The member cannot be dialled, or runs an earlier version.
    pub(super) fn on_direct_failed(&mut self, key: NodeKey) {
        tracing::debug!(peer = %key.short(), "cannot open a direct connection");
        if let Some(member) = self.members.get_mut(&key) {
            member.direct.not_before = Some(Instant::now() + RETRY_AFTER);
        }
    }

    pub(super) fn on_direct_accepted(&mut self, from: NodeKey, connection: Connection) {
        let tally = &self.ends.tally;
        let Some(member) = self.members.get_mut(&from) else { return count(&tally.strangers_trespassing) };
        // This includes banned members.
        if member.connections.is_empty() {
            return count(&tally.streams_dropped);
        }
        let Some(slot) = member.slots_in.take(Protocol::Pieces) else { return count(&tally.streams_crowded) };
        let stream = Stream::direct(connection, member.direct.closed.clone()).holding(Some(slot));
        if !self.ends.acceptors.hand_over(Protocol::Pieces, from, stream) {
            count(&tally.streams_dropped);
        }
    }
}
