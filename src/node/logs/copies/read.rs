//! Finds and reads the newest copies of logs whose nodes cannot be queried. Wiring.
//!
//! The holders of a node's copies change with the members, so every member is asked what it holds.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::time::timeout;

use narun_core::ids::{InstanceId, NodeKey, NodeName};
use narun_core::time::Wall;
use narun_engine::view::View;
use narun_exec::logs::events::From;
use narun_exec::logs::tail::Position;

use super::wire::{Listed, Request};
use super::{Copies, receive, rules};
use crate::logs::wire::{Frame, Question};
use crate::logs::{LogItem, LogQuery};
use crate::peers::Duplex;
use crate::sessions::Answer;

/// How long a member may take to list its copies. A user is waiting, and another member has the same copies.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// How many members are asked at the same time.
const ASKED_AT_ONCE: usize = 32;

/// The newest copies of some logs of one node.
#[derive(Default)]
pub(in crate::logs) struct Found {
    /// Each log with the holder and the end of its copy.
    logs: BTreeMap<InstanceId, (NodeKey, Position)>,
}

/// The events in the copy of a job's log.
pub struct CopiedEvents {
    /// The node that ran the attempt.
    pub source: NodeKey,
    /// The time of the last event, unless the copy has the attempt's exit.
    pub cut_at: Option<Wall>,
    /// Ends with [`Answer::End`], [`Answer::Refused`] or an error.
    pub answers: BoxStream<'static, io::Result<Answer>>,
}

/// The name of a member or a former member.
pub(super) fn name_of(view: &View, key: NodeKey) -> Option<NodeName> {
    let member = view.nodes.iter().find(|node| node.key == key).map(|node| &node.name);
    member.or_else(|| view.former.get(&key)).cloned()
}

fn wall_of(position: &Position) -> Wall {
    Wall(position.at_ns / 1_000_000)
}

impl Found {
    /// The time of the last output in the copies.
    pub(in crate::logs) fn until(&self) -> Wall {
        self.logs.values().map(|(_, end)| wall_of(end)).max().unwrap_or(Wall(0))
    }
}

impl Copies {
    /// Finds the copies that a query concerns, by source. Without `sources`, it finds those of all former members.
    pub(in crate::logs) async fn find(
        &self,
        sources: Option<Vec<NodeKey>>,
        query: &LogQuery,
    ) -> BTreeMap<NodeKey, Found> {
        let view = self.view();
        // A source has no copies of its own logs, and is known not to respond.
        let is_only_source = |node: &NodeKey| sources.as_deref() == Some(&[*node][..]);
        let holders: Vec<NodeKey> =
            rules::servers(&view).map(|node| node.key).filter(|node| !is_only_source(node)).collect();
        let question = Question::about_copies(query.clone(), Request::List { sources, is_complete: false });
        let asked = holders.into_iter().map(|holder| {
            let (copies, question) = (self.clone(), question.clone());
            async move { (holder, timeout(LISTED_WITHIN, copies.list(holder, question)).await) }
        });
        let responses: Vec<_> = stream::iter(asked.collect::<Vec<_>>()).buffer_unordered(ASKED_AT_ONCE).collect().await;
        // Among equal copies, prefer this node's, and then those of one holder.
        let rank = |(holder, end): &(NodeKey, Position)| (end.at_ns, end.line, *holder == view.me.key, *holder);
        let mut found: BTreeMap<NodeKey, Found> = BTreeMap::new();
        for (holder, listed) in responses {
            for Listed { source, instance, end } in listed.ok().and_then(Result::ok).unwrap_or_default() {
                let best = found.entry(source).or_default().logs.entry(instance).or_insert((holder, end));
                *best = std::cmp::max_by_key(*best, (holder, end), rank);
            }
        }
        found
    }

    pub(super) async fn list(&self, holder: NodeKey, question: Question) -> io::Result<Vec<Listed>> {
        let (mut stream, mut listed) = (self.request(holder, question).await?, Vec::new());
        loop {
            let more: Vec<Listed> = receive(stream.as_mut()).await?;
            if more.is_empty() {
                return Ok(listed);
            }
            listed.extend(more);
        }
    }

    /// Runs a request on copies, with one stream for each of their holders. The streams have only history.
    pub(in crate::logs) fn lines(
        &self,
        source: NodeKey,
        found: Found,
        mut question: Question,
    ) -> Vec<BoxStream<'static, LogItem>> {
        question.query.follow = false;
        let mut by_holder: BTreeMap<NodeKey, Vec<InstanceId>> = BTreeMap::new();
        found.logs.into_iter().for_each(|(instance, (holder, _))| by_holder.entry(holder).or_default().push(instance));
        let of_holder = |(holder, instances)| {
            let question = Question { copies: Some(Request::Lines { source, instances }), ..question.clone() };
            let name = name_of(&self.view(), holder).map_or_else(|| NodeKey::short(&holder), |name| name.to_string());
            let items = self.frames(holder, question, |frame| *frame == Frame::End).map(move |frame| match frame {
                Ok(Frame::Item(item)) => Some(item),
                Ok(Frame::End) => None,
                Err(error) => {
                    let text = format!("cannot read the copies on node `{name}`: {error}; lines are missing");
                    Some(LogItem::Notice(text))
                }
            });
            items.filter_map(std::future::ready).boxed()
        };
        by_holder.into_iter().map(of_holder).collect()
    }

    /// The events of a job's attempt, from the newest copy. `source` is the node that ran it, if that is known.
    pub async fn events(&self, source: Option<NodeKey>, instance: InstanceId, from: From) -> Option<CopiedEvents> {
        let view = self.view();
        let all = || view.nodes.iter().map(|node| node.key).chain(view.former.keys().copied()).collect();
        let query = LogQuery { instance: Some(instance.clone()), ..LogQuery::default() };
        let (source, found) = self.find(Some(source.map_or_else(all, |one| vec![one])), &query).await.pop_first()?;
        let (holder, end) = *found.logs.get(&instance)?;
        let question = Question::about_copies(query, Request::Events { source, instance, from });
        let answers = self.frames(holder, question, |answer| !matches!(answer, Answer::Event(_)));
        Some(CopiedEvents { source, cut_at: (!end.has_ended).then(|| wall_of(&end)), answers })
    }

    /// The frames of a response, up to the last one or an error.
    fn frames<T: for<'b> minicbor::Decode<'b, ()> + Send + 'static>(
        &self,
        holder: NodeKey,
        question: Question,
        is_last: fn(&T) -> bool,
    ) -> BoxStream<'static, io::Result<T>> {
        let copies = self.clone();
        let opened = stream::once(async move { copies.request(holder, question).await });
        let frames = move |opened: io::Result<Box<dyn Duplex>>| {
            stream::unfold(Some(opened), move |opened| async move {
                let mut stream = match opened? {
                    Ok(stream) => stream,
                    Err(error) => return Some((Err(error), None)),
                };
                let frame: io::Result<T> = receive(stream.as_mut()).await;
                let has_more = frame.as_ref().is_ok_and(|frame| !is_last(frame));
                Some((frame, has_more.then_some(Ok(stream))))
            })
        };
        opened.flat_map(frames).boxed()
    }
}
