//! `environments`: other apps from the same file, such as staging. Pure.
//!
//! An environment's fields replace those of the file. Whatever then lies outside the app, such as a host name or
//! another app's secret, must be written in the environment, so that it shares nothing with production by accident.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use narun_core::ids::{AppName, ServiceName};

use super::{App, is_secret_of};
use crate::check::joined;
use crate::mistake::{Mistake, Mistakes};
use crate::references::Reference;
use crate::tree::{self, Fields, Node, shortened};
use crate::{variables, yaml};

pub(super) const FIELD: &str = "environments";

/// Which app a file stands for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Variant {
    pub environment: Option<String>,
    /// Replaces the name in the file and in the environment.
    pub name: Option<AppName>,
}

/// Something outside an app that one of its parts uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outside {
    pub part: ServiceName,
    /// Such as "host" or "secret".
    pub kind: &'static str,
    pub name: String,
}

impl Variant {
    /// The fields of the app, without `environments`, and those of the environment.
    pub(super) fn select(&self, top: &Fields) -> Result<(Fields, Option<Fields>), Mistake> {
        let all = match tree::field(top, FIELD) {
            None => &Fields::new(),
            Some(Node::Map(all)) => all,
            Some(other) => return Err(expected_map(FIELD, other)),
        };
        if top.iter().filter(|(name, _)| name == FIELD).count() > 1 {
            return Err(Mistake::new(FIELD, "given twice"));
        }
        let mut merged: Fields = top.iter().filter(|(name, _)| name != FIELD).cloned().collect();
        let own = self.environment.as_deref().map(|name| overrides(all, name)).transpose()?;
        if let Some((environment, own)) = self.environment.as_deref().zip(own.as_ref()) {
            let (path, name) = (joined(FIELD, &shortened(environment)), tree::text(top, "name").unwrap_or_default());
            let has = |field| own.iter().any(|(key, _)| key == field);
            if let Some(file) = tree::text(top, "secretsFile").filter(|_| !has("secretsFile")) {
                let message = format!("missing: name another file, or `{}` to use the same values", shortened(file));
                return Err(Mistake::new(joined(&path, "secretsFile"), message));
            }
            let is_elsewhere = tree::text(own, "context").is_some_and(|it| Some(it) != tree::text(top, "context"));
            if tree::text(own, "name") == Some(name) && !is_elsewhere {
                return Err(Mistake::new(joined(&path, "name"), "the app's own name requires another `context`"));
            }
            set(&mut merged, "name", Node::Text(format!("{name}-{environment}")));
            merge(&mut merged, own, &path, Level::App)?;
        }
        if let Some(name) = &self.name {
            set(&mut merged, "name", Node::Text(name.to_string()));
        }
        Ok((merged, own))
    }

    fn select_in(&self, text: &str) -> Option<Fields> {
        let Node::Map(mut top) = Node::read(text).ok()? else { return None };
        variables::fill_empty(&mut top, text);
        Some(self.select(&top).ok()?.0)
    }

    /// The `secretsFile`, whether or not the rest is valid.
    pub fn secrets_file(&self, text: &str) -> Option<String> {
        tree::text(&self.select_in(text)?, "secretsFile").map(str::to_owned)
    }

    /// The file of this app alone. `None` if the file is invalid.
    pub fn text(&self, text: &str) -> Option<String> {
        Some(yaml::write(&plain_map(&self.select_in(text)?, false)))
    }
}

/// The `secretsFile` of an app file and of each environment, whether or not the rest is valid.
pub fn secrets_files_of(text: &str) -> Vec<String> {
    let Ok(Node::Map(top)) = Node::read(text) else { return Vec::new() };
    let environments = tree::field(&top, FIELD).and_then(Node::fields).into_iter().flatten();
    let all = environments.filter_map(|(_, own)| own.fields()).chain([&top]);
    all.filter_map(|fields| tree::text(fields, "secretsFile")).map(str::to_owned).collect()
}

/// The `context` of an app file. Fails only if the file seems to have one and cannot be parsed.
pub fn context_of(text: &str) -> Result<Option<String>, Mistakes> {
    match Node::read(text) {
        Ok(tree) => Ok(tree.fields().and_then(|top| tree::text(top, "context")).map(str::to_owned)),
        Err(error) if text.trim_start_matches('\u{feff}').lines().any(|line| line.starts_with("context:")) => {
            Err(Mistake::new("", error.to_string()).into())
        }
        Err(_) => Ok(None),
    }
}

fn expected_map(path: &str, found: &Node) -> Mistake {
    Mistake::new(path, format!("found {}, expected a map", found.described()))
}

fn overrides(all: &Fields, name: &str) -> Result<Fields, Mistake> {
    let path = joined(FIELD, &shortened(name));
    match &all.iter().filter(|(key, _)| key == name).collect::<Vec<_>>()[..] {
        [(_, Node::Map(own))] => Ok(own.clone()),
        [(_, Node::Null)] => Ok(Fields::new()),
        [(_, other)] => Err(expected_map(&path, other)),
        [] if all.is_empty() => Err(Mistake::new(path, "missing; the file has no environments")),
        [] => {
            let known: Vec<String> = all.iter().map(|(key, _)| format!("`{}`", shortened(key))).collect();
            Err(Mistake::new(path, format!("missing; the file has {}", known.join(", "))))
        }
        _ => Err(Mistake::new(path, "given twice")),
    }
}

/// What the keys of a map are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    App,
    /// Those of `services` or `sharedVolumes`.
    Entries,
    Entry,
    Variables,
}

fn set(fields: &mut Fields, name: &str, value: Node) {
    match fields.iter_mut().find(|(key, _)| key == name) {
        Some((_, known)) => *known = value,
        None => fields.push((name.to_owned(), value)),
    }
}

/// Merges `services`, `sharedVolumes`, their entries and `env` by key, and replaces all else. Null removes a key.
fn merge(base: &mut Fields, own: &Fields, path: &str, level: Level) -> Result<(), Mistake> {
    for (at, (name, value)) in own.iter().enumerate() {
        let path = joined(path, &shortened(name));
        if own[..at].iter().any(|(earlier, _)| earlier == name) {
            return Err(Mistake::new(path, "given twice"));
        }
        let below = match (level, name.as_str()) {
            (Level::App, FIELD) => return Err(Mistake::new(path, "environments cannot be nested")),
            (Level::App, "name") if *value == Node::Null => continue,
            (Level::App, "services" | "sharedVolumes") => Some(Level::Entries),
            (Level::App | Level::Entry, "env") => Some(Level::Variables),
            (Level::Entries, _) => Some(Level::Entry),
            _ => None,
        };
        let as_map = |node: &Node| if below == Some(Level::Variables) { by_name(node) } else { node.fields().cloned() };
        let known = tree::field(base, name).map_or(Some(Fields::new()), as_map);
        match (value, below.zip(known).zip(as_map(value))) {
            (Node::Null, _) => base.retain(|(key, _)| key != name),
            (_, Some(((below, mut known), own))) => {
                merge(&mut known, &own, &path, below)?;
                set(base, name, Node::Map(known));
            }
            _ => set(base, name, value.clone()),
        }
    }
    Ok(())
}

/// Any form of `env` as a map. `None` if it is invalid, which validation reports.
fn by_name(env: &Node) -> Option<Fields> {
    let entry = |entry: &Node| match entry {
        Node::Text(line) => line.split_once('=').map(|(name, value)| (name.to_owned(), Node::Text(value.to_owned()))),
        Node::Map(fields) => {
            let secret =
                tree::field(fields, "valueFromSecret").map(|it| Node::Map(vec![("secret".into(), it.clone())]));
            let value = secret.or_else(|| tree::field(fields, "value").cloned());
            Some((tree::text(fields, "name")?.to_owned(), value.unwrap_or(Node::Text(String::new()))))
        }
        _ => None,
    };
    match env {
        Node::List(list) => list.iter().map(entry).collect(),
        other => other.fields().cloned(),
    }
}

fn plain_map(fields: &Fields, is_text: bool) -> Map<String, Value> {
    let is_text = |name: &str| is_text || ["env", "args", "command", "preDeploy", "preStart", "umask"].contains(&name);
    fields.iter().map(|(name, node)| (name.clone(), plain(node, is_text(name)))).collect()
}

/// With `is_text`, numbers stay as they were written.
fn plain(node: &Node, is_text: bool) -> Value {
    match node {
        Node::Null => Value::Null,
        Node::List(list) => list.iter().map(|it| plain(it, is_text)).collect(),
        Node::Map(fields) => Value::Object(plain_map(fields, is_text)),
        Node::Flag(flag, _) if !is_text => Value::Bool(*flag),
        Node::Whole(number, _) if !is_text && let Ok(number) = i64::try_from(*number) => number.into(),
        Node::Fraction(number, _) if !is_text => (*number).into(),
        scalar => scalar.text().unwrap_or_default().into(),
    }
}

/// Each scalar, and its parts between `=`, `:` and `/`.
fn collect_words(node: &Node, words: &mut BTreeSet<String>) {
    match node {
        Node::List(list) => list.iter().for_each(|it| collect_words(it, words)),
        Node::Map(fields) => fields.iter().for_each(|(_, it)| collect_words(it, words)),
        scalar => {
            let text = scalar.text().unwrap_or_default().to_lowercase();
            let parts = text.split(['=', ':']).chain(text.split([':', '/'])).chain([text.as_str()]);
            words.extend(parts.map(|word| word.trim_end_matches(['.', '/']).to_owned()));
        }
    }
}

impl App {
    /// What the parts use that does not belong to this app by its name.
    pub fn outside(&self) -> Vec<Outside> {
        let mut all = Vec::new();
        for part in &self.parts {
            let references = part.spec.references().into_iter().filter_map(|reference| match reference {
                Reference::Secret(name) | Reference::Certificate(_, name) | Reference::Passwords(name) => {
                    (!is_secret_of(&self.name, name)).then(|| ("secret", name.to_string()))
                }
                Reference::Route(route) => Some(("host", route.host.clone())),
                Reference::Connect(it) => self
                    .parts
                    .iter()
                    .all(|own| own.spec.name != it.service)
                    .then(|| ("service", it.service.to_string())),
                Reference::FixedPort(port) => Some(("port", port.number.to_string())),
                // These hold no data of an app, or keep that of each app apart.
                Reference::File(_) | Reference::Queue(_) | Reference::Alias(_) | Reference::BackupTarget(_) => None,
            });
            let container = &part.spec.container;
            let mounts = container.host_mounts.iter().chain(&container.external_volumes).filter(|it| !it.is_read_only);
            let found = references.chain(mounts.map(|mount| ("storage", mount.source.clone())));
            for outside in found.map(|(kind, name)| Outside { part: part.name.clone(), kind, name }) {
                if !all.contains(&outside) {
                    all.push(outside);
                }
            }
        }
        all
    }

    /// Checks that an environment has inherited nothing from outside its app.
    pub(super) fn check_inherited(&self, environment: &str, own: &Fields) -> Result<(), Mistakes> {
        let is_written = |Outside { part, name, .. }: &Outside| {
            let of_part = tree::field(own, "services").and_then(|all| tree::field(all.fields()?, part.as_str()));
            let mut words = BTreeSet::new();
            of_part.into_iter().chain(tree::field(own, "env")).for_each(|node| collect_words(node, &mut words));
            words.contains(name.to_lowercase().trim_end_matches('/'))
        };
        let mistake = |Outside { part, kind, name }: Outside| {
            let message = format!("inherits the {kind} `{name}`; write another one here, or the same to share it");
            Mistake::new(format!("{FIELD}.{}.services.{part}", shortened(environment)), message)
        };
        Mistakes::check(self.outside().into_iter().filter(|it| !is_written(it)).map(mistake).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EnvFiles;

    const FILE: &str = "
name: shop
context: prod
secretsFile: .env
env: [MODE=live, DEBUG=0, VERSION=1.10]
services:
  web: {command: ./web, ports: [{name: http}], replicas: 3, routes: [{host: shop.test}], connect: [db], env: {A: a}}
  db: {command: ./db, ports: [{name: sql}], volumes: [{name: data, path: data}]}
  report: {command: ./report, cronSchedule: '@daily'}
";

    fn staging() -> Variant {
        Variant { environment: Some("staging".to_owned()), name: None }
    }

    fn parsed(file: &str, own: &str) -> Result<App, Vec<String>> {
        let text = format!("{file}environments: {{staging: {{{own}}}}}");
        let app = App::parse_as(&text, &mut EnvFiles::new(&|path| Ok(format!("KEY={path}"))), &staging());
        app.map_err(|mistakes| mistakes.iter().map(|it| it.path.clone()).collect())
    }

    #[test]
    fn an_environment_is_another_app_with_its_overrides() {
        let own = "secretsFile: .env.staging, env: {MODE: test, DEBUG: null}, services: {report: null, \
                   web: {replicas: 1, routes: [{host: staging.shop.test}], env: [B=b]}}";
        let app = parsed(FILE, own).unwrap();
        let names: Vec<&str> = app.parts.iter().map(|part| part.spec.name.as_str()).collect();
        assert_eq!((names, app.context.as_deref()), (vec!["shop-staging-web", "shop-staging-db"], Some("prod")));
        let web = &app.parts[0].spec;
        let env: Vec<String> = web.env.iter().map(|it| format!("{}={}", it.name, it.value)).collect();
        assert_eq!(env, ["MODE=test", "VERSION=1.10", "KEY=", "A=a", "B=b"]);
        assert_eq!(web.traffic.connect[0].service.as_str(), "shop-staging-db");
        assert_eq!((app.secrets[0].0.as_str(), app.secrets[0].1.expose()), ("shop-staging.KEY", &b".env.staging"[..]));

        let text = format!("{FILE}environments: {{staging: {{{own}}}}}");
        let files = || EnvFiles::new(&|path| Ok(format!("KEY={path}")));
        assert_eq!(App::parse_with(&staging().text(&text).unwrap(), &mut files()), Ok(app));
        assert_eq!(App::parse_with(&text, &mut files()), App::parse_with(FILE, &mut files()));
        assert_eq!(secrets_files_of(&text), [".env.staging", ".env"]);
    }

    #[test]
    fn nothing_outside_the_app_is_inherited() {
        assert_eq!(parsed(FILE, "").unwrap_err(), ["environments.staging.secretsFile"]);
        assert_eq!(parsed(FILE, "secretsFile: x, name: shop").unwrap_err(), ["environments.staging.name"]);
        for used in [
            "ports: [{name: http}], routes: [{host: shop.test}]",
            "env: {KEY: {secret: shop.KEY}}",
            "mounts: [{path: key, source: {secret: stripe}}]",
            "connect: ['db=shop-db:5432']",
            "ports: [{name: http, port: 8080}]",
            "image: redis, hostMounts: [{source: /srv/data, path: /data}]",
        ] {
            let file = format!("name: shop\nservices: {{web: {{command: ./web, {used}}}}}\n");
            let similar = "services: {web: {description: staging.shop.test}}";
            assert_eq!(parsed(&file, similar).unwrap_err(), ["environments.staging.services.web"], "{used}");
            assert!(parsed(&file, &format!("services: {{web: {{{used}}}}}")).is_ok(), "{used}");
        }
    }
}
