//! One entry of `routes`. Pure.

use serde_json::{Value, json};

use narun_core::ids::SecretName;
use narun_core::traffic::{Port, Protocol};

use super::address;
use crate::check::joined;
use crate::fields::Absent::{self, Empty, Refused, Unlike, Word};
use crate::fields::Shape::{self, Choice, Flag, List, Text, Whole};
use crate::fields::{Field, field};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node};
use crate::words;

/// The default of `idleSeconds`: longer than the keep-alive interval of common WebSocket and event stream servers.
pub const IDLE_SECONDS: u32 = 300;

/// The maximum of `idleSeconds`: one week.
const IDLE_SECONDS_MAX: u64 = 7 * 86_400;

/// The maximum of `maxBodyMB`, so that the size in bytes fits in 64 bits.
const BODY_MB_MAX: u64 = 1 << 40;

/// The maximum length of `methods`: all that are registered with IANA, with a margin.
const METHODS_MAX: usize = 64;

/// The default of `redirectStatus`: permanent, and the client keeps its method.
const REDIRECT_STATUS: u16 = 308;

const PROTOCOLS: [(&str, Protocol); 3] =
    [("auto", Protocol::Auto), ("http1", Protocol::Http1), ("http2", Protocol::Http2)];

const TLS_SCHEMA: &str = r#"{"anyOf": [{"enum": ["auto", "off", true, false]}, {"type": "object",
    "properties": {"secret": {"type": "string"}}, "required": ["secret"], "additionalProperties": false}]}"#;

pub(crate) const FIELDS: &[Field] = &[
    field("host", Text(&words::ROUTE_HOST), Refused, "a host name, or a wildcard such as `*.example.com`"),
    field("path", Text(&words::ROUTE_PATH), Word(&["/"]), "a prefix of the path, in whole segments"),
    field("methods", List(&Text(&words::METHOD), METHODS_MAX), Empty, "the HTTP methods; default: all"),
    field("port", Text(&words::PORT_OR_NUMBER), Unlike, "the name or number of a port; default: the first"),
    field("stripPrefix", Flag, Absent::Flag(false), "remove `path` from the request's path"),
    field("protocol", Choice(&["auto", "http1", "http2"]), Word(&["auto"]), "the protocol toward the instances"),
    field("redirect", Text(&words::REDIRECT), Empty, "a host or URL to redirect to, instead of forwarding"),
    field("redirectStatus", Whole(301, 308), Absent::Whole(REDIRECT_STATUS as u64), "the status of the redirect"),
    field("tls", Shape::Own(TLS_SCHEMA), Word(&["auto"]), "where the certificate comes from, or `off`"),
    field("maxBodyMB", Whole(0, BODY_MB_MAX), Absent::Whole(0), "the size limit of a request body, in MiB; 0: none"),
    field(
        "idleSeconds",
        Whole(0, IDLE_SECONDS_MAX),
        Absent::Whole(IDLE_SECONDS as u64),
        "how long a request may pass without data; 0: no limit",
    ),
];

/// Selects requests for a service. The text fields are normalized as in [`narun_core::traffic::Route`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub host: String,
    pub path: String,
    /// Sorted; empty for all methods.
    pub methods: Vec<String>,
    pub target: Target,
    /// All routes of one service on one host have the same value.
    pub tls: Tls,
    /// `None` means no limit.
    pub body_bytes_max: Option<u64>,
    /// 0 means no limit.
    pub idle_seconds: u32,
}

/// What a route does with a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    Forward {
        /// `None` means the service's [default port](crate::ServiceSpec::default_port), which then exists.
        port: Option<Port>,
        strips_prefix: bool,
        protocol: Protocol,
    },
    Redirect {
        /// A host with an optional port and path, or an `http` or `https` URL. It has no query and no final `/`.
        to: String,
        status: u16,
    },
}

/// Where a route's certificate comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Tls {
    /// ACME. The host is a name, and not a wildcard.
    Auto,
    /// The route is plain HTTP.
    Off,
    /// A secret with the chain and the private key in PEM format.
    Secret(SecretName),
}

impl Route {
    /// Whether both routes have the same host and path.
    pub fn is_at(&self, other: &Self) -> bool {
        (&self.host, &self.path) == (&other.host, &other.path)
    }

    pub fn is_wildcard(&self) -> bool {
        self.host.starts_with("*.")
    }

    /// Whether both routes claim the same requests. A longer path, and a list of methods, take precedence instead.
    pub fn overlaps(&self, other: &Self) -> bool {
        let share_method = self.methods == other.methods || self.methods.iter().any(|it| other.methods.contains(it));
        self.host == other.host && self.path == other.path && share_method
    }

    /// Why two routes cannot both exist, as the start of a sentence that ends with the other route.
    pub(crate) fn conflict(&self, other: &Self) -> Option<String> {
        if self.overlaps(other) {
            return Some(format!("`{}{}` is already routed by", self.host, self.path.trim_end_matches('/')));
        }
        let differs = self.host == other.host && self.tls != other.tls;
        differs.then(|| format!("`tls` must be the same for all routes of `{}`, but differs from", self.host))
    }
}

/// Reads a route. Returns `None` if a value that identifies it is invalid.
pub(super) fn read(given: &Fields, at: &str, mistakes: &mut Vec<Mistake>) -> Option<Route> {
    let mut wrong = |key: &str, message: String| mistakes.push(Mistake::new(joined(at, key), message));
    let tls = tls(tree::field(given, "tls")).map_err(|message| wrong("tls", message)).ok();
    let target = target(given, &mut wrong);
    let host = address::host(tree::text(given, "host")?).ok()?;
    let path = address::path(tree::text(given, "path").unwrap_or_default()).ok()?;
    let mut methods: Vec<String> =
        tree::list(given, "methods").iter().filter_map(|node| address::method(node.text()?).ok()).collect();
    methods.sort();
    methods.dedup();
    let route = Route {
        host,
        path,
        methods,
        target: target?,
        tls: tls?,
        body_bytes_max: tree::whole(given, "maxBodyMB").filter(|size| *size != 0).map(|size| size << 20),
        idle_seconds: tree::whole(given, "idleSeconds").and_then(|it| u32::try_from(it).ok()).unwrap_or(IDLE_SECONDS),
    };
    let unorderable = [
        (route.is_wildcard(), "a wildcard host"),
        (address::is_ip(&route.host), "an IP address"),
        (route.host.contains('_'), "a name with `_`"),
    ];
    if let Some((_, what)) = unorderable.iter().find(|(applies, _)| *applies && route.tls == Tls::Auto) {
        wrong("tls", format!("narun cannot order a certificate for {what}; set `tls: {{secret: NAME}}` or `tls: off`"));
    }
    if let Target::Redirect { to, .. } = &route.target
        && address::leads_back(&route.host, &route.path, route.tls != Tls::Off, to)
    {
        wrong("redirect", format!("`{to}` matches this route again, so clients would be redirected forever"));
    }
    Some(route)
}

fn target(given: &Fields, wrong: &mut impl FnMut(&str, String)) -> Option<Target> {
    let is_set = |name: &str| {
        let row = FIELDS.iter().find(|row| row.name == name);
        row.zip(tree::field(given, name)).is_some_and(|(row, node)| !crate::check::asks_nothing(row, node))
    };
    if !is_set("redirect") {
        if is_set("redirectStatus") {
            wrong("redirectStatus", "requires `redirect`".to_owned());
        }
        let protocol = PROTOCOLS.into_iter().find(|(word, _)| Some(*word) == tree::text(given, "protocol"));
        return Some(Target::Forward {
            port: tree::text(given, "port").map(super::port).transpose().ok()?,
            strips_prefix: tree::flag(given, "stripPrefix") == Some(true),
            protocol: protocol.map(|(_, protocol)| protocol).unwrap_or_default(),
        });
    }
    for name in ["port", "stripPrefix", "protocol", "maxBodyMB", "idleSeconds"].into_iter().filter(|it| is_set(it)) {
        wrong(name, "does not apply to a route with `redirect`".to_owned());
    }
    let status = tree::whole(given, "redirectStatus").and_then(|it| u16::try_from(it).ok()).unwrap_or(REDIRECT_STATUS);
    if (304..=306).contains(&status) {
        wrong("redirectStatus", format!("found `{status}`, expected 301, 302, 303, 307 or 308"));
    }
    Some(Target::Redirect { to: address::redirect(tree::text(given, "redirect")?).ok()?, status })
}

fn tls(node: Option<&Node>) -> Result<Tls, String> {
    match node {
        // Tools that follow YAML 1.1 turn `off` into `false`.
        Some(Node::Flag(false, _)) => Ok(Tls::Off),
        None | Some(Node::Flag(true, _)) => Ok(Tls::Auto),
        Some(Node::Text(word)) if word == "auto" => Ok(Tls::Auto),
        Some(Node::Text(word)) if word == "off" => Ok(Tls::Off),
        Some(Node::Map(fields)) if let (1, Some(name)) = (fields.len(), tree::text(fields, "secret")) => {
            SecretName::new(name).map(Tls::Secret).map_err(|error| error.to_string())
        }
        Some(other) => Err(format!("found {}, expected `auto`, `off` or `{{secret: NAME}}`", other.described())),
    }
}

pub(super) fn write(route: &Route) -> Value {
    let Route { host, path, methods, target, tls, body_bytes_max, idle_seconds } = route;
    let mut fields = tree::present([
        ("host", Some(json!(host))),
        ("path", (path != "/").then(|| json!(path))),
        ("methods", (!methods.is_empty()).then(|| json!(methods))),
    ]);
    fields.extend(match target {
        Target::Forward { port, strips_prefix, protocol } => {
            let port = port.as_ref().map(|port| match port {
                Port::Named(name) => json!(name),
                Port::Number(number) => json!(number),
            });
            let protocol = PROTOCOLS[1..].iter().find(|(_, known)| known == protocol).map(|(word, _)| json!(word));
            tree::present([
                ("port", port),
                ("stripPrefix", strips_prefix.then_some(json!(true))),
                ("protocol", protocol),
            ])
        }
        Target::Redirect { to, status } => tree::present([
            ("redirect", Some(json!(to))),
            ("redirectStatus", (*status != REDIRECT_STATUS).then(|| json!(status))),
        ]),
    });
    let tls = match tls {
        Tls::Auto => None,
        Tls::Off => Some(json!("off")),
        Tls::Secret(name) => Some(json!({ "secret": name.as_str() })),
    };
    fields.extend(tree::present([
        ("tls", tls),
        ("maxBodyMB", body_bytes_max.map(|bytes| json!(bytes >> 20))),
        ("idleSeconds", (*idle_seconds != IDLE_SECONDS).then(|| json!(idle_seconds))),
    ]));
    Value::Object(fields)
}
