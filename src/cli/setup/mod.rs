//! `narun setup`: turns hosts into a cluster over SSH. Wiring.
//!
//! `facts` describes a host, and `plan` derives the steps from that alone, so a repetition continues after a failure.
//! `shell` runs the steps, `package` installs narun, and `ports` tests the network with `probe`.

mod facts;
mod package;
mod plan;
mod ports;
#[cfg(node)]
pub(crate) mod probe;
mod shell;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::future::{join_all, try_join_all};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use narun_client::Client;
use narun_client::wire::Node;
use narun_client::wire::states::NodeStatus;

use crate::apps::file::context_in_folder;
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::words;
use crate::contexts::store::{Context, Contexts, check_name};
use crate::ssh::destination::{Destination, quoted};
use crate::ssh::process::host_name;
pub(crate) use facts::arch_name;
use facts::{Facts, INGRESS_PORTS, INSPECTION};
use package::Package;
use plan::{Action, Plan, Step};
use ports::Links;
use shell::Shell;

/// The most hosts of one command. Each has an `ssh` process, and tests its connections to all others.
const HOSTS_MAX: usize = 64;

/// The name of the first context.
const CONTEXT_DEFAULT: &str = "default";

const UNIT: &str = include_str!("../../../packaging/narun.service");

/// How long the members may take to see each other.
const ALIVE_WITHIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long this computer tries to reach the ingress of a host.
const INGRESS_WITHIN: Duration = Duration::from_secs(3);

/// Install narun on servers over SSH, and form or extend a cluster
///
/// Each host needs Linux with systemd, and a login as root or as a user who may run `sudo`. The command checks the
/// hosts, prints its plan, installs narun as a service, tests TCP ports 7470 and 7472 between the hosts, and starts the
/// nodes with ingress. It stores the cluster as the current context; --context names it. After a failure, repeat it.
///
/// If no host is a member yet and the context exists, the hosts are added to its cluster. JSON keys: context, cluster,
/// dry_run, hosts (host, node, install, action, ingress).
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun setup root@a root@b root@c
  narun setup --context prod root@d
  narun setup ubuntu@a:2222 --package narun_0.14.0_arm64.deb")]
pub(crate) struct Setup {
    /// The hosts, as `ssh` reaches them
    #[arg(value_name = "USER@HOST", required = true)]
    hosts: Vec<String>,
    /// `.deb`, `.tar.gz` or binary to install; can be repeated for other architectures [default: this program]
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Do not serve routes on ports 80 and 443 of the new nodes
    #[arg(long)]
    no_ingress: bool,
    /// Only check the hosts and print the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before adding hosts to the cluster of the current context
    #[arg(short, long)]
    yes: bool,
}

/// The hosts, with a shell on each.
#[derive(Default)]
struct Hosts {
    shells: Vec<Shell>,
    facts: Vec<Facts>,
}

impl Setup {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        connection.context().map(check_name).transpose()?;
        let (named, contexts) = (self.destinations()?, Contexts::read()?);
        let mut packages = self.package.iter().map(|path| Package::named(path)).collect::<Result<Vec<_>, _>>()?;
        let mut hosts = Hosts::default();
        for destination in &named {
            note(format!("checking {destination}"));
            hosts.add(destination).await?;
        }
        let selected = connection.context().or(contexts.current.as_deref());
        let stored = selected.and_then(|name| Some((name, contexts.contexts.get(name)?)));
        let known = stored.and_then(|(_, context)| context.cluster.as_deref());
        let has_member = hosts.facts.iter().any(|it| it.node().is_some() || (known.is_some() && it.cluster() == known));
        let extended = stored.filter(|_| !has_member);
        if let Some((name, context)) = extended {
            hosts.add_members(name, context).await?;
        }
        let taken = hosts.member_names().await?;
        let plan = plan::plan(&hosts.facts, known, taken, !self.no_ingress)?;
        let name = context_name(connection.context(), extended.map(|(name, _)| name), &contexts, &plan)?;
        for host in hosts.facts.iter().filter(|host| host.report.is_none()) {
            if !packages.iter().any(|package| package.fits(host.arch())) {
                let own = if self.package.is_empty() { Package::own(host.arch())? } else { None };
                packages.push(own.ok_or_else(|| no_package(host))?);
            }
        }
        note(format!("plan for the context `{name}`:"));
        plan.steps.iter().for_each(|step| note(format!("  {}", step.text())));
        plan.warnings.iter().for_each(|warning| note(format!("warning: {warning}")));
        let value =
            |cluster| json!({ "context": name, "cluster": cluster, "dry_run": self.dry_run, "hosts": plan.steps });
        if self.dry_run {
            return output.answer(&value(plan.cluster.clone()), || "nothing was changed\n".to_owned());
        }
        if extended.is_some() && plan.cluster.is_some() && connection.context().is_none() {
            let question = format!("Add these hosts to `{name}`? `--context NAME` creates a separate cluster instead.");
            if !confirmed(&question, self.yes)? {
                return Err(Failure::failed("nothing was changed"));
            }
        }
        hosts.install(&packages).await?;
        let cluster = hosts.form(&plan).await?;
        let context = store(&name, &cluster, &named)?;
        let nodes = await_members(&connection.client_of(&context)?, &hosts.facts).await?;
        hosts.check_ingress(&plan, &nodes).await;
        connection.warn_if_overridden(&name);
        note("next, in the folder of your project: `narun init --host DOMAIN`, then `narun up`");
        let count = words::count(nodes.len(), "node");
        output
            .answer(&value(Some(cluster)), || format!("the cluster has {count}, and is the current context `{name}`\n"))
    }

    fn destinations(&self) -> Result<Vec<Destination>, Failure> {
        if self.hosts.len() > HOSTS_MAX {
            return Err(Failure::usage(format!("too many hosts: the limit for one command is {HOSTS_MAX}")));
        }
        let parse = |text: &String| match text.parse::<Destination>() {
            Ok(it) if it.data_dir.is_some() => Err(Failure::usage(format!("`{text}`: expected a host without a path"))),
            parsed => parsed.map_err(Failure::usage),
        };
        self.hosts.iter().map(parse).collect()
    }
}

impl Hosts {
    async fn add(&mut self, destination: &Destination) -> Result<(), Failure> {
        let mut shell = Shell::open(destination).await?;
        self.facts.push(inspect(&mut shell).await?);
        self.shells.push(shell);
        Ok(())
    }

    /// Adds the hosts of a context whose nodes run. The context is replaced only if all of them are known to be bare.
    async fn add_members(&mut self, name: &str, context: &Context) -> Result<(), Failure> {
        let (named, mut is_bare) = (self.facts.len(), true);
        for url in context.urls.iter().take(HOSTS_MAX) {
            let Some(destination) = url.parse::<Destination>().ok().filter(|it| it.data_dir.is_none()) else {
                is_bare = false;
                continue;
            };
            if self.facts.iter().any(|host| host.destination == destination) {
                continue;
            }
            note(format!("checking {destination} of the context `{name}`"));
            if let Err(failure) = self.add(&destination).await {
                note(format!("warning: {}; its ports are not tested", failure.message()));
                is_bare = false;
            } else if let Some(host) =
                self.facts.pop_if(|it| it.node().is_none() || it.cluster() != context.cluster.as_deref())
            {
                is_bare &= host.cluster().is_none();
                self.shells.pop();
            }
        }
        if self.facts.len() > named || is_bare {
            return Ok(());
        }
        Err(Failure::failed(format!("no node of the context `{name}` can be reached over SSH"))
            .hint("name a member among the hosts, or create a separate cluster with `--context NAME`"))
    }

    /// The names of all members, also of those that the command does not reach.
    async fn member_names(&mut self) -> Result<BTreeSet<String>, Failure> {
        let Some(at) = self.facts.iter().position(|host| host.node().is_some()) else { return Ok(BTreeSet::new()) };
        let text = self.shells[at].run("list the members", "narun node list -o json 2>/dev/null").await?;
        let nodes: Vec<serde_json::Value> = serde_json::from_str(&text).map_err(Failure::failed)?;
        Ok(nodes.iter().filter_map(|node| node["name"].as_str()).map(str::to_owned).collect())
    }

    async fn install(&mut self, packages: &[Package]) -> Result<(), Failure> {
        let package_of =
            |host: &Facts| packages.iter().find(|it| it.fits(host.arch())).filter(|_| host.report.is_none());
        let chosen: Vec<_> = self.facts.iter().map(package_of).collect();
        let total = chosen.iter().flatten().map(|package| package.size).sum();
        if total > 0 {
            note(format!("copying {}", words::size(total)));
        }
        let progress = &Progress::new("narun", total);
        let hosts = self.shells.iter_mut().zip(&mut self.facts).zip(chosen);
        let installs = hosts.map(async |((shell, facts), package)| {
            let Some(package) = package else { return Ok(()) };
            package.install(shell, progress).await?;
            *facts = inspect(shell).await?;
            Ok(())
        });
        // One failure does not interrupt the other hosts.
        let results = join_all(installs).await;
        progress.done();
        results.into_iter().collect()
    }

    /// Tests the ports, and starts the nodes. Returns the ID of the cluster.
    async fn form(&mut self, plan: &Plan) -> Result<String, Failure> {
        let links = Links::test(&mut self.shells, &self.facts).await?;
        links.check(&self.facts)?;
        if self.facts.len() > 1 {
            note("all hosts reach each other");
        }
        let mut order: Vec<_> = plan.steps.iter().enumerate().collect();
        order.sort_by_key(|(_, step)| step.action == Action::Join);
        let sponsor = order[0].0;
        for (at, step) in order {
            let options = start_options(step, &links.advertised(at));
            match step.action {
                Action::Keep | Action::Start => {}
                // The ticket that it prints is discarded.
                Action::Create => {
                    let script = format!("narun start --self-test {options} >/dev/null");
                    self.shells[at].run("create the cluster", &script).await?;
                }
                Action::Join => {
                    let ticket = self.shells[sponsor].run("create a ticket", "narun ticket create --ttl 5m").await?;
                    let ticket = quoted(ticket.lines().next_back().unwrap_or_default());
                    let address = quoted(&links.address(at, sponsor).unwrap_or_default());
                    let script = format!("NARUN_TOKEN={ticket} narun join {address} --no-start {options}");
                    self.shells[at].run("join the cluster", &script).await?;
                }
            }
            if step.action != Action::Keep {
                self.shells[at].run("start the service", &service_script(&self.facts[at])).await?;
                note(format!("{}: its node runs", step.host));
            }
        }
        self.facts = try_join_all(self.shells.iter_mut().map(inspect)).await?;
        let cluster = self.facts[sponsor].cluster().unwrap_or_default();
        match self.facts.iter().find(|host| host.node().is_none() || host.cluster() != Some(cluster)) {
            None => Ok(cluster.to_owned()),
            Some(host) => Err(Failure::failed(format!("the node of {} does not run in the cluster", host.destination))
                .hint("`journalctl -u narun` there shows why")),
        }
    }

    /// Warns of an ingress that the internet may be unable to reach.
    async fn check_ingress(&self, plan: &Plan, nodes: &[Node]) {
        if nodes.iter().all(|node| node.ingress_http.is_none() && node.ingress_https.is_none()) {
            return note("note: no node serves routes; `narun node ingress NODE on` changes that");
        }
        let check = async |(host, _): (&Facts, &Step)| {
            let name = host_name(&host.destination).await?;
            let reach = async |port| {
                // The proxy opens its ports shortly after the node has started.
                while TcpStream::connect((name.as_str(), port)).await.is_err() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            timeout(INGRESS_WITHIN, join_all(INGRESS_PORTS.map(reach))).await.err()?;
            Some(format!("this computer cannot reach the ingress at {name}; {}", host.how_to_open(INGRESS_PORTS)))
        };
        let warnings = join_all(self.facts.iter().zip(&plan.steps).filter(|(_, step)| step.ingress).map(check)).await;
        warnings.into_iter().flatten().for_each(|warning| note(format!("warning: {warning}")));
    }
}

async fn inspect(shell: &mut Shell) -> Result<Facts, Failure> {
    let began = narun_sys::clock::since_epoch().as_secs().cast_signed();
    let text = shell.run("examine the host", INSPECTION).await?;
    Ok(Facts::parse(shell.destination.clone(), &text, began))
}

fn no_package(host: &Facts) -> Failure {
    let (arch, version) = (host.arch(), narun_core::version::own());
    Failure::failed(format!("{} needs narun for linux/{arch}, and nothing at hand is that", host.destination))
        .hint(format!("name the file of a release, as in `--package narun-{version}-linux-{arch}.tar.gz`"))
}

/// The context that has the plan's cluster, or the name for a new one.
fn context_name(given: Option<&str>, extended: Option<&str>, all: &Contexts, plan: &Plan) -> Result<String, Failure> {
    let has_cluster = |it: &Context| it.token.is_none() && plan.cluster.is_some() && it.cluster == plan.cluster;
    let same = all.contexts.iter().find(|(_, context)| has_cluster(context)).map(|(name, _)| name.as_str());
    // A teammate's checkout names the context that its app expects.
    let expected = context_in_folder().ok().flatten().filter(|it| check_name(it).is_ok() && all.get(it).is_err());
    let name = given.or(extended).or(same).or(expected.as_deref()).unwrap_or(CONTEXT_DEFAULT);
    match extended.is_some() || all.contexts.get(name).is_none_or(has_cluster) {
        true => Ok(name.to_owned()),
        false => Err(Failure::failed(format!("the context `{name}` exists, and does not lead to these hosts"))
            .hint("choose another name with `--context NAME`")),
    }
}

fn start_options(step: &Step, advertised: &BTreeSet<String>) -> String {
    let name = step.node.iter().map(|name| format!("--name {}", quoted(name)));
    let advertise = advertised.iter().map(|address| format!("--advertise {}", quoted(address)));
    name.chain(advertise).chain(step.ingress.then(|| "--ingress".to_owned())).collect::<Vec<_>>().join(" ")
}

/// Installs the unit unless a package has, and starts it.
fn service_script(host: &Facts) -> String {
    let unit = UNIT.replace("ExecStart=/usr/bin/narun", &format!("ExecStart={}", host.get("program")));
    let install = match host.has("unit") {
        true => String::new(),
        false => format!("printf %s {} >/etc/systemd/system/narun.service", quoted(&unit)),
    };
    format!(
        "{install}
        systemctl daemon-reload
        systemctl enable --now narun.service || {{ journalctl -u narun.service -n 8 -o cat; exit 1; }}"
    )
}

/// Adds the hosts to a context, and makes it the current one.
fn store(name: &str, cluster: &str, hosts: &[Destination]) -> Result<Context, Failure> {
    Contexts::change(|all| {
        let earlier = all.contexts.remove(name).filter(|it| it.cluster.as_deref() == Some(cluster));
        let mut urls = earlier.map(|it| it.urls).unwrap_or_default();
        let new: Vec<_> = hosts.iter().map(Destination::url).filter(|url| !urls.contains(url)).collect();
        urls.extend(new);
        let context = Context { urls, cluster: Some(cluster.to_owned()), token: None };
        all.contexts.insert(name.to_owned(), context.clone());
        all.current = Some(name.to_owned());
        Ok(context)
    })
}

/// Waits until the cluster, reached as later commands reach it, has all hosts alive. Returns its members.
async fn await_members(client: &Client, hosts: &[Facts]) -> Result<Vec<Node>, Failure> {
    let mut nodes = client.nodes().await?;
    let deadline = Instant::now() + ALIVE_WITHIN;
    loop {
        let is_alive = |name: &&str| {
            nodes.iter().any(|node| node.name == *name && node.status == NodeStatus::Alive && node.version.is_some())
        };
        let Some(late) = hosts.iter().filter_map(Facts::node).find(|name| !is_alive(name)) else { return Ok(nodes) };
        if Instant::now() >= deadline {
            return Err(Failure::failed(format!("the cluster does not see `{late}` alive"))
                .hint(format!("`narun why {late}` shows the cause")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        nodes = client.nodes().await?;
    }
}
