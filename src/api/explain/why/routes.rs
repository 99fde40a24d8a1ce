//! Explains why proxies respond with status 502, 503 or 504. Pure, except for the query of the ingress nodes.

use std::time::Duration;

use narun_core::ids::{NodeName, ServiceName};
use narun_core::time::Wall;
use narun_core::traffic::{Failure, FailureCause};
use narun_describe::why::Finding;
use narun_describe::words;
use narun_engine::traffic::view::RouteState;
use narun_engine::view::View;

use crate::state::ApiState;
use crate::traffic::{Totals, cause_word, totals};

/// How long a failure is mentioned: long enough for a user who has been alerted to ask.
const MENTIONED_FOR: Duration = Duration::from_secs(3_600);

/// How long after its last failure a route counts as failing.
const FAILING_FOR: Duration = Duration::from_secs(60);

/// The state of the API's route, if it has this host.
pub(super) fn of_api(view: &View, host: &str) -> Option<Finding> {
    let route = view.routes.iter().find(|route| route.service.is_none() && route.host == host)?;
    let certificate = view.certificates.hosts.iter().find(|row| row.host == host);
    let certificate = certificate.map(|row| format!(", certificate: {}", row.state.word())).unwrap_or_default();
    let state = route.state.word().to_owned();
    let message = format!("serves the API and the web UI (route: {state}{certificate})");
    let well = route.state == RouteState::Active;
    Some(Finding { subject: host.to_owned(), kind: "route", state, well, message, hint: None, lines: Vec::new() })
}

/// The services that have a route on a host, each once.
pub(super) fn services_on<'a>(view: &'a View, host: &str) -> Vec<&'a str> {
    let routes = view.routes.iter().filter(|route| route.host == host);
    let mut services: Vec<&str> = routes.filter_map(|route| Some(route.service.as_ref()?.as_str())).collect();
    services.sort_unstable();
    services.dedup();
    services
}

/// The findings about the routes of a service, on one host or on all.
pub(super) async fn findings(state: &ApiState, view: &View, service: &str, host: Option<&str>) -> Vec<Finding> {
    let routed = view.service(service).filter(|found| !found.current.spec.traffic.routes.is_empty());
    let Some(name) = routed.map(|found| &found.name) else { return Vec::new() };
    let mut own = view.routes.iter().filter(|route| route.service.as_ref() == Some(name));
    let maintenance = own.any(|route| route.state == RouteState::Maintenance).then(|| {
        let message = "is in maintenance mode: its routes respond with status 503".to_owned();
        finding(
            name,
            FailureCause::Maintenance,
            true,
            message,
            format!("`narun service maintenance {name} off` ends it"),
        )
    });
    let now = narun_sys::clock::now();
    let mut routes = totals(state.usage.requests(name).await.routes);
    routes.retain(|route| host.is_none_or(|host| route.sums.host == host));
    let failures = routes.iter().flat_map(|route| route.failures.iter().map(move |failure| (route, failure)));
    maintenance
        .into_iter()
        .chain(failures.filter_map(|(route, failure)| of_failure(name, route, failure, now)))
        .collect()
}

fn of_failure(name: &ServiceName, route: &Totals, (node, failure): &(NodeName, Failure), now: Wall) -> Option<Finding> {
    let Failure { cause, count, at_ms, instance, detail } = failure;
    let age = Some(now.since(Wall(*at_ms))).filter(|age| *age < MENTIONED_FOR)?;
    let instance = instance.as_ref().map_or_else(|| "the instance".to_owned(), |instance| format!("`{instance}`"));
    let output = format!("`narun logs {name} --tail 20` shows the program's last output");
    let (status, why, hint) = match cause {
        FailureCause::Maintenance => return None,
        FailureCause::NoInstance => (503, "no instance became ready within `holdSeconds`".to_owned(), output),
        FailureCause::Refused if detail.contains("the upstream") => {
            let hint = "every ingress node must reach that server and, with `https`, trust its certificate";
            (502, "the route's `upstream` could not be used".to_owned(), hint.to_owned())
        }
        FailureCause::Refused => {
            let hint = "the program must listen on the route's port, on 127.0.0.1 or on all addresses";
            (502, format!("{instance} refused the connection"), hint.to_owned())
        }
        FailureCause::Unreachable => {
            let hint = "`narun status` shows whether that proxy fails to start; otherwise check that the nodes reach \
                        each other's tunnel port, which `narun node info` shows";
            (502, format!("the proxy on the node of {instance} was unreachable"), hint.to_owned())
        }
        FailureCause::BadResponse => (502, format!("{instance} closed the connection or sent invalid HTTP"), output),
        FailureCause::Timeout => {
            let hint = "raise the route's `idleSeconds` if responses may take that long";
            (504, format!("{instance} sent nothing within `idleSeconds`"), hint.to_owned())
        }
        FailureCause::Overloaded => {
            (503, "too many requests were waiting".to_owned(), format!("`narun service scale {name} N` adds instances"))
        }
    };
    let adds_nothing = matches!(cause, FailureCause::NoInstance | FailureCause::Timeout);
    let detail = if detail.is_empty() || adds_nothing { String::new() } else { format!(": {detail}") };
    let requests = words::count(usize::try_from(*count).unwrap_or(usize::MAX), "request");
    let (host, path) = (&route.sums.host, route.sums.path.trim_end_matches('/'));
    let at = words::seconds(&Wall(*at_ms).to_string());
    let message =
        format!("{requests} for `{host}{path}` got status {status}, last at {at} on node {node}: {why}{detail}");
    Some(finding(name, *cause, age >= FAILING_FOR, message, hint))
}

fn finding(name: &ServiceName, cause: FailureCause, well: bool, message: String, hint: String) -> Finding {
    let (subject, state) = (name.to_string(), cause_word(cause).to_owned());
    Finding { subject, kind: "route", state, well, message, hint: Some(hint), lines: Vec::new() }
}
