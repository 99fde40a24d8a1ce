//! Hosts with their own addresses: network namespaces in a star around a router, with fault injection.
//!
//! Each host has one link to the router, which is also a namespace and has no route to this machine's network. Faults
//! are nftables rules in the router, invisible to the hosts. The namespaces are anonymous, so the kernel removes each
//! one when its last process and file descriptor are gone, however the tests end.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

use crate::cluster::{eventually, program};
use crate::host::is_root;
use crate::skip::skip;

/// The router's address on every host's link.
const ROUTER: Ipv4Addr = Ipv4Addr::new(169, 254, 7, 1);

/// A network namespace.
#[derive(Clone)]
pub(crate) struct Namespace(Arc<File>);

impl Namespace {
    /// The namespace of a process.
    pub(crate) fn of(pid: i32) -> Self {
        Self(Arc::new(File::open(format!("/proc/{pid}/ns/net")).expect("a running process")))
    }

    pub(crate) fn new() -> io::Result<Self> {
        // `unshare` affects only the calling thread. The open file keeps the namespace alive after the thread exits.
        let made = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let file = made.join().expect("nothing in it panics")?;
        Ok(Self(Arc::new(file)))
    }

    /// Makes the command start in this namespace.
    pub(crate) fn enter(&self, command: &mut Command) {
        let namespace = Arc::clone(&self.0);
        // SAFETY: a single system call, on a file descriptor that the closure keeps open.
        unsafe { command.pre_exec(move || Ok(setns(&*namespace, CloneFlags::CLONE_NEWNET)?)) };
    }

    /// Runs a closure in this namespace, on a separate thread.
    pub(crate) fn inside<T: Send>(&self, entry: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                setns(&*self.0, CloneFlags::CLONE_NEWNET).expect("a namespace that this test made");
                entry()
            });
            thread.join().expect("it did not panic")
        })
    }

    /// Returns a path by which other processes can open this namespace.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Runs a program in this namespace with `lines` as its input, and returns its output.
    pub(crate) fn tell(&self, program: &str, words: &[&str], lines: &str) -> String {
        let mut command = Command::new(program);
        command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.enter(&mut command);
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
        child.stdin.take().expect("a pipe").write_all(lines.as_bytes()).expect("it reads");
        let output = child.wait_with_output().expect("it is this test's child");
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} refused: {told}\n{lines}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(crate) fn ip(&self, lines: &str) {
        self.tell("ip", &["-batch", "-"], lines);
    }
}

/// A router and its hosts, which are numbered from 0.
pub(crate) struct Network {
    router: Namespace,
    hosts: Vec<(Namespace, Ipv4Addr)>,
    /// The router's rules. Packets that no rule drops are forwarded.
    faults: Vec<String>,
}

impl Network {
    /// Returns why a network cannot be created on this machine, if it cannot.
    pub(crate) fn missing() -> Option<String> {
        if !is_root() {
            return Some("making network namespaces needs root".to_owned());
        }
        for (name, package) in [("ip", "iproute2"), ("tc", "iproute2"), ("nft", "nftables")] {
            if program(name).is_none() {
                return Some(format!("there is no `{name}`; install {package}"));
            }
        }
        Namespace::new().err().map(|error| format!("cannot make a network namespace: {error}"))
    }

    /// Creates `count` hosts that can all reach each other.
    pub(crate) fn star(count: u8) -> Self {
        let namespace = || Namespace::new().expect("`missing` has made one");
        let router = namespace();
        let forward = || fs::write("/proc/sys/net/ipv4/ip_forward", "1");
        router.inside(forward).expect("the router forwards what is not for itself");

        let mut network = Self { router, hosts: Vec::new(), faults: Vec::new() };
        for host in 0..count {
            let (inside, address) = (namespace(), Ipv4Addr::new(10, 77, 0, host + 1));
            let cable = cable(host.into());
            network.router.ip(&format!(
                "link add {cable} type veth peer name eth0 netns {}\n\
                 addr add {ROUTER} peer {address} dev {cable}\n\
                 link set {cable} up\n",
                inside.path()
            ));
            inside.ip(&format!("link set lo up\nlink set eth0 up\n{}", host_routes(address)));
            network.hosts.push((inside, address));
        }
        network
    }

    pub(crate) fn namespace(&self, host: usize) -> Namespace {
        self.hosts[host].0.clone()
    }

    pub(crate) fn address(&self, host: usize) -> Ipv4Addr {
        self.hosts[host].1
    }

    /// Silently drops all packets between two sets of hosts.
    pub(crate) fn cut(&mut self, these: &[usize], those: &[usize]) {
        let (one, other) = (self.set(these), self.set(those));
        self.fault(format!("ip saddr {one} ip daddr {other} counter drop"));
        self.fault(format!("ip saddr {other} ip daddr {one} counter drop"));
    }

    /// Drops all packets in one direction.
    pub(crate) fn cut_one_way(&mut self, from: usize, to: usize) {
        self.fault(format!("ip saddr {} ip daddr {} counter drop", self.address(from), self.address(to)));
    }

    /// Drops a percentage of the packets that a host sends.
    pub(crate) fn lose(&mut self, from: usize, percent: u8) {
        self.fault(format!("ip saddr {} numgen random mod 100 < {percent} counter drop", self.address(from)));
    }

    /// Lets a host open connections but not accept them.
    pub(crate) fn drop_inbound(&mut self, host: usize) {
        self.fault(format!("ip daddr {} tcp flags & (syn | ack) == syn counter drop", self.address(host)));
    }

    /// Lets a host accept connections but not open them.
    pub(crate) fn keep_from_dialling(&mut self, host: usize) {
        self.fault(format!("ip saddr {} tcp flags & (syn | ack) == syn counter drop", self.address(host)));
    }

    /// Returns the number of packets dropped since the rules last changed.
    pub(crate) fn dropped(&self) -> u64 {
        let listed = self.router.tell("nft", &["list", "table", "inet", "faults"], "");
        let counters = listed.lines().filter_map(|line| line.split_once("counter packets "));
        let packets = counters.filter_map(|(_, rest)| rest.split_whitespace().next());
        packets.map(|packets| packets.parse::<u64>().expect("a number")).sum()
    }

    /// Limits a host's link to `rate`, in `tc` syntax, with at most 100 ms of queueing.
    pub(crate) fn slow_down(&self, host: usize, rate: &str) {
        let (cable, inside) = (cable(host), &self.hosts[host].0);
        for (at, device) in [(&self.router, &cable[..]), (inside, "eth0")] {
            let words = format!("qdisc add dev {device} root tbf rate {rate} burst 64kb latency 100ms");
            at.tell("tc", &words.split(' ').collect::<Vec<_>>(), "");
        }
    }

    /// How often [`Self::slow_down`] has delayed a packet to a host.
    pub(crate) fn delayed(&self, host: usize) -> u64 {
        let queues = self.router.tell("tc", &["-json", "-statistics", "qdisc", "show", "dev", &cable(host)], "");
        serde_json::from_str::<serde_json::Value>(&queues).unwrap()[0]["overlimits"].as_u64().unwrap()
    }

    /// Sets the MTU of a host's link, and drops larger packets without an ICMP error.
    pub(crate) fn narrow(&self, host: usize, mtu: u32) {
        self.router.ip(&format!("link set {} mtu {mtu}\n", cable(host)));
        let silence = "table inet silence {\nchain output {\ntype filter hook output priority 0; policy accept;\n\
                       icmp type destination-unreachable drop\n}\n}\n";
        self.router.tell("nft", &["-f", "-"], silence);
    }

    /// Makes the router a stateful firewall that drops packets of untracked connections.
    pub(crate) fn watch_connections(&mut self) {
        self.fault("ct state invalid counter drop".to_owned());
        let strict = || fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_loose", "0");
        self.router.inside(strict).expect("the rule has brought connection tracking with it");
    }

    /// Flushes the router's connection tracking table, as a restart would.
    pub(crate) fn forget_connections(&self) {
        self.router.inside(|| {
            let (family, kind) = (AddressFamily::Netlink, SockType::Raw);
            let socket = socket(family, kind, SockFlag::empty(), SockProtocol::NetlinkNetFilter).expect("a socket");
            // A 20-byte message that deletes all entries: subsystem conntrack (1), type delete (2), flags request (1)
            // and acknowledge (4).
            let mut message = Vec::new();
            message.extend(20_u32.to_ne_bytes());
            message.extend([0x0102_u16, 5].into_iter().flat_map(u16::to_ne_bytes));
            message.extend([0; 12]);
            let sent = send(socket.as_raw_fd(), &message, MsgFlags::empty()).expect("the kernel reads it");
            assert_eq!(sent, message.len());
            let mut answer = [0; 64];
            let read = recv(socket.as_raw_fd(), &mut answer, MsgFlags::empty()).expect("the kernel answers");
            assert!(read >= 20 && answer[16..20] == [0; 4], "connections are not forgotten: {:?}", &answer[..read]);
        });
    }

    /// Removes all faults.
    pub(crate) fn heal(&mut self) {
        self.faults.clear();
        self.apply();
    }

    /// Takes a host's link down.
    pub(crate) fn unplug(&self, host: usize) {
        self.router.ip(&format!("link set {} down\n", cable(host)));
    }

    /// Brings a host's link back up.
    pub(crate) fn plug(&self, host: usize) {
        self.router.ip(&format!("link set {} up\n", cable(host)));
    }

    /// Removes a host's address, as if DHCP had not responded yet.
    pub(crate) fn take_address(&self, host: usize) {
        self.hosts[host].0.ip("addr flush dev eth0\n");
    }

    /// Restores a host's address.
    pub(crate) fn give_address(&self, host: usize) {
        let (inside, address) = &self.hosts[host];
        inside.ip(&host_routes(*address));
    }

    /// Replaces a host's address.
    pub(crate) fn move_host(&mut self, host: usize, address: Ipv4Addr) {
        let cable = cable(host);
        self.router.ip(&format!("addr flush dev {cable}\naddr add {ROUTER} peer {address} dev {cable}\n"));
        let (inside, old) = &mut self.hosts[host];
        inside.ip(&format!("addr flush dev eth0\n{}", host_routes(address)));
        *old = address;
    }

    fn set(&self, hosts: &[usize]) -> String {
        let addresses: Vec<_> = hosts.iter().map(|host| self.address(*host).to_string()).collect();
        format!("{{ {} }}", addresses.join(", "))
    }

    fn fault(&mut self, rule: String) {
        self.faults.push(rule);
        self.apply();
    }

    fn apply(&self) {
        // Create the table if it is missing, then replace it, all in one atomic transaction.
        let mut table =
            String::from("table inet faults\ndelete table inet faults\ntable inet faults {\nchain forward {\n");
        table.push_str("type filter hook forward priority 0; policy accept;\n");
        for rule in &self.faults {
            writeln!(table, "{rule}").expect("writing into memory cannot fail");
        }
        table.push_str("}\n}\n");
        self.router.tell("nft", &["-f", "-"], &table);
    }
}

/// Returns the name of the router's interface for a host.
fn cable(host: usize) -> String {
    format!("host{host}")
}

/// Returns the `ip` commands that set a host's address and default route.
fn host_routes(address: Ipv4Addr) -> String {
    format!("addr add {address} peer {ROUTER} dev eth0\nroute add default via {ROUTER} src {address}\n")
}

#[test]
fn a_network_follows_its_rules() {
    if let Some(why) = Network::missing() {
        return skip("a star of network namespaces", &why);
    }
    let mut network = Network::star(3);
    let there = SocketAddr::from((network.address(1), 7));
    let _listener = network.namespace(1).inside(|| TcpListener::bind(there).expect("a free port"));
    let connects = || TcpStream::connect_timeout(&there, Duration::from_secs(1)).is_ok();
    let reached = |network: &Network| [0, 2].map(|host| network.namespace(host).inside(connects));
    // A restored link drops packets briefly, and TCP retransmits them a second later.
    let comes_to = |network: &Network, wanted: [bool; 2]| {
        eventually("the network to be as configured", || (reached(network) == wanted).then_some(()));
    };
    comes_to(&network, [true, true]);
    network.cut(&[0], &[1, 2]);
    assert_eq!(reached(&network), [false, true]);
    assert!(network.dropped() > 0);
    network.heal();
    network.cut_one_way(1, 2);
    assert_eq!(reached(&network), [true, false], "the answer does not come");
    network.heal();
    network.keep_from_dialling(0);
    assert_eq!(reached(&network), [false, true]);
    network.heal();
    network.lose(0, 99);
    // One packet in a hundred gets through.
    reached(&network);
    assert!(network.dropped() > 0);
    network.heal();
    network.unplug(1);
    assert_eq!(reached(&network), [false, false]);
    network.plug(1);
    comes_to(&network, [true, true]);
    network.move_host(0, Ipv4Addr::new(10, 77, 1, 1));
    comes_to(&network, [true, true]);
    network.cut_one_way(0, 1);
    assert_eq!(reached(&network), [false, true], "it speaks from its new address");
}
