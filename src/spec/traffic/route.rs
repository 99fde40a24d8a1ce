//! One entry of `routes`. Pure.

use serde_json::{Value, json};

use narun_core::ids::SecretName;
use narun_core::route_options::{RouteOptions, Server};
use narun_core::traffic::{Port, Protocol};

use super::{address, options};
use crate::check::joined;
use crate::fields::Absent::{self, Empty, Refused, Unlike, Word};
use crate::fields::Shape::{self, Choice, Flag, List, Map, Text, Whole};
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

const HEADERS_SCHEMA: &str = r#"{"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}}"#;

const BASIC_AUTH: &[Field] =
    &[field("secret", Text(&words::SECRET), Refused, "the secret with a line `USER:PASSWORD` for each user")];

const STATIC: &[Field] = &[
    field("dir", Text(&words::IN_RELEASE), Refused, "the directory in the deployed folder"),
    field("fallback", Text(&words::IN_RELEASE), Empty, "the file in it for pages that do not exist"),
];

/// The fields that 0.14 has added, as messages name them.
const SINCE_0_14: [&str; 10] = [
    "routes[].static",
    "routes[].upstream",
    "routes[].basicAuth",
    "routes[].allow",
    "routes[].requestHeaders",
    "routes[].responseHeaders",
    "routes[].compress",
    "routes[].requestId",
    "routes[].bufferRequests",
    "routes[].sticky",
];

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
    field("static", Map(STATIC), Unlike, "files of the release to serve, instead of forwarding"),
    field("upstream", Text(&words::UPSTREAM), Empty, "a server outside the cluster to forward to"),
    field("basicAuth", Map(BASIC_AUTH), Unlike, "require a user name and a password"),
    field(
        "allow",
        List(&Text(&words::NETWORK), options::ALLOW_MAX),
        Empty,
        "the clients' addresses or networks; default: all",
    ),
    field(
        "requestHeaders",
        Shape::Own(HEADERS_SCHEMA),
        Empty,
        "headers to set in requests; an empty value removes one",
    ),
    field(
        "responseHeaders",
        Shape::Own(HEADERS_SCHEMA),
        Empty,
        "headers to set in responses; an empty value removes one",
    ),
    field("compress", Flag, Absent::Flag(false), "compress responses with zstd or gzip"),
    field("requestId", Flag, Absent::Flag(false), "give each request an `X-Request-Id`"),
    field("bufferRequests", Flag, Absent::Flag(false), "receive a request's whole body before forwarding it"),
    field("sticky", Flag, Absent::Flag(false), "keep each client on one instance, by a cookie"),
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
    pub options: RouteOptions,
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
    Files {
        /// Relative to the release, without `..`.
        dir: String,
        /// Relative to `dir`.
        fallback: Option<String>,
    },
    Upstream {
        server: Server,
        strips_prefix: bool,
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

    /// The given fields that 0.13 rejects.
    pub(crate) fn fields_since_0_14(&self) -> impl Iterator<Item = &'static str> + use<> {
        let written = write(self);
        SINCE_0_14.into_iter().filter(move |path| written.get(path.trim_start_matches("routes[].")).is_some())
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
    let (target, options) = (target(given, &mut wrong), options::read(given, &mut wrong));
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
        options,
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
    let kind = ["redirect", "static", "upstream"].into_iter().find(|name| is_set(name));
    let foreign: &[&str] = match kind {
        None => &[],
        Some("upstream") => &["port", "protocol", "sticky"],
        Some("static") => &[
            "upstream",
            "port",
            "stripPrefix",
            "protocol",
            "maxBodyMB",
            "idleSeconds",
            "requestHeaders",
            "bufferRequests",
            "sticky",
        ],
        Some(_) => &[
            "static",
            "upstream",
            "port",
            "stripPrefix",
            "protocol",
            "maxBodyMB",
            "idleSeconds",
            "requestHeaders",
            "compress",
            "bufferRequests",
            "sticky",
        ],
    };
    for name in foreign.iter().filter(|name| is_set(name)) {
        wrong(name, format!("does not apply to a route with `{}`", kind.unwrap_or_default()));
    }
    if is_set("redirectStatus") && kind != Some("redirect") {
        wrong("redirectStatus", "requires `redirect`".to_owned());
    }
    let strips_prefix = tree::flag(given, "stripPrefix") == Some(true);
    match kind {
        None => {
            let protocol = PROTOCOLS.into_iter().find(|(word, _)| Some(*word) == tree::text(given, "protocol"));
            let port = tree::text(given, "port").map(super::port).transpose().ok()?;
            Some(Target::Forward { port, strips_prefix, protocol: protocol.map(|(_, it)| it).unwrap_or_default() })
        }
        Some("upstream") => {
            Some(Target::Upstream { server: options::server(tree::text(given, "upstream")?).ok()?, strips_prefix })
        }
        Some("static") => {
            let path = |name| options::relative(tree::text(tree::field(given, "static")?.fields()?, name)?).ok();
            Some(Target::Files { dir: path("dir")?, fallback: path("fallback").filter(|file| file != ".") })
        }
        Some(_) => redirect(given, wrong),
    }
}

fn redirect(given: &Fields, wrong: &mut impl FnMut(&str, String)) -> Option<Target> {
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
    let Route { host, path, methods, target, tls, body_bytes_max, idle_seconds, options } = route;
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
        Target::Files { dir, fallback } => {
            let files = tree::present([("dir", Some(json!(dir))), ("fallback", fallback.as_ref().map(|it| json!(it)))]);
            tree::present([("static", Some(Value::Object(files)))])
        }
        Target::Upstream { server, strips_prefix } => tree::present([
            ("upstream", Some(json!(server.to_string()))),
            ("stripPrefix", strips_prefix.then_some(json!(true))),
        ]),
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
    fields.extend(options::write(options));
    Value::Object(fields)
}
