//! A node process that can be paused, or crashed at a chosen point.
//!
//! Shells call [`NodeProcess::acts`] before each effect. After the crash, no effect of the event loop reaches the
//! world, so a crash can be placed between any two effects of a turn without changing the loop.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use narun_crdt::trust::Gone;
use narun_ledger::raft::runtime::{Gate, behind};
use narun_node::shells::DiskError;

/// A crash point for a node process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fuse {
    /// Right after the next batch is submitted to the disk.
    NextCommit {
        /// Whether the batch reaches the disk.
        survives: bool,
    },
    /// After the next batch is durable, but before the event loop is notified.
    NextConfirmation,
    /// After this many more effects.
    Effects(u32),
}

/// How a node process exited.
#[derive(Debug)]
pub(crate) enum End {
    /// The process was killed or reached its crash point.
    Crashed,
    /// The event loop returned.
    Returned(Result<Option<Gone>, DiskError>),
}

/// One process of a node, from start to exit.
#[derive(Default)]
pub(crate) struct NodeProcess(Mutex<State>);

#[derive(Default)]
struct State {
    over: bool,
    stalled: bool,
    forges: bool,
    fuse: Option<Fuse>,
    waker: Option<Waker>,
    /// The tasks that wait for the process to resume.
    held: Vec<Waker>,
}

impl NodeProcess {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Whether the process may still perform an effect. Each call counts towards `Fuse::Effects`.
    pub(crate) fn acts(&self) -> bool {
        let mut state = self.lock();
        if let Some(Fuse::Effects(left)) = &mut state.fuse {
            if *left == 0 {
                state.end();
            } else {
                *left -= 1;
            }
        }
        !state.over
    }

    /// Whether the process has exited.
    pub(crate) fn is_over(&self) -> bool {
        self.lock().over
    }

    /// Kills the process immediately.
    pub(crate) fn end(&self) {
        self.lock().end();
    }

    /// Pauses the process, like SIGSTOP, or resumes it.
    pub(crate) fn stall(&self, stalled: bool) {
        let mut state = self.lock();
        state.stalled = stalled;
        state.wake();
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.lock().stalled
    }

    /// Waits until the process is not paused.
    pub(crate) async fn open(&self) {
        poll_fn(|context| self.poll_open(context)).await;
    }

    /// Runs a future as part of the process, so that it pauses with the process.
    pub(crate) fn gated<F: Future>(self: &Arc<Self>, future: F) -> impl Future<Output = F::Output> + use<F> {
        behind(self.clone(), future)
    }

    /// Sets whether the node tampers with relayed records.
    pub(crate) fn set_forges(&self, forges: bool) {
        self.lock().forges = forges;
    }

    /// Whether the node tampers with relayed records.
    pub(crate) fn forges(&self) -> bool {
        self.lock().forges
    }

    /// Sets the crash point.
    pub(crate) fn light(&self, fuse: Fuse) {
        self.lock().fuse = Some(fuse);
    }

    /// Clears the crash point.
    pub(crate) fn extinguish(&self) {
        self.lock().fuse = None;
    }

    /// The current crash point.
    pub(crate) fn fuse(&self) -> Option<Fuse> {
        self.lock().fuse
    }

    /// Runs `node` until it returns or the process is killed.
    pub(crate) async fn live(self: Arc<Self>, node: impl Future<Output = Result<Option<Gone>, DiskError>>) -> End {
        let mut node = pin!(node);
        poll_fn(|context| {
            {
                let mut state = self.lock();
                if state.over {
                    return Poll::Ready(End::Crashed);
                }
                state.waker = Some(context.waker().clone());
                if state.stalled {
                    return Poll::Pending;
                }
            }
            match node.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(End::Returned(result)),
                Poll::Pending if self.is_over() => Poll::Ready(End::Crashed),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Gate for NodeProcess {
    fn poll_open(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.stalled && !state.over {
            state.held.push(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl State {
    fn end(&mut self) {
        self.over = true;
        self.wake();
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().chain(self.held.drain(..)).for_each(Waker::wake);
    }
}
