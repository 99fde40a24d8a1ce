//! API tokens, which any node can create, check and revoke. Pure: the API checks tokens against the view.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Right, Token};
use narun_crdt::catalog::DocKey;
use narun_crdt::ticket::ticket_id;

use crate::Engine;
use crate::effect::Response;
use crate::input::NewToken;
use crate::out::Out;
use crate::requests::Answer;
use crate::view::TokenView;

/// The maximum number of tokens in a cluster: one for each remote user and program.
const TOKENS_MAX: usize = 1_000;

/// The maximum validity of a token: about ten years.
const TTL_MAX: Duration = Duration::from_secs(3_653 * 24 * 3600);

/// How long an expired token is remembered, so that its holder gets a specific error.
const REMEMBER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The maximum length of a holder or user name, in bytes.
const NAME_LEN_MAX: usize = 128;

/// The maximum number of users as which one token may run programs.
const USERS_MAX: usize = 32;

/// All tokens, by ID.
pub(crate) type Tokens = BTreeMap<String, Token>;

impl Engine {
    pub(crate) fn create_token(&mut self, new: NewToken, out: &mut Out) -> Answer {
        let NewToken { holder, right, run_as, ttl, secret } = new;
        let invalid = |text: String| Err(Refusal::new(RefusalCode::Invalid, text));
        if ttl.is_zero() || ttl > TTL_MAX {
            return invalid("a token must be valid for at least one second and at most ten years".to_owned());
        }
        if holder.trim().is_empty() || holder.len() > NAME_LEN_MAX || holder.contains(char::is_control) {
            let text = format!("the token's holder must be one non-empty line of at most {NAME_LEN_MAX} bytes");
            return invalid(text);
        }
        self.check_run_as(right, &run_as)?;
        self.forget_old_tokens(out);
        if self.tokens.len() >= TOKENS_MAX {
            return Err(Refusal::new(RefusalCode::Limit, format!("too many tokens: the limit is {TOKENS_MAX}"))
                .hint("see `narun token list` and revoke unused tokens"));
        }
        let now = self.now.wall;
        let hash = *blake3::hash(&secret).as_bytes();
        let token = Token { hash, right, holder, run_as, created: now, expires: now.plus(ttl), author: self.me };
        let expires = token.expires;
        let key = DocKey::token(&ticket_id(&secret));
        let (_, delta) = self.catalog.put_revision(&key, self.actor(), |_| token.encode());
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        Ok(Response::TokenMade { expires })
    }

    fn check_run_as(&self, right: Right, run_as: &BTreeSet<String>) -> Result<(), Refusal> {
        let invalid = |text: String| Refusal::new(RefusalCode::Invalid, text);
        if right != Right::Operate && !run_as.is_empty() {
            return Err(invalid(format!(
                "users can be listed only for the right `operate`, not for `{}`",
                right.word()
            )));
        }
        if run_as.len() > USERS_MAX {
            return Err(invalid(format!("too many users ({}): the limit is {USERS_MAX}", run_as.len())));
        }
        let is_name =
            |user: &&String| !user.is_empty() && user.len() <= NAME_LEN_MAX && !user.contains(char::is_control);
        if let Some(wrong) = run_as.iter().find(|user| !is_name(user)) {
            return Err(invalid(format!("invalid user name `{}`", wrong.escape_debug())));
        }
        let is_own = |user: &&String| ["root", "0", &self.config.user].contains(&user.as_str());
        if let Some(own) = run_as.iter().find(is_own) {
            let text = format!(
                "`{own}` has all of narun's privileges, so an `operate` token cannot run programs as that user"
            );
            return Err(invalid(text).hint("a token with the right `admin` can do everything"));
        }
        Ok(())
    }

    pub(crate) fn revoke_token(&mut self, id: &str, out: &mut Out) -> Answer {
        if !self.tokens.contains_key(id) || !self.forget_token(id, out) {
            return Err(Refusal::new(RefusalCode::NotFound, format!("there is no token `{id}`"))
                .hint("`narun token list` shows all tokens"));
        }
        Ok(Response::Revoked)
    }

    fn forget_old_tokens(&mut self, out: &mut Out) {
        // Every web UI session gets a token, so at the limit, drop expired tokens immediately.
        let remember = if self.tokens.len() >= TOKENS_MAX { Duration::ZERO } else { REMEMBER };
        let is_old = |token: &Token| token.expires.plus(remember) <= self.now.wall;
        let old: Vec<String> = self.tokens.iter().filter(|(_, one)| is_old(one)).map(|(id, _)| id.clone()).collect();
        for id in old {
            self.forget_token(&id, out);
        }
    }

    fn forget_token(&mut self, id: &str, out: &mut Out) -> bool {
        let key = DocKey::token(id);
        let Some(delta) = self.catalog.delete(&key, self.actor(), self.now.wall) else { return false };
        self.document_changed(&key, out);
        self.spread_document(delta, out);
        true
    }

    /// Handles a change of a token's document.
    pub(crate) fn token_changed(&mut self, id: &str) {
        match self.catalog.get(&DocKey::token(id)).and_then(|entry| Token::of(entry.content())) {
            Some(token) => drop(self.tokens.insert(id.to_owned(), token)),
            None => drop(self.tokens.remove(id)),
        }
        self.dirty.tickets = true;
    }

    pub(crate) fn token_views(&self) -> Vec<TokenView> {
        self.tokens.iter().map(|(id, token)| TokenView { id: id.clone(), token: token.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use narun_crdt::access::Bearer;

    use super::*;
    use crate::input::Request;
    use crate::tests::{exchange, two_nodes};

    fn new(secret: u8, right: Right, run_as: &[&str]) -> NewToken {
        NewToken {
            holder: "ci".into(),
            right,
            run_as: run_as.iter().map(ToString::to_string).collect(),
            ttl: Duration::from_secs(60),
            secret: [secret; 32],
        }
    }

    #[test]
    fn a_token_is_good_everywhere_until_any_node_revokes_it() {
        let (mut a, mut b) = two_nodes();
        let id = ticket_id(&[1; 32]);
        let create = |right, run_as: &[&str]| Request::CreateToken(Box::new(new(1, right, run_as)));
        assert!(matches!(a.request(create(Right::Operate, &["app"])), Ok(Response::TokenMade { .. })));
        exchange(&mut a, &mut b);
        let there = &b.engine.view().tokens;
        let bearer = Bearer { cluster: b.engine.view().me.cluster, secret: [1; 32] };
        assert_eq!((there.len(), &there[0].id, there[0].token.hash), (1, &id, bearer.hash()));
        assert!(b.request(Request::RevokeToken { id: "nonsense".into() }).is_err());
        assert_eq!(b.request(Request::RevokeToken { id }), Ok(Response::Revoked));
        exchange(&mut a, &mut b);
        assert!(a.engine.view().tokens.is_empty());
    }

    #[test]
    fn nobody_gets_more_than_the_right_says() {
        let (mut a, _) = two_nodes();
        let mut refused = |right, run_as: &[&str]| {
            a.request(Request::CreateToken(Box::new(new(1, right, run_as)))).unwrap_err().message
        };
        assert!(refused(Right::Operate, &["root"]).contains("`root`"));
        assert!(refused(Right::Read, &["app"]).contains("`operate`"));
        assert!(refused(Right::Operate, &["a\nb"]).contains("invalid user name"));
    }
}
