//! The signals that this process ignores, which exec would preserve (execve(2)). Shell.
//!
//! Rust's runtime ignores SIGPIPE, the keeper ignores SIGHUP, and the parent process may have ignored others. Handlers
//! need no treatment, because exec resets them.

use nix::errno::Errno;

/// The size of the kernel's signal mask in bytes.
const MASK_LEN: usize = 8;

/// The kernel's `sigaction` layout: handler, flags, restorer and mask. All zeros means SIG_DFL.
type Action = [u64; 4];

/// A set of signals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ignored(u64);

impl Ignored {
    /// Returns the currently ignored signals.
    pub(crate) fn read() -> Self {
        let is_ignored = |number: &i32| match action(*number, None) {
            Ok([handler, ..]) => handler == libc::SIG_IGN as u64,
            // Resetting the signal to its default is harmless.
            Err(_) => true,
        };
        Self(all().filter(is_ignored).fold(0, |set, number| set | 1 << (number - 1)))
    }

    /// Resets these signals to their default disposition.
    pub(crate) fn reset(self) {
        for number in all().filter(|number| self.0 & 1 << (number - 1) != 0) {
            // Cannot fail for a signal that can be ignored.
            let _ = action(number, Some(&[0; 4]));
        }
    }
}

fn all() -> impl Iterator<Item = i32> {
    1..=libc::SIGRTMAX()
}

/// Sets a signal's disposition if `new` is given, and returns the previous one. This uses the raw system call because
/// the C library refuses its two reserved signals, which can be ignored like any other.
fn action(number: i32, new: Option<&Action>) -> nix::Result<Action> {
    let mut old = [0; 4];
    let new = new.map_or(std::ptr::null(), |new| new.as_ptr());
    // SAFETY: both actions have the kernel's layout, and no handler is installed.
    let result = unsafe { libc::syscall(libc::SYS_rt_sigaction, number, new, old.as_mut_ptr(), MASK_LEN) };
    Errno::result(result).map(|_| old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signals_of_this_process_are_those_of_its_status() {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("SigIgn:\t")).unwrap();
        let Ignored(set) = Ignored::read();
        assert_eq!(set, u64::from_str_radix(line, 16).unwrap());
        assert_ne!(set & 1 << (libc::SIGPIPE - 1), 0, "Rust's runtime ignores this one");
    }
}
