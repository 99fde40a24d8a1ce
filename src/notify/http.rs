//! Sends a message as a webhook, to a chat or to ntfy, or sends a heartbeat. Shell, with pure requests.

use std::time::SystemTime;

use data_encoding::BASE64;
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use ring::hmac;
use serde_json::{Value, json};

use narun_client::web::{Web, retry_after};
use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_crdt::notification::{DeliveryError, Format, Message, Notice, State};
use narun_sys::blocking;
use narun_sys::clock;

use crate::address::{Address, credentials};
use crate::{failure, text};

/// How much of a response is read, in bytes. Some monitors respond with a web page.
const RESPONSE_LEN_MAX: usize = 1 << 20;

/// The space for the notices, in bytes. Discord takes 2,000 characters with the title, Slack shows 4,000, and ntfy
/// takes 4,096 bytes.
const DISCORD_LEN_MAX: usize = 1_750;
const TEXT_LEN_MAX: usize = 3_700;

/// Discord's flag against previews of links.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

pub(crate) async fn send(format: Format, address: &Address, message: &Message) -> Result<(), DeliveryError> {
    let now = clock::since_epoch().as_secs();
    let request = request(format, address, message, now).map_err(failure)?;
    let roots = address.roots.as_ref().map(|roots| narun_acme::pem::certificates(roots.as_bytes()));
    let roots = roots.transpose().map_err(failure)?.unwrap_or_default();
    // Reads the host's certificates from disk.
    let web = blocking(|| Web::trusting(roots)).await.map_err(failure)?;
    let response = web.request(request, RESPONSE_LEN_MAX).await.map_err(failure)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let retry_after = retry_after(response.headers(), SystemTime::now());
    let note = if status.is_redirection() { "; narun follows no redirects" } else { "" };
    Err(DeliveryError { message: format!("HTTP status {status}{note}"), retry_after, is_partial: false })
}

/// Builds the request. `now` is the Unix time.
pub(crate) fn request(
    format: Format,
    address: &Address,
    message: &Message,
    now: u64,
) -> Result<Request<Vec<u8>>, ShellError> {
    let mut url = address.url();
    let login = credentials(&url).map(|(user, password)| BASE64.encode(format!("{user}:{password}").as_bytes()));
    // These fail only for URLs without a host.
    let _ = (url.set_username(""), url.set_password(None));
    let mut request =
        if format == Format::Heartbeat { Request::get(url.as_str()) } else { Request::post(url.as_str()) };
    if let Some(login) = login {
        request = request.header(AUTHORIZATION, format!("Basic {login}"));
    }
    let title = text::title(message);
    let json = |request: hyper::http::request::Builder, body: String| {
        request.header(CONTENT_TYPE, "application/json").body(body.into_bytes())
    };
    let built = match format {
        Format::Webhook => {
            let (id, body) = (&message.id, payload(message).to_string());
            let key = hmac::Key::new(hmac::HMAC_SHA256, address.key.expose());
            let signature = BASE64.encode(hmac::sign(&key, format!("{id}.{now}.{body}").as_bytes()).as_ref());
            let request = request.header("webhook-id", id).header("webhook-timestamp", now);
            json(request.header("webhook-signature", format!("v1,{signature}")), body)
        }
        Format::Slack => {
            let text = format!("{}\n{}", text::for_slack(&title), text::body(message, TEXT_LEN_MAX, text::for_slack));
            json(request, json!({ "text": text, "unfurl_links": false }).to_string())
        }
        Format::Discord => {
            let text = format!("{}\n{}", text::for_chat(&title), text::body(message, DISCORD_LEN_MAX, text::for_chat));
            let body = json!({ "content": text, "allowed_mentions": { "parse": [] }, "flags": SUPPRESS_EMBEDS });
            json(request, body.to_string())
        }
        Format::Ntfy => {
            let has_problem = message.notices.iter().any(|notice| notice.state == State::Started);
            // ntfy reads RFC 2047 in headers.
            let title =
                if title.is_ascii() { title } else { format!("=?UTF-8?B?{}?=", BASE64.encode(title.as_bytes())) };
            let request =
                request.header("title", title).header("priority", if has_problem { "high" } else { "default" });
            let body = text::body(message, TEXT_LEN_MAX, str::to_owned);
            request.header(CONTENT_TYPE, "text/plain; charset=utf-8").body(body.into_bytes())
        }
        Format::Heartbeat | Format::Smtp => request.body(Vec::new()),
    };
    built.map_err(|error| permanent!("cannot build the request: {error}"))
}

fn payload(message: &Message) -> Value {
    let notice = |Notice { incident, state, about, message, hint, at }: &Notice| {
        json!({
            "incident": format!("{incident:016x}"),
            "state": state.word(),
            "kind": about.kind.word(),
            "code": about.code,
            "name": about.name(),
            "message": message,
            "hint": hint,
            "timestamp": at.to_string(),
        })
    };
    json!({
        "type": "narun.notification",
        "timestamp": message.notices.iter().map(|notice| notice.at).max().unwrap_or_default().to_string(),
        "data": {
            "id": message.id,
            "cluster": message.title,
            "sender": message.sender,
            "title": text::title(message),
            "notices": message.notices.iter().map(notice).collect::<Vec<_>>(),
            "omitted": message.omitted,
        },
    })
}
