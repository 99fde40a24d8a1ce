//! Client methods for cluster events. A shell.

use futures::stream::BoxStream;
use hyper::Method;

use crate::wire::events::{EventLine, Events};
use crate::{Client, ClientError, empty, lines, query_text};

impl Client {
    /// Streams events. The stream ends with [`EventLine::End`], or with an error if it was interrupted.
    pub async fn events(
        &self,
        wanted: &Events,
    ) -> Result<BoxStream<'static, Result<EventLine, ClientError>>, ClientError> {
        let Events { after, since_ms, kind, follow, last } = wanted;
        let mut pairs: Vec<(&str, String)> = vec![("follow", follow.to_string())];
        pairs.extend(after.iter().map(|after| ("after", after.clone())));
        pairs.extend(since_ms.map(|since| ("since_ms", since.to_string())));
        pairs.extend(last.map(|last| ("last", last.to_string())));
        pairs.extend(kind.iter().map(|kind| ("type", kind.clone())));
        let query = query_text(&pairs.iter().map(|(key, value)| (*key, value)).collect::<Vec<_>>());
        let path = format!("/v1/events?{query}");
        let asked = self.respond(Method::GET, &path, empty());
        let response =
            tokio::time::timeout(self.timeout, asked).await.map_err(|_| ClientError::TimedOut(self.timeout))??;
        Ok(lines(response.into_body(), |line| *line == EventLine::End))
    }
}
