//! Log lines from all nodes, as a stream of JSON lines. Wiring.

use axum::Extension;
use axum::http::Uri;
use axum::response::Response;
use chrono::{DateTime, SecondsFormat, Utc};
use data_encoding::BASE64;
use futures::StreamExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use narun_client::wire::{self, LogEvent, LogLine};
use narun_core::ids::{NodeName, ServiceName, job_digits, job_service};
use narun_core::proxy::{PROXY_SERVICE, proxy_instance};
use narun_core::refusal::Refusal;
use narun_crdt::access::Named;
use narun_engine::access::{Affected, Object, authorize};
use narun_node::logs::{LogItem, LogQuery, LogRecord, Stream, combine, parse_instance, requested_service};

use super::runs::{self, Seen};
use crate::jobs::lookup::find;
use crate::server::error::{ApiError, Params};
use crate::server::lenient::unknown_keys;
use crate::server::stream::{Form, Piece};
use crate::state::{ApiState, Ending, State};

/// Maximum length of a search string. No line is longer.
const GREP_LEN_MAX: usize = 64 * 1024;

/// How far back a resumed stream starts, because lines from several nodes do not arrive in exact time order.
const MARGIN_NS: u64 = 2_000_000_000;

/// `GET /v1/logs`: the last event is `end`
pub(crate) async fn query(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Params(asked): Params<wire::Logs>,
    uri: Uri,
    form: Form,
) -> Result<Response, ApiError> {
    let mut query = query_of(&asked)?;
    if let Some(last) = &form.last {
        let last: u64 = last.parse().map_err(|_| Refusal::invalid(format!("invalid log line ID `{last}`")))?;
        (query.since_ns, query.tail) = (Some(last.saturating_sub(MARGIN_NS)), None);
    }
    let (access, is_visible) = (state.access.clone(), visible(&state, &query).await?);
    let parts = parts_of(&state, &query);
    let unknown = named(&query).next().cloned().filter(|_| parts.is_empty());
    let unknown =
        unknown.filter(|name| state.node.view().service(name.as_str()).is_none() && job_digits(name).is_none());
    // Logs outlive their service, so an unknown service gets a notice and not an error.
    let notice = unknown.map(|name| LogEvent::Notice {
        message: format!("no service `{name}` in the catalog; showing its retained output, if any"),
    });
    // 0.4.0 and 0.13.0 ignore unknown keys, so a mistaken filter gets a notice too.
    let ignored = Some(unknown_keys::<wire::Logs>(&uri)).filter(|keys| !keys.is_empty()).map(|keys| {
        let message = format!("ignoring the unknown filter `{}`; `app` selects a service", keys.join("`, `"));
        LogEvent::Notice { message }
    });
    // Following a run ends with the run.
    let followed = Some(query.clone()).filter(|query| query.follow && query.run.is_some());
    let over = CancellationToken::new();
    let (seen, shown) = watch::channel(Seen::default());
    let later = later_parts(state.clone(), query.clone(), parts.clone(), over.clone());
    // A deleted service may have had the app's name.
    let queries = parts.into_iter().map(|part| of_part(&query, part)).chain([query.clone()]);
    let streams = queries.map(|query| state.logs.query(query, over.clone())).collect::<Result<_, _>>()?;
    let items = combine(streams, query.follow).filter(move |item| std::future::ready(is_visible(item)));
    let items = futures::stream::select(items, later);
    let items = items.filter_map(move |item| {
        seen.send_if_modified(|seen| seen.take(&item));
        std::future::ready(event_of(item))
    });
    let end = futures::stream::once(async move {
        let message = runs::over(&state, followed.as_ref()?, shown).await;
        over.cancel();
        message.map(|message| LogEvent::Notice { message })
    });
    let items = futures::stream::select(items, end.filter_map(std::future::ready));
    let events = futures::stream::iter(ignored.into_iter().chain(notice))
        .chain(items)
        .chain(futures::stream::iter([LogEvent::End]));
    let pieces = events.map(|event| {
        let id = match &event {
            LogEvent::Line(line) => ns_of(&line.timestamp).map(|at_ns| at_ns.to_string()),
            _ => None,
        };
        Piece(id, event)
    });
    Ok(form.answer(pieces, (ending, access), |message| LogEvent::Notice { message }))
}

fn of_part(query: &LogQuery, part: ServiceName) -> LogQuery {
    match query.requests_of {
        Some(_) => LogQuery { requests_of: Some(part), ..query.clone() },
        None => LogQuery { service: Some(part), ..query.clone() },
    }
}

/// Follows the parts that a followed app gains. `known` are its present parts.
fn later_parts(
    state: ApiState,
    query: LogQuery,
    known: Vec<ServiceName>,
    over: CancellationToken,
) -> impl futures::Stream<Item = LogItem> {
    let is_endless = query.follow && query.run.is_none() && query.until_ns.is_none() && !known.is_empty();
    let added = futures::stream::unfold(known, move |mut known| {
        let (state, query, over) = (state.clone(), query.clone(), over.clone());
        async move {
            let new = |_: &_| parts_of(&state, &query).into_iter().find(|part| !known.contains(part));
            let part = if is_endless { state.node.when(new).await } else { None }?;
            known.push(part.clone());
            Some((futures::stream::iter(state.logs.query(of_part(&query, part), over)).flatten().boxed(), known))
        }
    });
    added.boxed().flatten_unordered(None).filter(|item| std::future::ready(!matches!(item, LogItem::Live)))
}

/// The parts of the app that a query names in place of a service.
fn parts_of(state: &ApiState, query: &LogQuery) -> Vec<ServiceName> {
    let view = state.node.view();
    let name = query.requests_of.as_ref().or(query.service.as_ref()).map(ServiceName::as_str);
    let name = name.filter(|name| view.service(name).is_none());
    let apps = view.apps.all.values().filter(|app| Some(app.name.as_str()) == name);
    let parts = apps.flat_map(|app| &app.current.revision.parts).map(|part| &part.service);
    // The view of a token has only the services in its scope.
    parts.filter(|part| view.service(part.as_str()).is_some()).cloned().collect()
}

/// The services that a query names, except the proxy.
fn named(query: &LogQuery) -> impl Iterator<Item = &ServiceName> {
    let names = query.service.iter().chain(query.instance.iter().map(|instance| &instance.service));
    names.filter(|name| name.as_str() != PROXY_SERVICE).chain(&query.requests_of)
}

/// Checks that what a query names is in the caller's scope, and returns the filter for its results.
async fn visible(state: &ApiState, query: &LogQuery) -> Result<impl Fn(&LogItem) -> bool + use<>, Refusal> {
    let (access, mut jobs) = (state.access.clone(), Vec::new());
    if let Some(scope) = access.scope() {
        for name in named(query) {
            match job_digits(name) {
                Some(digits) => jobs.push(job_service(find(state, digits).await?.run.id)),
                None => authorize(scope, [Affected::Name(Object::new("service", name))])?,
            }
        }
        if let Some(digits) = &query.run {
            jobs.extend(find(state, digits).await.map(|job| job_service(job.run.id)));
        }
    }
    // The log of a job is named after its ID.
    let scope = access.clone();
    let covers = move |name: &ServiceName| match job_digits(name) {
        Some(_) => access.scope().is_none() || jobs.contains(name),
        None => access.covers(Named::Service, name.as_str()),
    };
    Ok(move |item: &LogItem| match item {
        LogItem::Line(LogRecord { instance, line, .. }) | LogItem::Piece(LogRecord { instance, line, .. })
            if instance.service.as_str() == PROXY_SERVICE =>
        {
            scope.scope().is_none()
                || requested_service(&line.bytes).is_some_and(|name| scope.covers(Named::Service, name))
        }
        LogItem::Line(LogRecord { instance, .. })
        | LogItem::Piece(LogRecord { instance, .. })
        | LogItem::Missed(_, instance, _)
        | LogItem::Position(instance, _) => covers(&instance.service),
        LogItem::Notice(_) | LogItem::Live => true,
    })
}

fn ns_of(timestamp: &str) -> Option<u64> {
    let moment = DateTime::parse_from_rfc3339(timestamp).ok()?;
    u64::try_from(moment.timestamp_nanos_opt()?).ok()
}

fn query_of(asked: &wire::Logs) -> Result<LogQuery, Refusal> {
    let instance = asked.instance.as_deref().map(|text| {
        parse_instance(text)
            .ok_or_else(|| Refusal::invalid(format!("invalid instance name `{text}`: expected `<service>-<index>`")))
    });
    let stream = asked.stream.as_deref().map(|word| {
        Stream::of_word(word)
            .ok_or_else(|| Refusal::invalid(format!("invalid stream `{word}`: expected `stdout`, `stderr` or `narun`")))
    });
    let run = asked.run.as_deref().map(|digits| match digits {
        "" => Err(Refusal::invalid("the run ID is empty: expected an ID or a prefix of one")),
        _ if digits.len() <= 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            Ok(digits.to_ascii_lowercase())
        }
        _ => Err(Refusal::invalid(format!("invalid run ID `{digits}`: expected up to 32 hexadecimal digits"))),
    });
    if asked.grep.as_ref().is_some_and(|text| text.len() > GREP_LEN_MAX) {
        return Err(Refusal::invalid(format!("the search string is too long: the limit is {GREP_LEN_MAX} bytes")));
    }
    if asked.access && (instance.is_some() || run.is_some() || stream.is_some()) {
        return Err(Refusal::invalid("the access log cannot be filtered by instance, run or stream"));
    }
    let service = asked.app.as_deref().map(ServiceName::new).transpose().map_err(Refusal::invalid)?;
    let (service, requests_of) = if asked.access { (Some(proxy_instance().service), service) } else { (service, None) };
    Ok(LogQuery {
        service,
        requests_of,
        node: asked.node.as_deref().map(NodeName::new).transpose().map_err(Refusal::invalid)?,
        instance: instance.transpose()?,
        run: run.transpose()?,
        stream: stream.transpose()?.or(asked.access.then_some(Stream::Stdout)),
        since_ns: asked.since_ns,
        until_ns: asked.until_ns,
        tail: asked.tail,
        grep: asked.grep.clone(),
        follow: asked.follow,
    })
}

/// Converts an item to its wire form. Positions are used only between nodes.
fn event_of(item: LogItem) -> Option<LogEvent> {
    match item {
        LogItem::Line(record) => Some(LogEvent::Line(line_of(record))),
        LogItem::Missed(node, instance, lines) => {
            Some(LogEvent::Missed { node_id: node.to_string(), instance_id: instance.to_string(), lines })
        }
        LogItem::Notice(message) => Some(LogEvent::Notice { message }),
        // The remainder follows in a later line.
        LogItem::Piece(record) => Some(LogEvent::Line(line_of(record))),
        LogItem::Live => Some(LogEvent::Live),
        LogItem::Position(..) => None,
    }
}

fn line_of(record: LogRecord) -> LogLine {
    let line = record.line;
    let (message, message_base64) = match String::from_utf8(line.bytes) {
        Ok(text) => (text, None),
        Err(error) => {
            let bytes = error.into_bytes();
            (String::from_utf8_lossy(&bytes).into_owned(), Some(BASE64.encode(&bytes)))
        }
    };
    LogLine {
        timestamp: time_of(line.at_ns),
        app_name: record.instance.service.to_string(),
        instance_id: record.instance.to_string(),
        node_id: record.node.to_string(),
        run_id: line.run.to_string(),
        stream: line.stream.word().to_owned(),
        seq: line.seq,
        message,
        message_base64,
        cut: line.cut,
    }
}

/// RFC 3339 in UTC, with nanoseconds.
pub(crate) fn time_of(at_ns: u64) -> String {
    let nanos = i64::try_from(at_ns).unwrap_or(i64::MAX);
    DateTime::<Utc>::from_timestamp_nanos(nanos).to_rfc3339_opts(SecondsFormat::Nanos, true)
}
