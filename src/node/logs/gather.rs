//! Runs a log query across the cluster. Wiring.
//!
//! Merges this node's lines and one stream per other member by time, while they deliver history. For an unreachable
//! or former member, the copies of its logs are read, with a notice. If the query follows, a broken stream is resumed
//! where it stopped, and members that appear later are added. When `over` is cancelled, every member is asked once more
//! for the remaining lines, and the query ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use narun_core::ids::{NodeKey, NodeName};
use narun_core::reason::Reason;
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_engine::view::{NodeStatus, View};
use narun_gossip::transport::Protocol;

use super::copies::Copies;
use super::heard::Heard;
use super::local::{Gone, history, received};
use super::serve::{StreamError, read_frame};
use super::wire::{Frame, Question};
use super::{ITEMS_MAX, LocalLogs, LogItem, LogQuery, TAIL_MAX, local};
use crate::handle::NodeHandle;
use crate::peers::{self, Peers};

/// How long a member may take to open a stream. Sized for a dial over a slow link.
const OPEN_WITHIN: Duration = Duration::from_secs(5);

/// How long a member may be silent while it is sending history. A disk that takes longer counts as failed.
const HISTORY_SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long to wait before resuming a broken stream. A node restart takes about as long.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Queries the logs of all nodes.
pub struct Gather {
    node: NodeHandle,
    local: Arc<dyn LocalLogs>,
    peers: Arc<dyn Peers>,
    copies: Copies,
}

impl Gather {
    pub fn new(node: NodeHandle, local: Arc<dyn LocalLogs>, peers: Arc<dyn Peers>, copies: Copies) -> Self {
        Self { node, local, peers, copies }
    }

    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// The items for `query`, from all nodes that it concerns. Fails if it names an unknown node. The stream ends with
    /// the last line. A query that follows ends when it is dropped, or when `over` is cancelled and the lines written
    /// until then are delivered.
    pub fn query(&self, query: LogQuery, over: CancellationToken) -> Result<BoxStream<'static, LogItem>, Refusal> {
        if query.tail.is_some_and(|tail| tail > TAIL_MAX) {
            return Err(Refusal::limit(format!("at most the last {TAIL_MAX} lines can be requested")));
        }
        let view = self.node.view();
        let names = || view.nodes.iter().map(|node| &node.name).chain(view.former.values());
        if let Some(name) = query.node.as_ref().filter(|name| !names().any(|known| known == *name)) {
            let known: Vec<_> = view.nodes.iter().map(|node| format!("`{}`", node.name)).collect();
            return Err(
                Refusal::not_found(format!("no node `{name}`")).hint(format!("the members are {}", known.join(", ")))
            );
        }
        let (items, shown) = mpsc::channel(ITEMS_MAX);
        let (node, local, peers) = (self.node.clone(), self.local.clone(), self.peers.clone());
        let asking = Asking { node, local, peers, copies: self.copies.clone(), query, over };
        tokio::spawn(async move {
            let closed = items.clone();
            tokio::select! {
                () = closed.closed() => {}
                _ = asking.run(&items) => {}
            }
        });
        Ok(received(shown))
    }
}

/// A query in progress.
#[derive(Clone)]
struct Asking {
    node: NodeHandle,
    local: Arc<dyn LocalLogs>,
    peers: Arc<dyn Peers>,
    copies: Copies,
    query: LogQuery,
    /// Cancelled when no more matching lines will be written.
    over: CancellationToken,
}

/// A member to query.
#[derive(Clone)]
struct Member {
    key: NodeKey,
    name: NodeName,
    is_me: bool,
}

impl Asking {
    async fn run(&self, items: &mpsc::Sender<LogItem>) -> Result<(), Gone> {
        let mut asked = BTreeSet::new();
        let mut streams = Vec::new();
        for member in members(&self.node.view(), &self.query, &asked) {
            asked.insert(member.key);
            streams.push(self.stream(member, false));
        }
        streams.extend(self.of_former_members().await);
        history(&mut streams, items).await?;
        if !self.query.follow {
            return Ok(());
        }
        items.send(LogItem::Live).await?;

        let mut live: futures::stream::SelectAll<_> = streams.into_iter().collect();
        loop {
            let is_over = self.over.is_cancelled();
            let newcomers = self.node.when(|view| {
                let new = members(view, &self.query, &asked);
                if new.is_empty() { None } else { Some(new) }
            });
            tokio::select! {
                Some(item) = live.next() => if item != LogItem::Live { items.send(item).await? },
                newcomers = newcomers, if !is_over => {
                    let Some(newcomers) = newcomers else { return Ok(()) };
                    for member in newcomers {
                        asked.insert(member.key);
                        live.push(self.stream(member, true));
                    }
                }
                () = self.over.cancelled(), if !is_over => {}
                // Every member has sent its remaining lines.
                else => return Ok(()),
            }
        }
    }

    /// The copies of the logs of former members, each after a notice.
    async fn of_former_members(&self) -> Vec<BoxStream<'static, LogItem>> {
        let former = self.node.view().former.clone();
        let is_wanted = |name: &&NodeName| self.query.node.as_ref().is_none_or(|wanted| wanted == *name);
        let mut streams = Vec::new();
        if !former.values().any(|name| is_wanted(&name)) {
            return streams;
        }
        for (source, found) in self.copies.find(None, &self.query).await {
            let Some(name) = former.get(&source).filter(is_wanted) else { continue };
            let notice = format!("node `{name}` is no longer a member: {}", copies_end(found.until()));
            // Copies that end before the requested time have nothing to show.
            if self.query.since_ns.is_none_or(|since| since / 1_000_000 <= found.until().0) {
                streams.push(futures::stream::iter([LogItem::Notice(notice)]).boxed());
                let (query, positions) = (self.query.clone(), Vec::new());
                let question = Question { query, positions, had_history: false, takes_pieces: false, copies: None };
                streams.extend(self.copies.lines(source, found, question));
            }
        }
        streams
    }

    /// The items of one member. `had_history` means that all its lines are newer than the query.
    fn stream(&self, member: Member, had_history: bool) -> BoxStream<'static, LogItem> {
        let (items, shown) = mpsc::channel(ITEMS_MAX);
        let lines = MemberLines { asking: self.clone(), member, heard: Heard::default(), had_history };
        tokio::spawn(async move {
            let closed = items.clone();
            tokio::select! {
                () = closed.closed() => {}
                _ = lines.run(&items) => {}
            }
        });
        received(shown)
    }
}

fn copies_end(until: Wall) -> String {
    format!("showing the copies of its logs; any lines after {until} are missing")
}

/// The members that a query concerns and that have not been queried yet.
fn members(view: &View, query: &LogQuery, asked: &BTreeSet<NodeKey>) -> Vec<Member> {
    let wanted = view.nodes.iter().filter(|node| query.node.as_ref().is_none_or(|name| *name == node.name));
    wanted
        .filter(|node| !asked.contains(&node.key))
        .map(|node| Member { key: node.key, name: node.name.clone(), is_me: node.is_me })
        .collect()
}

/// The lines of one member, over any number of connections.
struct MemberLines {
    asking: Asking,
    member: Member,
    heard: Heard,
    had_history: bool,
}

/// How a response ended.
enum AnswerEnd {
    /// The response is complete.
    Whole,
    /// The response failed for this reason. `None` if the member is down.
    Broken(Option<String>),
    /// No more lines will be written. Query once more for the remaining ones.
    Over,
}

type Frames = BoxStream<'static, Result<Frame, StreamError>>;

impl MemberLines {
    async fn run(mut self, items: &mpsc::Sender<LogItem>) -> Result<(), Gone> {
        let mut told = false;
        // An unreachable member must not hold up the other members' history or live lines.
        let mut live_said = false;
        loop {
            let ending = match self.is_down() {
                true => AnswerEnd::Broken(None),
                false => self.one_answer(items, &mut told, &mut live_said).await?,
            };
            let failure = match ending {
                AnswerEnd::Whole => return Ok(()),
                AnswerEnd::Over => continue,
                AnswerEnd::Broken(failure) => failure,
            };
            if !told {
                self.show_copies(failure, items).await?;
                told = true;
            }
            if !self.follows() {
                return Ok(());
            }
            if !live_said {
                items.send(LogItem::Live).await?;
                live_said = true;
            }
            tokio::select! {
                is_back = self.is_back() => if !is_back { return Ok(()) },
                () = self.asking.over.cancelled() => {}
            }
        }
    }

    /// Reports why the member cannot be queried, and sends those lines of its copies that were not shown yet.
    async fn show_copies(&mut self, failure: Option<String>, items: &mpsc::Sender<LogItem>) -> Result<(), Gone> {
        let (copies, Member { key, name, .. }) = (self.asking.copies.clone(), self.member.clone());
        let found = copies.find(Some(vec![key]), &self.asking.query).await.remove(&key);
        let missing = found.as_ref().map_or_else(|| "its lines are missing".to_owned(), |it| copies_end(it.until()));
        let follow = if self.follows() { "; they follow once it is back" } else { "" };
        let node = name.to_string();
        let reason = match failure {
            Some(cause) => Reason::LogsUnreachable { node, detail: format!(": {cause}: {missing}{follow}") },
            None => Reason::LogsOfDownNode { node, detail: format!(": {missing}{follow}") },
        };
        items.send(LogItem::Notice(reason.to_string())).await?;
        let Some(found) = found else { return Ok(()) };
        let mut streams = copies.lines(key, found, self.question(false));
        let (copied, mut merged) = mpsc::channel(ITEMS_MAX);
        let forward = async {
            while let Some(item) = merged.recv().await {
                if let Some(item) = self.heard.take(item) {
                    items.send(item).await?;
                }
            }
            Ok::<(), Gone>(())
        };
        tokio::try_join!(async move { history(&mut streams, &copied).await }, forward).map(drop)
    }

    /// The request for the lines that have not been received.
    fn question(&mut self, follow: bool) -> Question {
        Question {
            query: LogQuery { follow, ..self.asking.query.clone() },
            positions: self.heard.ask_again(),
            had_history: self.had_history,
            takes_pieces: true,
            copies: None,
        }
    }

    /// Whether to wait for new lines.
    fn follows(&self) -> bool {
        self.asking.query.follow && !self.asking.over.is_cancelled()
    }

    fn is_down(&self) -> bool {
        let view = self.asking.node.view();
        view.nodes.iter().any(|node| node.key == self.member.key && node.status == NodeStatus::Down)
    }

    /// Waits until the member may respond again. Returns false if this node stops first.
    async fn is_back(&self) -> bool {
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
        let key = self.member.key;
        let up =
            |view: &View| view.nodes.iter().find(|node| node.key == key && node.status != NodeStatus::Down).map(drop);
        self.asking.node.when(up).await.is_some()
    }

    /// Sends one request and forwards the response.
    async fn one_answer(
        &mut self,
        items: &mpsc::Sender<LogItem>,
        told: &mut bool,
        live_said: &mut bool,
    ) -> Result<AnswerEnd, Gone> {
        let over = self.asking.over.clone();
        let follows = self.follows();
        let question = self.question(follows);
        let mut frames = match self.ask(question).await {
            Ok(frames) => frames,
            Err(reason) => return Ok(AnswerEnd::Broken(Some(reason.to_string()))),
        };
        let mut owes_history = true;
        loop {
            // No timeout for this node's own disk.
            let patience = (owes_history && !self.member.is_me).then_some(HISTORY_SILENCE_MAX);
            let frame = tokio::select! {
                frame = next(&mut frames, patience) => frame,
                () = over.cancelled(), if follows => return Ok(AnswerEnd::Over),
            };
            let item = match frame {
                Ok(Frame::Item(item)) => item,
                Ok(Frame::End) => return Ok(AnswerEnd::Whole),
                Err(error) => return Ok(AnswerEnd::Broken(Some(error.to_string()))),
            };
            // The member is reachable again, so the next break gets its own notice.
            *told = false;
            if item == LogItem::Live {
                owes_history = false;
                self.had_history = true;
                if std::mem::replace(live_said, true) {
                    continue;
                }
            }
            if let Some(item) = self.heard.take(item) {
                items.send(item).await?;
            }
        }
    }

    /// Sends the request to the member. The error is a message for users.
    async fn ask(&self, question: Question) -> Result<Frames, ShellError> {
        let Asking { local, peers, .. } = &self.asking;
        if self.member.is_me {
            let lines = local::lines(local.clone(), self.member.name.clone(), question).map(Frame::Item);
            return Ok(lines.chain(futures::stream::iter([Frame::End])).map(Ok).boxed());
        }
        let opened = tokio::time::timeout(OPEN_WITHIN, peers.connect(self.member.key, Protocol::Logs)).await;
        let mut stream = opened.map_err(|_| temporary!("no connection within {OPEN_WITHIN:?}"))??;
        peers::send(stream.as_mut(), &question).await?;
        let frames = futures::stream::unfold(stream, async |mut stream| {
            let frame: Result<Frame, StreamError> = read_frame(&mut stream).await;
            Some((frame, stream))
        });
        Ok(frames.boxed())
    }
}

/// The next frame. Fails if it takes longer than `patience`.
async fn next(frames: &mut Frames, patience: Option<Duration>) -> Result<Frame, StreamError> {
    let frame = match patience {
        Some(patience) => {
            tokio::time::timeout(patience, frames.next()).await.map_err(|_| StreamError::Silent(patience))?
        }
        None => frames.next().await,
    };
    frame.unwrap_or(Ok(Frame::End))
}
