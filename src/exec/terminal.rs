//! Pseudo-terminals for programs. A shell over pty(7).

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::pty::{OpenptyResult, Winsize, openpty};
use nix::sys::termios::{InputFlags, SetArg, tcgetattr, tcsetattr};

use narun_core::terminal::Size;

/// Creates a terminal. Returns the program's end and the non-blocking master side.
pub(crate) fn open(size: Size) -> nix::Result<(OwnedFd, File)> {
    let window = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    let OpenptyResult { master, slave } = openpty(Some(&window), None)?;
    for end in [&master, &slave] {
        fcntl(end, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    }
    fcntl(&master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    // Erasing a character erases all of its bytes.
    let mut settings = tcgetattr(&slave)?;
    settings.input_flags |= InputFlags::IUTF8;
    tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
    Ok((slave, File::from(master)))
}

/// Resizes the terminal. Its programs receive SIGWINCH.
pub fn resize(terminal: impl AsFd, size: Size) -> nix::Result<()> {
    let window = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call only reads a local that outlives it.
    let result = unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCSWINSZ, &raw const window) };
    Errno::result(result).map(drop)
}

/// The current size.
pub(crate) fn size(terminal: impl AsFd) -> nix::Result<Size> {
    let mut window = Winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the call writes to a local that outlives it.
    Errno::result(unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &raw mut window) })?;
    Ok(Size { columns: window.ws_col, rows: window.ws_row })
}

/// Makes the terminal on standard input the controlling terminal of this process's session, so that Ctrl-C reaches its
/// programs.
pub(crate) fn take_control() -> nix::Result<()> {
    // SAFETY: changes only kernel state of this process, and accesses no memory.
    Errno::result(unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_they_are_written() {
        for text in ["80x24", " 80 X 24 ", "80x24"] {
            assert_eq!(text.parse::<Size>().unwrap(), Size::default());
        }
        assert_eq!(Size::default().to_string(), "80x24");
        for wrong in ["", "80", "0x24", "80x0", "80x-1", "80x24x3", "99999x1", "axb"] {
            assert!(wrong.parse::<Size>().unwrap_err().contains("invalid terminal size"), "{wrong}");
        }
    }

    #[test]
    fn a_terminal_has_the_size_that_it_was_given_last() {
        let (inner, outer) = open(Size::default()).unwrap();
        assert_eq!(size(&inner), Ok(Size::default()));
        resize(&outer, Size { columns: 132, rows: 43 }).unwrap();
        assert_eq!(size(&inner), Ok(Size { columns: 132, rows: 43 }));
    }
}
