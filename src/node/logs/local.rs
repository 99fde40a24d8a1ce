//! Streams this node's lines for a log request. Wiring.
//!
//! Each log is read by its own task, which stops when its reader goes away. `merge` orders the streams while they
//! deliver history. If the request follows, logs that appear later are added.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use narun_core::ids::{InstanceId, NodeName, RunId};
use narun_exec::logs::LINE_LEN_MAX;

use super::merge::{Merge, Next};
use super::wire::Question;
use super::{ITEMS_MAX, LocalItem, LocalLine, LocalLogs, LogItem, LogQuery, LogRecord, Start, Stream};

/// How often a following reader checks for logs of new instances: often enough that a user does not wait for the first
/// line, and rarely enough that listing the directory is negligible.
const NEW_LOGS_EVERY: Duration = Duration::from_millis(250);

/// All items of this node for `question`. With `follow` the stream ends only when it is dropped.
pub fn lines(logs: Arc<dyn LocalLogs>, node: NodeName, question: Question) -> BoxStream<'static, LogItem> {
    let (items, shown) = mpsc::channel(ITEMS_MAX);
    tokio::spawn(async move {
        let closed = items.clone();
        tokio::select! {
            () = closed.closed() => {}
            _ = answer(logs.as_ref(), &node, &question, &items) => {}
        }
    });
    received(shown)
}

/// A receiver as a stream.
pub(super) fn received<T: Send + 'static>(receiver: mpsc::Receiver<T>) -> BoxStream<'static, T> {
    futures::stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver))).boxed()
}

/// The reader has gone away.
pub(super) struct Gone;

impl<T> From<mpsc::error::SendError<T>> for Gone {
    fn from(_: mpsc::error::SendError<T>) -> Self {
        Self
    }
}

async fn answer(
    logs: &dyn LocalLogs,
    node: &NodeName,
    question: &Question,
    items: &mpsc::Sender<LogItem>,
) -> Result<(), Gone> {
    let mut known: BTreeSet<InstanceId> = BTreeSet::new();
    let mut streams = Vec::new();
    for instance in wanted(logs, &question.query, &known).await {
        streams.push(one_log(logs, node, &instance, question, question.had_history));
        known.insert(instance);
    }
    history(&mut streams, items).await?;
    if !question.query.follow {
        return Ok(());
    }
    items.send(LogItem::Live).await?;

    let mut live: futures::stream::SelectAll<_> = streams.into_iter().collect();
    let mut look = tokio::time::interval(NEW_LOGS_EVERY);
    look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(item) = live.next() => if item != LogItem::Live { items.send(item).await? },
            _ = look.tick() => {
                for instance in wanted(logs, &question.query, &known).await {
                    live.push(one_log(logs, node, &instance, question, true));
                    known.insert(instance);
                }
            }
        }
    }
}

async fn wanted(logs: &dyn LocalLogs, query: &LogQuery, known: &BTreeSet<InstanceId>) -> Vec<InstanceId> {
    let mut instances = logs.instances().await;
    instances.retain(|instance| query.wants_instance(instance) && !known.contains(instance));
    instances.sort();
    instances
}

/// Sends the history of all `streams` in time order, and leaves them at their live part. Streams that ended are
/// removed.
pub(super) async fn history(
    streams: &mut Vec<BoxStream<'static, LogItem>>,
    items: &mpsc::Sender<LogItem>,
) -> Result<(), Gone> {
    let mut merge = Merge::default();
    let mut open: BTreeMap<usize, BoxStream<'static, LogItem>> =
        std::mem::take(streams).into_iter().map(|stream| (merge.add(), stream)).collect();
    loop {
        match merge.next() {
            Next::Await(source) => {
                let item = open.get_mut(&source).expect("a source in its history is open").next().await;
                if item.is_none() {
                    open.remove(&source);
                }
                if let Some(other) = merge.take(source, item) {
                    items.send(other).await?;
                }
            }
            Next::Show(record) => items.send(LogItem::Line(*record)).await?,
            Next::Done => break,
        }
    }
    streams.extend(open.into_values());
    Ok(())
}

/// The items of one log. `all_new` means that a log without a position has not been seen before and is wanted in full.
fn one_log(
    logs: &dyn LocalLogs,
    node: &NodeName,
    instance: &InstanceId,
    question: &Question,
    all_new: bool,
) -> BoxStream<'static, LogItem> {
    let query = &question.query;
    let position = question.positions.iter().find(|position| position.instance == *instance);
    let tail = query.tail.filter(|_| position.is_none() && !all_new);
    let start = match (position, query.since_ns, tail) {
        (Some(position), _, _) => Start::After(position.seq),
        (None, Some(since), _) => Start::Since(since),
        // Without a line filter, the reader can count the tail itself. Request at least one line, to learn where the
        // log ends.
        (None, None, Some(tail)) if !query.picks_lines() => Start::Tail(tail.max(1)),
        (None, None, _) => Start::Beginning,
    };
    let lines = logs.lines(instance, start, query.follow);
    let (items, shown) = mpsc::channel(ITEMS_MAX);
    let filter = Filter {
        node: node.clone(),
        instance: instance.clone(),
        query: query.clone(),
        kept: tail.map(|tail| Tail { lines: VecDeque::new(), most: tail.min(super::TAIL_MAX) }),
        last_seq: None,
        takes_pieces: question.takes_pieces,
        shown: BTreeMap::new(),
    };
    tokio::spawn(async move {
        let closed = items.clone();
        tokio::select! {
            () = closed.closed() => {}
            _ = filter.run(lines, &items) => {}
        }
    });
    received(shown)
}

/// Filters the lines of one log.
struct Filter {
    node: NodeName,
    instance: InstanceId,
    query: LogQuery,
    /// The tail, held back until the whole history has been read. It cannot outgrow the log, whose size is bounded.
    kept: Option<Tail>,
    last_seq: Option<u64>,
    /// Whether the client accepts unfinished lines.
    takes_pieces: bool,
    /// How many bytes of unfinished lines were sent.
    shown: BTreeMap<(RunId, Stream), usize>,
}

struct Tail {
    lines: VecDeque<LogItem>,
    most: u64,
}

impl Filter {
    async fn run(
        mut self,
        mut lines: BoxStream<'static, LocalItem>,
        items: &mpsc::Sender<LogItem>,
    ) -> Result<(), Gone> {
        while let Some(item) = lines.next().await {
            match item {
                LocalItem::Line(line) => {
                    self.last_seq = Some(line.seq);
                    let shown = self.shown.remove(&(line.run, line.stream)).unwrap_or_default();
                    if self.query.wants_line(&line) {
                        self.show(LogItem::Line(self.record(rest_of(line, shown))), items).await?;
                    }
                }
                LocalItem::Unfinished(line) => {
                    if self.takes_pieces
                        && self.query.wants_line(&line)
                        && let Some(piece) = self.piece(line)
                    {
                        items.send(piece).await?;
                    }
                }
                LocalItem::Missed(lines) => {
                    self.shown.clear();
                    items.send(LogItem::Missed(self.node.clone(), self.instance.clone(), lines)).await?;
                }
                LocalItem::CaughtUp => {
                    self.release(items).await?;
                    if let Some(seq) = self.last_seq {
                        items.send(LogItem::Position(self.instance.clone(), seq)).await?;
                    }
                    items.send(LogItem::Live).await?;
                }
                LocalItem::Failed(reason) => {
                    let (instance, node) = (&self.instance, &self.node);
                    let notice = format!("cannot read the log of `{instance}` on node `{node}`: {reason}");
                    items.send(LogItem::Notice(notice)).await?;
                    break;
                }
            }
        }
        self.release(items).await
    }

    fn record(&self, line: LocalLine) -> LogRecord {
        LogRecord { node: self.node.clone(), instance: self.instance.clone(), line }
    }

    /// The part of an unfinished line that was not sent yet.
    fn piece(&mut self, line: LocalLine) -> Option<LogItem> {
        let shown = self.shown.entry((line.run, line.stream)).or_default();
        let len = len_of_text(&line.bytes);
        let bytes = line.bytes.get(*shown..len).filter(|bytes| !bytes.is_empty())?.to_vec();
        *shown = len;
        Some(LogItem::Piece(self.record(LocalLine { bytes, ..line })))
    }

    async fn show(&mut self, line: LogItem, items: &mpsc::Sender<LogItem>) -> Result<(), Gone> {
        match &mut self.kept {
            Some(tail) => {
                tail.lines.push_back(line);
                if tail.lines.len() as u64 > tail.most {
                    tail.lines.pop_front();
                }
                Ok(())
            }
            None => Ok(items.send(line).await?),
        }
    }

    /// Sends the lines that were held back. Later lines pass immediately.
    async fn release(&mut self, items: &mpsc::Sender<LogItem>) -> Result<(), Gone> {
        for line in self.kept.take().map(|tail| tail.lines).unwrap_or_default() {
            items.send(line).await?;
        }
        Ok(())
    }
}

/// The line without the bytes that were sent before.
fn rest_of(mut line: LocalLine, shown: usize) -> LocalLine {
    // A cut line below the maximum length has lost its beginning.
    let is_whole = !line.cut || line.bytes.len() == LINE_LEN_MAX;
    if is_whole && shown <= line.bytes.len() {
        line.bytes.drain(..shown);
    }
    line
}

/// The length without an incomplete UTF-8 character at the end.
fn len_of_text(bytes: &[u8]) -> usize {
    match std::str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_ends_with_a_whole_character() {
        for (bytes, len) in [(&b"ab"[..], 2), ("a€".as_bytes(), 4), (&"a€".as_bytes()[..3], 1), (b"a\xff", 2), (b"", 0)]
        {
            assert_eq!(len_of_text(bytes), len, "{bytes:?}");
        }
    }

    #[test]
    fn a_line_that_lost_its_beginning_is_shown_as_it_is() {
        let line = LocalLine {
            seq: 1,
            at_ns: 1,
            run: RunId([1; 16]),
            stream: Stream::Stdout,
            bytes: b"hello".to_vec(),
            cut: false,
        };
        assert_eq!(rest_of(line.clone(), 2).bytes, b"llo");
        assert_eq!(rest_of(LocalLine { cut: true, ..line }, 2).bytes, b"hello");
    }
}
