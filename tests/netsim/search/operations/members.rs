//! Operations on the membership.
//!
//! Admissions and removals that contradict each other have their own rules and scenarios (`scenarios/belonging.rs`).
//! Here, users first make sure that all nodes know of all earlier changes, so the requests alone determine the members.

use std::time::Duration;

use narun_core::refusal::RefusalCode;
use narun_crdt::admission::Role;
use narun_crdt::ticket::ticket_id;
use narun_engine::effect::Response;
use narun_engine::input::{Departing, Request};
use narun_gossip::event::Admit;

use crate::search::history::Chore;
use crate::search::user::{Machine, User};

/// The minimum number of members that stay.
const MEMBERS_MIN: usize = 2;

const WITHIN: Duration = Duration::from_secs(60);

/// Whether every running member shows exactly the members, and no host is about to join.
fn is_settled(user: &User) -> bool {
    let members: Vec<_> = user.machines.iter().filter(|machine| machine.is_member).collect();
    let agrees = members.iter().filter_map(|machine| machine.node.as_ref()).all(|node| {
        let shown = node.view().nodes.clone();
        shown.len() == members.len() && members.iter().all(|machine| shown.iter().any(|it| it.key == machine.key))
    });
    agrees && user.with_history(|history| history.joining.is_empty())
}

fn ticket(secret: [u8; 32]) -> Request {
    Request::CreateTicket { ttl: Duration::from_secs(3_600), uses: 2, role: Role::MEMBER, secret }
}

pub(super) async fn join(mut user: User) -> Option<()> {
    let is_new = |host: &usize| !user.journal.admitted().contains(&user.machines[*host].key);
    let joiner = (0..user.machines.len()).find(is_new).filter(|_| is_settled(&user))?;
    user.with_history(|history| history.departing.is_empty() && history.joining.insert(joiner)).then_some(())?;
    user.token = None;
    let_in(&user, joiner).await
}

pub(in crate::search) async fn let_in(user: &User, joiner: usize) -> Option<()> {
    let secret = *blake3::hash(&user.with_history(|history| history.next()).to_be_bytes()).as_bytes();
    user.send(ticket(secret)).await?;
    let host = &user.machines[joiner];
    user.journal.admit(host.key);
    user.say(&format!("admit n{joiner}"));
    let (name, addresses, version) = (host.name.clone(), host.addresses.clone(), env!("CARGO_PKG_VERSION").into());
    let admit = Admit { key: host.key, name, addresses, secret, version };
    let Response::Admitted(welcome) = user.send(Request::Admit(admit)).await? else { return None };
    user.with_history(|history| history.chores.push(Chore::Start(joiner, welcome)));
    Some(())
}

/// Makes `host` depart by a request to the user's node. Only departures that members ask for themselves may overlap.
async fn depart(user: &User, host: usize, request: Request) -> Option<()> {
    let may_overlap = matches!(request, Request::Leave(_));
    let may_begin = is_settled(user)
        && user.with_history(|history| {
            let is_free = history.departing.is_empty() || (may_overlap && !history.is_removing);
            let may_begin = is_free
                && user.members().len() > MEMBERS_MIN + history.departing.len()
                && history.departing.insert(host);
            history.is_removing |= may_begin && !may_overlap;
            history.has_tried_departure |= may_begin;
            may_begin
        });
    may_begin.then_some(())?;
    let result = user.try_send(request).await;
    if result.is_ok() {
        user.journal.strike(user.machines[host].key);
    }
    if !result.as_ref().is_err_and(|refusal| matches!(refusal.code, RefusalCode::Unavailable | RefusalCode::TimedOut)) {
        user.with_history(|history| (history.departing.remove(&host), history.is_removing &= may_overlap));
    }
    result.ok().map(drop)
}

pub(super) async fn leave(mut user: User) -> Option<()> {
    let how = Departing { force: false, waits_for_work: user.dares(0.7), within: WITHIN };
    user.with_history(|history| history.leavers.insert(user.host));
    depart(&user, user.host, Request::Leave(how)).await
}

/// Removes another member, by preference one that is down.
pub(super) async fn remove(mut user: User) -> Option<()> {
    let down = user.members().into_iter().find(|host| user.machines[*host].node.is_none());
    let host = Some(down.unwrap_or_else(|| user.pick(&user.members()))).filter(|host| *host != user.host)?;
    let how = Departing { force: false, waits_for_work: false, within: WITHIN };
    depart(&user, host, Request::RemoveNode { node: user.machines[host].name.clone(), how }).await
}

pub(in crate::search) async fn complete_departure(user: User, host: usize) -> Option<()> {
    let Machine { key, name, .. } = user.machines[host].clone();
    if user.view().nodes.iter().any(|node| node.key == key) {
        let how = Departing { force: true, waits_for_work: false, within: WITHIN };
        user.send(Request::RemoveNode { node: name, how }).await?;
    }
    user.journal.strike(key);
    Some(())
}

pub(super) async fn revoke_ticket(user: User) -> Option<()> {
    let secret = *blake3::hash(&user.with_history(|history| history.next()).to_be_bytes()).as_bytes();
    user.send(ticket(secret)).await?;
    user.ask(Request::RevokeTicket { ticket: ticket_id(&secret) }).await
}

/// Presents a proof to a member, as a node does that is treated as a non-member. A removed node gets a response.
pub(super) async fn prove(mut user: User) -> Option<()> {
    user.token = None;
    let (key, Response::MembershipProof(shown)) = (user.machines[user.host].key, user.send(Request::Prove).await?)
    else {
        return None;
    };
    let key = user.journal.removed().pop_first().unwrap_or(key);
    user.host = Some(user.pick(&user.members())).filter(|host| user.machines[*host].node.is_some())?;
    user.ask(Request::MembershipProof { key, shown }).await
}
