//! `narun forward`. Shell.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use narun_client::sessions::{Come, Line};
use narun_client::wire::sessions::{ForwardWanted, JobEvent, Told};
use narun_client::{Client, ClientError};
use narun_core::refusal::RefusalCode;

use super::names;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};

/// Further clients wait in the port's queue. Each connection takes two file descriptors, of 256 on macOS.
const CONNECTIONS_MAX: usize = 100;

/// The pause before a node that was lost is asked again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

const CHUNK_LEN: usize = 64 << 10;

/// Open a port on this computer that leads to a service
///
/// Listens on 127.0.0.1 until Ctrl-C, and prints the address. Each connection goes through the node to a ready
/// instance, wherever that runs. The service needs no route and no published port. A token needs the action
/// `program.exec`; the command ends when the token does.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun forward db 5432                            then: psql -h 127.0.0.1
  narun forward shop-db 15432:5432
  narun forward web 8080:http")]
pub(crate) struct Forward {
    /// Part or service; for an app, its part `web`
    #[arg(value_name = "PART")]
    part: String,
    /// Number or name of the service's port [default: its first]. LOCAL defaults to the same number, or for a name to
    /// any free port, like 0
    #[arg(value_name = "[LOCAL:]PORT", value_parser = parse_ports)]
    ports: Option<(u16, String)>,
}

fn parse_ports(text: &str) -> Result<(u16, String), String> {
    let number = |text: &str| text.parse().map_err(|_| format!("`{text}` is not a port from 0 to 65535"));
    let (local, port) = text.split_once(':').map_or((None, text), |(local, port)| (Some(local), port));
    if port.is_empty() || port.contains(':') || port == "0" {
        return Err("expected a port such as `5432`, `15432:5432` or `8080:http`".to_owned());
    }
    let same = if port.bytes().all(|it| it.is_ascii_digit()) { number(port)? } else { 0 };
    let local = match local {
        Some("") => 0,
        Some(local) => number(local)?,
        None => same,
    };
    Ok((local, port.to_owned()))
}

impl Forward {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let service = names::main_service(&client, self.part).await?;
        let (local, port) = self.ports.unzip();
        let (wanted, local) = (ForwardWanted { port, watch: false }, local.unwrap_or(0));
        let watch = ForwardWanted { watch: true, ..wanted.clone() };
        let line = client.forward_port(&service, &watch).await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.map_err(|error| {
            let port = wanted.port.as_deref().unwrap_or_default();
            Failure::failed(format!("cannot listen on 127.0.0.1:{local}: {error}"))
                .hint(format!("choose another local port, or any free one with `0:{port}`"))
        })?;
        let address = listener.local_addr().map_err(Failure::failed)?;
        crate::console::target::announce();
        note(format!("forwarding to `{service}` until Ctrl-C"));
        output.answer(&json!({ "service": service, "address": address }), || format!("{address}\n"))?;
        output.flush()?;
        let serve = async {
            let mut open = FuturesUnordered::new();
            loop {
                tokio::select! {
                    accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                        Ok((stream, _)) => open.push(carry(&client, &service, &wanted, stream)),
                        Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                        Err(error) => return Failure::failed(format!("cannot accept a connection: {error}")),
                    },
                    Some(result) = open.next() => if let Err(why) = result {
                        note(format!("warning: {why}"));
                    },
                }
            }
        };
        tokio::select! {
            failure = serve => Err(failure),
            failure = refusal(&client, &service, &watch, line) => Err(failure),
            _ = tokio::signal::ctrl_c() => Ok(()),
        }
    }
}

/// Waits until the node refuses the forward. A node that is only away, as during its upgrade, is asked again.
async fn refusal(client: &Client, service: &str, watch: &ForwardWanted, mut line: Line) -> Failure {
    loop {
        while let Ok(Some(come)) = line.from.next().await {
            if let Come::Event(event) = come
                && let JobEvent::Refused { message, .. } = *event
            {
                return Failure::failed(message);
            }
        }
        note("warning: lost the connection to the node; trying again");
        line = loop {
            tokio::time::sleep(AGAIN_AFTER).await;
            match client.forward_port(service, watch).await {
                Ok(line) => break line,
                Err(ClientError::Refused(words)) if words.code != RefusalCode::Unavailable.word() => {
                    return ClientError::Refused(words).into();
                }
                Err(_) => {}
            }
        };
        note("connected again");
    }
}

/// Relays one connection. It is reset unless both sides finish, so that a client notices an incomplete response.
async fn carry(client: &Client, service: &str, wanted: &ForwardWanted, mut stream: TcpStream) -> Result<(), String> {
    let _ = (stream.set_nodelay(true), stream.set_zero_linger());
    let Line { mut from, mut to } = client.forward_port(service, wanted).await.map_err(|error| error.to_string())?;
    let (mut reading, mut writing) = stream.split();
    let up = async {
        let mut buffer = vec![0; CHUNK_LEN];
        loop {
            match reading.read(&mut buffer).await {
                Ok(0) => break,
                // The other direction reports a broken WebSocket.
                Ok(len) if to.write(buffer[..len].to_vec()).await.is_err() => break,
                Ok(_) => {}
                Err(_) => return,
            }
        }
        let _ = to.tell(&Told::Eof).await;
        std::future::pending::<()>().await;
    };
    let down = async {
        let mut is_whole = false;
        while let Ok(Some(come)) = from.next().await {
            match come {
                Come::Output(_, bytes) if writing.write_all(&bytes).await.is_err() => return Ok(false),
                Come::Output(..) => {}
                Come::Event(event) => match *event {
                    JobEvent::End { .. } => {
                        is_whole = true;
                        drop(writing.shutdown().await);
                    }
                    JobEvent::Refused { message, .. } if !is_whole => return Err(message),
                    _ => {}
                },
            }
        }
        if is_whole { Ok(true) } else { Err("lost a connection to the node".to_owned()) }
    };
    let is_whole = tokio::select! {
        () = up => false,
        result = down => result?,
    };
    if is_whole {
        let _ = nix::sys::socket::setsockopt(
            &stream,
            nix::sys::socket::sockopt::Linger,
            &libc::linger { l_onoff: 0, l_linger: 0 },
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::parse_ports;

    #[test]
    fn the_local_port_defaults_to_the_same_number() {
        let valid =
            [("5432", 5432, "5432"), ("1:5432", 1, "5432"), (":80", 0, "80"), ("http", 0, "http"), ("8:a", 8, "a")];
        for (text, local, port) in valid {
            assert_eq!(parse_ports(text), Ok((local, port.to_owned())), "{text}");
        }
        for text in ["", "0", "1:", "70000", "70000:1", "a:1", "0.0.0.0:1:2"] {
            assert!(parse_ports(text).is_err(), "{text}");
        }
    }
}
