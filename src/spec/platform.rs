//! Detects a program's platform from the start of its file. Pure.
//!
//! ELF, Mach-O (thin and fat) and PE headers name the platform; a script with `#!` runs wherever its interpreter
//! exists. Any other file is rejected with a description of its type, because a wrong file in a deploy is usually an
//! archive, an object file or text. The file is never executed or read beyond its head, so detection does not prove
//! that it runs.

mod elf;
mod macho;
mod pe;
mod script;

use narun_core::platform::Platform;

/// How many bytes of a file are examined. Linkers put the PE header in the first kilobyte, and a fat Mach-O file starts
/// with its list of platforms.
pub const HEAD_LEN: usize = 4_096;

/// The result of detection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Detected {
    /// At least one platform, without duplicates. A fat Mach-O file has several.
    pub platforms: Vec<Platform>,
    /// The interpreter of a script.
    pub interpreter: Option<String>,
}

impl Detected {
    fn one(os: &str, arch: &str) -> Self {
        Self { platforms: vec![Platform::new(os, arch)], interpreter: None }
    }
}

/// Why a file is not a program. The messages start with "it"; the caller prefixes the file's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlatformError {
    #[error("it is empty")]
    Empty,
    /// The file, or the head that was read, ends inside the header.
    #[error("it is truncated: its {0} header is incomplete")]
    CutOff(&'static str),
    /// An executable format, but not a program: an object file, a library or a core dump.
    #[error("it is {0}, not a program")]
    NotAProgram(String),
    /// A program for a CPU or operating system that narun does not know.
    #[error("it is a program for {0}, which narun does not know")]
    UnknownPlatform(String),
    /// An invalid `#!` line.
    #[error("its `#!` line {0}")]
    BadScript(String),
    /// Any other kind of file.
    #[error(
        "it is {0}; expected an ELF, Mach-O or PE program, or a script that begins with `#!`; other files need an interpreter, such as `command: python3` in the specification"
    )]
    NoExecutable(String),
}

/// Detects a program's platforms from its head: the first [`HEAD_LEN`] bytes of its file, or all of a shorter file.
pub fn detect(head: &[u8]) -> Result<Detected, PlatformError> {
    if head.is_empty() {
        return Err(PlatformError::Empty);
    }
    let head = Head(head);
    match head.0 {
        [0x7f, b'E', b'L', b'F', ..] => elf::detect(head),
        [b'M', b'Z', ..] => pe::detect(head),
        [b'#', b'!', line @ ..] => script::detect(line),
        _ => macho::detect(head).unwrap_or_else(|| Err(PlatformError::NoExecutable(described(head.0)))),
    }
}

/// Reads integers from the head. Reads past its end return `None`.
#[derive(Clone, Copy)]
struct Head<'a>(&'a [u8]);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Endian {
    Little,
    Big,
}

impl Head<'_> {
    fn bytes<const N: usize>(self, at: usize) -> Option<[u8; N]> {
        self.0.get(at..at.checked_add(N)?)?.try_into().ok()
    }

    fn u16(self, at: usize, endian: Endian) -> Option<u16> {
        let bytes = self.bytes(at)?;
        Some(match endian {
            Endian::Little => u16::from_le_bytes(bytes),
            Endian::Big => u16::from_be_bytes(bytes),
        })
    }

    fn u32(self, at: usize, endian: Endian) -> Option<u32> {
        let bytes = self.bytes(at)?;
        Some(match endian {
            Endian::Little => u32::from_le_bytes(bytes),
            Endian::Big => u32::from_be_bytes(bytes),
        })
    }
}

/// Normalises an operating system to the name that nodes report. An unknown name is returned unchanged.
pub(crate) fn os(word: &str) -> &str {
    match word.to_ascii_lowercase().as_str() {
        "linux" => "linux",
        "macos" | "osx" | "darwin" => "darwin",
        "windows" => "windows",
        "freebsd" => "freebsd",
        _ => word,
    }
}

/// Converts the name that `uname -m`, Rust or Debian use for a CPU architecture to the name that nodes report.
pub(crate) fn arch(word: &str) -> &str {
    match word.to_ascii_lowercase().as_str() {
        "x86_64" | "x86-64" | "x64" | "amd64" => "amd64",
        "aarch64" | "armv8" | "arm64v8" | "armv8l" | "arm64" => "arm64",
        "armv6" | "armv6l" | "armv7" | "armv7l" | "armhf" | "arm32v7" => "arm",
        _ => word,
    }
}

/// Describes a file that is not a program, from its first bytes.
fn described(head: &[u8]) -> String {
    const BEGINNINGS: [(&[u8], &str); 17] = [
        (b"\x1f\x8b", "a gzip archive"),
        (b"PK\x03\x04", "a zip archive"),
        (b"PK\x05\x06", "an empty zip archive"),
        (b"BZh", "a bzip2 archive"),
        (b"\xfd7zXZ\0", "an xz archive"),
        (b"\x28\xb5\x2f\xfd", "a zstd archive"),
        (b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
        (b"!<arch>\n", "an ar archive (a static library or a Debian package)"),
        (b"\xed\xab\xee\xdb", "an RPM package"),
        (b"\xca\xfe\xba\xbe", "a Java class"),
        (b"\0asm", "a WebAssembly module"),
        (b"BC\xc0\xde", "LLVM bitcode"),
        (b"dex\n", "Android bytecode"),
        (b"%PDF", "a PDF document"),
        (b"\x89PNG", "a PNG image"),
        (b"\xef\xbb\xbf#!", "a script with a byte order mark before its `#!`, which the kernel does not skip"),
        (b"\xff\xfe#\0!\0", "a script in UTF-16, which the kernel does not read; save it as UTF-8"),
    ];
    if let Some((_, what)) = BEGINNINGS.iter().find(|(beginning, _)| head.starts_with(beginning)) {
        return (*what).to_owned();
    }
    // The magic of tar(5) follows the header's names and numbers.
    if head.get(257..262) == Some(b"ustar") {
        return "a tar archive".to_owned();
    }
    if let Some(line) = first_line(head) {
        if line.starts_with("#!") {
            return "a script with something before its `#!`, which has to be at the very beginning".to_owned();
        }
        return format!("text without `#!` (it begins with `{}`)", crate::tree::shortened(line));
    }
    let bytes: Vec<_> = head.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("of no known format (it begins with the bytes {})", bytes.join(" "))
}

/// The first line, if the head is text. A character that is cut off at the end of the head is ignored.
fn first_line(head: &[u8]) -> Option<&str> {
    let text = match std::str::from_utf8(head) {
        Ok(text) => text,
        Err(error) if error.error_len().is_none() && error.valid_up_to() > 0 => {
            std::str::from_utf8(&head[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let printable = |c: char| !c.is_control() || matches!(c, '\n' | '\r' | '\t' | '\u{c}' | '\u{1b}');
    text.chars().all(printable).then(|| text.trim().lines().next().unwrap_or_default())
}

#[cfg(test)]
mod tests;
