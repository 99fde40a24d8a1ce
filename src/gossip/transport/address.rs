//! Converts between narun's identifiers and addresses (`NodeKey`, `HOST:PORT`) and libp2p's. Shell: queries the
//! resolver.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use libp2p::multiaddr::Protocol as Part;
use libp2p::{Multiaddr, PeerId, identity};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_crdt::admission::ADDRESSES_MAX;

/// Maximum number of addresses dialled for one member: those that it reports, those that users have set for it, and the
/// last one that worked.
const DIALLED_MAX: usize = 2 * ADDRESSES_MAX;

/// Timeout of one lookup. The system resolver waits 5 s for each name server, and may try three servers twice each.
const LOOKUP_MAX: Duration = Duration::from_secs(30);

/// How long a dial waits for name resolution: long enough to query the second name server if the first one hangs. The
/// lookup continues, and the next dial uses its result.
const PATIENCE: Duration = Duration::from_secs(6);

/// Replaces `PATIENCE` if there is another address to try.
const PATIENCE_WITH_OTHERS: Duration = Duration::from_secs(1);

/// Maximum number of cached names: several times the names of the largest cluster.
const NAMES_MAX: usize = 4096;

/// Why a node could not be reached at one address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressFailure {
    /// `HOST:PORT`.
    pub address: String,
    pub cause: String,
    /// Whether a peer responded at the address, but with a different key.
    pub impostor: bool,
}

impl fmt::Display for AddressFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`: {}", self.address, self.cause)
    }
}

/// libp2p's ID for a node. `None` if the bytes are not a valid public key, in which case the node cannot exist.
pub(super) fn peer_id(key: &NodeKey) -> Option<PeerId> {
    let public = identity::ed25519::PublicKey::try_from_bytes(&key.0).ok()?;
    Some(PeerId::from_public_key(&identity::PublicKey::from(public)))
}

/// The node key of a libp2p peer. `None` if the key is not ed25519, which all nodes use.
pub(super) fn node_key(peer: &PeerId) -> Option<NodeKey> {
    // A short public key is embedded in the peer ID (multihash code 0, identity).
    let hash = peer.as_ref();
    if hash.code() != 0 {
        return None;
    }
    let public = identity::PublicKey::try_decode_protobuf(hash.digest()).ok()?;
    Some(NodeKey(public.try_into_ed25519().ok()?.to_bytes()))
}

/// `/ip4|ip6/…/tcp/…`.
pub(super) fn multiaddr(address: SocketAddr) -> Multiaddr {
    let host = match address {
        SocketAddr::V4(v4) => Part::Ip4(*v4.ip()),
        SocketAddr::V6(v6) => Part::Ip6(*v6.ip()),
    };
    Multiaddr::empty().with(host).with(Part::Tcp(address.port()))
}

/// The port in a TCP address.
pub(super) fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Part::Tcp(port) => Some(port),
        _ => None,
    })
}

/// Resolves names and caches the last successful result for each; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Names(Arc<Mutex<BTreeMap<String, Name>>>);

/// The result of a lookup, or `None` while it is in progress.
type Answer = Option<Result<Vec<SocketAddr>, ShellError>>;

#[derive(Debug, Default)]
struct Name {
    last_good: Vec<SocketAddr>,
    under_way: Option<watch::Receiver<Answer>>,
}

impl Names {
    /// Resolves every `HOST:PORT`. Returns the socket addresses in the given order, each with its original text, and
    /// the failures. A name that cannot be resolved falls back to its last successful result, and is also listed as a
    /// failure. `once` means that no later dial follows, so no lookup is abandoned early in favour of other addresses.
    pub(super) async fn resolve(
        &self,
        addresses: &[String],
        once: bool,
    ) -> (Vec<(String, SocketAddr)>, Vec<AddressFailure>) {
        let addresses = &addresses[..addresses.len().min(DIALLED_MAX)];
        let has_other = addresses.iter().any(|address| address.parse::<SocketAddr>().is_ok());
        let lookups = addresses.iter().map(|address| async move {
            let last_good = self.last_good(address);
            let hurries = !once && (has_other || !last_good.is_empty());
            let patience = if hurries { PATIENCE_WITH_OTHERS } else { PATIENCE };
            (last_good, self.look_up(address, patience).await)
        });
        let answers = join_all(lookups).await;

        let (mut found, mut failures) = (Vec::new(), Vec::new());
        for (address, (last_good, answer)) in addresses.iter().zip(answers) {
            let hosts = answer.unwrap_or_else(|cause| {
                failures.push(AddressFailure { address: address.clone(), cause: cause.to_string(), impostor: false });
                last_good
            });
            for host in hosts {
                if !found.iter().any(|(_, known)| *known == host) {
                    found.push((address.clone(), host));
                }
            }
        }
        found.truncate(DIALLED_MAX);
        (found, failures)
    }

    async fn look_up(&self, address: &str, patience: Duration) -> Result<Vec<SocketAddr>, ShellError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut answer = self.ask(address);
        match timeout(patience, answer.wait_for(Option::is_some)).await {
            Ok(Ok(answer)) => answer.clone().unwrap_or_else(|| Err(temporary!("the lookup was cancelled"))),
            // The runtime is shutting down.
            Ok(Err(_)) => Err(temporary!("the lookup was cancelled")),
            Err(_) => Err(temporary!("no name server has answered yet: see /etc/resolv.conf on this host")),
        }
    }

    /// Joins the lookup of this name that is in progress, or starts a new one.
    fn ask(&self, address: &str) -> watch::Receiver<Answer> {
        let mut names = self.lock();
        if names.len() >= NAMES_MAX {
            names.retain(|_, name| name.under_way.is_some());
        }
        let name = names.entry(address.to_owned()).or_default();
        if let Some(under_way) = &name.under_way {
            return under_way.clone();
        }
        let (told, answer) = watch::channel(None);
        name.under_way = Some(answer.clone());
        let (names, address) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            let found = system_lookup(&address).await;
            if let Some(name) = names.lock().get_mut(&address) {
                name.under_way = None;
                if let Ok(found) = &found {
                    name.last_good.clone_from(found);
                }
            }
            told.send_replace(Some(found));
        });
        answer
    }

    fn last_good(&self, address: &str) -> Vec<SocketAddr> {
        self.lock().get(address).map(|name| name.last_good.clone()).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.0.lock()
    }
}

/// Queries the system resolver.
async fn system_lookup(address: &str) -> Result<Vec<SocketAddr>, ShellError> {
    match timeout(LOOKUP_MAX, tokio::net::lookup_host(address)).await {
        Ok(Ok(hosts)) => {
            let hosts: Vec<SocketAddr> = hosts.collect();
            if hosts.is_empty() { Err(temporary!("the name has no address")) } else { Ok(hosts) }
        }
        Ok(Err(cause)) => Err(ShellError::Temporary(lookup_cause(&cause.to_string()))),
        Err(_) => Err(temporary!("no name server answered within {} s", LOOKUP_MAX.as_secs())),
    }
}

/// Makes clear that the lookup failed. The system's own text is `Temporary failure in name resolution` or similar.
fn lookup_cause(cause: &str) -> String {
    match cause.strip_prefix("failed to lookup address information: ") {
        Some(cause) => format!("cannot look up the name: {cause}"),
        None => cause.to_owned(),
    }
}

/// The innermost cause of an error: libp2p wraps `connection refused` in four layers of its own errors.
pub(super) fn root_cause(error: &dyn Error) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}

#[cfg(test)]
mod tests {
    use narun_identity::Identity;

    use super::*;

    #[test]
    fn a_key_survives_the_way_to_libp2p_and_back() {
        let key = Identity::generate().key();
        assert_eq!(node_key(&peer_id(&key).unwrap()), Some(key));
        assert_eq!(node_key(&PeerId::random()), None, "a hashed key names no node");
    }

    #[tokio::test]
    async fn addresses_are_looked_up_in_order_and_failures_are_named() {
        let asked = ["127.0.0.1:7", "no port", "[::1]:8", "127.0.0.1:99999"].map(str::to_owned);
        let (found, failures) = Names::default().resolve(&asked, true).await;
        let found: Vec<String> = found.into_iter().map(|(_, host)| host.to_string()).collect();
        assert_eq!(found, ["127.0.0.1:7", "[::1]:8"]);
        let failed: Vec<&str> = failures.iter().map(|failure| failure.address.as_str()).collect();
        assert_eq!(failed, ["no port", "127.0.0.1:99999"]);
    }

    #[tokio::test]
    async fn a_name_that_cannot_be_looked_up_stands_for_what_it_stood_for_last() {
        let names = Names::default();
        let [name, literal] = ["b.example:7470", "10.0.0.9:7470"].map(str::to_owned);
        let known: SocketAddr = "10.0.0.2:7470".parse().unwrap();
        // A lookup that hangs: its sender never sends.
        let (_hangs, under_way) = watch::channel(None);
        names.lock().insert(name.clone(), Name { last_good: vec![known], under_way: Some(under_way) });
        let (found, failures) = names.resolve(&[name.clone(), literal.clone(), literal.clone()], false).await;
        assert_eq!(found, [(name.clone(), known), (literal.clone(), literal.parse().unwrap())]);
        assert_eq!(failures.len(), 1);
        assert!(failures[0].address == name && failures[0].cause.contains("no name server has answered"));
    }

    #[test]
    fn a_failed_lookup_is_named_as_one() {
        let cause = lookup_cause("failed to lookup address information: Temporary failure in name resolution");
        assert_eq!(cause, "cannot look up the name: Temporary failure in name resolution");
        assert_eq!(lookup_cause("invalid port value"), "invalid port value");
    }

    #[test]
    fn an_address_becomes_a_dialable_one() {
        let address = multiaddr("127.0.0.1:7000".parse().unwrap());
        assert_eq!(address.to_string(), "/ip4/127.0.0.1/tcp/7000");
        assert_eq!(tcp_port(&address), Some(7000));
        assert_eq!(multiaddr("[::1]:7".parse().unwrap()).to_string(), "/ip6/::1/tcp/7");
    }
}
