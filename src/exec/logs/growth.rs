//! Notifies followers as soon as a log grows. Shell over inotify(7).
//!
//! All followers on a node share one inotify instance, because a user may have only 128. One task owns it, and watches
//! a directory while it has followers. If a directory cannot be watched, its followers poll.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot, watch};

/// The capacity of the queue of watch requests. The task serves each within microseconds.
const ASKS_MAX: usize = 64;

/// Notified on every change in a directory.
pub type Changes = watch::Receiver<()>;

/// A handle to the task, which stops when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Growth(mpsc::Sender<Ask>);

#[derive(Debug)]
struct Ask {
    folder: PathBuf,
    answer: oneshot::Sender<Option<Changes>>,
}

impl Growth {
    /// Starts the task.
    pub fn start() -> Self {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        tokio::spawn(async move {
            if let Err(error) = serve(asked).await {
                tracing::warn!(%error, "cannot watch logs; polling for new output ten times a second");
            }
        });
        Self(asks)
    }

    /// Subscribes to changes in a directory. Returns `None` if it does not exist or cannot be watched.
    pub async fn of(&self, folder: PathBuf) -> Option<Changes> {
        let (answer, answered) = oneshot::channel();
        self.0.send(Ask { folder, answer }).await.ok()?;
        answered.await.ok()?
    }
}

async fn serve(mut asked: mpsc::Receiver<Ask>) -> io::Result<()> {
    let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
    let copy = inotify.as_fd().try_clone_to_owned()?;
    // SAFETY: the copy owns its file descriptor and always returns the same one.
    let readable = unsafe { AsyncFd::register(copy) }.map_err(|error| error.into_parts().1)?;
    let mut followed: BTreeMap<WatchDescriptor, watch::Sender<()>> = BTreeMap::new();
    loop {
        tokio::select! {
            ask = asked.recv() => {
                let Some(Ask { folder, answer }) = ask else { return Ok(()) };
                // `rm_watch` fails only if the watch was removed with its directory.
                followed.retain(|watched, followers| {
                    followers.receiver_count() > 0 || inotify.rm_watch(*watched).and(Ok(false)).unwrap_or(false)
                });
                let changes = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE | AddWatchFlags::IN_ONLYDIR;
                // Watching a directory again returns the same watch descriptor.
                let watched = inotify.add_watch(&folder, changes).ok();
                // The caller may have stopped waiting.
                let _ = answer.send(watched.map(|watched| {
                    followed.entry(watched).or_insert_with(|| watch::channel(()).0).subscribe()
                }));
            }
            ready = readable.readable() => {
                let mut ready = ready?;
                match inotify.read_events() {
                    Ok(events) => for event in events {
                        if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                            followed.values().for_each(|followers| followers.send_replace(()));
                        }
                        if let Some(followers) = followed.get(&event.wd) {
                            followers.send_replace(());
                        }
                        // The directory was removed.
                        if event.mask.contains(AddWatchFlags::IN_IGNORED) {
                            followed.remove(&event.wd);
                        }
                    },
                    Err(Errno::EAGAIN) => ready.clear_ready(),
                    Err(Errno::EINTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
}
