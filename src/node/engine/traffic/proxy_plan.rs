//! The sockets and the launch plan of this node's proxy. Pure.
//!
//! The proxy is the instance `narun.proxy-0`. It runs without capabilities, and under Landlock.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use narun_core::confinement::{Confinement, Group, Landlock, Protocol, Reach};
use narun_core::ids::{BlobHash, NodeKey, RunId};
use narun_core::layout::Layout;
use narun_core::plan::{GivenSocket, Identity, LaunchPlan, Stop};
use narun_core::proxy::{ProxyFacts, proxy_instance};
use narun_core::traffic::{CONTROL_SOCKET, PROXY_COMMAND, socket};
use narun_spec::workflow::STEP_PROGRAM;

use crate::EngineConfig;

/// The user and group of the proxy on a node that runs as root: the kernel's overflow ID, which owns no files. It is
/// not looked up, so the proxy's sockets are open before a program that is launched in the same turn starts.
const NOBODY: u32 = 65_534;

/// The grace period of a replaced proxy, which lives as long as its connections: a year. A shutdown has its own limit.
const GRACE_MS: u64 = 365 * 24 * 3_600_000;

/// The listening sockets of a proxy.
pub(super) fn sockets(config: &EngineConfig, facts: ProxyFacts) -> Vec<GivenSocket> {
    let settings = &config.proxy;
    let all = [
        (socket::HTTP, facts.http),
        (socket::HTTPS, facts.https),
        (socket::TUNNEL, Some(SocketAddr::new(settings.tunnel_ip, facts.tunnel_port))),
        // The keeper binds this socket to the loopback device.
        (socket::CONNECT, Some((Ipv4Addr::UNSPECIFIED, settings.connect_port).into())),
        // Only root can give instances their own networks.
        (socket::NAMES, config.capacity.is_root.then(|| (Ipv4Addr::LOCALHOST, settings.names_port).into())),
    ];
    let given = |(name, address): (&str, Option<SocketAddr>)| {
        Some(GivenSocket { name: name.to_owned(), address: address?, protocol: Protocol::Tcp })
    };
    all.into_iter().filter_map(given).collect()
}

/// The sets of sockets to start a proxy with, best first. Another web server may hold an ingress port, which must not
/// cut off the node's instances.
pub(super) fn fallbacks(wanted: &[GivenSocket]) -> impl Iterator<Item = Vec<GivenSocket>> {
    let omissions: [&[&str]; 4] = [&[], &[socket::HTTP], &[socket::HTTPS], &[socket::HTTP, socket::HTTPS]];
    let without = |names: &[&str]| wanted.iter().filter(|one| !names.contains(&one.name.as_str())).cloned().collect();
    omissions.into_iter().map(without)
}

/// Identifies what a proxy was started with. A proxy with another hash is replaced.
pub(super) fn launch_hash(config: &EngineConfig, version: &str, sockets: &[GivenSocket]) -> BlobHash {
    let key = NodeKey(config.proxy.facts.key);
    BlobHash::of(&minicbor::to_vec((key, version, sockets)).expect("encoding into memory cannot fail"))
}

/// The path of the control socket of the proxy that `plan` starts.
pub(super) fn control_socket(plan: &LaunchPlan) -> PathBuf {
    plan.work_dir.join(plan.args.last().map_or(CONTROL_SOCKET, String::as_str))
}

pub(super) fn plan(config: &EngineConfig, run: RunId, launch_hash: BlobHash, sockets: Vec<GivenSocket>) -> LaunchPlan {
    let (layout, instance) = (Layout::new(&config.data_dir), proxy_instance());
    let nobody = || Identity { name: "nobody".to_owned(), uid: NOBODY, gid: NOBODY, groups: vec![NOBODY] };
    let identity = config.capacity.is_root.then(nobody);
    let key = NodeKey(config.proxy.facts.key);
    let groups = vec![Group::Shared, Group::Stdio, Group::Vminfo, Group::Dns, Group::Certs];
    let confinement = Confinement {
        user: identity.as_ref().map(|identity| identity.name.clone()),
        landlock: Some(Landlock { groups, scope_signals: true, scope_abstract_sockets: true, ..Landlock::default() }),
        // A kernel without Landlock must not keep a node from serving.
        best_effort: true,
        reach: Some(Reach::Own),
        ..Confinement::default()
    };
    LaunchPlan {
        launch_hash,
        called: Some(STEP_PROGRAM.to_owned()),
        args: vec![PROXY_COMMAND.to_owned(), key.to_string(), format!("{CONTROL_SOCKET}-{run}")],
        confinement,
        identity,
        sockets,
        stop: Stop { grace_ms: GRACE_MS, ..Stop::default() },
        ..LaunchPlan::new(
            instance.clone(),
            run,
            STEP_PROGRAM.into(),
            (layout.work_dir(&instance, 0), layout.log_dir(&instance)),
        )
    }
}
