//! Listening sockets that outlive the instances to which they are passed. Shell.
//!
//! All instances of a service on this node share the sockets. During a restart, connections wait in the socket's queue.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::SockType;

use narun_core::confinement::Protocol;
use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::{GivenSocket, LaunchPlan};
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::traffic;
use narun_sys::cause::why_not_bound;
use narun_sys::inet::{self, Versions};

use crate::systemd::SOCKETS_MAX;

#[derive(Debug, Default)]
pub(super) struct Sockets {
    services: BTreeMap<ServiceName, Vec<(GivenSocket, OwnedFd)>>,
    /// The [`traffic::MEMORY`] of each run of the proxy.
    memories: BTreeMap<RunId, OwnedFd>,
}

impl Sockets {
    /// Opens the plan's missing sockets, and closes those that the service does not need any more. `own` lists the
    /// service's processes; if one of them has bound a port itself, it is about to be replaced.
    pub(super) fn open(&mut self, plan: &LaunchPlan, own: &[i32]) -> Result<(), ShellError> {
        if plan.sockets.len() > SOCKETS_MAX {
            return Err(temporary!("too many sockets: {}, the limit is {SOCKETS_MAX}", plan.sockets.len()));
        }
        let service = &plan.instance.service;
        if plan.check.is_some() {
            // Check only that nothing outside the service holds the port.
            let is_held = |asked: &GivenSocket| {
                self.services.get(service).is_some_and(|held| held.iter().any(|(one, _)| same(one, asked)))
            };
            let missing = plan.sockets.iter().filter(|asked| !is_held(asked) && !listens(own, asked));
            let mut missing = missing.into_iter();
            return missing.try_for_each(|asked| match new(asked, &plan.sockets) {
                Ok(_) => Ok(()),
                Err(errno) => Err(ShellError::Temporary(self.not_opened(asked, errno, &[]))),
            });
        }
        if plan.sockets.is_empty() {
            // A `preDeploy` command has no sockets, but its service may have some.
            if plan.instead.is_empty() {
                self.services.remove(service);
            }
            return Ok(());
        }
        let mut held = self.services.remove(service).unwrap_or_default();
        held.retain(|(one, _)| plan.sockets.iter().any(|asked| same(one, asked)));
        let mut outcome = Ok(());
        for asked in &plan.sockets {
            if held.iter().any(|(one, _)| same(one, asked)) {
                continue;
            }
            let is_local = plan.is_proxy() && asked.name == traffic::socket::CONNECT;
            match if is_local { inet::listen_on_loopback(asked.address.port()) } else { new(asked, &plan.sockets) } {
                Ok(socket) => held.push((asked.clone(), socket)),
                Err(errno) => {
                    outcome = Err(ShellError::Temporary(self.not_opened(asked, errno, own)));
                    break;
                }
            }
        }
        self.services.insert(service.clone(), held);
        if plan.is_proxy() && outcome.is_ok() && !self.memories.contains_key(&plan.run) {
            // A proxy without it waits for its node.
            self.memories.extend(memfd_create("narun-proxy", MFdFlags::MFD_CLOEXEC).map(|memory| (plan.run, memory)));
        }
        outcome
    }

    fn not_opened(&self, asked: &GivenSocket, errno: Errno, own: &[i32]) -> String {
        let GivenSocket { name, address, protocol } = asked;
        let cause = why_not_bound(address.port(), &errno.into());
        let holder = if errno == Errno::EADDRINUSE { self.holder(asked, own) } else { String::new() };
        format!("cannot listen on {} `{address}` (`{name}`): {cause}{holder}", protocol.word())
    }

    /// A hint about what holds a socket's port.
    fn holder(&self, asked: &GivenSocket, own: &[i32]) -> String {
        let has_port = |held: &[(GivenSocket, OwnedFd)]| {
            held.iter().any(|(one, _)| (one.address.port(), one.protocol) == (asked.address.port(), asked.protocol))
        };
        if let Some((other, _)) = self.services.iter().find(|(_, held)| has_port(held)) {
            return format!("; the port is used by the service `{other}`");
        }
        match listens(own, asked) {
            true => "; the port is used by a running instance of the service: stop the service and start it again"
                .to_owned(),
            false => "; `ss -ltnup` shows which process is using it".to_owned(),
        }
    }

    /// The plan's open sockets, in the plan's order, and then the memory file of a proxy.
    pub(super) fn of(&self, plan: &LaunchPlan) -> Vec<BorrowedFd<'_>> {
        let held = self.services.get(&plan.instance.service).map_or(&[][..], Vec::as_slice);
        let find =
            |asked: &GivenSocket| held.iter().find(|(one, _)| same(one, asked)).map(|(_, socket)| socket.as_fd());
        plan.sockets.iter().filter_map(find).chain(self.memories.get(&plan.run).map(AsFd::as_fd)).collect()
    }

    pub(super) fn forget_memory(&mut self, run: RunId) {
        self.memories.remove(&run);
    }

    pub(super) fn close(&mut self, service: &ServiceName) {
        self.services.remove(service);
    }

    /// Takes over sockets that another keeper opened. Sockets that the service already has here are newer, and stay.
    pub(super) fn adopt(&mut self, service: ServiceName, sockets: Vec<GivenSocket>, descriptors: Vec<OwnedFd>) {
        self.services.entry(service).or_insert_with(|| sockets.into_iter().zip(descriptors).collect());
    }

    /// Closes the sockets of all other services.
    pub(super) fn keep(&mut self, services: &[ServiceName]) {
        let services: BTreeSet<&ServiceName> = services.iter().collect();
        self.services.retain(|service, _| services.contains(service));
    }
}

/// Whether both have the same address and protocol, regardless of name.
fn same(one: &GivenSocket, other: &GivenSocket) -> bool {
    (one.address, one.protocol) == (other.address, other.protocol)
}

/// Whether one of these processes has bound the socket's port itself, as far as `/proc` reveals.
fn listens(processes: &[i32], asked: &GivenSocket) -> bool {
    if processes.is_empty() {
        return false;
    }
    let table = asked.protocol.word();
    let port = format!(":{:04X}", asked.address.port());
    // proc_pid_net(5): the local address is the second field, the inode the tenth.
    let inodes: Vec<String> = [table.to_owned(), format!("{table}6")]
        .into_iter()
        .filter_map(|name| fs::read_to_string(format!("/proc/self/net/{name}")).ok())
        .flat_map(|text| {
            let of_port = text.lines().filter_map(|line| {
                let fields: Vec<&str> = line.split_whitespace().collect();
                let inode = fields.get(9).filter(|_| fields[1].ends_with(&port))?;
                Some(format!("socket:[{inode}]"))
            });
            of_port.collect::<Vec<_>>()
        })
        .collect();
    let has_one = |pid: &i32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files
            .filter_map(|file| fs::read_link(file.path()).ok())
            .any(|link| inodes.iter().any(|inode| link == Path::new(inode)))
    };
    !inodes.is_empty() && processes.iter().any(has_one)
}

/// Opens `asked`, which is one of `all` the sockets of a service.
fn new(asked: &GivenSocket, all: &[GivenSocket]) -> nix::Result<OwnedFd> {
    let kind = if asked.protocol == Protocol::Udp { SockType::Datagram } else { SockType::Stream };
    let port = asked.address.port();
    let has_ipv4 =
        |one: &GivenSocket| one.address.is_ipv4() && (one.address.port(), one.protocol) == (port, asked.protocol);
    let versions = if all.iter().any(has_ipv4) { Versions::Ipv6 } else { Versions::Both };
    match inet::bind(asked.address, kind, versions) {
        // The wildcard address on a host without IPv6.
        Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) if asked.address.ip().is_unspecified() => {
            inet::bind(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port), kind, versions)
        }
        socket => socket,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::path::Path;

    use narun_core::plan::Check;
    use narun_core::testing::plan;

    use super::*;

    #[test]
    fn a_socket_stays_open_until_its_service_does_not_ask_for_it() {
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap();
        let asked = GivenSocket { name: "http".into(), address, protocol: Protocol::Tcp };
        let plan = LaunchPlan { sockets: vec![asked], ..plan(Path::new("/bin/true")) };
        let mut sockets = Sockets::default();
        let error = sockets.open(&plan, &[]).unwrap_err();
        let told = format!(
            "cannot listen on tcp `{address}` (`http`): address already in use; `ss -ltnup` shows which process is using it"
        );
        assert_eq!(error, ShellError::Temporary(told));
        let own = [std::process::id().cast_signed()];
        assert!(sockets.open(&plan, &own).unwrap_err().to_string().ends_with("stop the service and start it again"));
        let check = Check { placeholder: None, refresh: None, probe: None };
        sockets.open(&LaunchPlan { check: Some(check), ..plan.clone() }, &own).unwrap();
        drop(free);
        sockets.open(&plan, &[]).unwrap();
        sockets.open(&plan, &[]).unwrap();
        assert_eq!(sockets.of(&plan).len(), 1);
        sockets.keep(std::slice::from_ref(&plan.instance.service));
        TcpStream::connect(address).unwrap();
        sockets.keep(&[]);
        TcpStream::connect(address).unwrap_err();
    }
}
