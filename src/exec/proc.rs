//! Reads text files in `/proc`. Names of processes, mount points and cgroups are raw bytes there and need not be UTF-8;
//! for example, a program's name is truncated to 15 bytes, possibly inside a character. Shell.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Reads a file as text. If it is not UTF-8, each non-ASCII byte is escaped as `\` and three octal digits, as the
/// kernel escapes spaces in mount paths.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = fs::read(path)?;
    Ok(String::from_utf8(bytes).unwrap_or_else(|error| escape(error.as_bytes())))
}

fn escape(bytes: &[u8]) -> String {
    let escaped = |byte: &u8| if byte.is_ascii() { char::from(*byte).to_string() } else { format!("\\{byte:03o}") };
    bytes.iter().map(escaped).collect()
}

/// Unescapes a path field of mountinfo (proc_pid_mountinfo(5)).
pub(crate) fn path(field: &str) -> PathBuf {
    let (mut bytes, mut rest) = (Vec::new(), field.as_bytes());
    while let Some((first, others)) = rest.split_first() {
        let escaped = others.get(..3).filter(|_| *first == b'\\');
        let byte = escaped.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &others[3..] } else { others };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn paths_come_back_as_they_were() {
        assert_eq!(path("/mnt/my\\040groups\\134x"), Path::new("/mnt/my groups\\x"));
        assert_eq!(path("/обновить\\"), Path::new("/обновить\\"));
        let cut = &"/обновить".as_bytes()[..8];
        assert_eq!(path(&escape(cut)).as_os_str().as_bytes(), cut);
    }

    #[test]
    fn a_process_with_a_name_that_is_cut_in_a_letter_can_be_read() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("обновить-сервисы");
        fs::copy("/bin/sleep", &program).unwrap();
        let mut child = std::process::Command::new(&program).arg("600").spawn().unwrap();
        let stat = read(format!("/proc/{}/stat", child.id()));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(stat.unwrap().contains("(\\320\\276"));
    }
}
