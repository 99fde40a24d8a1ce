//! `narun relay`: connects a client on another computer to this host's node. Shell.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};

use bytes::Bytes;
use clap::Args;
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use narun_client::Client;
use narun_client::relay::Duplex;
use narun_core::layout::Layout;
use narun_sys::socket;

use super::{API, CONNECTION_WINDOW, READY, STREAM_WINDOW};
use crate::connection::{Connection, TIMEOUT_DEFAULT};
use crate::console::failure::Failure;
use crate::console::output::Output;

/// The size of one read from either side.
const BUFFER_LEN: usize = 128 << 10;

/// Relay standard input and output to this host's node (run by `ssh://`)
#[derive(Args, Debug)]
pub(crate) struct Serve {}

impl Serve {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = Client::new(Layout::new(connection.data_dir()?).api_socket(), TIMEOUT_DEFAULT);
        // The other end explains the exit code, and may try another host.
        let cluster = client.cluster().await.map_err(|error| match error.is_absent() {
            true => Failure::Ended(Failure::from(error).code()),
            false => Failure::failed(error),
        })?;
        output.bytes(format!("{READY} {cluster}\n"))?;
        output.flush()?;
        let file = |it: BorrowedFd<'_>| it.try_clone_to_owned().map(File::from).map(tokio::fs::File::from_std);
        let (input, output) = (file(io::stdin().as_fd()), file(io::stdout().as_fd()));
        let pipes = tokio::io::join(input.map_err(Failure::failed)?, output.map_err(Failure::failed)?);
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        // A client ends by closing the connection.
        drop(builder.serve_connection(TokioIo::new(pipes), service_fn(move |it| respond(client.clone(), it))).await);
        Ok(())
    }
}

async fn respond(client: Client, request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, Infallible> {
    let mut response = Response::new(Empty::new());
    let Some(node) = connect(&client, request.uri().authority().map_or("", |it| it.as_str())).await else {
        *response.status_mut() = StatusCode::BAD_GATEWAY;
        return Ok(response);
    };
    tokio::spawn(async move {
        let (from_client, to_client) = tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.ok()?));
        let (from_node, to_node) = tokio::io::split(node);
        // A node that has closed the connection may have sent a response that is not yet forwarded.
        Some(tokio::join!(forward(from_client, to_node), forward(from_node, to_client)))
    });
    Ok(response)
}

/// Copies one direction until it ends or fails, and then closes it.
async fn forward(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    drop(tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_LEN, from), &mut to).await);
    drop(to.shutdown().await);
}

async fn connect(client: &Client, authority: &str) -> Option<Box<dyn Duplex>> {
    match authority {
        API => Some(Box::new(socket::connect(client.socket()?).await.ok()?)),
        address => Some(Box::new(TcpStream::connect(address.parse::<SocketAddr>().ok()?).await.ok()?)),
    }
}
