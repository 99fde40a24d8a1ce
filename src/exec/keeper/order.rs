//! The inputs of a start, as the keeper sends them to a child of the [spawner](super::spawner). Shell.
//!
//! Both sides run the same binary, so the messages need no version.

use std::borrow::Cow;
use std::convert::Infallible;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use minicbor::{Decode, Encode};
use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::unistd::Pid;

use narun_core::confinement::Capabilities;
use narun_core::plan::LaunchPlan;

use super::socket::Socket;
use crate::cgroup::Group;
use crate::ignored::Ignored;
use crate::launch::{LaunchError, Start, calls_beside, capabilities_of, exit_with_report, run_order};
use crate::network::{HandleCopy, NetworkHandle};
use crate::program::Invocation;
use crate::sandbox::chroot;
use crate::sandbox::namespaces::User;
use crate::sandbox::root::Scratch;
use crate::sandbox::seccomp::Filter;
use crate::{namespace, plain_step};

/// The parts of a [`Start`] that are not file descriptors. Those follow in two messages.
#[derive(Encode, Decode)]
struct Order<'a> {
    #[n(0)]
    plan: Cow<'a, LaunchPlan>,
    #[n(1)]
    has_shortcut: bool,
    #[n(2)]
    is_parked: bool,
    #[n(3)]
    group: Option<Group>,
    #[n(4)]
    is_born_in_group: bool,
    #[n(5)]
    spaces: i32,
    #[n(6)]
    user: Option<User>,
    #[n(7)]
    parent: i32,
    #[n(8)]
    has_stdin: bool,
    #[n(9)]
    open_files: (u64, u64),
    #[n(10)]
    closed_groups: Option<Result<(), String>>,
    #[n(11)]
    capabilities: Capabilities,
    #[n(12)]
    data_dir: PathBuf,
    #[n(13)]
    has_sockets: bool,
    #[n(14)]
    scratch: Option<PathBuf>,
    #[n(15)]
    network: Option<HandleCopy>,
    #[n(16)]
    is_init: bool,
    #[n(17)]
    chroot: Option<PathBuf>,
}

/// Sends a start on the keeper's end of its report socket. With the pipe `status`, the child becomes an init.
pub(super) fn send(start: &Start<'_>, status: Option<&OwnedFd>, socket: &Socket) -> io::Result<()> {
    let Start {
        plan,
        invocation,
        is_parked,
        group,
        is_born_in_group,
        spaces,
        user,
        parent,
        stdin,
        stdout,
        stderr,
        open_files,
        closed_groups,
        capabilities,
        data_dir,
        sockets,
        scratch,
        network,
        filter_handle,
        // The child has its own.
        report: _,
        filter: _,
        ignored: _,
        // These are the same in every fork.
        may_wait: _,
        is_settled: _,
        binary: _,
    } = *start;
    let network = network.or(filter_handle);
    socket.send(&Order {
        plan: Cow::Borrowed(plan),
        has_shortcut: invocation.has_shortcut(),
        is_parked,
        group: group.map(Group::to_enter),
        is_born_in_group,
        spaces: spaces.bits(),
        user,
        parent: parent.as_raw(),
        has_stdin: stdin.is_some(),
        open_files,
        closed_groups: closed_groups.map(|closed| closed.clone().map(drop)),
        capabilities,
        data_dir: data_dir.to_owned(),
        has_sockets: !sockets.is_empty(),
        scratch: scratch.map(|scratch| scratch.path().to_owned()),
        network: network.map(NetworkHandle::copy),
        is_init: status.is_some(),
        chroot: chroot::root(),
    })?;
    let pipes = [stdout, stderr].into_iter().chain(stdin).chain(status).map(AsFd::as_fd);
    let closed_groups = closed_groups.and_then(|closed| closed.as_ref().ok().copied());
    let given: Vec<_> = pipes.chain(closed_groups).chain(network.map(AsFd::as_fd)).collect();
    socket.send_borrowed(&(), &given)?;
    if sockets.is_empty() { Ok(()) } else { socket.send_borrowed(&(), sockets) }
}

/// The main function of a child: receives its order, and runs the launch sequence or becomes an init.
pub(super) fn obey(socket: Socket, ignored: Ignored) -> ! {
    let received = receive(&socket);
    let report = OwnedFd::from(socket);
    exit_with_report(&report, || {
        let (order, given) = received.map_err(|error| LaunchError::Order(error.into()))?;
        run(order, given, &report, ignored)
    })
}

/// Returns the order, and its file descriptors in the sequence of [`send`].
fn receive(socket: &Socket) -> io::Result<(Order<'static>, Vec<OwnedFd>)> {
    let (order, _): (Order<'_>, _) = socket.wait_for(None)?;
    let ((), mut given) = socket.wait_for(None)?;
    if order.has_sockets {
        given.extend(socket.wait_for::<()>(None)?.1);
    }
    Ok((order, given))
}

fn run(order: Order<'_>, given: Vec<OwnedFd>, report: &OwnedFd, ignored: Ignored) -> Result<Infallible, LaunchError> {
    order.chroot.into_iter().for_each(chroot::inherit);
    let (plan, mut given) = (&*order.plan, given.into_iter());
    // The kernel drops file descriptors that would exceed the limit.
    let mut next = || given.next().ok_or(LaunchError::Order(Errno::EMFILE.into()));
    let (stdout, stderr) = (next()?, next()?);
    let stdin = order.has_stdin.then(&mut next).transpose()?;
    let status = order.is_init.then(&mut next).transpose()?;
    let closed_groups = match order.closed_groups {
        Some(Ok(())) => Some(Ok(next()?)),
        Some(Err(error)) => Some(Err(error)),
        None => None,
    };
    // These two belong to the keeper, and dropping them would release the network and remove the layer.
    let network =
        order.network.map(|copy| next().map(|socket| &*Box::leak(Box::new(copy.with(socket))))).transpose()?;
    let scratch = order.scratch.map(|path| &*Box::leak(Box::new(Scratch::at(path))));
    let sockets: Vec<OwnedFd> = given.collect();

    let shortcut = order.has_shortcut.then(|| plain_step::shortcut(plan)).flatten();
    let closed_groups: Option<Result<BorrowedFd<'_>, String>> =
        closed_groups.as_ref().map(|closed| closed.as_ref().map(AsFd::as_fd).map_err(String::clone));
    let start = Start {
        plan,
        invocation: &Invocation::of(plan)?.with_shortcut(shortcut),
        may_wait: true,
        is_parked: order.is_parked,
        group: order.group.as_ref(),
        is_born_in_group: order.is_born_in_group,
        spaces: CloneFlags::from_bits_retain(order.spaces),
        user: order.user,
        is_settled: false,
        parent: Pid::from_raw(order.parent),
        stdin: stdin.as_ref(),
        stdout: &stdout,
        stderr: &stderr,
        report,
        open_files: order.open_files,
        closed_groups: closed_groups.as_ref(),
        binary: None,
        filter: &Filter::of(capabilities_of(plan, order.capabilities).0, calls_beside(plan)),
        ignored,
        capabilities: order.capabilities,
        data_dir: &order.data_dir,
        sockets: &sockets.iter().map(AsFd::as_fd).collect::<Vec<_>>(),
        scratch,
        network: network.filter(|_| plan.network.is_some()),
        filter_handle: network.filter(|_| plan.network.is_none()),
    };
    match &status {
        Some(status) => namespace::init(&start, status),
        None => run_order(&start),
    }
}
