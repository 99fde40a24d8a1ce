//! Maintains the copies that this node holds. Shell.
//!
//! A node that is down or gone cannot send its logs to a new holder, so the holders pass their copies on. The copies
//! then survive the replacement of every node in turn. The time at which the source was first known to be gone travels
//! with the copies, so all of them expire together.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use narun_core::ids::{InstanceId, NodeKey};
use narun_core::time::Wall;
use narun_engine::settings::Setting;
use narun_engine::view::View;
use narun_exec::logs::blocks::Block;
use narun_exec::logs::tail::Position;
use narun_exec::logs::{segment_name, segments};
use narun_sys::blocking;

use super::Copies;
use super::rules::{Duty, Policy, Upkeep, is_gone, policy};
use super::send::Upload;
use super::store::{FIRST_BLOCK, dir_of, sources};
use super::wire::{Append, LOGS_PER_FRAME, Step};
use crate::clock::SystemClock;
use crate::shells::Clock;

/// How often copies are checked for their age, and a failure is retried.
const CHECK_EVERY: Duration = Duration::from_secs(60);

/// The shortest pause between two passes. The members' records change with every start of an instance.
const PAUSE: Duration = Duration::from_secs(1);

impl Copies {
    /// Runs until the node stops.
    pub(super) async fn maintain_all(self) {
        let (mut views, mut upkeep) = (self.0.views.clone(), Upkeep::default());
        let members =
            |view: &View| view.nodes.iter().map(|node| (node.key, node.status, node.version.clone())).collect();
        loop {
            let view = views.borrow_and_update().clone();
            // Before the first view, every source would count as gone.
            if !view.nodes.is_empty() {
                self.pass(&view, &mut upkeep).await;
            }
            let (before, mut nodes): (Vec<_>, _) = (members(&view), view.nodes.clone());
            drop(view);
            sleep(PAUSE).await;
            let has_changed = |new: &Arc<View>| {
                !Arc::ptr_eq(&std::mem::replace(&mut nodes, new.nodes.clone()), &new.nodes) && members(new) != before
            };
            tokio::select! {
                changed = views.wait_for(has_changed) => if changed.is_err() { return },
                () = sleep(CHECK_EVERY) => {}
            }
        }
    }

    async fn pass(&self, view: &Arc<View>, upkeep: &mut Upkeep) {
        let root = self.0.layout.log_copies();
        let sources = blocking(move || sources(&root)).await;
        upkeep.retain(|source| sources.contains(source));
        if let Some(age) = view.settings.own.duration(Setting::LogRetention).filter(|_| !sources.is_empty())
            && let Err(error) = self.with_store(move |store| store.expire(age)).await
        {
            tracing::warn!(%error, "cannot remove old copies of logs");
        }
        for source in sources {
            if let Err(error) = self.maintain(view, source, upkeep).await {
                tracing::debug!(source = %source.short(), %error, "cannot maintain the copies of a node's logs");
            }
        }
    }

    async fn maintain(&self, view: &Arc<View>, source: NodeKey, upkeep: &mut Upkeep) -> io::Result<()> {
        let now = SystemClock.now();
        let gone_at = match is_gone(view, source) {
            true => Some(self.with_store(move |store| store.mark_gone(source, now.wall)).await?),
            false => None,
        };
        match upkeep.duty(view, source, now.mono, gone_at.map_or(Duration::ZERO, |at| now.wall.since(at))) {
            Duty::Remove => return self.with_store(move |store| store.remove_source(source)).await,
            Duty::Keep => return Ok(()),
            Duty::PassOn => {}
        }
        let policies = view.clone();
        self.with_store(move |store| {
            let off = store.list(|of, instance| of == source && policy(&policies, &instance.service) == Policy::Off);
            off.into_iter().try_for_each(|copy| store.remove(source, copy.instance))
        })
        .await?;
        let mut result = Ok(());
        for holder in upkeep.recipients(view, source) {
            let passed = self.pass_on(view, source, gone_at, holder).await;
            result = result.and(passed.map(|()| upkeep.mark_passed_on(source, holder)));
        }
        result
    }

    async fn pass_on(&self, view: &View, source: NodeKey, gone_at: Option<Wall>, holder: NodeKey) -> io::Result<()> {
        let own = self.with_store(move |store| store.list(|of, _| of == source)).await;
        let mut upload = Upload::open(self, holder, source, gone_at).await?;
        for copies in own.chunks(LOGS_PER_FRAME) {
            let instances: Vec<InstanceId> = copies.iter().map(|copy| copy.instance.clone()).collect();
            for (copy, theirs) in copies.iter().zip(upload.ends(&instances).await?) {
                if theirs.is_none_or(|theirs| theirs.at_ns < copy.end.at_ns) {
                    self.pass_on_copy(view, &mut upload, source, &copy.instance, theirs).await?;
                }
            }
        }
        upload.confirm().await
    }

    /// Sends the blocks after the end of the other copy. Each holder gets its own blocks from the source, so a copy
    /// that ends within one of this node's blocks is left as it is.
    async fn pass_on_copy(
        &self,
        view: &View,
        upload: &mut Upload,
        source: NodeKey,
        instance: &InstanceId,
        mut end: Option<Position>,
    ) -> io::Result<()> {
        let budget = if let Policy::Copied(budget) = policy(view, &instance.service) { Some(budget) } else { None };
        let dir = dir_of(&self.0.layout.log_copies(), source).join(instance.to_string());
        let (listed, mut is_new) = (dir.clone(), end.is_none());
        for first in blocking(move || segments(&listed)).await? {
            let path = dir.join(segment_name(first));
            for block in blocking(move || blocks_of(&File::open(path)?)).await? {
                if is_new {
                    let after = end.replace(block.end);
                    upload.send(Step::Append(Append { instance: instance.clone(), after, block, budget })).await?;
                } else {
                    is_new = end == Some(block.end);
                }
            }
        }
        Ok(())
    }
}

fn blocks_of(segment: &File) -> io::Result<Vec<Block>> {
    let (mut blocks, mut offset) = (Vec::new(), FIRST_BLOCK);
    while let Some((block, next)) = Block::read(segment, offset)? {
        blocks.push(block);
        offset = next;
    }
    Ok(blocks)
}
