//! The settings of the export by OTLP. Pure.

use std::net::Ipv6Addr;

use narun_core::refusal::Refusal;

use super::{Setting, Values};

/// A kind of data that OTLP carries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Signal {
    Logs,
    Metrics,
    Traces,
}

impl Signal {
    pub const ALL: [Self; 3] = [Self::Logs, Self::Metrics, Self::Traces];

    /// The word in settings and in URLs.
    pub fn word(self) -> &'static str {
        match self {
            Self::Logs => "logs",
            Self::Metrics => "metrics",
            Self::Traces => "traces",
        }
    }

    /// What identifies the host problem of a node that cannot export this signal.
    pub fn export_problem(self) -> String {
        format!("cannot export {} by OTLP", self.word())
    }

    fn named(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|signal| signal.word().eq_ignore_ascii_case(word.trim()))
    }
}

pub fn exports(values: &Values, signal: Signal) -> bool {
    let mut signals = values.text(Setting::OtlpSignals).unwrap_or_default().split(',');
    values.text(Setting::OtlpEndpoint).is_some() && signals.any(|word| Signal::named(word) == Some(signal))
}

pub(super) fn signals(text: &str) -> Result<(), Refusal> {
    match text.split(',').find(|word| Signal::named(word).is_none()) {
        Some(word) => {
            Err(Refusal::invalid(format!("unknown signal `{}`: expected `logs`, `metrics` or `traces`", word.trim())))
        }
        None => Ok(()),
    }
}

pub(super) fn headers(text: &str) -> Result<(), Refusal> {
    parse_headers(text).map(drop)
}

/// Parses the syntax of `OTEL_EXPORTER_OTLP_HEADERS`, in which values may be percent-encoded. `Name: value` is accepted
/// too. The errors do not repeat the text, which is secret.
pub fn parse_headers(text: &str) -> Result<Vec<(String, String)>, Refusal> {
    const OWN: [&str; 5] = ["host", "content-type", "content-encoding", "content-length", "transfer-encoding"];
    let header = |(index, pair): (usize, &str)| {
        let invalid = || {
            Refusal::invalid(format!("header {} is invalid: expected `Name=value`, with `%2C` for a comma", index + 1))
        };
        let (name, value) = pair.split_once(['=', ':']).ok_or_else(invalid)?;
        let (name, value) = (name.trim().to_ascii_lowercase(), narun_spec::unescaped(value.trim()));
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        if !is_name || value.is_empty() || !value.chars().all(|c| c == ' ' || c.is_ascii_graphic()) {
            return Err(invalid());
        }
        match OWN.into_iter().find(|own| *own == name) {
            Some(own) => Err(Refusal::invalid(format!("narun sets the header `{own}` itself"))),
            None => Ok((name, value)),
        }
    };
    text.split(',').filter(|pair| !pair.trim().is_empty()).enumerate().map(header).collect()
}

/// The errors do not repeat the URL, which may contain a password.
pub(super) fn endpoint(url: &str) -> Result<(), Refusal> {
    let invalid = || Refusal::invalid("expected a URL such as `http://collector:4318`");
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).ok_or_else(invalid)?;
    if rest.contains(['@', '?', '#']) {
        return Err(Refusal::invalid(
            "the URL must not have a user, a password or a query; put credentials in `otlp.headers`",
        ));
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, "80"));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    let is_port = port.bytes().all(|digit| digit.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0);
    if !is_host || !is_port || !path.chars().all(|c| c.is_ascii_alphanumeric() || "/-._~%:+=".contains(c)) {
        return Err(invalid());
    }
    let has_suffix = |signal: &Signal| path.trim_end_matches('/').ends_with(&format!("v1/{}", signal.word()));
    match Signal::ALL.into_iter().find(has_suffix) {
        Some(signal) => Err(Refusal::invalid(format!("omit `/v1/{}` from the URL; narun appends it", signal.word()))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_base_url_without_credentials() {
        for url in ["http://collector:4318", "https://a.example/otlp/", "http://[::1]:4318", "http://[::1]"] {
            assert_eq!(endpoint(url), Ok(()), "{url}");
        }
        let wrong = ["collector:4318", "grpc://a", "http://", "http://a:0", "http://a:x", "http://::1", "http://a/b c"];
        for url in wrong.into_iter().chain(["http://a/v1/logs", "https://me:hunter2@a", "https://a/?key=hunter2"]) {
            assert!(endpoint(url).is_err_and(|error| !error.to_string().contains("hunter2")), "{url}");
        }
    }

    #[test]
    fn headers_are_read_as_vendors_document_them() {
        let parsed = parse_headers("Authorization=Basic%20YTpi==, X-Scope-OrgID: 100%,").unwrap();
        let expected = [("authorization", "Basic YTpi=="), ("x-scope-orgid", "100%")];
        assert_eq!(parsed, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for wrong in ["hunter2", "Bearer hunter2=", "key=hunter2%0D%0Ax", "key=", "Host=hunter2"] {
            assert!(headers(wrong).is_err_and(|error| !error.to_string().contains("hunter2")), "{wrong}");
        }
    }

    #[test]
    fn signals_are_a_list_as_users_type_it() {
        assert_eq!(signals("Logs, traces"), Ok(()));
        assert!(signals("logs,profiles").is_err() && signals("logs,").is_err());
    }
}
