//! The specification files of users: a template for each kind of service, and the edits of it. Pure.

use rand::RngExt;
use rand::seq::IteratorRandom;
use serde_json::{Map, Value, json};

use narun_core::ids::{BlobHash, ServiceName};
use narun_core::image::Image;
use narun_core::oci::{Config, Container, Digest, Layer};
use narun_core::platform::Platform;
use narun_core::release::{Blob, Release};
use narun_spec::{CronScope, EnvVar, HISTORY_LIMIT_MAX, OnNodeLoss, RunMode, ServiceSpec};

use super::edits::{self, Editor};
use super::names::{BUCKETS, domain_of};
use super::script::{Area, Setup};
use crate::invariants::one_run::STARTS_FIRST;
use crate::program::Program;
use crate::random::{self, Stream};
use crate::{releases, stamps};

/// How many edits are tried until one yields a valid file.
const TRIES_MAX: usize = 20;

/// How many fields a world prefers to edit.
const FAVORITES: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Template {
    Worker,
    Web,
    Database,
    Schedule,
    Job,
}

#[derive(Clone, Debug)]
pub(super) struct SpecFile {
    pub(super) template: Template,
    pub(super) fields: Map<String, Value>,
    /// The edits since the template.
    pub(super) edits: Vec<String>,
    pub(super) program: Program,
    /// Identifies the deploy. It is the tag, and in the arguments.
    pub(super) mark: String,
    /// The binary, which several deploys may share.
    pub(super) binary: Blob,
}

#[derive(Clone, Debug)]
pub(super) struct AppFile {
    pub(super) parts: Vec<Part>,
    /// The value in the secrets file, if there is one.
    pub(super) password: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) name: &'static str,
    /// Its first name.
    pub(super) role: &'static str,
    pub(super) file: SpecFile,
}

/// Writes the files of one team.
pub(super) struct Author<'a> {
    pub(super) stream: &'a mut Stream,
    pub(super) setup: &'a Setup,
    pub(super) team: &'static str,
}

impl Author<'_> {
    /// A file that any healthy cluster can run.
    pub(super) fn template(&mut self, template: Template) -> SpecFile {
        let (team, own) = (self.team, self.own_fields(template));
        let is_plain_service = matches!(template, Template::Worker | Template::Web);
        let checks = [json!({"tcp": {"port": 80}}), json!({"exec": {"command": ["check"]}})];
        let mut health = random::pick(self.stream, &checks).clone();
        extend(&mut health, json!({"intervalSeconds": 2, "retries": 1, "startSeconds": 1, "timeoutSeconds": 1}));
        let mount = json!([{"path": "app.conf", "source": {"objectStore": format!("{team}.conf")}}]);
        let options = [
            (self.setup.has(Area::Tokens), 0.9, json!({"user": team})),
            (self.setup.has(Area::Secrets), 0.5, json!({"env": {"KEY": {"secret": format!("{team}.key")}}})),
            (self.setup.has(Area::Secrets), 0.2, json!({"mounts": mount})),
            (self.setup.has(Area::Images), 0.6, json!({"image": "registry.test/app:1"})),
            (!self.setup.has(Area::Images), 0.3, json!({"command": ["./app"]})),
            (is_plain_service || template == Template::Database, 0.6, json!({"health": health})),
            (is_plain_service, 0.5, json!({"order": "start-first"})),
            (template == Template::Worker, 0.4, json!({"preDeploy": ["ends", "0", "300"]})),
        ];
        let mut fields = own;
        for (_, _, option) in options.into_iter().filter(|(is, chance, _)| *is && self.stream.random_bool(*chance)) {
            extend(&mut fields, option);
        }
        let Value::Object(fields) = fields else { unreachable!("a template is an object") };
        let program = match template {
            Template::Schedule | Template::Job => {
                Program::Ends { code: 0, after_ms: self.stream.random_range(20..2_500) }
            }
            _ => Program::Runs,
        };
        let binary = Blob { hash: BlobHash::of(&[]), size: 0 };
        SpecFile { template, fields, edits: Vec::new(), program, mark: String::new(), binary }
    }

    fn own_fields(&mut self, template: Template) -> Value {
        let stream = &mut *self.stream;
        let (replicas, node) =
            (stream.random_range(1..=3), format!("n{}", stream.random_range(0..self.setup.founders)));
        match template {
            Template::Worker => match stream.random_range(0..4) {
                0 => json!({"nodes": [{"name": "all"}]}),
                1 => json!({"nodes": [{"name": node, "replicas": replicas}]}),
                _ => json!({"replicas": replicas}),
            },
            Template::Web => {
                let certificates = [json!("auto"), json!("auto"), json!({"secret": format!("{}.cert", self.team)})];
                let tls = random::pick(stream, &certificates).clone();
                let is_second = tls == "auto" && stream.random_bool(0.5);
                let tls = if self.setup.has(Area::Certificates) { tls } else { json!("off") };
                let route = json!({"host": domain_of(self.team, is_second), "tls": tls});
                // The shortest drain, half of `holdSeconds`, outlasts a stall of a node and a request after it.
                json!({"replicas": replicas, "ports": [{"name": "http"}], "routes": [route], "holdSeconds": 120, "drainSeconds": 60})
            }
            Template::Database => self.database(),
            Template::Schedule => {
                let mut fields = json!({
                    "cronSchedule": format!("*/{} * * * * *", random::pick(stream, &[1, 2, 2, 5, 10])),
                    "cronScope": if stream.random_bool(0.15) { "node" } else { "cluster" },
                    "concurrencyPolicy": random::pick(stream, &["skip", "allow", "replace"]),
                    "catchUp": random::pick(stream, &["none", "latest", "latest"]),
                    "onNodeLoss": random::pick(stream, &["fail", "fail", "rerun"]),
                    "startingDeadlineSeconds": 15,
                    "historyLimit": HISTORY_LIMIT_MAX,
                    "jobTimeoutSeconds": 6,
                });
                let options = [
                    json!({"catchUp": "all", "catchUpWindowSeconds": 30}),
                    json!({"jobMaxRetries": 2, "jobRetryBackoffSeconds": 1}),
                ];
                options.into_iter().filter(|_| stream.random_bool(0.3)).for_each(|option| extend(&mut fields, option));
                fields
            }
            Template::Job => json!({"runMode": "job"}),
        }
    }

    fn database(&mut self) -> Value {
        let stream = &mut *self.stream;
        let mut backup = json!({"schedule": "*/10 * * * * *", "keep": 3});
        if self.setup.has(Area::Buckets) {
            let targets = [json!("nodes"), json!(BUCKETS[0]), json!(BUCKETS), json!(["nodes", BUCKETS[1]])];
            backup["to"] = random::pick(stream, &targets).clone();
        }
        if stream.random_bool(0.4) {
            backup["before"] = json!(["dump"]);
        }
        let names = ["data", "wal"].into_iter().take(stream.random_range(1..=2));
        let volumes: Vec<Value> = names.map(|name| json!({"name": name, "path": name, "backup": backup})).collect();
        match stream.random_bool(0.5) {
            true => json!({"volumes": volumes, "singleton": true, "failover": {"afterSeconds": 10}}),
            false => json!({"volumes": volumes, "replicas": 1}),
        }
    }

    /// Applies one edit that leaves the file valid: of a field that the file has, a favorite of this world, or any.
    pub(super) fn edit(&mut self, file: &mut SpecFile) {
        let favorites = edits::fields().sample(&mut random::stream(self.setup.plan.seed, "favorites"), FAVORITES);
        for _ in 0..TRIES_MAX {
            let field = match self.stream.random_range(0..5) {
                0 | 1 => file.fields.keys().choose(self.stream),
                2 | 3 => favorites.iter().copied().choose(self.stream),
                _ => edits::fields().choose(self.stream),
            };
            if field.cloned().is_some_and(|field| self.edit_field(file, &field)) {
                return;
            }
        }
    }

    /// Returns whether the edit has changed the file and left it valid. Otherwise it is undone.
    pub(super) fn edit_field(&mut self, file: &mut SpecFile, field: &str) -> bool {
        let mut edited = file.clone();
        let edit = Editor { stream: self.stream, team: self.team }.edit(&mut edited.fields, field);
        edited.edits.push(edit);
        let is_valid = edited.fields != file.fields && edited.parsed("name").is_some();
        if is_valid {
            *file = edited;
        }
        is_valid
    }

    /// Chooses the program of the next release, which is broken now and then.
    pub(super) fn program(&mut self, file: &SpecFile) -> Program {
        let after_ms = self.stream.random_range(10..3_000);
        match (self.stream.random_range(0..12), file.template) {
            (0, _) => Program::Fails,
            (1, _) => Program::Ends { code: 3, after_ms },
            (2, Template::Schedule) => Program::Runs,
            (_, Template::Schedule | Template::Job) => Program::Ends { code: 0, after_ms },
            (2 | 3, _) if file.fields.contains_key("health") => Program::Sick,
            (4 | 5, _) => Program::Stubborn,
            _ => Program::Runs,
        }
    }

    /// Gives the file a new mark, and mostly a new binary.
    pub(super) fn release(&mut self, file: &mut SpecFile, mark: String) {
        if file.binary.size == 0 || self.stream.random_bool(0.6) {
            let size = self.stream.random_range(10_000..6_000_000);
            file.binary = Blob { hash: BlobHash::of(format!("{mark} {size}").as_bytes()), size };
        }
        file.mark = mark;
    }
}

fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}

impl SpecFile {
    pub(super) fn parsed(&self, name: &str) -> Option<ServiceSpec> {
        let mut file = Value::Object(self.fields.clone());
        extend(
            &mut file,
            json!({"name": name, "tag": format!("v{}", self.mark), "args": self.program.args(&self.mark)}),
        );
        ServiceSpec::parse(&file.to_string()).ok()
    }

    /// The specification, with the variables that tell the fake keeper what it allows. A run may follow the policy of
    /// an `earlier` specification, so those count too.
    pub(super) fn spec<'a>(&self, name: &ServiceName, earlier: impl Iterator<Item = &'a ServiceSpec>) -> ServiceSpec {
        let mut spec = self.parsed(name.as_str()).unwrap_or_else(|| panic!("the file is invalid: {self:?}"));
        let mut markers: Vec<_> = earlier.flat_map(markers).filter(|(name, _)| *name != STARTS_FIRST).collect();
        markers.extend(self::markers(&spec));
        markers.sort_unstable();
        markers.dedup();
        let variable = |(name, value): (&str, &str)| EnvVar { name: name.into(), value: value.into(), secret: None };
        spec.env.extend(markers.into_iter().map(variable));
        spec
    }

    /// What the command uploads: a container image, a folder, a binary, or nothing for a program of the hosts.
    pub(super) fn images(&self, spec: &ServiceSpec) -> Vec<Image> {
        let platform = Platform::new("linux", "amd64");
        if let Some(reference) = spec.container.image.clone() {
            let base = Blob { hash: BlobHash::of(b"base layer"), size: 3_000_000 };
            let layers = [base, self.binary].map(|blob| Layer { blob, diff_id: Digest(blob.hash.0) });
            let volumes =
                self.binary.hash.0[0].is_multiple_of(2).then(|| "/var/state".to_owned()).into_iter().collect();
            let config = Config { entrypoint: vec!["/app".to_owned()], volumes, ..Config::default() };
            let container = Container::new(reference, Digest(self.binary.hash.0), layers.into(), config);
            return vec![Image::of_container(platform, container.expect("the image is small"))];
        }
        match spec.command.as_deref() {
            Some(command) if command.starts_with('/') => Vec::new(),
            Some(_) => {
                let hash = releases::index(spec.name.as_str(), self.binary.hash);
                let release = Some(Release { parts: releases::parts(hash), ..Release::default() });
                vec![Image { release, ..Image::of_binary(platform, Blob { hash, ..self.binary }, "app") }]
            }
            None => vec![Image::of_binary(platform, self.binary, "app")],
        }
    }
}

fn markers(spec: &ServiceSpec) -> Vec<(&'static str, &'static str)> {
    let is_chosen = spec.updates.order.is_none() && spec.forwards_requests() && spec.overlap_obstacle().is_none();
    let may_start_first = spec.updates.starts_first() || is_chosen;
    let (is_per_node, on_node_loss) = match &spec.mode {
        RunMode::Service => (false, OnNodeLoss::Fail),
        RunMode::Cron(cron) => (cron.scope == CronScope::Node, cron.policy.on_node_loss),
        RunMode::Job(job) => (false, job.on_node_loss),
    };
    let markers = [
        may_start_first.then_some((STARTS_FIRST, "1")),
        is_per_node.then_some(stamps::EACH_NODE),
        (on_node_loss == OnNodeLoss::Rerun).then_some(stamps::RERUNS),
    ];
    markers.into_iter().flatten().collect()
}

mod tests {
    use super::*;
    use crate::search::script::Script;

    /// The fields that no single edit of a template can set. `envFile` is for the command.
    const UNREACHABLE: [&str; 1] = ["envFile"];

    #[test]
    fn every_field_of_the_table_has_a_valid_edit() {
        let (stream, templates) = (
            &mut random::stream(0, "edits"),
            [Template::Worker, Template::Web, Template::Database, Template::Schedule, Template::Job],
        );
        let mut has_edit = |field: &str| {
            (0..400).any(|seed| {
                let script = Script::of(seed);
                let mut author = Author { stream, setup: &script.setup, team: "shop" };
                let mut file = author.template(templates[seed as usize % templates.len()]);
                author.edit_field(&mut file, field)
            })
        };
        assert_eq!(edits::fields().filter(|field| !has_edit(field)).collect::<Vec<_>>(), UNREACHABLE);
    }
}
