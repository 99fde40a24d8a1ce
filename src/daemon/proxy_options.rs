//! The stored options of the node's proxy, and the choice of its ports. Pure.
//!
//! A port that the node chooses is stored, because other nodes and running programs remember it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use narun_core::proxy::{ProxyFacts, ProxySettings};
use narun_core::traffic::Ingress;
use narun_node::config::{Dns, ProxyOptions};

/// The ports that the node chooses from. Neither instances nor outgoing connections get them, so they stay free while
/// no proxy is running.
const CHOSEN: Range<u16> = 12_000..20_000;

/// How far the default tunnel port is above the port for other nodes. The port between them is the API's by default.
const TUNNEL_OFFSET: u16 = 2;

/// The start of Linux's ephemeral ports (ip(7)). A node listens on one if it was started with port 0.
const EPHEMERAL: u16 = 32_768;

/// A port of 0 is not chosen yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(crate) struct KeptProxy {
    #[n(0)]
    http: Option<SocketAddr>,
    #[n(1)]
    https: Option<SocketAddr>,
    #[n(2)]
    ingress: Ingress,
    #[n(3)]
    tunnel_port: u16,
    #[n(4)]
    connect_port: u16,
    #[n(5)]
    names_port: u16,
}

impl KeptProxy {
    /// Overlays the given options.
    pub(crate) fn with(self, said: &ProxyOptions) -> Self {
        let address = |given: Option<Dns>, before: Option<SocketAddr>, port: u16| match (given, said.ingress) {
            (Some(Dns::At(address)), _) => {
                let chosen = before.filter(|before| address.port() == 0 && CHOSEN.contains(&before.port()));
                Some(SocketAddr::new(address.ip(), chosen.unwrap_or(address).port()))
            }
            (Some(Dns::Off), _) | (None, Some(false)) => None,
            (None, Some(true)) => before.or(Some((Ipv6Addr::UNSPECIFIED, port).into())),
            (None, None) => before,
        };
        Self {
            http: address(said.http, self.http, 80),
            https: address(said.https, self.https, 443),
            ingress: Ingress {
                trusted: said.trusted.clone().unwrap_or(self.ingress.trusted),
                connections_max: said.connections_max.or(self.ingress.connections_max),
            },
            tunnel_port: said.tunnel_port.filter(|port| *port != 0).unwrap_or(self.tunnel_port),
            ..self
        }
    }

    /// All ports of the proxy. Those that are off or not chosen yet are 0.
    pub(crate) fn ports(&self) -> [u16; 5] {
        let port_of = |address: Option<SocketAddr>| address.map_or(0, |address| address.port());
        [self.tunnel_port, self.connect_port, self.names_port, port_of(self.http), port_of(self.https)]
    }

    /// Chooses the missing ports. `start` is a random number, so that nodes on one host choose different ones.
    pub(crate) fn choose_ports(&mut self, listen_port: u16, start: u16, mut is_free: impl FnMut(u16) -> bool) {
        let beside = (listen_port < EPHEMERAL).then(|| listen_port + TUNNEL_OFFSET);
        if let Some(port) = beside.filter(|port| self.tunnel_port == 0 && is_free(*port)) {
            self.tunnel_port = port;
        }
        let taken = self.ports();
        let first = CHOSEN.start + start % (CHOSEN.end - CHOSEN.start);
        let all = (first..CHOSEN.end).chain(CHOSEN.start..first);
        let mut free = all.filter(|port| !taken.contains(port) && is_free(*port));
        // If no port is free, the proxy fails to start, and the node reports that.
        let mut next = || free.next().unwrap_or(first);
        for port in [&mut self.tunnel_port, &mut self.connect_port, &mut self.names_port] {
            if *port == 0 {
                *port = next();
            }
        }
        for address in self.http.iter_mut().chain(&mut self.https).filter(|address| address.port() == 0) {
            address.set_port(next());
        }
    }

    /// `listen` is the address for other nodes, and `api` that of the API's HTTPS listener.
    pub(crate) fn settings(&self, key: [u8; 32], listen: IpAddr, api: Option<SocketAddr>) -> ProxySettings {
        let Self { http, https, ingress, tunnel_port, connect_port, names_port } = self.clone();
        let on_loopback = |api: SocketAddr| match api.ip() {
            // The IPv6 wildcard accepts IPv4 too, and a host may lack `::1`.
            ip if ip.is_unspecified() => Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), api.port())),
            ip => ip.is_loopback().then_some(api),
        };
        let facts = ProxyFacts { key, tunnel_port, http, https };
        ProxySettings { facts, tunnel_ip: listen, connect_port, names_port, ingress, api: api.and_then(on_loopback) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn at(text: &str) -> Option<Dns> {
        Some(Dns::At(text.parse().unwrap()))
    }

    fn started(before: KeptProxy, said: &ProxyOptions, listen_port: u16, start: u16) -> KeptProxy {
        let mut kept = before.with(said);
        kept.choose_ports(listen_port, start, |port| port % 2 == 0);
        kept
    }

    #[test]
    fn chosen_ports_are_free_and_distinct_and_survive_a_restart() {
        let said = ProxyOptions { http: at("127.0.0.1:0"), https: at("127.0.0.1:0"), ..ProxyOptions::default() };
        let first = started(KeptProxy::default(), &said, 40_000, 7_995);
        let (http, https) = (first.http.unwrap().port(), first.https.unwrap().port());
        let ports = BTreeSet::from([http, https, first.tunnel_port, first.connect_port, first.names_port]);
        assert!(ports.len() == 5 && ports.iter().all(|port| CHOSEN.contains(port) && port % 2 == 0), "{ports:?}");
        assert_eq!(started(first.clone(), &said, 40_000, 1), first);
        assert_eq!(started(first.clone(), &ProxyOptions::default(), 7_470, 2), first);
    }

    #[test]
    fn the_tunnel_port_is_beside_the_listen_port_if_that_is_free() {
        let tunnel_port = |listen| started(KeptProxy::default(), &ProxyOptions::default(), listen, 0).tunnel_port;
        assert_eq!([tunnel_port(7_470), tunnel_port(7_471), tunnel_port(65_535)], [7_472, 12_000, 12_000]);
    }

    #[test]
    fn ingress_opens_the_default_ports_that_are_not_configured() {
        let addresses = |kept: &KeptProxy| [kept.http, kept.https].map(|at| at.map(|at| at.to_string()));
        let on = ProxyOptions { ingress: Some(true), http: at("10.0.0.1:8080"), ..ProxyOptions::default() };
        let kept = KeptProxy::default().with(&on);
        assert_eq!(addresses(&kept), [Some("10.0.0.1:8080".into()), Some("[::]:443".into())]);
        let off = ProxyOptions { ingress: Some(false), ..ProxyOptions::default() };
        assert_eq!(addresses(&kept.with(&off)), [None, None]);
    }
}
