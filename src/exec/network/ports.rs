//! The published ports of a keeper's runs. Shell.
//!
//! The table translates the packets. A socket that never receives any is bound to each port, so that the kernel reports
//! a conflict with another program, whichever starts first.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::sys::socket::SockType;

use narun_core::confinement::Protocol;
use narun_core::ids::InstanceId;
use narun_core::ports::GivenPort;
use narun_core::reason::Reason;
use narun_core::shell_error::ShellError;
use narun_sys::cause::Cause;
use narun_sys::inet::{self, Versions};

use super::kernel::conntrack;
use super::rules::{HostPort, Key, Table, Translations};

#[derive(Default)]
pub(super) struct Ports {
    held: BTreeMap<HostPort, Held>,
    /// The entries that are in the table.
    applied: Translations,
}

struct Held {
    _socket: OwnedFd,
    instance: InstanceId,
    /// The instance's runs, oldest first. There are two during a start-first update.
    claims: Vec<Claim>,
}

struct Claim {
    to: SocketAddrV4,
    is_stopping: bool,
}

impl Ports {
    /// Reserves the ports of the run with this address. After a failure, the caller releases the address.
    pub(super) fn claim(
        &mut self,
        instance: &InstanceId,
        run: Ipv4Addr,
        ports: &[GivenPort],
    ) -> Result<(), ShellError> {
        for given in ports {
            let (Some(published), Some(port), Some(inner)) = (given.published, given.port, given.inner()) else {
                continue;
            };
            let failed = |errno| match errno {
                Errno::EADDRINUSE => ShellError::temporary(Reason::PortInUse { port, name: given.name.clone() }),
                _ => narun_core::permanent!("cannot publish port {port} (`{}`): {}", given.name, Cause::from(errno)),
            };
            let address = match published.address.filter(|address| !address.is_unspecified()) {
                Some(IpAddr::V6(_)) => return Err(failed(Errno::EAFNOSUPPORT)),
                Some(IpAddr::V4(address)) => Some(address),
                None => None,
            };
            let held = match self.held.entry(HostPort { address, protocol: published.protocol, port }) {
                Entry::Occupied(held) if held.get().instance == *instance => held.into_mut(),
                Entry::Occupied(_) => return Err(failed(Errno::EADDRINUSE)),
                Entry::Vacant(free) => {
                    let socket = reserve(free.key()).map_err(failed)?;
                    free.insert(Held { _socket: socket, instance: instance.clone(), claims: Vec::new() })
                }
            };
            held.claims.push(Claim { to: SocketAddrV4::new(run, inner), is_stopping: false });
        }
        Ok(())
    }

    pub(super) fn stopping(&mut self, run: Ipv4Addr) {
        let claims = self.held.values_mut().flat_map(|held| &mut held.claims);
        claims.filter(|claim| *claim.to.ip() == run).for_each(|claim| claim.is_stopping = true);
    }

    pub(super) fn release(&mut self, run: Ipv4Addr) {
        self.held.retain(|_, held| {
            held.claims.retain(|claim| *claim.to.ip() != run);
            !held.claims.is_empty()
        });
    }

    /// Each port leads to its oldest run that is not stopping. The node stops a run only after its successor is ready.
    fn wanted(&self) -> Translations {
        let target = |held: &Held| Some(held.claims.iter().min_by_key(|claim| claim.is_stopping)?.to);
        self.held.iter().filter_map(|(port, held)| Some((Key::Port(*port), target(held)?))).collect()
    }

    /// Makes the table match the claims.
    pub(super) fn apply(&mut self, table: &mut Table) -> nix::Result<()> {
        let wanted = self.wanted();
        let changed = wanted.keys().chain(self.applied.keys()).filter(|key| wanted.get(key) != self.applied.get(key));
        let udp_port = |key: &Key| match key {
            Key::Port(HostPort { protocol: Protocol::Udp, port, .. }) => Some(*port),
            _ => None,
        };
        let udp_ports: BTreeSet<u16> = changed.filter_map(udp_port).collect();
        table.update(&mut self.applied, wanted)?;
        // A flow keeps its first translation for as long as its client keeps sending.
        if !udp_ports.is_empty()
            && let Err(error) = conntrack::forget_udp(&udp_ports)
        {
            tracing::warn!(%error, "cannot reset the UDP flows of a published port");
        }
        Ok(())
    }
}

fn reserve(port: &HostPort) -> nix::Result<OwnedFd> {
    let kind = if port.protocol == Protocol::Udp { SockType::Datagram } else { SockType::Stream };
    inet::bind(SocketAddr::from((port.address.unwrap_or(Ipv4Addr::UNSPECIFIED), port.port)), kind, Versions::Both)
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ServiceName;
    use narun_core::ports::Published;

    use super::*;

    #[test]
    fn a_port_moves_to_the_next_run_of_its_instance_only() {
        let instance = |index| InstanceId { service: ServiceName::new("web").unwrap(), index };
        let address = Some(Ipv4Addr::LOCALHOST.into());
        let published = Some(Published { target: Some(80), protocol: Protocol::Tcp, address });
        let given = [GivenPort { name: "http".into(), wanted: None, port: Some(0), published }];
        let [old, new, other] = [2, 3, 4].map(|last| Ipv4Addr::new(10, 87, 0, last));
        let targets = |ports: &Ports| ports.wanted().values().map(|to| *to.ip()).collect::<Vec<_>>();
        let mut ports = Ports::default();
        ports.claim(&instance(0), old, &given).unwrap();
        ports.claim(&instance(0), new, &given).unwrap();
        assert_eq!(
            ports.claim(&instance(1), other, &given).unwrap_err().to_string(),
            "port 0 (`http`) is in use on this node"
        );
        assert_eq!(targets(&ports), [old]);
        ports.stopping(old);
        assert_eq!(targets(&ports), [new]);
        ports.release(new);
        assert_eq!(targets(&ports), [old], "a stopping run keeps a port that has no other run");
        ports.release(old);
        assert!(ports.held.is_empty());
    }
}
