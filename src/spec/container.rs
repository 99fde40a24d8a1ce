//! The fields for running a container image, and for an instance's own network. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use serde_json::{Map, Value, json};

use narun_core::confinement::Network;
use narun_core::kernel_settings::{Namespace, namespace_of};
use narun_core::network::resolver::Dns;
use narun_core::oci::Reference;

use crate::kernel::{self, Kernel};
use crate::mistake::Mistake;
use crate::mounts::{cleaned, permissions};
use crate::traffic::address;
use crate::tree::{self, Fields, Node, shortened};
use crate::{RunMode, ServiceSpec};

/// The default size of `/dev/shm` in MiB, as in Docker.
pub const SHM_MB: u64 = 64;

/// The value in `extraHosts` that means the node's address in an instance's network.
const HOST_GATEWAY: &str = "host-gateway";

/// The directories of an image that narun provides itself.
const RESERVED_PATHS: [&str; 2] = ["/proc", "/.narun"];

/// The paths whose content is alike on all nodes.
const ON_EVERY_NODE: [&str; 14] = [
    "/etc/localtime",
    "/etc/timezone",
    "/usr/share/zoneinfo",
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/usr/share/ca-certificates",
    "/lib/modules",
    "/usr/lib/modules",
    "/dev/net/tun",
    "/dev/fuse",
    "/dev/null",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
];

/// Whether a program that reads this path of its node can run on any other.
pub(crate) fn is_on_every_node(path: &str) -> bool {
    ON_EVERY_NODE.iter().any(|known| Path::new(path).starts_with(known))
}

pub(crate) fn is_reserved(path: &str) -> bool {
    RESERVED_PATHS.iter().any(|reserved| Path::new(path).starts_with(reserved))
}

/// The settings of an instance that runs in an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// A revision pins the digest that this reference has when it is deployed.
    pub image: Option<Reference>,
    /// Whether the image's `HEALTHCHECK` applies if the specification has no `health`.
    pub uses_image_health: bool,
    /// Whether `stopSignal` is set, and so replaces the image's `STOPSIGNAL`. Always false without an image.
    pub overrides_stop_signal: bool,
    pub has_read_only_root: bool,
    /// Whether set-user-ID programs and file capabilities have no effect, even for the image's own user.
    pub forbids_new_privileges: bool,
    /// Whether the image's `VOLUME` implies volumes.
    pub keeps_image_volumes: bool,
    /// Whether a numeric `user` has the groups of the image's account.
    pub has_image_groups: bool,
    pub extra_groups: Vec<String>,
    /// Whether the program's input and output are a terminal.
    pub has_terminal: bool,
    /// Whether the program's input stays open and empty.
    pub has_open_input: bool,
    /// Whether the program has no seccomp filter.
    pub is_unfiltered: bool,
    pub kernel: Kernel,
    /// The keys of the dependents without which the service may be unable to pass its health check.
    pub may_need: Vec<String>,
    /// Whether a service runs under narun's init process, instead of as process 1.
    pub has_init: bool,
    pub host_mounts: Vec<HostMount>,
    /// Each `source` is the name of a volume that belongs to no service.
    pub external_volumes: Vec<HostMount>,
    pub devices: Vec<HostMount>,
    pub tmpfs: Vec<Tmpfs>,
    pub shm_mb: u64,
    /// `None` means an own network for an image if the node can provide one, and otherwise the host's.
    pub network: Option<NetworkMode>,
    pub hostname: Option<String>,
    /// Further names of this service in the networks of its app, in lower case. Changing them replaces no instance.
    pub aliases: Vec<String>,
    /// Further entries of the instance's hosts file.
    pub extra_hosts: BTreeMap<String, HostAddress>,
    pub dns: Dns,
    /// Two parts of an app reach each other if they share one of these names, or if one of them has none.
    pub networks: Vec<String>,
}

impl Default for Container {
    fn default() -> Self {
        Self {
            image: None,
            uses_image_health: true,
            overrides_stop_signal: false,
            has_read_only_root: false,
            forbids_new_privileges: false,
            keeps_image_volumes: true,
            has_image_groups: false,
            extra_groups: Vec::new(),
            has_terminal: false,
            has_open_input: false,
            is_unfiltered: false,
            kernel: Kernel::default(),
            may_need: Vec::new(),
            has_init: false,
            host_mounts: Vec::new(),
            external_volumes: Vec::new(),
            devices: Vec::new(),
            tmpfs: Vec::new(),
            shm_mb: SHM_MB,
            network: None,
            hostname: None,
            aliases: Vec::new(),
            extra_hosts: BTreeMap::new(),
            dns: Dns::default(),
            networks: Vec::new(),
        }
    }
}

/// The value of `network`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NetworkMode {
    Own,
    Host,
    /// An own network from which only services and the node can be reached.
    Internal,
}

/// The values of `network`.
const NETWORK_MODES: [(&str, NetworkMode); 3] =
    [("own", NetworkMode::Own), ("host", NetworkMode::Host), ("internal", NetworkMode::Internal)];

/// A file or directory of the node that is bound into the image's root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostMount {
    /// An absolute path on the node.
    pub source: String,
    /// An absolute path in the image.
    pub path: String,
    pub is_read_only: bool,
}

/// An empty directory in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tmpfs {
    /// An absolute path in the image.
    pub path: String,
    /// 0 means the kernel's default.
    pub size_mb: u64,
    /// By default, every user can create files in it.
    pub mode: Option<u32>,
    /// Whether its files cannot be executed.
    pub is_inert: bool,
}

/// The address of a name in `extraHosts`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostAddress {
    Ip(IpAddr),
    /// The node, as the instance reaches it.
    Gateway,
}

impl ServiceSpec {
    /// Whether instances get a network of their own on a node that can provide one.
    pub fn wants_own_network(&self) -> bool {
        let by_default = self.container.image.is_some() && self.confinement.network == Network::Host;
        self.container.network.map_or(by_default, |mode| mode != NetworkMode::Host)
    }

    /// The paths and external volumes of its node that the program would find different on another.
    pub fn node_paths(&self) -> impl Iterator<Item = &String> {
        let Container { host_mounts, external_volumes, devices, .. } = &self.container;
        let mounts = host_mounts.iter().filter(|it| !it.is_read_only || !is_on_every_node(&it.source));
        let devices = devices.iter().filter(|it| !is_on_every_node(&it.source));
        mounts.chain(external_volumes).chain(devices).map(|it| &it.source)
    }

    /// Whether the program can write to paths or external volumes of its node.
    pub fn writes_to_node(&self) -> bool {
        self.container.host_mounts.iter().chain(&self.container.external_volumes).any(|it| !it.is_read_only)
    }

    /// The program and its arguments in an image with this `ENTRYPOINT` and `CMD`. `command` replaces both, and `args`
    /// replaces `CMD`. A `command` that is a string with spaces is a line for the image's shell.
    pub fn words_in_image(&self, entrypoint: &[String], cmd: &[String]) -> Vec<String> {
        let Some(command) = &self.command else {
            return entrypoint.iter().chain(if self.args.is_empty() { cmd } else { &self.args }).cloned().collect();
        };
        match self.words_in_folder().filter(|_| command.trim().contains(char::is_whitespace)) {
            Some((program, args)) => std::iter::once(program).chain(args).collect(),
            None => std::iter::once(command).chain(self.all_args()).cloned().collect(),
        }
    }
}

/// Reads the fields. Values that were already reported as invalid count as omitted.
pub(crate) fn read(top: &Fields, mistakes: &mut Vec<Mistake>) -> Container {
    let word = |name: &str| tree::text(top, name).filter(|word| !word.is_empty());
    let maps = |name: &str| tree::list(top, name).iter().filter_map(Node::fields);
    let path = |given: &Fields, name: &str| tree::text(given, name).and_then(cleaned);
    let host_mount = |given: &Fields| {
        let source = tree::text(given, "source").map(|source| cleaned(source).unwrap_or_else(|| "/".to_owned()))?;
        let is_read_only = tree::flag(given, "readOnly") == Some(true);
        Some(HostMount { source, path: path(given, "path")?, is_read_only })
    };
    let tmpfs = |given: &Fields| {
        let (size_mb, is_inert) =
            (tree::whole(given, "sizeMB").unwrap_or(0), tree::flag(given, "noexec") == Some(true));
        Some(Tmpfs {
            path: path(given, "path")?,
            size_mb,
            mode: tree::text(given, "mode").and_then(permissions),
            is_inert,
        })
    };
    let image = word("image").and_then(|image| image.parse::<Reference>().ok());
    let external = |given: &Fields| {
        let (source, is_read_only) =
            (tree::text(given, "name")?.to_owned(), tree::flag(given, "readOnly") == Some(true));
        Some(HostMount { source, path: path(given, "path")?, is_read_only })
    };
    let texts = |name: &str| tree::list(top, name).iter().filter_map(Node::text).filter(|text| !text.is_empty());
    let words = |name: &str| texts(name).map(str::to_owned).collect::<Vec<_>>();
    let names = |name: &str| Vec::from_iter(texts(name).map(str::to_ascii_lowercase).collect::<BTreeSet<_>>());
    let servers = texts("dns").filter_map(|text| text.parse().ok()).collect();
    let network = NETWORK_MODES.into_iter().find(|(known, _)| Some(*known) == word("network"));
    Container {
        overrides_stop_signal: image.is_some() && word("stopSignal").is_some(),
        image,
        uses_image_health: tree::flag(top, "imageHealth") != Some(false),
        has_read_only_root: tree::flag(top, "readOnlyRoot") == Some(true),
        forbids_new_privileges: tree::flag(top, "noNewPrivileges") == Some(true),
        keeps_image_volumes: tree::flag(top, "imageVolumes") != Some(false),
        has_image_groups: tree::flag(top, "imageGroups") == Some(true),
        extra_groups: words("extraGroups"),
        has_terminal: tree::flag(top, "tty") == Some(true),
        has_open_input: tree::flag(top, "openStdin") == Some(true),
        is_unfiltered: tree::flag(top, "seccomp") == Some(false),
        kernel: kernel::read(top, mistakes),
        may_need: names("mayNeed"),
        has_init: tree::flag(top, "init") == Some(true),
        host_mounts: maps("hostMounts").filter_map(host_mount).collect(),
        external_volumes: maps("externalVolumes").filter_map(external).collect(),
        devices: maps("devices").filter_map(host_mount).collect(),
        tmpfs: maps("tmpfs").filter_map(tmpfs).collect(),
        shm_mb: tree::whole(top, "shmMB").unwrap_or(SHM_MB),
        network: network.map(|(_, mode)| mode),
        hostname: word("hostname").map(str::to_owned),
        aliases: names("aliases"),
        extra_hosts: extra_hosts(tree::field(top, "extraHosts"), mistakes),
        dns: Dns { servers, search: words("dnsSearch"), options: words("dnsOptions") },
        networks: names("networks"),
    }
}

fn extra_hosts(node: Option<&Node>, mistakes: &mut Vec<Mistake>) -> BTreeMap<String, HostAddress> {
    let mut hosts = BTreeMap::new();
    let Some(node) = node else { return hosts };
    let Node::Map(given) = node else {
        let message = format!("found {}, expected a map from names to IP addresses", node.described());
        mistakes.push(Mistake::new("extraHosts", message));
        return hosts;
    };
    for (name, node) in given {
        let address = match node.text() {
            Some(HOST_GATEWAY) => Some(HostAddress::Gateway),
            text => text.and_then(|text| text.parse().ok()).map(HostAddress::Ip),
        };
        let address =
            address.ok_or_else(|| format!("found {}, expected an IP address or `{HOST_GATEWAY}`", node.described()));
        let added = address::check_name(name).and(address).and_then(|address| {
            hosts.insert(name.to_ascii_lowercase(), address).map_or(Ok(()), |_| Err("given twice".to_owned()))
        });
        mistakes.extend(added.err().map(|message| Mistake::new(format!("extraHosts.{}", shortened(name)), message)));
    }
    hosts
}

/// Checks the rules between these fields and the others.
pub(crate) fn between_fields(spec: &ServiceSpec) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    let mut wrong = |path: &str, message: &str| mistakes.push(Mistake::new(path, message));
    let container = &spec.container;
    if container.image.is_none() {
        write(container).keys().for_each(|name| wrong(name, "requires `image`"));
    }
    if container.network.is_some() && spec.confinement.network != Network::Host {
        wrong("network", "conflicts with `nonet` and `networkNamespacePath`; set only one of them");
    }
    if container.image.is_some() && !container.extra_hosts.is_empty() && !spec.wants_own_network() {
        wrong("extraHosts", "requires the image's own network");
    }
    let is_of_network = |name: &&String| namespace_of(name) == Some(Namespace::Network) && !spec.wants_own_network();
    for name in container.kernel.parameters.keys().filter(is_of_network) {
        wrong(&format!("sysctls.{}", shortened(name)), "requires the image's own network");
    }
    for (field, is_set) in [("tty", container.has_terminal), ("openStdin", container.has_open_input)] {
        if is_set && spec.mode != RunMode::Service {
            wrong(field, "applies only to services");
        }
    }
    if spec.has_filled_volumes() && spec.on_change.is_live() {
        wrong("onChange", "a mount that fills a volume is updated only at a start");
    }
    for (at, port) in spec.ports.iter().enumerate().filter(|_| !spec.wants_own_network()) {
        if port.target.is_some() && port.target != port.port {
            wrong(&format!("ports[{at}].target"), "requires an `image` with its own network");
        }
        if port.address.is_some() {
            wrong(&format!("ports[{at}].address"), "requires an `image` with its own network");
        }
    }
    let lists: [(&str, Vec<&String>); 7] = [
        ("mounts", spec.mounts.iter().map(|mount| &mount.path).collect()),
        ("externalVolumes", container.external_volumes.iter().map(|mount| &mount.path).collect()),
        ("devices", container.devices.iter().map(|mount| &mount.path).collect()),
        ("volumes", spec.volumes.iter().map(|volume| &volume.path).collect()),
        ("sharedVolumes", spec.shared_volumes.iter().map(|volume| &volume.path).collect()),
        ("hostMounts", container.host_mounts.iter().map(|mount| &mount.path).collect()),
        ("tmpfs", container.tmpfs.iter().map(|tmpfs| &tmpfs.path).collect()),
    ];
    let mut seen = BTreeSet::new();
    for (field, paths) in lists.into_iter().filter(|_| container.image.is_some()) {
        for (at, path) in paths.into_iter().enumerate() {
            let why = match is_reserved(path) {
                true => "is reserved in an image",
                false if matches!(field, "volumes" | "sharedVolumes") && spec.is_filled(path) => continue,
                false if !seen.insert(path) => "is listed more than once",
                false => continue,
            };
            wrong(&format!("{field}[{at}].path"), &format!("`{}` {why}", shortened(path)));
        }
    }
    mistakes
}

/// Writes the fields that differ from their defaults, except `stopSignal`.
pub(crate) fn write(container: &Container) -> Map<String, Value> {
    let Container {
        image,
        uses_image_health,
        overrides_stop_signal: _,
        has_read_only_root,
        forbids_new_privileges,
        keeps_image_volumes,
        has_image_groups,
        extra_groups,
        has_terminal,
        has_open_input,
        is_unfiltered,
        kernel,
        may_need,
        has_init,
        host_mounts,
        external_volumes,
        devices,
        tmpfs,
        shm_mb,
        network,
        hostname,
        aliases,
        extra_hosts,
        dns: Dns { servers, search, options },
        networks,
    } = container;
    let external = |HostMount { source, path, is_read_only }: &HostMount| {
        let read_only = is_read_only.then_some(json!(true));
        tree::present([("name", Some(json!(source))), ("path", Some(json!(path))), ("readOnly", read_only)])
    };
    let list = |words: &[String]| (!words.is_empty()).then(|| json!(words));
    let network = NETWORK_MODES.into_iter().find(|(_, mode)| Some(*mode) == *network);
    let host_mount = |HostMount { source, path, is_read_only }: &HostMount| {
        let read_only = is_read_only.then_some(json!(true));
        tree::present([("path", Some(json!(path))), ("source", Some(json!(source))), ("readOnly", read_only)])
    };
    let in_memory = |Tmpfs { path, size_mb, mode, is_inert }: &Tmpfs| {
        tree::present([
            ("path", Some(json!(path))),
            ("sizeMB", (*size_mb != 0).then(|| json!(size_mb))),
            ("mode", mode.map(|mode| json!(format!("{mode:04o}")))),
            ("noexec", is_inert.then_some(json!(true))),
        ])
    };
    let host = |(name, address): (&String, &HostAddress)| match address {
        HostAddress::Ip(ip) => (name.clone(), ip.to_string()),
        HostAddress::Gateway => (name.clone(), HOST_GATEWAY.to_owned()),
    };
    let mut fields = tree::present([
        ("image", image.as_ref().map(|image| json!(image.to_string()))),
        ("imageHealth", (!uses_image_health).then_some(json!(false))),
        ("readOnlyRoot", has_read_only_root.then_some(json!(true))),
        ("noNewPrivileges", forbids_new_privileges.then_some(json!(true))),
        ("init", has_init.then_some(json!(true))),
        ("hostMounts", (!host_mounts.is_empty()).then(|| host_mounts.iter().map(host_mount).collect())),
        ("tmpfs", (!tmpfs.is_empty()).then(|| tmpfs.iter().map(in_memory).collect())),
        ("shmMB", (*shm_mb != SHM_MB).then(|| json!(shm_mb))),
        ("network", network.map(|(word, _)| json!(word))),
        ("hostname", hostname.as_ref().map(|name| json!(name))),
        ("aliases", list(aliases)),
        ("extraHosts", (!extra_hosts.is_empty()).then(|| extra_hosts.iter().map(host).collect())),
        ("imageVolumes", (!keeps_image_volumes).then_some(json!(false))),
        ("imageGroups", has_image_groups.then_some(json!(true))),
        ("extraGroups", list(extra_groups)),
        ("tty", has_terminal.then_some(json!(true))),
        ("openStdin", has_open_input.then_some(json!(true))),
        ("seccomp", is_unfiltered.then_some(json!(false))),
        ("mayNeed", list(may_need)),
        ("externalVolumes", (!external_volumes.is_empty()).then(|| external_volumes.iter().map(external).collect())),
        ("devices", (!devices.is_empty()).then(|| devices.iter().map(host_mount).collect())),
        ("dns", (!servers.is_empty()).then(|| servers.iter().map(ToString::to_string).collect())),
        ("dnsSearch", list(search)),
        ("dnsOptions", list(options)),
        ("networks", list(networks)),
    ]);
    fields.extend(kernel::write(kernel));
    fields
}
