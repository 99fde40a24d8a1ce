//! Reads user-written files from a path, or from standard input for `-`. Shell.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::home;

/// The path that means standard input.
const STANDARD_INPUT: &str = "-";

/// The name of the file for use in messages.
pub(crate) fn shown(path: &Path) -> String {
    if path.as_os_str() == STANDARD_INPUT { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads a text file of at most `len_max` bytes in a single pass, so that pipes work. The error is the reason only.
pub(crate) fn read(path: &Path, len_max: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    let source: Box<dyn Read> = if path.as_os_str() == STANDARD_INPUT {
        Box::new(io::stdin().lock())
    } else {
        let path = home::expanded(path.to_owned());
        let file = File::open(&path).map_err(|error| error.to_string())?;
        if file.metadata().is_ok_and(|found| found.is_dir()) {
            return Err("it is a directory".to_owned());
        }
        Box::new(file)
    };
    source.take(len_max + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > len_max {
        return Err(format!("it has more than {len_max} bytes and is probably the wrong file"));
    }
    narun_spec::decode(&bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("web.yaml");
        let utf16 = |order: fn(u16) -> [u8; 2], text: &str| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        for bytes in [
            "größe: 1\r\n".into(),
            "\u{feff}größe: 1\r\n".into(),
            utf16(u16::to_le_bytes, "\u{feff}größe: 1\r\n"),
            utf16(u16::to_be_bytes, "\u{feff}größe: 1\r\n"),
            utf16(u16::to_le_bytes, "größe: 1\r\n"),
            utf16(u16::to_be_bytes, "größe: 1\r\n"),
        ] {
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(read(&path, 100).as_deref(), Ok("größe: 1\r\n"), "{bytes:?}");
        }
        for (bytes, reason) in [
            (&b"a: 1\nb: gr\xfc\xdfe\n"[..], "line 2 is not UTF-8: it contains the byte 0xFC"),
            (b"\x7fELF\x02\x01\x01\0\0\0\xff", "it is not a text file"),
            (b"\xff\xfe\0\0a\0\0\0", "it is UTF-32"),
            (b"\xff\xfea\0b", "it is invalid UTF-16"),
            (b"\xff\xfe\0\xd8", "it is invalid UTF-16"),
            (&[b'a'; 101], "more than 100 bytes"),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let error = read(&path, 100).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        assert_eq!(read(dir.path(), 100).unwrap_err(), "it is a directory");
    }
}
