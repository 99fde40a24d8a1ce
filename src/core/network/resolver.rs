//! The DNS settings of an instance: those of its specification, and otherwise the host's resolv.conf(5). Pure.

use std::net::{IpAddr, Ipv4Addr};

use minicbor::{Decode, Encode};

/// The address at which an instance reaches the resolver of its own network, as in Docker.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// DNS settings. Each list that is not empty replaces the host's.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Dns {
    #[n(0)]
    pub servers: Vec<IpAddr>,
    /// The domain `.` stands for none.
    #[n(1)]
    pub search: Vec<String>,
    #[n(2)]
    pub options: Vec<String>,
}

impl Dns {
    /// These settings, completed by the text of the host's file.
    pub fn over_host(&self, text: &str) -> Self {
        let mut host = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => host.servers.extend(words.next().and_then(|word| word.parse::<IpAddr>().ok())),
                Some("search" | "domain") => host.search = words.map(str::to_owned).collect(),
                Some("options") => host.options.extend(words.map(str::to_owned)),
                _ => {}
            }
        }
        if host.servers.is_empty() {
            // The C library's default.
            host.servers.push(Ipv4Addr::LOCALHOST.into());
        }
        fn either<T: Clone>(own: &[T], host: Vec<T>) -> Vec<T> {
            if own.is_empty() { host } else { own.to_vec() }
        }
        Self {
            servers: either(&self.servers, host.servers),
            search: either(&self.search, host.search),
            options: either(&self.options, host.options),
        }
    }

    /// The settings that a program sees in its own network. A name without dots is tried as it is before any search
    /// domain, so that the name of a service reaches no other server.
    pub fn behind_resolver(mut self) -> Self {
        if !self.options.iter().any(|option| option.starts_with("ndots:")) {
            self.options.push("ndots:0".to_owned());
        }
        Self { servers: vec![RESOLVER.into()], ..self }
    }

    /// The content of `/etc/resolv.conf`.
    pub fn file(&self) -> String {
        let line = |keyword: &str, words: &[String]| match words {
            [] => String::new(),
            [only] if only == "." => String::new(),
            words => format!("{keyword} {}\n", words.join(" ")),
        };
        let servers: String = self.servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        servers + &line("search", &self.search) + &line("options", &self.options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_settings_replace_those_of_the_host() {
        let host = "# note\nnameserver\t::1\r\nnameserver fe80::1%eth0\nsearch a.test\noptions edns0\n";
        let inherited = Dns::default().over_host(host);
        assert_eq!(inherited.file(), "nameserver ::1\nsearch a.test\noptions edns0\n");
        assert_eq!(inherited.behind_resolver().file(), "nameserver 127.0.0.11\nsearch a.test\noptions edns0 ndots:0\n");
        let own =
            Dns { servers: vec![[10, 0, 0, 2].into()], search: vec![".".into()], options: vec!["ndots:2".into()] };
        assert_eq!(own.over_host(host).file(), "nameserver 10.0.0.2\noptions ndots:2\n");
        assert_eq!(own.behind_resolver().file(), "nameserver 127.0.0.11\noptions ndots:2\n");
        assert_eq!(Dns::default().over_host("").file(), "nameserver 127.0.0.1\n");
    }
}
