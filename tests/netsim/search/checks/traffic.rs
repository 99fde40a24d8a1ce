//! Routes serve or are a problem, proxies have true tables, and certificates stay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::{RunId, ServiceName};
use narun_core::traffic::{Action, Backend, Withdrawal};
use narun_engine::apps::view::AppOutcome;
use narun_engine::certificates::ForProxy;
use narun_engine::traffic::view::RouteState;
use narun_engine::view::ServiceView;
use narun_spec::traffic::{Route, Target, Tls};

use super::services::{can_run, works};
use super::{Scene, Verdicts, verdict};
use crate::authority::Trouble;
use crate::invariants::Check;
use crate::search::faults::Fault;
use crate::search::history::History;
use crate::search::names::team_of;
use crate::search::operations::Kind;
use crate::world::World;

/// How long a proxy may lack a certificate that it had, while its node restarts it.
const GAP_MAX: Duration = Duration::from_secs(20);

pub(super) fn judge(scene: &Scene, service: &ServiceView, verdicts: &mut Verdicts) {
    let (name, routes) = (&service.name, &service.current.spec.traffic.routes);
    if works(scene, service) != Some(true) {
        return;
    }
    let ingress = || scene.well.iter().copied().filter(|host| scene.world.hosts[*host].has_ingress);
    for route in routes.iter().filter(|route| matches!(route.target, Target::Forward { .. })) {
        let Some(failure) = ingress().map(|host| visit(scene, host, name, route)).reduce(Result::and) else { continue };
        let what = || format!("{} of {name}: {}; {}", route.host, failure.clone().unwrap_err(), scene.status());
        let is_open = scene.well.iter().all(|host| !scene.world.hosts[*host].is_tunnel_closed);
        let is_issued = |host: usize| scene.world.authority.would_issue(&format!("n{host}"), &route.host);
        let is_intact = |name: &str| scene.is_repaired || !scene.history.disturbed.contains(name);
        let has_certificate = match &route.tls {
            Tls::Off => true,
            Tls::Auto => scene.is_whole && ingress().any(is_issued) && is_intact("eab"),
            Tls::Secret(secret) => scene.is_whole && is_intact(secret.as_str()),
        };
        let is_other = |other: &ServiceView| {
            other.name != *name && other.current.spec.traffic.routes.iter().any(|it| it.host == route.host)
        };
        if can_run(scene, service) && is_open && has_certificate && !scene.view.services.iter().any(|it| is_other(it)) {
            verdicts.push(verdict(Check::RoutesServe, failure.is_ok(), what));
        } else if failure.is_err() {
            // A rollout that waits for a lost or removed node, or a held instance, leaves the route with the old part.
            let app = scene.view.apps.owners.get(name).and_then(|of| scene.view.apps.all.get(&of.app));
            let retiring = app.filter(|it| {
                let has_no_node = |part: &ServiceName| {
                    scene.problems.iter().any(|it| it.code.words().0 == "unknown-node" && it.subject == part.as_str())
                };
                let mut parts = it.current.revision.parts.iter().map(|part| &part.service);
                let waits = !scene.is_whole || parts.any(|part| scene.is_held(part) || has_no_node(part));
                it.current.outcome == AppOutcome::RollingOut && waits
            });
            let mut retiring = retiring.into_iter().flat_map(|app| &app.current.revision.retiring);
            let is_explained = scene.is_reported(name)
                || retiring.any(|part| scene.view.service(part.as_str()).is_some_and(is_other))
                || scene.problems.iter().any(|problem| problem.subject == route.host)
                || (route.tls == Tls::Auto && scene.has_problem("ledger-unavailable"))
                || (scene.has_problem("tunnel-unreachable") && ingress().any(|host| has_dead_offer(scene, host, name)));
            verdicts.push(verdict(Check::RouteFailuresAreReported, is_explained, what));
        }
    }
}

/// Whether a host's table has an exited run that a proxy without its node still offers. Only requests would show that,
/// and the simulation sends none through tunnels.
fn has_dead_offer(scene: &Scene, host: usize, service: &ServiceName) -> bool {
    let down = (0..scene.world.hosts.len()).filter(|other| !scene.world.runs(*other));
    let offered: BTreeSet<RunId> =
        down.filter_map(|other| scene.world.hosts[other].keeper.proxies().local_runs()).flatten().collect();
    let is_dead = |backend: &Backend| offered.contains(&backend.run) && !scene.runs.0.contains_key(&backend.run);
    let table = scene.world.hosts[host].keeper.proxies().serving();
    table.is_some_and(|(table, _)| table.services.get(service).is_some_and(|it| it.backends.iter().any(is_dead)))
}

/// Follows a request from the proxy of an ingress host to an instance.
fn visit(scene: &Scene, host: usize, service: &ServiceName, wanted: &Route) -> Result<(), String> {
    let hosts = &scene.world.hosts;
    let (table, keys) = hosts[host].keeper.proxies().serving().ok_or(format!("n{host} has no proxy"))?;
    let mut routes = table.routes.iter().filter(|route| route.service.as_ref() == Some(service));
    let route = routes.find(|route| route.host == wanted.host).ok_or(format!("n{host} lacks the route"))?;
    if route.tls && !has_certificate(&keys, &route.host) {
        return Err(format!("n{host} has no certificate{}", past_trouble(scene, &route.host)));
    }
    let living = |backend: &Backend| scene.runs.0.get(&backend.run).filter(|_| !backend.is_draining);
    let backends = table.services.get(service).into_iter().flat_map(|upstream| &upstream.backends);
    let homes: Vec<usize> = backends.filter_map(living).map(|run| run.host).collect();
    let is_reached = |home: &usize| {
        *home == host || (!hosts[*home].is_tunnel_closed && hosts[*home].keeper.proxies().serving().is_some())
    };
    match homes.iter().any(is_reached) || route.action == Action::Maintenance {
        true => Ok(()),
        false if homes.iter().any(|home| hosts[*home].is_tunnel_closed) => {
            Err(format!("n{host} meets a closed tunnel"))
        }
        false => Err(format!("n{host} reaches no instance")),
    }
}

/// What has kept the CA from issuing a certificate for a domain.
fn past_trouble(scene: &Scene, domain: &str) -> &'static str {
    let had = |is_it: &dyn Fn(&Trouble) -> bool| {
        scene.history.had_fault(|it| matches!(it, Fault::Authority(trouble, _) if is_it(trouble)))
    };
    let now = scene.world.authority.troubles();
    match () {
        () if now.iter().any(|it| matches!(it, Trouble::UnreachableFrom(_))) => {
            ", while another node cannot reach the CA"
        }
        () if had(&|it| *it == Trouble::Misdirected(domain.to_owned())) => ", although its DNS record was corrected",
        () if had(&|it| matches!(it, Trouble::FailsFor(other) if other != domain)) => {
            ", after errors for another domain"
        }
        () if had(&|it| !matches!(it, Trouble::Misdirected(_))) => ", after an outage of the CA",
        () => "",
    }
}

fn has_certificate(keys: &ForProxy, domain: &String) -> bool {
    keys.certificates.iter().any(|served| served.hosts.contains(domain))
}

/// An ingress host offers every live instance of a routed service, and any other host at most its own.
pub(super) fn judge_tables(scene: &Scene, verdicts: &mut Verdicts) {
    let routed = scene.view.routes.iter().filter(|route| route.state == RouteState::Active && route.redirect.is_none());
    let runs: Vec<_> =
        routed.flat_map(|route| &route.service).flat_map(|service| scene.runs.instances(service)).collect();
    for host in scene.well.iter().filter(|_| !runs.is_empty()) {
        let is_offered = |run: &&&crate::search::runs::Run| scene.world.hosts[*host].has_ingress || run.host == *host;
        let wanted: BTreeSet<RunId> = runs.iter().filter(is_offered).map(|run| run.plan.run).collect();
        let offered = scene.world.hosts[*host].keeper.proxies().offered().map(|(_, runs)| runs).unwrap_or_default();
        let is_true = wanted.is_subset(&offered) && offered.iter().all(|run| scene.runs.0.contains_key(run));
        verdicts.push(verdict(Check::TablesAreTrue, is_true, || format!("n{host} offers {offered:?}, not {wanted:?}")));
    }
}

/// When each host last served each certificate, as long as its table has had a TLS route for the domain.
#[derive(Default)]
pub(in crate::search) struct Certificates(BTreeMap<(usize, String), (Instant, String)>);

impl Certificates {
    pub(in crate::search) fn check(&mut self, world: &World, history: &History) {
        let mut before = std::mem::take(&mut self.0);
        for (host, it) in world.hosts.iter().enumerate() {
            for domain in it.keeper.proxies().take_unrouted() {
                before.remove(&(host, domain));
            }
        }
        for (host, (table, keys)) in
            world.hosts.iter().enumerate().filter_map(|(at, it)| Some((at, it.keeper.proxies().serving()?)))
        {
            for route in table.routes.iter().filter(|route| route.tls) {
                let key = (host, route.host.clone());
                let served = keys.certificates.iter().find(|served| served.hosts.contains(&route.host));
                let last = served.map(|it| (Instant::now(), it.key.name.to_string())).or(before.remove(&key));
                let Some((at, secret)) = last else { continue };
                // A node can die before it has loaded its certificates. Its new proxy then fails the health path.
                let is_unfinished = !world.runs(host) && table.withdrawal == Some(Withdrawal::Starting);
                let at = if is_unfinished { Instant::now() } else { at };
                let team = route.service.as_ref().and_then(|service| team_of(service.as_str()));
                // Users can name a certificate that is for another domain, or that the node may not read.
                let is_edited = route.service.as_ref().is_some_and(|service| !history.was_always_plain(service))
                    || team.is_some_and(|team| history.disturbed.contains(&format!("{team}.cert")));
                let is_withdrawn = history.disturbed.contains(&secret)
                    || is_edited
                    || (team.is_none() && history.has_any(&[Kind::SetApiRoute]));
                let what = || format!("n{host} has lost the certificate in `{secret}` for {}", route.host);
                world.trace.check(Check::CertificatesStay, at.elapsed() < GAP_MAX || is_withdrawn, what);
                self.0.insert(key, (at, secret));
            }
        }
        // A host without a proxy has lost nothing yet.
        let is_absent = |(host, _): &(usize, String)| world.hosts[*host].keeper.proxies().serving().is_none();
        self.0.extend(
            before.into_iter().filter(|(key, _)| is_absent(key)).map(|(key, (_, it))| (key, (Instant::now(), it))),
        );
    }
}
