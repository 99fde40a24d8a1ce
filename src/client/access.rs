//! Client methods for tokens and the audit log. A shell.

use crate::endpoints::*;
use crate::wire::access::{
    Audit, AuditEntry, Limited, MadeLink, MadeToken, NewLink, NewToken, Session, Token, TokenExchange, TokenRule,
    TokenRuleStored,
};
use crate::{Client, ClientError, Place};

methods! {
    /// The caller's identity and rights.
    session() -> Session = SHOW_SESSION.at([]);
    /// All tokens.
    tokens() -> Vec<Token> = LIST_TOKENS.at([]);
    create_limited_token(new: &Limited<NewToken>) -> MadeToken = CREATE_TOKEN.at([]).body(new);
    /// Creates a sign-in link for a browser.
    create_link(new: &NewLink) -> MadeLink = CREATE_LINK.at([]).body(new);
    revoke_token(id: &str) -> () = REVOKE_TOKEN.at([id]);
    limited_token_rules() -> Vec<Limited<TokenRule>> = LIST_TOKEN_RULES.at([]);
    /// Creates or replaces a rule.
    put_limited_token_rule(rule: &Limited<TokenRule>) -> TokenRuleStored = ADD_TOKEN_RULE.at([]).body(rule);
    delete_token_rule(name: &str) -> () = DELETE_TOKEN_RULE.at([name]);
    /// Exchanges an OIDC token for an API token. The client needs no token of its own.
    exchange_token(exchange: &TokenExchange) -> MadeToken = EXCHANGE_TOKEN.at([]).body(exchange);
    /// Audit entries, oldest first.
    audit(wanted: &Audit) -> Vec<AuditEntry> = AUDIT.at([]).query(wanted);
}

impl Client {
    /// Whether requests are made with a token, including that of a `deploy` step.
    pub fn has_token(&self) -> bool {
        !matches!(self.place, Place::Socket(_) | Place::Relay(_))
    }

    /// The client's token; `None` on a local socket.
    pub fn token(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) | Place::Step(..) | Place::Relay(_) => None,
            Place::Remote(remote) => remote.token(),
        }
    }

    /// The URL of the remote node's web UI.
    pub fn page(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) | Place::Step(..) | Place::Relay(_) => None,
            Place::Remote(remote) => Some(remote.page()),
        }
    }
}

impl Client {
    /// The ID of the node's cluster, as the node states it.
    pub async fn cluster(&self) -> Result<String, ClientError> {
        Ok(self.call(IDENTITY.at([]).query(&Default::default())).await?.cluster)
    }

    pub async fn create_token(&self, new: &NewToken) -> Result<MadeToken, ClientError> {
        self.create_limited_token(&new.clone().into()).await
    }

    pub async fn token_rules(&self) -> Result<Vec<TokenRule>, ClientError> {
        Ok(self.limited_token_rules().await?.into_iter().map(|rule| rule.base).collect())
    }

    /// Creates or replaces a rule.
    pub async fn put_token_rule(&self, rule: &TokenRule) -> Result<TokenRuleStored, ClientError> {
        self.put_limited_token_rule(&rule.clone().into()).await
    }
}
