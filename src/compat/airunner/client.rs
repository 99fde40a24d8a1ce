//! Sends airunner's calls to a listener, by the Connect protocol. A shell.

use bytes::BytesMut;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use prost::Message;
use serde_json::Value;

use narun_client::web::Web;

use super::messages::{
    EnqueueJobRequest, EnqueueJobResponse, ListJobsRequest, ListJobsResponse, StreamJobEventsRequest,
    StreamJobEventsResponse,
};
use super::protocol::{Code, END_OF_STREAM, ENQUEUE, EVENTS, Form, LIST, Status, envelope, take_envelope};
use super::{Calls, Events};

/// Maximum size of a message: the longest page of the largest jobs.
const MESSAGE_LEN_MAX: usize = 64 << 20;

/// A listener. Its certificate must be from a CA that this host trusts.
pub struct Server {
    pub url: String,
    pub token: Option<String>,
}

fn failed(why: impl ToString) -> Status {
    Code::Unavailable.because(why)
}

/// An error in Connect's JSON.
fn refused(error: &Value) -> Option<Status> {
    Some(failed(format!("{}: {}", error["code"].as_str()?, error["message"].as_str().unwrap_or_default())))
}

async fn whole(body: Incoming) -> Result<bytes::Bytes, Status> {
    Ok(Limited::new(body, MESSAGE_LEN_MAX).collect().await.map_err(failed)?.to_bytes())
}

impl Server {
    async fn send(&self, path: &str, form: Form, body: Vec<u8>) -> Result<Incoming, Status> {
        let mut request = Request::post(format!("{}{path}", self.url.trim_end_matches('/')));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        let request = request.header(CONTENT_TYPE, form.media_type).body(body).map_err(failed)?;
        let response = Web::trusting(Vec::new()).map_err(failed)?.stream(request).await;
        let response = response.map_err(|why| failed(format!("no response from `{}`: {why}", self.url)))?;
        let (status, body) = (response.status(), response.into_body());
        if status.is_success() {
            return Ok(body);
        }
        let error = serde_json::from_slice(&whole(body).await?).ok().as_ref().and_then(refused);
        Err(error
            .unwrap_or_else(|| failed(format!("`{}` is not a server of airunner: HTTP status {status}", self.url))))
    }

    async fn unary<T: Message + Default>(&self, path: &str, request: Vec<u8>) -> Result<T, Status> {
        T::decode(whole(self.send(path, Form::UNARY, request).await?).await?).map_err(failed)
    }
}

impl Calls for Server {
    async fn enqueue(&self, request: EnqueueJobRequest) -> Result<EnqueueJobResponse, Status> {
        self.unary(ENQUEUE, request.encode_to_vec()).await
    }

    async fn list(&self, request: ListJobsRequest) -> Result<ListJobsResponse, Status> {
        self.unary(LIST, request.encode_to_vec()).await
    }

    async fn events(&self, request: StreamJobEventsRequest) -> Result<Events, Status> {
        let body = self.send(EVENTS, Form::STREAM, envelope(0, &request.encode_to_vec())).await?;
        let events = stream::try_unfold((body, BytesMut::new()), |(mut body, mut rest)| async move {
            loop {
                match take_envelope(&mut rest) {
                    Some((END_OF_STREAM, end)) => {
                        let end: Value = serde_json::from_slice(&end).map_err(failed)?;
                        return refused(&end["error"]).map_or(Ok(None), Err);
                    }
                    Some((_, message)) => {
                        let event = StreamJobEventsResponse::decode(message).map_err(failed)?.event;
                        return Ok(Some((event.unwrap_or_default(), (body, rest))));
                    }
                    None if rest.len() > MESSAGE_LEN_MAX => return Err(failed("an event is too large")),
                    None => {
                        let frame = body.frame().await.ok_or_else(|| failed("the server closed the stream"))?;
                        rest.extend_from_slice(&frame.map_err(failed)?.into_data().unwrap_or_default());
                    }
                }
            }
        });
        Ok(events.boxed())
    }
}
