//! The user-defined settings of one node: labels, drain state, and volumes to delete. Pure.
//!
//! The document `node/<key>` holds the settings as whole revisions, like a service's document. If both sides of a
//! partition change them, the same change wins everywhere. Every member stores them, so they can be changed while the
//! node is down and survive restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use narun_core::ids::NodeKey;
use narun_core::time::Wall;

use crate::roster::HeldVolume;

/// Longest host name in bytes (RFC 1035).
const HOST_LEN_MAX: usize = 255;

/// A revision of one node's settings.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct NodeSettings {
    /// Counted from 1.
    #[n(0)]
    pub number: u32,
    /// Overrides for the labels that the node was started with. `None` removes a label.
    #[n(1)]
    pub labels: BTreeMap<String, Option<String>>,
    #[n(2)]
    pub drained: Option<Drained>,
    /// The node that accepted this revision.
    #[n(3)]
    pub author: NodeKey,
    /// The time of the change, by the author's clock.
    #[n(4)]
    pub at: Wall,
    /// `HOST:PORT` addresses of the node, in addition to those that it reports.
    #[n(5)]
    #[cbor(default)]
    pub addresses: Vec<String>,
    /// Volumes that the node must delete.
    #[n(6)]
    #[cbor(default)]
    pub discarded: Vec<HeldVolume>,
    /// Volumes, deleted or still to be deleted, that the node must not keep for a day.
    #[cbor(n(7), skip_if = "Vec::is_empty")]
    pub purged: Vec<HeldVolume>,
    /// Deleted volumes that the node must restore.
    #[cbor(n(8), skip_if = "Vec::is_empty")]
    pub undeleted: Vec<HeldVolume>,
    /// Replaces the ingress ports that the node was started with.
    #[n(9)]
    pub ingress: Option<IngressPorts>,
}

/// The addresses on which a node accepts clients. The default is no ingress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct IngressPorts {
    #[n(0)]
    pub http: Option<SocketAddr>,
    #[n(1)]
    pub https: Option<SocketAddr>,
}

/// Whether `text` has the form `HOST:PORT`. The name is not resolved.
pub fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_port = port.parse::<u16>().is_ok() && port.bytes().all(|byte| byte.is_ascii_digit());
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => return is_port && inner.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host,
    };
    let is_plain = host.chars().all(|c| !c.is_whitespace() && !c.is_control() && !"/[]:@".contains(c));
    is_port && !host.is_empty() && host.len() <= HOST_LEN_MAX && is_plain
}

/// A drain request.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Drained {
    /// When the drain was requested, by the clock of the node that received the request.
    #[n(0)]
    pub since: Wall,
    /// The name of the node that received the request.
    #[n(1)]
    pub asked_at: String,
}

impl NodeSettings {
    /// Applies the label overrides to `labels`.
    pub fn over(&self, labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut labels = labels.clone();
        for (key, value) in &self.labels {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
        labels
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_lie_over_the_labels_of_the_start() {
        let settings = NodeSettings {
            ingress: None,
            number: 3,
            labels: BTreeMap::from([("zone".into(), Some("b".into())), ("disk".into(), None), ("gone".into(), None)]),
            drained: Some(Drained { since: Wall(5), asked_at: "n2".into() }),
            author: NodeKey([2; 32]),
            at: Wall(5),
            addresses: vec!["10.0.0.2:7470".into()],
            discarded: Vec::new(),
            purged: Vec::new(),
            undeleted: Vec::new(),
        };
        let start =
            BTreeMap::from([("zone".into(), "a".into()), ("disk".into(), "ssd".into()), ("x".into(), "y".into())]);
        let labels = settings.over(&start);
        assert_eq!(labels, BTreeMap::from([("zone".into(), "b".into()), ("x".into(), "y".into())]));
        assert_eq!(settings.over(&labels), labels, "what a node reports may be looked at through them again");
        assert_eq!(minicbor::decode::<NodeSettings>(&settings.encode()).unwrap(), settings);
    }
}
