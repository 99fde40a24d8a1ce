//! Finds out whether a firewall of the host drops the traffic of instances. Shell.
//!
//! A packet must pass every table of nftables and of iptables, so narun's table cannot override another, and narun
//! edits no other. Rules are too varied to be read, so a thread of the worker probes them: it connects between the
//! network of a run, a further namespace that stands for another host, and the host itself. It writes the verdict to a
//! file, from which the node reports it.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};

use narun_core::confinement::Protocol;
use narun_core::network::VIRTUAL;
use narun_core::network::subnet::Subnet;

use super::pool::{self, Link};
use super::rules::{HostPort, Key, Table, Translations};
use super::{FILES_NAME, NetworkError, failed};
use crate::keeper::KeeperDir;

/// The prefix of the name of the link to the other host. Rules for the links of instances must not match it.
pub const OUTSIDE_PREFIX: &str = "nrprobe";

/// The file that names the blocked traffic, while there is any.
const VERDICT_NAME: &str = "firewall";

const PROBE_EVERY: Duration = Duration::from_secs(10);

/// How long a connection may take. The kernel sets up a local one within the call, unless a packet is dropped.
const CONNECT_WITHIN: Duration = Duration::from_millis(200);

/// The port of the listeners in both namespaces, and the published one.
const PORT: u16 = 1;

/// The kinds of traffic that the runs of a worker depend on.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Needs {
    pub(super) published: bool,
    pub(super) outbound: bool,
    pub(super) names: bool,
}

/// The thread that probes. It ends when this is dropped.
pub(super) struct Probe {
    needs: Needs,
    changes: Sender<Needs>,
}

impl Probe {
    pub(super) fn start(table: &mut Table, mtu: u32, dir: &Path) -> Result<Self, NetworkError> {
        let subnet = table.subnet();
        let host = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed("open a socket"))?;
        let (inside, outside) = links(subnet);
        let names = SocketAddrV4::new(Ipv4Addr::LOCALHOST, host.local_addr().map_err(failed("open a socket"))?.port());
        let published = HostPort { address: Some(outside.gateway), protocol: Protocol::Tcp, port: PORT };
        let entries = [
            (Key::Port(published), SocketAddrV4::new(inside.address, PORT)),
            (Key::Name { from: inside.address, to: VIRTUAL.address(1) }, names),
        ];
        table.update(&mut Translations::new(), entries.into()).map_err(failed("prepare a probe"))?;
        let ((changes, changed), verdict) = (mpsc::channel(), dir.join(VERDICT_NAME));
        let probe = move || {
            if let Err(error) = watch(subnet, mtu, &host, &changed, &verdict) {
                tracing::warn!(%error, "cannot probe the host's firewall");
            }
        };
        thread::Builder::new().spawn(probe).map_err(failed("start a thread"))?;
        Ok(Self { needs: Needs::default(), changes })
    }

    pub(super) fn expect(&mut self, needs: Needs) {
        if std::mem::replace(&mut self.needs, needs) != needs {
            // A thread that has failed has logged why.
            let _ = self.changes.send(needs);
        }
    }
}

/// The link of the run, and that of the other host. The second has reserved addresses (RFC 1112) of its own.
fn links(subnet: Subnet) -> (Link, Link) {
    let [_, second, third, _] = subnet.gateway().octets();
    let [gateway, address] = [1, 2].map(|last| Ipv4Addr::new(248, second, third, last));
    let inside = Link::of_run(subnet, pool::probe_address(subnet));
    let outside =
        Link { name: format!("{OUTSIDE_PREFIX}{second:02x}{third:02x}"), group: inside.group, gateway, address };
    (inside, outside)
}

fn watch(subnet: Subnet, mtu: u32, host: &TcpListener, changed: &Receiver<Needs>, verdict: &Path) -> io::Result<()> {
    let Ok(mut needs) = changed.recv() else { return Ok(()) };
    let (inside, outside) = links(subnet);
    let open = |link: &Link| {
        let listen = || TcpListener::bind((link.address, PORT));
        link.create(mtu, listen).map_err(io::Error::other)
    };
    let ((of_run, in_run), (of_other, in_other)) = (open(&inside)?, open(&outside)?);
    let reaches = |from: &OwnedFd, to: Ipv4Addr, listener: &TcpListener| -> io::Result<bool> {
        setns(from, CloneFlags::CLONE_NEWNET)?;
        // The first attempt may have waited for an address resolution on a busy host.
        let connect = |_| TcpStream::connect_timeout(&SocketAddr::new(to.into(), PORT), CONNECT_WITHIN).is_ok();
        let is_reached = (0..3).any(connect);
        listener.set_nonblocking(true)?;
        while listener.accept().is_ok() {}
        Ok(is_reached)
    };
    loop {
        let mut blocked = Vec::new();
        for (is_needed, what, from, to, listener) in [
            (needs.published, "published ports", &of_other, outside.gateway, &in_run),
            (needs.outbound, "outbound connections", &of_run, outside.address, &in_other),
            (needs.names, "connections to the names of services", &of_run, VIRTUAL.address(1), host),
        ] {
            blocked.extend((is_needed && !reaches(from, to, listener)?).then_some(what));
        }
        // The links are deleted when the worker ends.
        let next = changed.try_iter().last();
        match blocked.join(", ") {
            text if text.is_empty() => drop(fs::remove_file(verdict)),
            text if fs::read_to_string(verdict).is_ok_and(|known| known == text) => {}
            // On a full disk, the next round tries again.
            text => drop(fs::write(verdict, text)),
        }
        needs = match next.map_or_else(|| changed.recv_timeout(PROBE_EVERY), Ok) {
            Ok(needs) => needs,
            Err(RecvTimeoutError::Timeout) => needs,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
    }
}

/// What a firewall blocks for the instances of a node, and a remedy that outlasts a reboot.
pub fn blocked_traffic(data_dir: &Path) -> Option<(String, String)> {
    let read = |dir: KeeperDir| fs::read_to_string(dir.path().join(FILES_NAME).join(VERDICT_NAME)).ok();
    let blocked = KeeperDir::all(data_dir).into_iter().filter_map(read).find(|text| !text.is_empty())?;
    let has_ufw = fs::read_to_string("/etc/ufw/ufw.conf").is_ok_and(|text| text.lines().any(|it| it == "ENABLED=yes"));
    let remedy = match () {
        () if Path::new("/run/firewalld").exists() => {
            "run `firewall-cmd --permanent --zone=trusted --add-interface=narun+ && firewall-cmd --reload`"
        }
        () if has_ufw => {
            "run `ufw route allow in on narun+ && ufw route allow out on narun+ && ufw allow in on narun+ to 127.0.0.1`"
        }
        () if Path::new("/run/docker.sock").exists() => {
            "run `iptables -I DOCKER-USER -i narun+ -j ACCEPT` and the same with `-o`, and add both commands to \
             `systemctl edit docker` as `ExecStartPost=`"
        }
        () => {
            "in its saved rules, accept forwarding from and to the interfaces `narun*`, and input from them to \
             127.0.0.1"
        }
    };
    Some((format!("the host's firewall blocks traffic of images: {blocked}"), remedy.to_owned()))
}
