//! What a token needs in order to deploy a specification. Pure.
//!
//! The field table classes each field. This module holds the tests of the privileged ones.

use std::collections::BTreeSet;
use std::net::IpAddr;

use narun_core::confinement::{Confinement, Network, Reach};
use narun_core::root::default_capabilities;
use narun_core::teams::is_of_connect;
use narun_core::user::id_in_image;

use crate::ServiceSpec;
use crate::fields::{Class, FIELDS};
use crate::traffic::Target;

/// The lowest port that a program can listen on without a capability.
const UNPRIVILEGED_PORTS_FROM: u16 = 1_024;

/// What a program gets beyond the input that it is given.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Privileges {
    /// The user that the program runs as. `None` means narun's own user.
    pub user: Option<String>,
    /// The users to whom the program's mounted files belong, if the specification names any.
    pub owners: BTreeSet<String>,
    /// The settings that only `admin` may deploy, as messages name them.
    pub settings: Vec<&'static str>,
}

impl ServiceSpec {
    pub fn privileges(&self) -> Privileges {
        let settings = FIELDS.iter().filter_map(|field| match field.class {
            Class::Privileged(setting, is_set) => is_set(self).then_some(setting),
            Class::Ordinary | Class::NamesUsers | Class::Unclassed => None,
        });
        // An image has its own accounts, in which any name can mean root.
        let is_of_host = |user: &String| self.container.image.is_none() || id_in_image(user).is_some();
        let owner = |owner: String| if is_of_host(&owner) { owner } else { "root".to_owned() };
        Privileges {
            user: self.confinement.user.clone().filter(is_of_host),
            owners: self.mounts.iter().filter_map(|mount| mount.owner.clone()).map(owner).collect(),
            settings: settings.collect(),
        }
    }
}

/// The settings that only `admin` may deploy.
pub fn privileged_settings() -> impl Iterator<Item = &'static str> {
    FIELDS.iter().filter_map(|field| if let Class::Privileged(setting, _) = field.class { Some(setting) } else { None })
}

/// What a user has written in a Compose file to get a privileged setting, if that has another name there.
pub fn compose_key(setting: &str) -> Option<&'static str> {
    const KEYS: [(&str, &str); 6] = [
        ("`group`", "the part of `user` after the colon"),
        ("`capabilities`", "`cap_add`"),
        ("`extraGroups`", "`group_add`"),
        ("`seccomp: false`", "`security_opt`"),
        ("`hostMounts`", "an absolute path in `volumes`"),
        ("`externalVolumes`", "a volume with `external`"),
    ];
    KEYS.into_iter().find(|(own, _)| *own == setting).map(|(_, key)| key)
}

/// Only the host knows which groups a user has, so every `group` counts, except the one that the numeric user of an
/// image has anyway.
pub(crate) fn has_group(spec: &ServiceSpec) -> bool {
    let Confinement { user, group, .. } = &spec.confinement;
    let is_default = spec.container.image.is_some() && user == group && user.as_deref().and_then(id_in_image).is_some();
    group.is_some() && !is_default
}

/// The node sends the request, so such a check could reach other hosts, or the `connect` of other
/// services, with the node's access.
pub(crate) fn probes_beyond_loopback(spec: &ServiceSpec) -> bool {
    spec.http_request().and_then(|request| request.address).is_some_and(|address| match address {
        IpAddr::V4(address) => !address.is_loopback() || is_of_connect(address),
        IpAddr::V6(address) => !address.is_loopback(),
    })
}

/// A list that only drops some of an image's default capabilities does not count.
pub(crate) fn has_capabilities(spec: &ServiceSpec) -> bool {
    let usual = spec.container.image.as_ref().map(|_| default_capabilities());
    spec.confinement.capabilities.is_some_and(|kept| usual.is_none_or(|usual| kept.0 & !usual.0 != 0))
}

pub(crate) fn has_extra_groups(spec: &ServiceSpec) -> bool {
    !spec.container.extra_groups.is_empty()
}

/// The limit on open files needs no role up to `openFilesMax`.
pub(crate) fn has_other_limits(spec: &ServiceSpec) -> bool {
    let hard_max = u64::from(spec.confinement.limits.open_files);
    spec.container.kernel.limits.iter().any(|(name, limit)| name != "nofile" || limit.hard > hard_max)
}

pub(crate) fn has_kernel_parameters(spec: &ServiceSpec) -> bool {
    !spec.container.kernel.parameters.is_empty()
}

pub(crate) fn is_unfiltered(spec: &ServiceSpec) -> bool {
    spec.container.is_unfiltered
}

pub(crate) fn has_devices(spec: &ServiceSpec) -> bool {
    !spec.container.devices.is_empty()
}

pub(crate) fn has_external_volumes(spec: &ServiceSpec) -> bool {
    !spec.container.external_volumes.is_empty()
}

pub(crate) fn has_cgroup_parent(spec: &ServiceSpec) -> bool {
    spec.confinement.limits.cgroup_parent.is_some()
}

pub(crate) fn joins_network(spec: &ServiceSpec) -> bool {
    matches!(spec.confinement.network, Network::Join(_))
}

pub(crate) fn reaches_host(spec: &ServiceSpec) -> bool {
    spec.confinement.reach == Some(Reach::Host)
}

pub(crate) fn has_low_socket(spec: &ServiceSpec) -> bool {
    spec.sockets.iter().any(|socket| (1..UNPRIVILEGED_PORTS_FROM).contains(&socket.address.port()))
}

/// narun publishes the ports of an own network itself, so the program needs no capability for a low port.
pub(crate) fn publishes_low_port(spec: &ServiceSpec) -> bool {
    let mut fixed = spec.ports.iter().filter_map(|port| port.port);
    spec.wants_own_network() && fixed.any(|port| port < UNPRIVILEGED_PORTS_FROM)
}

pub(crate) fn mounts_host(spec: &ServiceSpec) -> bool {
    !spec.container.host_mounts.is_empty()
}

/// A wildcard takes the requests for hosts that no service has claimed yet, and an upstream can be any server that an
/// ingress node reaches.
pub(crate) fn routes_beyond_service(spec: &ServiceSpec) -> bool {
    spec.traffic.routes.iter().any(|route| route.is_wildcard() || matches!(route.target, Target::Upstream { .. }))
}

/// For a field that this version rejects in every specification.
pub(crate) fn never(_: &ServiceSpec) -> bool {
    false
}
