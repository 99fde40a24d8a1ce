//! Tests whether the hosts reach each other's ports, and chooses their addresses. Shell, with a pure judgement.

use std::collections::BTreeSet;

use super::facts::Facts;
use super::shell::Shell;
use crate::console::failure::Failure;
use crate::ssh::destination::bracketed;
use crate::ssh::process::host_name;

/// The lines of `narun probe --ports`.
pub(super) const LISTENING: &str = "listening";
pub(super) const REACHED: &str = "reached";

/// How many addresses of a host's interfaces are tried.
const ADDRESSES_MAX: usize = 6;

/// How many blocked connections are listed.
const BLOCKED_SHOWN: usize = 6;

/// How a host may be reached.
pub(super) struct Target {
    /// The addresses of its interfaces, which a node advertises by itself.
    own: Vec<String>,
    /// The name that `ssh` connects to. Behind NAT, no interface has that address.
    public: Option<String>,
    ports: [u16; 2],
}

/// The result of the test.
pub(super) struct Links {
    targets: Vec<Target>,
    /// For each host, the `HOST:PORT` that it has reached.
    reached: Vec<BTreeSet<String>>,
}

impl Target {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.own.iter().chain(&self.public)
    }
}

impl Links {
    pub(super) async fn test(shells: &mut [Shell], hosts: &[Facts]) -> Result<Self, Failure> {
        let mut targets = Vec::new();
        for host in hosts {
            let report = host.report.clone().unwrap_or_default();
            let own: Vec<_> =
                report.addresses.iter().take(ADDRESSES_MAX).map(|ip| bracketed(&ip.to_string())).collect();
            let public = host_name(&host.destination).await.map(|it| bracketed(&it)).filter(|it| !own.contains(it));
            targets.push(Target { own, public, ports: report.ports });
        }
        for shell in shells.iter_mut() {
            shell.start("test its ports", "narun probe --ports <&3").await?;
            shell.expect(LISTENING).await?;
        }
        for (from, shell) in shells.iter_mut().enumerate() {
            let others = targets.iter().enumerate().filter(|(to, _)| *to != from).map(|(_, target)| target);
            let addresses =
                others.flat_map(|it| it.names().flat_map(|name| it.ports.map(|port| format!("{name}:{port}"))));
            shell.send(format!("{}\n", addresses.collect::<Vec<_>>().join(" ")).as_bytes()).await?;
        }
        let mut reached = Vec::new();
        for shell in shells.iter_mut() {
            reached.push(shell.expect(REACHED).await?.split(' ').map(str::to_owned).collect());
        }
        for shell in shells {
            shell.send(b"\n").await?;
            shell.finish().await?;
        }
        Ok(Self { targets, reached })
    }

    /// The names of `to` at which `from` reaches these ports. One that several hosts have identifies none of them.
    fn names(&self, from: usize, to: usize, ports: &[u16]) -> Vec<&String> {
        let is_unique = |name: &&String| self.targets.iter().filter(|it| it.names().any(|it| it == *name)).count() == 1;
        let is_open = |name: &&String| ports.iter().all(|port| self.reached[from].contains(&format!("{name}:{port}")));
        self.targets[to].names().filter(is_unique).filter(is_open).collect()
    }

    /// The address at which `from` reaches the node of `to`.
    pub(super) fn address(&self, from: usize, to: usize) -> Option<String> {
        let ports = self.targets[to].ports;
        Some(format!("{}:{}", self.names(from, to, &ports).first()?, ports[0]))
    }

    /// The addresses that a new node must advertise. Empty if those of its interfaces suffice.
    pub(super) fn advertised(&self, to: usize) -> BTreeSet<String> {
        let Target { public, ports, .. } = &self.targets[to];
        let used = (0..self.targets.len()).filter(|from| *from != to).filter_map(|from| self.address(from, to));
        let used: BTreeSet<String> = used.collect();
        let needs_public = public.as_ref().is_some_and(|name| used.contains(&format!("{name}:{}", ports[0])));
        if needs_public { used } else { BTreeSet::new() }
    }

    /// Fails unless every host reaches every other.
    pub(super) fn check(&self, hosts: &[Facts]) -> Result<(), Failure> {
        let pairs = (0..hosts.len()).flat_map(|to| (0..hosts.len()).map(move |from| (from, to)));
        let blocked: Vec<_> = pairs.filter(|(from, to)| from != to && self.address(*from, *to).is_none()).collect();
        let Some(&(_, first)) = blocked.first() else { return Ok(()) };
        let line = |&(from, to): &(usize, usize)| {
            let ports = self.targets[to].ports;
            let port = ports.into_iter().find(|port| self.names(from, to, &[*port]).is_empty()).unwrap_or(ports[1]);
            let tried = self.targets[to].names().map(String::as_str).collect::<Vec<_>>().join(", ");
            format!("\n  {} cannot reach port {port} of {} ({tried})", hosts[from].destination, hosts[to].destination)
        };
        let lines: String = blocked.iter().take(BLOCKED_SHOWN).map(line).collect();
        let more = if blocked.len() > BLOCKED_SHOWN { "\n  and others" } else { "" };
        Err(Failure::failed(format!("the hosts cannot reach each other:{lines}{more}"))
            .hint(format!("{}; then repeat the command", hosts[first].how_to_open(self.targets[first].ports))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_behind_nat_advertises_the_name_that_works() {
        let target = |own: &[&str], public: &str| Target {
            own: own.iter().map(ToString::to_string).collect(),
            public: Some(public.to_owned()),
            ports: [1, 2],
        };
        let reached = |text: &str| text.split(' ').map(str::to_owned).collect();
        let mut links = Links {
            targets: vec![target(&["shared", "a"], "a.example"), target(&["shared", "b"], "b.example")],
            reached: vec![reached("shared:1 shared:2 b:1 b.example:1 b.example:2"), reached("a:1 a:2 a.example:1")],
        };
        assert_eq!((links.advertised(0), links.advertised(1)), ([].into(), ["b.example:1".to_owned()].into()));
        assert_eq!(links.address(1, 0).as_deref(), Some("a:1"));
        links.reached[0].remove("b.example:2");
        assert_eq!(links.address(0, 1), None);
    }
}
