//! Decides what `narun setup` does on each host. Pure.

use std::collections::BTreeSet;

use serde::Serialize;

use super::facts::{Facts, INGRESS_PORTS, NODE_PORTS};
use crate::cluster::host_name::name_of_host;
use crate::console::failure::Failure;

/// A larger difference between clocks shifts schedules and the lifetimes of tokens noticeably.
const SKEW_SECONDS_MAX: u64 = 10;

/// Less free space is soon filled by an image and its logs.
const FREE_KIB_MIN: u64 = 2 << 20;

#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    /// Its node runs in the cluster.
    Keep,
    /// It is a member, and its node is stopped.
    Start,
    Create,
    Join,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) host: String,
    /// `None` if a stopped node has its name already.
    pub(super) node: Option<String>,
    pub(super) install: bool,
    pub(super) action: Action,
    /// Whether a new node gets ingress.
    pub(super) ingress: bool,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// One for each host, in the same order.
    pub(super) steps: Vec<Step>,
    /// `None` for a new cluster.
    pub(super) cluster: Option<String>,
    pub(super) warnings: Vec<String>,
}

/// `known` is the cluster of the context, and `taken` has the names of its members.
pub(super) fn plan(
    hosts: &[Facts],
    known: Option<&str>,
    mut taken: BTreeSet<String>,
    wants_ingress: bool,
) -> Result<Plan, Failure> {
    for (at, host) in hosts.iter().enumerate() {
        check(host, &hosts[..at])?;
    }
    let mut running = hosts.iter().filter(|host| host.node().is_some());
    let mut stored = hosts.iter().filter_map(Facts::cluster);
    let first = running.next();
    let cluster = first.and_then(Facts::cluster).or_else(|| stored.clone().find(|it| Some(*it) == known));
    let cluster = cluster.or_else(|| stored.next());
    if let Some((first, other)) = first.zip(running.find(|host| host.cluster() != cluster)) {
        return Err(Failure::failed(format!(
            "{} and {} are in different clusters",
            first.destination, other.destination
        ))
        .hint("a node that is alone and has nothing deployed can join: run `narun stop` there, and repeat this"));
    }
    taken.extend(hosts.iter().filter_map(Facts::node).map(str::to_owned));
    let (mut steps, mut warnings) = (Vec::<Step>::new(), Vec::new());
    for host in hosts {
        let action = match cluster {
            Some(_) if host.node().is_some() => Action::Keep,
            Some(_) if host.cluster() == cluster => Action::Start,
            None if steps.is_empty() => Action::Create,
            _ => Action::Join,
        };
        let is_new = matches!(action, Action::Create | Action::Join);
        let busy = host.busy(INGRESS_PORTS).filter(|_| is_new && wants_ingress);
        let node = match host.cluster() {
            Some(_) => host.node().map(str::to_owned),
            None => Some(free_name(host, hosts, &mut taken)),
        };
        let name = &host.destination;
        warnings.extend(busy.map(|port| {
            format!("{name} gets no ingress, because port {port} is in use; `narun node ingress` turns it on later")
        }));
        if host.skew.unsigned_abs() > SKEW_SECONDS_MAX {
            warnings.push(format!("the clock of {name} differs from this computer's by {} s", host.skew.abs()));
        }
        if let Some(free) = host.get("free").parse::<u64>().ok().filter(|free| *free < FREE_KIB_MIN) {
            warnings.push(format!("{name} has only {} MiB free in /var/lib", free >> 10));
        }
        let ingress = is_new && wants_ingress && busy.is_none();
        steps.push(Step { host: name.to_string(), node, install: host.report.is_none(), action, ingress });
    }
    Ok(Plan { steps, cluster: cluster.map(str::to_owned), warnings })
}

fn check(host: &Facts, earlier: &[Facts]) -> Result<(), Failure> {
    let name = &host.destination;
    let refuse = |cause: String, hint: &str| Err(Failure::failed(format!("{name}: {cause}")).hint(hint));
    if host.get("system") != "Linux" || !matches!(host.arch(), "amd64" | "arm64") {
        let found = format!("it runs {} on {}", host.get("system"), host.arch());
        return refuse(found, "a node needs Linux on x86-64 or arm64");
    }
    if let Some(same) = earlier.iter().find(|other| other.get("identity") == host.get("identity")) {
        return refuse(format!("it is the same host as {}", same.destination), "name each host once");
    }
    if let Some(error) = host.report.as_ref().and_then(|report| report.error.as_ref()) {
        return refuse(format!("cannot examine its node: {error}"), "`journalctl -u narun` there shows the node's log");
    }
    match (&host.report, host.node(), host.busy(NODE_PORTS)) {
        (_, Some(_), _) => Ok(()),
        _ if !host.has("systemd") => refuse(
            "systemd does not run there".to_owned(),
            "start the node with your own service manager, and store it with `narun context add`",
        ),
        (None, ..) if host.has("program") => refuse(
            format!("`{}` is too old or does not run: {}", host.get("program"), host.get("version")),
            "install the current package there, or remove that program",
        ),
        (None, ..) if host.has("data") => refuse(
            "it has the data of a node, but narun is not installed".to_owned(),
            "install the package to keep that node, or delete /var/lib/narun and /var/lib/.narun.narun",
        ),
        // The proxy of a stopped node keeps running.
        (_, _, Some(port)) if host.cluster().is_none() => {
            refuse(format!("port {port} is in use"), "`ss -ltnp` there shows which program has it")
        }
        _ => Ok(()),
    }
}

/// The host's own name. Hosts that were made from one image often share it, and are then named as the user names them.
fn free_name(host: &Facts, hosts: &[Facts], taken: &mut BTreeSet<String>) -> String {
    let own = |host: &Facts| name_of_host(host.get("name")).map(|name| name.to_string());
    let is_shared = hosts.iter().filter(|other| own(other) == own(host)).count() > 1;
    let given = Some(&host.destination.host).filter(|it| it.parse::<std::net::IpAddr>().is_err());
    let given = given.and_then(|it| name_of_host(it)).map(|name| name.to_string());
    let name = own(host).filter(|it| !is_shared && it != "localhost").or(given).or_else(|| own(host));
    let name = name.unwrap_or_else(|| "node".to_owned());
    let numbered = (2..).map(|number| format!("{name:.58}-{number}"));
    std::iter::once(name.clone()).chain(numbered).find(|it| taken.insert(it.clone())).expect("there is no last number")
}

impl Step {
    pub(super) fn text(&self) -> String {
        let node = self.node.as_ref().map(|name| format!(" as `{name}`")).unwrap_or_default();
        let action = match self.action {
            Action::Keep => format!("stays a member{node}"),
            Action::Start => "start its node".to_owned(),
            Action::Create => format!("create a cluster{node}"),
            Action::Join => format!("join{node}"),
        };
        let parts = [self.install.then_some("install narun"), Some(&action), self.ingress.then_some("turn on ingress")];
        format!("{}: {}", self.host, parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bare host. Later lines replace earlier ones.
    fn host(name: &str, more: &str) -> Facts {
        let text = format!("system=Linux\nmachine=x86_64\nname={name}\nidentity={name}\nsystemd=\ntime=100\n{more}");
        Facts::parse(format!("root@{name}").parse().unwrap(), &text, 100)
    }

    fn member(name: &str, cluster: &str, runs: bool) -> Facts {
        let report = serde_json::json!({
            "addresses": [], "cluster": cluster, "node": runs.then_some(name), "ports": NODE_PORTS, "error": null,
        });
        host(name, &format!("program=narun\ndata=\nreport={report}"))
    }

    fn texts(hosts: &[Facts]) -> Vec<String> {
        plan(hosts, None, ["b".to_owned()].into(), true).unwrap().steps.iter().map(Step::text).collect()
    }

    #[test]
    fn bare_hosts_form_a_cluster_with_distinct_names() {
        let hosts = [host("a", "name=ubuntu"), host("b", "name=ubuntu"), host("c", "ports=0016 0050")];
        assert_eq!(
            texts(&hosts),
            [
                "root@a: install narun, create a cluster as `a`, turn on ingress",
                "root@b: install narun, join as `b-2`, turn on ingress",
                "root@c: install narun, join as `c`",
            ]
        );
    }

    #[test]
    fn a_repetition_continues_the_cluster_that_exists() {
        let hosts = [host("a", ""), member("c", "other", false), member("d", "one", false), member("e", "one", true)];
        let plan = plan(&hosts, None, BTreeSet::new(), true).unwrap();
        let actions: Vec<_> = plan.steps.iter().map(|step| step.action).collect();
        assert_eq!(actions, [Action::Join, Action::Join, Action::Start, Action::Keep]);
        assert_eq!(plan.cluster.as_deref(), Some("one"));
    }

    #[test]
    fn an_unsuitable_host_is_refused_before_anything_changes() {
        let wrong = ["machine=riscv64", "identity=a", "program=/usr/bin/narun", "data=", "ports=1D2E"];
        for other in wrong.map(|more| host("b", more)).into_iter().chain([member("b", "two", true)]) {
            assert!(
                plan(&[member("a", "one", true), other.clone()], None, BTreeSet::new(), true).is_err(),
                "{other:?}"
            );
        }
    }
}
