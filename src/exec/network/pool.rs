//! Namespaces that are connected to the host and ready for a run. Shell; a thread creates them.
//!
//! Each namespace has a point-to-point link to the host. There is no bridge, so every packet passes the host's filter.
//! A namespace serves only one run, which may have changed it.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::eventfd::{EfdFlags, EventFd};

use narun_core::network::LINK_PREFIX;
use narun_core::network::subnet::{KEEPER_PREFIX_LEN, Subnet};

use super::kernel::links::{self, Links, Veth};
use super::resolver::Sockets;
use super::{NetworkError, failed};

/// The number of spare namespaces: enough for the services of a small app to start at once. Each one takes a few
/// hundred KiB of kernel memory.
const SPARES: usize = 4;

/// The name of the link in a namespace, which many images expect.
const INNER_NAME: &str = "eth0";

/// A namespace, and the sockets of its resolver.
pub(super) type Spare = (OwnedFd, Sockets);

type Created = (Ipv4Addr, Result<Spare, NetworkError>);

pub(super) struct Pool {
    subnet: Subnet,
    /// The addresses of all namespaces: ordered, spare or in use.
    used: BTreeSet<Ipv4Addr>,
    /// The offset of the newest address. Addresses are reused as late as possible, because the kernel still tracks the
    /// connections of their last users.
    last_offset: u32,
    orders: Sender<Ipv4Addr>,
    /// The number of orders without a result.
    ordered: usize,
    results: Receiver<Created>,
    /// Readable when there are results.
    wake: Arc<EventFd>,
    spares: VecDeque<(Ipv4Addr, Spare)>,
    /// Why the newest order failed, if it did.
    error: Option<NetworkError>,
}

impl Pool {
    pub(super) fn new(subnet: Subnet, mtu: u32) -> io::Result<Self> {
        // Both channels hold at most one item for each address of the subnet.
        let (orders, ordered) = mpsc::channel::<Ipv4Addr>();
        let (done, results) = mpsc::channel();
        let wake = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let waker = Arc::clone(&wake);
        thread::Builder::new().spawn(move || {
            for address in ordered {
                if done.send((address, Link::of_run(subnet, address).create(mtu, Sockets::open))).is_err()
                    || waker.write(1).is_err()
                {
                    return;
                }
            }
        })?;
        let (used, spares) = (BTreeSet::from([probe_address(subnet)]), VecDeque::new());
        Ok(Self { subnet, used, last_offset: 0, orders, ordered: 0, results, wake, spares, error: None })
    }

    /// Takes the results of the thread.
    pub(super) fn collect(&mut self) {
        // Fails only if there are no results.
        let _ = self.wake.read();
        for (address, result) in self.results.try_iter() {
            self.ordered -= 1;
            self.error = result.map(|namespace| self.spares.push_back((address, namespace))).err();
            if self.error.is_some() {
                self.used.remove(&address);
            }
        }
    }

    /// Takes a namespace with its address, and orders enough for `behind` further runs and the spares. Returns `None`
    /// if the caller must wait until this pool is readable.
    pub(super) fn take(&mut self, behind: usize) -> Result<Option<(Ipv4Addr, Spare)>, NetworkError> {
        let taken = self.spares.pop_front();
        if let Some(error) = self.error.take().filter(|_| taken.is_none()) {
            return Err(error);
        }
        while self.spares.len() + self.ordered < SPARES + behind && self.order() {}
        if taken.is_none() && self.ordered == 0 { Err(NetworkError::NoAddress) } else { Ok(taken) }
    }

    /// Makes the address of a finished run available.
    pub(super) fn release(&mut self, address: Ipv4Addr) {
        self.used.remove(&address);
    }

    /// Orders a namespace. Returns false if no address is free.
    fn order(&mut self) -> bool {
        // The first and the last address and that of the gateway are not used.
        let (subnet, next) = (self.subnet, self.last_offset.max(1) + 1);
        let mut offsets = (next..subnet.size() - 1).chain(2..next);
        let Some(offset) = offsets.find(|offset| self.used.insert(subnet.address(*offset))) else { return false };
        self.last_offset = offset;
        self.orders.send(subnet.address(offset)).expect("the thread runs as long as the pool exists");
        self.ordered += 1;
        true
    }
}

impl AsFd for Pool {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // If this fails, each link disappears with its namespace.
        let _ = Links::open().and_then(|mut links| links.delete_group(group(self.subnet)));
    }
}

/// The name of the host's end of a link.
fn link_name(address: Ipv4Addr) -> String {
    format!("{LINK_PREFIX}{:08x}", address.to_bits())
}

/// The prefix that the names of a subnet's links share.
pub(super) fn link_prefix(subnet: Subnet) -> String {
    link_name(subnet.gateway())[..LINK_PREFIX.len() + usize::from(KEEPER_PREFIX_LEN / 4)].to_owned()
}

/// The interface group of a subnet's links.
fn group(subnet: Subnet) -> u32 {
    subnet.gateway().to_bits()
}

/// The address of the namespace from which the host's firewall is probed.
pub(super) fn probe_address(subnet: Subnet) -> Ipv4Addr {
    subnet.address(subnet.size() - 2)
}

/// The link between the host and a namespace.
pub(super) struct Link {
    pub(super) name: String,
    pub(super) group: u32,
    /// The host's address.
    pub(super) gateway: Ipv4Addr,
    pub(super) address: Ipv4Addr,
}

impl Link {
    pub(super) fn of_run(subnet: Subnet, address: Ipv4Addr) -> Self {
        Self { name: link_name(address), group: group(subnet), gateway: subnet.gateway(), address }
    }

    /// Creates a namespace with this link and a default route to the host. Also returns the sockets that `open`
    /// creates in it.
    pub(super) fn create<T: Send>(
        &self,
        mtu: u32,
        open: impl FnOnce() -> io::Result<T> + Send,
    ) -> Result<(OwnedFd, T), NetworkError> {
        let (namespace, inner) = in_thread(enter_new_namespace)?;
        self.connect(&namespace, inner, mtu)?;
        let sockets = in_thread(|| {
            setns(&namespace, CloneFlags::CLONE_NEWNET).map_err(failed("enter a network namespace"))?;
            open().map_err(failed("open the sockets in a network namespace"))
        })?;
        Ok((namespace.into(), sockets))
    }

    fn connect(&self, namespace: &File, mut inner: Links, mtu: u32) -> Result<(), NetworkError> {
        let &Self { ref name, group, gateway, address } = self;
        let mut outer = Links::open().map_err(failed("open a netlink socket"))?;
        let veth = Veth { name, group, mtu, address, peer_name: INNER_NAME, peer_in: namespace.as_fd() };
        outer.add_veth(&veth).map_err(failed("create a veth link"))?;
        // The table filters only IPv4.
        without_ipv6(name).map_err(failed("configure a veth link"))?;
        // Needed for published ports on 127.0.0.1, and for the proxy's socket there. The table drops all other such
        // packets.
        set(&format!("ipv4/conf/{name}/route_localnet"), "1").map_err(failed("configure a veth link"))?;
        set(&format!("ipv4/conf/{name}/forwarding"), "1").map_err(failed("configure a veth link"))?;
        let mut connect = || {
            let index = outer.index(name)?;
            outer.send(&[links::up(index), links::address(index, gateway, address)])?;
            let (loopback, index) = (inner.index("lo")?, inner.index(INNER_NAME)?);
            let route = links::default_route(index, gateway);
            inner.send(&[links::up(loopback), links::up(index), links::address(index, address, address), route])
        };
        connect().map_err(failed::<Errno>("set addresses and routes"))
    }
}

/// Runs a function that changes the namespace of its thread.
fn in_thread<T: Send>(work: impl FnOnce() -> Result<T, NetworkError> + Send) -> Result<T, NetworkError> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work).map_err(failed("start a thread"))?;
        thread.join().expect("the thread does not panic")
    })
}

/// Moves this thread into a new namespace. Returns the namespace and a netlink socket in it.
fn enter_new_namespace() -> Result<(File, Links), NetworkError> {
    unshare(CloneFlags::CLONE_NEWNET).map_err(failed("create a network namespace"))?;
    let configure = || {
        // Images expect both to work without privileges: listening on port 80, and `ping`.
        set("ipv4/ip_unprivileged_port_start", "0")?;
        // A user namespace may not map the whole range.
        let _ = set("ipv4/ping_group_range", "0 2147483647");
        without_ipv6("default")?;
        Ok((File::open("/proc/thread-self/ns/net")?, Links::open()?))
    };
    configure().map_err(failed::<io::Error>("configure a network namespace"))
}

fn without_ipv6(link: &str) -> io::Result<()> {
    match set(&format!("ipv6/conf/{link}/disable_ipv6"), "1") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Sets a parameter of this thread's network namespace.
fn set(parameter: &str, value: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/{parameter}"), value)
}
