//! Client methods for tokens and the audit log. A shell.

use crate::endpoints::*;
use crate::wire::access::{
    Audit, AuditEntry, MadeLink, MadeToken, NewLink, NewToken, Session, Token, TokenExchange, TokenRule,
    TokenRuleStored,
};
use crate::{Client, Place};

methods! {
    /// The caller's identity and rights.
    session() -> Session = SHOW_SESSION.at([]);
    /// All tokens.
    tokens() -> Vec<Token> = LIST_TOKENS.at([]);
    create_token(new: &NewToken) -> MadeToken = CREATE_TOKEN.at([]).body(new);
    /// Creates a sign-in link for a browser.
    create_link(new: &NewLink) -> MadeLink = CREATE_LINK.at([]).body(new);
    revoke_token(id: &str) -> () = REVOKE_TOKEN.at([id]);
    token_rules() -> Vec<TokenRule> = LIST_TOKEN_RULES.at([]);
    /// Creates or replaces a rule.
    put_token_rule(rule: &TokenRule) -> TokenRuleStored = ADD_TOKEN_RULE.at([]).body(rule);
    delete_token_rule(name: &str) -> () = DELETE_TOKEN_RULE.at([name]);
    /// Exchanges an OIDC token for an API token. The client needs no token of its own.
    exchange_token(exchange: &TokenExchange) -> MadeToken = EXCHANGE_TOKEN.at([]).body(exchange);
    /// Audit entries, oldest first.
    audit(wanted: &Audit) -> Vec<AuditEntry> = AUDIT.at([]).query(wanted);
}

impl Client {
    /// Whether requests are made with a token, including that of a `deploy` step.
    pub fn has_token(&self) -> bool {
        !matches!(self.place, Place::Socket(_))
    }

    /// The client's token; `None` on a local socket.
    pub fn token(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) | Place::Step(..) => None,
            Place::Remote(remote) => remote.token(),
        }
    }

    /// The URL of the remote node's web UI.
    pub fn page(&self) -> Option<String> {
        match &self.place {
            Place::Socket(_) | Place::Step(..) => None,
            Place::Remote(remote) => Some(remote.page()),
        }
    }
}
