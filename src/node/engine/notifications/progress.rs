//! The queues of the targets, and the merge of what two senders have done. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, TargetName};
use narun_core::time::Wall;
use narun_crdt::notification::{Closed, Notice, Progress, State};

/// How many notices can wait, for all targets together. With the other limits, the record fits in the roster.
pub(super) const NOTICES_MAX: usize = 200;

/// How many ended problems and events are remembered, to recognize relapses and duplicates.
pub(super) const CLOSED_MAX: usize = 256;

/// Queues a notice. If there is no space, the oldest notice that is not part of a message makes way and is counted.
pub(super) fn enqueue<'a>(progress: &mut Progress, notice: &Notice, targets: impl Iterator<Item = &'a TargetName>) {
    let id = notice.id();
    for target in targets {
        let queue = progress.queues.entry(target.clone()).or_default();
        if !queue.notices.contains(&id) {
            queue.notices.push(id);
            progress.notices.insert(id, notice.clone());
        }
    }
    if progress.notices.len() <= NOTICES_MAX {
        return;
    }
    let queues = progress.queues.values();
    let in_messages: BTreeSet<u64> =
        queues.flat_map(|it| it.notices.iter().take(it.in_message as usize)).copied().collect();
    let waiting = progress.notices.iter().filter(|(id, _)| !in_messages.contains(id));
    let oldest = waiting.min_by_key(|(_, notice)| notice.at).map_or(id, |(id, _)| *id);
    progress.notices.remove(&oldest);
    for queue in progress.queues.values_mut().filter(|queue| queue.notices.contains(&oldest)) {
        queue.notices.retain(|id| *id != oldest);
        queue.omitted = queue.omitted.saturating_add(1);
    }
}

pub(super) fn close(progress: &mut Progress, closed: Closed) {
    progress.closed.push_back(closed);
    if progress.closed.len() > CLOSED_MAX {
        progress.closed.pop_front();
        progress.forgotten = progress.forgotten.wrapping_add(1);
    }
}

pub(super) fn is_closed(progress: &Progress, incident: u64) -> bool {
    progress.closed.iter().any(|closed| closed.incident == incident)
}

/// Records that a target has received these notices, and the count of omitted ones.
pub(super) fn delivered(progress: &mut Progress, target: &TargetName, (ids, omitted): (&[u64], u32), at: Wall) {
    let Some(queue) = progress.queues.get_mut(target) else { return };
    queue.notices.retain(|id| !ids.contains(id));
    (queue.in_message, queue.omitted, queue.delivered_at) = (0, queue.omitted.saturating_sub(omitted), Some(at));
    progress.open.values_mut().for_each(|open| open.is_delivered |= ids.contains(&open.incident));
    drop_unqueued(progress);
}

/// Drops the queues of deleted targets. Returns true if there were any.
pub(super) fn keep_queues(progress: &mut Progress, is_target: impl Fn(&TargetName) -> bool) -> bool {
    let before = progress.queues.len();
    progress.queues.retain(|name, _| is_target(name));
    drop_unqueued(progress);
    progress.queues.len() != before
}

fn drop_unqueued(progress: &mut Progress) {
    let queued: BTreeSet<&u64> = progress.queues.values().flat_map(|queue| &queue.notices).collect();
    progress.notices.retain(|id, _| queued.contains(id));
}

/// Whether `progress` includes everything in the record of `author`.
pub(super) fn includes(progress: &Progress, author: &NodeKey, record: &Progress) -> bool {
    progress.clock.get(author) >= record.clock.get(author)
}

/// A record that no other record includes: of several, one from the side of the majority, with the most writes.
pub(super) fn newest(records: &[(NodeKey, Progress)]) -> Option<&(NodeKey, Progress)> {
    records.iter().max_by_key(|(author, record)| {
        let is_continued = records.iter().any(|(node, other)| node != author && includes(other, author, record));
        (!is_continued, record.has_lease, record.clock.values().fold(0, |sum: u64, writes| sum.saturating_add(*writes)))
    })
}

/// Takes over what a concurrent sender has reported or still owes. Returns true if there was anything.
///
/// A start that the other sender could not deliver is dropped, and so is its end. That sender was probably cut off, and
/// saw problems that did not exist. This sender reports those that do.
pub(super) fn merge(progress: &mut Progress, author: &NodeKey, other: Progress) -> bool {
    if includes(progress, author, &other) {
        return false;
    }
    for (node, writes) in &other.clock {
        let known = progress.clock.entry(*node).or_default();
        *known = (*writes).max(*known);
    }
    let before = progress.clone();
    for (target, queue) in &other.queues {
        for notice in queue.notices.iter().filter_map(|id| other.notices.get(id)) {
            let is_open_here = progress.open.values().any(|open| open.incident == notice.incident);
            let is_owed = match notice.state {
                State::Started => false,
                State::Resolved => !queue.notices.contains(&notice.incident),
                State::Occurred => other.open.values().all(|open| open.incident != notice.incident),
            };
            if is_owed && !is_open_here && !is_closed(&before, notice.incident) {
                enqueue(progress, notice, std::iter::once(target));
            }
        }
    }
    for (topic, open) in other.open {
        if open.is_delivered && !is_closed(progress, open.incident) && progress.open.len() < super::watch::OPEN_MAX {
            progress.open.entry(topic).or_insert(open);
        }
    }
    // Later incidents must not repeat the numbers of the other sender's.
    let oldest = progress.closed.front().filter(|_| progress.closed.len() >= CLOSED_MAX).map(|closed| closed.at);
    for closed in other.closed.into_iter().filter(|closed| Some(closed.at) > oldest) {
        if !is_closed(progress, closed.incident) && progress.open.values().all(|it| it.incident != closed.incident) {
            close(progress, closed);
        }
    }
    *progress != before
}
