//! The forms that narun writes: the stored bytes, YAML for users, and the input of the launch hash. Pure.
//!
//! The stored form is the written form as JSON, with a version first, a fixed field order and no default values, so
//! equal specifications have equal bytes. Reading it repeats all validation, because the bytes come from peers.

use serde_json::{Map, Value, json};

use narun_core::confinement::Protocol;

use crate::container::{self, Container, NetworkMode};
use crate::fields::FIELDS;
use crate::mistake::Mistakes;
use crate::tree::{Node, WRITTEN_LEN_MAX};
use crate::{
    Constraints, HttpRequest, OnChange, Place, Placement, RunMode, ServiceSpec, Updates, cron, execution, health, job,
    logs, mounts, ports, sockets, traffic, volumes, yaml,
};

/// The format version that this program writes, and the only one so far. Raise it when a field changes its meaning. A
/// new field needs no new version, because older programs reject unknown fields.
const VERSION: u64 = 1;

/// Longest stored form: JSON needs at most six bytes for one of the text.
const STORED_LEN_MAX: usize = 6 * WRITTEN_LEN_MAX;

/// Why bytes are not a valid stored specification.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoredError {
    /// Longer than any specification can be.
    #[error("a stored specification of {0} bytes exceeds the size limit")]
    TooLong(usize),
    /// Not a JSON object with a version.
    #[error("not a stored specification: {0}")]
    Malformed(String),
    /// Written by a newer version of narun.
    #[error("stored in format {0}, this version of narun reads format {VERSION}; upgrade this node")]
    Newer(u64),
    /// Well-formed, but not a specification that this version accepts.
    #[error("a stored specification that this version of narun does not accept: {0}")]
    Mistakes(#[from] Mistakes),
}

impl ServiceSpec {
    /// The canonical bytes: equal for equal specifications, and [`from_stored`](Self::from_stored) reads them back.
    pub fn to_stored(&self) -> Vec<u8> {
        let mut stored = Map::new();
        stored.insert("version".to_owned(), json!(VERSION));
        stored.extend(self.to_written());
        Value::Object(stored).to_string().into_bytes()
    }

    /// This specification with another placement, unless other fields rule that out, as `singleton` does.
    pub fn with_placement(&self, placement: Placement) -> Result<Self, StoredError> {
        let placed = Self { placement, ..self.clone() };
        Self::from_stored(&placed.to_stored()).map(|_| placed)
    }

    /// Reads and validates the output of [`to_stored`](Self::to_stored). Fails on a newer format or unknown fields.
    pub fn from_stored(bytes: &[u8]) -> Result<Self, StoredError> {
        if bytes.len() > STORED_LEN_MAX {
            return Err(StoredError::TooLong(bytes.len()));
        }
        let text = std::str::from_utf8(bytes).map_err(|e| StoredError::Malformed(e.to_string()))?;
        let tree = Node::read_json(text).map_err(|e| StoredError::Malformed(e.to_string()))?;
        let Node::Map(mut fields) = tree else {
            return Err(StoredError::Malformed(format!("found {}, expected a map", tree.described())));
        };
        let version = match fields.first() {
            Some((name, Node::Whole(version, _))) if name == "version" => u64::try_from(*version).unwrap_or(0),
            _ => return Err(StoredError::Malformed("the first field is not `version`".to_owned())),
        };
        match version {
            VERSION => {}
            0 => return Err(StoredError::Malformed("invalid format version 0".to_owned())),
            newer => return Err(StoredError::Newer(newer)),
        }
        fields.remove(0);
        Ok(Self::from_tree(&Node::Map(fields))?)
    }

    /// The specification as YAML that [`from_yaml`](Self::from_yaml) reads back.
    pub fn to_yaml(&self) -> String {
        yaml::write(&self.to_written())
    }

    /// The canonical bytes of everything that a running instance depends on, such as its name, tag, command, arguments,
    /// environment, confinement and whether it runs under a lease. A revision that changes only other fields (replicas,
    /// nodes, grace period) leaves running instances alone.
    pub fn launch_hash_input(&self) -> Vec<u8> {
        let Self {
            name,
            tag,
            command,
            release,
            container,
            directory,
            args,
            pre_deploy,
            pre_start,
            env,
            mounts,
            volumes,
            shared_volumes,
            ports,
            sockets,
            traffic,
            shows_secrets,
            singleton,
            confinement,
            health,
            // These decide where and when instances run, not what they run.
            placement: _,
            constraints: _,
            spread: _,
            mode: _,
            // The node applies these to an instance that is already running.
            on_change: _,
            reload: _,
            supervision: _,
            updates: _,
            failover: _,
            logs: _,
            // Only tells clients where to scrape.
            metrics: _,
            // Only for readers.
            description: _,
        } = self;
        let variable = |variable: &crate::EnvVar| match &variable.secret {
            Some(secret) => json!([variable.name, "", secret.as_str()]),
            None => json!([variable.name, variable.value]),
        };
        let env: Vec<_> = env.iter().map(variable).collect();
        let mut input = vec![
            json!("launch"),
            json!(VERSION),
            json!(name.as_str()),
            json!(tag),
            json!(command),
            json!(args),
            json!(env),
        ];
        // Defaults are omitted, so that the hash matches that of versions without these fields.
        let confinement = execution::written_confinement(confinement);
        if !confinement.is_empty() {
            input.push(Value::Object(confinement));
        }
        if *release != crate::ReleaseSpec::default() {
            input.push(Value::Object(crate::release::write(command.as_ref(), release)));
        }
        if *singleton {
            input.push(json!("singleton"));
        }
        if !mounts.is_empty() {
            input.push(Value::Object(mounts::write(mounts, OnChange::default())));
        }
        if volumes.iter().any(|volume| !volume.is_implicit) {
            // The node takes snapshots of an instance that is already running, and a rename changes `name`.
            let mounted = volumes.iter().map(|it| crate::Volume { backup: None, renamed_from: None, ..it.clone() });
            input.push(Value::Object(volumes::write(&mounted.collect::<Vec<_>>())));
        }
        if !shared_volumes.is_empty() {
            input.push(Value::Object(volumes::write_shared(shared_volumes)));
        }
        if !ports.is_empty() {
            input.push(Value::Object(ports::write(ports, None)));
        }
        if !sockets.is_empty() {
            input.push(Value::Object(sockets::write(sockets)));
        }
        if let Some(directory) = directory {
            input.push(json!(["directory", directory]));
        }
        if !pre_start.is_empty() {
            input.push(json!(["before", pre_start]));
        }
        // Included because `preDeploy` runs only before instances are replaced.
        if !pre_deploy.is_empty() {
            input.push(json!(["first", pre_deploy]));
        }
        // Included so that a faulty health check costs one instance, like a faulty program.
        if health.is_some() {
            input.push(Value::Object(health::write(health.as_ref(), &Updates::default())));
        }
        if *shows_secrets {
            input.push(json!("shows secrets"));
        }
        // These concern the instances of other services.
        let (aliases, networks, may_need) = Default::default();
        let container = container::write(&Container { aliases, networks, may_need, ..container.clone() });
        if !container.is_empty() {
            input.push(Value::Object(container));
        }
        // Routes and their time limits concern only the proxies.
        if !traffic.connect.is_empty() {
            input.push(json!(["connect", traffic.connect.iter().map(ToString::to_string).collect::<Vec<_>>()]));
        }
        Value::Array(input).to_string().into_bytes()
    }

    /// The placement fields, in canonical form.
    pub fn written_places(&self) -> String {
        let is_place = |(name, _): &(String, Value)| ["replicas", "nodes", "constraints"].contains(&name.as_str());
        Value::Object(self.to_written().into_iter().filter(is_place).collect()).to_string()
    }

    /// The names of the fields that differ from their defaults.
    pub fn given_fields(&self) -> impl Iterator<Item = String> {
        self.to_written().into_iter().map(|(name, _)| name)
    }

    /// The given fields that older versions reject, each with the major and minor version that introduced it.
    pub fn gated_fields(&self) -> impl Iterator<Item = (&'static str, (u64, u64))> {
        let gated = self.given_fields().filter_map(|name| {
            let row = FIELDS.iter().find(|row| row.name == name)?;
            Some((row.name, row.since?))
        });
        let keys = self.http_request().map(HttpRequest::written).unwrap_or_default();
        let nested = ["health.http.host", "health.http.headers", "health.http.address"].into_iter();
        let nested = nested.filter(move |path| path.rsplit('.').next().is_some_and(|key| keys.contains_key(key)));
        // `ports[].address` requires `image`.
        let has_udp = self.ports.iter().any(|port| port.protocol == Protocol::Udp).then_some("ports[].protocol");
        let has_target = self.ports.iter().any(|port| port.target.is_some()).then_some("ports[].target");
        let has_backup = self.volumes.iter().any(|volume| volume.backup.is_some()).then_some("volumes[].backup");
        let has_max_age = self.failover.and_then(|it| it.max_age_seconds).map(|_| "failover.maxAgeSeconds");
        let has_rename = self.volumes.iter().any(|it| it.renamed_from.is_some()).then_some("volumes[].renamedFrom");
        let of_images = [
            (self.mounts.iter().any(|mount| mount.is_read_only), "mounts[].readOnly"),
            (self.container.tmpfs.iter().any(|it| it.mode.is_some()), "tmpfs[].mode"),
            (self.container.tmpfs.iter().any(|it| it.is_inert), "tmpfs[].noexec"),
            (self.has_filled_volumes(), "mounts[].path"),
            (self.volumes.iter().filter(|it| !it.is_implicit).count() > volumes::VOLUMES_MAX_OF_0_13, "volumes[16]"),
            (self.container.network == Some(NetworkMode::Internal), "network: internal"),
        ];
        let of_images = of_images.into_iter().filter_map(|(is_given, path)| is_given.then_some(path));
        let of_routes = self.traffic.routes.iter().flat_map(crate::traffic::Route::fields_since_0_14);
        gated.chain(nested.chain(has_udp).chain(has_target).chain(has_backup).map(|path| (path, (0, 13)))).chain(
            has_max_age.into_iter().chain(has_rename).chain(of_routes).chain(of_images).map(|path| (path, (0, 14))),
        )
    }

    /// The fields that differ from their defaults, in the order in which they are stored and shown.
    pub(crate) fn to_written(&self) -> Map<String, Value> {
        let Self {
            name,
            tag,
            description,
            command,
            release,
            container,
            directory,
            args,
            pre_deploy,
            pre_start,
            env,
            mounts,
            on_change,
            reload,
            volumes,
            shared_volumes,
            failover,
            logs,
            ports,
            sockets,
            traffic,
            metrics,
            shows_secrets,
            placement,
            constraints,
            spread,
            singleton,
            confinement,
            supervision,
            health,
            updates,
            mode,
        } = self;
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| fields.insert(name.to_owned(), value);
        put("name", json!(name.as_str()));
        put("tag", json!(tag));
        if !description.is_empty() {
            put("description", json!(description));
        }
        let mut container_fields = container::write(container);
        if let Some(image) = container_fields.shift_remove("image") {
            put("image", image);
        }
        for (name, value) in crate::release::write(command.as_ref(), release) {
            put(&name, value);
        }
        if let Some(directory) = directory {
            put("workingDirectory", json!(directory));
        }
        if !args.is_empty() {
            put("args", json!(args));
        }
        if !pre_deploy.is_empty() {
            put("preDeploy", json!(pre_deploy));
        }
        if !pre_start.is_empty() {
            put("preStart", json!(pre_start));
        }
        if !env.is_empty() {
            let variable = |variable: &crate::EnvVar| match &variable.secret {
                Some(secret) => json!({ "name": variable.name, "valueFromSecret": secret.as_str() }),
                None => json!({ "name": variable.name, "value": variable.value }),
            };
            put("env", env.iter().map(variable).collect());
        }
        fields.extend(mounts::write(mounts, *on_change));
        if !reload.is_empty() {
            fields.insert("reload".to_owned(), json!(reload));
        }
        fields.extend(volumes::write(volumes));
        fields.extend(volumes::write_shared(shared_volumes));
        if let Some(failover) = failover {
            fields.insert("failover".to_owned(), crate::backup::write_failover(failover));
        }
        fields.extend(logs::write(logs));
        fields.extend(ports::write(ports, metrics.as_ref()));
        fields.extend(sockets::write(sockets));
        fields.extend(traffic::write(traffic));
        fields.extend(container_fields);
        if *shows_secrets {
            fields.insert("showSecrets".to_owned(), json!(true));
        }
        let mut put = |name: &str, value: Value| fields.insert(name.to_owned(), value);
        let place = |name: &str, replicas: u32| json!({ "name": name, "replicas": replicas });
        match placement {
            Placement::Cluster { replicas } => put("replicas", json!(replicas)),
            Placement::EachNode { replicas } => put("nodes", json!([place("all", *replicas)])),
            Placement::Named(places) => put(
                "nodes",
                places
                    .iter()
                    .map(|named| match &named.node {
                        Place::Local => place("local", named.replicas),
                        Place::Node(node) => place(node.as_str(), named.replicas),
                    })
                    .collect(),
            ),
        };
        let constraints = constraints.to_written();
        if !constraints.is_empty() {
            put("constraints", Value::Object(constraints));
        }
        if let Some(label) = spread {
            put("spread", json!(label));
        }
        if *singleton {
            put("singleton", json!(true));
        }
        fields.extend(execution::write(confinement, supervision, container.overrides_stop_signal));
        fields.extend(health::write(health.as_ref(), updates));
        match mode {
            RunMode::Service => {}
            RunMode::Cron(cron) => fields.extend(cron::write(cron)),
            RunMode::Job(job) => fields.extend(job::write(job)),
        }
        fields
    }
}

impl Constraints {
    /// The fields that differ from their defaults.
    fn to_written(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| fields.insert(name.to_owned(), value);
        if !self.labels.is_empty() {
            put("labels", json!(self.labels));
        }
        match (&self.os, &self.arch) {
            (Some(os), Some(arch)) => drop(put("platform", json!(format!("{os}/{arch}")))),
            (Some(os), None) => drop(put("os", json!(os))),
            (None, Some(arch)) => drop(put("arch", json!(arch))),
            (None, None) => {}
        }
        let least = [
            ("coresMin", u64::from(self.cores_min)),
            ("memoryMinMB", self.memory_min_mb),
            ("landlockMin", u64::from(self.landlock_min)),
        ];
        for (name, number) in least.into_iter().filter(|(_, number)| *number != 0) {
            put(name, json!(number));
        }
        if let Some(layout) = self.cgroup {
            put("cgroup", json!(layout.word()));
        }
        fields
    }
}
