//! Validation rules for the strings in a specification. Pure.

use std::net::Ipv4Addr;

use narun_core::confinement::Capabilities;
use narun_core::ids::{
    self, FileName, GivenNameError, NodeName, RESERVED_NODE_NAMES, SecretName, ServiceName, VolumeName,
};
use narun_core::oci::Reference;
use narun_core::terminal::Size;

use crate::execution::SIGNALS;
use crate::fields::{STRING_LEN_MAX, TAG_LEN_MAX, TextRule};
use crate::schedule::{EXPRESSION_LEN_MAX, Zone};
use crate::traffic::{self, address};
use crate::tree::shortened;
use crate::{http_check, mounts, ports, sockets};

/// The value that means all capabilities.
pub(crate) const ALL_CAPABILITIES: &str = "all";

/// Maximum path length: Linux's PATH_MAX without the terminating NUL.
const PATH_LEN_MAX: usize = 4_095;

/// Maximum length of a label, user name or similar. It fits in a DNS name and in a file name.
const LABEL_LEN_MAX: usize = 253;

/// Maximum length of a description: a paragraph.
const DESCRIPTION_LEN_MAX: usize = 1_024;

const NAME_PATTERN: &str = "^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$";

const fn rule(len_max: usize, pattern: Option<&'static str>, check: fn(&str) -> Result<(), String>) -> TextRule {
    TextRule { len_max, pattern, check }
}

/// Any text.
pub(crate) const TEXT: TextRule = rule(STRING_LEN_MAX, None, |_| Ok(()));
/// What a program is for.
pub(crate) const DESCRIPTION: TextRule = rule(DESCRIPTION_LEN_MAX, None, |_| Ok(()));
/// The `Host` header of a health check. Empty means omitted.
pub(crate) const HOST: TextRule = rule(STRING_LEN_MAX, None, http_check::check_host);
/// The IP address of a health check. Empty means omitted.
pub(crate) const PROBED: TextRule =
    rule(LABEL_LEN_MAX, None, |text| if text.is_empty() { Ok(()) } else { http_check::address(text).map(drop) });
/// The name of a service. `ids` checks both its length and its characters.
pub(crate) const SERVICE: TextRule =
    rule(STRING_LEN_MAX, Some(NAME_PATTERN), |text| ServiceName::new(text).map(drop).map_err(|e| e.to_string()));
/// The name of a node, or a keyword for a set of nodes.
pub(crate) const NODE: TextRule = rule(STRING_LEN_MAX, Some(NAME_PATTERN), node);
/// The size of a terminal, or empty.
pub(crate) const TERMINAL: TextRule = rule(LABEL_LEN_MAX, Some("^([0-9]+[xX][0-9]+)?$"), terminal);
/// The name of a volume.
pub(crate) const VOLUME: TextRule =
    rule(STRING_LEN_MAX, Some(NAME_PATTERN), |text| VolumeName::new(text).map(drop).map_err(|e| e.to_string()));
/// The former name of a volume.
pub(crate) const FORMER_VOLUME: TextRule = rule(
    STRING_LEN_MAX,
    Some("^([a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?/)?[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$"),
    |text| text.parse::<crate::FormerName>().map(drop),
);
/// The name of a port.
pub(crate) const PORT: TextRule = rule(LABEL_LEN_MAX, Some("^[a-z0-9]([a-z0-9-]*[a-z0-9])?$"), ports::check_name);
/// A version label.
pub(crate) const TAG: TextRule = rule(TAG_LEN_MAX, Some("^[A-Za-z0-9._+-]+$"), tag);
/// The name of an environment variable.
pub(crate) const VARIABLE: TextRule = rule(STRING_LEN_MAX, Some("^[^\\s=]+$"), variable);
/// A label key or value.
pub(crate) const LABEL: TextRule = rule(LABEL_LEN_MAX, Some("^[A-Za-z0-9._/-]*$"), label);
/// A system user or group.
pub(crate) const USER: TextRule = rule(LABEL_LEN_MAX, Some("^[^\\s:/]*$"), user);
/// A Linux capability, or `all`.
pub(crate) const CAPABILITY: TextRule = rule(LABEL_LEN_MAX, Some("^(CAP_)?[A-Z_]+$|^all$"), capability);
/// A cgroup path from the root of the hierarchy. Empty means omitted.
pub(crate) const GROUP: TextRule = rule(PATH_LEN_MAX, None, group);
/// Any path.
pub(crate) const PATH: TextRule = rule(PATH_LEN_MAX, Some("^.+$"), not_empty);
/// An absolute path.
pub(crate) const ABSOLUTE: TextRule = rule(PATH_LEN_MAX, Some("^(/.*)?$"), absolute);
/// Where a file is placed: a path under the working directory, or an absolute one.
pub(crate) const TARGET: TextRule = rule(PATH_LEN_MAX, Some("^.+$"), target);
/// Permissions in octal. Empty means omitted.
pub(crate) const PERMISSIONS: TextRule = rule(LABEL_LEN_MAX, Some("^((0o)?0?[0-7]{3})?$"), permissions);
/// The name of a shared file. Empty means omitted.
pub(crate) const FILE: TextRule = rule(STRING_LEN_MAX, Some("^[^/]*$"), |text| given_name(text, FileName::new));
/// The name of a secret. Empty means omitted.
pub(crate) const SECRET: TextRule = rule(STRING_LEN_MAX, Some("^[^/]*$"), |text| given_name(text, SecretName::new));
/// Landlock access: any combination of `rwxc`.
pub(crate) const LANDLOCK_MODES: TextRule = rule(4, Some("^[rwxc]+$"), landlock_modes);
/// An operating system and a CPU architecture.
pub(crate) const PLATFORM: TextRule = rule(LABEL_LEN_MAX, Some("^([a-z0-9]+/[a-z0-9]+)?$"), platform);
/// An operating system or a CPU architecture.
pub(crate) const PLATFORM_WORD: TextRule = rule(LABEL_LEN_MAX, Some("^[a-z0-9]*$"), platform_word);
/// An IPv4 address.
pub(crate) const IP4: TextRule = rule(LABEL_LEN_MAX, None, ip4);
/// `HOST:PORT` to listen on.
pub(crate) const LISTEN: TextRule =
    rule(LABEL_LEN_MAX, Some("^(.*:)?[0-9]+$"), |text| sockets::address(text).map(drop));
/// The name of a signal.
pub(crate) const SIGNAL: TextRule = rule(LABEL_LEN_MAX, None, signal);
/// What happens to running instances on a change.
pub(crate) const ON_CHANGE: TextRule =
    rule(LABEL_LEN_MAX, Some("^(ignore|restart|reload|signal:(SIG)?[A-Z0-9]+)?$"), |text| {
        mounts::OnChange::parse(text).map(drop)
    });
/// The host of a route.
pub(crate) const ROUTE_HOST: TextRule = rule(PATH_LEN_MAX, None, |text| address::host(text).map(drop));
/// The path prefix of a route.
pub(crate) const ROUTE_PATH: TextRule = rule(PATH_LEN_MAX, Some("^(/.*)?$"), |text| address::path(text).map(drop));
/// An HTTP method.
pub(crate) const METHOD: TextRule = rule(LABEL_LEN_MAX, Some("^[A-Za-z-]+$"), |text| address::method(text).map(drop));
/// The name or the number of a port.
pub(crate) const PORT_OR_NUMBER: TextRule = rule(LABEL_LEN_MAX, None, |text| traffic::port(text).map(drop));
/// The target of a redirect. Empty means omitted.
pub(crate) const REDIRECT: TextRule = rule(PATH_LEN_MAX, None, |text| optional(text, address::redirect));
/// An IP address or a network.
pub(crate) const NETWORK: TextRule = rule(LABEL_LEN_MAX, None, |text| text.parse::<narun_core::cidr::Cidr>().map(drop));
/// A path in a release.
pub(crate) const IN_RELEASE: TextRule = rule(PATH_LEN_MAX, None, |text| traffic::options::relative(text).map(drop));
/// A server outside the cluster. Empty means omitted.
pub(crate) const UPSTREAM: TextRule = rule(PATH_LEN_MAX, None, |text| optional(text, traffic::options::server));
/// An entry of `connect`.
pub(crate) const CONNECT: TextRule = rule(PATH_LEN_MAX, None, |text| traffic::connect(text).map(drop));
/// An OCI reference. Empty means omitted.
pub(crate) const IMAGE: TextRule = rule(PATH_LEN_MAX, None, |text| optional(text, str::parse::<Reference>));
/// A DNS name.
pub(crate) const NAME: TextRule = rule(LABEL_LEN_MAX, Some("^[A-Za-z0-9._-]+$"), address::check_name);
/// The name of a host, within the limit of sethostname(2). Empty means omitted.
pub(crate) const HOSTNAME: TextRule = rule(64, Some("^[A-Za-z0-9._-]*$"), |text| optional(text, address::check_name));
/// The address on which a port is published. Empty means omitted.
pub(crate) const PUBLISHED: TextRule = rule(LABEL_LEN_MAX, None, |text| optional(text, ports::address));
/// An absolute path that must be given.
pub(crate) const ON_HOST: TextRule = rule(PATH_LEN_MAX, Some("^/"), |text| not_empty(text).and(absolute(text)));
/// A mount point in an image.
pub(crate) const IN_IMAGE: TextRule = rule(PATH_LEN_MAX, Some("^/.+$"), |text| absolute(text).and(target(text)));
/// A path below a directory.
pub(crate) const BELOW: TextRule = rule(PATH_LEN_MAX, Some("^[^/].*$"), |text| match text.starts_with('/') {
    true => Err("expected a path that does not start with `/`".to_owned()),
    false => target(text),
});
/// An IPv4 or IPv6 address.
pub(crate) const IP: TextRule =
    rule(LABEL_LEN_MAX, None, |text| not_empty(text).and(optional(text, str::parse::<std::net::IpAddr>)));
/// A domain or an option in resolv.conf(5).
pub(crate) const OF_RESOLVER: TextRule = rule(LABEL_LEN_MAX, Some("^[A-Za-z0-9.:_-]+$"), |text| word(text, ".:_-"));
/// The name of a volume that belongs to no service, by Docker's rules.
pub(crate) const EXTERNAL: TextRule = rule(LABEL_LEN_MAX, Some("^[A-Za-z0-9][A-Za-z0-9._-]*$"), |text| {
    word(text, "._-").and(word(&text[..text.ceil_char_boundary(1)], ""))
});
/// A time zone.
pub(crate) const TIMEZONE: TextRule = rule(LABEL_LEN_MAX, None, timezone);
/// A cron expression. Empty means omitted.
pub(crate) const SCHEDULE: TextRule = rule(EXPRESSION_LEN_MAX, None, schedule);

fn word(text: &str, others: &str) -> Result<(), String> {
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && !others.contains(*c)) {
        Some(found) => Err(format!("`{}` is not allowed there", found.escape_debug())),
        None => not_empty(text),
    }
}

fn optional<T, E: ToString>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<(), String> {
    if text.is_empty() { Ok(()) } else { parse(text).map(drop).map_err(|error| error.to_string()) }
}

fn not_empty(text: &str) -> Result<(), String> {
    if text.trim().is_empty() { Err("must not be empty".to_owned()) } else { Ok(()) }
}

fn only(text: &str, allowed: impl Fn(char) -> bool, made_of: &str) -> Result<(), String> {
    match text.chars().find(|c| !allowed(*c)) {
        Some(bad) => Err(format!("`{}` contains {}; allowed characters: {made_of}", shortened(text), ids::shown(bad))),
        None => Ok(()),
    }
}

fn terminal(text: &str) -> Result<(), String> {
    if text.is_empty() { Ok(()) } else { text.parse::<Size>().map(drop) }
}

fn node(text: &str) -> Result<(), String> {
    if RESERVED_NODE_NAMES.contains(&text) {
        return Ok(());
    }
    NodeName::new(text).map(drop).map_err(|e| e.to_string())
}

fn tag(text: &str) -> Result<(), String> {
    not_empty(text)?;
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '+' | '-');
    only(text, allowed, "the letters a-z and A-Z, digits, `.`, `_`, `+` and `-`")
}

/// The variables that select a node for narun's CLI. narun does not set them, so a specification may.
pub(crate) const CLIENT_VARIABLES: [&str; 2] = ["NARUN_API", "NARUN_TOKEN"];

fn variable(text: &str) -> Result<(), String> {
    not_empty(text)?;
    if text.starts_with("NARUN_") && !CLIENT_VARIABLES.contains(&text) {
        return Err(format!(
            "`{}` is reserved: narun itself sets the variables that begin with `NARUN_`",
            shortened(text)
        ));
    }
    only(text, |c| c != '=' && !c.is_whitespace(), "all except spaces and `=`")
}

fn given_name<T>(text: &str, read: fn(&str) -> Result<T, GivenNameError>) -> Result<(), String> {
    if text.is_empty() { Ok(()) } else { read(text).map(drop).map_err(|e| e.to_string()) }
}

fn label(text: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '/' | '-');
    only(text, allowed, "the letters a-z and A-Z, digits, `.`, `_`, `/` and `-`")
}

/// Validates a label key, which is a non-empty label.
pub(crate) fn label_key(text: &str) -> Result<(), String> {
    not_empty(text)?;
    label_value(text)
}

/// Checks the value of a label.
pub(crate) fn label_value(text: &str) -> Result<(), String> {
    if text.len() > LABEL_LEN_MAX {
        return Err(format!("`{}` is {} bytes long, expected at most {LABEL_LEN_MAX}", shortened(text), text.len()));
    }
    label(text)
}

fn user(text: &str) -> Result<(), String> {
    only(text, |c| !c.is_whitespace() && c != ':' && c != '/', "all except spaces, `:` and `/`")
}

fn capability(text: &str) -> Result<(), String> {
    if text == ALL_CAPABILITIES || Capabilities::named(text).is_some() {
        return Ok(());
    }
    let known = Capabilities::NAMES.map(|name| (strsim::jaro_winkler(name, &text.to_uppercase()), name));
    let nearest = known.into_iter().max_by(|one, other| one.0.total_cmp(&other.0)).map_or("", |(_, name)| name);
    Err(format!("unknown capability `{}`; did you mean `{nearest}`? `all` keeps all capabilities", shortened(text)))
}

/// The path must not lead upwards, because narun creates and removes cgroups under it.
fn group(text: &str) -> Result<(), String> {
    if text.split('/').any(|part| part == ".." || part == ".") {
        return Err(format!("`{}` contains `.` or `..`; expected a cgroup path from the root", shortened(text)));
    }
    Ok(())
}

fn absolute(text: &str) -> Result<(), String> {
    if text.is_empty() || text.starts_with('/') {
        return Ok(());
    }
    Err(format!("`{}` does not begin with `/`", shortened(text)))
}

fn target(text: &str) -> Result<(), String> {
    not_empty(text)?;
    only(text, |c| !c.is_control(), "all except control characters")?;
    if text.ends_with(' ') || text.ends_with('\\') {
        return Err(format!("`{}` must not end with a space or a backslash", shortened(text)));
    }
    if mounts::cleaned(text).is_some() {
        return Ok(());
    }
    let is_outside = mounts::cleaned(&format!("{text}/x")).is_none();
    Err(match is_outside {
        true => {
            format!("`{}` leaves the working directory; expected a path under it, or an absolute one", shortened(text))
        }
        false => format!("`{}` is an existing directory; expected a file or folder inside it", shortened(text)),
    })
}

fn permissions(text: &str) -> Result<(), String> {
    match mounts::permissions(text) {
        None if !text.is_empty() => {
            Err(format!("invalid permissions `{}`; expected three octal digits, such as `0440`", shortened(text)))
        }
        _ => Ok(()),
    }
}

fn landlock_modes(text: &str) -> Result<(), String> {
    not_empty(text)?;
    only(text, |c| matches!(c, 'r' | 'w' | 'x' | 'c'), "`r`, `w`, `x` and `c`")?;
    let twice = text.chars().enumerate().find(|(at, c)| text.chars().take(*at).any(|before| before == *c));
    match twice {
        Some((_, c)) => Err(format!("`{text}` contains `{c}` twice")),
        None => Ok(()),
    }
}

fn platform(text: &str) -> Result<(), String> {
    let word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    match text.split_once('/') {
        Some((os, arch)) if word(os) && word(arch) => Ok(()),
        None if text.is_empty() => Ok(()),
        _ => Err(format!("invalid platform `{}`; expected a form such as `linux/amd64`", shortened(text))),
    }
}

fn platform_word(text: &str) -> Result<(), String> {
    only(text, |c| c.is_ascii_lowercase() || c.is_ascii_digit(), "the letters a-z and digits")
}

fn ip4(text: &str) -> Result<(), String> {
    text.parse::<Ipv4Addr>().map(drop).map_err(|_| format!("invalid IPv4 address `{}`", shortened(text)))
}

fn signal(text: &str) -> Result<(), String> {
    let names = SIGNALS.map(|(name, _)| name);
    if names.contains(&text.strip_prefix("SIG").unwrap_or(text)) {
        return Ok(());
    }
    Err(format!("unsupported stop signal `{}`; expected one of `SIG{}`", shortened(text), names.join("`, `SIG")))
}

fn timezone(text: &str) -> Result<(), String> {
    Zone::parse(text).map(drop).map_err(|e| e.to_string())
}

fn schedule(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    crate::schedule::check(text).map_err(|e| e.to_string())
}
