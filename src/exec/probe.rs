//! Health checks of running programs over TCP, by default on their loopback interface. Shell.
//!
//! A socket belongs to the network namespace of the thread that created it (network_namespaces(7)). For a program in
//! its own network namespace, a temporary thread enters that namespace.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;

use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST, HeaderName, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpSocket, TcpStream};

use narun_core::plan::PortProbe;
use narun_core::reason::Reason;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_sys::cause::{Cause, why};

/// The addresses on which local servers listen.
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Runs the probe, and returns the error if it fails.
pub(crate) async fn run(probe: &PortProbe) -> Option<String> {
    match tokio::time::timeout(probe.within, try_run(probe)).await {
        Ok(answer) => answer.err().map(|error| error.to_string()),
        Err(_) => Some(failed(probe, format!(" did not respond within {} s", probe.within.as_secs()))),
    }
}

/// The reason for a failed probe. `detail` continues the sentence.
fn failed(probe: &PortProbe, detail: String) -> String {
    match &probe.path {
        Some(path) => Reason::HttpProbeFailed { path: path.clone(), port: probe.port, detail }.to_string(),
        None => Reason::PortProbeFailed { port: probe.port, detail }.to_string(),
    }
}

async fn try_run(probe: &PortProbe) -> Result<(), ShellError> {
    let stream = match connect(probe).await {
        Ok(stream) => stream,
        Err(refused) => {
            let pid = probe.pid;
            let ports = narun_sys::blocking(move || crate::inspect::listening_ports(pid)).await;
            return match ports.first().filter(|_| !ports.contains(&probe.port)) {
                Some(_) if probe.accepts_any_port => Ok(()),
                Some(port) => Err(temporary!("{refused}; the program listens on port {port}")),
                None if probe.address.is_some() && !ports.is_empty() => {
                    Err(temporary!("{refused}; the program listens on that port, but at another address"))
                }
                None => Err(refused),
            };
        }
    };
    let Some(path) = &probe.path else { return Ok(()) };
    let broken = |error| ShellError::Temporary(failed(probe, format!(": {error}")));
    let mut status = get(probe, stream, path, &format!("localhost:{}", probe.port)).await.map_err(broken)?;
    // Frameworks refuse an unknown host with 400, 403, 404 or 421.
    if let Some(host) = probe.other_host.as_ref().filter(|_| status.is_client_error()) {
        status = get(probe, connect(probe).await?, path, host).await.map_err(broken)?;
    }
    match status.as_u16() {
        200..400 => Ok(()),
        _ => Err(ShellError::Temporary(failed(probe, format!(" returned {status}")))),
    }
}

async fn connect(probe: &PortProbe) -> Result<TcpStream, ShellError> {
    let mut refused = None;
    for address in probe.address.map_or(LOOPBACK.to_vec(), |address| vec![address]) {
        let socket = socket(probe.pid, address).await?;
        match socket.connect(SocketAddr::new(address, probe.port)).await {
            Ok(stream) => return Ok(stream),
            // The host may lack IPv6, so report the first error.
            Err(error) => drop(refused.get_or_insert(error)),
        }
    }
    let cause = refused.map(|error| why(&error)).unwrap_or_default();
    Err(ShellError::temporary(Reason::PortProbeFailed { port: probe.port, detail: format!(": {cause}") }))
}

async fn get(
    probe: &PortProbe,
    stream: TcpStream,
    path: &str,
    host: &str,
) -> Result<StatusCode, Box<dyn std::error::Error + Send + Sync>> {
    // Only the status matters, so no header may fail the check.
    let (mut sender, connection) = http1::Builder::new()
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .handshake(TokioIo::new(stream))
        .await?;
    let mut request = Request::get(escaped(path).parse::<Uri>()?)
        .header(HOST, host)
        .header(USER_AGENT, concat!("narun/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    for (name, value) in &probe.headers {
        request.headers_mut().insert(name.parse::<HeaderName>()?, value.parse()?);
    }
    let mut answer = pin!(sender.send_request(request));
    tokio::select! {
        biased;
        answer = &mut answer => Ok(answer?.status()),
        // The connection future drives the I/O, and may finish as soon as the response has arrived.
        ended = connection => {
            ended?;
            Ok(answer.await?.status())
        }
    }
}

/// Percent-encodes a path for a request.
fn escaped(path: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b' ');
    percent_encoding::utf8_percent_encode(path, ESCAPED).to_string()
}

/// Creates a socket in the network namespace of a process.
async fn socket(pid: u32, address: IpAddr) -> Result<TcpSocket, ShellError> {
    let new = move || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net"));
    let failed = |error: io::Error| temporary!("cannot create a socket: {}", why(&error));
    match network(&pid.to_string()) {
        Ok(other) if network("self").is_ok_and(|own| own != other) => {}
        // If the process is gone, its exit will be reported soon.
        _ => return new().map_err(failed),
    }
    let enter = move || {
        let entered = File::open(format!("/proc/{pid}/ns/net")).map_err(Cause::from);
        match entered.and_then(|network| Ok(setns(network, CloneFlags::CLONE_NEWNET)?)) {
            Ok(()) => new().map_err(failed),
            Err(cause) => Err(temporary!(
                "cannot enter the instance's network namespace: {cause}; run the node as root, or use an `exec` probe"
            )),
        }
    };
    // Use a dedicated thread, so that no other work runs in this namespace.
    let (answer, answered) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(answer.send(enter())));
    answered.await.unwrap_or_else(|_| Err(temporary!("the thread that enters the network namespace failed")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use narun_core::ids::RunId;

    use super::*;

    fn probe(port: u16, path: Option<&str>) -> PortProbe {
        let (pid, within) = (std::process::id(), Duration::from_millis(500));
        PortProbe {
            name: RunId([1; 16]),
            pid,
            address: None,
            port,
            path: path.map(str::to_owned),
            headers: Vec::new(),
            other_host: None,
            accepts_any_port: false,
            within,
        }
    }

    /// A server that sends this response to every request. With an empty response it never replies.
    async fn server(answer: &'static str) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
                open.extend(Some(stream).filter(|_| answer.is_empty()));
            }
        });
        port
    }

    #[tokio::test]
    async fn a_refused_host_is_followed_by_that_of_the_route() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let probe = probe(listener.local_addr().unwrap().port(), Some("/"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let status = if String::from_utf8_lossy(&request).contains("shop.test") { 200 } else { 400 };
                let _ = stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await;
            }
        });
        assert!(run(&probe).await.is_some());
        assert_eq!(run(&PortProbe { other_host: Some("shop.test".to_owned()), ..probe }).await, None);
    }

    #[tokio::test]
    async fn pages_are_well_that_answer_so() {
        for (answer, wrong) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", None),
            ("HTTP/1.0 302 Found\r\nlocation: /x\r\n\r\n", None),
            ("HTTP/1.1 200 OK\r\nx-policy: a;\r\n\tb\r\nx-spaced : c\r\nno header\r\n\r\n", None),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", Some("returned 503 Service Unavailable")),
            ("SSH-2.0-OpenSSH_9.2\r\n", Some("`/up?a=1` on port")),
            ("", Some("did not respond within 0 s")),
        ] {
            let found = run(&probe(server(answer).await, Some("/up?a=1"))).await;
            match (&found, wrong) {
                (None, None) => {}
                (Some(found), Some(wrong)) => assert!(found.contains(wrong), "{found}"),
                _ => panic!("{answer:?}: {found:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_port_is_well_that_takes_connections() {
        let listener = TcpListener::bind("[::1]:0").await;
        // Only if IPv6 is available.
        if let Ok(listener) = listener {
            assert_eq!(run(&probe(listener.local_addr().unwrap().port(), None)).await, None);
        }
        let port = server("").await;
        assert_eq!(run(&probe(port, None)).await, None);
        let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let refused = run(&probe(closed, None)).await.unwrap();
        assert!(
            refused.starts_with(&format!("port {closed}: connection refused; the program listens on")),
            "{refused}"
        );
        assert_eq!(run(&PortProbe { accepts_any_port: true, ..probe(closed, None) }).await, None);
    }
}
