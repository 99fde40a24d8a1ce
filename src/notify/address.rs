//! The secret part of a target: its URL, credentials and recipients. Pure.

use data_encoding::BASE64;
use lettre::message::Mailbox;
use url::Url;

use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_crdt::notification::Format;

/// The maximum length of a URL, in bytes. Those of chat services have less than 200.
const URL_LEN_MAX: usize = 2_048;

/// The maximum length of the root certificates, in bytes: about twenty of them.
const ROOTS_LEN_MAX: usize = 32 << 10;

/// The maximum number of recipients. More belong in a mailing list.
const RECIPIENTS_MAX: usize = 20;

/// The lengths of signing keys that Standard Webhooks allows, in bytes.
const KEY_LEN: std::ops::RangeInclusive<usize> = 24..=64;

const SECRET_PREFIX: &str = "whsec_";

/// The scheme of SMTP without TLS.
pub(crate) const PLAIN_SMTP: &str = "smtp+plain";

/// What an admin gives for a target.
#[derive(Default)]
pub struct Given<'a> {
    pub url: &'a str,
    /// Without one, the URL decides.
    pub format: Option<Format>,
    pub signing_secret: Option<&'a str>,
    pub from: Option<&'a str>,
    pub to: &'a [String],
    /// Further CAs to trust, in PEM format.
    pub roots: Option<&'a str>,
}

/// A valid address. It has no `Debug`.
#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Address {
    #[n(0)]
    url: SecretValue,
    /// The key that signs a webhook.
    #[n(1)]
    pub(crate) key: SecretValue,
    #[n(2)]
    pub(crate) from: Option<String>,
    #[n(3)]
    pub(crate) to: Vec<String>,
    #[n(4)]
    pub(crate) roots: Option<String>,
}

/// The form in which receivers take a signing key.
pub fn signing_secret(key: &[u8]) -> String {
    format!("{SECRET_PREFIX}{}", BASE64.encode(key))
}

impl Address {
    /// Validates a target. A webhook without a signing secret gets `new_key`. No error quotes the URL or the secret.
    pub fn parse(given: &Given<'_>, new_key: [u8; 32]) -> Result<(Self, Format), Refusal> {
        let url = parse_url(given.url.trim())?;
        let is_mail = url.scheme().starts_with("smtp");
        let format = given.format.unwrap_or_else(|| if is_mail { Format::Smtp } else { format_of(&url) });
        if is_mail != (format == Format::Smtp) {
            return Err(Refusal::invalid(format!(
                "the format `{}` cannot be sent to a URL with `{}:`",
                format.word(),
                url.scheme()
            )));
        }
        if url.scheme() == PLAIN_SMTP && credentials(&url).is_some() {
            return Err(Refusal::invalid(format!(
                "`{PLAIN_SMTP}:` would send the password unencrypted; use `smtp:` or `smtps:`"
            )));
        }
        if format == Format::Ntfy && url.path().trim_matches('/').is_empty() {
            return Err(Refusal::invalid("the URL names no topic: expected `https://HOST/TOPIC`"));
        }
        let key = match (format, given.signing_secret) {
            (Format::Webhook, Some(secret)) => key_of(secret)?,
            (Format::Webhook, None) => new_key.to_vec(),
            (_, Some(_)) => return Err(Refusal::invalid(format!("the format `{}` is not signed", format.word()))),
            (_, None) => Vec::new(),
        };
        check_mailboxes(given, is_mail)?;
        let roots = given.roots.map(|roots| narun_acme::pem::only_certificates(roots.as_bytes())).transpose();
        let roots = roots.map_err(|error| Refusal::invalid(format!("invalid root certificate: {error}")))?;
        if roots.as_ref().is_some_and(|roots| roots.len() > ROOTS_LEN_MAX) {
            return Err(Refusal::invalid(format!("the root certificates are longer than {ROOTS_LEN_MAX} bytes")));
        }
        let (url, key) = (SecretValue::new(String::from(url).into_bytes()), SecretValue::new(key));
        let to = given.to.iter().map(|to| to.trim().to_owned()).collect();
        Ok((Self { url, key, from: given.from.map(|from| from.trim().to_owned()), to, roots }, format))
    }

    /// The scheme, host and port, which are not secret.
    pub fn origin(&self) -> String {
        let url = self.url();
        let port = url.port().map_or_else(String::new, |port| format!(":{port}"));
        format!("{}://{}{port}", url.scheme(), url.host_str().unwrap_or_default())
    }

    pub fn encode(&self) -> SecretValue {
        SecretValue::new(minicbor::to_vec(self).expect("encoding into memory cannot fail"))
    }

    pub(crate) fn decode(value: &SecretValue) -> Option<Self> {
        minicbor::decode::<Self>(value.expose()).ok().filter(|address| address.parsed_url().is_some())
    }

    pub(crate) fn url(&self) -> Url {
        self.parsed_url().expect("both constructors check the URL")
    }

    fn parsed_url(&self) -> Option<Url> {
        std::str::from_utf8(self.url.expose()).ok()?.parse().ok()
    }
}

/// The name in `?ehlo=NAME`, if that is the whole query.
pub(crate) fn greeting(url: &Url) -> Option<&str> {
    let is_name = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'));
    url.query()?.strip_prefix("ehlo=").filter(|name| !name.is_empty()).filter(is_name)
}

fn parse_url(text: &str) -> Result<Url, Refusal> {
    let expected = format!("expected `https://`, `http://`, `smtp://`, `smtps://` or `{PLAIN_SMTP}://` and a host");
    if text.len() > URL_LEN_MAX || text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(Refusal::invalid(format!("invalid URL: expected one word of at most {URL_LEN_MAX} bytes")));
    }
    let url: Url = text.parse().map_err(|error| Refusal::invalid(format!("invalid URL ({error}): {expected}")))?;
    let is_known = ["https", "http", "smtp", "smtps", PLAIN_SMTP].contains(&url.scheme());
    if !is_known || url.host_str().is_none_or(str::is_empty) {
        return Err(Refusal::invalid(format!("invalid URL: {expected}")));
    }
    // A script has probably expanded an empty variable, and does not mean the default port.
    if text.split('/').nth(2).is_some_and(|authority| authority.ends_with(':')) {
        return Err(Refusal::invalid("invalid URL: expected a port after `:`"));
    }
    // These would cut a password short, and show its start as the host.
    let has_rest = !url.path().trim_matches('/').is_empty() || (url.query().is_some() && greeting(&url).is_none());
    if url.fragment().is_some() || (url.scheme().starts_with("smtp") && has_rest) {
        return Err(Refusal::invalid(
            "invalid URL: unexpected `#`, `/` or `?`; in a password, write them as %23, %2F and %3F",
        ));
    }
    Ok(url)
}

fn format_of(url: &Url) -> Format {
    match url.host_str().unwrap_or_default() {
        "hooks.slack.com" => Format::Slack,
        host if ["discord.com", "discordapp.com"].iter().any(|it| host == *it || host.ends_with(&format!(".{it}"))) => {
            Format::Discord
        }
        "ntfy.sh" => Format::Ntfy,
        _ => Format::Webhook,
    }
}

fn key_of(secret: &str) -> Result<Vec<u8>, Refusal> {
    let secret = secret.trim();
    let key = BASE64.decode(secret.strip_prefix(SECRET_PREFIX).unwrap_or(secret).as_bytes()).ok();
    key.filter(|key| KEY_LEN.contains(&key.len())).ok_or_else(|| {
        Refusal::invalid(format!("invalid signing secret: expected `{SECRET_PREFIX}` and 24 to 64 bytes in base64"))
    })
}

fn check_mailboxes(given: &Given<'_>, is_mail: bool) -> Result<(), Refusal> {
    match (is_mail, given.from, given.to.len()) {
        (false, None, 0) => Ok(()),
        (false, ..) => Err(Refusal::invalid("only a mail has a sender and recipients")),
        (true, Some(from), 1..=RECIPIENTS_MAX) => {
            let mut all = given.to.iter().map(String::as_str).chain([from]);
            all.try_for_each(|text| mailbox(text).map(drop))
        }
        (true, ..) => Err(Refusal::invalid(format!(
            "a mail needs a sender (`--from`) and 1 to {RECIPIENTS_MAX} recipients (`--to`)"
        ))),
    }
}

pub(crate) fn mailbox(text: &str) -> Result<Mailbox, Refusal> {
    /// An address has at most 254 bytes (RFC 5321), and a name may precede it.
    const LEN_MAX: usize = 400;
    let parsed = Some(text.trim()).filter(|text| text.len() <= LEN_MAX && !text.contains(char::is_control));
    parsed.and_then(|text| text.parse().ok()).ok_or_else(|| {
        Refusal::invalid(format!(
            "invalid email address `{}`: expected one address such as `ops@example.com`",
            text.escape_debug()
        ))
    })
}

/// The user and password of a URL, if it has any.
pub(crate) fn credentials(url: &Url) -> Option<(String, String)> {
    let has_any = !url.username().is_empty() || url.password().is_some();
    has_any.then(|| (unescaped(url.username()), unescaped(url.password().unwrap_or_default())))
}

fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}
