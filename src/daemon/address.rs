//! The address that this node listens on, and the addresses that it advertises. Wiring around pure decisions.
//!
//! Both can change while the node runs: DHCP responds late, a cable is plugged in, or the host moves. The node
//! therefore polls the host's interfaces every few seconds, advertises its addresses again when they change, and starts
//! listening as soon as its address exists.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use nix::unistd::{Uid, User};
use tokio::sync::mpsc;

use narun_crdt::admission::ADDRESSES_MAX;
use narun_engine::input::Input;
use narun_engine::{EngineConfig, Stored};
use narun_gossip::event::NetworkEvent;
use narun_gossip::transport::{ReachabilityHint, Transport, TransportConfig, TransportError};
use narun_identity::Identity;

use crate::RunError;
use crate::interfaces::{self, Local, Reach};
use crate::options::Options;

/// The polling interval for the host's addresses. It bounds how long other nodes take to find a node that moved. One
/// poll takes well under a millisecond.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long bridge addresses must differ before they are advertised. Container hosts create and remove bridges
/// constantly, and every address change is gossiped to all members.
const BRIDGES_SETTLE: Duration = Duration::from_secs(60);

/// This node's listening and advertised addresses.
pub(crate) struct Place {
    /// The `HOST:PORT` to listen on, as the user gave it.
    listen: String,
    /// The addresses from `--advertise`, if any.
    advertise: Vec<String>,
    /// The bound address. `None` while the host does not have that address.
    bound: Option<SocketAddr>,
    /// The currently advertised addresses.
    told: Addresses,
    /// Since when the bridge addresses have differed from the advertised ones.
    bridges_differ: Option<Instant>,
}

/// `HOST:PORT` addresses to advertise, in order of preference.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Addresses {
    /// Addresses that are advertised as soon as they change.
    networks: Vec<String>,
    /// Bridge addresses, which are advertised after a delay.
    bridges: Vec<String>,
}

impl Addresses {
    fn all(&self) -> Vec<String> {
        self.networks.iter().chain(&self.bridges).take(ADDRESSES_MAX).cloned().collect()
    }
}

/// Starts listening. A node that has run before also starts if its address is missing, and listens once the address
/// exists.
pub(crate) async fn open(
    kept: &mut Options,
    identity: &Identity,
    stored: &Stored,
    inputs: &mpsc::Sender<Input>,
) -> Result<(Transport, Place), RunError> {
    let listening = async {
        let listen = resolve(&kept.listen).await?;
        let config = TransportConfig { identity: identity.clone(), listen };
        Ok(Transport::start(config, inputs.clone()).await?)
    };
    let (transport, bound) = match listening.await {
        Ok(transport) => {
            let bound = transport.listen_address();
            kept.set_port(bound.port());
            (transport, Some(bound))
        }
        Err(error) if Options::are_in(stored) && may_pass(&error) => {
            (Transport::start_silent(identity, inputs.clone()).await?, None)
        }
        Err(error) => return Err(error),
    };
    let last = EngineConfig::read_addresses(stored, &identity.key());
    let told = Addresses { networks: last, bridges: Vec::new() };
    let mut place =
        Place { listen: kept.listen.clone(), advertise: kept.advertise.clone(), bound, told, bridges_differ: None };
    place.told = place.addresses(&interfaces::addresses());
    place.reachability_hint(&transport);
    Ok((transport, place))
}

/// Whether the error may be temporary: the address does not exist yet, or the name cannot be resolved yet.
fn may_pass(error: &RunError) -> bool {
    match error {
        RunError::Address { .. } => true,
        RunError::Transport(TransportError::Listen { cause, .. }) => {
            cause.kind() == std::io::ErrorKind::AddrNotAvailable
        }
        _ => false,
    }
}

/// Resolves `HOST:PORT`, preferring an address that is not loopback.
async fn resolve(listen: &str) -> Result<SocketAddr, RunError> {
    let failed = |cause: String| RunError::Address { address: listen.to_owned(), cause };
    let found = tokio::net::lookup_host(listen).await.map_err(|error| failed(error.to_string()))?;
    found.min_by_key(|address| address.ip().is_loopback()).ok_or_else(|| failed("the name has no address".to_owned()))
}

impl Place {
    /// The currently advertised addresses.
    pub(crate) fn told(&self) -> Vec<String> {
        self.told.all()
    }

    /// The address on which the node listens, or will. The wildcard stands for a name that does not resolve yet.
    pub(crate) fn listen_ip(&self) -> IpAddr {
        self.bound.or_else(|| self.listen.parse().ok()).map_or(Ipv6Addr::UNSPECIFIED.into(), |address| address.ip())
    }

    /// Where other hosts reach the HTTPS listener that is bound to `bound`, if they can.
    pub(crate) fn http_for_others(&self, bound: SocketAddr) -> Option<SocketAddr> {
        let host: Vec<IpAddr> = interfaces::addresses().iter().map(|local| local.ip).collect();
        http_for_others(bound, &self.advertise, &host)
    }

    /// Tracks address changes for as long as the node runs.
    pub(crate) async fn follow(mut self, transport: Transport, inputs: mpsc::Sender<Input>) {
        loop {
            let host = interfaces::addresses();
            self.listen(&transport, &host).await;
            if self.tell(self.addresses(&host), Instant::now()) {
                tracing::info!(addresses = ?self.told(), "this node's addresses changed");
                if inputs.send(Input::Network(NetworkEvent::Moved(self.told()))).await.is_err() {
                    return;
                }
            }
            narun_sys::polling::next_poll(POLL_INTERVAL).await;
        }
    }

    /// Binds the listener if the node is not listening yet, or if the name resolves to a different address after a
    /// move.
    async fn listen(&mut self, transport: &Transport, host: &[Local]) {
        let is_here = |ip: IpAddr| ip.is_unspecified() || ip.is_loopback() || host.iter().any(|local| local.ip == ip);
        let is_name = self.listen.parse::<SocketAddr>().is_err();
        if self.bound.is_some_and(|bound| is_here(bound.ip()) || !is_name) {
            return;
        }
        if let Ok(address) = resolve(&self.listen).await
            && self.bound != Some(address)
        {
            match transport.listen(address).await {
                Ok(()) => {
                    tracing::info!(%address, "listening");
                    self.bound = Some(address);
                }
                Err(error) => tracing::debug!(%error, "cannot listen yet"),
            }
        }
        self.reachability_hint(transport);
    }

    /// Warns the operator if other nodes cannot reach this node.
    fn reachability_hint(&self, transport: &Transport) {
        let reachability_hint = hidden(&self.listen, self.bound);
        if transport.set_reachability_hint(reachability_hint.clone())
            && let Some(ReachabilityHint { message, hint }) = reachability_hint
        {
            tracing::warn!("{message}; {hint}");
        }
    }

    /// The addresses to advertise, given the host's addresses.
    fn addresses(&self, host: &[Local]) -> Addresses {
        reachable_at(&self.advertise, &self.listen, self.bound, host, &self.told.all())
    }

    /// Updates the advertised addresses. Returns true if the change must be announced now.
    fn tell(&mut self, addresses: Addresses, now: Instant) -> bool {
        if self.told == addresses {
            self.bridges_differ = None;
            return false;
        }
        let is_minor = self.told.networks == addresses.networks;
        if is_minor && now.duration_since(*self.bridges_differ.get_or_insert(now)) < BRIDGES_SETTLE {
            return false;
        }
        self.bridges_differ = None;
        let before = self.told.all();
        self.told = addresses;
        self.told.all() != before
    }
}

/// Chooses the addresses to advertise: `--advertise` if given, else the bound address, else the host's addresses.
///
/// A loopback address is useless on another host. It is advertised only if the node listens on loopback alone, or if
/// the host never had another address. A host without a network keeps its last addresses, because it will most likely
/// get them back.
fn reachable_at(
    advertise: &[String],
    listen: &str,
    bound: Option<SocketAddr>,
    host: &[Local],
    last: &[String],
) -> Addresses {
    let only = |networks: Vec<String>| Addresses { networks, bridges: Vec::new() };
    if !advertise.is_empty() {
        return only(advertise.to_vec());
    }
    let bound = match bound {
        Some(bound) if bound.ip().is_unspecified() => bound,
        Some(bound) => return only(vec![bound.to_string()]),
        None if last.is_empty() => return only(vec![listen.to_owned()]),
        None => return only(last.to_vec()),
    };
    let of = |reaches: &[Reach]| -> Vec<String> {
        let heard = |local: &&Local| reaches.contains(&local.reach) && (local.ip.is_ipv4() || bound.is_ipv6());
        host.iter().filter(heard).map(|local| SocketAddr::new(local.ip, bound.port()).to_string()).collect()
    };
    let mut networks = of(&[Reach::DefaultRoute, Reach::Network]);
    let bridges = of(&[Reach::Bridge]);
    if networks.is_empty() {
        let last = last.iter().filter_map(|address| address.parse::<SocketAddr>().ok());
        let last = last.filter(|address| !address.ip().is_loopback() && !address.ip().is_unspecified());
        networks = last.map(|address| SocketAddr::new(address.ip(), bound.port()).to_string()).collect();
        networks.retain(|address| !bridges.contains(address));
    }
    if networks.is_empty() && bridges.is_empty() {
        networks = of(&[Reach::Loopback]);
    }
    Addresses { networks, bridges }
}

/// Returns a wildcard address if the listener is reached at the advertised host. That includes a host name or a foreign
/// address in `--advertise`, which may lead to the listener through NAT.
fn http_for_others(bound: SocketAddr, advertise: &[String], host: &[IpAddr]) -> Option<SocketAddr> {
    let ip = Some(bound.ip().to_canonical()).filter(|ip| !ip.is_loopback())?;
    let is_local = |address: &String| address.parse::<SocketAddr>().is_ok_and(|address| host.contains(&address.ip()));
    let ip = if advertise.first().is_none_or(is_local) { ip } else { Ipv4Addr::UNSPECIFIED.into() };
    Some(SocketAddr::new(ip, bound.port()))
}

/// Explains why other nodes cannot reach a node that was configured with `listen` and is bound to `bound`.
fn hidden(listen: &str, bound: Option<SocketAddr>) -> Option<ReachabilityHint> {
    let Some(bound) = bound else {
        return Some(ReachabilityHint {
            message: format!("is waiting to listen on `{listen}`: this host does not have that address yet"),
            hint: "other nodes cannot connect until the address exists; use `--listen` to choose another address"
                .to_owned(),
        });
    };
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let means_loopback = host == "localhost" || listen.parse::<SocketAddr>().is_ok();
    (bound.ip().is_loopback() && !means_loopback).then(|| ReachabilityHint {
        message: format!(
            "listens on `{listen}`, which resolves to {} on this host: no other host can reach it",
            bound.ip()
        ),
        hint: format!("correct `{host}` in /etc/hosts, or pass a network address to `--listen`"),
    })
}

/// The name of the user that this process runs as.
pub(crate) fn own_user() -> String {
    let uid = Uid::effective();
    match User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        _ => uid.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addresses: &[(&str, Reach)]) -> Vec<Local> {
        let local =
            |(ip, reach): &(&str, Reach)| Local { ip: ip.parse().unwrap(), interface: "x".into(), reach: *reach };
        addresses.iter().map(local).collect()
    }

    fn told(listen: &str, host: &[Local], last: &[&str]) -> Vec<String> {
        let last: Vec<String> = last.iter().map(|address| (*address).to_owned()).collect();
        reachable_at(&[], listen, listen.parse().ok(), host, &last).all()
    }

    #[test]
    fn the_advertised_address_can_be_dialled() {
        let lan = host(&[
            ("192.168.1.5", Reach::DefaultRoute),
            ("fd07::5", Reach::DefaultRoute),
            ("172.17.0.1", Reach::Bridge),
            ("127.0.0.1", Reach::Loopback),
        ]);
        assert_eq!(told("10.1.2.3:7470", &lan, &[]), ["10.1.2.3:7470"]);
        assert_eq!(told("127.0.0.1:7470", &lan, &["10.0.0.1:7470"]), ["127.0.0.1:7470"], "a cluster on one machine");
        assert_eq!(told("[::]:7470", &lan, &[]), ["192.168.1.5:7470", "[fd07::5]:7470", "172.17.0.1:7470"]);
        assert_eq!(told("0.0.0.0:7470", &lan, &[]), ["192.168.1.5:7470", "172.17.0.1:7470"]);
        let said = ["db.example:1".to_owned()];
        assert_eq!(reachable_at(&said, "[::]:7470", "[::]:7470".parse().ok(), &lan, &[]).all(), said);
    }

    #[test]
    fn a_host_without_network_keeps_the_addresses_that_it_had() {
        let offline = host(&[("127.0.0.1", Reach::Loopback)]);
        let everywhere = "[::]:7470";
        assert_eq!(told(everywhere, &offline, &["10.7.0.1:7470"]), ["10.7.0.1:7470"]);
        assert_eq!(told(everywhere, &offline, &["10.7.0.1:99"]), ["10.7.0.1:7470"], "it listens at another port now");
        assert_eq!(told(everywhere, &offline, &["127.0.0.1:7470"]), ["127.0.0.1:7470"], "it never had another one");
        let with_bridge = host(&[("172.17.0.1", Reach::Bridge), ("127.0.0.1", Reach::Loopback)]);
        assert_eq!(
            told(everywhere, &with_bridge, &["10.7.0.1:7470", "172.17.0.1:7470"]),
            ["10.7.0.1:7470", "172.17.0.1:7470"]
        );
    }

    #[test]
    fn many_bridges_do_not_push_a_network_out() {
        let bridges: Vec<String> = (17..30).map(|net| format!("172.{net}.0.1")).collect();
        let mut addresses = vec![("192.168.1.5", Reach::Network)];
        addresses.extend(bridges.iter().map(|ip| (ip.as_str(), Reach::Bridge)));
        let told = told("[::]:7470", &host(&addresses), &[]);
        assert_eq!((told.len(), told[0].as_str()), (ADDRESSES_MAX, "192.168.1.5:7470"));
    }

    #[test]
    fn new_networks_are_reported_at_once_and_new_bridges_once_they_stay() {
        let start = Instant::now();
        let addresses = |network: &str, bridges: &[&str]| Addresses {
            networks: vec![network.to_owned()],
            bridges: bridges.iter().map(|bridge| (*bridge).to_owned()).collect(),
        };
        let (listen, bound) = ("[::]:7470".to_owned(), "[::]:7470".parse().ok());
        let told = addresses("a", &[]);
        let mut place = Place { listen, advertise: Vec::new(), bound, told, bridges_differ: None };
        assert!(place.tell(addresses("b", &[]), start) && !place.tell(addresses("b", &[]), start));
        assert!(!place.tell(addresses("b", &["c"]), start));
        assert!(!place.tell(addresses("b", &[]), start + BRIDGES_SETTLE), "it is gone again");
        assert!(!place.tell(addresses("b", &["c"]), start + BRIDGES_SETTLE));
        assert!(place.tell(addresses("b", &["c"]), start + 2 * BRIDGES_SETTLE));
        assert_eq!(place.told(), ["b", "c"]);
    }

    #[test]
    fn a_name_that_resolves_to_loopback_is_reported() {
        let at = |listen: &str, bound: &str| {
            hidden(listen, bound.parse().ok()).map(|reachability_hint| reachability_hint.message)
        };
        let message = at("a.example:7470", "127.0.1.1:7470").unwrap();
        assert!(message.contains("`a.example:7470`") && message.contains("127.0.1.1"), "{message}");
        for (listen, bound) in [
            ("127.0.0.1:0", "127.0.0.1:7"),
            ("localhost:7470", "127.0.0.1:7470"),
            ("a.example:7470", "10.7.0.1:7470"),
            ("[::]:7470", "[::]:7470"),
        ] {
            assert_eq!(at(listen, bound), None, "{listen}");
        }
        assert!(at("10.7.0.1:7470", "").unwrap().contains("does not have that address yet"));
    }

    #[tokio::test]
    async fn an_address_that_is_none_is_named() {
        let error = resolve("no port here").await.unwrap_err().to_string();
        assert!(error.contains("`no port here`"), "{error}");
    }

    #[test]
    fn the_api_is_announced_where_it_listens_unless_the_node_is_behind_nat() {
        let host: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 1, 1].into()];
        for (bound, advertise, wanted) in [
            ("127.0.0.1:7471", None, None),
            ("0.0.0.0:7471", None, Some("0.0.0.0:7471")),
            ("10.0.1.1:7471", None, Some("10.0.1.1:7471")),
            ("10.0.1.1:7471", Some("10.0.0.1:7470"), Some("10.0.1.1:7471")),
            ("10.0.1.1:7471", Some("192.0.2.1:7470"), Some("0.0.0.0:7471")),
            ("10.0.1.1:7471", Some("n1.example:7470"), Some("0.0.0.0:7471")),
        ] {
            let advertise: Vec<String> = advertise.into_iter().map(str::to_owned).collect();
            let found = http_for_others(bound.parse().unwrap(), &advertise, &host);
            assert_eq!(found.map(|address| address.to_string()).as_deref(), wanted, "{bound} {advertise:?}");
        }
    }
}
