//! Passes on the metrics of the programs on this node. Wiring.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{ACCEPT, CONTENT_TYPE, HOST, LOCATION};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use url::{Position, Url};

use narun_core::confinement::{Network, Protocol};
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_engine::view::{InstanceView, View};
use narun_node::logs::parse_instance;
use narun_spec::ServiceSpec;
use narun_sys::cause::why;

use crate::server::error::ApiError;
use crate::state::{ApiState, State};

/// Timeout for a program's metrics. Prometheus waits for ten seconds.
const TOLD_WITHIN: Duration = Duration::from_secs(9);

/// Maximum size of a proxied metrics response.
const PAGE_LEN_MAX: usize = 64 << 20;

/// Maximum number of redirects for one request, as in Prometheus.
const REDIRECTS_MAX: usize = 10;

const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Where a program serves its metrics.
struct Endpoint {
    /// The first address that accepts a connection is used.
    addresses: Vec<SocketAddr>,
    path: String,
}

/// `GET /v1/instances/{instance}/metrics`: proxies the metrics of an instance on this node
pub(crate) async fn metrics(State(state): State<ApiState>, Path(name): Path<String>) -> Result<Response, ApiError> {
    let endpoint = find(&state.node.view(), &name)?;
    let asked = tokio::time::timeout(TOLD_WITHIN, fetch(&endpoint)).await;
    let told = asked.unwrap_or_else(|_| Err(temporary!("timed out")));
    let (kind, page) =
        told.map_err(|why| Refusal::unavailable(format!("cannot read the metrics of `{name}`: {why}")))?;
    Ok(([(CONTENT_TYPE, kind)], Body::from(page)).into_response())
}

/// The metrics endpoint of an instance on this node.
fn find(view: &View, name: &str) -> Result<Endpoint, Refusal> {
    let not_found = |text: String| Refusal::not_found(text);
    let id = parse_instance(name);
    let id =
        id.ok_or_else(|| Refusal::invalid(format!("invalid instance name `{name}`: expected `<service>-<index>`")))?;
    let is_it = |one: &&InstanceView| one.service == id.service && one.index == id.index && one.pid.is_some();
    let all: Vec<&InstanceView> = view.instances.iter().filter(is_it).collect();
    let own = all.iter().find(|one| one.node_key == view.me.key);
    let own = own.ok_or_else(|| match all.first() {
        Some(other) => not_found(format!("`{name}` runs on node `{}`", other.node))
            .hint("each node serves the metrics of its own instances only"),
        None => not_found(format!("`{name}` is not running")),
    })?;
    let spec = view.service(id.service.as_str()).map(|service| &service.current.spec);
    let Some((spec, metrics)) = spec.and_then(|spec| Some((spec, spec.metrics.as_ref()?))) else {
        return Err(not_found(format!("`{}` has no `metrics` in its specification", id.service)));
    };
    if spec.confinement.network != Network::Host {
        let text = format!("`{name}` has its own network namespace, which this node cannot reach");
        return Err(Refusal::unavailable(text));
    }
    let own_network = own.enforced.address.map(|address| vec![address.into()]);
    let addresses = match passed_addresses(spec, metrics.port).or(own_network) {
        Some(addresses) => addresses,
        // Otherwise a specification could have the node read from any local port, with the node's privileges.
        None if spec.confinement.user.is_some() && !own.pid.is_some_and(|pid| listens_as(metrics.port, pid)) => {
            let text = format!("`{name}` has no metrics: no program of its user listens on port {}", metrics.port);
            return Err(Refusal::unavailable(text));
        }
        None => {
            let checked = spec.http_request().and_then(|request| request.address).filter(IpAddr::is_loopback);
            LOOPBACK.into_iter().chain(checked).collect()
        }
    };
    let addresses = addresses.into_iter().map(|ip| SocketAddr::new(ip, metrics.port)).collect();
    Ok(Endpoint { addresses, path: metrics.path.clone() })
}

/// The addresses at which to reach a port, if narun passes its socket to the program.
fn passed_addresses(spec: &ServiceSpec, port: u16) -> Option<Vec<IpAddr>> {
    let socket = spec.sockets.iter().find(|one| one.protocol == Protocol::Tcp && one.address.port() == port)?;
    let [v4, v6] = LOOPBACK;
    Some(match socket.address.ip() {
        ip if !ip.is_unspecified() => vec![ip],
        IpAddr::V4(_) => vec![v4],
        IpAddr::V6(_) => vec![v6, v4],
    })
}

/// Whether a TCP port has listeners, and all of them belong to the user of a process (proc_net(5)).
fn listens_as(port: u16, pid: u32) -> bool {
    const LISTEN: &str = "0A";
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let user = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next());
    let (port, mut owners) = (format!(":{port:04X}"), Vec::new());
    for table in ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok()) {
        for line in BufReader::new(table).lines().skip(1).map_while(Result::ok) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [_, local, _, LISTEN, _, _, _, owner, ..] => {
                    owners.extend(local.ends_with(&port).then(|| owner.to_owned()));
                }
                // The kernel lists all listeners before the first connection.
                _ => break,
            }
        }
    }
    !owners.is_empty() && owners.iter().all(|owner| Some(owner.as_str()) == user)
}

/// Fetches the content type and the body of a program's metrics.
async fn fetch(endpoint: &Endpoint) -> Result<(String, Bytes), ShellError> {
    let mut stream = connect(&endpoint.addresses).await?;
    let address = stream.peer_addr().map_err(ShellError::temporary)?;
    let mut url = Url::parse(&format!("http://{address}{}", endpoint.path)).map_err(ShellError::temporary)?;
    for _ in 0..=REDIRECTS_MAX {
        let response = get(stream, address, &url).await?;
        let (status, headers) = (response.status(), response.headers());
        if status.is_success() {
            let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or("text/plain").to_owned();
            let page =
                Limited::new(response.into_body(), PAGE_LEN_MAX).collect().await.map_err(ShellError::temporary)?;
            return Ok((kind, page.to_bytes()));
        }
        let location = headers.get(LOCATION).filter(|_| status.is_redirection());
        let location = location.ok_or_else(|| temporary!("it responded with HTTP status {status}"))?;
        // The message omits the location, which is a program's text and has not been redacted.
        url = redirected(&url, &String::from_utf8_lossy(location.as_bytes()))
            .ok_or_else(|| temporary!("it redirects away from `http://{address}`, where the node does not follow"))?;
        stream = connect(&[address]).await?;
    }
    Err(temporary!("it redirects more than {REDIRECTS_MAX} times"))
}

/// The target of a redirect, unless it is another server. A program must not direct the node's requests.
fn redirected(from: &Url, location: &str) -> Option<Url> {
    let mut to = from.join(location).ok()?;
    if to.host_str() == Some("localhost") {
        to.set_host(from.host_str()).ok()?;
    }
    (to.origin() == from.origin()).then_some(to)
}

async fn connect(addresses: &[SocketAddr]) -> Result<TcpStream, ShellError> {
    let mut first = None;
    for address in addresses {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            // The host may lack IPv6, so report the first error.
            Err(error) => drop(first.get_or_insert_with(|| format!("port {}: {}", address.port(), why(&error)))),
        }
    }
    Err(ShellError::Temporary(first.unwrap_or_default()))
}

async fn get(stream: TcpStream, address: SocketAddr, url: &Url) -> Result<hyper::Response<Incoming>, ShellError> {
    let mut client = http1::Builder::new();
    client.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await.map_err(ShellError::temporary)?;
    tokio::spawn(connection);
    let request = hyper::Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, address.to_string())
        .header(ACCEPT, "application/openmetrics-text, text/plain")
        .body(Empty::<Bytes>::new());
    sender.send_request(request.map_err(ShellError::temporary)?).await.map_err(ShellError::temporary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_followed_only_to_the_same_server() {
        let from = Url::parse("http://[::1]:9100/app/metrics").unwrap();
        let follow = |location| redirected(&from, location).map(String::from);
        for location in ["metrics/", "/app/metrics/", "http://[::1]:9100/app/metrics/", "//localhost:9100/app/metrics/"]
        {
            assert_eq!(follow(location).as_deref(), Some("http://[::1]:9100/app/metrics/"), "{location}");
        }
        for location in ["http://[::1]:9101/", "http://127.0.0.1:9100/", "//example.org:9100/", "https://[::1]:9100/"] {
            assert_eq!(follow(location), None, "{location}");
        }
    }

    #[test]
    fn a_passed_socket_is_reached_at_its_own_address() {
        for (address, first) in [("0.0.0.0:80", "127.0.0.1"), ("*:80", "::1"), ("127.0.0.2:80", "127.0.0.2")] {
            let spec = format!("{{name: a, tag: v1, sockets: [{{name: http, address: '{address}'}}]}}");
            let spec = ServiceSpec::parse(&spec).unwrap();
            assert_eq!(passed_addresses(&spec, 80).unwrap()[0].to_string(), first);
            assert_eq!(passed_addresses(&spec, 81), None);
        }
    }
}
