//! The JSON types of routes, their traffic and maintenance mode. Pure, plain data.

use serde::{Deserialize, Serialize};

use super::Silent;

/// A route of a service or of the API. `GET /v1/routes`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub host: String,
    pub path: String,
    /// Empty for all methods.
    pub methods: Vec<String>,
    /// Null for the API's route.
    pub service: Option<String>,
    /// The name or number of the port that gets the requests.
    pub port: Option<String>,
    /// The target of a redirect.
    pub redirect: Option<String>,
    /// The directory of the release that is served.
    #[serde(default, rename = "static")]
    pub files: Option<String>,
    /// The server outside the cluster that gets the requests.
    #[serde(default)]
    pub upstream: Option<String>,
    /// `auto`, `off` or `secret`.
    pub tls: String,
    /// The secret that holds the certificate.
    pub secret: Option<String>,
    /// `active`, `failing`, `maintenance`, `conflict` or `no-ingress`.
    pub state: String,
    /// The number of ready instances. Null unless the route leads to instances.
    pub ready: Option<u32>,
}

/// The body of `POST /v1/routes/api`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct ApiRoute {
    pub host: String,
    /// Serve plain HTTP, behind a load balancer that terminates TLS.
    #[serde(default)]
    pub plain: bool,
    /// The secret that holds the certificate. Default: the certificate is ordered by ACME.
    pub secret: Option<String>,
}

/// The body of `POST /v1/services/{name}/maintenance`.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Maintenance {
    pub on: bool,
    /// The HTML page that the service's routes return. Default: a plain notice.
    pub page: Option<String>,
}

/// The response to a change of the API's route or of maintenance mode.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutesSet {
    /// False if everything was already as requested.
    pub changed: bool,
}

/// The requests for a service's routes, summed over the ingress nodes. `GET /v1/services/{name}/traffic`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub struct ServiceTraffic {
    /// By host and path. A route without requests may be missing.
    pub routes: Vec<RouteTraffic>,
    /// The ingress nodes that did not respond.
    pub silent: Vec<Silent>,
    /// The minutes of the last hour that have had requests, oldest first. A node that restarts forgets its share.
    #[serde(default)]
    pub past: Vec<TrafficMinute>,
}

/// The requests for all routes of a service in one minute.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct TrafficMinute {
    /// The start of the minute.
    pub timestamp: String,
    pub requests: u64,
    /// Responses with status 5xx.
    pub server_errors: u64,
    /// The mean time until the response's header.
    pub latency_mean_ms: f64,
}

/// The requests for a host and path since the proxies started.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct RouteTraffic {
    pub host: String,
    pub path: String,
    pub requests: u64,
    /// Responses with status 4xx.
    pub client_errors: u64,
    /// Responses with status 5xx, from the proxy or from an instance.
    pub server_errors: u64,
    /// The mean time until the response's header. Null without requests.
    pub latency_mean_ms: Option<f64>,
    /// An upper bound of that time for 99 % of the requests. Null without requests, and above 10 s.
    pub latency_p99_ms: Option<u32>,
    /// The requests that a proxy failed, by cause, newest first.
    pub failures: Vec<RouteFailure>,
}

/// The requests that proxies failed for one cause.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RouteFailure {
    /// `no-instance`, `refused`, `unreachable`, `bad-response`, `timeout`, `maintenance` or `overloaded`.
    pub cause: String,
    pub count: u64,
    /// The time of the newest one, which the remaining keys describe.
    pub at: String,
    /// The ingress node.
    pub node: String,
    pub instance: Option<String>,
    /// The underlying error, if there was one.
    pub detail: String,
}
