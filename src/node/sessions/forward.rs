//! Carries one TCP connection to a port of an instance on this node. A shell.
//!
//! Each connection of `narun forward` is one WebSocket and one session, in the format of `narun exec`. This node
//! connects to the port itself, so no proxy is needed. The client holds one more WebSocket to learn that its token has
//! ended.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use narun_engine::effect::Listener;
use narun_exec::logs::Stream;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::happened::Happened;

use super::serve::{CHUNK_LEN, alive};
use super::{Answer, Typed};
use crate::logs::serve::{StreamError, read_frame};
use crate::logs::wire::encode;

/// How long a program on this host may take to accept a connection.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(10);

/// Relays until both sides have finished sending. The event `Live` means that the program has accepted the connection,
/// and `Ended` that it sends no more.
pub(super) async fn carry(
    listener: Listener,
    mut reading: impl AsyncRead + Send + Unpin,
    writing: &mut (impl AsyncWrite + Unpin),
) -> Result<Answer, StreamError> {
    let port = listener.address.port();
    let connected = timeout(ACCEPTED_WITHIN, connect(listener)).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
    let (mut from, mut to) = match connected {
        Ok(stream) => stream.into_split(),
        Err(error) => return Ok(Answer::Refused(format!("cannot connect to port {port}: {error}"), None)),
    };
    let event = |what| Answer::Event(LogEvent { number: 0, at_ns: 0, what });
    let down = async {
        let (mut buffer, mut alive, mut answer) = (vec![0; CHUNK_LEN], alive(), event(What::Live));
        loop {
            writing.write_all(&encode(&answer)).await?;
            writing.flush().await?;
            if matches!(answer, Answer::Event(LogEvent { what: What::Happened(_), .. })) {
                return Ok(());
            }
            answer = tokio::select! {
                read = from.read(&mut buffer) => match read? {
                    0 => event(What::Happened(Happened::Ended(Some(0), None))),
                    len => event(What::Output(Stream::Stdout, buffer[..len].to_vec())),
                },
                _ = alive.tick() => Answer::Alive,
            };
        }
    };
    let (finished, is_finished) = oneshot::channel();
    let up = async {
        let mut finished = Some(finished);
        loop {
            match read_frame(&mut reading).await {
                // If the program has closed the connection, its last response must still arrive.
                Ok(Typed::Input(bytes)) => drop(to.write_all(&bytes).await),
                Ok(Typed::InputEnd) => {
                    drop(to.shutdown().await);
                    finished.take().map(|finished| finished.send(()));
                }
                Ok(_) => {}
                Err(error) => return error,
            }
        }
    };
    let both = async {
        let sent: io::Result<()> = down.await;
        match sent {
            Ok(()) => is_finished.await.map_or(Answer::End, |()| Answer::End),
            Err(error) => Answer::Refused(format!("the connection to port {port} broke: {error}"), None),
        }
    };
    tokio::select! {
        last = both => Ok(last),
        error = up => if matches!(error, StreamError::Broken(_)) { Ok(Answer::End) } else { Err(error) },
    }
}

/// In a run's own network, tries its loopback interface first.
async fn connect(Listener { address, inside }: Listener) -> io::Result<TcpStream> {
    let of_loopback = async {
        let socket = socket_beside(inside?).await?;
        socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()))).await.ok()
    };
    let stream = match of_loopback.await {
        Some(stream) => stream,
        None => TcpStream::connect(address).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A socket in the network of a process. A thread of its own enters that network, and then ends.
async fn socket_beside(pid: u32) -> Option<TcpSocket> {
    use std::os::unix::fs::MetadataExt;
    let network = File::open(format!("/proc/{pid}/ns/net")).ok()?;
    // Another process may have the ID by now.
    if network.metadata().ok()?.ino() == std::fs::metadata("/proc/self/ns/net").ok()?.ino() {
        return None;
    }
    let (made, socket) = oneshot::channel();
    let make = move || made.send(setns(network, CloneFlags::CLONE_NEWNET).ok().and_then(|()| TcpSocket::new_v4().ok()));
    std::thread::Builder::new().spawn(make).ok()?;
    socket.await.ok()?
}
