//! Cluster events, merged from two sources: this node's journal, which is derived from its views, and the ledger.
//! Wiring.

pub mod journal;
mod ledger;
mod wire;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use axum::Extension;
use axum::response::Response;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};

use narun_client::wire::events::{Event, EventLine, Events};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_engine::events::{LEDGER_KINDS, is_visible};
use narun_exec::logs::events::{From, LogEvent, What, events};

use crate::server::error::{ApiError, Params};
use crate::server::stream::{Form, Piece};
use crate::state::{ApiState, Ending, State};

use ledger::Told;

/// How often the ledger is polled while a client follows.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// All event types.
pub const TYPES: [&str; 35] = [
    "node-joined",
    "node-up",
    "node-suspect",
    "node-down",
    "node-left",
    "revision-accepted",
    "revision-rolling",
    "revision-healthy",
    "revision-rolled-back",
    "service-deleted",
    "app-accepted",
    "app-healthy",
    "app-failed",
    "app-rolled-back",
    "app-deleted",
    "instance-started",
    "instance-exited",
    "instance-out-of-memory",
    "instance-backing-off",
    "volume-failed-over",
    "slot-claimed",
    "slot-skipped",
    "slot-missed",
    "run-ended",
    "job-ended",
    "workflow-waiting",
    "workflow-ended",
    "secret-changed",
    "secret-deleted",
    "file-changed",
    "file-deleted",
    "token-changed",
    "token-deleted",
    "ticket-changed",
    "ticket-deleted",
];

/// Parses the requested type prefixes. An empty list means all types.
pub(crate) fn kinds_of(asked: Option<&str>) -> Result<Vec<String>, Refusal> {
    let parts = asked.into_iter().flat_map(|kinds| kinds.split([',', ' '])).map(str::trim);
    let parts = parts.map(|kind| kind.trim_end_matches('*').to_ascii_lowercase()).filter(|kind| !kind.is_empty());
    let kinds: Vec<String> = parts.collect();
    match kinds.iter().find(|kind| !TYPES.iter().any(|known| known.starts_with(kind.as_str()))) {
        Some(unknown) => Err(Refusal::invalid(format!("unknown event type `{unknown}`"))
            .hint(format!("the types are {}; a prefix selects several", TYPES.join(", ")))),
        None => Ok(kinds),
    }
}

/// How far back a different node starts when a client resumes there, because nodes learn of changes at different times.
const MARGIN_MS: u64 = 10_000;

/// A client's position in the stream. The journal number is valid only on one node; other nodes use the time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Cursor {
    node: String,
    journal: u64,
    ledger: u64,
    ms: u64,
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, journal, ledger, ms } = self;
        write!(f, "{node}-{journal}-{ledger}-{ms}")
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.splitn(4, '-');
        let node = parts.next().ok_or(())?.to_owned();
        let mut number = || parts.next().and_then(|part| part.parse().ok()).ok_or(());
        Ok(Self { node, journal: number()?, ledger: number()?, ms: number()? })
    }
}

/// `GET /v1/events`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Params(wanted): Params<Events>,
    form: Form,
) -> Result<Response, ApiError> {
    let after = form.last.clone().or_else(|| wanted.after.clone());
    let after: Option<Cursor> = match after {
        Some(text) => Some(text.parse().map_err(|()| Refusal::invalid(format!("invalid event ID `{text}`")))?),
        None => None,
    };
    let (access, feed) = (state.access.clone(), Feed::open(state, wanted, after)?);
    let pieces = futures::stream::unfold(feed, async |mut feed| Some((feed.next().await?, feed)));
    Ok(form.answer(pieces, (ending, access), |message| EventLine::Notice { message }))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Sending past events.
    Past,
    /// Sending live events.
    Now,
    Over,
}

/// The event stream of one client.
struct Feed {
    state: ApiState,
    journal: BoxStream<'static, io::Result<LogEvent>>,
    ledger: BoxStream<'static, Told>,
    cursor: Cursor,
    kinds: Vec<String>,
    since: Wall,
    /// Maximum number of past events; the most recent ones are kept.
    last: usize,
    follow: bool,
    ready: VecDeque<Piece<EventLine>>,
    phase: Phase,
}

/// Follows the events of the types `kinds`, starting after the event ID `after`, if given, and at the time `since`.
pub fn follow(
    state: ApiState,
    kinds: &str,
    after: Option<&str>,
    since: Wall,
) -> Result<BoxStream<'static, Event>, Refusal> {
    let wanted = Events { since_ms: Some(since.0), kind: Some(kinds.to_owned()), follow: true, ..Events::default() };
    let feed = Feed::open(state, wanted, after.and_then(|after| after.parse().ok()))?;
    let pieces = futures::stream::unfold(feed, async |mut feed| Some((feed.next().await?, feed)));
    let events = pieces.filter_map(async |Piece(_, line)| match line {
        EventLine::Event(event) => Some(event),
        _ => None,
    });
    Ok(events.boxed())
}

impl Feed {
    fn open(state: ApiState, wanted: Events, after: Option<Cursor>) -> Result<Self, Refusal> {
        let kinds = kinds_of(wanted.kind.as_deref())?;
        let node = state.node.view().me.key.short().to_string();
        let is_here = after.as_ref().is_some_and(|after| after.node == node);
        let Cursor { journal, ledger, ms, .. } = after.unwrap_or_default();
        let elsewhere = if is_here { 0 } else { ms.saturating_sub(MARGIN_MS) };
        let since_ms = wanted.since_ms.unwrap_or_default().max(elsewhere);
        let from =
            From { after: if is_here { journal } else { 0 }, since_ns: since_ms.saturating_mul(1_000_000), tail: None };
        let growth = wanted.follow.then(|| state.journal.growth.clone());
        Ok(Feed {
            journal: events(state.journal.events_dir(), from, growth).boxed(),
            ledger: futures::stream::empty().boxed(),
            cursor: Cursor { node, journal: from.after, ledger, ms: since_ms },
            state,
            kinds,
            // The ledger's log index is valid on every node.
            since: Wall(if ledger > 0 { 0 } else { since_ms }),
            last: wanted.last.map_or(usize::MAX, |last| usize::try_from(last).unwrap_or(usize::MAX)),
            follow: wanted.follow,
            ready: VecDeque::new(),
            phase: Phase::Past,
        })
    }

    async fn next(&mut self) -> Option<Piece<EventLine>> {
        loop {
            if let Some(piece) = self.ready.pop_front() {
                return Some(piece);
            }
            match self.phase {
                Phase::Past => self.tell_past().await,
                Phase::Now => tokio::select! {
                    event = self.journal.next() => match event {
                        Some(Ok(event)) => self.take(&event),
                        _ => self.phase = Phase::Over,
                    },
                    Some(told) = self.ledger.next() => self.take_told(told),
                },
                Phase::Over => return None,
            }
        }
    }

    fn wants(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|wanted| kind.starts_with(wanted.as_str()))
    }

    fn asks_ledger(&self) -> bool {
        LEDGER_KINDS.iter().any(|kind| self.wants(kind))
    }

    /// Queues the past events of both sources in chronological order.
    async fn tell_past(&mut self) {
        let mut journal = VecDeque::new();
        while let Some(Ok(event)) = self.journal.next().await {
            if event.what == What::Live {
                break;
            }
            journal.push_back(event);
        }
        let mut ledger = VecDeque::new();
        let mut since = self.cursor.ledger;
        while self.asks_ledger() {
            match ledger::ask(&self.state, since, self.since).await {
                Ok(told) => {
                    let upto = told.upto;
                    let is_last = told.is_last;
                    ledger.push_back(told);
                    if is_last {
                        break;
                    }
                    since = upto;
                }
                Err(why) => {
                    self.ready.push_back(Piece(None, EventLine::Notice { message: why.to_string() }));
                    break;
                }
            }
        }
        let mut told: VecDeque<(u64, Event)> = VecDeque::new();
        for page in ledger {
            if !page.is_whole && self.cursor.ledger > 0 {
                self.ready.push_back(Piece(None, EventLine::Missed { events: None }));
            }
            told.extend(page.events);
            since = page.upto;
        }
        while let Some(event) = journal.pop_front() {
            let at = journal::read::<Event>(&event).map(|event| event.timestamp).unwrap_or_default();
            while let Some((index, event)) = told.pop_front_if(|(_, event)| event.timestamp < at) {
                self.take_event(event, Some(index));
            }
            self.take(&event);
        }
        for (index, event) in told {
            self.take_event(event, Some(index));
        }
        self.cursor.ledger = self.cursor.ledger.max(since);
        let surplus = self.ready.len().saturating_sub(self.last);
        self.ready.drain(..surplus);
        let (last, phase) = match self.follow {
            true => (EventLine::Live, Phase::Now),
            false => (EventLine::End, Phase::Over),
        };
        if self.asks_ledger() {
            self.ledger = from_now_on(self.state.clone(), self.cursor.ledger).boxed();
        }
        self.ready.push_back(Piece(Some(self.cursor.to_string()), last));
        self.phase = phase;
    }

    fn take_told(&mut self, told: Told) {
        for (index, event) in told.events {
            self.take_event(event, Some(index));
        }
        self.cursor.ledger = self.cursor.ledger.max(told.upto);
    }

    fn take(&mut self, event: &LogEvent) {
        self.cursor.journal = event.number;
        match (&event.what, journal::read::<Event>(event)) {
            (What::Missed(events), _) => self.ready.push_back(Piece(None, EventLine::Missed { events: Some(*events) })),
            (_, Some(event)) => self.take_event(event, None),
            _ => {}
        }
    }

    fn take_event(&mut self, event: Event, index: Option<u64>) {
        self.cursor.ledger = index.unwrap_or(self.cursor.ledger);
        let at = event.timestamp.parse::<Wall>().map_or(0, |at| at.0);
        self.cursor.ms = self.cursor.ms.max(at);
        if event.kind == journal::AWAY {
            self.ready.push_back(Piece(None, EventLine::Missed { events: None }));
            return;
        }
        // The ledger's events were filtered when they were read.
        let is_hidden = |grant| {
            index.is_none() && !is_visible(grant, &event.kind, event.service.as_ref().unwrap_or(&event.subject), None)
        };
        if !self.wants(&event.kind) || self.state.access.grant().is_some_and(is_hidden) {
            return;
        }
        let id = self.cursor.to_string();
        self.ready.push_back(Piece(Some(id.clone()), EventLine::Event(Event { id, ..event })));
    }
}

/// Polls the ledger for new events.
fn from_now_on(state: ApiState, since: u64) -> impl Stream<Item = Told> {
    futures::stream::unfold((state, since), async |(state, since)| {
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            if let Ok(told) = ledger::ask(&state, since, Wall(0)).await {
                let upto = told.upto;
                return Some((told, (state, upto)));
            }
        }
    })
}
