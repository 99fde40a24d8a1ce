//! The node's own log on standard error. Shell.
//!
//! Nothing may depend on this log: its reader may be gone (a closed terminal, `| head`, a dead log shipper), may have
//! stopped reading, or may write to a full disk. So a dedicated thread writes the lines from a bounded queue. Lines
//! that cannot be written are dropped and counted, and the log reports the count as soon as it can be written again.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};
use tracing_subscriber::fmt::MakeWriter;

use narun_exec::keeper::lost_lines;
use narun_sys::cause::why;

/// How many lines may be queued for a slow reader: more than a node logs in its busiest second at `debug`, and about a
/// megabyte.
const LINES_MAX: usize = 8_192;

/// How long to wait for the last lines when the process exits. A live reader takes them immediately.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// The node's own log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct OwnLog {
    queue: SyncSender<Item>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
enum Item {
    Line(Vec<u8>),
    /// Signals once all earlier lines are written or dropped.
    Flush(SyncSender<()>),
}

#[derive(Debug, Default)]
struct Shared {
    /// How many lines were dropped since the last successful write.
    lost: AtomicU64,
    /// Why the last line could not be written, or `None` if it was.
    trouble: Mutex<Option<String>>,
}

impl Shared {
    fn trouble(&self) -> MutexGuard<'_, Option<String>> {
        self.trouble.lock()
    }
}

impl OwnLog {
    /// Creates a log that writes to this process's standard error.
    pub fn on_standard_error() -> Self {
        Self::on(io::stderr())
    }

    fn on(sink: impl Write + Send + 'static) -> Self {
        let (queue, lines) = mpsc::sync_channel(LINES_MAX);
        let shared = Arc::new(Shared::default());
        let thread = std::thread::Builder::new().name("narun-log".into());
        // Without the thread the queue has no reader, and every line counts as lost.
        let _ = thread.spawn({
            let shared = shared.clone();
            move || serve(&lines, sink, &shared)
        });
        Self { queue, shared }
    }

    /// Why lines are being dropped, if they are.
    pub fn trouble(&self) -> Option<String> {
        self.shared.trouble().clone()
    }

    /// Waits until the queued lines are written, for at most `FLUSH_MAX`.
    pub fn flush(&self) {
        let (done, written) = mpsc::sync_channel(1);
        if self.queue.try_send(Item::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FLUSH_MAX);
        }
    }
}

impl<'a> MakeWriter<'a> for OwnLog {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

/// Each call writes one line, and always succeeds.
impl Write for &OwnLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.queue.try_send(Item::Line(line.to_vec())).is_err() {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
            self.shared.trouble().get_or_insert_with(|| "nothing is reading it".to_owned());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn serve(lines: &Receiver<Item>, mut sink: impl Write, shared: &Shared) {
    while let Ok(item) = lines.recv() {
        match item {
            Item::Line(line) => match write_after_gap(&mut sink, &line, shared) {
                // Lines that were lost while this one was written are still to be reported.
                Ok(()) if shared.lost.load(Ordering::Relaxed) > 0 => {}
                Ok(()) => *shared.trouble() = None,
                Err(error) => {
                    shared.lost.fetch_add(1, Ordering::Relaxed);
                    *shared.trouble() = Some(why(&error));
                }
            },
            // The caller may have timed out.
            Item::Flush(done) => drop(done.send(())),
        }
    }
}

fn write_after_gap(sink: &mut impl Write, line: &[u8], shared: &Shared) -> io::Result<()> {
    let lost = shared.lost.load(Ordering::Relaxed);
    if lost > 0 {
        write_all(sink, lost_lines(lost).as_bytes())?;
        shared.lost.fetch_sub(lost, Ordering::Relaxed);
    }
    write_all(sink, line)
}

/// Writes all bytes, waiting if the file descriptor is non-blocking, as a terminal shared with another program may be.
fn write_all(sink: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match sink.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(len) => bytes = &bytes[len..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => wait_for_space()?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn wait_for_space() -> io::Result<()> {
    let stderr = io::stderr();
    let mut fds = [PollFd::new(std::os::fd::AsFd::as_fd(&stderr), PollFlags::POLLOUT)];
    match poll(&mut fds, PollTimeout::NONE) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Condvar;

    use super::*;

    /// A stand-in for standard error.
    #[derive(Clone, Default)]
    struct Sink(Arc<(Mutex<State>, Condvar)>);

    #[derive(Default)]
    struct State {
        written: Vec<u8>,
        error: Option<io::ErrorKind>,
        is_stuck: bool,
    }

    impl Sink {
        fn set(&self, error: Option<io::ErrorKind>, is_stuck: bool) {
            let mut state = self.0.0.lock();
            (state.error, state.is_stuck) = (error, is_stuck);
            self.0.1.notify_all();
        }

        fn text(&self) -> String {
            String::from_utf8(self.0.0.lock().written.clone()).unwrap()
        }
    }

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut state = self.0.0.lock();
            self.0.1.wait_while(&mut state, |state| state.is_stuck);
            if let Some(kind) = state.error {
                return Err(kind.into());
            }
            state.written.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn say(log: &OwnLog, text: &str) {
        let mut writer = log.make_writer();
        writer.write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn lines_without_a_reader_are_dropped_and_counted() {
        let sink = Sink::default();
        let log = OwnLog::on(sink.clone());
        say(&log, "one\n");
        log.flush();
        sink.set(Some(io::ErrorKind::BrokenPipe), false);
        say(&log, "two\n");
        say(&log, "three\n");
        log.flush();
        assert_eq!(log.trouble().as_deref(), Some("broken pipe"));
        sink.set(None, false);
        say(&log, "four\n");
        log.flush();
        assert_eq!(log.trouble(), None);
        assert_eq!(sink.text(), "one\n2 lines of this log could not be written and are lost\nfour\n");
    }

    #[test]
    fn a_reader_that_has_stopped_holds_nobody_up() {
        let sink = Sink::default();
        let log = OwnLog::on(sink.clone());
        sink.set(None, true);
        // The thread holds at most one line.
        for _ in 0..LINES_MAX + 11 {
            say(&log, "x\n");
        }
        assert_eq!(log.trouble().as_deref(), Some("nothing is reading it"));
        sink.set(None, false);
        while log.trouble().is_some() {
            std::thread::yield_now();
        }
        assert!(sink.text().contains("lines of this log could not be written and are lost\n"));
    }
}
