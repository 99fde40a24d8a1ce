//! Client methods for tokens and the audit log. A shell.

use hyper::Method;

use crate::wire::access::{Audit, AuditEntry, MadeLink, MadeToken, NewLink, NewToken, Token};
use crate::{Client, ClientError, Place, empty, escaped, query_text};

impl Client {
    /// All tokens.
    pub async fn tokens(&self) -> Result<Vec<Token>, ClientError> {
        self.get("/v1/tokens").await
    }

    pub async fn create_token(&self, new: &NewToken) -> Result<MadeToken, ClientError> {
        self.post("/v1/tokens", new).await
    }

    /// Creates a sign-in link for a browser.
    pub async fn create_link(&self, new: &NewLink) -> Result<MadeLink, ClientError> {
        self.post("/v1/links", new).await
    }

    /// The client's token; `None` on a local socket.
    pub fn token(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) => None,
            Place::Remote(remote) => Some(remote.token()),
        }
    }

    /// The URL of the remote node's web UI.
    pub fn page(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) => None,
            Place::Remote(remote) => Some(remote.page()),
        }
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        self.send(Method::DELETE, &format!("/v1/tokens/{}", escaped(id)), empty()).await.map(drop)
    }

    /// Audit entries, oldest first.
    pub async fn audit(&self, wanted: &Audit) -> Result<Vec<AuditEntry>, ClientError> {
        let since = wanted.since_ms.map(|since| ("since_ms", since.to_string()));
        let limit = wanted.limit.map(|limit| ("limit", limit.to_string()));
        let pairs: Vec<(&str, String)> = since.into_iter().chain(limit).collect();
        let pairs: Vec<(&str, &String)> = pairs.iter().map(|(key, value)| (*key, value)).collect();
        self.get(&format!("/v1/audit?{}", query_text(&pairs))).await
    }
}
