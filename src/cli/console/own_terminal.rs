//! The local terminal: raw input and window size. Shell.

use std::io::{IsTerminal, Read};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

use narun_core::terminal::Size;

/// The size of one read from standard input.
const READ_LEN: usize = 16 * 1024;

/// How many reads may be queued for the program.
const PIECES_MAX: usize = 4;

/// Whether both standard input and standard output are terminals, so that a remote program can get a terminal too.
pub(crate) fn is_there() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Whether standard input is a terminal that this command can read without being stopped.
pub(crate) fn is_ours() -> bool {
    nix::unistd::tcgetpgrp(std::io::stdin()).is_ok_and(|group| group == nix::unistd::getpgrp())
}

/// The size of the terminal, if it is known.
pub(crate) fn size() -> Option<Size> {
    // Any of the three streams may be a pipe.
    let ends = [std::io::stdout().as_raw_fd(), std::io::stdin().as_raw_fd(), std::io::stderr().as_raw_fd()];
    let window = ends.into_iter().find_map(|end| {
        // SAFETY: `winsize` is plain data for which all zeros are valid, and the ioctl only writes to it.
        unsafe {
            let mut window = std::mem::zeroed::<libc::winsize>();
            Errno::result(libc::ioctl(end, libc::TIOCGWINSZ, &raw mut window)).ok()?;
            Some(window)
        }
    })?;
    Some(Size { columns: window.ws_col, rows: window.ws_row }).filter(|size| size.columns > 0 && size.rows > 0)
}

/// Keeps the terminal in raw mode until dropped, so that every key, including Ctrl-C, is delivered immediately.
pub(crate) struct Raw(Termios);

impl Raw {
    /// Returns `None` if standard input is not a terminal.
    pub(crate) fn begin() -> Option<Self> {
        let before = tcgetattr(std::io::stdin()).ok()?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, &raw).ok()?;
        Some(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, &self.0);
    }
}

/// Streams standard input. The channel closes at end of file.
pub(crate) fn input() -> mpsc::Receiver<Vec<u8>> {
    let (typed, keys) = mpsc::channel(PIECES_MAX);
    // A blocking read cannot be cancelled, so the thread lives until the process exits.
    std::thread::spawn(move || {
        let mut buffer = vec![0; READ_LEN];
        loop {
            match std::io::stdin().lock().read(&mut buffer) {
                Ok(0) => return,
                Ok(len) if typed.blocking_send(buffer[..len].to_vec()).is_err() => return,
                Err(error) if error.kind() != std::io::ErrorKind::Interrupted => return,
                _ => {}
            }
        }
    });
    keys
}

/// The detach key, Ctrl-]. It must be pressed three times within a second.
const LEAVE_KEY: u8 = 0x1d;
const LEAVE_PRESSES: usize = 3;
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

/// Detects the detach sequence. No input is held back, so programs that use the key receive it immediately.
#[derive(Debug, Default)]
pub(crate) struct Leaving(Vec<Instant>);

impl Leaving {
    /// Returns true if `keys` completes the detach sequence.
    pub(crate) fn is_asked(&mut self, keys: &[u8], now: Instant) -> bool {
        for key in keys {
            if *key != LEAVE_KEY {
                self.0.clear();
                continue;
            }
            self.0.retain(|at| now.duration_since(*at) < LEAVE_WITHIN);
            self.0.push(now);
            if self.0.len() >= LEAVE_PRESSES {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_quick_presses_leave() {
        let (mut leaving, now) = (Leaving::default(), Instant::now());
        let later = |millis| now + Duration::from_millis(millis);
        assert!(!leaving.is_asked(b"\x1d", now));
        assert!(!leaving.is_asked(b"\x1d", later(100)));
        assert!(leaving.is_asked(b"\x1d", later(200)));
        let mut leaving = Leaving::default();
        assert!(!leaving.is_asked(b"\x1d\x1dx\x1d", now), "another key between");
        assert!(!leaving.is_asked(b"\x1d", later(1_100)), "too slow");
        assert!(Leaving::default().is_asked(b"\x1d\x1d\x1d", now));
    }
}
