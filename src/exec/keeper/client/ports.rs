//! Assigns ports to this node's instances. Shell: asks the kernel whether a port is free.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use narun_core::confinement::{Network, Protocol};
use narun_core::ids::RunId;
use narun_core::plan::{Kept, LaunchPlan};
use narun_core::ports::{GivenPort, choose};
use narun_core::reason::Reason;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_sys::inet::is_in_use;

use crate::network;

/// The ports assigned to runs. They must be remembered because a program does not listen immediately.
#[derive(Debug, Default)]
pub(super) struct Ports {
    given: BTreeMap<u16, Given>,
}

#[derive(Debug)]
struct Given {
    run: RunId,
    _reservation: Option<UnixDatagram>,
}

/// Reserves a port against other nodes on this host, which prefer the same port for an instance of the same name. Like
/// a port, an abstract socket belongs to the network namespace and ends with its process.
fn reserve(port: u16) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("narun/port/{port}"))?)
}

impl Ports {
    /// Replaces the assignments with those in a keeper's table.
    pub(super) fn adopt(&mut self, kept: &[Kept]) {
        self.given.clear();
        let alive = kept.iter().filter(|kept| kept.ended.is_none());
        let ports = alive.flat_map(|kept| kept.plan.ports.iter().map(|port| (port.port, kept.plan.run)));
        let given = |(port, run): (Option<u16>, _)| Some((port?, Given { run, _reservation: reserve(port?).ok() }));
        self.given.extend(ports.filter_map(given));
    }

    /// Assigns a program's ports and adds them to its environment. Fails if a requested port is in use.
    pub(super) fn give(&mut self, plan: &mut LaunchPlan) -> Result<(), ShellError> {
        if plan.ports.iter().all(|port| port.port.is_some()) {
            return Ok(());
        }
        if plan.network.is_none() || !network::is_available() {
            plan.ports.iter_mut().for_each(GivenPort::unpublish);
        }
        let is_shared = plan.confinement.network == Network::Host;
        for port in &mut plan.ports {
            let is_udp = port.published.is_some_and(|published| published.protocol == Protocol::Udp);
            let is_free = |port: u16| match is_udp {
                true => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok(),
                false => !is_shared || !is_in_use(port),
            };
            let mut reservation = None;
            let is_available = |port: u16| {
                if self.given.contains_key(&port) || !is_free(port) {
                    return false;
                }
                match is_shared.then(|| reserve(port)) {
                    Some(Err(error)) if error.kind() == io::ErrorKind::AddrInUse => return false,
                    reserved => reservation = reserved.and_then(Result::ok),
                }
                true
            };
            let chosen = match port.wanted {
                // The keeper reports a conflict, and lets the runs of one instance share a published port.
                Some(wanted) if port.published.is_some() || is_free(wanted) => wanted,
                Some(wanted) => {
                    return Err(ShellError::temporary(Reason::PortInUse { port: wanted, name: port.name.clone() }));
                }
                None => choose(&plan.instance, &port.name, is_available)
                    .ok_or_else(|| temporary!("this node has no free port for `{}`", port.name))?,
            };
            port.port = Some(chosen);
            if is_shared {
                self.given.insert(chosen, Given { run: plan.run, _reservation: reservation });
            }
        }
        plan.tell_ports();
        Ok(())
    }

    /// Releases the ports of a finished run.
    pub(super) fn ended(&mut self, run: &RunId) {
        self.given.retain(|_, given| given.run != *run);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::path::Path;

    use narun_core::testing::plan;

    use super::*;

    #[test]
    fn programs_get_ports_that_nobody_has() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let used = listener.local_addr().unwrap().port();
        let mut ports = Ports::default();
        let mut ask = |run: u8, wanted| {
            let port = GivenPort { name: "http".into(), wanted, port: None, published: None };
            let mut plan = LaunchPlan { run: RunId([run; 16]), ports: vec![port], ..plan(Path::new("/bin/true")) };
            ports.give(&mut plan).map(|()| (plan.ports[0].port.unwrap(), plan.env.last().cloned().unwrap()))
        };
        let (first, told) = ask(1, None).unwrap();
        assert_eq!(told, ("NARUN_PORT_HTTP".to_owned(), first.to_string()));
        assert_ne!(ask(2, None).unwrap().0, first);
        let error = ask(3, Some(used)).unwrap_err();
        assert_eq!(error.to_string(), format!("port {used} (`http`) is in use on this node"));
        drop(listener);
        assert_eq!(ask(3, Some(used)).unwrap().0, used);
        ports.ended(&RunId([1; 16]));
        assert!(!ports.given.contains_key(&first));
    }

    #[test]
    fn two_nodes_on_one_host_do_not_give_a_port_twice_before_its_program_listens() {
        let ask = |ports: &mut Ports| {
            let port = GivenPort { name: "slow".into(), wanted: None, port: None, published: None };
            let mut plan = LaunchPlan { ports: vec![port], ..plan(Path::new("/bin/true")) };
            ports.give(&mut plan).unwrap();
            plan.ports[0].port.unwrap()
        };
        let (mut one, mut other) = (Ports::default(), Ports::default());
        assert_ne!(ask(&mut one), ask(&mut other));
    }
}
