//! Formats system errors for narun's messages. Pure.

use std::fmt;
use std::io;

use nix::errno::Errno;

/// A system error in the style of narun's messages: lower case, without the error number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cause(pub Errno);

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.desc();
        let mut chars = text.chars();
        match (chars.next(), chars.clone().next()) {
            // Lowercase a word, but not an abbreviation.
            (Some(first), Some(second)) if second.is_lowercase() => {
                write!(f, "{}{}", first.to_ascii_lowercase(), chars.as_str())
            }
            _ => f.write_str(text),
        }
    }
}

impl From<Errno> for Cause {
    fn from(errno: Errno) -> Self {
        Self(errno)
    }
}

impl Cause {
    /// The OS error underlying `error`, if there is one.
    fn behind(error: &io::Error) -> Option<Self> {
        error.raw_os_error().map(|number| Self(Errno::from_raw(number)))
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::behind(&error).unwrap_or(Self(Errno::UnknownErrno))
    }
}

/// Formats an I/O error in the style of narun's messages.
pub fn why(error: &io::Error) -> String {
    Cause::behind(error).map_or_else(|| error.to_string(), |cause| cause.to_string())
}

/// Formats the error of a bind, with the remedy if the port is privileged (ip(7)).
pub fn why_not_bound(port: u16, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::PermissionDenied || !(1..1024).contains(&port) {
        return why(error);
    }
    format!(
        "{}; ports below 1024 are privileged: choose a higher port, or run `sysctl \
         net.ipv4.ip_unprivileged_port_start={port}` as root",
        why(error)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_privileged_port_gets_its_remedy() {
        let has_remedy = |port, errno: Errno| why_not_bound(port, &errno.into()).contains("ip_unprivileged_port_start");
        assert!(has_remedy(80, Errno::EACCES));
        assert!(!has_remedy(80, Errno::EADDRINUSE) && !has_remedy(8080, Errno::EACCES));
    }

    #[test]
    fn causes_read_like_the_rest_of_the_sentence() {
        assert_eq!(Cause(Errno::EACCES).to_string(), "permission denied");
        assert_eq!(Cause(Errno::EIO).to_string(), "I/O error");
        assert_eq!(Cause::from(io::Error::from_raw_os_error(libc::ENOENT)).to_string(), "no such file or directory");
        assert_eq!(why(&io::Error::other("made up")), "made up");
    }
}
