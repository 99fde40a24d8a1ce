//! Sends a message as a mail. Shell.

use std::net::IpAddr;

use lettre::address::Envelope;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_crdt::notification::{DeliveryError, Message};
use narun_sys::dial;

use crate::address::{Address, PLAIN_SMTP, credentials, greeting, mailbox};
use crate::{failure, text};

/// The space for the notices, in bytes. It holds the largest message.
const TEXT_LEN_MAX: usize = 128 << 10;

pub(crate) async fn send(address: &Address, message: &Message) -> Result<(), DeliveryError> {
    let (url, mail) = (address.url(), mail(address, message).map_err(failure)?);
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let (tls, port) = match url.scheme() {
        PLAIN_SMTP => (Tls::None, 25),
        "smtps" => (Tls::Wrapper(tls_of(host.clone(), address.roots.clone()).await?), 465),
        _ => (Tls::Required(tls_of(host.clone(), address.roots.clone()).await?), 587),
    };
    let port = url.port().unwrap_or(port);
    let address = responding(&host, port).await.map_err(|error| failure(format!("cannot connect: {error}")))?;
    let mut server = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(address.to_string()).port(port).tls(tls);
    if let Some((user, password)) = credentials(&url) {
        server = server.credentials(Credentials::new(user, password));
    }
    let from = mail.envelope().from().cloned();
    let name = greeting(&url).map(str::to_owned).or_else(own_name);
    let name = name.or_else(|| Some(from.as_ref()?.domain().to_owned())).map(ClientId::Domain).unwrap_or_default();
    let (server, text) = (server.hello_name(name).build::<Tokio1Executor>(), mail.formatted());
    // The library gives up at the first refused recipient, so a refused group is halved.
    let (mut groups, mut refused, mut is_partial) = (vec![mail.envelope().to()], Vec::new(), false);
    while let Some(group) = groups.pop() {
        match server.send_raw(&Envelope::new(from.clone(), group.to_vec()).map_err(failure)?, &text).await {
            Ok(_) => is_partial = true,
            Err(error) if group.len() > 1 && may_be_about_a_recipient(&error) => {
                let (first, second) = group.split_at(group.len() / 2);
                groups.extend([second, first]);
            }
            Err(error) => refused.push((group, explained(&error))),
        }
    }
    let Some((_, why)) = refused.first() else { return Ok(()) };
    if !is_partial {
        return Err(failure(why));
    }
    let names: Vec<String> = refused.iter().flat_map(|(group, _)| *group).map(|to| format!("`{to}`")).collect();
    Err(DeliveryError {
        is_partial,
        ..failure(format!("only the other recipients get mail, not {}: {why}", names.join(", ")))
    })
}

/// An address of the server that accepts connections. The library would wait for the first one until the time is up.
async fn responding(host: &str, port: u16) -> std::io::Result<IpAddr> {
    match dial::resolve(host, port).await? {
        addresses if addresses.len() == 1 => Ok(addresses[0].ip()),
        addresses => Ok(dial::connect_any(addresses).await?.peer_addr()?.ip()),
    }
}

/// The host's name, if it is a full one, as the greeting requires (RFC 5321, section 4.1.4).
fn own_name() -> Option<String> {
    let name = nix::unistd::gethostname().ok()?.into_string().ok();
    name.filter(|name| name.contains('.') && !name.ends_with(".localdomain"))
}

/// Servers refuse a recipient with almost any code. A closing server or a refused login is not worth another attempt.
fn may_be_about_a_recipient(error: &Error) -> bool {
    error.status().is_some_and(|code| !matches!(u16::from(code), 421 | 454 | 534 | 535 | 538))
}

/// The server's text may repeat the login.
fn explained(error: &Error) -> String {
    match error.status() {
        Some(code) => format!("the mail server responded with the code {code}"),
        None if error.is_client() && error.to_string().contains("STARTTLS") => {
            "the mail server does not offer STARTTLS; `smtp+plain://` sends without encryption".to_owned()
        }
        None => error.to_string(),
    }
}

async fn tls_of(host: String, roots: Option<String>) -> Result<TlsParameters, DeliveryError> {
    // Reads the host's certificates from disk.
    let built = tokio::task::spawn_blocking(move || {
        let builder = TlsParameters::builder(host);
        match roots {
            Some(roots) => builder.add_root_certificate(Certificate::from_pem(roots.as_bytes())?).build_rustls(),
            None => builder.build_rustls(),
        }
    });
    built.await.map_err(failure)?.map_err(failure)
}

pub(crate) fn mail(address: &Address, message: &Message) -> Result<lettre::Message, ShellError> {
    let from = mailbox(address.from.as_deref().unwrap_or_default())?;
    let mut mail = lettre::Message::builder()
        .message_id(Some(format!("<{}@{}>", message.id, from.email.domain())))
        .from(from)
        .subject(text::title(message))
        // Prevents automatic replies (RFC 3834).
        .raw_header(HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".to_owned()))
        .header(ContentType::TEXT_PLAIN);
    for to in &address.to {
        mail = mail.to(mailbox(to)?);
    }
    let body =
        format!("{}\n\nSent by the node {}.\n", text::body(message, TEXT_LEN_MAX, str::to_owned), message.sender);
    mail.body(body).map_err(|error| permanent!("cannot build the mail: {error}"))
}
