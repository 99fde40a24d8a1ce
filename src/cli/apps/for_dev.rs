//! Adapts an app to the cluster of `narun dev`, which has no domains or certificates, and may lack root. Pure.

use narun_core::confinement::Limits;
use narun_spec::app::{App, Part};
use narun_spec::traffic::{Route, Target, Tls};
use narun_spec::{RunMode, ServiceSpec};

/// The hosts under which the app's main site is served.
pub(super) const MAIN_HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// Returns a note for each setting that no longer applies as written.
pub(super) fn adapt(app: &mut App, is_root: bool) -> Vec<String> {
    add_local_routes(app);
    let mut notes = Vec::new();
    for Part { name, spec, .. } in &mut app.parts {
        let confinement = &mut spec.confinement;
        if confinement.limits != Limits::default() && !std::mem::replace(&mut confinement.best_effort, true) {
            notes.push(format!("`{name}` starts without those of its limits that this host cannot enforce"));
        }
        if !is_root
            && spec.container.image.is_none()
            && let Some(user) = confinement.user.take()
        {
            confinement.group = None;
            notes.push(format!("`{name}` runs as you, because only root could run it as `{user}`"));
        }
    }
    notes
}

pub(super) fn is_local(host: &str) -> bool {
    MAIN_HOSTS.contains(&host) || host.ends_with(".localhost")
}

/// Serves the main host at [`MAIN_HOSTS`] too, and each other host at `HOST.localhost`.
fn add_local_routes(app: &mut App) {
    let is_web = |part: &&Part| part.name.as_str() == "web";
    let parts = app.parts.iter().filter(is_web).chain(&app.parts);
    let all: Vec<Route> = parts.flat_map(|part| part.spec.traffic.routes.clone()).collect();
    let serves = |route: &&Route| !matches!(route.target, Target::Redirect { .. }) && !route.host.starts_with('*');
    let main = all.iter().find(serves).map(|route| route.host.as_str());
    for routes in app.parts.iter_mut().map(|part| &mut part.spec.traffic.routes) {
        routes.iter_mut().for_each(|route| route.tls = Tls::Off);
        for route in routes.clone().iter().filter(serves) {
            let hosts = match &route.host {
                host if Some(host.as_str()) == main => MAIN_HOSTS.map(str::to_owned).into(),
                host if is_local(host) => Vec::new(),
                host => vec![format!("{host}.localhost")],
            };
            let free = hosts.into_iter().filter(|host| all.iter().all(|other| other.host != *host));
            routes.extend(free.map(|host| Route { host, ..route.clone() }));
        }
    }
    // A port of another name may be that of a database.
    let speaks_http = |part: &&mut Part| {
        let is_named = part.name.as_str() == "web" || part.spec.ports.first().is_some_and(|it| it.name == "http");
        is_named && part.spec.mode == RunMode::Service && part.spec.default_port().is_some()
    };
    if let Some(part) = app.parts.iter_mut().find(speaks_http).filter(|_| all.is_empty()) {
        let routes = MAIN_HOSTS.map(|host| format!("{{host: {host}, tls: off}}")).join(", ");
        let model = ServiceSpec::parse(&format!("{{name: a, tag: a, ports: [{{name: a}}], routes: [{routes}]}}"));
        part.spec.traffic.routes = model.expect("the specification is valid").traffic.routes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(services: &str) -> Vec<String> {
        let mut app = App::parse(&format!("{{name: a, services: {{{services}}}}}")).unwrap();
        adapt(&mut app, true);
        let hosts =
            |part: &Part| part.spec.traffic.routes.iter().map(|it| it.host.clone()).collect::<Vec<_>>().join(" ");
        app.parts.iter().map(hosts).collect()
    }

    #[test]
    fn every_site_gets_a_local_address() {
        let routed = |host: &str| format!("{{ports: [{{name: http}}], routes: [{{host: {host}}}]}}");
        assert_eq!(
            hosts(&format!("api: {}, web: {}", routed("api.test"), routed("a.test"))),
            ["api.test api.test.localhost", "a.test 127.0.0.1 localhost"]
        );
        assert_eq!(hosts("db: {ports: [{name: sql}]}, site: {ports: [{name: http}]}"), ["", "127.0.0.1 localhost"]);
    }

    #[test]
    fn what_needs_root_is_relaxed_with_a_note() {
        let mut app = App::parse("{name: a, user: app, services: {web: {memoryMaxMB: 64}}}").unwrap();
        assert_eq!(adapt(&mut app, false).len(), 2);
        let confinement = &app.parts[0].spec.confinement;
        assert!(confinement.best_effort && confinement.user.is_none());
    }
}
