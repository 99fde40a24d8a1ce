//! Client methods to follow and attach to jobs, and to run commands beside instances. A shell.

use data_encoding::BASE64;
use futures::stream::{BoxStream, SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use hyper::Method;
use hyper::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::call::Call;
use crate::empty;
use crate::endpoints::*;
use crate::wire::sessions::{FirstTold, ForwardWanted, JobEvent, JobEvents, NewExec, Told};
use crate::{Client, ClientError, broken, chain};

/// An interactive connection to a program.
pub struct Line {
    pub from: FromProgram,
    pub to: ToProgram,
}

/// The receiving half of a connection to a program.
pub struct FromProgram(SplitStream<WebSocketStream<TokioIo<Upgraded>>>);

/// The sending half of a connection to a program.
pub struct ToProgram(SplitSink<WebSocketStream<TokioIo<Upgraded>>, Message>);

/// A message from a program.
#[derive(Debug)]
pub enum Come {
    /// The stream number and the bytes written.
    Output(u8, Vec<u8>),
    Event(Box<JobEvent>),
}

impl Client {
    /// Streams the events of a job. The stream ends with [`JobEvent::Job`], or with an error if it was interrupted.
    pub async fn job_events(
        &self,
        id: &str,
        wanted: &JobEvents,
    ) -> Result<BoxStream<'static, Result<JobEvent, ClientError>>, ClientError> {
        self.lines(FOLLOW_JOB.at([id]).query(&without_screen(wanted)), |event| matches!(event, JobEvent::Job { .. }))
            .await
    }

    /// Attaches to a job, to receive its events and send it input.
    pub async fn attach(&self, id: &str, wanted: &JobEvents) -> Result<Line, ClientError> {
        self.line(ATTACH_TO_JOB.at([id]).query(&without_screen(wanted))).await
    }

    /// Like [`Client::attach`], but without input, so that the permission to read logs is enough.
    pub async fn watch(&self, id: &str, wanted: &JobEvents) -> Result<Line, ClientError> {
        match self.line(WATCH_JOB.at([id]).query(&without_screen(wanted))).await {
            // Nodes before 0.13 do not have the route.
            Err(error) if error.is_not_found() => self.attach(&self.job(id).await?.job_id, wanted).await,
            line => line,
        }
    }

    /// Runs a command beside an instance.
    pub async fn exec(&self, new: NewExec) -> Result<Line, ClientError> {
        self.exec_as(new, None).await
    }

    /// Like [`Self::exec`], optionally as `USER` or `USER:GROUP`.
    pub async fn exec_as(&self, new: NewExec, user: Option<String>) -> Result<Line, ClientError> {
        let mut line = self.line(EXEC.at([])).await?;
        line.to.tell_as_json(&FirstTold { user, told: Told::Exec(new) }).await?;
        Ok(line)
    }

    /// Opens a connection to a port of a service.
    pub async fn forward_port(&self, service: &str, wanted: &ForwardWanted) -> Result<Line, ClientError> {
        self.line(FORWARD.at([service]).query(wanted)).await
    }

    pub(crate) async fn line<Q>(&self, call: Call<Q, (), ()>) -> Result<Line, ClientError> {
        let mut key = [0; 16];
        getrandom::fill(&mut key).map_err(broken)?;
        let request = self
            .ask(Method::GET, &call.path)
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, BASE64.encode(&key))
            .body(empty())
            .map_err(broken)?;
        let opened = async {
            let response = self.exchange(request).await?;
            hyper::upgrade::on(response).await.map_err(|error| broken(chain(&error)))
        };
        let opened =
            tokio::time::timeout(self.timeout, opened).await.map_err(|_| ClientError::TimedOut(self.timeout))??;
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(opened), Role::Client, None).await;
        let (to, from) = socket.split();
        Ok(Line { from: FromProgram(from), to: ToProgram(to) })
    }
}

impl FromProgram {
    /// The next message, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Come>, ClientError> {
        loop {
            let message = match self.0.next().await {
                Some(message) => message.map_err(|error| broken(chain(&error)))?,
                None => return Ok(None),
            };
            return Ok(Some(match message {
                Message::Binary(bytes) => match bytes.split_first() {
                    Some((stream, output)) => Come::Output(*stream, output.to_vec()),
                    None => continue,
                },
                Message::Text(text) => match serde_json::from_str(&text) {
                    Ok(event) => Come::Event(Box::new(event)),
                    // An event of a later version.
                    Err(_) => continue,
                },
                Message::Close(_) => return Ok(None),
                _ => continue,
            }));
        }
    }
}

impl ToProgram {
    /// Sends input.
    pub async fn write(&mut self, bytes: Vec<u8>) -> Result<(), ClientError> {
        self.0.send(Message::Binary(bytes.into())).await.map_err(|error| broken(chain(&error)))
    }

    /// Sends a control message.
    pub async fn tell(&mut self, told: &Told) -> Result<(), ClientError> {
        self.tell_as_json(told).await
    }

    async fn tell_as_json(&mut self, told: &impl serde::Serialize) -> Result<(), ClientError> {
        let text = serde_json::to_string(told).map_err(broken)?;
        self.0.send(Message::Text(text.into())).await.map_err(|error| broken(chain(&error)))
    }
}

/// This client cannot decode screens, which only the web UI requests.
fn without_screen(wanted: &JobEvents) -> JobEvents {
    JobEvents { screen: false, ..wanted.clone() }
}
