//! What `narun setup` knows about a host. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ssh::destination::Destination;

/// The default ports of a node, for other nodes and for their proxies.
pub(super) const NODE_PORTS: [u16; 2] = [7470, 7472];

pub(super) const INGRESS_PORTS: [u16; 2] = [80, 443];

/// Prints the facts as `NAME=VALUE`. It needs nothing that a minimal installation lacks.
pub(super) const INSPECTION: &str = r#"
echo "system=$(uname -s)"
echo "machine=$(uname -m)"
echo "name=$(uname -n)"
echo "time=$(date +%s)"
echo "identity=$(cat /proc/sys/kernel/random/boot_id) $(readlink /proc/self/ns/net)"
echo "free=$(df -Pk /var/lib | { read -r _; read -r _ _ _ free _; echo "$free"; })"
echo "ports=$(cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | sed -n 's/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) [^ ]* 0A .*/\1/p' | tr '\n' ' ')"
[ ! -d /run/systemd/system ] || echo systemd=
! systemctl cat narun.service >/dev/null 2>&1 || echo unit=
[ ! -e "$NARUN_DATA_DIR/identity.key" ] || echo data=
! LC_ALL=C ufw status 2>/dev/null | grep -q '^Status: active' || echo firewall=ufw
! firewall-cmd --state >/dev/null 2>&1 || echo firewall=firewalld
if program=$(command -v narun); then
    echo "program=$program"
    echo "version=$(narun --version 2>&1 | head -n 1)"
    echo "report=$(narun probe 2>/dev/null)"
fi
"#;

/// What `narun probe` prints.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Report {
    pub(super) addresses: Vec<IpAddr>,
    /// The cluster that the data directory belongs to.
    pub(super) cluster: Option<String>,
    /// The name of the node, if it runs.
    pub(super) node: Option<String>,
    /// As in [`NODE_PORTS`].
    pub(super) ports: [u16; 2],
    /// Why the node or its data directory cannot be examined.
    pub(super) error: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) destination: Destination,
    values: BTreeMap<String, String>,
    /// `None` unless a current narun is installed.
    pub(super) report: Option<Report>,
    /// How far its clock is ahead of this computer's, in seconds.
    pub(super) skew: i64,
}

impl Facts {
    /// Reads the output of [`INSPECTION`]. `now` is in seconds since 1970.
    pub(super) fn parse(destination: Destination, text: &str, now: i64) -> Self {
        let values = text.lines().filter_map(|line| line.split_once('='));
        let values: BTreeMap<_, _> = values.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect();
        let report = values.get("report").and_then(|text| serde_json::from_str(text).ok());
        let skew = values.get("time").and_then(|time| time.parse::<i64>().ok()).map_or(0, |time| time - now);
        Self { destination, values, report, skew }
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The architecture, as packages name it.
    pub(super) fn arch(&self) -> &str {
        arch_name(self.get("machine"))
    }

    pub(super) fn cluster(&self) -> Option<&str> {
        self.report.as_ref()?.cluster.as_deref()
    }

    /// The name of its node, if that runs.
    pub(super) fn node(&self) -> Option<&str> {
        self.report.as_ref()?.node.as_deref()
    }

    /// The first of these TCP ports on which a program listens.
    pub(super) fn busy(&self, ports: [u16; 2]) -> Option<u16> {
        ports.into_iter().find(|port| self.get("ports").split(' ').any(|it| u16::from_str_radix(it, 16) == Ok(*port)))
    }

    /// How to open TCP ports in its firewall.
    pub(super) fn how_to_open(&self, [one, other]: [u16; 2]) -> String {
        match self.get("firewall") {
            "ufw" => format!("run `ufw allow {one},{other}/tcp` on {}", self.destination),
            "firewalld" => format!(
                "run `firewall-cmd --permanent --add-port={one}/tcp --add-port={other}/tcp && firewall-cmd --reload` on {}",
                self.destination
            ),
            _ => format!("open TCP ports {one} and {other} of {}, also in your provider's firewall", self.destination),
        }
    }
}

/// The name of an architecture in packages and platforms.
pub(crate) fn arch_name(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
