//! Connections and links: how they are established, which process is at the other end, and how they are closed. Shell.
//!
//! Every link starts with a greeting in which both processes send their IDs (`greeting.rs`). A second process with the
//! key of a connected process is put on hold (`Challenge`) while the first is asked for a sign of life.
//!
//! Each side has its own link, and the two notice a dead connection at different times. The first to notice reconnects,
//! and the other follows it to the newer connection (`welcome`).

use std::time::Duration;

use libp2p::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::swarm::{ConnectionId, SwarmEvent};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use narun_core::ids::NodeKey;

use super::super::address::{peer_id, root_cause};
use super::super::counters::count;
use super::super::dial::HEAD_START;
use super::super::frames::{self, GREETING_MAX, ReadEnd, Unread, Unwelcome};
use super::super::gate::Arrival;
use super::super::greeting::{CopyFound, Hello, PROCESS_PROOF_MAX, ProcessId, ProcessProof};
use super::super::handler::OpenRequest;
use super::super::{Displaced, OUTBOX_MAX, OpenError, Protocol, Stream};
use super::{CONNECTIONS_OF_ONE_MAX, Done, Link, Member, Mesh, Refused, chance};
use crate::event::NetworkEvent;

/// A new process with the key of a process that is already connected.
#[derive(Debug)]
pub(super) struct Challenge {
    connection: ConnectionId,
    process_id: ProcessId,
    /// The new process's link, which has not been greeted yet.
    stream: Stream,
}

/// Connections and links.
impl Mesh {
    pub(super) fn on_swarm(&mut self, event: SwarmEvent<Arrival>) {
        match event {
            SwarmEvent::Behaviour(arrival) => self.on_arrival(arrival),
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                if let (ConnectedPoint::Dialer { address, .. }, Some((_, member))) = (endpoint, self.member_of(peer_id))
                {
                    member.reached_at = Some(address);
                }
                self.on_established(peer_id, connection_id);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, cause, .. } => {
                let cause = cause.map_or_else(|| "closed".to_owned(), |cause| root_cause(&cause));
                self.on_closed(peer_id, connection_id, &cause);
            }
            SwarmEvent::OutgoingConnectionError { connection_id, peer_id: Some(peer), error } => {
                self.on_dial_failed(connection_id, peer, &error);
            }
            SwarmEvent::ListenerClosed { reason, .. } => {
                tracing::error!(?reason, "the listening socket was closed: members can no longer dial this node");
            }
            // The gate counts failed handshakes. The remaining events result from this node's own actions.
            _ => {}
        }
    }

    /// Also called for an existing connection when its peer becomes a member.
    pub(super) fn on_established(&mut self, peer: PeerId, connection: ConnectionId) {
        let Some((key, member)) = self.member_of(peer) else { return };
        if member.connections.len() >= CONNECTIONS_OF_ONE_MAX {
            count(&self.ends.tally.members_crowded);
            self.ends.swarm.close_connection(connection);
            return;
        }
        member.connections.insert(connection, None);
        member.latest = Some((connection, Instant::now()));
        (member.was_used, member.is_calling) = (true, false);
        let reached_at = member.dial.reached(connection);
        let waiting = std::mem::take(&mut member.waiting);
        // Open no link beside a join request: if the peer regards this node as a non-member, it would close the
        // connection. The link follows when the peer opens a link or a join request of its own.
        if waiting.iter().all(|request| request.protocol != Protocol::Join) {
            self.greet_if_unlinked(key, connection);
        }
        self.ends.notices.send_if_modified(|notices| notices.reached(&key));
        if let Some(addresses) = reached_at {
            self.ends.notices.send_modify(|notices| notices.worked = addresses.clone());
            self.news.push_back(NetworkEvent::Reached { node: key, addresses });
        }
        for request in waiting {
            self.open_on_best(key, request);
        }
        self.serve_bulk(key, connection);
    }

    fn greet_if_unlinked(&mut self, key: NodeKey, connection: ConnectionId) {
        let Some(member) = self.members.get_mut(&key) else { return };
        if self.ends.inputs.is_none() || member.link != Link::None || !member.connections.contains_key(&connection) {
            return;
        }
        member.link = Link::Greeting(connection);
        let (reply, opened) = oneshot::channel();
        let request = OpenRequest { protocol: Protocol::Gossip, is_large: false, slot: None, reply };
        self.ends.swarm.behaviour_mut().open(member.peer, connection, request);
        let process_id = self.ends.process_id;
        self.tasks.spawn(async move {
            let broken = |cause: &str| Err(Unwelcome::Broken(cause.to_owned()));
            let opened = opened.await;
            let newer = matches!(opened, Ok(Err(OpenError::Newer(_))));
            let greeted = match opened {
                Ok(Ok(mut stream)) => frames::introduce(&mut stream, process_id).await.map(|theirs| (stream, theirs)),
                Ok(Err(error)) => broken(&error.to_string()),
                Err(_) => broken("the connection was closed"),
            };
            let refused = match &greeted {
                Err(_) if newer => Some(Refused::Newer),
                // The peer's gate silently drops the streams of non-members.
                Err(Unwelcome::Broken(_)) => Some(Refused::NonMember),
                _ => None,
            };
            Done::Greeted { key, connection, greeted, refused }
        });
    }

    fn on_closed(&mut self, peer: PeerId, connection: ConnectionId, cause: &str) {
        let own = self.ends.identity.key();
        let now = Instant::now();
        let Some((key, member)) = self.member_of(peer) else { return };
        if member.connections.remove(&connection).is_none() {
            return;
        }
        member.challenge.take_if(|challenge| challenge.connection == connection);
        let linked = member.link.is_on(connection);
        if linked {
            member.link = Link::None;
        }
        let newest = member.connections.keys().last().copied();
        self.forget_bulk(key, connection);
        // Prefer the connection that carries the member's link: it is known to work in both directions.
        let read_on = self.readers.get(&key).map(|(on, _)| *on);
        let Some(member) = self.members.get_mut(&key) else { return };
        let other = read_on.filter(|on| member.connections.contains_key(on)).or(newest);
        if other.is_none() {
            member.direct = Default::default();
            if std::mem::take(&mut member.connected) {
                match member.is_kept {
                    true => tracing::info!(peer = %key.short(), cause, "disconnected"),
                    false => tracing::debug!(peer = %key.short(), cause, "disconnected"),
                }
                self.news.push_back(NetworkEvent::Broken(key));
            }
            // The peer notices at the same time, so the lower key dials first, as for the first connection.
            let at = if own < key { now } else { now + HEAD_START };
            if let Some(member) = self.members.get_mut(&key) {
                member.dial.pause(at, chance());
            }
        }
        if linked {
            self.outboxes().remove(&key);
            if let Some(other) = other {
                self.greet_if_unlinked(key, other);
            }
        }
    }

    /// Closes a connection and treats it as closed immediately, because closing a dead connection may hang for minutes.
    pub(super) fn close(&mut self, key: NodeKey, connection: ConnectionId, cause: &str) {
        self.ends.swarm.close_connection(connection);
        if let Some(peer) = self.members.get(&key).map(|member| member.peer) {
            self.on_closed(peer, connection, cause);
        }
    }

    fn on_arrival(&mut self, arrival: Arrival) {
        let Arrival { from, connection, protocol, stream } = arrival;
        let in_use = self.use_of(&from, connection);
        let stream = match self.members.get_mut(&from).map(|member| member.slots_in.take(protocol)) {
            Some(Some(slot)) => stream.holding(Some(slot.on(in_use))),
            Some(None) => return count(&self.ends.tally.streams_crowded),
            // A non-member, which the gate allows one stream.
            None => stream,
        };
        if protocol == Protocol::Join {
            // Each side may be waiting for the other's link. Only members are asked, so this node is one.
            self.greet_if_unlinked(from, connection);
        }
        match protocol {
            Protocol::Gossip if self.ends.inputs.is_some() => self.hear(from, connection, stream),
            Protocol::ProcessId => self.send_process_proof(stream),
            Protocol::Relay => self.serve_relay(from, stream),
            _ => {
                if !self.ends.acceptors.hand_over(protocol, from, stream) {
                    count(&self.ends.tally.streams_dropped);
                }
            }
        }
    }

    pub(super) fn on_done(&mut self, done: Done) {
        match done {
            Done::Resolved { key, found, failures } => {
                if let Some(member) = self.members.get_mut(&key) {
                    member.dial.resolved(Instant::now(), found, failures);
                }
            }
            Done::Located { key, found } => self.dial_for_bulk(key, &found),
            Done::Greeted { key, connection, greeted, refused } => {
                if refused == Some(Refused::Newer) {
                    self.report_newer(key);
                }
                if refused == Some(Refused::NonMember) && self.members.contains_key(&key) {
                    self.news.push_back(NetworkEvent::ShutOut(key));
                }
                self.on_greeted(key, connection, greeted);
            }
            Done::Heard { key, connection, stream, hello } => self.on_heard(key, connection, stream, hello),
            Done::Tried { key, connection, sign } => self.on_tried(key, connection, sign),
            Done::TurnedAway { key, connection } => self.close(key, connection, "duplicate node"),
            Done::NotDirect { key } => self.on_direct_failed(key),
            Done::Served => {}
            Done::Farewell { key } => self.part(key),
            Done::Written { key, connection, cause } => {
                self.part(key);
                if self.members.get(&key).is_some_and(|member| member.link == Link::Up(connection)) {
                    self.close(key, connection, &cause);
                }
            }
            Done::Read { key, connection, end } => {
                if self.readers.get(&key).is_some_and(|(on, _)| *on == connection) {
                    self.readers.remove(&key);
                }
                self.on_read(key, &end);
            }
        }
    }

    /// Disconnects a removed member once its last messages have been sent.
    fn part(&mut self, key: NodeKey) {
        if !self.members.contains_key(&key)
            && let Some(peer) = peer_id(&key)
        {
            // An error means that there was no connection.
            let _ = self.ends.swarm.disconnect_peer_id(peer);
        }
    }

    fn on_read(&mut self, key: NodeKey, end: &ReadEnd) {
        match end {
            // If the connection broke as well, libp2p reports that.
            ReadEnd::Closed => {}
            ReadEnd::Silent => {
                count(&self.ends.tally.members_silent);
                self.give_up(key);
            }
            ReadEnd::Oversized(length) => {
                tracing::warn!(peer = %key.short(), length, "frame too long: closing the connection");
                count(&self.ends.tally.frames_oversized);
                self.strike(key, "frame too long");
            }
            ReadEnd::Pressing => {
                tracing::warn!(peer = %key.short(), "peer exceeded its rate limit for too long: closing the connection");
                count(&self.ends.tally.members_pressing);
                self.strike(key, "rate limit exceeded for too long");
            }
        }
    }

    /// Handles a silent member. Messages on its other connections may be getting lost unnoticed too, so all of them are
    /// closed and the member is redialled. A connection that was just established is kept: it means that the member
    /// noticed first.
    fn give_up(&mut self, key: NodeKey) {
        let latest = self.members.get(&key).and_then(|member| member.latest);
        let new = latest.filter(|(_, at)| at.elapsed() < GREETING_MAX).map(|(connection, _)| connection);
        self.close_those(key, "silent for too long", |one| Some(one) != new);
        if new.is_some() {
            return;
        }
        let patience = self.rest.keepalive() + Duration::from_secs(1);
        if let Some(member) = self.members.get_mut(&key).filter(|member| member.holds_on) {
            // The member would leave its link on the dead connection. Wait one more keepalive interval, until it
            // notices the silence itself.
            let until = Instant::now() + patience;
            member.left_alone_until = Some(until);
            member.dial.wait_until(until);
        }
    }

    pub(super) fn close_those(&mut self, key: NodeKey, cause: &str, which: impl Fn(ConnectionId) -> bool) {
        let Some(member) = self.members.get(&key) else { return };
        // Close the link's connection last; otherwise the link would move to a connection that is about to be closed.
        let (mut closing, link): (Vec<_>, Vec<_>) =
            member.connections.keys().copied().filter(|one| which(*one)).partition(|one| !member.link.is_on(*one));
        closing.extend(link);
        for connection in closing {
            self.close(key, connection, cause);
        }
    }

    /// Disconnects a member that exceeded a limit, and bans it: it is neither accepted nor dialled for a while.
    fn strike(&mut self, key: NodeKey, cause: &str) {
        let until = self.ends.swarm.behaviour_mut().strike(key, Instant::now());
        self.close_those(key, cause, |_| true);
        if let Some(member) = self.members.get_mut(&key) {
            member.dial.wait_until(until);
        }
    }
}

/// Links that this node opens.
impl Mesh {
    fn on_greeted(&mut self, key: NodeKey, connection: ConnectionId, greeted: Result<(Stream, Hello), Unwelcome>) {
        let Some(member) = self.members.get_mut(&key).filter(|member| member.link == Link::Greeting(connection)) else {
            return;
        };
        let (stream, Hello { process_id, follows }) = match greeted {
            Ok(greeted) => greeted,
            Err(Unwelcome::Broken(cause)) => {
                // Usually the member has not learned of this node's admission yet.
                tracing::debug!(peer = %key.short(), cause, "no greeting from peer");
                return self.close(key, connection, "no greeting");
            }
            Err(Unwelcome::Copy(found)) => {
                self.hear_of_another(key, &found);
                return self.close(key, connection, "refused as a duplicate node");
            }
        };
        if member.rival_of(connection, process_id).is_some() {
            // That process will open its own link, and is checked then.
            return self.close(key, connection, "a different process responded");
        }
        member.connections.insert(connection, Some(process_id));
        member.link = Link::Up(connection);
        member.holds_on = !follows;
        member.dial.greeted();
        self.ends.notices.send_if_modified(|notices| notices.newer.remove(&key));
        if !std::mem::replace(&mut member.connected, true) {
            match member.is_kept {
                true => tracing::info!(peer = %key.short(), "connected"),
                false => tracing::debug!(peer = %key.short(), "connected"),
            }
            self.news.push_back(NetworkEvent::Connected(key));
        }
        let (sender, outbox) = mpsc::channel(OUTBOX_MAX);
        self.outboxes().insert(key, sender);
        let rest = self.rest.clone();
        self.tasks.spawn(async move {
            let (reader, writer) = stream.split();
            let written = frames::write(reader, writer, outbox, &rest).await;
            let cause = written.err().map_or_else(|| "closed by this node".to_owned(), |error| error.to_string());
            Done::Written { key, connection, cause }
        });
    }

    /// Reports a member that uses a newer protocol version to the operator, until a link to that member succeeds.
    fn report_newer(&mut self, key: NodeKey) {
        let known = self.members.contains_key(&key);
        if known && self.ends.notices.send_if_modified(|notices| notices.newer.insert(key)) {
            count(&self.ends.tally.members_newer);
            tracing::warn!(peer = %key.short(), "peer uses a newer version of narun's protocol: upgrade narun on this node");
        }
    }

    /// Handles a member's report that this process is a duplicate. The report is believed only if another process
    /// signed it with this node's key.
    fn hear_of_another(&mut self, by: NodeKey, found: &CopyFound) {
        let identity = &self.ends.identity;
        if !found.sign.is_of(identity, &identity.key(), self.ends.process_id) {
            tracing::warn!(peer = %by.short(), "peer reported this node as a duplicate without valid proof");
            return count(&self.ends.tally.copies_unproven);
        }
        let addresses = found.shown_addresses();
        tracing::error!(peer = %by.short(), ?addresses, "another process is running with this node's key");
        self.ends.notices.send_modify(|notices| notices.displaced = Some(Displaced { by, addresses }));
    }
}

/// Links that members open.
impl Mesh {
    fn hear(&mut self, key: NodeKey, connection: ConnectionId, mut stream: Stream) {
        self.tasks.spawn(async move {
            let hello = frames::hear_hello(&mut stream).await;
            Done::Heard { key, connection, stream, hello }
        });
    }

    fn on_heard(&mut self, key: NodeKey, connection: ConnectionId, stream: Stream, hello: Result<Hello, Unread>) {
        let Some(member) = self.members.get_mut(&key) else { return };
        if !member.connections.contains_key(&connection) {
            return;
        }
        let process_id = match hello {
            Ok(hello) => hello.process_id,
            // The member also notices, and reconnects.
            Err(Unread::Broken) => return,
            Err(Unread::Garbled) => {
                tracing::warn!(peer = %key.short(), "invalid greeting from peer: closing the connection");
                count(&self.ends.tally.greetings_garbled);
                return self.strike(key, "invalid greeting");
            }
        };
        match member.rival_of(connection, process_id) {
            None => self.welcome(key, connection, process_id, stream),
            Some(_) if member.challenge.is_some() => {
                self.close(key, connection, "another process with the same key is being checked");
            }
            Some(standing) => {
                let peer = member.peer;
                member.challenge = Some(Challenge { connection, process_id, stream });
                self.try_newcomer(key, peer, standing, (connection, process_id));
            }
        }
    }

    fn welcome(&mut self, key: NodeKey, connection: ConnectionId, process_id: ProcessId, stream: Stream) {
        let Some(inputs) = self.ends.inputs.clone() else { return };
        let Some(member) = self.members.get_mut(&key) else { return };
        member.connections.insert(connection, Some(process_id));
        // The member may have accepted this node after all, on a connection that had only carried a join request.
        self.greet_if_unlinked(key, connection);
        let (own, tally, rest) = (self.ends.process_id, self.ends.tally.clone(), self.rest.clone());
        let reader = self.tasks.spawn(async move {
            let end = frames::read(key, stream, own, inputs, &tally, &rest).await;
            Done::Read { key, connection, end }
        });
        if let Some((before, replaced)) = self.readers.insert(key, (connection, reader)) {
            replaced.abort();
            if before != connection {
                // A member opens a second link only after abandoning the connection of the first. It does not read from
                // that connection or any older one.
                self.close_those(key, "the member has moved to a newer connection", |one| {
                    one == before || one < connection
                });
            }
        }
    }

    /// Requests a sign of life from the process on the connection `standing`.
    fn try_newcomer(
        &mut self,
        key: NodeKey,
        peer: PeerId,
        standing: ConnectionId,
        newcomer: (ConnectionId, ProcessId),
    ) {
        let (reply, opened) = oneshot::channel();
        let request = OpenRequest { protocol: Protocol::ProcessId, is_large: false, slot: None, reply };
        self.ends.swarm.behaviour_mut().open(peer, standing, request);
        let (connection, process_id) = newcomer;
        let tally = self.ends.tally.clone();
        let identity = self.ends.identity.clone();
        self.tasks.spawn(async move {
            let asking = async {
                let mut stream = opened.await.ok()?.ok()?;
                let sign = frames::request_process_proof(&mut stream, process_id).await.ok()??;
                sign.is_of(&identity, &key, process_id).then_some(sign)
            };
            let sign = timeout(PROCESS_PROOF_MAX, asking).await.unwrap_or_else(|_| {
                count(&tally.processes_silent);
                None
            });
            Done::Tried { key, connection, sign }
        });
    }

    fn on_tried(&mut self, key: NodeKey, connection: ConnectionId, sign: Option<ProcessProof>) {
        let Some(member) = self.members.get_mut(&key) else { return };
        // The new process may have disconnected or been replaced in the meantime.
        let Some(challenge) = member.challenge.take_if(|challenge| challenge.connection == connection) else { return };
        let Some(sign) = sign else {
            let old = member
                .connections
                .iter()
                .filter(|(_, process_id)| process_id.is_some_and(|process_id| process_id != challenge.process_id));
            let old: Vec<ConnectionId> = old.map(|(connection, _)| *connection).collect();
            tracing::info!(peer = %key.short(), "a new process has replaced the peer's previous process");
            self.welcome(key, connection, challenge.process_id, challenge.stream);
            for connection in old {
                self.close(key, connection, "replaced by a new process");
            }
            return;
        };
        let addresses = member.addresses.clone();
        tracing::warn!(peer = %key.short(), ?addresses, "refused a second process with the key of a live peer");
        count(&self.ends.tally.copies_refused);
        self.tasks.spawn(async move {
            frames::turn_away(challenge.stream, CopyFound { sign, addresses }).await;
            Done::TurnedAway { key, connection }
        });
    }

    /// Responds to a member's request for a sign of life.
    fn send_process_proof(&mut self, stream: Stream) {
        let (identity, process_id) = (self.ends.identity.clone(), self.ends.process_id);
        self.tasks.spawn(async move {
            frames::send_process_proof(stream, |asked| ProcessProof::give(&identity, process_id, asked)).await;
            Done::Served
        });
    }
}

impl Member {
    /// A connection from a process other than `life`.
    fn rival_of(&self, connection: ConnectionId, process_id: ProcessId) -> Option<ConnectionId> {
        let mut others = self.connections.iter().filter(|(other, _)| **other != connection);
        others.find(|(_, other)| other.is_some_and(|other| other != process_id)).map(|(other, _)| *other)
    }
}
