//! Expands the short forms in a service, so that files can be merged and each key has one form to read. Pure.

use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};

use super::document::scalar;
use super::keys::Report;
use super::paths::{WINDOWS_PATH, is_windows_path};
use crate::ports::PORTS_MAX;
use crate::tree::shortened;

/// The key of a volume's option that Compose does not know, and so ignores.
pub(super) const UNKNOWN_OPTION: &str = "x-unknown-option";

/// Expands one entry of a list, to one or more maps.
type Expand = fn(&str) -> Result<Vec<Value>, String>;

pub(super) fn expand(service: &mut Value, path: &str, report: &Report) {
    let Value::Object(service) = service else { return };
    for (key, value) in service.iter_mut().filter(|(_, value)| !value.is_null()) {
        let refuse = |message: String| report.refuse(&format!("{path}.{key}"), message);
        match key.as_str() {
            "environment" | "labels" | "sysctls" | "annotations" => assignments(value, &['='], refuse),
            "extra_hosts" => assignments(value, &['=', ':'], refuse),
            "depends_on" => names(value, &json!({ "condition": "service_started" })),
            "networks" => names(value, &Value::Null),
            "extends" if value.is_string() => *value = json!({ "service": value.take() }),
            "build" if value.is_string() => *value = json!({ "context": value.take() }),
            "build" => value.get_mut("args").into_iter().for_each(|args| assignments(args, &['='], refuse)),
            "dns" | "dns_search" | "tmpfs" if value.is_string() => *value = json!([value.take()]),
            "env_file" => {
                if value.is_string() {
                    *value = json!([value.take()]);
                }
                entries(value, |path| Ok(vec![json!({ "path": path })]), refuse);
            }
            "secrets" | "configs" => entries(value, |name| Ok(vec![json!({ "source": name })]), refuse),
            "volumes" => entries(value, volume, refuse),
            "devices" => entries(value, device, refuse),
            "ports" => entries(value, ports, refuse),
            _ => {}
        }
    }
}

/// Turns a list of `NAME=value` into a map. A name alone has no value.
fn assignments(value: &mut Value, separators: &[char], refuse: impl Fn(String)) {
    let Value::Array(list) = value else { return };
    let mut map = Map::new();
    for entry in list {
        let Some(text) = entry.as_str() else {
            refuse("expected `NAME=value` in each entry of the list".to_owned());
            continue;
        };
        let split = separators.iter().find_map(|separator| text.split_once(*separator));
        map.insert(split.map_or(text, |(name, _)| name).to_owned(), json!(split.map(|(_, value)| value)));
    }
    *value = Value::Object(map);
}

/// Turns a list of names into a map.
fn names(value: &mut Value, default: &Value) {
    let entry = |name: &Value| Some((scalar(name)?, default.clone()));
    if let Some(map) = value.as_array().and_then(|list| list.iter().map(entry).collect::<Option<Map<_, _>>>()) {
        *value = Value::Object(map);
    }
}

fn entries(value: &mut Value, expand: Expand, refuse: impl Fn(String)) {
    let Value::Array(list) = value else { return };
    let long = |entry: Value| match scalar(&entry) {
        None => vec![entry],
        Some(text) => expand(&text).map_err(|why| refuse(format!("`{}`: {why}", shortened(&text)))).unwrap_or_default(),
    };
    *list = std::mem::take(list).into_iter().flat_map(long).collect();
}

/// Expands `[SOURCE:]TARGET[:OPTIONS]`.
fn volume(text: &str) -> Result<Vec<Value>, String> {
    let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
        ref parts if parts.contains(&"") => return Err("a part is empty; is a variable not set?".to_owned()),
        // `c:/data` alone mounts the volume `c`.
        [_, second, third, ..]
            if is_windows_path(text) && second.starts_with(['/', '\\']) && third.starts_with('/') =>
        {
            return Err(WINDOWS_PATH.to_owned());
        }
        [target] => return Ok(vec![json!({ "type": "volume", "target": target })]),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err("expected `SOURCE:TARGET` or `SOURCE:TARGET:OPTIONS`".to_owned()),
    };
    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut long = json!({ "type": kind, "source": source, "target": target });
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" | "rw" => long["read_only"] = json!(option == "ro"),
            "nocopy" => long["volume"]["nocopy"] = json!(true),
            "z" | "Z" => long["bind"]["selinux"] = json!(option),
            "cached" | "delegated" | "consistent" => long["consistency"] = json!(option),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                long["bind"]["propagation"] = json!(option);
            }
            _ => long[UNKNOWN_OPTION] = json!(option),
        }
    }
    Ok(vec![long])
}

/// Expands `SOURCE[:TARGET][:PERMISSIONS]`.
fn device(text: &str) -> Result<Vec<Value>, String> {
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, None),
        [source, permissions] if !permissions.starts_with('/') => (source, source, Some(permissions)),
        [source, target] => (source, target, None),
        [source, target, permissions] => (source, target, Some(permissions)),
        _ => return Err("expected `SOURCE:TARGET` or `SOURCE:TARGET:PERMISSIONS`".to_owned()),
    };
    Ok(vec![json!({ "source": source, "target": target, "permissions": permissions })])
}

/// Expands `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`, in which both ports can be ranges.
fn ports(text: &str) -> Result<Vec<Value>, String> {
    let (rest, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let mut parts = rest.rsplitn(3, ':');
    let targets = range(parts.next().unwrap_or_default())?;
    let written = parts.next().unwrap_or_default();
    let published = Some(written).filter(|text| !text.is_empty()).map(range).transpose()?;
    let address = parts.next().map(|address| address.trim_matches(['[', ']'])).filter(|address| !address.is_empty());
    if targets.len() > PORTS_MAX {
        return Err(format!("a service has at most {PORTS_MAX} ports; `network_mode: host` has no limit"));
    }
    if targets.len() > 1 && published.as_ref().is_some_and(|published| published.len() != targets.len()) {
        return Err("the two ranges differ in length".to_owned());
    }
    let entry = |target: u16| {
        let published = published.as_ref().map(|published| match targets.len() {
            1 => written.to_owned(),
            _ => (target - targets.start() + published.start()).to_string(),
        });
        json!({ "target": target, "published": published, "host_ip": address, "protocol": protocol.to_lowercase() })
    };
    Ok(targets.clone().map(entry).collect())
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last);
    range.filter(|range| !range.is_empty()).ok_or_else(|| "expected a form such as `8080:80`".to_owned())
}
