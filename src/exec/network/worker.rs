//! The network worker's event loop: gives networks to handles, and takes them back. Shell.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Instant;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::prctl;

use narun_core::teams::Teams;
use narun_sys::cause::why;

use super::forwarding::RECHECK_EVERY;
use super::gateway::{Attached, Gateway};
use super::handle::{Order, Request, Response};
use super::teams::Filter;
use super::{NetworkError, clean_up, failed, record};
use crate::keeper::socket::Socket;

/// The maximum number of events per `epoll_wait`.
const EVENTS_MAX: usize = 256;

/// The epoll data of the control socket and of the gateway. Handles have the following numbers.
const CONTROL: u64 = 0;
const GATEWAY: u64 = 1;

/// Runs the worker in a fork of the keeper, until the keeper shuts `control` down or dies.
pub(super) fn run(control: Socket, dir: &Path) -> ! {
    let number = control.as_raw_fd().unsigned_abs();
    // SAFETY: the owners of these file descriptors are in the keeper's frames, to which this function never returns.
    unsafe {
        libc::syscall(libc::SYS_close_range, 3_u32, number - 1, 0_u32);
        libc::syscall(libc::SYS_close_range, number + 1, u32::MAX, 0_u32);
    }
    // The name is only for `ps`.
    let _ = prctl::set_name(c"narun-network");
    let outcome = catch_unwind(AssertUnwindSafe(|| serve(control, dir)));
    if let Ok(Err(error)) = &outcome {
        tracing::error!(error = why(error), "the network worker failed");
    }
    // SAFETY: unlike `exit`, this runs no exit handlers, which belong to the keeper.
    unsafe { libc::_exit(i32::from(!matches!(outcome, Ok(Ok(()))))) }
}

fn serve(control: Socket, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    // Programs write to the files in it, and could make them set-user-ID programs.
    fs::set_permissions(dir, Permissions::from_mode(0o700))?;
    // The worker of a keeper that died may still be cleaning up.
    let lock = File::open(dir)?;
    lock.lock()?;
    record(dir)?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    epoll.add(&control, EpollEvent::new(EpollFlags::EPOLLIN, CONTROL))?;
    let (handles, waiting) = (BTreeMap::new(), VecDeque::new());
    let mut worker = Worker {
        control,
        dir,
        epoll,
        gateway: None,
        filter: Filter::default(),
        handles,
        waiting,
        last_number: GATEWAY,
    };
    let outcome = worker.serve();
    drop(worker);
    clean_up(dir);
    outcome
}

struct Worker<'a> {
    control: Socket,
    dir: &'a Path,
    epoll: Epoll,
    /// `None` until it could be set up. Each new handle causes another attempt.
    gateway: Option<Gateway>,
    filter: Filter,
    /// The handles by their epoll numbers, each with its network once it has one.
    handles: BTreeMap<u64, (Socket, Option<Attached>)>,
    /// The handles that wait for a namespace, oldest first.
    waiting: VecDeque<(u64, Box<Order>)>,
    last_number: u64,
}

impl Worker<'_> {
    fn serve(&mut self) -> io::Result<()> {
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let timeout = EpollTimeout::try_from(RECHECK_EVERY).unwrap_or(EpollTimeout::NONE);
        loop {
            let ready = match self.epoll.wait(&mut events, timeout) {
                Err(Errno::EINTR) => 0,
                ready => ready?,
            };
            for event in &events[..ready] {
                match event.data() {
                    CONTROL if !self.accept() => return Ok(()),
                    CONTROL => {}
                    GATEWAY => self.gateway.iter_mut().for_each(Gateway::serve),
                    number => self.read_handle(number),
                }
            }
            // This follows the releases, whose ports the new runs may need.
            self.respond();
            // A failure has been logged, and the next turn tries again.
            let _ = self.apply_filter();
            if let Some(gateway) = &mut self.gateway {
                gateway.recheck(Instant::now(), self.handles.values().filter_map(|(_, attached)| attached.as_ref()));
            }
        }
    }

    /// Receives new handles, and responds to checks. Returns false if the keeper is gone.
    fn accept(&mut self) -> bool {
        loop {
            match self.control.receive_with::<()>() {
                // If the response cannot be sent, the keeper has an earlier one to read.
                Ok(Some(((), given))) if given.is_empty() => drop(self.control.send(&())),
                Ok(Some(((), given))) => given.into_iter().for_each(|socket| self.add(socket)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Ok(None) => return false,
                // A handle that was dropped for lack of file descriptors fails only its own run.
                Err(error) => return error.kind() != io::ErrorKind::ConnectionReset,
            }
        }
    }

    fn add(&mut self, socket: OwnedFd) {
        self.last_number += 1;
        // Otherwise the socket is closed, which fails the start.
        if self.epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, self.last_number)).is_ok() {
            self.handles.insert(self.last_number, (socket.into(), None));
        }
    }

    fn read_handle(&mut self, number: u64) {
        while let Some((socket, attached)) = self.handles.get_mut(&number) {
            match (socket.receive(), attached.as_mut().zip(self.gateway.as_mut())) {
                (Ok(Some(Request::Open(order))), _) => self.waiting.push_back((number, order)),
                (Ok(Some(Request::Names(names))), Some((attached, gateway))) => {
                    if let Err(error) = gateway.set_names(attached, names) {
                        tracing::warn!(%error, "cannot update the names in a network");
                    }
                }
                (Ok(Some(Request::Names(names))), None) => {
                    if let Some((_, order)) = self.waiting.iter_mut().find(|(waiting, _)| *waiting == number) {
                        order.network.names = names;
                    }
                }
                (Ok(Some(Request::Filter(cgroup, teams))), _) => self.filter_run(number, cgroup, teams),
                (Ok(Some(Request::Stopping)), Some((attached, gateway))) => gateway.stopping(attached),
                (Ok(Some(Request::Stopping)), None) => {}
                // If the run is gone, its handle is about to be released.
                (Ok(Some(Request::Confirm)), _) => drop(socket.send(&Response::Done)),
                (Err(error), _) if error.kind() == io::ErrorKind::WouldBlock => return,
                (Ok(None) | Err(_), _) => self.release(number),
            }
        }
    }

    fn filter_run(&mut self, number: u64, cgroup: u64, teams: Teams) {
        self.filter.add(number, cgroup, teams);
        let response = match self.apply_filter() {
            Ok(()) => Response::Done,
            Err(errno) if self.filter.has_table() => Response::Failed(errno.to_string()),
            Err(errno) => Response::Unsupported(format!(
                "this needs Linux 5.13 or later with the modules nf_tables, nft_socket and nft_reject_ipv4 ({})",
                errno.desc()
            )),
        };
        if !matches!(response, Response::Done) {
            self.filter.remove(number);
        }
        // If the run is gone, its handle is about to be released.
        self.handles.get(&number).into_iter().for_each(|(socket, _)| drop(socket.send(&response)));
    }

    fn apply_filter(&mut self) -> nix::Result<()> {
        let attached = self.handles.values().filter_map(|(_, attached)| attached.as_ref());
        let applied = self.filter.apply(attached.map(|it| (it.address, &it.teams)));
        applied.inspect_err(|errno| tracing::warn!(%errno, "cannot filter the connections of runs"))
    }

    fn release(&mut self, number: u64) {
        self.waiting.retain(|(waiting, _)| *waiting != number);
        self.filter.remove(number);
        let Some((socket, attached)) = self.handles.remove(&number) else { return };
        // Closing is not enough while a child of the keeper shares the socket.
        let _ = self.epoll.delete(&socket);
        if let Some((attached, gateway)) = attached.zip(self.gateway.as_mut()) {
            gateway.detach(attached);
        }
    }

    /// Responds to waiting handles for as long as there are namespaces.
    fn respond(&mut self) {
        while let Some((number, order)) = self.waiting.pop_front() {
            let Some(outcome) = self.attach(&order).transpose() else {
                return self.waiting.push_front((number, order));
            };
            let Some((_, attached)) = self.handles.get_mut(&number) else { continue };
            let outcome = outcome.map(|(network, namespace)| (attached.insert(network).address, namespace));
            // Another team may have been allowed the address while it was that of an earlier run.
            let outcome = outcome.and_then(|it| self.apply_filter().map(|()| it).map_err(failed("filter its traffic")));
            let (socket, _) = &self.handles[&number];
            // If the run is gone, its handle is about to be released.
            let _ = match outcome {
                Ok((address, namespace)) => socket.send_with(&Response::Ready { address }, &[namespace]),
                Err(error) => socket.send(&Response::Failed(error.to_string())),
            };
        }
    }

    /// Returns a run's network with its namespace, or `None` if no namespace is ready yet.
    fn attach(&mut self, order: &Order) -> Result<Option<(Attached, OwnedFd)>, NetworkError> {
        let gateway = match self.gateway.take() {
            Some(gateway) => gateway,
            None => {
                let gateway = Gateway::new(self.dir)?;
                let event = EpollEvent::new(EpollFlags::EPOLLIN, GATEWAY);
                self.epoll.add(&gateway, event).map_err(failed("poll a file descriptor"))?;
                gateway
            }
        };
        self.gateway.insert(gateway).attach(order, self.dir, self.waiting.len())
    }
}
