//! The file of `narun start --config`, read as specifications are. Pure.

use std::collections::BTreeMap;

use super::check;
use super::fields::{Absent, Field, Shape, field};
use super::mistake::{Mistake, Mistakes};
use super::tree::{self, Fields, Node, TreeError};
use super::words;

/// Most addresses that a node can be given: far more than hosts have.
const ADVERTISE_MAX: usize = 64;

/// Most trusted proxies, each an address or a network.
const PROXIES_MAX: usize = 64;

/// Most jobs at the same time: with the longest descriptions, a node can be told of so many in one message.
pub const SLOTS_MAX: u64 = 200;

const FIELDS: &[Field] = &[
    field("name", Shape::Text(&words::TEXT), Absent::Unlike, "the node's name"),
    field("listen", Shape::Text(&words::TEXT), Absent::Unlike, "where it listens for other nodes"),
    field("advertise", Shape::List(&Shape::Text(&words::TEXT), ADVERTISE_MAX), Absent::Empty, "where others reach it"),
    field("labels", Shape::Labels, Absent::Empty, "its labels"),
    field("dns", Shape::Text(&words::TEXT), Absent::Unlike, "where it answers DNS for the names of services"),
    field("slots", Shape::Whole(0, SLOTS_MAX), Absent::Unlike, "how many jobs it runs at the same time"),
    field("store_limit", Shape::Text(&words::TEXT), Absent::Unlike, "how much room its binaries and files take"),
    field("upload_limit", Shape::Text(&words::TEXT), Absent::Unlike, "how fast it sends them to other nodes"),
    field("repair_limit", Shape::Text(&words::TEXT), Absent::Unlike, "how fast it replaces lost copies"),
    field("http", Shape::Text(&words::TEXT), Absent::Unlike, "where it answers the API by HTTPS"),
    field("http_plain", Shape::Flag, Absent::Unlike, "whether it answers other hosts by plain HTTP, too"),
    field("http_certificate", Shape::Text(&words::PATH), Absent::Unlike, "the certificate for that"),
    field("http_key", Shape::Text(&words::PATH), Absent::Unlike, "the key of the certificate"),
    field(
        "http_proxies",
        Shape::List(&Shape::Text(&words::TEXT), PROXIES_MAX),
        Absent::Empty,
        "proxies that are trusted",
    ),
    field("data_dir", Shape::Text(&words::PATH), Absent::Unlike, "the data directory"),
];

/// What a node's configuration file says. Names and addresses are checked with those of the command line.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeFile {
    /// The node's name.
    pub name: Option<String>,
    /// Where it listens, `HOST:PORT`.
    pub listen: Option<String>,
    /// Where others reach it.
    pub advertise: Vec<String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Where it answers DNS.
    pub dns: Option<String>,
    /// How many jobs it runs at the same time.
    pub slots: Option<u32>,
    /// How much room its binaries and files take.
    pub store_limit: Option<String>,
    /// How fast it sends them to other nodes.
    pub upload_limit: Option<String>,
    /// How fast it replaces lost copies.
    pub repair_limit: Option<String>,
    /// Where it answers the API by HTTPS.
    pub http: Option<String>,
    /// Whether it answers other hosts by plain HTTP, too.
    pub http_plain: Option<bool>,
    /// The certificate for that.
    pub http_certificate: Option<String>,
    /// The key of the certificate.
    pub http_key: Option<String>,
    /// Proxies that are trusted.
    pub http_proxies: Vec<String>,
    /// The data directory, as it was written.
    pub data_dir: Option<String>,
}

impl NodeFile {
    /// Reads and checks the file's text. Fails with all that is wrong.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        let tree = Node::read(text).map_err(|error| match error {
            TreeError::Empty => Mistake::new("", "it is empty"),
            error => Mistake::new("", error.to_string()),
        })?;
        let Node::Map(mut top) = tree else {
            let message = format!("found {}, wanted a map of fields, such as `name: n1`", tree.described());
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
            data_dir: text("data_dir"),
        })
    }
}

/// `gpu:` is a label that says all by being there.
fn labels_without_value(top: &mut Fields) {
    let labels = top.iter_mut().find(|(name, _)| name == "labels").map(|(_, node)| node);
    if let Some(Node::Map(labels)) = labels {
        let empty = labels.iter_mut().map(|(_, value)| value).filter(|value| **value == Node::Null);
        empty.for_each(|value| *value = Node::Text(String::new()));
    }
}
