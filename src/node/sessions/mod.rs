//! Interactive sessions from any node: a job's output and input, commands alongside an instance, and its ports.
//!
//! A session is one stream to the node where the program runs. Its first frame is a [`Question`]; then [`Answer`]s flow
//! one way and [`Typed`] the other. `serve` responds from a job's log (`exec::logs::events`), or directly from a
//! command's input and output. Sessions apply backpressure: a command whose output is not read blocks at its next
//! write, as in a pipe. A job keeps running, since its output goes to disk.
//!
//! A command starts like a health check command, and the keeper passes the ends of its pipes to the node. It ends when
//! its instance or the node's process exits.

mod forward;
mod input;
mod present;
pub mod serve;

use std::io;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};

use narun_core::ids::{InstanceId, NodeKey};
use narun_core::shell_error::ShellError;
use narun_core::terminal::Size;
use narun_exec::logs::Stream;
use narun_exec::logs::events::{From, LogEvent};
use narun_ledger::job::JobBody;

use crate::logs::serve::read_frame;
use crate::logs::wire::encode;
use crate::peers::{self, Duplex};

/// The request that opens a session.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Question {
    /// Read the output and events of a job's attempt.
    #[n(0)]
    Attempt {
        #[n(0)]
        instance: InstanceId,
        /// Where to start.
        #[n(1)]
        from: From,
        /// Whether to follow the attempt until it finishes.
        #[n(2)]
        follow: bool,
    },
    /// Run a command alongside an instance.
    #[n(1)]
    Exec {
        #[n(0)]
        instance: InstanceId,
        /// The ledger's record of the job, if the instance is a job.
        #[n(1)]
        job: Option<JobBody>,
        /// The program and its arguments.
        #[n(2)]
        command: Vec<String>,
        /// Environment variables in addition to the instance's.
        #[n(3)]
        env: Vec<(String, String)>,
        /// The terminal size, if the command gets a terminal.
        #[n(4)]
        terminal: Option<Size>,
        /// The permissions of the caller's token, which the node checks against the instance that really runs.
        #[n(5)]
        grant: Option<Box<narun_crdt::access::Grant>>,
        /// `USER` or `USER:GROUP`, instead of the instance's.
        #[n(6)]
        user: Option<String>,
    },
    /// Restart an instance.
    #[n(2)]
    Restart {
        #[n(0)]
        instance: InstanceId,
    },
    /// Connect to a port of an instance.
    #[n(3)]
    Forward {
        #[n(0)]
        instance: InstanceId,
        #[n(1)]
        port: narun_core::traffic::Port,
        /// As for `Exec`.
        #[n(2)]
        grant: Option<Box<narun_crdt::access::Grant>>,
    },
}

/// A frame from the server.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Answer {
    /// The next event.
    #[n(0)]
    Event(#[n(0)] LogEvent),
    /// Nothing follows.
    #[n(1)]
    End,
    /// The request failed, with the reason and an optional hint.
    #[n(2)]
    Refused(#[n(0)] String, #[n(1)] Option<String>),
    /// A keepalive.
    #[n(3)]
    Alive,
}

/// A frame from the client to the program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Typed {
    #[n(0)]
    Input(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// The end of the input.
    #[n(1)]
    InputEnd,
    /// The terminal was resized.
    #[n(2)]
    Resize(#[n(0)] Size),
    /// The client has stopped reading this output stream. The program should notice, as with a closed pipe.
    #[n(3)]
    NoReader(#[n(0)] Stream),
    /// An earlier session has broken while it carried piped input, so some may be missing.
    #[n(4)]
    InputLost,
}

/// Connects to the session server of any node.
pub trait SessionBackend: Send + Sync + 'static {
    /// Opens a stream for a question, to this node or another.
    fn open(&self, node: NodeKey, question: &Question) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>>;
}

/// The client side of a session.
pub struct Session {
    /// The server's frames. Ends after [`Answer::End`], [`Answer::Refused`] or an error.
    pub answers: BoxStream<'static, io::Result<Answer>>,
    pub keys: Keys,
}

/// The sending half of a session.
pub struct Keys(WriteHalf<Box<dyn Duplex>>);

impl Session {
    /// Opens a session on a node.
    pub async fn ask(backend: &dyn SessionBackend, node: NodeKey, question: &Question) -> Result<Self, ShellError> {
        let mut stream = backend.open(node, question).await?;
        peers::send(stream.as_mut(), question).await?;
        let (reading, writing) = tokio::io::split(stream);
        Ok(Self { answers: answers(reading), keys: Keys(writing) })
    }
}

impl Keys {
    /// Sends a frame to the program. Waits while the program is not reading.
    pub async fn send(&mut self, typed: &Typed) -> io::Result<()> {
        self.0.write_all(&encode(typed)).await?;
        self.0.flush().await
    }
}

fn answers(reading: ReadHalf<Box<dyn Duplex>>) -> BoxStream<'static, io::Result<Answer>> {
    stream::unfold(Some(reading), async |reading| {
        let mut reading = reading?;
        loop {
            return match read_frame(&mut reading).await {
                Ok(Answer::Alive) => continue,
                Ok(last @ (Answer::End | Answer::Refused(..))) => Some((Ok(last), None)),
                Ok(answer) => Some((Ok(answer), Some(reading))),
                Err(error) => Some((Err(io::Error::other(error)), None)),
            };
        }
    })
    .boxed()
}
