//! Adapts the host's resolv.conf(5) to an instance's own network. Pure.

use std::net::{IpAddr, Ipv4Addr};

use super::RESOLVER;

/// The DNS settings of a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resolver {
    /// The content of `/etc/resolv.conf`.
    pub file: String,
    /// The server to which the host forwards queries for [`RESOLVER`], if the file names that address.
    pub forwarded: Option<IpAddr>,
}

impl Resolver {
    /// An instance cannot reach servers on the host's loopback interface or over IPv6. The first of those is replaced
    /// with [`RESOLVER`], and the others are omitted.
    pub fn of_host(text: &str) -> Self {
        let mut resolver = Self { file: String::new(), forwarded: None };
        let mut has_server = false;
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    if let Some(Ok(server)) = words.next().map(str::parse) {
                        resolver.add(server);
                        has_server = true;
                    }
                }
                Some("search" | "domain" | "options" | "sortlist") => resolver.file += &format!("{}\n", line.trim()),
                _ => {}
            }
        }
        if !has_server {
            // The C library's default.
            resolver.add(Ipv4Addr::LOCALHOST.into());
        }
        resolver
    }

    fn add(&mut self, server: IpAddr) {
        let address = match server {
            IpAddr::V4(address) if !address.is_loopback() && !address.is_unspecified() => address,
            _ if self.forwarded.is_some() => return,
            _ => {
                self.forwarded = Some(server);
                RESOLVER
            }
        };
        self.file += &format!("nameserver {address}\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_servers_are_replaced_in_place() {
        for (host, file, forwarded) in [
            ("# note\nnameserver 10.0.0.2\r\nsearch a.test\n", "nameserver 10.0.0.2\nsearch a.test\n", None),
            ("nameserver 127.0.0.53\noptions edns0", "nameserver 240.0.0.53\noptions edns0\n", Some("127.0.0.53")),
            (
                "nameserver\t::1\nnameserver 127.0.0.1\nnameserver fe80::1%eth0\nnameserver 10.0.0.2\n",
                "nameserver 240.0.0.53\nnameserver 10.0.0.2\n",
                Some("::1"),
            ),
            ("", "nameserver 240.0.0.53\n", Some("127.0.0.1")),
        ] {
            let wanted = Resolver { file: file.to_owned(), forwarded: forwarded.map(|ip| ip.parse().unwrap()) };
            assert_eq!(Resolver::of_host(host), wanted);
        }
    }
}
