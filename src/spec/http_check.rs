//! The optional parts of an HTTP health check: `host`, `headers` and `address`. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::{Map, Value, json};

use crate::check::joined;
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};

/// Maximum number of headers. A check needs one or two.
const HEADERS_MAX: usize = 16;

/// Maximum length of a header's name and value together, in bytes. Servers refuse lines from 8 KiB on.
const HEADER_LEN_MAX: usize = 4_096;

/// The headers that describe the connection and the body, which are narun's to choose.
const RESERVED: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];

/// How the request of an HTTP health check differs from the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HttpRequest {
    /// The `Host` header. `None` means `localhost` and the port.
    pub host: Option<String>,
    /// Further headers. No two names differ only in case.
    pub headers: BTreeMap<String, String>,
    /// The address to connect to, in the instance's network. `None` means its loopback addresses.
    pub address: Option<IpAddr>,
}

impl HttpRequest {
    /// Reads the keys of `health.http`. A `Host` in `headers` is the same as `host`.
    pub(crate) fn read(given: &Fields, mistakes: &mut Vec<Mistake>) -> Self {
        const PATH: &str = "health.http.headers";
        let text = |name| tree::field(given, name).and_then(Node::text).filter(|text| !text.is_empty());
        let mut request = Self {
            host: text("host").map(str::to_owned),
            headers: BTreeMap::new(),
            address: text("address").and_then(|text| address(text).ok()),
        };
        match tree::field(given, "headers") {
            None => {}
            Some(Node::Map(headers)) if headers.len() <= HEADERS_MAX => {
                for (name, value) in headers {
                    let added = request.add(name, value);
                    mistakes.extend(added.err().map(|error| Mistake::new(joined(PATH, &shortened(name)), error)));
                }
            }
            Some(Node::Map(headers)) => mistakes
                .push(Mistake::new(PATH, format!("found {} headers, expected at most {HEADERS_MAX}", headers.len()))),
            Some(other) => mistakes.push(Mistake::new(
                PATH,
                format!("found {}, expected a map, as in `headers: {{X-Forwarded-Proto: https}}`", other.described()),
            )),
        }
        request
    }

    fn add(&mut self, name: &str, value: &Node) -> Result<(), String> {
        let value = header_value(name, value)?;
        match name.to_ascii_lowercase().as_str() {
            "host" if self.host.is_some() => return Err("the host is already set; keep only `host`".to_owned()),
            "host" => self.host = Some(value.to_owned()).filter(|host| !host.is_empty()),
            _ if self.headers.keys().any(|other| other.eq_ignore_ascii_case(name)) => {
                return Err("given twice".to_owned());
            }
            _ => drop(self.headers.insert(name.to_owned(), value.to_owned())),
        }
        if name.eq_ignore_ascii_case("host") { check_host(value) } else { Ok(()) }
    }

    /// The keys that differ from their defaults.
    pub(crate) fn written(&self) -> Map<String, Value> {
        let Self { host, headers, address } = self;
        let keys = [
            ("host", host.as_ref().map(|host| json!(host))),
            ("headers", (!headers.is_empty()).then(|| json!(headers))),
            ("address", address.map(|address| json!(address.to_string()))),
        ];
        keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// All headers to send, including `Host`.
    pub fn all_headers(&self) -> Vec<(String, String)> {
        let host = self.host.iter().map(|host| ("Host".to_owned(), host.clone()));
        host.chain(self.headers.clone()).collect()
    }
}

/// Validates a header that a user sets (RFC 9110, sections 5.1 and 5.5).
pub(crate) fn header_value<'a>(name: &str, value: &'a Node) -> Result<&'a str, String> {
    let value = value.text().ok_or_else(|| format!("found {}, expected text", value.described()))?;
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c)) {
        return Err("invalid header name; expected a name such as `X-Forwarded-Proto`".to_owned());
    }
    if !value.chars().all(|c| matches!(c, ' '..='~' | '\t')) {
        return Err("the value must be one line of ASCII text".to_owned());
    }
    if name.len() + value.len() > HEADER_LEN_MAX {
        return Err(format!("the header is longer than {HEADER_LEN_MAX} bytes"));
    }
    match RESERVED.iter().any(|reserved| reserved.eq_ignore_ascii_case(name)) {
        true => Err("narun sets this header itself".to_owned()),
        false => Ok(value),
    }
}

/// Validates the value of a `Host` header. Empty means omitted.
pub(crate) fn check_host(text: &str) -> Result<(), String> {
    /// A DNS name and a port.
    const LEN_MAX: usize = 253 + 6;
    match text.len() <= LEN_MAX && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c)) {
        true => Ok(()),
        false => Err(format!("invalid host `{}`; expected a name such as `shop.example.org`", shortened(text))),
    }
}

/// Parses the address of a check. Names are not resolved, so that authorization can see where a check connects.
pub(crate) fn address(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if address.is_unspecified() => {
            Err("a program that listens on all addresses needs no `address`; omit it".to_owned())
        }
        Ok(address) => Ok(address),
        Err(_) if text == "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        Err(_) => Err(format!(
            "invalid IP address `{}`; set the port with `port`, and the `Host` header with `host`",
            shortened(text)
        )),
    }
}
