//! Pauses all tasks of one simulated process while time continues for the others, like SIGSTOP (signal(7)) or a
//! suspended host. For tests.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::runtime;

/// The gate of one process.
#[derive(Clone, Default)]
pub struct Gate {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_shut: bool,
    /// Tasks that were woken while the gate was shut.
    waiting: Vec<Waker>,
}

impl Gate {
    /// Pauses the tasks behind the gate.
    pub fn shut(&self) {
        self.state.lock().is_shut = true;
    }

    /// Resumes the tasks behind the gate.
    pub fn open(&self) {
        let waiting = {
            let mut state = self.state.lock();
            state.is_shut = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }
}

impl runtime::Gate for Gate {
    fn poll_open(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.is_shut {
            return Poll::Ready(());
        }
        state.waiting.push(context.waker().clone());
        Poll::Pending
    }
}

/// Runs a future, and all tasks that it starts, behind a gate.
pub fn behind<F: Future>(gate: Gate, future: F) -> impl Future<Output = F::Output> {
    runtime::behind(Arc::new(gate), future)
}
