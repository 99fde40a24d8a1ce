//! The runtime for openraft: tokio with seeded random numbers, ordered watches and a clock that can be slowed. Shell.
//!
//! In simulated time many nodes share one thread, and one of them may be paused as if by SIGSTOP. All its tasks
//! therefore run behind one [`Gate`]. Outside tests there is no gate.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _, OptionalSend};
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use tokio::task::JoinHandle;

use super::ordered::OrderedWatch;
use super::slow_clock::{RaftInstant, SlowClock};

type Inner = DeterministicRng<TokioRuntime>;

#[derive(Debug)]
pub struct SeededRuntime(Inner);

/// Runs a future that starts or calls openraft, with random numbers derived from `seed`.
pub fn scope<F: Future>(seed: u64, future: F) -> impl Future<Output = F::Output> {
    Inner::scope(seed, future)
}

/// Decides whether a simulated process may run.
pub trait Gate: Send + Sync {
    /// Ready while the process may run. Otherwise wakes the task of `context` when it may.
    fn poll_open(&self, context: &mut Context<'_>) -> Poll<()>;
}

tokio::task_local! {
    static GATE: Arc<dyn Gate>;
}

/// Runs a future behind a gate, with all tasks that [`spawn`] or openraft start from it.
pub fn behind<F: Future>(gate: Arc<dyn Gate>, future: F) -> impl Future<Output = F::Output> {
    GATE.scope(gate.clone(), async move {
        let mut future = pin!(future);
        poll_fn(|context| {
            ready!(gate.poll_open(context));
            future.as_mut().poll(context)
        })
        .await
    })
}

/// Spawns a task behind the calling task's gate.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    match GATE.try_with(Arc::clone) {
        Ok(gate) => tokio::spawn(behind(gate, future)),
        Err(_) => tokio::spawn(future),
    }
}

impl AsyncRuntime for SeededRuntime {
    type JoinError = <Inner as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Inner as AsyncRuntime>::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <Inner as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Inner as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <Inner as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Inner as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let future = SlowClock::current().scope(future);
        match GATE.try_with(Arc::clone) {
            Ok(gate) => Inner::spawn(behind(gate, future)),
            Err(_) => Inner::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Self::sleep_until(RaftInstant::now() + duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        tokio::time::sleep_until(deadline.real())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Self::timeout_at(RaftInstant::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(deadline.real(), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Inner::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Inner::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Inner::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Inner::spawn_blocking(work)
    }
}
