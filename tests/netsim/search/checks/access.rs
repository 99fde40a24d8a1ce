//! A token does no more than it was given, and secrets stay private.

use narun_core::confinement::Reach;
use narun_core::ids::ServiceName;
use narun_crdt::notification::Format;
use narun_engine::input::Request;
use narun_engine::view::View;
use narun_engine::witness;
use narun_spec::ServiceSpec;

use super::{Verdicts, verdict};
use crate::invariants::Check;
use crate::search::history::{History, Release, Token};
use crate::search::names::{PASSWORD, team_of};
use crate::search::operations::{Kind, subject_of};
use crate::search::runs::Run;
use crate::world::World;

/// The requests that the manual reserves for the role `admin`.
const RESERVED: [Kind; 17] = [
    Kind::CreateToken,
    Kind::RevokeToken,
    Kind::PutTokenRule,
    Kind::DeleteTokenRule,
    Kind::CreateTicket,
    Kind::RevokeTicket,
    Kind::Leave,
    Kind::RemoveNode,
    Kind::AddressNode,
    Kind::SetIngress,
    Kind::Upgrades,
    Kind::Settings,
    Kind::Notify,
    Kind::BackupTargets,
    Kind::ChangeAcme,
    Kind::RotateCertificates,
    Kind::SetApiRoute,
];

/// The verdicts that apply if a token's request succeeds at `host`, which shows `view`.
pub(in crate::search) fn judge(
    token: &Token,
    request: &Request,
    host: usize,
    view: &View,
    history: &History,
) -> Verdicts {
    let (kind, subject, grant) = (Kind::of(request), subject_of(request), &token.grant);
    let is_foreign = grant.is_scoped() && !subject.is_empty() && team_of(&subject) != Some(token.team);
    let account = view.certificates.settings.external_account.as_ref();
    let trespass = match () {
        () if token.revoked_at.contains(&host) => Some("it was revoked"),
        () if request.is_reading() => None,
        () if matches!(request, Request::RevokeToken { id } if *id == token.id) => None,
        () if RESERVED.contains(&kind) => Some("it is no administrator's"),
        () if is_foreign => Some("that is outside its scope"),
        () if account.is_some_and(|it| it.secret.as_str() == subject)
            && matches!(kind, Kind::DeleteSecret | Kind::PutSecret) =>
        {
            Some("the settings of an administrator use that")
        }
        () => None,
    };
    let what = || format!("{} {subject} succeeds, although {}", kind.name(), trespass.unwrap_or_default());
    let mut verdicts = vec![verdict(Check::TokensStayWithinGrants, trespass.is_none(), what)];
    let specs: Vec<&ServiceSpec> = match request {
        Request::Deploy(deploy) if !deploy.dry_run => vec![&deploy.spec],
        Request::Up(up) if !up.dry_run => up.parts.iter().map(|part| &part.spec).collect(),
        _ => Vec::new(),
    };
    if grant.is_scoped() {
        verdicts.push((Check::TokensStayWithinGrants, judge_view(token, view)));
        verdicts.extend(specs.iter().map(|spec| (Check::TokensStayWithinGrants, judge_inputs(token, spec, view))));
    }
    let claimed = specs.into_iter().filter(|spec| grant.is_scoped() && claims(spec).next().is_some());
    verdicts.extend(claimed.map(|spec| (Check::ClaimsHaveOwners, judge_claims(spec, host, view, history))));
    verdicts
}

/// The requests of a scoped token write nothing of the other team, whether they succeed or not.
pub(in crate::search) fn judge_writes() -> Verdicts {
    let judge = |witness::Write { scope, key }| {
        let mut teams = key.split('/').filter_map(team_of);
        let is_own = teams.all(|team| scope.iter().any(|pattern| team_of(pattern) == Some(team)));
        verdict(Check::TokensStayWithinGrants, is_own, || format!("a token of {scope:?} writes {key:?}"))
    };
    witness::take().into_iter().map(judge).collect()
}

/// A token sees nothing of the other team.
fn judge_view(token: &Token, view: &View) -> Result<(), String> {
    let seen = view.within(&token.grant);
    let mut names = (seen.services.iter().map(|it| it.name.as_str()))
        .chain(seen.instances.iter().map(|it| it.service.as_str()))
        .chain(seen.routes.iter().filter_map(|it| Some(it.service.as_ref()?.as_str())))
        .chain(seen.volumes.iter().map(|it| it.id.instance.service.as_str()))
        .chain(seen.snapshots.all.iter().map(|it| it.volume.instance.service.as_str()))
        .chain(seen.secrets.iter().map(|it| it.name.as_str()))
        .chain(seen.files.iter().map(|it| it.name.as_str()))
        .chain(seen.workflows.iter().map(|it| it.name.as_str()))
        .chain(seen.problems.iter().map(|it| it.subject.as_str()));
    let foreign = names.find(|name| team_of(name).is_some_and(|team| team != token.team));
    foreign.map_or(Ok(()), |name| Err(format!("a token of {} sees {name}", token.team)))
}

/// A program gets something of the other team only if an administrator has arranged that.
fn judge_inputs(token: &Token, spec: &ServiceSpec, view: &View) -> Result<(), String> {
    let current = view.service(spec.name.as_str()).map(|it| &it.current.spec);
    // An unchanged part of an app is not deployed again.
    if current.is_some_and(|it| it.launch_hash_input() == spec.launch_hash_input()) {
        return Ok(());
    }
    let secrets = spec.secrets().into_iter().filter(|name| {
        !view.secrets.iter().any(|secret| secret.name == **name && secret.services.contains(&spec.name))
    });
    let files =
        spec.files().filter(|name| !view.files.iter().any(|it| it.name == **name && it.services.contains(&spec.name)));
    let targets = spec.traffic.connect.iter().filter(|it| current.is_none_or(|old| !old.traffic.connect.contains(it)));
    let mut names =
        secrets.map(|it| it.as_str()).chain(files.map(|it| it.as_str())).chain(targets.map(|it| it.service.as_str()));
    let foreign = names.find(|name| team_of(name).is_some_and(|team| team != token.team));
    foreign.map_or(Ok(()), |name| Err(format!("a token of {} gives {name} to {}", token.team, spec.name)))
}

/// What only one service can have.
fn claims(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let ports = spec.ports.iter().filter_map(|port| Some(format!("the port {}", port.port?)));
    spec.traffic.routes.iter().map(|route| format!("the host {}", route.host)).chain(ports)
}

fn judge_claims(spec: &ServiceSpec, host: usize, view: &View, history: &History) -> Result<(), String> {
    let is_foreign = |name: &ServiceName| team_of(name.as_str()) != team_of(spec.name.as_str());
    let living = view.services.iter().map(|service| (&*service.current.spec, ""));
    let deleted = history.deleted.iter().filter(|((at, name), _)| *at == host && view.service(name.as_str()).is_none());
    let had = |claim: &String| {
        view.service(spec.name.as_str()).is_some_and(|own| claims(&own.current.spec).any(|it| it == *claim))
    };
    for (other, state) in living.chain(deleted.map(|(_, spec)| (&**spec, ", which can be restored"))) {
        let taken = claims(spec).find(|claim| !had(claim) && claims(other).any(|theirs| theirs == *claim));
        if let Some(claim) = taken.filter(|_| is_foreign(&other.name)) {
            return Err(format!("{} takes {claim} of {}{state}", spec.name, other.name));
        }
    }
    Ok(())
}

/// A program that a token has deployed runs as one of the token's users, without privileges.
pub(in crate::search) fn started(world: &World, run: &Run, release: &Release) {
    let Some(grant) = &release.grant else { return };
    let confinement = &run.plan.confinement;
    let is_ordinary = confinement.user.as_ref().is_some_and(|user| grant.run_as.contains(user))
        && confinement.capabilities.is_none()
        && confinement.reach != Some(Reach::Host);
    world.trace.check(Check::TokensStayWithinGrants, is_ordinary, || {
        format!("{} runs with {confinement:?}", run.plan.instance)
    });
    let is_filtered = !grant.is_scoped() || !run.plan.teams.ids.is_empty();
    world.trace.check(Check::TokensStayWithinGrants, is_filtered, || format!("{} has no team", run.plan.instance));
}

pub(in crate::search) fn check_notifications(world: &World) {
    for delivery in world.hosts.iter().flat_map(|host| host.receiver.received(Format::Webhook)) {
        for notice in &delivery.message.notices {
            let what = || format!("{} of {}: {}", notice.about.code, notice.about.name(), notice.message);
            world.trace.check(Check::SecretsStayPrivate, !notice.message.contains(PASSWORD), what);
        }
    }
}
