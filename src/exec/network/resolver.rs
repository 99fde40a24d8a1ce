//! Answers the DNS queries of runs at 127.0.0.11. Shell; one thread serves all runs of a worker.
//!
//! The sockets are in the run's namespace, so no firewall of the host is involved. They have arbitrary ports, to which
//! a table of that namespace redirects port 53: the program may listen on that port itself.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use narun_core::confinement::Protocol;
use narun_core::network::Hosts;
use narun_core::network::resolver::RESOLVER;

use super::answers::{self, Answer};
use super::kernel::nftables::Netfilter;
use super::rules;

const DNS_PORT: u16 = 53;

/// How many queries of one run wait for other servers, and how many of its connections are open. Further ones fail.
const WAITING_MAX: usize = 256;

/// How long a server has before the next one is asked. The C library repeats a query after 5 s.
const SERVER_WITHIN: Duration = Duration::from_secs(2);

/// How long a connection may be idle (RFC 7766, 6.2.3).
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The pause after a failed accept(2), which would otherwise fail again at once.
const AFTER_FAILURE: Duration = Duration::from_millis(100);

/// The largest datagram that is passed on, in bytes (RFC 6891, 6.2.5).
const DATAGRAM_LEN_MAX: usize = 4_096;

/// The resolver's sockets in one namespace.
pub(super) struct Sockets(std::net::UdpSocket, std::net::TcpListener);

impl Sockets {
    /// Opens them in this thread's namespace, whose loopback interface must be up.
    pub(super) fn open() -> io::Result<Self> {
        let (udp, tcp) = (std::net::UdpSocket::bind((RESOLVER, 0))?, std::net::TcpListener::bind((RESOLVER, 0))?);
        let ports = [(Protocol::Udp, udp.local_addr()?.port()), (Protocol::Tcp, tcp.local_addr()?.port())];
        Netfilter::open()?.commit(rules::redirection(SocketAddrV4::new(RESOLVER, DNS_PORT), ports))?;
        udp.set_nonblocking(true).and_then(|()| tcp.set_nonblocking(true))?;
        Ok(Self(udp, tcp))
    }
}

/// The servers that are asked for the names that a run's network does not have.
pub(super) struct Servers {
    pub(super) addresses: Vec<IpAddr>,
    /// The namespace from which they are asked, unless it is the host's. The servers that a specification names give
    /// its program no reach that it would not have by itself.
    pub(super) from: Option<OwnedFd>,
}

/// The thread that serves queries.
pub(super) struct Resolver {
    runtime: Handle,
    host: Arc<OwnedFd>,
}

/// The service for one run. It ends when this is dropped.
pub(super) struct Serving {
    run: Arc<Run>,
    task: AbortHandle,
}

struct Run {
    hosts: Mutex<Hosts>,
    servers: Servers,
    host: Arc<OwnedFd>,
    waiting: Arc<Semaphore>,
}

impl Resolver {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let host = Arc::new(std::fs::File::open("/proc/thread-self/ns/net")?.into());
        let resolver = Self { runtime: runtime.handle().clone(), host };
        thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
        Ok(resolver)
    }

    pub(super) fn serve(&self, Sockets(udp, tcp): Sockets, servers: Servers) -> io::Result<Serving> {
        let _entered = self.runtime.enter();
        let (hosts, waiting) = (Mutex::default(), Arc::new(Semaphore::new(WAITING_MAX)));
        let run = Arc::new(Run { hosts, servers, host: Arc::clone(&self.host), waiting });
        let task = Arc::clone(&run).serve(Arc::new(UdpSocket::from_std(udp)?), TcpListener::from_std(tcp)?);
        Ok(Serving { run, task: self.runtime.spawn(task).abort_handle() })
    }
}

impl Serving {
    /// Replaces the names of the run's network, and returns the previous ones.
    pub(super) fn replace(&self, hosts: Hosts) -> Hosts {
        std::mem::replace(&mut self.run.hosts.lock(), hosts)
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Run {
    async fn serve(self: Arc<Self>, udp: Arc<UdpSocket>, tcp: TcpListener) {
        let (mut tasks, mut buffer) = (JoinSet::new(), vec![0; DATAGRAM_LEN_MAX]);
        loop {
            tokio::select! {
                Some(_) = tasks.join_next() => {}
                received = udp.recv_from(&mut buffer) => {
                    let Ok((len, client)) = received else { continue };
                    let (run, udp, query) = (Arc::clone(&self), Arc::clone(&udp), buffer[..len].to_vec());
                    tasks.spawn(async move {
                        udp.send_to(&run.respond(&query, Protocol::Udp).await?, client).await.ok().map(drop)
                    });
                }
                accepted = tcp.accept() => match (accepted, Arc::clone(&self.waiting).try_acquire_owned()) {
                    (Ok((stream, _)), Ok(place)) => {
                        let run = Arc::clone(&self);
                        tasks.spawn(async move { run.converse(stream).await.map(|()| drop(place)) });
                    }
                    (Ok(_), Err(_)) => {}
                    (Err(_), _) => sleep(AFTER_FAILURE).await,
                }
            }
        }
    }

    async fn converse(&self, mut client: TcpStream) -> Option<()> {
        loop {
            let query = timeout(IDLE_MAX, receive(&mut client)).await.ok()?.ok()?;
            let response = self.respond(&query, Protocol::Tcp).await?;
            timeout(IDLE_MAX, send(&mut client, &response)).await.ok()?.ok()?;
        }
    }

    /// `None` for a message that is no query.
    async fn respond(&self, query: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
        let answer = answers::answer(query, &self.hosts.lock())?;
        let mut failure = match answer {
            Answer::Known(response) => return Some(response),
            Answer::Unknown { failure } => failure,
        };
        let Ok(_place) = self.waiting.try_acquire() else { return Some(failure) };
        for (at, server) in self.servers.addresses.iter().enumerate() {
            // Nothing is gained by giving up on the last server before the client does.
            let within = if at + 1 < self.servers.addresses.len() { SERVER_WITHIN } else { IDLE_MAX };
            match timeout(within, self.ask(SocketAddr::new(*server, DNS_PORT), query, protocol)).await {
                Ok(Ok(response)) if answers::is_failure(&response) => failure = response,
                Ok(Ok(response)) => return Some(response),
                _ => {}
            }
        }
        Some(failure)
    }

    async fn ask(&self, server: SocketAddr, query: &[u8], protocol: Protocol) -> io::Result<Vec<u8>> {
        if protocol == Protocol::Tcp {
            let socket = self.open(|| if server.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() })?;
            let mut stream = socket.connect(server).await?;
            send(&mut stream, query).await?;
            return receive(&mut stream).await;
        }
        // A new socket has a random port, which a forger must guess (RFC 5452, 9.2).
        let any = if server.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        let socket = self.open(|| std::net::UdpSocket::bind((any, 0)))?;
        socket.set_nonblocking(true).and_then(|()| socket.connect(server))?;
        let socket = UdpSocket::from_std(socket)?;
        socket.send(query).await?;
        let mut response = vec![0; DATAGRAM_LEN_MAX];
        loop {
            let len = socket.recv(&mut response).await?;
            if response[..len].get(..2) == query.get(..2) {
                response.truncate(len);
                return Ok(response);
            }
        }
    }

    /// Creates a socket in the namespace from which the servers are asked.
    fn open<T>(&self, create: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let Some(namespace) = &self.servers.from else { return create() };
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        let socket = create();
        if setns(&*self.host, CloneFlags::CLONE_NEWNET).is_err() {
            // The queries of other runs must not pass through this one's network.
            std::process::abort();
        }
        socket
    }
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let len = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), message].concat()).await
}
