//! The access log: one logfmt line per request, written in batches by a thread of its own. Shell.
//!
//! A slow reader never delays a request: lines that do not fit into the buffer are dropped and counted.

use std::io::{self, Write};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long lines are collected before they are written together.
const BATCH_TIME: Duration = Duration::from_millis(50);

/// The size of the buffer: one batch at 200,000 requests a second.
const BUFFER_LEN_MAX: usize = 2 << 20;

/// Longer values are cut, so that a client cannot fill the log with a few requests.
const VALUE_LEN_MAX: usize = 256;

/// Enough for most lines.
const LINE_CAPACITY: usize = 256;

#[derive(Default)]
pub(crate) struct AccessLog {
    buffer: Mutex<Buffer>,
    has_work: Condvar,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<u8>,
    dropped: u64,
    is_closed: bool,
}

/// Writes the remaining lines when it is dropped.
pub(crate) struct Writer {
    pub(crate) log: Arc<AccessLog>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub(crate) fn start(mut output: impl Write + Send + 'static) -> io::Result<Self> {
        let log = Arc::new(AccessLog::default());
        let source = log.clone();
        let thread = std::thread::Builder::new().name("proxy-log".into());
        Ok(Self { log, thread: Some(thread.spawn(move || source.write_batches(&mut output))?) })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.log.buffer.lock().is_closed = true;
        self.log.has_work.notify_one();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl AccessLog {
    pub(crate) fn add(&self, line: &Line) {
        let mut buffer = self.buffer.lock();
        if buffer.lines.len() >= BUFFER_LEN_MAX {
            buffer.dropped += 1;
            return;
        }
        if buffer.lines.is_empty() {
            self.has_work.notify_one();
        }
        buffer.lines.extend_from_slice(&line.0);
        buffer.lines.push(b'\n');
    }

    fn write_batches(&self, output: &mut impl Write) {
        let is_idle = |buffer: &mut Buffer| buffer.lines.is_empty() && !buffer.is_closed;
        loop {
            self.has_work.wait_while(&mut self.buffer.lock(), is_idle);
            std::thread::sleep(BATCH_TIME);
            let Buffer { mut lines, dropped, is_closed } = {
                let mut buffer = self.buffer.lock();
                let next = Buffer { is_closed: buffer.is_closed, ..Buffer::default() };
                std::mem::replace(&mut *buffer, next)
            };
            if dropped > 0 {
                let _ = writeln!(lines, "dropped {dropped} lines of the access log: it is not read fast enough");
            }
            let _ = output.write_all(&lines).and_then(|()| output.flush());
            if is_closed {
                return;
            }
        }
    }
}

/// A line of `key=value` pairs. Values are visible ASCII without spaces or quotes, whatever a client sends.
pub(crate) struct Line(Vec<u8>);

impl Line {
    pub(crate) fn new() -> Self {
        Self(Vec::with_capacity(LINE_CAPACITY))
    }

    pub(crate) fn text(&mut self, key: &str, value: impl AsRef<[u8]>) -> &mut Self {
        self.key(key);
        let value = value.as_ref();
        let value = &value[..value.len().min(VALUE_LEN_MAX)];
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && *byte != b'"';
        if value.iter().all(is_plain) {
            self.0.extend_from_slice(value);
            return self;
        }
        for byte in value {
            let _ = if is_plain(byte) { self.0.write_all(&[*byte]) } else { write!(self.0, "%{byte:02X}") };
        }
        self
    }

    pub(crate) fn number(&mut self, key: &str, value: u64) -> &mut Self {
        self.key(key);
        self.digits(value, 1)
    }

    /// Continues the previous value with a separator and a number of at least `width` digits.
    pub(crate) fn suffix(&mut self, separator: u8, value: u64, width: usize) -> &mut Self {
        self.0.push(separator);
        self.digits(value, width)
    }

    fn key(&mut self, key: &str) {
        if !self.0.is_empty() {
            self.0.push(b' ');
        }
        self.0.extend_from_slice(key.as_bytes());
        self.0.push(b'=');
    }

    /// Several times faster than `write!`, which would be a measurable part of a request.
    fn digits(&mut self, mut value: u64, width: usize) -> &mut Self {
        let start = self.0.len();
        while value > 0 || self.0.len() - start < width {
            self.0.push(b'0' + (value % 10) as u8);
            value /= 10;
        }
        self.0[start..].reverse();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_forge_keys_or_lines() {
        let mut line = Line::new();
        line.text("path", "/a b\n\"\u{1b}é").number("bytes", 0).number("ms", 12).suffix(b'.', 34, 3);
        assert_eq!(String::from_utf8(line.0).unwrap(), "path=/a%20b%0A%22%1B%C3%A9 bytes=0 ms=12.034");
    }

    #[test]
    fn a_full_buffer_drops_lines_and_reports_them() {
        let (log, mut line, mut output) = (AccessLog::default(), Line::new(), Vec::new());
        line.text("k", "v".repeat(253));
        (0..BUFFER_LEN_MAX / 256 + 3).for_each(|_| log.add(&line));
        log.buffer.lock().is_closed = true;
        log.write_batches(&mut output);
        assert!(output[BUFFER_LEN_MAX..].starts_with(b"dropped 3 lines"));
    }
}
