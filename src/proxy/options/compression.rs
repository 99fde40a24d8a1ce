//! Compresses the body of a response, without holding back what the source has sent. Shell.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::rules::encoding::Encoding;

/// The number of responses that are compressed at once. Each takes up to 1 MiB, and further ones are sent as they are.
static ENCODERS: Semaphore = Semaphore::const_new(256);

/// The levels beyond which both formats gain a few percent, for twice the time.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 2;

/// A window of 256 KiB, which bounds the memory of zstd.
const ZSTD_WINDOW_LOG: u32 = 18;

pub(crate) struct Encoder {
    format: Format,
    /// Whether input was written since the last flush.
    is_holding: bool,
    _permit: SemaphorePermit<'static>,
}

enum Format {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    pub(crate) fn new(encoding: Encoding) -> Option<Self> {
        let permit = ENCODERS.try_acquire().ok()?;
        let format = match encoding {
            Encoding::Gzip => Format::Gzip(Box::new(GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL)))),
            Encoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(ZSTD_WINDOW_LOG).ok()?;
                Format::Zstd(encoder)
            }
        };
        Some(Self { format, is_holding: false, _permit: permit })
    }

    /// Returns the output so far, which may be empty.
    pub(crate) fn write(&mut self, input: &[u8]) -> io::Result<Bytes> {
        self.is_holding |= !input.is_empty();
        self.writer().write_all(input).map(|()| self.take())
    }

    /// Returns the output for all input so far.
    pub(crate) fn flush(&mut self) -> io::Result<Bytes> {
        if std::mem::take(&mut self.is_holding) {
            self.writer().flush()?;
        }
        Ok(self.take())
    }

    pub(crate) fn finish(self) -> io::Result<Bytes> {
        match self.format {
            Format::Gzip(encoder) => encoder.finish().map(Bytes::from),
            Format::Zstd(encoder) => encoder.finish().map(Bytes::from),
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.format {
            Format::Gzip(encoder) => encoder,
            Format::Zstd(encoder) => encoder,
        }
    }

    fn take(&mut self) -> Bytes {
        match &mut self.format {
            Format::Gzip(encoder) => std::mem::take(encoder.get_mut()).into(),
            Format::Zstd(encoder) => std::mem::take(encoder.get_mut()).into(),
        }
    }
}
