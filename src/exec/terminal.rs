//! Pseudo-terminals for programs. [`Size`] is plain data; the rest is a shell over pty(7).

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::str::FromStr;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::pty::{OpenptyResult, Winsize, openpty};
use nix::sys::termios::{InputFlags, SetArg, tcgetattr, tcsetattr};

/// The maximum number of columns or rows. No screen has more, and programs allocate memory for each cell.
pub const SIDE_MAX: u16 = 10_000;

/// A terminal's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Size {
    #[n(0)]
    pub columns: u16,
    #[n(1)]
    pub rows: u16,
}

impl Default for Size {
    /// The classic terminal size, which programs assume by default.
    fn default() -> Self {
        Self { columns: 80, rows: 24 }
    }
}

impl std::fmt::Display for Size {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}x{}", self.columns, self.rows)
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let side = |text: &str| text.trim().parse().ok().filter(|side| (1..=SIDE_MAX).contains(side));
        let parts = text.split_once(['x', 'X']).and_then(|(columns, rows)| Some((side(columns)?, side(rows)?)));
        let (columns, rows) = parts.ok_or_else(|| {
            format!("invalid terminal size `{text}`: expected COLUMNSxROWS, such as `80x24`, each from 1 to {SIDE_MAX}")
        })?;
        Ok(Self { columns, rows })
    }
}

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
pub(crate) fn resize(terminal: impl AsFd, size: Size) -> nix::Result<()> {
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
