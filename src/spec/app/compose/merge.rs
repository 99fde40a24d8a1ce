//! Merges Compose files, and services with those that they extend. Pure.
//!
//! The rules are those of the Compose specification, "Merge and override".

use serde_json::{Value, json};

use super::document::{Document, File, KeyPath, scalar};
use super::keys::{Keys, Report};
use super::variables::Variables;
use super::{EXTENSION, Host, forms, paths};
use crate::mistake::{Mistake, Mistakes};
use crate::tree::shortened;

/// The maximum length of a chain of `extends`.
const EXTENDS_MAX: usize = 32;

/// All files as one document, in long forms.
pub(super) fn merged(
    files: &[File],
    host: &dyn Host,
    variables: &Variables<'_>,
    report: &Report,
) -> Result<Value, Mistakes> {
    let loader = Loader { host, variables, report };
    let mut all = json!({});
    for file in files {
        let document = loader.load(file)?;
        let mut top = document.top.clone();
        for (name, service) in services(&mut top) {
            *service = loader.extended(&document, name, "", 0)?;
        }
        document.replaced.iter().for_each(|path| remove(&mut all, path));
        merge(&mut all, top, &mut KeyPath::new());
    }
    Ok(all)
}

fn services(top: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    top.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten()
}

struct Loader<'a> {
    host: &'a dyn Host,
    variables: &'a Variables<'a>,
    report: &'a Report,
}

impl Loader<'_> {
    fn load(&self, file: &File) -> Result<Document, Mistakes> {
        let mut document = file.resolve(self.variables, self.report)?;
        for (name, service) in services(&mut document.top) {
            forms::expand(service, &format!("services.{}", shortened(name)), self.report);
        }
        Ok(document)
    }

    /// A service with everything that it extends. The paths in `document` start at `folder`.
    fn extended(&self, document: &Document, name: &str, folder: &str, depth: usize) -> Result<Value, Mistakes> {
        let path = format!("services.{}.extends", shortened(name));
        let wrong = |message: &str| Mistakes::from(Mistake::new(path.as_str(), message));
        let mut service = document.top["services"][name].clone();
        rebase(&mut service, folder);
        let extends = service.as_object_mut().and_then(|service| service.shift_remove("extends"));
        let Some(extends) = extends.filter(|extends| !extends.is_null()) else { return Ok(service) };
        let mut extends = Keys::new(&path, Some(extends), self.report);
        let (other, file) = (extends.text("service").ok_or_else(|| wrong("has no `service`"))?, extends.text("file"));
        extends.finish();
        let file = file.map(|file| paths::within(folder, &file));
        let loaded = file.as_ref().map(|file| self.load(&File::read(file, self.host)?)).transpose()?;
        let source = loaded.as_ref().unwrap_or(document);
        if source.top["services"].get(&other).is_none() {
            return Err(wrong(&format!("found no service `{}`", shortened(&other))));
        }
        if depth == EXTENDS_MAX {
            return Err(wrong(&format!("is nested too deeply, or in a cycle: the limit is {EXTENDS_MAX} services")));
        }
        let folder = file.as_ref().map_or(folder, |file| file.rsplit_once('/').map_or("", |(folder, _)| folder));
        let mut base = self.extended(source, &other, folder, depth + 1)?;
        let mut own = vec!["services".to_owned(), name.to_owned()];
        let replaced = document.replaced.iter().filter_map(|path| path.strip_prefix(&own[..]));
        replaced.for_each(|path| remove(&mut base, path));
        merge(&mut base, service, &mut own);
        Ok(base)
    }
}

/// Makes the paths of a service from another folder relative to the project's.
fn rebase(service: &mut Value, folder: &str) {
    let Some(service) = service.as_object_mut().filter(|_| !folder.is_empty()) else { return };
    let moved = |path: Option<&mut Value>| {
        if let Some(Value::String(path)) = path {
            *path = paths::within(folder, path);
        }
    };
    for (key, value) in service {
        match (key.as_str(), value) {
            ("build", build) => moved(build.get_mut("context")),
            ("env_file", Value::Array(files)) => files.iter_mut().for_each(|file| moved(file.get_mut("path"))),
            ("volumes", Value::Array(all)) => {
                all.iter_mut().filter(|one| one["type"] == "bind").for_each(|one| moved(one.get_mut("source")));
            }
            _ => {}
        }
    }
}

fn remove(value: &mut Value, path: &[String]) {
    match (path, value) {
        ([key], Value::Object(map)) => drop(map.shift_remove(key)),
        ([key, rest @ ..], Value::Object(map)) => map.get_mut(key).into_iter().for_each(|inner| remove(inner, rest)),
        _ => {}
    }
}

fn merge(base: &mut Value, over: Value, path: &mut KeyPath) {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    let is_replaced = match keys[..] {
        ["services", _, ref rest @ ..] => matches!(
            rest,
            ["command" | "entrypoint"]
                | ["healthcheck", "test"]
                | ["environment" | "ulimits", _]
                | ["build", "args", _]
        ),
        _ => false,
    };
    // A later file can then change the routes, instead of only adding to them.
    let is_replaced = is_replaced || over.is_array() && keys.contains(&EXTENSION);
    let list = keys.last().copied().unwrap_or_default().to_owned();
    match (base, over) {
        (base, over) if is_replaced => *base = over,
        (_, Value::Null) => {}
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                path.push(key.clone());
                merge(base.entry(key).or_insert(Value::Null), value, path);
                path.pop();
            }
        }
        (base @ Value::Null, over @ Value::Object(_)) => {
            *base = json!({});
            merge(base, over, path);
        }
        (base, Value::Array(over)) => {
            let earlier = if let Value::Array(earlier) = base.take() { earlier } else { Vec::new() };
            *base = Value::Array(distinct(&list, earlier.into_iter().chain(over)));
        }
        (base, over) => *base = over,
    }
}

/// Of the entries of a list that mean the same resource, keeps the last, at the position of the first.
fn distinct(list: &str, entries: impl Iterator<Item = Value>) -> Vec<Value> {
    let identity = |entry: &Value| {
        let text = |key: &str, default: &str| scalar(&entry[key]).unwrap_or_else(|| default.to_owned());
        match list {
            "volumes" | "devices" => vec![text("target", "")],
            "secrets" => vec![text("target", &format!("/run/secrets/{}", text("source", "")))],
            "configs" => vec![text("target", &format!("/{}", text("source", "")))],
            "env_file" => vec![text("path", "")],
            "ports" => {
                vec![text("host_ip", "0.0.0.0"), text("published", ""), text("target", ""), text("protocol", "tcp")]
            }
            _ => vec![entry.to_string()],
        }
    };
    let (mut kept, mut positions) = (Vec::new(), std::collections::BTreeMap::new());
    for entry in entries {
        match *positions.entry(identity(&entry)).or_insert(kept.len()) {
            at if at == kept.len() => kept.push(entry),
            at => kept[at] = entry,
        }
    }
    kept
}
