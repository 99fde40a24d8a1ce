//! Produces the response to one request. Wiring.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, UPGRADE,
    WWW_AUTHENTICATE,
};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use narun_core::paths::Symptom;
use narun_core::route_options::StaticFiles;
use narun_core::traffic::FailureCause;
use tokio::sync::Notify;

use super::body::{Relayed, ResponseBody, Source};
use super::client::Client;
use super::exchange::Exchange;
use super::options::{self, Applied};
use super::upload::RequestBody;
use super::upstream::{self, Answered, Fault, Upgraded};
use crate::dial::Failed;
use crate::rules::refusal::Refusal;
use crate::rules::request::{self, Context, Destination, Forward, RequestDecision};
use crate::rules::{framing, headers};
use crate::runs::Lease;
use crate::stream::Stream;

/// Added to a connection's limit without progress, so that a request's own timer expires first and sends a status.
const STALL_MARGIN: Duration = Duration::from_secs(5);

/// Stands for no limit.
const STALL_UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3_600);

/// How long an instance has to respond to `Expect` before the body is sent anyway. Many programs ignore that header.
const CONTINUE_WITHIN: Duration = Duration::from_millis(200);

/// What the table says to do.
enum Plan {
    /// No password is asked for before this.
    ToHttps(String),
    Respond(Response<Bytes>),
    Files(Box<StaticFiles>, String, usize),
    Forward(Box<Forward>),
}

/// What follows the head of the response.
enum Rest {
    Body(Source),
    Upgrade(Stream, Option<Duration>, Option<Lease>),
}

pub(super) async fn respond(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Infallible> {
    let mut exchange = Exchange::new(client);
    let (mut head, body) = request.into_parts();
    let (is_head, version) = (head.method == Method::HEAD, head.version);
    let body = RequestBody::new(body, exchange.client());
    let mut planned = plan(&mut exchange, &mut head, body.size_hint().exact());
    if exchange.applied.is_some() && planned.as_ref().is_ok_and(|plan| !matches!(plan, Plan::ToHttps(_))) {
        planned = Box::pin(options::admit(&mut exchange, &mut head)).await.map_err(Fault::from).and(planned);
    }
    let result = match planned {
        Ok(Plan::Forward(forward)) => relay(&mut exchange, &forward, Request::from_parts(head, body)).await,
        Ok(Plan::Files(files, path, matched)) => {
            drop(body);
            let served = Box::pin(options::serve_file(&exchange, &files, (&path, &path[matched..]), &head)).await;
            served.map(|response| response.map(Rest::Body))
        }
        Ok(Plan::ToHttps(location)) => {
            drop(body);
            Ok(own(redirect(StatusCode::PERMANENT_REDIRECT, location), is_head))
        }
        Ok(Plan::Respond(response)) => {
            drop(body);
            Ok(own(response, is_head))
        }
        Err(fault) => {
            drop(body);
            Err(fault)
        }
    };
    let (mut head, rest) = result.unwrap_or_else(|fault| own(explain(&mut exchange, fault), is_head)).into_parts();
    options::edit_response(&exchange, &mut head);
    exchange.count_response(head.status);
    let body = match rest {
        Rest::Body(source) => {
            let client = exchange.client().clone();
            let mut body = ResponseBody::new(source, Some(exchange));
            options::compress(&mut head, &mut body);
            let ends_by_closing = version == Version::HTTP_10 && body.size_hint().exact().is_none();
            let is_last = || client.is_surplus || client.activity().has_unread_body || client.shutdown.is_cancelled();
            if version < Version::HTTP_2 && (ends_by_closing || is_last()) {
                head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
                // hyper would add `keep-alive` while it lowers the version.
                head.version = version;
            }
            body
        }
        Rest::Upgrade(stream, idle_max, lease) => {
            let client = exchange.client().clone();
            client.activity().upgraded = Some(Box::new(Upgraded { stream, idle_max, exchange, _lease: lease }));
            ResponseBody::new(Source::Proxy(Bytes::new()), None)
        }
    };
    Ok(Response::from_parts(head, body))
}

fn plan(exchange: &mut Exchange, head: &mut Parts, body_len: Option<u64>) -> Result<Plan, Fault> {
    let client = exchange.client().clone();
    let (ingress, snapshot) = (&client.ingress, client.ingress.shared.snapshot());
    let table = &snapshot.table;
    let origin = client.peer.origin(&head.headers, &table.ingress.trusted);
    let context = Context {
        table,
        router: &snapshot.router,
        origin: &origin,
        https_port: ingress.https_port,
        is_covered: &|host| ingress.certificates.covers(host),
        challenge: &|host, token| ingress.certificates.key_authorization(host, token),
    };
    let decision = request::decide(&context, head, body_len);
    let route = decision.route.map(|index| (&table.routes[index], &snapshot.counters[index]));
    if !matches!(decision.verdict, Ok(RequestDecision::Health | RequestDecision::Ping)) {
        exchange.count_in(route.map(|(_, counters)| counters));
        if !table.omits_access_log {
            exchange.describe(head, &origin.client, decision.host.as_ref(), route.map(|(route, _)| route));
        }
    }
    if let Some(((route, _), options)) = route.zip(decision.route.and_then(|index| snapshot.options[index].clone())) {
        exchange.applied = Some(Box::new(Applied::new(options, route.service.as_ref(), head, &origin)));
    }
    if client.is_surplus {
        exchange.count_failure(Failed::new(FailureCause::Overloaded, "the limit of client connections is reached"));
        return Err(Refusal::TooManyConnections.into());
    }
    framing::check(&head.headers, || client.activity().head.has_length)?;
    Ok(Plan::Respond(match decision.verdict? {
        RequestDecision::Forward(forward) => {
            forward.rewrite(head, &client.peer, &origin, body_len)?;
            return Ok(Plan::Forward(forward));
        }
        RequestDecision::Health => match ingress.shared.checks.health(&ingress.shared, table, client.peer.address) {
            Some(why) => page(StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{why}\n")),
            None => page(StatusCode::OK, "text/plain", "ok\n"),
        },
        RequestDecision::Ping => Response::default(),
        RequestDecision::Challenge(key_authorization) => {
            page(StatusCode::OK, "application/octet-stream", key_authorization)
        }
        RequestDecision::Files(files, path, matched) => return Ok(Plan::Files(files, path, matched)),
        RequestDecision::ToHttps(location) => return Ok(Plan::ToHttps(location)),
        RequestDecision::Redirect(status, location) => redirect(status, location),
        RequestDecision::Maintenance => {
            let failed = Failed::new(FailureCause::Maintenance, "the service is in maintenance");
            let html = route.and_then(|(route, _)| table.pages.get(route.service.as_ref()?));
            let text = explain(exchange, failed.into());
            html.map_or(text, |html| page(StatusCode::SERVICE_UNAVAILABLE, "text/html; charset=utf-8", html.clone()))
        }
    }))
}

async fn relay(
    exchange: &mut Exchange,
    forward: &Forward,
    mut request: Request<RequestBody>,
) -> Result<Response<Rest>, Fault> {
    {
        let stall_max = forward.idle_max.map_or(STALL_UNLIMITED, |idle| idle + forward.hold_max + STALL_MARGIN);
        let mut activity = exchange.client().activity();
        activity.stall_max = activity.stall_max.max(stall_max);
    }
    let mut timer = request.body_mut().limit(forward.body_bytes_max, forward.idle_max);
    let pings = forward.is_grpc.then(|| exchange.client().activity().http2_reads.clone()).flatten();
    timer.set_witness(pings.clone());
    // The wait for an instance starts when the request is ready for one.
    let mut since = exchange.started;
    if forward.is_buffered {
        Box::pin(options::buffer(exchange, &mut request, &mut timer)).await?;
        since = Instant::now();
    } else if forward.expects_continue {
        await_continue(&mut request);
    }
    let Answered { mut response, connection, lease } = match &forward.to {
        Destination::Service(service, port) => {
            upstream::send_to_service(exchange, (service, port), forward.is_http2, since, request, &mut timer).await?
        }
        Destination::Outside(server, host) => {
            Box::pin(upstream::send_outside(&exchange.busy, (server, host), request, &mut timer)).await?
        }
        Destination::Api(address) => {
            Box::pin(upstream::send_to_api(&exchange.busy, *address, request, &mut timer)).await?
        }
    };
    let invalid = |detail: &str| {
        let instance = lease.as_ref().map(|lease| lease.run.instance.clone());
        Failed { instance, ..Failed::new(FailureCause::BadResponse, detail) }
    };
    if framing::check(response.headers(), || false).is_err() {
        return Err(invalid("the response has a Transfer-Encoding other than chunked").into());
    }
    exchange.count_outcome(response.status().is_server_error().then_some(Symptom::ServerError));
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        headers::remove_hop_by_hop(response.headers_mut());
        timer.set_witness(pings);
        timer.restart();
        let is_grpc = forward.is_grpc;
        let relayed =
            |body| Relayed { body, timer, connection: Some(connection), _lease: lease, is_complete: false, is_grpc };
        return Ok(response.map(|body| Rest::Body(Source::Instance(relayed(body)))));
    }
    let protocol = response.headers().get(UPGRADE).cloned().filter(|_| forward.upgrade.is_some());
    let protocol = protocol.ok_or_else(|| invalid("the response switches protocols without being asked to"))?;
    let upgraded = hyper::upgrade::on(&mut response).await.map_err(|error| invalid(&error.to_string()))?;
    headers::remove_hop_by_hop(response.headers_mut());
    headers::set_upgrade(response.headers_mut(), protocol);
    Ok(response.map(|_| Rest::Upgrade(Stream::new(TokioIo::new(upgraded)), forward.idle_max, lease)))
}

/// Leaves the body with the client until the instance asks for it.
fn await_continue(request: &mut Request<RequestBody>) {
    let asked = Arc::new(Notify::new());
    let for_gate = asked.clone();
    hyper::ext::on_informational(request, move |_| asked.notify_one());
    request
        .body_mut()
        .wait_for(Box::pin(async move { _ = tokio::time::timeout(CONTINUE_WITHIN, for_gate.notified()).await }));
}

/// Records a fault, and returns its page.
fn explain(exchange: &mut Exchange, fault: Fault) -> Response<Bytes> {
    let refusal = match fault {
        Fault::Client(refusal) => refusal,
        Fault::Service(failed) => {
            let cause = failed.cause;
            exchange.count_failure(failed);
            Refusal::Failed(cause)
        }
    };
    let (status, word, sentence) = refusal.describe();
    exchange.error = Some(word);
    let response = page(status, "text/plain; charset=utf-8", format!("{status}: {sentence}\n"));
    match refusal {
        Refusal::Method(allowed) => with_header(response, ALLOW, allowed),
        Refusal::Unauthorized => {
            with_header(response, WWW_AUTHENTICATE, r#"Basic realm="restricted", charset="UTF-8""#.into())
        }
        _ => response,
    }
}

fn page(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn redirect(status: StatusCode, location: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    with_header(response, LOCATION, location)
}

fn with_header(mut response: Response<Bytes>, name: HeaderName, value: String) -> Response<Bytes> {
    response.headers_mut().extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
    response
}

/// Over HTTP/2, hyper would send the body in response to HEAD.
fn own(mut response: Response<Bytes>, is_head: bool) -> Response<Rest> {
    let len = response.body().len();
    response.headers_mut().insert(CONTENT_LENGTH, len.into());
    response.map(|body| Rest::Body(Source::Proxy(if is_head { Bytes::new() } else { body })))
}
