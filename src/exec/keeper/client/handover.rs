//! Takes the listening sockets of a retiring keeper, so that they stay open for the instances that replace its own.
//! Shell.
//!
//! A keeper passes a service's sockets only to the programs of that service. The node therefore has the keeper launch a
//! helper under the service's name: narun itself, which sends the sockets that it inherits to the node and exits. This
//! works with every keeper that can hold sockets, and needs no privileges.
//!
//! Forwarded ports belong to one run, and need no handover.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::io::Interest;
use tokio::time::timeout;

use narun_core::confinement::{Confinement, Reach};
use narun_core::ids::{BlobHash, InstanceId, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::plan::{CHECK_PREFIX, GivenSocket, Kept, LaunchPlan};

use super::place::{ClientError, Connected, Link, Place, send};
use crate::keeper::message::{Event, Request};
use crate::keeper::socket::{self, Socket};
use crate::systemd;

/// How long a helper may take. It needs milliseconds, and the node's start waits for it.
const HELPER_WAIT_MAX: Duration = Duration::from_secs(10);

/// The arguments with which narun runs [`send_sockets`].
const HELPER_ARGS: [&str; 2] = ["keeper", "--send-sockets"];

/// The helper's instance index, which no real instance has.
const HELPER_INDEX: u32 = u32::MAX;

/// The sockets of each service that has some, or `None` if they could not be taken.
pub(super) type Taken = BTreeMap<ServiceName, Option<(Vec<GivenSocket>, Vec<OwnedFd>)>>;

/// Takes copies of the sockets of all services in a keeper's table. Events that arrive in the meantime are discarded,
/// so the table is read again afterwards.
pub(super) async fn take_sockets(place: &Place, connected: &mut Connected) -> Result<Taken, ClientError> {
    let mut taken = Taken::new();
    let mut is_responsive = true;
    for (service, sockets) in held_sockets(&connected.kept) {
        let plan = helper(place, service.clone(), &sockets);
        let mut outcome = Err(io::ErrorKind::TimedOut.into());
        if is_responsive {
            match timeout(HELPER_WAIT_MAX, run_helper(&connected.link, &plan)).await {
                Ok(finished) => outcome = finished,
                Err(_) => is_responsive = false,
            }
            // The keeper removes the directory, unless the helper was not started.
            let _ = fs::remove_dir_all(&plan.work_dir);
        }
        if let Err(error) = &outcome {
            tracing::warn!(%service, %error, "cannot take over the sockets from the keeper of another version");
        }
        taken.insert(service, outcome.ok().map(|descriptors| (sockets, descriptors)));
    }
    if !taken.is_empty() {
        connected.kept = place.list(&connected.link).await?;
    }
    Ok(taken)
}

/// The helper's main function: sends the inherited sockets to the node, which listens in the current directory.
pub fn send_sockets() -> io::Result<()> {
    let sockets = systemd::inherited_sockets()?;
    socket::connect(Path::new("."))?.send_with(&(), &sockets)
}

/// Whether a run is a helper, which the engine must not adopt.
pub(super) fn is_helper(plan: &LaunchPlan) -> bool {
    plan.instance.index == HELPER_INDEX && plan.args == HELPER_ARGS
}

/// The sockets that a keeper holds for each service: those of the service's latest start.
fn held_sockets(kept: &[Kept]) -> BTreeMap<ServiceName, Vec<GivenSocket>> {
    let mut starts: Vec<&Kept> = kept.iter().filter(|kept| !kept.plan.sockets.is_empty()).collect();
    starts.retain(|kept| !is_helper(&kept.plan));
    starts.sort_by_key(|kept| kept.started_at);
    starts.into_iter().map(|kept| (kept.plan.instance.service.clone(), kept.plan.sockets.clone())).collect()
}

async fn run_helper(link: &Link, plan: &LaunchPlan) -> io::Result<Vec<OwnedFd>> {
    DirBuilder::new().recursive(true).mode(0o700).create(&plan.work_dir)?;
    let listener = socket::listen(&plan.work_dir)?;
    send(link, &Request::Launch { plan: Box::new(plan.clone()) }).await?;
    let mut helper = None;
    loop {
        match link.async_io(Interest::READABLE, Socket::receive).await?.ok_or(io::ErrorKind::UnexpectedEof)? {
            Event::Launched { run, pid, .. } if run == plan.run => helper = Some(pid.cast_signed()),
            Event::LaunchFailed { run, error } if run == plan.run => return Err(io::Error::other(error)),
            Event::Exited { run, .. } if run == plan.run => break,
            _ => {}
        }
    }
    send(link, &Request::Acknowledge { run: plan.run }).await?;
    // The helper's connection and message outlive it. An instance of the same user could have connected too.
    while let Some(peer) = socket::accept(&listener)? {
        if peer.peer().is_some_and(|pid| Some(pid) == helper)
            && let Some(((), sockets)) = peer.receive_with::<()>()?
            && sockets.len() == plan.sockets.len()
        {
            return Ok(sockets);
        }
    }
    Err(io::Error::other("the helper exited without sending the sockets"))
}

fn helper(place: &Place, service: ServiceName, sockets: &[GivenSocket]) -> LaunchPlan {
    let hash = BlobHash::of(format!("{service} {:?}", SystemTime::now()).as_bytes());
    let run = RunId(std::array::from_fn(|at| hash.0[at]));
    // The keeper removes directories with this prefix when the run ends.
    let (layout, name) = (Layout::new(&place.data_dir), format!("{CHECK_PREFIX}{run}"));
    LaunchPlan {
        launch_hash: hash,
        called: Some(place.exe.to_string_lossy().into_owned()),
        args: HELPER_ARGS.map(str::to_owned).into(),
        // A socket named `stdin` would not be passed with the others.
        sockets: sockets.iter().map(|socket| GivenSocket { name: "socket".to_owned(), ..socket.clone() }).collect(),
        confinement: Confinement { reach: Some(Reach::Host), ..Confinement::default() },
        ..LaunchPlan::new(
            InstanceId { service, index: HELPER_INDEX },
            run,
            place.exe.clone(),
            (layout.instances().join(&name), layout.scratch().join(&name)),
        )
    }
}
