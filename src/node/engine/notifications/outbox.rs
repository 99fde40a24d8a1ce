//! Forms, paces and repeats the messages of each target, and sends the heartbeats. Pure.
//!
//! A message's ID is a hash of the target and the notices. The sender's record stores which notices form the message
//! under way, so a retry by any node has the same ID. Concurrent senders that group notices differently produce
//! different IDs.

use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::ids::TargetName;
use narun_core::time::Mono;
use narun_crdt::notification::{Delivery, DeliveryError, Message, Notice};

use super::failovers::is_data_loss;
use super::topics::short;
use super::{KnownTarget, Sender, digest, progress};
use crate::ClusterState;
use crate::effect::Effect;
use crate::notifications::Notifications;
use crate::secrets::Readability;
use crate::settings::Setting;

/// How long a notice waits for others with the same cause.
const GROUPED_WITHIN: Duration = Duration::from_millis(250);

/// How many messages a target gets in quick succession. After those, notices are grouped at [`SUSTAINED_PAUSE`].
const BURST: u32 = 6;

const SUSTAINED_PAUSE: Duration = Duration::from_secs(60);

/// The maximum number of notices in a message. A chat shows only the first of them.
const MESSAGE_MAX: usize = 100;

/// The pause after the first failure, which doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);

/// The longest pause, also if the receiver asks for more: a receiver that is back gets its messages within this time.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// After how many failures in a row a target has a problem.
const FAILURES_SHOWN: u32 = 3;

/// The attempts for one target.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The version of the target that the failures and pauses belong to.
    version: u32,
    running: Option<Running>,
    failures: u32,
    not_before: Mono,
    /// When the waiting notices become a message.
    grouped_at: Option<Mono>,
    /// When the messages so far would have been sent at the sustained rate.
    paid_until: Mono,
}

#[derive(Debug)]
struct Running {
    id: u64,
    notices: Vec<u64>,
    omitted: u32,
}

impl Outbox {
    /// The earliest time for a new message.
    fn next_message_at(&mut self, now: Mono, is_urgent: bool) -> Mono {
        let grouped = *self.grouped_at.get_or_insert(now + GROUPED_WITHIN);
        if is_urgent { grouped } else { grouped.max(self.paid_until - SUSTAINED_PAUSE * (BURST - 1)) }
    }

    /// Returns true if the failures have become a problem.
    fn fail(&mut self, now: Mono, retry_after: Option<Duration>) -> bool {
        let pause = doubled(RETRY_MIN, self.failures, RETRY_MAX);
        self.not_before = now + pause.max(retry_after.unwrap_or_default()).min(RETRY_MAX);
        self.failures += 1;
        self.failures >= FAILURES_SHOWN
    }
}

impl Sender {
    fn set_error(&mut self, target: &TargetName, error: Option<String>) {
        let queue = self.progress.queues.entry(target.clone()).or_default();
        self.is_unpublished |= queue.error != error;
        queue.error = error;
    }

    /// The notices of the message to send now, or else when to look again.
    fn next_message(&mut self, name: &TargetName, now: Mono) -> Result<(Vec<Notice>, u32), Option<Mono>> {
        let queue = self.progress.queues.get_mut(name).filter(|queue| !queue.notices.is_empty()).ok_or(None)?;
        let outbox = self.outboxes.entry(name.clone()).or_default();
        if queue.in_message == 0 {
            let mut notices = queue.notices.iter().filter_map(|id| self.progress.notices.get(id));
            let due = outbox.next_message_at(now, notices.any(is_data_loss));
            if due > now {
                return Err(Some(due));
            }
            (outbox.grouped_at, outbox.paid_until) =
                (None, (outbox.paid_until.max(now) + SUSTAINED_PAUSE).min(now + SUSTAINED_PAUSE * BURST));
            queue.in_message = queue.notices.len().min(MESSAGE_MAX) as u32;
            self.is_unpublished = true;
        }
        let ids = queue.notices.iter().take(queue.in_message as usize);
        Ok((ids.filter_map(|id| self.progress.notices.get(id)).cloned().collect(), queue.omitted))
    }
}

impl Notifications {
    /// The attempts to start now.
    pub(super) fn due_deliveries(
        &mut self,
        cluster: &ClusterState,
        sender: &mut Sender,
        has_lease: bool,
    ) -> Vec<Effect> {
        let names: Vec<TargetName> = self.targets.keys().cloned().collect();
        let mut effects = Vec::new();
        for name in names {
            let id = self.deliveries + 1;
            match self.next_delivery(cluster, sender, &name, id, has_lease) {
                Ok(delivery) => {
                    self.deliveries = id;
                    effects.push(Effect::Notify { id, delivery: Box::new(delivery) });
                }
                Err(next) => next.into_iter().for_each(|at| self.wake_at(at)),
            }
        }
        effects
    }

    /// The attempt to start now, or else when to look again.
    fn next_delivery(
        &self,
        cluster: &ClusterState,
        sender: &mut Sender,
        name: &TargetName,
        id: u64,
        has_lease: bool,
    ) -> Result<Delivery, Option<Mono>> {
        let (now, known) = (cluster.now.mono, &self.targets[name]);
        let outbox = sender.outboxes.entry(name.clone()).or_default();
        if outbox.running.is_some() {
            return Err(None);
        }
        if outbox.version != known.version {
            *outbox = Outbox { version: known.version, ..Outbox::default() };
        }
        if outbox.not_before > now {
            return Err(Some(outbox.not_before));
        }
        let (notices, omitted) = match known.target.every_seconds {
            // Without a majority, the cluster is not up.
            Some(_) if !has_lease => return Err(None),
            Some(_) => (Vec::new(), 0),
            None => sender.next_message(name, now)?,
        };
        let running = Running { id, notices: notices.iter().map(Notice::id).collect(), omitted };
        let outbox = sender.outboxes.entry(name.clone()).or_default();
        let Some(delivery) = cluster.delivery(name, known, notices, omitted) else {
            let (is_problem, next) = (outbox.fail(now, None), outbox.not_before);
            if is_problem {
                sender.set_error(name, Some("the sender cannot decrypt the target's URL".to_owned()));
            }
            return Err(Some(next));
        };
        outbox.running = Some(running);
        Ok(delivery)
    }

    /// Applies the outcome of an attempt. If this node is no longer the sender, its successor repeats the message.
    pub(crate) fn apply_notified(&mut self, cluster: &ClusterState, id: u64, outcome: Result<(), DeliveryError>) {
        let now = cluster.now;
        self.mark_dirty();
        let Some(sender) = &mut self.sender else { return };
        let mut outboxes = sender.outboxes.iter_mut();
        let found = outboxes.find_map(|(name, it)| Some((name.clone(), it.running.take_if(|it| it.id == id)?, it)));
        let Some((name, running, outbox)) = found else { return };
        let every = self.targets.get(&name).and_then(|known| known.target.every_seconds).map(Duration::from_secs);
        match outcome {
            Ok(()) | Err(DeliveryError { is_partial: true, .. }) => {
                (outbox.failures, outbox.not_before) = (0, now.mono + every.unwrap_or_default());
                sender.set_error(&name, outcome.err().map(|error| short(&error.message)));
                // Heartbeats are not recorded, so that an idle cluster stays quiet.
                if every.is_none() {
                    progress::delivered(&mut sender.progress, &name, (&running.notices, running.omitted), now.wall);
                    sender.is_unpublished = true;
                }
            }
            Err(DeliveryError { message, retry_after, .. }) => {
                let is_problem = outbox.fail(now.mono, retry_after);
                outbox.not_before = outbox.not_before.min(now.mono + every.unwrap_or(RETRY_MAX));
                if is_problem {
                    sender.set_error(&name, Some(short(&message)));
                }
            }
        }
    }
}

impl ClusterState {
    /// `None` if this node cannot decrypt the target.
    pub(super) fn delivery(
        &self,
        name: &TargetName,
        known: &KnownTarget,
        notices: Vec<Notice>,
        omitted: u32,
    ) -> Option<Delivery> {
        let Readability::Readable(address) = self.readability(&known.secret) else { return None };
        let mut ids: Vec<u64> = notices.iter().map(Notice::id).collect();
        ids.sort_unstable();
        let ids: Vec<u8> = ids.into_iter().flat_map(u64::to_be_bytes).collect();
        let message = Message {
            id: format!("msg_{:016x}", digest(&[name.as_str().as_bytes(), &ids])),
            title: self.values().text(Setting::NotificationTitle).unwrap_or_default().to_owned(),
            sender: self.config.name.to_string(),
            notices,
            omitted,
        };
        Some(Delivery { format: known.target.format, address, message })
    }
}
