//! Recognizes and undoes gzip and zstd by content, because media types and file names are often wrong. Shell.

use std::io::{self, BufReader, Cursor, Read};

use flate2::bufread::MultiGzDecoder;

/// The size of one read from the source.
const BUFFER_LEN: usize = 128 << 10;

/// The size of a tar header, which is enough to recognize every format.
pub(crate) const HEAD_LEN: u64 = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    Tar,
    Gzip,
    Zstd,
    /// A compression that narun cannot undo.
    Unsupported(&'static str),
    Other,
}

impl Format {
    /// The format of content that starts with these [`HEAD_LEN`] bytes.
    pub(crate) fn of(head: &[u8]) -> Self {
        // An archive without entries consists of zeros.
        let is_empty_tar = head.len() as u64 == HEAD_LEN && head.iter().all(|byte| *byte == 0);
        match head {
            _ if is_empty_tar || head.get(257..262) == Some(b"ustar") => Self::Tar,
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Self::Unsupported("xz"),
            [b'B', b'Z', b'h', ..] => Self::Unsupported("bzip2"),
            _ => Self::Other,
        }
    }
}

type Rewound<R> = io::Chain<Cursor<Vec<u8>>, R>;

/// The format of `source`, and a reader of all its bytes.
pub(crate) fn sniff<R: Read>(mut source: R) -> io::Result<(Format, Rewound<R>)> {
    let mut head = Vec::new();
    (&mut source).take(HEAD_LEN).read_to_end(&mut head)?;
    Ok((Format::of(&head), Cursor::new(head).chain(source)))
}

/// The decompressed content of `source`.
pub(crate) fn decompressed<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (format, source) = sniff(source)?;
    let source = BufReader::with_capacity(BUFFER_LEN, source);
    match format {
        Format::Tar | Format::Other => Ok(Box::new(source)),
        Format::Gzip => Ok(Box::new(MultiGzDecoder::new(source))),
        // This reads all frames. podman's `zstd:chunked` has one for each file, and skippable frames at the end.
        Format::Zstd => Ok(Box::new(zstd::Decoder::with_buffer(source)?)),
        Format::Unsupported(name) => {
            Err(io::Error::other(format!("it is compressed with {name}; expected gzip or zstd")))
        }
    }
}
