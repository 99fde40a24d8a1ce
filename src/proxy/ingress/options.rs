//! Applies the options of a route to one request and to its response. Wiring.

use std::future::poll_fn;

use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{
    AUTHORIZATION, CONTENT_LENGTH, EXPECT, HOST, HeaderMap, HeaderValue, LOCATION, SET_COOKIE, TRANSFER_ENCODING,
};
use hyper::http::{request, response};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use narun_core::ids::ServiceName;
use narun_core::route_options::StaticFiles;
use narun_core::traffic::FailureCause;
use ring::rand::{SystemRandom, generate};

use super::body::{ResponseBody, Source};
use super::exchange::Exchange;
use super::upload::{IdleTimer, RequestBody};
use super::upstream::Fault;
use crate::dial::Failed;
use crate::options::compression::Encoder;
use crate::options::stored::Stored;
use crate::rules::encoding::{self, Encoding};
use crate::rules::files::{self, Found};
use crate::rules::forwarded::Origin;
use crate::rules::options::{self, Affinity, Options, REQUEST_ID, USER};
use crate::rules::redirect::with_query;
use crate::rules::refusal::Refusal;

/// What the options of a route need to know of a request.
pub(super) struct Applied {
    options: Arc<Options>,
    pub(super) id: Option<HeaderValue>,
    pub(super) user: Option<String>,
    encoding: Option<Encoding>,
    has_weak_tag: bool,

    /// The service of a sticky route, and the run that the client has used before.
    sticky: Option<(ServiceName, Option<Affinity>)>,
    is_secure: bool,
}

impl Applied {
    pub(super) fn new(
        options: Arc<Options>,
        service: Option<&ServiceName>,
        head: &request::Parts,
        origin: &Origin,
    ) -> Self {
        let declared = &options.declared;
        let inherited = || head.headers.get(REQUEST_ID).filter(|_| origin.is_trusted).cloned();
        let random =
            || format!("{:032x}", u128::from_be_bytes(generate(&SystemRandom::new()).ok()?.expose())).parse().ok();
        let sticky = service.filter(|_| declared.is_sticky);
        Self {
            id: declared.has_request_id.then(|| inherited().or_else(random)).flatten(),
            user: None,
            encoding: encoding::accepted(&head.headers).filter(|_| head.method != Method::HEAD),
            has_weak_tag: encoding::has_weak_tag(&head.headers),
            sticky: sticky.map(|service| (service.clone(), options::requested_affinity(&head.headers, service))),
            is_secure: origin.is_secure,
            options,
        }
    }

    fn set_id(&self, headers: &mut HeaderMap) {
        if let Some(id) = &self.id {
            headers.insert(REQUEST_ID, id.clone());
        }
    }

    pub(super) fn affinity(&self) -> Option<Affinity> {
        self.sticky.as_ref()?.1
    }
}

/// Checks the password if the route has any, and then edits the request's headers.
pub(super) async fn admit(exchange: &mut Exchange, head: &mut request::Parts) -> Result<(), Refusal> {
    let Exchange { busy, applied: Some(applied), .. } = exchange else { return Ok(()) };
    if let Some(secret) = &applied.options.declared.basic_auth {
        let user = busy.0.ingress.shared.passwords.check(secret, &head.headers).await?;
        // The password is not the program's, and a framework would take it for a failed login of its own.
        head.headers.remove(AUTHORIZATION);
        head.headers.remove(USER);
        head.headers.extend(HeaderValue::from_bytes(user.as_bytes()).ok().map(|user| (USER, user)));
        applied.user = Some(user);
    }
    applied.set_id(&mut head.headers);
    applied.options.request.apply(&mut head.headers);
    // HTTP/2 has the host in its target.
    if head.version == Version::HTTP_2
        && let Some(host) = head.headers.remove(HOST)
    {
        let uri = Uri::builder().scheme("http").authority(host.as_bytes());
        head.uri = uri
            .path_and_query(head.uri.path_and_query().map_or("/", |it| it.as_str()))
            .build()
            .map_err(|_| Refusal::InvalidHost)?;
    }
    Ok(())
}

/// Edits the headers of any response for the route, also those of the proxy itself.
pub(super) fn edit_response(exchange: &Exchange, head: &mut response::Parts) {
    let Some(applied) = &exchange.applied else { return };
    applied.set_id(&mut head.headers);
    // A header for caches or for a content type is meant for the program's responses, and not for an error page.
    let kept = exchange.error.map(|_| head.headers.clone());
    applied.options.response.apply(&mut head.headers);
    head.headers.extend(kept.unwrap_or_default());
    if let Some(((service, before), run)) =
        applied.sticky.as_ref().zip(exchange.run.as_ref()).filter(|_| exchange.error.is_none())
    {
        let affinity = Some(options::affinity_of(run.id)).filter(|affinity| Some(*affinity) != *before);
        let cookie = affinity.and_then(|affinity| options::affinity_cookie(service, affinity, applied.is_secure));
        cookie.into_iter().for_each(|cookie| _ = head.headers.append(SET_COOKIE, cookie));
    }
}

pub(super) fn compress(head: &mut response::Parts, body: &mut ResponseBody) {
    let Some(applied) = body.exchange.as_ref().and_then(|exchange| exchange.applied.as_ref()) else { return };
    if !applied.options.declared.compresses || !encoding::varies(head.status, &head.headers) {
        return;
    }
    encoding::mark_varying(&mut head.headers);
    if head.status == StatusCode::NOT_MODIFIED && applied.has_weak_tag {
        encoding::weaken_tag(&mut head.headers);
    }
    let wanted =
        applied.encoding.filter(|_| encoding::is_compressible(head.status, &head.headers, body.size_hint().exact()));
    if let Some((encoding, encoder)) = wanted.and_then(|encoding| Some((encoding, Encoder::new(encoding)?))) {
        encoding::mark_encoded(&mut head.headers, encoding);
        body.encoder = Some(Box::new(encoder));
    }
}

/// Receives the whole body, so that the instance gets it at once and with its length.
pub(super) async fn buffer(
    exchange: &Exchange,
    request: &mut Request<RequestBody>,
    timer: &mut IdleTimer,
) -> Result<(), Fault> {
    let mut stored = Stored::default();
    loop {
        let frame = tokio::select! {
            biased;
            frame = poll_fn(|cx| std::pin::Pin::new(request.body_mut()).poll_frame(cx)) => frame.transpose().ok(),
            () = poll_fn(|cx| timer.poll_expired(cx, &exchange.busy)) => None,
        };
        let Some(frame) = frame.ok_or_else(|| timer.client_fault().unwrap_or(Refusal::InvalidBody))? else { break };
        let data = frame.into_data().unwrap_or_default();
        let appended = exchange.client().ingress.shared.buffers.append(&mut stored, &data).await;
        appended.map_err(|error| Failed::new(FailureCause::Overloaded, format!("cannot buffer a request: {error}")))?;
    }
    let headers = request.headers_mut();
    headers.remove(TRANSFER_ENCODING);
    headers.remove(EXPECT);
    headers.insert(CONTENT_LENGTH, stored.len().into());
    request.body_mut().replace(stored);
    Ok(())
}

/// Responds with a static file. `path` is the request's resolved path, and `rest` its part after that of the route.
pub(super) async fn serve_file(
    exchange: &Exchange,
    files: &StaticFiles,
    (path, rest): (&str, &str),
    head: &request::Parts,
) -> Result<Response<Source>, Fault> {
    let bundles = exchange.client().ingress.shared.bundles.usable(files).await;
    if bundles.is_empty() {
        return Err(
            Failed::new(FailureCause::NoInstance, "the service is stopped, or its static files are missing").into()
        );
    }
    exchange.count_outcome(None);
    let indexes: Vec<_> = bundles.iter().flat_map(|bundle| &bundle.index).collect();
    match files::find(&indexes, rest, files.fallback.as_deref(), &head.headers).ok_or(Refusal::NoFile)? {
        Found::File(at, name, file) => Ok(files::respond(&name, file, &head.headers).map(|range| match head.method {
            Method::HEAD => Source::Proxy(Bytes::new()),
            _ => Source::File(Box::new(Stored::of_file(bundles[at].file.clone(), range))),
        })),
        Found::Directory => {
            // A target that starts with two slashes would name another host.
            let location = with_query(format!("/{}/", path.trim_start_matches(['/', '\\'])), head.uri.query());
            let response = Response::builder().status(StatusCode::PERMANENT_REDIRECT).header(LOCATION, location);
            Ok(response.body(Source::Proxy(Bytes::new())).map_err(|_| Refusal::InvalidTarget)?)
        }
    }
}
