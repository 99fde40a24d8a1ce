//! Sends a message as a mail. Shell.

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_crdt::notification::{DeliveryError, Message};

use crate::address::{Address, PLAIN_SMTP, credentials, mailbox};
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
    let mut server =
        AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host).port(url.port().unwrap_or(port)).tls(tls);
    if let Some((user, password)) = credentials(&url) {
        server = server.credentials(Credentials::new(user, password));
    }
    server.build::<Tokio1Executor>().send(mail).await.map(drop).map_err(|error| match error.status() {
        // The server's text may repeat the login or the recipients.
        Some(code) => failure(format!("the mail server responded with the code {code}")),
        None => failure(error),
    })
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
