//! The socket that ties a network to its run, and the messages on it. Shell.
//!
//! The keeper sends [`Request`]s, and the run's child receives the first [`Response`] on its copy of the same end. Both
//! sides run the same binary, so the messages need no version.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use minicbor::{Decode, Encode};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, setns};

use narun_core::ids::{InstanceId, RunId};
use narun_core::network::{Names, OwnNetwork};
use narun_core::plan::LaunchPlan;
use narun_core::ports::GivenPort;
use narun_core::shell_error::ShellError;
use narun_core::teams::Teams;
use narun_core::temporary;

use super::failed;
use crate::keeper::socket::Socket;
use crate::sandbox::network::forward_to_host;

/// How long a child waits for its network, in milliseconds. The worker creates hundreds of networks per second.
const RESPONSE_WAIT_MS: u16 = 60_000;

/// How long the keeper waits for a published port to move, in milliseconds. That is one nftables transaction.
const MOVE_WAIT_MS: u16 = 1_000;

#[derive(Debug, Encode, Decode)]
pub(super) enum Request {
    /// The first message.
    #[n(0)]
    Open(#[n(0)] Box<Order>),
    #[n(1)]
    Names(#[n(0)] Names),
    /// The run was asked to stop, so its successor may take over its published ports.
    #[n(2)]
    Stopping,
    /// Requests [`Response::Done`] once the earlier requests have been carried out.
    #[n(3)]
    Confirm,
    /// The first message for a run on the host's network, from its child: its cgroup ID, and its teams.
    #[n(4)]
    Filter(#[n(0)] u64, #[n(1)] Teams),
}

/// The parts of a plan that describe its network.
#[derive(Debug, Encode, Decode)]
pub(super) struct Order {
    #[n(0)]
    pub(super) instance: InstanceId,
    #[n(1)]
    pub(super) run: RunId,
    #[n(2)]
    pub(super) network: OwnNetwork,
    #[n(3)]
    pub(super) ports: Vec<GivenPort>,
    #[n(4)]
    pub(super) teams: BTreeSet<u64>,
}

#[derive(Debug, Encode, Decode)]
pub(super) enum Response {
    /// Carries the namespace's file descriptor.
    #[n(0)]
    Ready {
        #[n(0)]
        address: Ipv4Addr,
    },
    #[n(1)]
    Failed(#[n(0)] String),
    #[n(2)]
    Done,
    /// The host cannot filter any run, for this reason.
    #[n(3)]
    Unsupported(#[n(0)] String),
}

/// The paths of a run's files on the host.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Files {
    #[n(0)]
    pub(super) hosts: PathBuf,
    #[n(1)]
    pub(super) resolver: PathBuf,
}

impl Files {
    pub(super) fn of(dir: &Path, run: RunId) -> Self {
        Self { hosts: dir.join(format!("{run}.hosts")), resolver: dir.join(format!("{run}.resolv.conf")) }
    }
}

/// A run's claim on its network. Dropping the handle releases the network.
#[derive(Debug)]
pub(crate) struct NetworkHandle {
    socket: Socket,
    files: Files,
    forwarded: BTreeSet<SocketAddr>,
}

/// A [`NetworkHandle`] without its socket, on its way to the run's child.
#[derive(Encode, Decode)]
pub(crate) struct HandleCopy(#[n(0)] Files, #[n(1)] BTreeSet<SocketAddr>);

impl HandleCopy {
    pub(crate) fn with(self, socket: OwnedFd) -> NetworkHandle {
        NetworkHandle { socket: socket.into(), files: self.0, forwarded: self.1 }
    }
}

impl AsFd for NetworkHandle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl NetworkHandle {
    pub(crate) fn copy(&self) -> HandleCopy {
        HandleCopy(self.files.clone(), self.forwarded.clone())
    }

    pub(super) fn request(
        control: &Socket,
        dir: &Path,
        plan: &LaunchPlan,
        network: Option<&OwnNetwork>,
    ) -> io::Result<Self> {
        let (socket, far) = Socket::pair()?;
        if let Some(network) = network.cloned() {
            let (instance, ports, teams) = (plan.instance.clone(), plan.ports.clone(), plan.teams.ids.clone());
            socket.send(&Request::Open(Box::new(Order { instance, run: plan.run, network, ports, teams })))?;
        }
        control.send_with(&(), &[far.into()])?;
        let forwarded = network.map(|network| network.forwarded.clone()).unwrap_or_default();
        Ok(Self { socket, files: Files::of(dir, plan.run), forwarded })
    }

    /// Waits until the connections of a cgroup are filtered. Returns the cause if this host cannot do that.
    pub(crate) fn filter(&self, cgroup: u64, teams: &Teams) -> Result<Option<String>, ShellError> {
        if self.socket.send(&Request::Filter(cgroup, teams.clone())).is_ok() {
            // After a timeout or an error, there is nothing to receive.
            let _ = poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], RESPONSE_WAIT_MS);
        }
        match self.socket.receive() {
            Ok(Some(Response::Done)) => Ok(None),
            Ok(Some(Response::Unsupported(cause))) => Ok(Some(cause)),
            _ => Err(temporary!("cannot filter the instance's connections; see `keeper.log`")),
        }
    }

    /// Waits for the network and moves this process, the run's child, into it. Returns the run's address.
    pub(crate) fn enter(&self, report: &OwnedFd) -> Result<Ipv4Addr, ShellError> {
        // After a timeout or an error, there is nothing to receive.
        let _ = poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], RESPONSE_WAIT_MS);
        let (address, namespace) = match self.socket.receive_with() {
            Ok(Some((Response::Ready { address }, mut given))) if !given.is_empty() => (address, given.remove(0)),
            Ok(Some((Response::Failed(error), _))) => return Err(ShellError::Temporary(error)),
            _ => {
                return Err(temporary!(
                    "cannot create the instance's network: the network worker failed; see `keeper.log`"
                ));
            }
        };
        setns(namespace, CloneFlags::CLONE_NEWNET).map_err(|errno| failed("enter it")(errno).to_string())?;
        forward_to_host(report, &self.forwarded).map_err(ShellError::temporary)?;

        Ok(address)
    }

    /// The files to bind into the run's root after [`Self::enter`]: each one's path there, and its path on the host.
    pub(crate) fn files(&self) -> [(&'static str, PathBuf); 2] {
        [("/etc/hosts", self.files.hosts.clone()), ("/etc/resolv.conf", self.files.resolver.clone())]
    }

    /// Replaces the names that resolve in the network.
    pub(crate) fn set_names(&self, names: Names) -> io::Result<()> {
        self.socket.send(&Request::Names(names))
    }

    /// Lets the next run of the instance take over the published ports.
    pub(crate) fn stopping(&self) {
        // If this fails, the ports move when the run has finished.
        let _ = self.socket.send(&Request::Stopping);
    }

    /// Like [`Self::stopping`], but waits until the ports have moved. The run's child must have its network already.
    pub(crate) fn hand_over_ports(&self) {
        self.stopping();
        if self.socket.send(&Request::Confirm).is_ok() {
            // After a timeout or an error, the ports move slightly after the stop.
            let _ = poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], MOVE_WAIT_MS);
        }
    }
}

impl Drop for NetworkHandle {
    fn drop(&mut self) {
        self.socket.shut_down();
    }
}
