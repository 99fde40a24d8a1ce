//! API tokens, which any node can create, check and revoke. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::user::is_root;
use narun_crdt::access::{Grant, Right, Token};
use narun_crdt::catalog::DocKey;
use narun_crdt::ticket::ticket_id;
use narun_crdt::workflow_file::Deployer;
use narun_ledger_core::survey::{Survey, UNSTARTED_MAX};

use super::authorize;
use crate::ClusterState;
use crate::effect::Response;
use crate::input::{NewToken, Request};
use crate::out::Out;
use crate::requests::Answer;
use crate::view::TokenView;

/// The maximum number of tokens in a cluster: one for each remote user and program.
const TOKENS_MAX: usize = 1_000;

/// The maximum validity of a token: about ten years.
const TTL_MAX: Duration = Duration::from_secs(3_653 * 24 * 3600);

/// How long an expired token is remembered, so that its holder gets a specific error.
const REMEMBER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The maximum length of a holder's name, in bytes.
const NAME_LEN_MAX: usize = 128;

/// The maximum number of valid tokens that one rule has issued, so that a CI system cannot use up [`TOKENS_MAX`].
const OF_ONE_RULE_MAX: usize = 250;

/// All tokens, by ID.
pub(crate) type Tokens = BTreeMap<String, Token>;

impl ClusterState {
    /// Checks a token's request before it has any effect. Returns the token, unless it has the role `admin`.
    pub(crate) fn authorize_token(
        &self,
        id: &str,
        request: &Request,
        survey: Option<&Survey>,
    ) -> Result<Option<Deployer>, Refusal> {
        let token = self.tokens.get(id).filter(|token| self.is_issued(token) && token.expires > self.now.wall);
        let ended = || Refusal::new(RefusalCode::NoToken, format!("the token `{id}` has expired or was revoked"));
        let grant = self.step_grant(id).unwrap_or_else(|| token.map(Token::grant).ok_or_else(ended))?;
        if grant.right == Right::Admin {
            return Ok(None);
        }
        let widened = self.grant_for(&grant, request);
        let affected = self.affected_by(request, id, survey.unwrap_or(&Survey::default()));
        let memory = self.check_memory(&widened, &affected);
        authorize(&widened, affected).and(memory)?;
        let knows_jobs = survey.is_some_and(|survey| survey.unstarted.len() < UNSTARTED_MAX);
        if request.changes_secret() && (self.runs.runner().is_upgraded() || self.awaits_upgrade()) && !knows_jobs {
            let why = if survey.is_some() { "too many kinds of jobs are queued" } else { "the ledger is unavailable" };
            let text = format!("cannot check which queued jobs use the secret: {why}");
            return Err(Refusal::unavailable(text).hint("try again, or use the role `admin`"));
        }
        Ok(Some(Deployer { token_id: id.to_owned(), grant }))
    }
}

pub(crate) fn create_token(cluster: &ClusterState, new: NewToken, out: &mut Out) -> Answer {
    let NewToken { holder, grant, rule, ttl, secret } = new;
    let invalid = |text: String| Err(Refusal::invalid(text));
    if ttl.is_zero() || ttl > TTL_MAX {
        return invalid("a token must be valid for at least one second and at most ten years".to_owned());
    }
    if holder.trim().is_empty() || holder.len() > NAME_LEN_MAX || holder.contains(char::is_control) {
        let text = format!("the token's holder must be one non-empty line of at most {NAME_LEN_MAX} bytes");
        return invalid(text);
    }
    cluster.check_grant(&grant)?;
    let forgotten = forget_old_tokens(cluster, out);
    if let Some((name, _)) = &rule
        && cluster.tokens.values().filter(|token| token.rule == rule && token.expires > cluster.now.wall).count()
            >= OF_ONE_RULE_MAX
    {
        let text = format!("the rule `{name}` has issued too many tokens: the limit is {OF_ONE_RULE_MAX} at a time");
        return Err(Refusal::limit(text).hint("give the rule a shorter `--ttl`"));
    }
    if cluster.tokens.len() - forgotten >= TOKENS_MAX {
        return Err(Refusal::limit(format!("too many tokens: the limit is {TOKENS_MAX}"))
            .hint("see `narun token list` and revoke unused tokens"));
    }
    let now = cluster.now.wall;
    let (Grant { right, run_as, scope, allow, limits, parts: _ }, expires) = (grant, now.plus(ttl));
    let token = Token {
        hash: [0; 32],
        right,
        holder,
        run_as,
        created: now,
        expires,
        author: cluster.me,
        scope,
        allow,
        rule,
        limits,
    };
    let token = Token { hash: token.hash_of(&secret), ..token };
    let key = DocKey::token(&ticket_id(&secret));
    out.put_document(&key, token.encode());
    Ok(Response::TokenMade { expires })
}

pub(crate) fn revoke_token(cluster: &ClusterState, id: &str, out: &mut Out) -> Answer {
    if !cluster.tokens.contains_key(id) || !cluster.delete_document(&DocKey::token(id), out) {
        return Err(Refusal::not_found(format!("there is no token `{id}`")).hint("`narun token list` shows all tokens"));
    }
    Ok(Response::Revoked)
}

/// Returns how many tokens are deleted.
fn forget_old_tokens(cluster: &ClusterState, out: &mut Out) -> usize {
    // Every web UI session gets a token, so at the limit, drop expired tokens immediately.
    let remember = if cluster.tokens.len() >= TOKENS_MAX { Duration::ZERO } else { REMEMBER };
    let is_old = |token: &Token| {
        token.expires.plus(if token.rule.is_some() { Duration::ZERO } else { remember }) <= cluster.now.wall
    };
    let deploying = cluster.deploying_tokens();
    let old = cluster.tokens.iter().filter(|(id, one)| is_old(one) && !deploying.contains(id));
    old.map(|(id, _)| out.delete_document(&DocKey::token(id))).count()
}

impl ClusterState {
    /// Whether a token exists and has less than the role `admin`.
    pub(crate) fn is_limited(&self, id: &str) -> bool {
        let right = self.tokens.get(id).map(|token| token.right).or_else(|| Some(self.step_grant(id)?.ok()?.right));
        right.is_some_and(|right| right != Right::Admin)
    }

    /// False if the rule that issued a token has been replaced or deleted.
    pub(super) fn is_issued(&self, token: &Token) -> bool {
        token.rule.as_ref().is_none_or(|(name, at)| self.token_rules.get(name).is_some_and(|rule| rule.created == *at))
    }

    pub(super) fn check_grant(&self, grant: &Grant) -> Result<(), Refusal> {
        let invalid = |text: String| Refusal::invalid(text);
        grant.check().map_err(|(message, hint)| Refusal { hint, ..invalid(message) })?;
        if !grant.limits.is_none() {
            self.all_know("limits on hosts and memory", Feature::TokenLimits)?;
        }
        let is_own = |user: &&String| user.split(':').any(is_root) || **user == self.config.user;
        if let Some(own) = grant.run_as.iter().find(is_own) {
            let text = format!(
                "`{own}` has all of narun's privileges, so an `operate` token cannot run programs as that user"
            );
            return Err(invalid(text).hint("a token with the role `admin` can do everything"));
        }
        Ok(())
    }

    pub(crate) fn token_views(&self) -> Vec<TokenView> {
        let issued = self.tokens.iter().filter(|(_, token)| self.is_issued(token));
        issued.map(|(id, token)| TokenView { id: id.clone(), token: token.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{exchange, two_nodes};

    fn new(secret: u8, right: Right, run_as: &[&str]) -> NewToken {
        NewToken {
            holder: "ci".into(),
            grant: Grant { run_as: run_as.iter().map(ToString::to_string).collect(), ..Grant::of(right) },
            rule: None,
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
        assert_eq!((there.len(), &there[0].id, there[0].token.hash), (1, &id, *blake3::hash(&[1; 32]).as_bytes()));
        assert!(b.request(Request::RevokeToken { id: "nonsense".into() }).is_err());
        assert_eq!(b.request(Request::RevokeToken { id }), Ok(Response::Revoked));
        exchange(&mut a, &mut b);
        assert!(a.engine.view().tokens.is_empty());
    }

    #[test]
    fn a_stored_token_cannot_use_a_spelling_of_root() {
        let grant = new(1, Right::Operate, &["00", "+0", "4294967296", "app"]).grant;
        let is_allowed = |fields: &str| {
            let privileges =
                narun_spec::ServiceSpec::parse(&format!("{{name: a, tag: v1, {fields}}}")).unwrap().privileges();
            authorize(&grant, [crate::access::Affected::NewProgram { label: None, privileges }]).is_ok()
        };
        assert!(is_allowed("user: app"));
        for fields in [
            "user: '00'",
            "user: '+0'",
            "user: app, mounts: [{source: {objectStore: f}, path: f, owner: '00'}]",
            // This is no ID, so the image can define it as a name.
            "user: '4294967296', image: alpine",
        ] {
            assert!(!is_allowed(fields), "{fields}");
        }
    }

    #[test]
    fn nobody_gets_more_than_the_right_says() {
        let (mut a, _) = two_nodes();
        let mut refused = |right, run_as: &[&str]| {
            a.request(Request::CreateToken(Box::new(new(1, right, run_as)))).unwrap_err().message
        };
        for root in ["root", "0", "00", "+0", "+000", "0:0", "app:root"] {
            assert!(refused(Right::Operate, &["app", root]).contains(&format!("`{root}`")));
        }
        assert!(refused(Right::Read, &["app"]).contains("`operate`"));
        assert!(refused(Right::Operate, &["a\nb"]).contains("invalid user name"));
    }
}
