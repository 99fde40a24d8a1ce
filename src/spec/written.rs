//! The written form: parses YAML or JSON into a validated [`ServiceSpec`]. Pure.
//!
//! There are three steps, and the errors of all three are reported together: `tree` parses the text, `check` validates
//! each field against the table, and this module checks the rules between fields and builds the specification. A
//! specification is returned only if there are no errors.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::capacity::CgroupLayout;
use narun_core::ids::{self, NodeName, SecretName, ServiceName};

use crate::fields::{ARGS_AND_ENV_LEN_MAX, FIELDS, REPLICAS_MAX, STRING_LEN_MAX};
use crate::mistake::{Mistake, Mistakes};
use crate::platform::{arch, os};
use crate::schedule::{self, ScheduleError, Zone};
use crate::tree::{self, Fields, Node};
use crate::{
    Constraints, CronScope, CronSpec, EnvFiles, EnvVar, FileKind, NamedPlace, Place, Placement, RunMode, ServiceSpec,
    backup, check, container, cron, execution, health, job, logs, mounts, ports, sockets, syntax, traffic, variables,
    volumes,
};

impl ServiceSpec {
    /// Parses and validates a specification in YAML or JSON. Returns all errors, not only the first.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        Self::parse_after(text, |_| Vec::new()).map_err(|mistakes| FileKind::explain(text, None, mistakes))
    }

    /// Like [`parse`](Self::parse), for a client that can read the files in `envFile`.
    pub fn parse_with(text: &str, files: &mut EnvFiles<'_>) -> Result<Self, Mistakes> {
        Self::parse_tagged(text, files, None, None)
    }

    /// Like [`parse_with`](Self::parse_with). `tag` replaces the tag in the text, and `default` is used if there is
    /// neither.
    pub fn parse_tagged(
        text: &str,
        files: &mut EnvFiles<'_>,
        tag: Option<&str>,
        default: Option<&str>,
    ) -> Result<Self, Mistakes> {
        let prepare = |top: &mut Fields| {
            if let Some(tag) = tag.or(default.filter(|_| tree::field(top, "tag").is_none())) {
                top.retain(|(name, _)| name != "tag");
                top.push(("tag".to_owned(), Node::Text(tag.to_owned())));
            }
            files.fill_empty(top, text);
            files.resolve(top)
        };
        Self::parse_after(text, prepare).map_err(|mistakes| FileKind::explain(text, None, mistakes))
    }

    /// Parses a specification, whose fields `prepare` may change before they are validated.
    fn parse_after(text: &str, prepare: impl FnOnce(&mut Fields) -> Vec<Mistake>) -> Result<Self, Mistakes> {
        let mut tree = Node::read(text).map_err(|e| Mistake::new("", e.to_string()))?;
        let binary = tree.has_binary(text);
        let message = || Mistake::new("", "`!!binary` is not decoded; write the decoded text in quotes");
        let mut mistakes: Vec<Mistake> = binary.then(message).into_iter().collect();
        if let Node::Map(top) = &mut tree {
            mistakes.extend(prepare(top));
            variables::fill_empty(top, text);
        }
        match Self::from_written(tree) {
            Ok(spec) => Mistakes::check(mistakes).map(|()| spec),
            Err(found) => Err(found.and(mistakes)),
        }
    }

    /// Reads the output of [`to_yaml`](Self::to_yaml): a stored specification, possibly from an earlier version.
    pub fn from_yaml(text: &str) -> Result<Self, Mistakes> {
        Self::from_tree(&Node::read(text).map_err(|e| Mistake::new("", e.to_string()))?)
    }

    /// Validates and builds a tree from new user input. This is stricter than for stored specifications: earlier
    /// versions misinterpreted some values, and what they stored must keep its meaning.
    pub(crate) fn from_written(mut tree: Node) -> Result<Self, Mistakes> {
        let mut mistakes = Vec::new();
        let mut variables = Vec::new();
        if let Node::Map(top) = &mut tree {
            variables = variables::convert(top, &mut mistakes);
            platforms_in_our_words(top);
            let misread = text(top, "cronSchedule").and_then(schedule::misread);
            mistakes.extend(misread.map(|message| Mistake::new("cronSchedule", message)));
        }
        match Self::from_tree(&tree) {
            Ok(spec) => {
                mistakes.extend(ports::unknown(&spec));
                mistakes.extend(traffic::unknown(&spec));
                if matches!(spec.mode, RunMode::Job(_)) && !spec.traffic.connect.is_empty() {
                    let message =
                        "applies only to services and schedules; a job of `narun run` has that of its service";
                    mistakes.push(Mistake::new("connect", message));
                }
                let commands =
                    [("preDeploy", &spec.pre_deploy), ("preStart", &spec.pre_start), ("reload", &spec.reload)];
                mistakes.extend(commands.into_iter().filter_map(|(name, words)| one_word(name, words)));
                Mistakes::check(mistakes).map(|()| spec)
            }
            Err(found) => Err(found.map(|mistake| variables::by_name(mistake, &variables)).and(mistakes)),
        }
    }

    /// Validates a tree and builds the specification.
    pub(crate) fn from_tree(tree: &Node) -> Result<Self, Mistakes> {
        let Node::Map(top) = tree else {
            let hint = tree.text().and_then(meant_as_map).unwrap_or_default();
            let message = format!("found {}, expected a map of fields, such as `name: web`{hint}", tree.described());
            return Err(Mistake::new("", message).into());
        };
        let mut mistakes = Vec::new();
        check::fields(FIELDS, top, "", &mut mistakes);
        let mut rules = Rules { top, mistakes };
        let spec = rules.build();
        rules.between_fields();
        Mistakes::check(rules.mistakes)?;
        let spec = spec.expect("a specification without mistakes can be built");
        // These rules compare groups of fields, and would repeat the error of an invalid field.
        let rules =
            [container::between_fields, traffic::between_fields, backup::between_fields, volumes::between_fields];
        Mistakes::check(rules.iter().flat_map(|rule| rule(&spec)).collect())?;
        Ok(spec)
    }
}

/// Checks the rules between fields. Invalid values have already been reported, and count as omitted here.
struct Rules<'a> {
    top: &'a Fields,
    mistakes: Vec<Mistake>,
}

impl<'a> Rules<'a> {
    fn wrong(&mut self, path: impl Into<String>, message: impl Into<String>) {
        self.mistakes.push(Mistake::new(path, message));
    }

    /// The field `name`, if it is set to something other than its default.
    fn asked(&self, name: &str) -> Option<&'a Node> {
        let row = FIELDS.iter().find(|row| row.name == name).expect("a field of the table");
        tree::field(self.top, name).filter(|node| !check::asks_nothing(row, node))
    }

    fn list(&self, name: &str) -> &'a [Node] {
        match tree::field(self.top, name) {
            Some(Node::List(list)) => list,
            _ => &[],
        }
    }

    fn texts(&self, name: &str) -> Vec<String> {
        self.list(name).iter().filter_map(Node::text).map(str::to_owned).collect()
    }

    /// A program and its arguments.
    fn command(&mut self, name: &str) -> Vec<String> {
        let words = self.texts(name);
        if words.first().is_some_and(String::is_empty) {
            self.wrong(name, "must name a program");
        }
        words
    }

    fn build(&mut self) -> Option<ServiceSpec> {
        let kind = self.kind();
        let mode = kind.and_then(|kind| self.run_mode(kind));
        let placement = self.placement(self.runs_once());
        let constraints = self.constraints();
        let env = self.env();
        let args = self.texts("args");
        let [pre_deploy, pre_start, reload] = ["preDeploy", "preStart", "reload"].map(|name| self.command(name));
        self.sizes(&args, &env);
        let mounts = mounts::mounts(self.list("mounts"), &mut self.mistakes);
        let ports = ports::ports(self.list("ports"), &mut self.mistakes);
        let health = health::health(self.top, !ports.is_empty(), &mut self.mistakes);
        let (command, release) = crate::release::read(self.top, &mut self.mistakes);
        let container = container::read(self.top, &mut self.mistakes);
        let traffic = traffic::read(self.top, &mut self.mistakes);
        let has_image = self.asked("image").is_some();
        let volumes = volumes::Reader { top: self.top, mounts: &mounts, can_nest: has_image };
        Some(ServiceSpec {
            name: ServiceName::new(text(self.top, "name")?).ok()?,
            tag: text(self.top, "tag")?.to_owned(),
            description: text(self.top, "description").unwrap_or_default().to_owned(),
            command,
            release,
            container,
            directory: text(self.top, "workingDirectory").filter(|path| !path.is_empty()).map(str::to_owned),
            args,
            pre_deploy,
            pre_start,
            env,
            volumes: volumes.volumes(&mut self.mistakes),
            shared_volumes: volumes.shared_volumes(&mut self.mistakes),
            failover: backup::failover(self.top),
            logs: logs::read(self.top),
            mounts,
            on_change: mounts::on_change(self.top, !reload.is_empty(), &mut self.mistakes),
            reload,
            sockets: sockets::sockets(self.list("sockets"), &mut self.mistakes),
            traffic,
            shows_secrets: self.asked("showSecrets").is_some(),
            placement: placement?,
            constraints,
            spread: text(self.top, "spread").filter(|label| !label.is_empty()).map(str::to_owned),
            singleton: self.asked("singleton").is_some(),
            confinement: execution::confinement(self.top),
            supervision: execution::supervision(self.top),
            health,
            ports,
            metrics: ports::metrics(self.top),
            updates: health::updates(self.top),
            mode: mode?,
        })
    }

    /// Reads `runMode`; `None` if it is invalid. `cronSchedule` alone implies `runMode: cron`, because one branch of
    /// the earlier narun had no `runMode`.
    fn kind(&self) -> Option<Kind> {
        match tree::field(self.top, "runMode").map(Node::text) {
            Some(Some("cron")) => Some(Kind::Cron),
            Some(Some("job")) => Some(Kind::Job),
            Some(Some("service")) => Some(Kind::Service),
            Some(_) => None,
            None if self.asked("cronSchedule").is_some() => Some(Kind::Cron),
            None => Some(Kind::Service),
        }
    }

    /// Whether the program is expected to exit, as for a cron spec or a job.
    fn runs_once(&self) -> bool {
        matches!(self.kind(), Some(Kind::Cron | Kind::Job))
    }

    /// The error for requesting several instances of a cron spec or job.
    fn one_run(&self) -> &'static str {
        match self.kind() {
            Some(Kind::Job) => "a job runs only once, expected 1",
            _ => "a schedule runs once per due time, expected 1",
        }
    }

    fn run_mode(&mut self, kind: Kind) -> Option<RunMode> {
        if kind != Kind::Job {
            for name in JOB_FIELDS {
                if self.asked(name).is_some() {
                    self.wrong(name, "applies only to jobs; requires `runMode: job`");
                }
            }
        }
        if kind != Kind::Cron {
            let is_shared = |name: &&str| kind == Kind::Job && FAILURE_FIELDS.contains(name);
            for name in CRON_FIELDS.iter().filter(|name| !is_shared(name)) {
                if self.asked(name).is_some() {
                    self.wrong(*name, "applies only to schedules; requires `runMode: cron`");
                }
            }
            return if kind == Kind::Job { job::read(self.top).map(RunMode::Job) } else { Some(RunMode::Service) };
        }
        let Some(schedule) = self.asked("cronSchedule") else {
            self.wrong("cronSchedule", "missing; `runMode: cron` requires a schedule");
            return None;
        };
        let cron = CronSpec {
            schedule: schedule.text()?.trim().to_owned(),
            timezone: text(self.top, "timezone").map_or(Ok(Zone::UTC), Zone::parse).ok()?,
            scope: cron::scope(self.top),
            policy: cron::policy(self.top),
        };
        // Only whether the schedule ever fires depends on the name and zone. All other errors were already reported.
        match cron.slots(text(self.top, "name").unwrap_or_default()) {
            Ok(_) => Some(RunMode::Cron(cron)),
            Err(never @ ScheduleError::NeverFires(_)) => {
                self.wrong("cronSchedule", never.to_string());
                None
            }
            Err(_) => None,
        }
    }

    fn placement(&mut self, runs_once: bool) -> Option<Placement> {
        let places = self.list("nodes");
        let replicas = tree::field(self.top, "replicas");
        if !places.is_empty() && replicas.is_some() {
            self.wrong("replicas", "`nodes` and `replicas` are both set; with `nodes`, set `replicas` for each node");
            return None;
        }
        if runs_once && let Some(2..) = whole(self.top, "replicas") {
            self.wrong("replicas", self.one_run());
        }
        if places.is_empty() {
            let replicas = replicas.map_or(Some(1), |_| whole(self.top, "replicas"))?;
            return Some(Placement::Cluster { replicas: u32::try_from(replicas).ok()? });
        }
        self.named(places, runs_once)
    }

    fn named(&mut self, places: &[Node], runs_once: bool) -> Option<Placement> {
        let mut named = Vec::new();
        let mut seen = BTreeSet::new();
        let mut set = None;
        for (position, place) in places.iter().enumerate() {
            let Node::Map(given) = place else { continue };
            let path = format!("nodes[{position}]");
            let replicas = tree::field(given, "replicas").map_or(Some(1), |_| whole(given, "replicas"));
            if runs_once && replicas > Some(1) {
                self.wrong(format!("{path}.replicas"), self.one_run());
            }
            let Some(name) = text(given, "name") else { continue };
            if !seen.insert(name) {
                self.wrong(
                    format!("{path}.name"),
                    format!("`{name}` is listed more than once; list each node only once in `nodes`"),
                );
                continue;
            }
            let replicas = replicas.and_then(|replicas| u32::try_from(replicas).ok());
            match name {
                "any" | "all" if places.len() > 1 => {
                    self.wrong(format!("{path}.name"), format!("`{name}` cannot be combined with other nodes"));
                }
                "any" => set = replicas.map(|replicas| Placement::Cluster { replicas }),
                "all" if runs_once && cron::scope(self.top) == CronScope::Cluster => {
                    let hint = match self.kind() {
                        Some(Kind::Job) => "a job runs only once; omit `nodes` to let any node run it",
                        _ => {
                            "a schedule runs once per due time; omit `nodes` to let any node run it, or set \
                             `cronScope: node` to let each node run it"
                        }
                    };
                    self.wrong(format!("{path}.name"), hint);
                }
                "all" => set = replicas.map(|replicas| Placement::EachNode { replicas }),
                _ => {
                    let node =
                        if name == "local" { Some(Place::Local) } else { NodeName::new(name).ok().map(Place::Node) };
                    named.extend(node.zip(replicas).map(|(node, replicas)| NamedPlace { node, replicas }));
                }
            }
        }
        Some(set.unwrap_or(Placement::Named(named)))
    }

    fn constraints(&mut self) -> Constraints {
        let Some(Node::Map(given)) = tree::field(self.top, "constraints") else { return Constraints::default() };
        let word = |name: &str| text(given, name).filter(|word| !word.is_empty()).map(str::to_owned);
        let mut constraints = Constraints {
            labels: labels(tree::field(given, "labels")),
            os: word("os"),
            arch: word("arch"),
            cores_min: whole(given, "coresMin").and_then(|number| u32::try_from(number).ok()).unwrap_or(0),
            memory_min_mb: whole(given, "memoryMinMB").unwrap_or(0),
            landlock_min: whole(given, "landlockMin").and_then(|number| u32::try_from(number).ok()).unwrap_or(0),
            cgroup: word("cgroup")
                .and_then(|word| CgroupLayout::ASKED_FOR.into_iter().find(|layout| layout.word() == word)),
        };
        if let Some((os, arch)) = word("platform").as_deref().and_then(|platform| platform.split_once('/')) {
            for (name, given) in [("os", &constraints.os), ("arch", &constraints.arch)] {
                if given.is_some() {
                    self.wrong(
                        format!("constraints.{name}"),
                        "conflicts with `constraints.platform`; set only one of them",
                    );
                }
            }
            constraints.os = Some(os.to_owned());
            constraints.arch = Some(arch.to_owned());
        }
        constraints
    }

    fn env(&mut self) -> Vec<EnvVar> {
        if self.asked("envFile").is_some() {
            self.wrong("envFile", variables::UNRESOLVED);
        }
        let mut variables = Vec::new();
        let mut seen = BTreeSet::new();
        for (position, variable) in self.list("env").iter().enumerate() {
            let Node::Map(given) = variable else { continue };
            let value = text(given, "value").unwrap_or_default();
            let secret = text(given, "valueFromSecret").unwrap_or_default();
            if !value.is_empty() && !secret.is_empty() {
                self.wrong(
                    format!("env[{position}]"),
                    "`value` and `valueFromSecret` are both set; expected only one of them",
                );
            }
            // An unset template variable leaves this behind, and the program would start with an empty password.
            if secret.is_empty()
                && given.iter().any(|(name, _)| name == "valueFromSecret")
                && tree::field(given, "value").is_none()
            {
                self.wrong(format!("env[{position}].valueFromSecret"), "must name a secret");
            }
            let Some(name) = text(given, "name") else { continue };
            if !seen.insert(name) {
                self.wrong(
                    format!("env[{position}].name"),
                    format!("`{}` is listed more than once", tree::shortened(name)),
                );
                continue;
            }
            let secret = SecretName::new(secret).ok();
            variables.push(EnvVar { name: name.to_owned(), value: value.to_owned(), secret });
        }
        variables
    }

    fn sizes(&mut self, args: &[String], env: &[EnvVar]) {
        let mut total = 0;
        for arg in args {
            total += arg.len() + 1;
        }
        for (position, variable) in env.iter().enumerate() {
            // Including the `=`.
            let len = variable.name.len() + 1 + variable.value.len();
            total += len + 1;
            if len > STRING_LEN_MAX {
                self.wrong(
                    format!("env[{position}]"),
                    format!("name and value are {len} bytes long, expected at most {STRING_LEN_MAX}"),
                );
            }
        }
        if total > ARGS_AND_ENV_LEN_MAX {
            let message =
                format!("`args` and `env` together are {total} bytes long, expected at most {ARGS_AND_ENV_LEN_MAX}");
            self.wrong("", message);
        }
    }

    /// Checks the rules between fields. Unsupported fields are checked too, so that a later version need not reject a
    /// file that passes today.
    fn between_fields(&mut self) {
        execution::between_fields(self.top, &mut self.mistakes);
        cron::between_fields(self.top, &mut self.mistakes);
        job::between_fields(self.top, &mut self.mistakes);
        if self.asked("maxRestarts").is_some() && self.runs_once() {
            self.wrong("maxRestarts", "applies only to services; use `jobMaxRetries`");
        }
        let mode = text(self.top, "mode").unwrap_or("exec");
        for name in ["landlock", "jail"] {
            if mode != name && self.asked(name).is_some() {
                self.wrong(name, format!("requires `mode: {name}`"));
            }
        }
        let total: u64 = match self.list("nodes") {
            [] => whole(self.top, "replicas").unwrap_or(1),
            places => places
                .iter()
                .map(|place| in_map(place, "replicas").and_then(as_whole).unwrap_or(1))
                .fold(0, u64::saturating_add),
        };
        if self.asked("singleton").is_some() && self.runs_once() {
            self.wrong(
                "singleton",
                "applies only to services; use `concurrencyPolicy` to control overlapping cron runs",
            );
        }
        if self.asked("spread").is_some() && self.runs_once() {
            self.wrong("spread", "applies only to services; use `constraints` to select the nodes of a run");
        }
        if self.asked("singleton").is_some() && total > 1 {
            self.wrong("singleton", format!("found {total} instances, expected 1"));
        }
        let is_all = |place: &Node| in_map(place, "name").and_then(Node::text) == Some("all");
        if self.asked("singleton").is_some() && self.list("nodes").iter().any(is_all) {
            self.wrong("singleton", "allows one instance in the cluster; `name: all` requests one on each node");
        }
        for name in ["health", "rollback", "maxUnavailable", "order", "awaitPort", "sockets", "preDeploy"] {
            if self.asked(name).is_some() && self.runs_once() {
                self.wrong(name, "applies only to services; a cron run or job fails if it exits with a non-zero code");
            }
        }
        if self.asked("awaitPort").is_some() && self.list("ports").is_empty() && !self.runs_once() {
            self.wrong("awaitPort", "requires `ports`");
        }
        for name in ["routes", "drainSeconds", "holdSeconds", "aliases"] {
            if self.asked(name).is_some() && self.runs_once() {
                self.wrong(name, "applies only to services; a cron run or job receives no traffic");
            }
        }
        if self.asked("logs").is_some() && self.kind() == Some(Kind::Job) {
            self.wrong("logs", "applies only to services and schedules");
        }
        if self.asked("order").is_some() {
            self.start_first();
        }
        let health = tree::field(self.top, "health").and_then(|health| in_map(health, "tcp"));
        let port = health.and_then(|tcp| in_map(tcp, "port")).and_then(as_whole);
        let has_port = |socket: &Node| {
            let address = in_map(socket, "address").and_then(Node::text).map(sockets::address);
            matches!(address, Some(Ok(address)) if Some(u64::from(address.port())) == port)
        };
        if self.list("sockets").iter().any(has_port) {
            self.wrong(
                "health.tcp",
                "can never fail, because `sockets` keeps this port open; use `http`, `exec` or `notify`",
            );
        }
    }

    /// Rejects resources that the old and the new instance cannot share.
    fn start_first(&mut self) {
        let mut wrong = |why: &str| self.mistakes.push(Mistake::new("order", why));
        if tree::field(self.top, "singleton").is_some_and(|node| matches!(node, Node::Flag(true, _))) {
            wrong("`start-first` briefly runs two instances, but `singleton` allows only one");
        }
        if matches!(tree::field(self.top, "volumes"), Some(Node::List(list)) if !list.is_empty()) {
            wrong("`start-first` briefly runs two instances, which would share their `volumes`");
        }
        let Some(Node::List(ports)) = tree::field(self.top, "ports") else { return };
        // In networks of their own, both instances can listen. The published port moves to the new one.
        let has = |name| text(self.top, name).is_some_and(|word| !word.is_empty());
        if has("image") && !has("networkNamespacePath") && text(self.top, "network") != Some("host") {
            return;
        }
        if ports.iter().any(|port| in_map(port, "port").and_then(as_whole).is_some_and(|port| port != 0)) {
            wrong(
                "`start-first` briefly runs two instances, which cannot both bind a fixed port in `ports`; omit \
                 the port number, or use `sockets`",
            );
        }
    }
}

/// Rejects a command line that was written as a single string: no program has such a name.
pub(crate) fn one_word(name: &str, words: &[String]) -> Option<Mistake> {
    let [only] = words else { return None };
    let only = Some(tree::shortened(only)).filter(|only| only.contains(' '))?;
    Some(Mistake::new(
        name,
        format!("`{only}` is a single string; expected a program and its arguments, or `[sh, -c, '{only}']`"),
    ))
}

/// A hint why a string that was meant as a map was not parsed as one.
fn meant_as_map(text: &str) -> Option<String> {
    if let Some(odd) = syntax::odd_space(text) {
        return Some(format!("; it contains {} instead of a plain space", ids::shown(odd)));
    }
    if let Some(name) = syntax::name_without_space(text) {
        return Some(format!("; missing space after `{name}:`"));
    }
    let (name, _) = text.split_once('=')?;
    let is_variable = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_variable.then(|| "; name a file of variables in `envFile`, or use `narun secret import`".to_owned())
}

/// Converts the OS and CPU names of `uname` and of container images to the names that nodes report.
fn platforms_in_our_words(top: &mut Fields) {
    let constraints = top.iter_mut().filter(|(name, _)| name == "constraints").map(|(_, node)| node);
    for node in constraints {
        let Node::Map(given) = node else { continue };
        for (name, node) in given {
            let Node::Text(word) = node else { continue };
            match name.as_str() {
                "os" => *word = os(word).to_owned(),
                "arch" => *word = arch(word).to_owned(),
                // `linux/arm64/v8` also names a CPU variant.
                "platform" => {
                    let mut parts = word.splitn(3, '/');
                    if let (Some(one), Some(other)) = (parts.next(), parts.next()) {
                        *word = format!("{}/{}", os(one), arch(other));
                    }
                }
                _ => {}
            }
        }
    }
}

/// Fields that do not apply to services.
const CRON_FIELDS: [&str; 16] = [
    "cronSchedule",
    "cronScope",
    "timezone",
    "jobMaxRetries",
    "jobRetryBackoffSeconds",
    "jobTimeoutSeconds",
    "cronMaxRetries",
    "cronTimeoutSeconds",
    "cronAllowConcurrent",
    "concurrencyPolicy",
    "catchUp",
    "catchUpWindowSeconds",
    "startingDeadlineSeconds",
    "onNodeLoss",
    "suspend",
    "historyLimit",
];

/// The cron fields that also apply to jobs.
const FAILURE_FIELDS: [&str; 6] = [
    "jobMaxRetries",
    "jobRetryBackoffSeconds",
    "jobTimeoutSeconds",
    "cronMaxRetries",
    "cronTimeoutSeconds",
    "onNodeLoss",
];

/// Fields that apply only to jobs.
const JOB_FIELDS: [&str; 4] = ["queue", "priority", "terminal", "checkout"];

/// The value of `runMode`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    Cron,
    Job,
}

fn text<'a>(fields: &'a [(String, Node)], name: &str) -> Option<&'a str> {
    tree::field(fields, name).and_then(Node::text)
}

fn labels(given: Option<&Node>) -> BTreeMap<String, String> {
    let Some(Node::Map(given)) = given else { return BTreeMap::new() };
    given.iter().filter_map(|(key, node)| Some((key.clone(), node.text()?.to_owned()))).collect()
}

fn whole(fields: &[(String, Node)], name: &str) -> Option<u64> {
    tree::field(fields, name).and_then(as_whole)
}

fn in_map<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    match node {
        Node::Map(fields) => tree::field(fields, name),
        _ => None,
    }
}

fn as_whole(node: &Node) -> Option<u64> {
    match node {
        Node::Whole(number, _) => u64::try_from(*number).ok(),
        _ => None,
    }
}

// Replica counts are stored in 32 bits.
const _: () = assert!(REPLICAS_MAX <= u32::MAX as u64);
