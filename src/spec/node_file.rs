//! The file of `narun start --config`, parsed by the same rules as specifications. Pure.

use std::collections::BTreeMap;

use crate::fields::{Absent, Field, Shape, field};
use crate::mistake::{Mistake, Mistakes};
use crate::tree::{self, Fields, Node, TreeError};
use crate::{check, words};

/// Maximum number of advertised addresses: far more than hosts have.
const ADVERTISE_MAX: usize = 64;

/// Maximum number of trusted proxies, each an address or a network.
const PROXIES_MAX: usize = 64;

/// Maximum number of concurrent jobs on a node. This many jobs with the longest descriptions fit in one message.
pub const SLOTS_MAX: u64 = 200;

/// Maximum of `ingress_connections`. Linux allows a process about a million open files by default.
pub const CONNECTIONS_MAX: u64 = 1_000_000;

const FIELDS: &[Field] = &[
    field("name", Shape::Text(&words::TEXT), Absent::Unlike, "the node's name"),
    field("listen", Shape::Text(&words::TEXT), Absent::Unlike, "the address to listen on for other nodes"),
    field("advertise", Shape::List(&Shape::Text(&words::TEXT), ADVERTISE_MAX), Absent::Empty, "addresses to advertise"),
    field("labels", Shape::Labels, Absent::Empty, "the node's labels"),
    field("dns", Shape::Text(&words::TEXT), Absent::Unlike, "the address to serve DNS for services on"),
    field("slots", Shape::Whole(0, SLOTS_MAX), Absent::Unlike, "the maximum number of concurrent jobs"),
    field("store_limit", Shape::Text(&words::TEXT), Absent::Unlike, "the disk limit for binaries and files"),
    field("upload_limit", Shape::Text(&words::TEXT), Absent::Unlike, "the rate limit for uploads to other nodes"),
    field("repair_limit", Shape::Text(&words::TEXT), Absent::Unlike, "the rate limit for replacing lost copies"),
    field("http", Shape::Text(&words::TEXT), Absent::Unlike, "the address to serve the API on over HTTPS"),
    field("http_plain", Shape::Flag, Absent::Unlike, "whether to also serve other hosts over plain HTTP"),
    field("http_certificate", Shape::Text(&words::PATH), Absent::Unlike, "the TLS certificate"),
    field("http_key", Shape::Text(&words::PATH), Absent::Unlike, "the key of the certificate"),
    field("http_proxies", Shape::List(&Shape::Text(&words::TEXT), PROXIES_MAX), Absent::Empty, "trusted proxies"),
    field("ingress", Shape::Flag, Absent::Unlike, "whether to serve routes on ports 80 and 443"),
    field("ingress_http", Shape::Text(&words::TEXT), Absent::Unlike, "the address to serve routes on over plain HTTP"),
    field("ingress_https", Shape::Text(&words::TEXT), Absent::Unlike, "the address to serve routes on over TLS"),
    field("ingress_trust", Shape::List(&Shape::Text(&words::TEXT), PROXIES_MAX), Absent::Empty, "trusted proxies"),
    field("ingress_connections", Shape::Whole(1, CONNECTIONS_MAX), Absent::Unlike, "the limit of client connections"),
    field("tunnel_port", Shape::Whole(0, 65_535), Absent::Unlike, "the port for the proxies of other nodes"),
    field("data_dir", Shape::Text(&words::PATH), Absent::Unlike, "the data directory"),
];

/// A node's configuration file. Names and addresses are validated later, with those from the command line.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeFile {
    pub name: Option<String>,
    /// The address to listen on, `HOST:PORT`.
    pub listen: Option<String>,
    /// The addresses at which other nodes reach this node.
    pub advertise: Vec<String>,
    pub labels: BTreeMap<String, String>,
    /// The address to serve DNS on.
    pub dns: Option<String>,
    /// The maximum number of concurrent jobs.
    pub slots: Option<u32>,
    /// The disk limit for binaries and files.
    pub store_limit: Option<String>,
    /// The rate limit for uploads to other nodes.
    pub upload_limit: Option<String>,
    /// The rate limit for replacing lost copies.
    pub repair_limit: Option<String>,
    /// The address to serve the API on over HTTPS.
    pub http: Option<String>,
    /// Whether to also serve other hosts over plain HTTP.
    pub http_plain: Option<bool>,
    /// The TLS certificate.
    pub http_certificate: Option<String>,
    /// The key of the certificate.
    pub http_key: Option<String>,
    /// Trusted proxies.
    pub http_proxies: Vec<String>,
    /// Whether to serve routes on the default ports.
    pub ingress: Option<bool>,
    /// The address to serve routes on over plain HTTP.
    pub ingress_http: Option<String>,
    /// The address to serve routes on over TLS.
    pub ingress_https: Option<String>,
    /// The load balancers that the ingress trusts.
    pub ingress_trust: Vec<String>,
    /// The maximum number of client connections.
    pub ingress_connections: Option<u32>,
    /// The port for the proxies of other nodes.
    pub tunnel_port: Option<u16>,
    /// The data directory, as it was written.
    pub data_dir: Option<String>,
}

impl NodeFile {
    /// Parses and validates the file's text. Returns all errors.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        let tree = Node::read(text).map_err(|error| match error {
            TreeError::Empty => Mistake::new("", "it is empty"),
            error => Mistake::new("", error.to_string()),
        })?;
        let Node::Map(mut top) = tree else {
            let message = format!("found {}, expected a map of fields, such as `name: n1`", tree.described());
            return Err(Mistake::new("", message).into());
        };
        labels_without_value(&mut top);
        let mut mistakes = Vec::new();
        check::fields(FIELDS, &top, "", &mut mistakes);
        Mistakes::check(mistakes)?;
        let text = |name: &str| tree::field(&top, name).and_then(Node::text).map(str::to_owned);
        let whole = |name: &str| match tree::field(&top, name) {
            Some(Node::Whole(number, _)) => u32::try_from(*number).ok(),
            _ => None,
        };
        let texts = |name: &str| match tree::field(&top, name) {
            Some(Node::List(list)) => list.iter().filter_map(Node::text).map(str::to_owned).collect(),
            _ => Vec::new(),
        };
        let flag = |name: &str| match tree::field(&top, name) {
            Some(Node::Flag(flag, _)) => Some(*flag),
            _ => None,
        };
        let labels = match tree::field(&top, "labels") {
            Some(Node::Map(given)) => {
                given.iter().filter_map(|(key, value)| Some((key.clone(), value.text()?.to_owned()))).collect()
            }
            _ => BTreeMap::new(),
        };
        Ok(Self {
            name: text("name"),
            listen: text("listen"),
            advertise: texts("advertise"),
            labels,
            dns: text("dns"),
            slots: whole("slots"),
            store_limit: text("store_limit"),
            upload_limit: text("upload_limit"),
            repair_limit: text("repair_limit"),
            http: text("http"),
            http_plain: flag("http_plain"),
            http_certificate: text("http_certificate"),
            http_key: text("http_key"),
            http_proxies: texts("http_proxies"),
            ingress: flag("ingress"),
            ingress_http: text("ingress_http"),
            ingress_https: text("ingress_https"),
            ingress_trust: texts("ingress_trust"),
            ingress_connections: whole("ingress_connections"),
            tunnel_port: whole("tunnel_port").and_then(|port| port.try_into().ok()),
            data_dir: text("data_dir"),
        })
    }
}

/// Treats a label without a value, such as `gpu:`, as having an empty value.
fn labels_without_value(top: &mut Fields) {
    let labels = top.iter_mut().find(|(name, _)| name == "labels").map(|(_, node)| node);
    if let Some(Node::Map(labels)) = labels {
        let empty = labels.iter_mut().map(|(_, value)| value).filter(|value| **value == Node::Null);
        empty.for_each(|value| *value = Node::Text(String::new()));
    }
}
