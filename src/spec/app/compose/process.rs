//! Converts the keys that say what a service runs, with which rights and limits, and how it is supervised. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use narun_core::kernel_settings::LIMITS;
use narun_core::root::{CAPABILITIES, RAW_SOCKETS};
use narun_core::user::id_in_image;

use super::Project;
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

/// What a service says about its restarts.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Restart {
    #[default]
    Unsaid,
    Forbidden,
    Wanted,
}

pub(super) fn convert(service: &mut Service<'_>, project: &Project<'_>) {
    let is_older = project.deployed.has_older_nodes;
    command(service);
    for (key, field) in [("tty", "tty"), ("stdin_open", "openStdin")] {
        service.keys.ignore(if is_older { std::slice::from_ref(&key) } else { &[] }, "a node is older than 0.14");
        let is_set = service.keys.flag(key).filter(|is_set| *is_set);
        service.set(field, is_set);
    }
    rights(service, is_older);
    kernel(service, is_older);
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
    deploy.ignore(&["placement"], "it concerns only Swarm; set `nodes` or `constraints` in `x-narun`");
    deploy.ignore(&["update_config", "rollback_config"], "set `order`, `maxUnavailable` and `rollback` in `x-narun`");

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

fn rights(service: &mut Service<'_>, is_older: bool) {
    if let Some(user) = service.keys.text("user") {
        let (user, group) = user.split_once(':').unwrap_or((&user, ""));
        service.set("user", Some(user).filter(|user| !user.is_empty()));
        service.set("group", Some(group).filter(|group| !group.is_empty()));
        service.set("imageGroups", (group.is_empty() && id_in_image(user).is_some() && !is_older).then_some(true));
    }
    let groups = service.keys.texts("group_add");
    service.set("extraGroups", (!groups.is_empty()).then_some(groups));
    let [added, dropped] = ["cap_add", "cap_drop"].map(|key| {
        let name = |name: String| name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned();
        service.keys.texts(key).into_iter().map(name).collect::<BTreeSet<String>>()
    });
    let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<String>>();
    let has_own_network = !service.keys.has("network_mode", "host") && !service.keys.has("network_mode", "none");
    let usual = &set(&CAPABILITIES) | &set(if has_own_network && !is_older { &[RAW_SOCKETS] } else { &[] });
    // Services that were created before 0.14 have this capability only if it is listed.
    let is_listed = added.contains(RAW_SOCKETS);
    // Docker's order of evaluation: `ALL` selects the base, and an added capability wins over a dropped one.
    let kept = match (added.contains("ALL"), dropped.contains("ALL")) {
        (true, _) => &set(&narun_core::confinement::Capabilities::NAMES) - &dropped,
        (false, true) => added,
        (false, false) => &(&usual - &dropped) | &added,
    };
    service.set("capabilities", (kept != usual || is_listed).then(|| Vec::from_iter(kept)));
    for (key, field) in [("read_only", "readOnlyRoot"), ("init", "init")] {
        let is_set = service.keys.flag(key).filter(|is_set| *is_set);
        service.set(field, is_set);
    }
    for option in service.keys.texts("security_opt") {
        let (name, value) = option.split_once([':', '=']).unwrap_or((&option, "true"));
        match (name, value.to_ascii_lowercase().as_str()) {
            ("no-new-privileges", "true" | "t" | "1") => service.set("noNewPrivileges", Some(true)),
            ("no-new-privileges", "false" | "f" | "0") => {}
            ("seccomp", "unconfined") => service.set("seccomp", Some(false)),
            // narun gives a program no label of SELinux and no profile of AppArmor.
            ("label", "disable") | ("apparmor", "unconfined") => {}
            _ => service.keys.refuse("security_opt", format!("`{}` is not supported", crate::tree::shortened(&option))),
        }
    }
}

/// Converts `ulimits` and `sysctls`.
fn kernel(service: &mut Service<'_>, is_older: bool) {
    let (mut keys, mut limits) = (service.keys.map("ulimits"), serde_json::Map::new());
    for name in LIMITS {
        let Some(given) = keys.take(name) else { continue };
        let value = |key| scalar(given.get(key).unwrap_or(&given))?.parse::<i64>().ok().filter(|it| *it >= -1);
        let Some((soft, hard)) = value("soft").zip(value("hard")) else {
            keys.refuse(name, "expected a whole number, or `soft` and `hard`");
            continue;
        };
        let is_count = name == "nofile" && hard >= 0;
        service.set("openFilesMax", is_count.then_some(hard));
        if !is_count || (soft != hard && !is_older) {
            limits.insert(name.to_owned(), json!({ "soft": soft, "hard": hard }));
        }
    }
    keys.finish();
    service.set("ulimits", (!limits.is_empty()).then_some(limits));
    let parameters = service.keys.map("sysctls").into_entries().into_iter();
    let parameters: Value =
        parameters.map(|(name, value)| (name, scalar(&value).map_or(value, Value::String))).collect();
    service.set("sysctls", Some(parameters).filter(|parameters| *parameters != json!({})));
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
    let mut restarts = None;
    // With `never`, a server would stay down after a failed health check, and its dependents would wait for its exit.
    let is_always = match word.as_deref() {
        Some("always" | "unless-stopped" | "any") => true,
        None | Some("on-failure" | "no" | "none" | "false") => false,
        Some(word) if word.starts_with("on-failure:") => {
            restarts = word["on-failure:".len()..].parse::<u64>().ok();
            if restarts.is_none() {
                keys.refuse(key, "expected a whole number after `on-failure:`");
            }
            false
        }
        Some(_) => {
            keys.refuse(key, "expected `no`, `always`, `on-failure` or `unless-stopped`");
            false
        }
    };
    service.set("restart", Some(if is_always { "always" } else { "on-failure" }));
    service.restart = match word.as_deref() {
        None => Restart::Unsaid,
        Some("no" | "none" | "false") => Restart::Forbidden,
        Some(_) => Restart::Wanted,
    };
    // Zero means no limit.
    let restarts = restarts.or(policy.whole("max_attempts")).filter(|count| *count > 0 && !is_always);
    service.set("maxRestarts", restarts.map(|count| count.min(crate::fields::RETRIES_MAX)));
    policy.ignore(&["delay", "window"], "narun retries with a growing delay");
    policy.finish();
    let signal = service.keys.text("stop_signal").map(|signal| {
        let numbered = SIGNALS.into_iter().find(|(_, number)| number.to_string() == signal);
        numbered.map_or(signal.to_ascii_uppercase(), |(name, _)| format!("SIG{name}"))
    });
    service.set("stopSignal", signal);
    let grace = service.keys.parsed("stop_grace_period", DURATION, values::seconds);
    service.set("stopGraceSeconds", grace);
}

/// Makes a service without `restart` run once, unless it is a server: one with ports, routes or a health check.
pub(super) fn limit_restarts(service: &mut Service<'_>, exposes_ports: bool) {
    let is_chosen = service.extends(&["restart", "maxRestarts", "cronSchedule", "singleton"]);
    if service.part["restart"] == "never" && !service.extends(&["maxRestarts"]) {
        service.part.shift_remove("maxRestarts");
    }
    if service.restart == Restart::Wanted || is_chosen || service.part["restart"] != "on-failure" {
        return;
    }
    if !exposes_ports && !["ports", "routes", "health"].iter().any(|field| service.part.contains_key(*field)) {
        service.set("maxRestarts", Some(0));
    } else if service.restart == Restart::Forbidden {
        service.keys.note("restart", "becomes `on-failure` for a server; `maxRestarts: 0` in `x-narun` runs it once");
    }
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
    reserved.ignore(&["cpus"], "narun reserves no CPU time");
    service.keys.ignore(&["cpu_shares"], "instances share the CPUs equally");
    service.keys.ignore(&["memswap_limit", "mem_swappiness"], "the memory limit includes swap");
    [limits, reserved, resources].into_iter().for_each(Keys::finish);
}
