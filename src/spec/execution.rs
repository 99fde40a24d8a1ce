//! Reads and writes the fields for an instance's sandbox, limits and supervision. Pure.

use serde_json::{Map, Value, json};

use narun_core::confinement::{
    Capabilities, Confinement, Group, Landlock, Limits, LocalPort, Modes, Namespaces, Network, PIDS_MAX, PathRule,
    Protocol, Reach,
};

use crate::mistake::Mistake;
use crate::mounts;
use crate::tree::{self, Fields, Node};
use crate::words::ALL_CAPABILITIES;

const MEBIBYTE: u64 = 1 << 20;

/// Minimum CPU limit, in millicores. The kernel grants at least one millisecond per period
/// (Documentation/scheduler/sched-bwc.rst).
const MILLICORES_MIN: u32 = 10;

/// The valid stop signals, with their numbers on Linux (signal(7)).
pub(crate) const SIGNALS: [(&str, i32); 10] = [
    ("TERM", 15),
    ("INT", 2),
    ("QUIT", 3),
    ("HUP", 1),
    ("KILL", 9),
    ("USR1", 10),
    ("USR2", 12),
    ("ALRM", 14),
    ("WINCH", 28),
    ("PWR", 30),
];

/// The number of a signal, with or without `SIG`.
pub(crate) fn signal_number(name: &str) -> Option<i32> {
    let name = name.strip_prefix("SIG").unwrap_or(name);
    SIGNALS.into_iter().find(|(known, _)| *known == name).map(|(_, number)| number)
}

/// The name of a signal in `SIGNALS`, without `SIG`.
pub(crate) fn signal_name(number: i32) -> &'static str {
    SIGNALS.into_iter().find(|(_, known)| *known == number).expect("only signals of the table are read").0
}

/// Default grace period for stopping a program, in seconds.
const STOP_GRACE_SECONDS: u64 = 10;

/// How an instance is supervised. Changing this does not replace instances.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Supervision {
    pub restart: Restart,
    /// How many restarts may follow consecutive failures. `None` means no limit.
    pub restarts_max: Option<u32>,
    /// The number of the stop signal, signal(7).
    pub stop_signal: i32,
    /// How long the instance may take to stop before its whole process tree is killed, in seconds.
    pub stop_grace_seconds: u64,
}

impl Default for Supervision {
    fn default() -> Self {
        Self {
            restart: Restart::Always,
            restarts_max: None,
            stop_signal: SIGNALS[0].1,
            stop_grace_seconds: STOP_GRACE_SECONDS,
        }
    }
}

/// When an instance that exits is restarted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Restart {
    /// Regardless of the exit status.
    #[default]
    Always,
    /// Unless it exited with code 0.
    OnFailure,
    Never,
}

impl Restart {
    /// All variants, with the default first.
    pub const ALL: [Self; 3] = [Self::Always, Self::OnFailure, Self::Never];

    /// The value as written in specifications.
    pub fn word(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::OnFailure => "on-failure",
            Self::Never => "never",
        }
    }
}

/// Reads the sandbox and limits.
pub(crate) fn confinement(top: &Fields) -> Confinement {
    let word = |name: &str| text(top, name).filter(|word| !word.is_empty()).map(str::to_owned);
    let landlock = (text(top, "mode") == Some("landlock")).then(|| match tree::field(top, "landlock") {
        Some(Node::Map(given)) => landlock(given),
        _ => Landlock::default(),
    });
    let is_private = |name: &str| list(top, "namespaces").any(|one| one.text() == Some(name));
    Confinement {
        user: word("user"),
        group: word("group"),
        umask: text(top, "umask").and_then(mounts::permissions),
        capabilities: capabilities(top),
        limits: limits(top),
        namespaces: Namespaces { pid: is_private("pid"), ipc: is_private("ipc"), mount: is_private("mount") },
        network: network(top),
        landlock,
        best_effort: text(top, "enforce") == Some("best-effort"),
        require_strict: text(top, "require") == Some("strict"),
        refuses_root: false,
        token_users: Vec::new(),
        reach: Reach::ALL.into_iter().find(|reach| Some(reach.word()) == text(top, "reach")),
    }
}

fn limits(top: &Fields) -> Limits {
    let memory = |name: &str| whole(top, name).unwrap_or(0).saturating_mul(MEBIBYTE);
    let (low, max) = (memory("memoryMB"), memory("memoryMaxMB"));
    Limits {
        memory_low: low,
        memory_max: if max == 0 { low } else { max },
        cpu_millicores: millicores(top).unwrap_or(0),
        pids_max: whole(top, "pidsMax").and_then(|number| u32::try_from(number).ok()).unwrap_or(PIDS_MAX),
        cgroup_parent: text(top, "cgroupParent").filter(|path| !path.is_empty()).map(str::to_owned),
        disk_max: memory("diskMB"),
        open_files: whole(top, "openFilesMax").and_then(|number| u32::try_from(number).ok()).unwrap_or(0),
    }
}

/// `cpuCores`, rounded to millicores.
fn millicores(top: &Fields) -> Option<u32> {
    let cores = match tree::field(top, "cpuCores")? {
        Node::Whole(number, _) => *number as f64,
        Node::Fraction(number, _) => *number,
        _ => return None,
    };
    let thousandths = (cores * 1000.0).round();
    // The table's bounds guarantee that the value fits. A value outside them has already been reported.
    (0.0..=f64::from(u32::MAX)).contains(&thousandths).then_some(thousandths as u32)
}

fn capabilities(top: &Fields) -> Option<Capabilities> {
    let Some(Node::List(names)) = tree::field(top, "capabilities") else { return None };
    let set = |name: &str| if name == ALL_CAPABILITIES { Some(Capabilities::ALL) } else { Capabilities::named(name) };
    let sets = names.iter().filter_map(|name| set(name.text()?));
    Some(sets.fold(Capabilities::default(), Capabilities::and))
}

fn network(top: &Fields) -> Network {
    if let Some(path) = text(top, "networkNamespacePath").filter(|path| !path.is_empty()) {
        return Network::Join(path.to_owned());
    }
    match tree::field(top, "nonet") {
        Some(Node::Flag(true, _)) => Network::Loopback(Vec::new()),
        Some(Node::Map(given)) => Network::Loopback(list(given, "localPorts").filter_map(local_port).collect()),
        _ => Network::Host,
    }
}

fn local_port(node: &Node) -> Option<LocalPort> {
    let Node::Map(given) = node else { return None };
    let protocol = if text(given, "protocol") == Some("udp") { Protocol::Udp } else { Protocol::Tcp };
    Some(LocalPort { port: port(whole(given, "port")?)?, protocol })
}

fn landlock(given: &Fields) -> Landlock {
    let flag = |name: &str| matches!(tree::field(given, name), Some(Node::Flag(true, _)));
    let ports = |name: &str| match tree::field(given, name) {
        Some(Node::List(list)) => Some(list.iter().filter_map(|node| port(as_whole(node)?)).collect()),
        _ => None,
    };
    let path_rule = |node: &Node| {
        let Node::Map(rule) = node else { return None };
        let modes = Modes::of_letters(text(rule, "modes")?);
        Some(PathRule { path: text(rule, "path")?.to_owned(), modes })
    };
    Landlock {
        groups: Group::ALL.into_iter().filter(|group| flag(group.word())).collect(),
        paths: list(given, "paths").filter_map(path_rule).collect(),
        bind_ports: ports("bindPorts"),
        connect_ports: ports("connectPorts"),
        scope_signals: flag("scopeSignals"),
        scope_abstract_sockets: flag("scopeAbstractSockets"),
    }
}

/// Reads the supervision fields.
pub(crate) fn supervision(top: &Fields) -> Supervision {
    let otherwise = Supervision::default();
    let signal = text(top, "stopSignal").and_then(signal_number);
    Supervision {
        restart: Restart::ALL
            .into_iter()
            .find(|restart| Some(restart.word()) == text(top, "restart"))
            .unwrap_or_default(),
        restarts_max: whole(top, "maxRestarts").and_then(|count| count.try_into().ok()),
        stop_signal: signal.unwrap_or(otherwise.stop_signal),
        stop_grace_seconds: whole(top, "stopGraceSeconds").unwrap_or(otherwise.stop_grace_seconds),
    }
}

/// Checks the rules between these fields.
pub(crate) fn between_fields(top: &Fields, mistakes: &mut Vec<Mistake>) {
    let mut wrong = |path: &str, message: String| mistakes.push(Mistake::new(path, message));
    let (soft, hard) = (whole(top, "memoryMB").unwrap_or(0), whole(top, "memoryMaxMB").unwrap_or(0));
    if hard != 0 && hard < soft {
        wrong("memoryMaxMB", format!("found `{hard}`, expected at least `memoryMB` ({soft})"));
    }
    if let Some(Node::Fraction(cores, _)) = tree::field(top, "cpuCores")
        && *cores > 0.0
        && millicores(top).is_some_and(|thousandths| thousandths < MILLICORES_MIN)
    {
        wrong("cpuCores", format!("found `{cores}`, expected at least {}", f64::from(MILLICORES_MIN) / 1000.0));
    }
    let is_set = |name: &str| text(top, name).is_some_and(|word| !word.is_empty());
    if is_set("group") && !is_set("user") {
        wrong("group", "requires `user`".to_owned());
    }
    if text(top, "mode") == Some("jail") {
        wrong("mode", "`jail` is a FreeBSD sandbox, but this narun runs on Linux; use `landlock` instead".to_owned());
    }
    if text(top, "networkNamespacePath").is_some_and(|path| !path.is_empty())
        && matches!(tree::field(top, "nonet"), Some(Node::Flag(true, _) | Node::Map(_)))
    {
        wrong("nonet", "conflicts with `networkNamespacePath`; set only one of them".to_owned());
    }
    if text(top, "require") == Some("strict") && text(top, "mode") != Some("landlock") {
        wrong("require", "requires `mode: landlock`".to_owned());
    }
}

/// Writes the fields that differ from their defaults, in table order. `names_signal` also writes the default stop
/// signal, which then replaces that of an image.
pub(crate) fn write(confinement: &Confinement, supervision: &Supervision, names_signal: bool) -> Map<String, Value> {
    let mut fields = written_confinement(confinement);
    let otherwise = Supervision::default();
    if supervision.restart != otherwise.restart {
        fields.insert("restart".to_owned(), json!(supervision.restart.word()));
    }
    if let Some(count) = supervision.restarts_max {
        fields.insert("maxRestarts".to_owned(), json!(count));
    }
    if names_signal || supervision.stop_signal != otherwise.stop_signal {
        let name = signal_name(supervision.stop_signal);
        fields.insert("stopSignal".to_owned(), json!(format!("SIG{name}")));
    }
    if supervision.stop_grace_seconds != otherwise.stop_grace_seconds {
        fields.insert("stopGraceSeconds".to_owned(), json!(supervision.stop_grace_seconds));
    }
    fields
}

/// Writes only the confinement fields, which are part of the launch hash.
pub(crate) fn written_confinement(confinement: &Confinement) -> Map<String, Value> {
    let Confinement {
        user,
        group,
        umask,
        capabilities,
        limits,
        namespaces,
        network,
        landlock,
        best_effort,
        require_strict,
        reach,
        // These come from the cluster, and are no fields.
        refuses_root: _,
        token_users: _,
    } = confinement;
    let mut fields = Map::new();
    let mut put = |name: &str, value: Value| drop(fields.insert(name.to_owned(), value));
    if landlock.is_some() {
        put("mode", json!("landlock"));
    }
    if let Some(user) = user {
        put("user", json!(user));
    }
    if let Some(group) = group {
        put("group", json!(group));
    }
    if let Some(umask) = umask {
        put("umask", json!(format!("{umask:04o}")));
    }
    match capabilities {
        None => {}
        Some(Capabilities::ALL) => put("capabilities", json!([ALL_CAPABILITIES])),
        Some(set) => put("capabilities", set.names().collect()),
    }
    let Limits { memory_low, memory_max, cpu_millicores, pids_max, cgroup_parent, open_files, disk_max } = limits;
    if *memory_low != 0 {
        put("memoryMB", json!(memory_low / MEBIBYTE));
    }
    if memory_max != memory_low {
        put("memoryMaxMB", json!(memory_max / MEBIBYTE));
    }
    if *cpu_millicores != 0 {
        put("cpuCores", json!(f64::from(*cpu_millicores) / 1000.0));
    }
    if *pids_max != PIDS_MAX {
        put("pidsMax", json!(pids_max));
    }
    if *disk_max != 0 {
        put("diskMB", json!(disk_max / MEBIBYTE));
    }
    if *open_files != 0 {
        put("openFilesMax", json!(open_files));
    }
    if let Some(parent) = cgroup_parent {
        put("cgroupParent", json!(parent));
    }
    if let Network::Join(path) = network {
        put("networkNamespacePath", json!(path));
    }
    let private = [("pid", namespaces.pid), ("ipc", namespaces.ipc), ("mount", namespaces.mount)];
    if private.iter().any(|(_, is_private)| *is_private) {
        let names = private.into_iter().filter(|(_, is_private)| *is_private).map(|(name, _)| name);
        put("namespaces", names.collect());
    }
    if let Some(landlock) = landlock.as_ref().filter(|landlock| **landlock != Landlock::default()) {
        put("landlock", Value::Object(written_landlock(landlock)));
    }
    match network {
        Network::Loopback(ports) if ports.is_empty() => put("nonet", json!(true)),
        Network::Loopback(ports) => {
            let port = |port: &LocalPort| json!({ "port": port.port, "protocol": port.protocol.word() });
            put("nonet", json!({ "localPorts": ports.iter().map(port).collect::<Vec<_>>() }));
        }
        Network::Host | Network::Join(_) => {}
    }
    if *best_effort {
        put("enforce", json!("best-effort"));
    }
    if *require_strict {
        put("require", json!("strict"));
    }
    if let Some(reach) = reach {
        put("reach", json!(reach.word()));
    }
    fields
}

fn written_landlock(landlock: &Landlock) -> Map<String, Value> {
    let Landlock { groups, paths, bind_ports, connect_ports, scope_signals, scope_abstract_sockets } = landlock;
    let mut fields: Map<String, Value> = groups.iter().map(|group| (group.word().to_owned(), json!(true))).collect();
    let mut put = |name: &str, value: Value| drop(fields.insert(name.to_owned(), value));
    if !paths.is_empty() {
        let rule = |rule: &PathRule| json!({ "path": rule.path, "modes": rule.modes.letters() });
        put("paths", paths.iter().map(rule).collect());
    }
    for (name, ports) in [("bindPorts", bind_ports), ("connectPorts", connect_ports)] {
        if let Some(ports) = ports {
            put(name, json!(ports));
        }
    }
    for (name, is_set) in [("scopeSignals", scope_signals), ("scopeAbstractSockets", scope_abstract_sockets)] {
        if *is_set {
            put(name, json!(true));
        }
    }
    fields
}

fn text<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    tree::field(fields, name).and_then(Node::text)
}

fn list<'a>(fields: &'a Fields, name: &str) -> impl Iterator<Item = &'a Node> {
    match tree::field(fields, name) {
        Some(Node::List(list)) => list.iter(),
        _ => [].iter(),
    }
}

fn whole(fields: &Fields, name: &str) -> Option<u64> {
    tree::field(fields, name).and_then(as_whole)
}

fn as_whole(node: &Node) -> Option<u64> {
    match node {
        Node::Whole(number, _) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn port(number: u64) -> Option<u16> {
    u16::try_from(number).ok()
}
