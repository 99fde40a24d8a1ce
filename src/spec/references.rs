//! Everything outside itself that a specification names or claims. Pure.
//!
//! Authorization starts from this list. Each struct is destructured without `..`, so a new field does not compile until
//! it is listed here or declared to refer to nothing.

use std::net::IpAddr;

use narun_core::confinement::Protocol;
use narun_core::ids::{FileName, SecretName, TargetName};

use crate::container::Container;
use crate::mounts::{Mount, Source};
use crate::traffic::{Connect, Route, Tls, Traffic};
use crate::{ListenSocket, Port, RunMode, ServiceSpec, Volume};

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Reference<'a> {
    /// A secret that the program reads.
    Secret(&'a SecretName),
    File(&'a FileName),
    Queue(&'a str),
    /// The host and path of a route.
    Route(&'a Route),
    /// The certificate of a route.
    Certificate(&'a Route, &'a SecretName),
    /// The `basicAuth` of a route.
    Passwords(&'a SecretName),
    Connect(&'a Connect),
    FixedPort(FixedPort),
    /// A further name in the networks of the app's other parts.
    Alias(&'a str),
    BackupTarget(&'a TargetName),
}

/// A port of the host, which only one program can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FixedPort {
    pub number: u16,
    protocol: Protocol,
    /// `None` means all addresses.
    address: Option<IpAddr>,
}

impl FixedPort {
    fn new(number: u16, protocol: Protocol, address: Option<IpAddr>) -> Option<Self> {
        (number != 0).then_some(Self { number, protocol, address: address.filter(|it| !it.is_unspecified()) })
    }

    pub fn collides_with(self, other: Self) -> bool {
        (self.number, self.protocol) == (other.number, other.protocol)
            && self.address.zip(other.address).is_none_or(|(own, other)| own == other)
    }
}

impl ServiceSpec {
    pub fn references(&self) -> Vec<Reference<'_>> {
        let Self {
            container,
            env,
            mounts,
            volumes,
            ports,
            sockets,
            traffic,
            mode,
            // Its build uses only secrets that `env` has.
            release: _,
            // These belong to the service or its app, whose earlier programs count for every deploy.
            name: _,
            shared_volumes: _,
            failover: _,
            // `privileges` has the settings that reach beyond the program's user.
            confinement: _,
            health: _,
            // Every token may use every node.
            placement: _,
            constraints: _,
            spread: _,
            // These concern only the program itself.
            tag: _,
            description: _,
            command: _,
            directory: _,
            args: _,
            pre_deploy: _,
            pre_start: _,
            on_change: _,
            reload: _,
            logs: _,
            metrics: _,
            shows_secrets: _,
            singleton: _,
            supervision: _,
            updates: _,
        } = self;
        let mut all: Vec<_> = env.iter().filter_map(|it| it.secret.as_ref()).map(Reference::Secret).collect();
        // `privileges` has the owner.
        all.extend(mounts.iter().map(|Mount { source, owner: _, path: _, mode: _, is_read_only: _ }| match source {
            Source::File(name) => Reference::File(name),
            Source::Secret(name) => Reference::Secret(name),
        }));
        all.extend(volumes.iter().flat_map(of_volume));
        let ports = ports.iter().filter_map(|Port { port, protocol, address, name: _, target: _ }| {
            FixedPort::new((*port)?, *protocol, *address)
        });
        let sockets = sockets.iter().filter_map(|ListenSocket { address, protocol, name: _ }| {
            FixedPort::new(address.port(), *protocol, Some(address.ip()))
        });
        all.extend(ports.chain(sockets).map(Reference::FixedPort));
        let Traffic { routes, connect, drain_seconds: _, hold_seconds: _ } = traffic;
        all.extend(routes.iter().flat_map(of_route).chain(connect.iter().map(Reference::Connect)));
        all.extend(of_container(container));
        all.extend(match mode {
            RunMode::Job(job) => Some(Reference::Queue(job.queue.as_str())),
            RunMode::Service | RunMode::Cron(_) => None,
        });
        all
    }

    pub fn fixed_ports(&self) -> Vec<FixedPort> {
        let port = |it| if let Reference::FixedPort(port) = it { Some(port) } else { None };
        self.references().into_iter().filter_map(port).collect()
    }
}

fn of_volume(volume: &Volume) -> impl Iterator<Item = Reference<'_>> {
    // The engine resolves names and former names to the programs that have had the data.
    let Volume { backup, name: _, renamed_from: _, continues: _, path: _, size_mb: _, is_implicit: _ } = volume;
    backup.iter().flat_map(|backup| &backup.to.buckets).map(Reference::BackupTarget)
}

fn of_route(route: &Route) -> impl Iterator<Item = Reference<'_>> {
    // An upstream is a privileged setting, and every other target is the service's own.
    let Route { tls, options, host: _, path: _, target: _, methods: _, body_bytes_max: _, idle_seconds: _ } = route;
    let certificate = match tls {
        Tls::Secret(name) => Some(Reference::Certificate(route, name)),
        Tls::Auto | Tls::Off => None,
    };
    [Reference::Route(route)].into_iter().chain(certificate).chain(options.basic_auth.iter().map(Reference::Passwords))
}

fn of_container(container: &Container) -> impl Iterator<Item = Reference<'_>> {
    let Container {
        aliases,
        // Its pull is a request of its own, which is authorized with its login.
        image: _,
        // These are privileged settings.
        extra_groups: _,
        is_unfiltered: _,
        kernel: _,
        host_mounts: _,
        external_volumes: _,
        devices: _,
        // These only limit which parts of the app reach each other.
        network: _,
        networks: _,
        // These concern only the program itself.
        uses_image_health: _,
        overrides_stop_signal: _,
        has_read_only_root: _,
        forbids_new_privileges: _,
        keeps_image_volumes: _,
        has_image_groups: _,
        has_terminal: _,
        has_open_input: _,
        may_need: _,
        has_init: _,
        tmpfs: _,
        shm_mb: _,
        hostname: _,
        extra_hosts: _,
        dns: _,
    } = container;
    aliases.iter().map(|alias| Reference::Alias(alias))
}
