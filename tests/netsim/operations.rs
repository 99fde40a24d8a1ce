//! The operations that a user of the simulated cluster can request. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use narun_core::confinement::Confinement;
use narun_core::ids::{BlobHash, NodeName, SecretName, ServiceName, VolumeName};
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_engine::input::{Deploy, DeployRules, Request, Submission};
use narun_spec::schedule::Zone;
use narun_spec::{
    Constraints, CronPolicy, CronScope, CronSpec, EnvVar, Health, JobSpec, NamedPlace, OnChange, OnNodeLoss, Place,
    Placement, Probe, Restart, RunMode, ServiceSpec, Supervision, Timing, Updates, Volume,
};

use crate::invariants::one_run::STARTS_FIRST;
use crate::journal::{Effect, Write};
use crate::program::Program;
use crate::stamps;

/// The largest run history of a spec, which covers every run of a world that lasts a few minutes.
const HISTORY_LIMIT_MAX: u32 = narun_spec::HISTORY_LIMIT_MAX as u32;

#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::large_enum_variant, reason = "a scenario has a handful of them")]
pub(crate) enum Operation {
    Deploy(Deployment),
    Scale {
        service: ServiceName,
        /// The node to scale, if the spec names several.
        node: Option<NodeName>,
        replicas: u32,
    },
    Delete(ServiceName),
    Stop(ServiceName),
    Start(ServiceName),
    Restart(ServiceName),
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Deployment {
    pub(crate) service: ServiceName,
    /// Identifies the deploy. It is used as the tag and in the arguments.
    pub(crate) mark: String,
    pub(crate) program: Program,
    pub(crate) placement: Placement,
    pub(crate) constraints: Constraints,
    /// The label over which the instances are spread.
    pub(crate) spread: Option<String>,
    /// The memory that each instance reserves, in MiB.
    pub(crate) memory_mb: u64,
    /// Whether the service runs a host program instead of its binary.
    pub(crate) is_of_host: bool,
    pub(crate) restart: Restart,
    /// The schedule, for a cron spec.
    pub(crate) cron: Option<CronSpec>,
    /// The binary.
    pub(crate) blob: BlobHash,
    /// The size of the binary in bytes.
    pub(crate) size: u64,
    /// Bytes of incompressible environment in the spec.
    pub(crate) ballast: usize,
    pub(crate) secret: Option<SecretName>,
    pub(crate) volumes: Vec<Volume>,
    /// Whether an empty volume may replace one with data.
    pub(crate) allows_empty_volumes: bool,
    /// If set, the service is a singleton.
    pub(crate) failover: Option<narun_spec::backup::Failover>,
    /// The timing of the health check, if there is one.
    pub(crate) health: Option<Timing>,
    /// How many instances are replaced at once.
    pub(crate) max_unavailable: u32,
    /// Whether a new instance starts before the old one stops.
    pub(crate) start_first: bool,
    /// The program that the `preDeploy` command runs.
    pub(crate) pre_deploy: Option<Program>,
    /// The host of a plain HTTP route.
    pub(crate) route: Option<String>,
    /// The services that it calls. With `Some`, it has a port for its own callers.
    pub(crate) connect: Option<Vec<ServiceName>>,
}

impl Deployment {
    /// A deploy of `service` with a unique binary that keeps running.
    pub(crate) fn new(service: &str, mark: &str, placement: Placement) -> Self {
        Self {
            service: service_name(service),
            mark: mark.to_owned(),
            program: Program::Runs,
            placement,
            constraints: Constraints::default(),
            spread: None,
            memory_mb: 0,
            is_of_host: false,
            restart: Restart::Always,
            cron: None,
            blob: BlobHash::of(mark.as_bytes()),
            size: 200_000,
            ballast: 0,
            secret: None,
            volumes: Vec::new(),
            allows_empty_volumes: false,
            failover: None,
            health: None,
            max_unavailable: 1,
            start_first: false,
            pre_deploy: None,
            route: None,
            connect: None,
        }
    }

    /// Adds a health check that must succeed within `seconds`.
    pub(crate) fn healthy_within(mut self, seconds: u64) -> Self {
        self.health = Some(Timing { interval_seconds: 2, retries: 1, start_seconds: seconds - 2, timeout_seconds: 1 });
        self
    }

    pub(crate) fn max_unavailable(mut self, count: u32) -> Self {
        self.max_unavailable = count;
        self
    }

    pub(crate) fn start_first(mut self) -> Self {
        self.start_first = true;
        self
    }

    pub(crate) fn routed(mut self, host: &str) -> Self {
        self.route = Some(host.to_owned());
        self
    }

    pub(crate) fn connected(mut self, services: &[&str]) -> Self {
        self.connect = Some(services.iter().map(|name| service_name(name)).collect());
        self
    }

    pub(crate) fn program(mut self, program: Program) -> Self {
        self.program = program;
        self
    }

    pub(crate) fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets the size of the binary in bytes.
    pub(crate) fn size(mut self, size: u64) -> Self {
        self.size = size;
        self
    }

    /// Pads the spec with `len` bytes.
    pub(crate) fn ballast(mut self, len: usize) -> Self {
        self.ballast = len;
        self
    }

    /// Adds a secret to the environment.
    pub(crate) fn secret(mut self, name: &SecretName) -> Self {
        self.secret = Some(name.clone());
        self
    }

    pub(crate) fn volume(mut self, name: &str) -> Self {
        let name = VolumeName::new(name).expect("the simulator's volumes have good names");
        self.volumes.push(Volume::new(name.clone(), name.to_string()));
        self
    }

    /// Restricts the deploy to nodes with this label.
    pub(crate) fn labelled(mut self, key: &str, value: &str) -> Self {
        self.constraints.labels.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Makes the deploy a cron spec with the schedule `*/seconds`.
    pub(crate) fn every(mut self, seconds: u64) -> Self {
        let policy = CronPolicy { history_limit: HISTORY_LIMIT_MAX, ..CronPolicy::default() };
        let schedule = format!("*/{seconds} * * * * *");
        self.cron = Some(CronSpec { schedule, timezone: Zone::UTC, scope: CronScope::Cluster, policy });
        self
    }

    /// Makes every node run the cron spec separately.
    pub(crate) fn on_each_node(mut self) -> Self {
        if let Some(cron) = &mut self.cron {
            cron.scope = CronScope::Node;
        }
        self
    }

    /// Modifies the cron policy.
    pub(crate) fn policy(mut self, change: impl FnOnce(&mut CronPolicy)) -> Self {
        if let Some(cron) = &mut self.cron {
            change(&mut cron.policy);
        }
        self
    }

    /// The expected arguments of the instances.
    pub(crate) fn args(&self) -> Vec<String> {
        self.program.args(&self.mark)
    }

    /// The request that prepares this deploy as a job.
    pub(crate) fn submission(&self, job: JobSpec) -> Request {
        let reruns = (job.on_node_loss == OnNodeLoss::Rerun).then_some(stamps::RERUNS);
        let mut spec = ServiceSpec { mode: RunMode::Job(job), ..self.spec() };
        spec.env.extend(reruns.map(|(name, value)| EnvVar { name: name.into(), value: value.into(), secret: None }));
        Request::PrepareJob(Box::new(Submission { spec: sound(spec), images: vec![self.image()], files: vec![] }))
    }

    pub(crate) fn spec(&self) -> ServiceSpec {
        let is_release = self.image().release.is_some() && !self.is_of_host;
        let mut confinement = Confinement::default();
        (confinement.limits.memory_low, confinement.limits.memory_max) = (self.memory_mb << 20, self.memory_mb << 20);
        let mut spec = ServiceSpec {
            traffic: Default::default(),
            container: Default::default(),
            name: self.service.clone(),
            tag: self.mark.clone(),
            description: String::new(),
            command: self
                .is_of_host
                .then(|| format!("/opt/{}", self.service))
                .or(is_release.then(|| "./app".to_owned())),
            args: self.args(),
            env: self.env(),
            mounts: Vec::new(),
            on_change: OnChange::default(),
            shows_secrets: false,
            ports: Vec::new(),
            sockets: Vec::new(),
            pre_deploy: self.pre_deploy.map_or_else(Vec::new, |program| program.args(&self.mark)),
            pre_start: Vec::new(),
            reload: Vec::new(),
            directory: None,
            metrics: None,
            volumes: self.volumes.clone(),
            shared_volumes: Vec::new(),
            failover: self.failover,
            logs: Default::default(),
            placement: self.placement.clone(),
            constraints: self.constraints.clone(),
            spread: self.spread.clone(),
            singleton: self.failover.is_some(),
            confinement,
            health: self.health.map(|timing| Health { probe: Probe::Tcp { port: 80 }, timing }),
            updates: Updates {
                max_unavailable: self.max_unavailable,
                order: self.start_first.then_some(narun_spec::Order::StartFirst),
                ..Updates::default()
            },
            supervision: Supervision { restart: self.restart, ..Supervision::default() },
            mode: self.cron.clone().map_or(RunMode::Service, RunMode::Cron),
            release: narun_spec::ReleaseSpec { command_args: is_release.then(Vec::new), ..Default::default() },
        };
        if let Some(host) = &self.route {
            // The shortest drain, half of `holdSeconds`, outlasts the longest stall of a node and a request after it.
            let routes = format!("routes: [{{host: {host}, tls: off}}], holdSeconds: 50");
            let text = format!("{{name: a, tag: a, ports: [{{name: http}}], {routes}}}");
            let routed = ServiceSpec::parse(&text).expect("the simulator's routes are valid");
            (spec.ports, spec.traffic) = (routed.ports, routed.traffic);
        }
        if let Some(services) = &self.connect {
            let services: Vec<&str> = services.iter().map(ServiceName::as_str).collect();
            let text = format!("{{name: a, tag: a, ports: [{{name: http}}], connect: [{}]}}", services.join(", "));
            let connected = ServiceSpec::parse(&text).expect("the simulator's calls are valid");
            (spec.ports, spec.traffic.connect) = (connected.ports, connected.traffic.connect);
        }
        sound(spec)
    }

    /// The padding, split into variables that each fit in one string of execve(2).
    fn long_env(&self) -> Vec<EnvVar> {
        let mut bytes = vec![0; self.ballast];
        blake3::Hasher::new().update(self.mark.as_bytes()).finalize_xof().fill(&mut bytes);
        let text = |bytes: &[u8]| bytes.iter().map(|byte| char::from(b'!' + byte % 90)).collect();
        let vars = bytes.chunks(96 << 10).enumerate();
        vars.map(|(at, bytes)| EnvVar { name: format!("V{at}"), value: text(bytes), secret: None }).collect()
    }

    /// The environment, including the markers that the invariants read.
    fn env(&self) -> Vec<EnvVar> {
        let secret =
            self.secret.clone().map(|name| EnvVar { name: "SECRET".into(), value: String::new(), secret: Some(name) });
        let starts_first = || EnvVar { name: STARTS_FIRST.into(), value: "1".into(), secret: None };
        let starts_first = (self.start_first || self.route.is_some()).then(starts_first);
        let Some(cron) = &self.cron else {
            return self.long_env().into_iter().chain(secret).chain(starts_first).collect();
        };
        let each_node = (cron.scope == CronScope::Node).then_some(stamps::EACH_NODE);
        let reruns = (cron.policy.on_node_loss == OnNodeLoss::Rerun).then_some(stamps::RERUNS);
        let var = |(name, value): (&str, &str)| EnvVar { name: name.to_owned(), value: value.to_owned(), secret: None };
        each_node.into_iter().chain(reruns).map(var).chain(secret).collect()
    }

    pub(crate) fn image(&self) -> Image {
        let file_name = format!("{}.bin", self.service);
        let parts = Some(crate::releases::parts(self.blob)).filter(|parts| !parts.is_empty());
        let release = parts.map(|parts| narun_core::release::Release { parts, ..Default::default() });
        Image {
            platform: Platform::new("linux", "amd64"),
            hash: self.blob,
            size: self.size,
            file_name,
            release,
            container: None,
        }
    }
}

/// Checks that the spec survives storage. A node does not validate a spec, because the file parser has done that, and
/// its peers could not read an invalid one.
fn sound(spec: ServiceSpec) -> ServiceSpec {
    let read = ServiceSpec::from_stored(&spec.to_stored());
    assert_eq!(read.as_ref(), Ok(&spec), "the simulator's specifications are sound");
    spec
}

impl Operation {
    pub(crate) fn service(&self) -> &ServiceName {
        match self {
            Self::Deploy(Deployment { service, .. }) | Self::Scale { service, .. } => service,
            Self::Delete(service) | Self::Stop(service) | Self::Start(service) | Self::Restart(service) => service,
        }
    }

    /// What the journal records of it.
    pub(crate) fn write(&self) -> Write {
        let effect = match (self, self.request(1)) {
            (_, Request::Deploy(deploy)) => Effect::of(&deploy.spec, &deploy.images),
            (Self::Delete(_), _) => Effect::Delete,
            _ => Effect::Revise,
        };
        Write { service: self.service().clone(), effect }
    }

    /// The request to send to a node. `acks` applies only to deploys.
    pub(crate) fn request(&self, acks: u32) -> Request {
        match self.clone() {
            Self::Deploy(deployment) => Request::Deploy(Box::new(Deploy {
                spec: deployment.spec(),
                images: if deployment.is_of_host { Vec::new() } else { vec![deployment.image()] },
                acks,
                acks_timeout: Duration::from_secs(20),
                dry_run: false,
                first_lines: BTreeMap::new(),
                files: vec![],
                stopped: false,
                rules: DeployRules { allows_empty_volumes: deployment.allows_empty_volumes, ..Default::default() },
            })),
            Self::Scale { service, node, replicas } => Request::Scale { service, node, replicas },
            Self::Delete(service) => Request::Delete { service, keep_data: false },
            Self::Stop(service) => Request::Stop { service },
            Self::Start(service) => Request::Start { service },
            Self::Restart(service) => Request::Restart { service },
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deploy(Deployment { service, mark, program, placement, .. }) => {
                write!(f, "deploy {service} as {mark} ({program:?}, {placement:?})")
            }
            Self::Scale { service, node, replicas } => write!(f, "scale {service} to {replicas} at {node:?}"),
            Self::Delete(service) => write!(f, "delete {service}"),
            Self::Stop(service) => write!(f, "stop {service}"),
            Self::Start(service) => write!(f, "start {service}"),
            Self::Restart(service) => write!(f, "restart {service}"),
        }
    }
}

/// Parses a service name that is known to be valid.
pub(crate) fn service_name(word: &str) -> ServiceName {
    ServiceName::new(word).expect("the simulator's services have good names")
}

/// `replicas` instances anywhere in the cluster.
pub(crate) fn anywhere(replicas: u32) -> Placement {
    Placement::Cluster { replicas }
}

/// `replicas` instances on every node.
pub(crate) fn everywhere(replicas: u32) -> Placement {
    Placement::EachNode { replicas }
}

/// `replicas` instances on each of these hosts.
pub(crate) fn on(hosts: &[usize], replicas: u32) -> Placement {
    let node = |host: &usize| NodeName::new(&format!("n{host}")).expect("hosts have good names");
    let place = |host| NamedPlace { node: Place::Node(node(host)), replicas };
    Placement::Named(hosts.iter().map(place).collect())
}
