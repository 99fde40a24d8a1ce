//! Operations on tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::time::Wall;
use narun_crdt::access::{Grant, Right, TokenRule};
use narun_crdt::ticket::ticket_id;
use narun_engine::input::{NewToken, Request};

use crate::operations::service_name;
use crate::search::history::Token;
use crate::search::user::User;

fn grant(user: &mut User) -> Grant {
    let team = user.team.to_owned();
    let scopes = [vec![team.clone(), format!("{team}-*")], vec![team.clone(), format!("{team}-*")], vec![]];
    let scope = user.pick(&scopes).into_iter().collect();
    match user.dares(0.3) {
        true => Grant { scope, ..Grant::of(user.pick(&[Right::Read, Right::Approve, Right::Operate])) },
        false => Grant { scope, run_as: BTreeSet::from([team]), ..Grant::of(Right::Operate) },
    }
}

pub(super) async fn create(mut user: User) -> Option<()> {
    let secret = *blake3::hash(&user.with_history(|history| history.next()).to_be_bytes()).as_bytes();
    let (grant, team) = (grant(&mut user), user.team);
    user.say(&format!("for {team}: {grant:?}"));
    let ttl = Duration::from_secs(86_400);
    user.send(Request::CreateToken(Box::new(NewToken {
        holder: team.into(),
        grant: grant.clone(),
        rule: None,
        ttl,
        secret,
    })))
    .await?;
    let token = Token { id: ticket_id(&secret), team, grant, revoked_at: BTreeSet::new() };
    user.with_history(|history| history.tokens.push(token));
    Some(())
}

pub(super) async fn revoke(mut user: User) -> Option<()> {
    let ids: Vec<_> = user.with_history(|history| history.tokens.iter().map(|it| it.id.clone()).enumerate().collect());
    let (place, id) = (!ids.is_empty()).then(|| user.pick(&ids))?;
    user.send(Request::RevokeToken { id }).await?;
    user.with_history(|history| history.tokens[place].revoked_at.insert(user.host));
    Some(())
}

pub(super) async fn put_rule(mut user: User) -> Option<()> {
    let rule = TokenRule {
        issuer: "https://ci.test".to_owned(),
        audience: "narun".to_owned(),
        claims: [("repository_id".to_owned(), "7".to_owned())].into(),
        grant: grant(&mut user),
        ttl_seconds: 900,
        created: Wall(0),
    };
    user.ask(Request::PutTokenRule { name: service_name("ci"), rule: Box::new(rule) }).await
}

pub(super) async fn delete_rule(user: User) -> Option<()> {
    put_rule(user.clone()).await;
    user.ask(Request::DeleteTokenRule { name: service_name("ci") }).await
}
