//! Chooses the ports of programs and passes them in arguments and environment variables. Pure.

use std::net::IpAddr;

use crate::confinement::Protocol;
use crate::ids::InstanceId;
use crate::plan::{LaunchPlan, STEP_VARIABLES};

/// The range for automatic ports. It is below Linux's ephemeral range (ip(7), `ip_local_port_range`).
const CHOSEN: std::ops::Range<u16> = 20_000..32_000;

/// A port of a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenPort {
    #[n(0)]
    pub name: String,
    /// The requested port. `None` means any free port.
    #[n(1)]
    pub wanted: Option<u16>,
    /// The assigned port; `None` before the start.
    #[n(2)]
    pub port: Option<u16>,
    /// How the port leads into an own network. `None` means that the program listens on the host's port itself.
    #[n(3)]
    pub published: Option<Published>,
}

/// A port of the host that leads to a port in a run's own network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Published {
    /// The port in the run's network. `None` means the same number as on the host.
    #[n(0)]
    pub target: Option<u16>,
    #[n(1)]
    pub protocol: Protocol,
    /// `None` means all IPv4 addresses of the host.
    #[n(2)]
    pub address: Option<IpAddr>,
}

impl GivenPort {
    /// The port on which the program listens, once the ports are assigned.
    pub fn inner(&self) -> Option<u16> {
        self.published.and_then(|published| published.target).or(self.port)
    }

    /// Makes the program's port a port of the host, for a run that cannot have its own network.
    pub fn unpublish(&mut self) {
        self.wanted = self.published.take().and_then(|published| published.target).or(self.wanted);
    }
}

/// Chooses a port for an instance. The choice is stable while the port is free, so that clients can find it again.
/// Returns `None` if all ports are in use.
pub fn choose(instance: &InstanceId, name: &str, mut is_free: impl FnMut(u16) -> bool) -> Option<u16> {
    let hash = blake3::hash(format!("{instance}/{name}").as_bytes());
    let first = u16::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1]]) % (CHOSEN.end - CHOSEN.start);
    let mut all = (CHOSEN.start + first..CHOSEN.end).chain(CHOSEN.start..CHOSEN.start + first);
    all.find(|port| is_free(*port))
}

/// The name of the variable that holds the number of a port.
pub fn variable_name(port: &str) -> String {
    format!("NARUN_PORT_{}", port.to_uppercase().replace('-', "_"))
}

impl LaunchPlan {
    /// Sets a variable for each port, and substitutes references to ports in arguments and variables. The ports must
    /// already be assigned.
    pub fn tell_ports(&mut self) {
        let variable = |port: &GivenPort| (variable_name(&port.name), port.inner().unwrap_or_default().to_string());
        let mut known: Vec<(String, String)> = self.ports.iter().map(variable).collect();
        self.env.retain(|(name, _)| !known.iter().any(|(port, _)| port == name));
        let own = known.clone();
        known.extend(self.env.iter().find(|(name, _)| name == "NARUN_REPLICA_INDEX").cloned());
        // A step's context holds inputs and outputs, which are data and not part of the specification.
        let variables = self.env.iter_mut().filter(|(name, _)| !STEP_VARIABLES.contains(&name.as_str()));
        let texts = self.args.iter_mut().chain(variables.map(|(_, value)| value));
        texts.for_each(|text| *text = filled(text, &known));
        self.env.extend(own);
    }
}

/// Substitutes `${NAME}` for each known name. `$${NAME}` yields a literal `${NAME}`, and unknown names are left
/// unchanged.
pub fn filled(text: &str, known: &[(String, String)]) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        let (before, from) = rest.split_at(at);
        let found = known
            .iter()
            .find(|(name, _)| from[2..].strip_prefix(name.as_str()).is_some_and(|end| end.starts_with('}')));
        let Some((name, value)) = found else {
            out.push_str(before);
            out.push_str("${");
            rest = &from[2..];
            continue;
        };
        match before.strip_suffix('$') {
            Some(before) => out.push_str(&format!("{before}${{{name}}}")),
            None => out.push_str(&format!("{before}{value}")),
        }
        rest = &from[name.len() + 3..];
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ServiceName;

    #[test]
    fn an_instance_keeps_its_port_while_that_is_free() {
        let instance = |index| InstanceId { service: ServiceName::new("web").unwrap(), index };
        let port = choose(&instance(0), "http", |_| true).unwrap();
        assert_eq!(choose(&instance(0), "http", |_| true), Some(port));
        assert_ne!(choose(&instance(1), "http", |_| true), Some(port));
        assert_ne!(choose(&instance(0), "admin", |_| true), Some(port));
        let next = choose(&instance(0), "http", |other| other != port).unwrap();
        assert!(next != port && CHOSEN.contains(&next));
        assert_eq!(choose(&instance(0), "http", |_| false), None);
    }

    #[test]
    fn names_of_ports_are_filled_in_and_nothing_else() {
        let known = [("NARUN_PORT_HTTP".to_owned(), "20001".to_owned())];
        for (text, wanted) in [
            ("--listen=127.0.0.1:${NARUN_PORT_HTTP}", "--listen=127.0.0.1:20001"),
            ("${NARUN_PORT_HTTP}${NARUN_PORT_HTTP}", "2000120001"),
            (
                "$${NARUN_PORT_HTTP} ${HOME} $${HOME} ${NARUN_PORT_HTTPS} ${",
                "${NARUN_PORT_HTTP} ${HOME} $${HOME} ${NARUN_PORT_HTTPS} ${",
            ),
            ("$NARUN_PORT_HTTP", "$NARUN_PORT_HTTP"),
            ("ü${NARUN_PORT_HTTP}ü", "ü20001ü"),
        ] {
            assert_eq!(filled(text, &known), wanted);
        }
    }
}
