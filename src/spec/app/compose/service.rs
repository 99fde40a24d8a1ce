//! Converts the services of a project to the parts of an app. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use narun_core::ids::{AppName, BlobHash, NAME_LEN_MAX};

use super::document::scalar;
use super::keys::Keys;
use super::storage::Mount;
use super::{EXTENSION, Entry, Project, binds, network, paths, process, secrets, storage, valid_name, volumes};
use crate::dotenv::looks_secret;
use crate::tree::shortened;

/// A service while it is converted.
pub(super) struct Service<'a> {
    /// The key in the Compose file.
    pub(super) name: String,
    /// The key of its part.
    pub(super) key: String,
    /// The keys that are not converted yet.
    pub(super) keys: Keys<'a>,
    /// The fields of the part.
    pub(super) part: Map<String, Value>,
    pub(super) replicas: u64,
    /// What the file says about restarts.
    pub(super) restart: process::Restart,
    /// The names that other services can use besides the key.
    pub(super) aliases: BTreeSet<String>,
    pub(super) networks: BTreeSet<String>,
    /// The volumes and the paths of the client that it mounts.
    pub(super) mounts: Vec<Mount>,
    /// The fields that `x-narun` has set.
    extension: BTreeSet<String>,
}

impl Service<'_> {
    /// Sets a field, if there is a value.
    pub(super) fn set(&mut self, field: &str, value: Option<impl Into<Value>>) {
        self.part.extend(value.map(|value| (field.to_owned(), value.into())));
    }

    /// Appends an entry to a list, unless the list has it.
    pub(super) fn push(&mut self, field: &str, entry: Value) {
        if let Value::Array(list) = self.part.entry(field).or_insert(json!([]))
            && !list.contains(&entry)
        {
            list.push(entry);
        }
    }

    /// Puts entries at the start of a list.
    pub(super) fn prepend(&mut self, field: &str, entries: Vec<Value>) {
        if entries.is_empty() {
            return;
        }
        match self.part.entry(field).or_insert(json!([])) {
            Value::Array(list) => drop(list.splice(..0, entries)),
            _ => self.keys.refuse(EXTENSION, format!("expected a list in `{field}`")),
        }
    }

    /// Whether `x-narun` has set any of these fields.
    pub(super) fn extends(&self, fields: &[&str]) -> bool {
        fields.iter().any(|field| self.extension.contains(*field))
    }

    pub(super) fn starts_first(&self) -> bool {
        self.part.get("order").is_some_and(|order| order == "start-first")
    }

    /// Whether the service can run on the node of the app's shared volumes.
    pub(super) fn can_share(&self) -> bool {
        !self.part.contains_key("nodes") && !self.extends(&["volumes", "failover", "cronScope"])
    }

    /// Why the client's files cannot fill a volume of the service.
    pub(super) fn why_no_filled_volume(&self) -> Option<&'static str> {
        let is_several = |count: &Value| count.as_u64().is_some_and(|count| count > 1);
        let places = self.part.get("nodes").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let is_spread = places.len() > 1 || places.iter().any(|it| it["name"] == "all" || is_several(&it["replicas"]));
        match () {
            () if is_spread || self.part.get("replicas").is_some_and(is_several) => Some("a service has replicas"),
            () if self.starts_first() => Some("a service has `order: start-first`"),
            () if self.extends(&["onChange", "reload"]) => Some("a service reloads its files"),
            () if self.extends(&["failover"]) => Some("a service has a `failover`"),
            () if self.extends(&["cronSchedule"]) => Some("a service has a schedule"),
            () => None,
        }
    }
}

/// Converts the enabled services. Also returns the app's shared volumes, and the values of the secrets.
pub(super) fn convert_all(
    all: Map<String, Value>,
    enabled: &BTreeSet<String>,
    project: &Project<'_>,
) -> (Map<String, Value>, Map<String, Value>, secrets::Secrets) {
    let known: BTreeSet<String> = all.keys().cloned().collect();
    let (mut secrets, text) = (secrets::Secrets::default(), json!(all).to_string());
    let mut services = Vec::new();
    for (name, value) in all.into_iter().filter(|(name, _)| enabled.contains(name)) {
        let keys = Keys::new(&format!("services.{}", shortened(&name)), Some(value), project.report);
        let (restart, aliases, networks, mounts, extension) = Default::default();
        let key = part_key(&project.name, &name);
        let mut service =
            Service { name, key, keys, part: Map::new(), replicas: 1, restart, aliases, networks, mounts, extension };
        image(&mut service, project);
        process::convert(&mut service, project);
        if service.replicas == 0 {
            service.keys.note("", "left out, because it has 0 replicas");
            continue;
        }
        environment(&mut service, project);
        network::convert(&mut service, project, &text);
        storage::convert(&mut service, project);
        secrets.convert(&mut service, project);
        services.push(service);
    }
    storage::inherit(&mut services);
    dependencies(&mut services, &known, enabled, project);
    network::connect(&mut services, project);
    for service in &mut services {
        let exposed = service.keys.texts("expose");
        extend(service, &exposed);
        secrets.store_variables(service, project);
        note_passwords(service);
        process::limit_restarts(service, !exposed.is_empty());
    }
    binds::resolve(&mut services, project);
    let (shared, mut parts) = (volumes::assign(&mut services, project), Map::new());
    for mut service in services {
        storage::pin(&mut service, project);
        let Service { key, mut keys, part, .. } = service;
        keys.take("profiles");
        keys.ignore(&["labels", "label_file", "annotations"], "narun reads no labels; `x-narun` can declare routes");
        keys.ignore(&["logging", "attach"], "`narun logs` shows the output");
        keys.ignore(&["domainname"], "`hostname` can be a whole name");
        keys.ignore(&["develop"], "narun does not watch files");
        keys.reject("privileged", "not supported; add single capabilities with `cap_add`");

        if parts.insert(key.clone(), Value::Object(part)).is_some() {
            keys.refuse("", format!("another service also becomes `{key}`; rename one of them"));
        }
        keys.finish();
    }
    (parts, shared, secrets)
}

/// The key of a service's part. One that would make the part's name too long ends with a hash instead.
fn part_key(app: &AppName, service: &str) -> String {
    /// How many hexadecimal digits of the hash are kept.
    const DIGITS: usize = 4;
    let (key, len_max) = (valid_name(service), NAME_LEN_MAX.saturating_sub(app.as_str().len() + 1));
    match len_max.checked_sub(DIGITS + 1).filter(|_| key.len() > len_max) {
        Some(len) => valid_name(&format!("{}-{:.DIGITS$}", &key[..len], BlobHash::of(key.as_bytes()).to_string())),
        None => key,
    }
}

fn image(service: &mut Service<'_>, project: &Project<'_>) {
    let (image, build) = (service.keys.text("image"), service.keys.take("build"));
    if image.is_none() && build.is_none() {
        service.keys.refuse("", "has neither `image` nor `build`");
    }
    // This registry keeps a built image from being mistaken for one on Docker Hub.
    let own = format!("localhost/{}-{}", project.name, service.key);
    service.set("image", image.or(Some(own.replace(['_', '.'], "-"))));
    let expected = "a Linux platform, such as `linux/amd64`";
    let platform =
        service.keys.parsed("platform", expected, |text| text.starts_with("linux/").then(|| text.to_owned()));
    service.set("constraints", platform.as_ref().map(|platform| json!({ "platform": platform })));
    match service.keys.text("pull_policy").as_deref() {
        None | Some("missing" | "if_not_present" | "build") => {}
        Some("always") => service.set("alwaysPull", build.is_none().then_some(true)),
        Some(_) => service.keys.note("pull_policy", "ignored; narun pulls a missing image, and all with `--pull`"),
    }
    if build.is_none() {
        return;
    }
    let mut keys = Keys::new(&service.keys.path("build"), build, project.report);
    let context = keys.text("context").unwrap_or_else(|| ".".to_owned());
    if context.contains("://") || context.starts_with("git@") {
        keys.refuse("context", "a remote context is not supported; clone the repository, and name its folder");
    }
    let args = keys.map("args");
    let args = variables(args, project).into_iter().filter_map(|(name, value)| Some((name, value?)));
    let args: Value = args.collect();
    let build = crate::tree::present([
        ("context", Some(json!(paths::within("", &context)))),
        ("dockerfile", keys.text("dockerfile").map(Value::String)),
        ("target", keys.text("target").map(Value::String)),
        ("args", Some(args).filter(|args| *args != json!({}))),
        ("platform", platform.map(Value::String)),
        ("alwaysPull", keys.flag("pull").filter(|pulls| *pulls).map(Value::Bool)),
        ("noCache", keys.flag("no_cache").filter(|skips| *skips).map(Value::Bool)),
    ]);
    keys.ignore(&["cache_from", "cache_to"], "the builder uses its local cache");
    keys.ignore(&["labels", "tags"], "the image is only loaded into the cluster");
    keys.finish();
    service.set("buildImage", Some(build));
}

/// The entries of a map of variables. One without a value takes the project's variable, if that is set.
fn variables(keys: Keys<'_>, project: &Project<'_>) -> BTreeMap<String, Option<String>> {
    let path = keys.path("");
    let resolve = |(name, value): (String, Value)| {
        if value.is_array() || value.is_object() {
            project.report.refuse(&format!("{path}.{}", shortened(&name)), "expected a single value; put it in quotes");
        }
        let value = scalar(&value).or_else(|| project.variables.get(&name));
        (name, value)
    };
    keys.into_entries().into_iter().map(resolve).collect()
}

fn environment(service: &mut Service<'_>, project: &Project<'_>) {
    let given = variables(service.keys.map("environment"), project);
    let own: BTreeMap<String, String> =
        given.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect();
    let mut all = BTreeMap::new();
    for mut file in service.keys.maps("env_file") {
        let is_required = file.flag("required") != Some(false);
        let path = file.text("path").unwrap_or_default();
        if (is_required || project.host.entry(&path) != Entry::Missing)
            && let Err(mistakes) = project.variables.read_file(&path, &own, &mut all, project.report)
        {
            mistakes.iter().for_each(|mistake| file.refuse("", mistake.message.clone()));
        }
        file.finish();
    }
    // A variable without a value also hides that of a file.
    all.retain(|name, _| !given.contains_key(name));
    all.extend(own);
    service.set("env", (!all.is_empty()).then(|| all.into_iter().collect::<Value>()));
}

/// Converts `depends_on`, and the dependencies and names that `links` implies.
fn dependencies(
    services: &mut [Service<'_>],
    known: &BTreeSet<String>,
    enabled: &BTreeSet<String>,
    project: &Project<'_>,
) {
    const CONDITIONS: [&str; 3] = ["service_started", "service_healthy", "service_completed_successfully"];
    for at in 0..services.len() {
        let mut needed = Vec::new();
        for (name, mut keys) in services[at].keys.named("depends_on") {
            let expected = "`service_started`, `service_healthy` or `service_completed_successfully`";
            let condition = keys.parsed("condition", expected, |text| CONDITIONS.into_iter().find(|it| *it == text));
            let is_required = keys.flag("required") != Some(false);
            keys.ignore(&["restart"], "a service keeps running when its dependency is updated");
            keys.finish();
            needed.push(("depends_on", name, None, condition.unwrap_or(CONDITIONS[0]), is_required));
        }
        for link in services[at].keys.texts("links") {
            let (name, alias) = link.split_once(':').map_or((&link[..], None), |(name, alias)| (name, Some(alias)));
            needed.push(("links", name.to_owned(), alias.map(str::to_owned), CONDITIONS[0], true));
        }
        let own = services[at].key.clone();
        let awaited: Vec<String> = needed.iter().filter(|it| it.3 != CONDITIONS[0]).map(|it| it.1.clone()).collect();
        for (key, name, alias, condition, is_required) in needed {
            let Some(other) = services.iter_mut().find(|other| other.name == name) else {
                let shown = shortened(&name);
                if !known.contains(&name) {
                    services[at].keys.refuse(key, format!("found no service `{shown}`"));
                } else if is_required && !enabled.contains(&name) {
                    services[at].keys.refuse(key, format!("`{shown}` has no active profile; add `--profile`"));
                }
                continue;
            };
            other.aliases.extend(alias);
            // The services that depend on a part with this policy wait until it has succeeded.
            other.set("restart", (condition == CONDITIONS[2]).then_some("never"));
            let may_be_checked = other.part.get("imageHealth").is_none() && !project.deployed.has_older_nodes;
            if may_be_checked && !awaited.contains(&name) {
                other.push("mayNeed", json!(own));
            }
            services[at].push("dependsOn", json!(part_key(&project.name, &name)));
        }
    }
}

/// Applies `x-narun`. Its lists add to the converted ones, its variables override them, and any other field replaces.
fn extend(service: &mut Service<'_>, exposed: &[String]) {
    const ADDED: [&str; 6] = ["mounts", "hostMounts", "files", "ports", "aliases", "dependsOn"];
    let own = service.keys.map(EXTENSION).into_entries();
    service.extension = own.keys().cloned().collect();
    if own.contains_key("nodes") {
        service.part.shift_remove("replicas");
    } else if own.contains_key("replicas") {
        service.part.shift_remove("nodes");
    }
    for (field, value) in own {
        match (service.part.get_mut(&field), value) {
            (Some(Value::Array(list)), Value::Array(more)) if ADDED.contains(&field.as_str()) => list.extend(more),
            (Some(Value::Object(map)), Value::Object(more)) if field == "env" || field == "constraints" => {
                map.extend(more);
            }
            (Some(_), _) if field == "env" || ADDED.contains(&field.as_str()) => {
                let expected = if field == "env" { "a map" } else { "a list" };
                service.keys.refuse(EXTENSION, format!("expected {expected} in `{field}`"));
            }
            (_, value) => drop(service.part.insert(field, value)),
        }
    }
    network::route_to_exposed(service, exposed);
}

fn note_passwords(service: &mut Service<'_>) {
    let env = service.part.get("env").and_then(Value::as_object).into_iter().flatten();
    let plain =
        env.filter(|(name, value)| value.as_str().is_some_and(|text| looks_secret(name, text) && !is_path(text)));
    let plain: Vec<String> = plain.map(|(name, _)| shortened(name)).collect();
    if !plain.is_empty() {
        let message =
            format!("`{}`: stored unencrypted; list passwords in `secretEnv` of `x-narun`", plain.join("`, `"));
        service.keys.note("environment", message);
    }
}

fn is_path(value: &str) -> bool {
    value.starts_with(secrets::FOLDER)
}
