//! Converts the keys that say what a service runs, with which rights and limits, and how it is supervised. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use narun_core::root::CAPABILITIES;

use super::document::scalar;
use super::keys::Keys;
use super::service::Service;
use super::values::{self, Words};
use crate::execution::SIGNALS;
use crate::tree::present;

const DURATION: &str = "a duration such as `1m30s`";
pub(super) const SIZE: &str = "a size such as `512m`";

/// Docker's default for the interval and the timeout of a health check, in seconds.
const CHECK_SECONDS: u64 = 30;

/// The highest `pidsMax`, which stands for no limit.
const PIDS_UNLIMITED: u64 = 1 << 22;

pub(super) fn convert(service: &mut Service<'_>) {
    command(service);
    rights(service);
    health(service);
    let mut deploy = service.keys.map("deploy");
    supervision(service, deploy.map("restart_policy"));
    limits(service, deploy.map("resources"));
    let replicas = [deploy.whole("replicas"), service.keys.whole("scale")];
    if let [Some(one), Some(other)] = replicas
        && one != other
    {
        service.keys.refuse("scale", "differs from `deploy.replicas`");
    }
    let replicas = replicas.into_iter().flatten().next();
    service.replicas = replicas.unwrap_or(1);
    let modes = |text: &str| ["replicated", "global"].iter().position(|mode| *mode == text);
    match deploy.parsed("mode", "`replicated` or `global`", modes) {
        Some(1) => service.set("nodes", Some(json!([{ "name": "all" }]))),
        _ => service.set("replicas", replicas),
    }
    deploy.ignore(&["labels", "endpoint_mode"], "it concerns only Swarm");
    deploy.ignore(&["update_config", "rollback_config"], "set `order`, `maxUnavailable` and `rollback` in `x-narun`");
    deploy.reject("placement", "not supported; set `nodes` or `constraints` in `x-narun`");
    deploy.finish();
}

/// The words of `command` or `entrypoint`.
fn words(keys: &mut Keys<'_>, key: &str) -> Option<Vec<String>> {
    let value = keys.take(key)?;
    let words = match &value {
        Value::Array(list) => list.iter().map(scalar).collect(),
        line => scalar(line).as_deref().and_then(values::split).map(|Words { words, cut_at }| {
            if let Some(operator) = cut_at {
                keys.note(key, format!("ends before `{operator}`, as in Compose; a shell line needs `sh -c '...'`"));
            }
            words
        }),
    };
    if words.is_none() {
        keys.refuse(
            key,
            "expected a list of words, or a line whose quotes are closed and whose parentheses are quoted",
        );
    }
    words
}

fn command(service: &mut Service<'_>) {
    let entrypoint = words(&mut service.keys, "entrypoint");
    let args = words(&mut service.keys, "command").filter(|args| !args.is_empty());
    match entrypoint {
        Some(empty) if empty.iter().all(String::is_empty) => {
            if args.is_none() {
                service.keys.refuse("entrypoint", "an empty entrypoint requires `command`");
            }
            service.set("command", args);
        }
        entrypoint => {
            service.set("command", entrypoint);
            service.set("args", args);
        }
    }
    let directory = service.keys.text("working_dir");
    service.set("workingDirectory", directory);
}

fn rights(service: &mut Service<'_>) {
    if let Some(user) = service.keys.text("user") {
        let (user, group) = user.split_once(':').unwrap_or((&user, ""));
        service.set("user", Some(user).filter(|user| !user.is_empty()));
        service.set("group", Some(group).filter(|group| !group.is_empty()));
    }
    let [added, dropped] = ["cap_add", "cap_drop"].map(|key| {
        let name = |name: String| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned();
        service.keys.texts(key).into_iter().map(name).collect::<BTreeSet<String>>()
    });
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<String>>();
    // Docker's order of evaluation: `ALL` selects the base, and an added capability wins over a dropped one.
    let kept = match (added.contains("ALL"), dropped.contains("ALL")) {
        (true, _) => &set(&narun_core::confinement::Capabilities::NAMES) - &dropped,
        (false, true) => added,
        (false, false) => &(&set(&CAPABILITIES) - &dropped) | &added,
    };
    service.set("capabilities", (kept != set(&CAPABILITIES)).then(|| Vec::from_iter(kept)));
    for (key, field) in [("read_only", "readOnlyRoot"), ("init", "init")] {
        let is_set = service.keys.flag(key).filter(|is_set| *is_set);
        service.set(field, is_set);
    }
    for option in service.keys.texts("security_opt") {
        let (name, value) = option.split_once([':', '=']).unwrap_or((&option, "true"));
        match (name, value.to_ascii_lowercase().as_str()) {
            ("no-new-privileges", "true" | "t" | "1") => service.set("noNewPrivileges", Some(true)),
            ("no-new-privileges", "false" | "f" | "0") => {}
            _ => service.keys.refuse("security_opt", format!("`{}` is not supported", crate::tree::shortened(&option))),
        }
    }
}

fn health(service: &mut Service<'_>) {
    let mut keys = service.keys.map("healthcheck");
    let test: Option<Vec<String>> = keys.take("test").map(|test| match test {
        Value::Array(list) => list.iter().map(scalar).collect::<Option<_>>().unwrap_or_default(),
        line => std::iter::once("CMD-SHELL".to_owned()).chain(scalar(&line)).collect(),
    });
    let is_disabled = keys.flag("disable") == Some(true);
    let command = match test.as_deref().and_then(<[String]>::split_first).map(|(kind, rest)| (kind.as_str(), rest)) {
        kind if is_disabled || matches!(kind, Some(("NONE", _))) => return service.set("imageHealth", Some(false)),
        Some(("CMD", rest @ [_, ..])) => rest.to_vec(),
        Some(("CMD-SHELL", rest @ [_, ..])) => [&["/bin/sh".to_owned(), "-c".to_owned()][..], rest].concat(),
        _ if test.is_some() => return keys.refuse("test", "expected a line, or a list that starts with `CMD`"),
        _ => {
            let timing = ["interval", "timeout", "retries", "start_period", "start_interval"];
            keys.ignore(&timing, "without `test`, the image's health check keeps its own timing");
            return keys.finish();
        }
    };
    // Zero means the default.
    let mut seconds = |key| keys.parsed(key, DURATION, values::seconds).filter(|seconds| *seconds != 0);
    let (interval, timeout, start) = (seconds("interval"), seconds("timeout"), seconds("start_period"));
    let health = present([
        ("exec", Some(json!({ "command": command }))),
        ("intervalSeconds", Some(json!(interval.unwrap_or(CHECK_SECONDS)))),
        ("timeoutSeconds", Some(json!(timeout.unwrap_or(CHECK_SECONDS)))),
        ("retries", keys.whole("retries").filter(|retries| *retries != 0).map(Value::from)),
        ("startSeconds", start.map(Value::from)),
    ]);
    service.set("health", Some(health));
    keys.ignore(&["start_interval"], "narun chooses the interval until the first success");
    keys.finish();
}

fn supervision(service: &mut Service<'_>, mut policy: Keys<'_>) {
    let (keys, key, word) = match (service.keys.text("restart"), policy.text("condition")) {
        (_, Some(condition)) => (&policy, "condition", Some(condition)),
        (word, None) => (&service.keys, "restart", word),
    };
    // With `never`, a server would stay down after a failed health check, and its dependents would wait for its exit.
    let is_always = match word.as_deref() {
        Some("always" | "unless-stopped" | "any") => true,
        None | Some("on-failure" | "no" | "none" | "false") => false,
        Some(word) if word.starts_with("on-failure:") => {
            keys.note(key, "the limit is ignored; narun retries with a growing delay");
            false
        }
        Some(_) => {
            keys.refuse(key, "expected `no`, `always`, `on-failure` or `unless-stopped`");
            false
        }
    };
    service.set("restart", Some(if is_always { "always" } else { "on-failure" }));
    service.forbids_restart = matches!(word.as_deref(), Some("no" | "none" | "false"));
    policy.ignore(&["delay", "max_attempts", "window"], "narun retries with a growing delay");
    policy.finish();
    let signal = service.keys.text("stop_signal").map(|signal| {
        let numbered = SIGNALS.into_iter().find(|(_, number)| number.to_string() == signal);
        numbered.map_or(signal.to_ascii_uppercase(), |(name, _)| format!("SIG{name}"))
    });
    service.set("stopSignal", signal);
    let grace = service.keys.parsed("stop_grace_period", DURATION, values::seconds);
    service.set("stopGraceSeconds", grace);
}

fn limits(service: &mut Service<'_>, mut resources: Keys<'_>) {
    let (mut limits, mut reserved) = (resources.map("limits"), resources.map("reservations"));
    let size = |keys: &mut Keys<'_>, key| keys.parsed(key, SIZE, values::mebibytes).filter(|size| *size != 0);
    let max = size(&mut limits, "memory").or(size(&mut service.keys, "mem_limit"));
    let low = size(&mut reserved, "memory").or(size(&mut service.keys, "mem_reservation"));
    // `memoryMB` alone would also be the limit.
    if low.is_some() && max.is_none() {
        service.keys.note("", "the memory reservation is ignored, because there is no memory limit");
    }
    service.set("memoryMB", low.filter(|_| max.is_some()));
    service.set("memoryMaxMB", max);
    let cores = |keys: &mut Keys<'_>| {
        keys.parsed("cpus", "a number", |text| text.parse().ok().filter(|it: &f64| it.is_finite()))
    };
    let cores = cores(&mut limits).or(cores(&mut service.keys));
    service.set("cpuCores", cores);
    let count = |text: &str| if matches!(text, "-1" | "0") { Some(PIDS_UNLIMITED) } else { text.parse().ok() };
    let pids = limits.parsed("pids", "a whole number", count);
    let pids = pids.or(service.keys.parsed("pids_limit", "a whole number", count));
    service.set("pidsMax", pids);
    let shm = size(&mut service.keys, "shm_size");
    service.set("shmMB", shm);
    let mut ulimits = service.keys.map("ulimits");
    if let Some(files) = ulimits.take("nofile") {
        let hard = scalar(files.get("hard").unwrap_or(&files)).and_then(|text| text.parse::<u64>().ok());
        if hard.is_none() {
            ulimits.refuse("nofile", "expected a whole number, or `soft` and `hard`");
        }
        service.set("openFilesMax", hard);
    }
    reserved.ignore(&["cpus"], "narun reserves no CPU time");
    service.keys.ignore(&["cpu_shares"], "instances share the CPUs equally");
    service.keys.ignore(&["memswap_limit", "mem_swappiness"], "the memory limit includes swap");
    [limits, reserved, resources, ulimits].into_iter().for_each(Keys::finish);
}
