//! Health checks and update settings. Pure.

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node};
use crate::{HttpRequest, ServiceSpec};

/// An instance's health check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    pub probe: Probe,
    pub timing: Timing,
}

/// The kind of health check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Probe {
    /// An HTTP request, which must return 2xx or 3xx.
    Http {
        /// The port on the instance's loopback; 0 for its first assigned port.
        port: u16,
        path: String,
        request: HttpRequest,
    },
    /// A TCP connection, which must be accepted.
    Tcp {
        /// As for `Http`.
        port: u16,
    },
    /// A command, which must exit with code 0.
    Exec {
        /// The program and its arguments.
        command: Vec<String>,
    },
    /// No probe: the program reports readiness itself, as under systemd (sd_notify(3)).
    Notify {
        /// How often the program must then report that it is healthy, in seconds; 0 for no watchdog.
        watchdog_seconds: u64,
    },
}

/// When an instance is probed, and when it counts as unhealthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// The time from a result to the next probe.
    pub interval_seconds: u64,
    /// The time limit of a probe.
    pub timeout_seconds: u64,
    /// How many consecutive probes must fail.
    pub retries: u32,
    /// How long after the start failures are ignored.
    pub start_seconds: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { interval_seconds: 10, timeout_seconds: 2, retries: 3, start_seconds: 0 }
    }
}

impl Timing {
    /// How long a program may take to become healthy for the first time.
    pub fn up_within(&self) -> Duration {
        let retries = self.interval_seconds.saturating_mul(u64::from(self.retries));
        Duration::from_secs(self.start_seconds.saturating_add(retries))
    }
}

/// How instances are replaced by a new revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Updates {
    /// How many instances may be replaced at once.
    pub max_unavailable: u32,
    /// Whether a failed update is rolled back. `None` means only if there is a health check.
    pub rollback: Option<bool>,
    /// `None` leaves the choice to the nodes.
    pub order: Option<Order>,
    /// Whether an instance is ready only once it listens, even without a route.
    pub awaits_port: bool,
}

/// Whether a new instance starts before the old one is stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    StopFirst,
    StartFirst,
}

impl Updates {
    /// Whether the specification asks for `start-first`.
    pub fn starts_first(&self) -> bool {
        self.order == Some(Order::StartFirst)
    }
}

impl Default for Updates {
    fn default() -> Self {
        Self { max_unavailable: 1, rollback: None, order: None, awaits_port: false }
    }
}

/// The values of `order`.
const ORDERS: [(&str, Order); 2] = [("stop-first", Order::StopFirst), ("start-first", Order::StartFirst)];

/// Minimum uptime before a program that passes its health check is ready, so that an immediate crash is noticed.
const SOUND_AFTER: Duration = Duration::from_millis(500);

/// The minimum uptime if there is no health check, or if the old instance could respond to it.
const RUNS_AFTER: Duration = Duration::from_secs(1);

/// The values of `rollback`.
const ROLLBACK: [(&str, bool); 2] = [("auto", true), ("never", false)];

impl ServiceSpec {
    /// Whether a failed update is rolled back.
    pub fn rolls_back(&self) -> bool {
        self.updates.rollback.unwrap_or(self.health.is_some())
    }

    /// The request of the health check, if it is an HTTP check.
    pub fn http_request(&self) -> Option<&HttpRequest> {
        if let Probe::Http { request, .. } = &self.health.as_ref()?.probe { Some(request) } else { None }
    }

    /// The minimum uptime before an instance counts as ready.
    pub fn ready_after(&self) -> Duration {
        match &self.health {
            None => RUNS_AFTER,
            Some(health) if self.is_answered_by_others() => {
                RUNS_AFTER.max(Duration::from_secs(health.timing.start_seconds))
            }
            Some(_) => SOUND_AFTER,
        }
    }

    /// The minimum uptime before an instance's update counts as successful. If another instance could have responded to
    /// its health check, it must also pass the check after that instance is gone.
    pub fn proven_after(&self) -> Duration {
        if self.is_answered_by_others() { self.ready_after() + self.up_within() } else { RUNS_AFTER }
    }

    /// Whether another instance could respond to an instance's health check.
    fn is_answered_by_others(&self) -> bool {
        match self.health.as_ref().map(|health| &health.probe) {
            Some(Probe::Http { port, .. } | Probe::Tcp { port }) => {
                let is_held = self.sockets.iter().any(|socket| socket.address.port() == *port);
                // An automatically assigned port belongs to one instance only.
                *port != 0 && (is_held || self.updates.starts_first() && !self.wants_own_network())
            }
            Some(Probe::Exec { .. } | Probe::Notify { .. }) | None => false,
        }
    }

    /// How long an instance may take to become ready before its update fails.
    pub fn up_within(&self) -> Duration {
        self.health.as_ref().map_or_else(Timing::default, |health| health.timing).up_within()
    }
}

/// Reads the health check, if there is a valid one.
pub(crate) fn health(top: &Fields, has_ports: bool, mistakes: &mut Vec<Mistake>) -> Option<Health> {
    let Some(Node::Map(given)) = tree::field(top, "health") else { return None };
    let probes: Vec<(&str, &Node)> = ["http", "tcp", "exec", "notify"]
        .into_iter()
        .filter_map(|name| Some((name, tree::field(given, name)?)))
        .collect();
    let [(name, Node::Map(probe))] = &probes[..] else {
        if probes.len() != 1 {
            let message = format!("found {} probes, expected one of `http`, `tcp`, `exec` and `notify`", probes.len());
            mistakes.push(Mistake::new("health", message));
        }
        return None;
    };
    let port = || match whole(probe, "port") {
        Some(port) => u16::try_from(port).ok(),
        None => has_ports.then_some(0),
    };
    if tree::field(probe, "port").is_none() && matches!(*name, "http" | "tcp") && !has_ports {
        mistakes.push(Mistake::new(format!("health.{name}.port"), "missing; set it, or declare a port in `ports`"));
    }
    let probe = match *name {
        "http" => {
            let path = tree::field(probe, "path").and_then(Node::text).filter(|path| !path.is_empty());
            let request = HttpRequest::read(probe, mistakes);
            Probe::Http { port: port()?, path: path.unwrap_or("/").to_owned(), request }
        }
        "tcp" => Probe::Tcp { port: port()? },
        "notify" => Probe::Notify { watchdog_seconds: whole(probe, "watchdogSeconds").unwrap_or(0) },
        _ => {
            let Some(Node::List(words)) = tree::field(probe, "command") else { return None };
            let command: Vec<String> = words.iter().filter_map(Node::text).map(str::to_owned).collect();
            if command.first().is_none_or(String::is_empty) {
                mistakes.push(Mistake::new("health.exec.command", "must name a program"));
            }
            Probe::Exec { command }
        }
    };
    let otherwise = Timing::default();
    let timing = Timing {
        interval_seconds: whole(given, "intervalSeconds").unwrap_or(otherwise.interval_seconds),
        timeout_seconds: whole(given, "timeoutSeconds").unwrap_or(otherwise.timeout_seconds),
        retries: whole(given, "retries").and_then(|number| u32::try_from(number).ok()).unwrap_or(otherwise.retries),
        start_seconds: whole(given, "startSeconds").unwrap_or(otherwise.start_seconds),
    };
    Some(Health { probe, timing })
}

/// Reads the update settings.
pub(crate) fn updates(top: &Fields) -> Updates {
    let word = tree::field(top, "rollback").and_then(Node::text);
    let max_unavailable = whole(top, "maxUnavailable").and_then(|number| u32::try_from(number).ok());
    let order = ORDERS.into_iter().find(|(known, _)| Some(*known) == tree::field(top, "order").and_then(Node::text));
    // Without routes, `stop-first` is the default, which is not stored.
    let has_routes = matches!(tree::field(top, "routes"), Some(Node::List(routes)) if !routes.is_empty());
    Updates {
        max_unavailable: max_unavailable.unwrap_or(Updates::default().max_unavailable),
        order: order.map(|(_, order)| order).filter(|order| has_routes || *order == Order::StartFirst),
        awaits_port: tree::flag(top, "awaitPort") == Some(true),
        rollback: ROLLBACK.into_iter().find(|(known, _)| Some(*known) == word).map(|(_, is_auto)| is_auto),
    }
}

/// Writes the fields that differ from their defaults.
pub(crate) fn write(health: Option<&Health>, updates: &Updates) -> Map<String, Value> {
    let mut fields = Map::new();
    if let Some(Health { probe, timing }) = health {
        let mut written = Map::new();
        let (name, probe) = match probe {
            Probe::Http { port, path, request } => {
                let port = (*port != 0).then(|| ("port".to_owned(), json!(port)));
                let keys = port.into_iter().chain([("path".to_owned(), json!(path))]).chain(request.written());
                ("http", Value::Object(keys.collect()))
            }
            Probe::Tcp { port: 0 } => ("tcp", json!({})),
            Probe::Tcp { port } => ("tcp", json!({ "port": port })),
            Probe::Exec { command } => ("exec", json!({ "command": command })),
            Probe::Notify { watchdog_seconds: 0 } => ("notify", json!({})),
            Probe::Notify { watchdog_seconds } => ("notify", json!({ "watchdogSeconds": watchdog_seconds })),
        };
        written.insert(name.to_owned(), probe);
        let otherwise = Timing::default();
        for (name, number, default) in [
            ("intervalSeconds", timing.interval_seconds, otherwise.interval_seconds),
            ("timeoutSeconds", timing.timeout_seconds, otherwise.timeout_seconds),
            ("retries", timing.retries.into(), otherwise.retries.into()),
            ("startSeconds", timing.start_seconds, otherwise.start_seconds),
        ] {
            if number != default {
                written.insert(name.to_owned(), json!(number));
            }
        }
        fields.insert("health".to_owned(), Value::Object(written));
    }
    if updates.max_unavailable != Updates::default().max_unavailable {
        fields.insert("maxUnavailable".to_owned(), json!(updates.max_unavailable));
    }
    if let Some((word, _)) = ROLLBACK.into_iter().find(|(_, is_auto)| Some(*is_auto) == updates.rollback) {
        fields.insert("rollback".to_owned(), json!(word));
    }
    if let Some((word, _)) = ORDERS.into_iter().find(|(_, order)| Some(*order) == updates.order) {
        fields.insert("order".to_owned(), json!(word));
    }
    if updates.awaits_port {
        fields.insert("awaitPort".to_owned(), json!(true));
    }
    fields
}

fn whole(fields: &Fields, name: &str) -> Option<u64> {
    match tree::field(fields, name) {
        Some(Node::Whole(number, _)) => u64::try_from(*number).ok(),
        _ => None,
    }
}
