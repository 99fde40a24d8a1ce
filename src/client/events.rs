//! Client methods for cluster events. A shell.

use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::events::{EventLine, Events};
use crate::{Client, ClientError};

impl Client {
    /// Streams events. The stream ends with [`EventLine::End`], or with an error if it was interrupted.
    pub async fn events(
        &self,
        wanted: &Events,
    ) -> Result<BoxStream<'static, Result<EventLine, ClientError>>, ClientError> {
        self.lines(EVENTS.at([]).query(wanted), |line| *line == EventLine::End).await
    }
}
