//! Where to log in, and the quoting of a command for the shell there. Pure.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

pub(crate) const SCHEME: &str = "ssh://";

/// `[ssh://][USER@]HOST[:PORT][/DATA_DIR]`. The host may be an alias in the user's SSH configuration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Destination {
    pub(crate) user: Option<String>,
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    pub(crate) data_dir: Option<String>,
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rest = text.trim().strip_prefix(SCHEME).unwrap_or(text.trim());
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user, place) = authority.rsplit_once('@').map_or((None, authority), |(user, place)| (Some(user), place));
        if user.is_some_and(|user| user.contains(':')) {
            return Err("an SSH destination cannot have a password; use a key, or let `ssh` ask".to_owned());
        }
        let invalid = || format!("invalid SSH destination `{}`: expected `USER@HOST[:PORT]`", text.escape_debug());
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if place.parse::<Ipv6Addr>().is_err() && !place.ends_with(']') => {
                (host, Some(port.parse().ok().filter(|port| *port != 0).ok_or_else(invalid)?))
            }
            _ => (place, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_word = |word: &str, others: &str| {
            let fits = |it: char| it.is_alphanumeric() || others.contains(it);
            !word.is_empty() && !word.starts_with('-') && word.chars().all(fits)
        };
        let is_host = is_word(host, "._-") || host.parse::<Ipv6Addr>().is_ok();
        // Shells differ in what a backslash or `!` means in quotes.
        if !is_host || user.is_some_and(|it| !is_word(it, "._-@")) || !(path.is_empty() || is_word(path, "/._-+~@ ")) {
            return Err(invalid());
        }
        let data_dir = Some(path.trim_end_matches('/')).filter(|path| !path.is_empty()).map(str::to_owned);
        Ok(Self { user: user.map(str::to_owned), host: host.to_owned(), port, data_dir })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        write!(f, "{user}{}{port}{}", bracketed(&self.host), self.data_dir.as_deref().unwrap_or_default())
    }
}

impl Destination {
    pub(crate) fn url(&self) -> String {
        format!("{SCHEME}{self}")
    }

    /// The last options of `ssh`, and its destination.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let user = self.user.iter().map(|user| format!("-l{user}"));
        user.chain(self.port.map(|port| format!("-p{port}"))).chain(["--".to_owned(), self.host.clone()]).collect()
    }
}

/// A host as it is written before a port.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// One word for a shell.
pub(crate) fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r#"'"'"'"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_read_as_users_write_them() {
        for (text, url, arguments) in [
            ("root@a", "ssh://root@a", "-lroot -- a"),
            (" ssh://a.example:2222/ ", "ssh://a.example:2222", "-p2222 -- a.example"),
            ("anna@corp@fd00::1", "ssh://anna@corp@[fd00::1]", "-lanna@corp -- fd00::1"),
            ("[fd00::1]:22/home/a/narun", "ssh://[fd00::1]:22/home/a/narun", "-p22 -- fd00::1"),
        ] {
            let destination: Destination = text.parse().unwrap();
            assert_eq!((&*destination.url(), &*destination.arguments().join(" ")), (url, arguments));
            assert_eq!(url.parse(), Ok(destination));
        }
        for wrong in ["", "@a", "-oProxyCommand=x", "root@-x", "a b", "a:0", "a:x", "a/$(x)", "https://a", "a,b"] {
            assert!(wrong.parse::<Destination>().is_err(), "{wrong}");
        }
        assert!(!"root:hunter2@a".parse::<Destination>().unwrap_err().contains("hunter2"));
    }
}
