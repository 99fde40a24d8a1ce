//! Normalizes host names, paths, methods and redirect targets as users type them. Pure.

use std::net::Ipv4Addr;

use narun_core::ids;

use crate::tree::shortened;

/// The maximum lengths of a DNS name and of one label (RFC 1035, section 2.3.4).
const NAME_LEN_MAX: usize = 253;
const LABEL_LEN_MAX: usize = 63;

/// The host of a route, in lower case and without a final dot: a name, `*.` and a name, or an IPv4 address.
pub fn host(text: &str) -> Result<String, String> {
    let shown = shortened(text);
    let host = text.trim().to_ascii_lowercase();
    if let Some((_, rest)) = host.split_once("://") {
        let name = shortened(rest.split(['/', ':', '?']).next().unwrap_or_default());
        return Err(format!("`{shown}` is a URL; expected only the host name, `{name}`"));
    }
    if let Some((name, path)) = host.split_once('/') {
        let hint = if path.is_empty() { "" } else { " and set `path`" };
        return Err(format!("`{shown}` contains a path; write `{}`{hint}", shortened(name)));
    }
    if host.matches(':').count() > 1 {
        return Err(format!("`{shown}` is an IPv6 address; expected a host name or an IPv4 address"));
    }
    if let Some((name, _)) = host.split_once(':') {
        let hint = "a route applies to every ingress port, and `port` selects the program's port";
        return Err(format!("`{shown}` contains a port; write `{}`: {hint}", shortened(name)));
    }
    if host.contains([',', ' ']) {
        return Err(format!("`{shown}` is not one host name; write a route for each host"));
    }
    let host = host.strip_suffix('.').unwrap_or(&host);
    let name = host.strip_prefix("*.").unwrap_or(host);
    if name.contains('*') {
        return Err(format!("invalid wildcard `{shown}`; `*` must be the whole first label, as in `*.example.com`"));
    }
    if !name.is_ascii() {
        return Err(format!("`{shown}` is not ASCII; write an international name in its `xn--` form"));
    }
    check_name(name).map(|()| host.to_owned())
}

/// Validates a DNS name. Underscores are allowed, because resolvers and browsers accept them.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let shown = shortened(name);
    if let Some(bad) = name.chars().find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | '.')) {
        return Err(format!("the host name `{shown}` contains {}", ids::shown(bad)));
    }
    let is_label = |label: &str| (1..=LABEL_LEN_MAX).contains(&label.len()) && label.trim_matches('-') == label;
    if name.len() > NAME_LEN_MAX || !name.split('.').all(is_label) {
        return Err(format!(
            "invalid host name `{shown}`; expected labels of 1 to {LABEL_LEN_MAX} characters that are separated by \
             dots, with `-` only inside them"
        ));
    }
    Ok(())
}

pub(super) fn is_ip(host: &str) -> bool {
    host.parse::<Ipv4Addr>().is_ok()
}

/// The path prefix of a route, without a final `/` or `/*` unless it is the root.
pub fn path(text: &str) -> Result<String, String> {
    let shown = shortened(text);
    if !text.is_empty() && !text.starts_with('/') {
        return Err(format!("`{shown}` does not begin with `/`"));
    }
    let path = text.strip_suffix("/*").unwrap_or(text).trim_end_matches('/');
    if path.contains('*') {
        return Err(format!("`{shown}` contains `*`; a path is a prefix of whole segments, not a pattern"));
    }
    // The characters of a segment in RFC 3986, section 3.3.
    if let Some(bad) = path.chars().find(|c| !c.is_ascii_alphanumeric() && !"/-._~!$&'()+,;=:@%".contains(*c)) {
        let hint = if matches!(bad, '?' | '#') { "routes match only the path" } else { "write it percent-encoded" };
        return Err(format!("`{shown}` contains {}; {hint}", ids::shown(bad)));
    }
    if path.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
        return Err(format!("`{shown}` has an empty segment, `.` or `..`"));
    }
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|it| it.is_ascii_hexdigit()));
    if !path.split('%').skip(1).all(is_escape) {
        return Err(format!("`{shown}` contains a `%` that two hexadecimal digits do not follow"));
    }
    Ok(if path.is_empty() { "/" } else { path }.to_owned())
}

/// An HTTP method, in upper case.
pub(crate) fn method(text: &str) -> Result<String, String> {
    match !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'-') {
        true => Ok(text.to_ascii_uppercase()),
        false => Err(format!("invalid HTTP method `{}`; expected one word, such as `GET`", shortened(text))),
    }
}

/// The scheme, the host with its port, and the path of a redirect's target.
fn parts(to: &str) -> (Option<&str>, &str, &str) {
    let (scheme, rest) = to.split_once("://").map_or((None, to), |(scheme, rest)| (Some(scheme), rest));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (scheme, authority, path)
}

/// The target of a redirect. The rest of the request's path and its query are appended, so it has no query itself.
pub(crate) fn redirect(text: &str) -> Result<String, String> {
    let wrong = || format!("invalid redirect `{}`; expected a host, or an `http` or `https` URL", shortened(text));
    let (scheme, authority, rest) = parts(text.trim());
    let scheme = match scheme.map(str::to_ascii_lowercase).as_deref() {
        None => "",
        Some("http") => "http://",
        Some("https") => "https://",
        Some(_) => return Err(wrong()),
    };
    let (name, port) = authority.split_at(authority.find(':').unwrap_or(authority.len()));
    let is_port = port.is_empty() || port[1..].parse::<u16>().is_ok();
    let name = host(name).ok().filter(|name| is_port && !name.starts_with('*')).ok_or_else(wrong)?;
    Ok(format!("{scheme}{name}{port}{}", path(rest)?.trim_end_matches('/')))
}

/// Whether the target of a redirect is the route itself.
pub(super) fn leads_back(host: &str, path: &str, has_tls: bool, to: &str) -> bool {
    let (scheme, authority, target) = parts(to);
    let leaves_route = scheme == Some("https") && !has_tls;
    !leaves_route && authority == host && target == path.trim_end_matches('/')
}
