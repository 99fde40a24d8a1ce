//! The threads that serve connections, and the loop that accepts connections for them. Shell.
//!
//! Each thread has its own runtime, and a connection stays on one thread together with the connections that it opens.
//! A request therefore never wakes another thread. The main thread accepts connections and talks to the node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// One thread serves tens of thousands of requests a second, and each thread has its own pool of connections.
const THREADS_MAX: usize = 8;

/// The pause after a failed `accept`. Without a free file descriptor, an immediate retry would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Workers {
    workers: Vec<Worker>,
    /// Cancelled by SIGTERM.
    pub(crate) shutdown: CancellationToken,
    _threads: DropGuard,
}

struct Worker {
    runtime: Handle,
    connections: TaskTracker,
}

/// A new connection.
pub(crate) struct Accepted {
    /// Has `TCP_NODELAY` set.
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    /// The index of the thread, below [`Workers::count`].
    pub(crate) worker: usize,
}

impl Workers {
    /// Starts a thread for each CPU. The threads exit when the value is dropped.
    pub(crate) fn start() -> io::Result<Self> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let dropped = CancellationToken::new();
        let guard = dropped.clone().drop_guard();
        let start = |_| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let worker = Worker { runtime: runtime.handle().clone(), connections: TaskTracker::new() };
            worker.connections.close();
            let dropped = dropped.clone().cancelled_owned();
            std::thread::Builder::new().name("proxy-worker".into()).spawn(move || runtime.block_on(dropped))?;
            Ok(worker)
        };
        let workers = (0..count).map(start).collect::<io::Result<_>>()?;
        Ok(Self { workers, shutdown: CancellationToken::new(), _threads: guard })
    }

    pub(crate) fn count(&self) -> usize {
        self.workers.len()
    }

    /// Serves each connection on the thread that has the fewest, until the shutdown.
    pub(crate) async fn accept<S, F>(&self, listener: TcpListener, serve: S)
    where
        S: FnOnce(Accepted) -> F + Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        while let Some(accepted) = self.shutdown.run_until_cancelled(listener.accept()).await {
            let Ok((stream, peer)) = accepted.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let worker = (0..self.count()).min_by_key(|&index| self.workers[index].connections.len()).unwrap_or(0);
            let serve = serve.clone();
            let task = async move {
                let _ = stream.set_nodelay(true);
                if let Ok(stream) = TcpStream::from_std(stream) {
                    serve(Accepted { stream, peer, worker }).await;
                }
            };
            self.workers[worker].connections.spawn_on(task, &self.workers[worker].runtime);
        }
    }

    /// Waits until all accepted connections have ended.
    pub(crate) async fn finished(&self) {
        for worker in &self.workers {
            worker.connections.wait().await;
        }
    }
}
