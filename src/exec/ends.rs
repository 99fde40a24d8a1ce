//! Async ends of pipes and terminals, for tokio tasks. Shell.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A non-blocking end of a pipe or terminal.
#[derive(Debug)]
pub struct End(AsyncFd<File>);

impl End {
    /// Wraps a file descriptor that is already non-blocking.
    pub fn new(end: OwnedFd) -> io::Result<Self> {
        // SAFETY: the file owns its file descriptor and always returns the same one.
        unsafe { AsyncFd::register(File::from(end)) }.map(Self).map_err(|error| error.into_parts().1)
    }

    /// Waits for data and reads it. Returns 0 at end of file.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(Interest::READABLE, |mut end| end.read(buffer)).await
    }

    /// Writes all bytes, waiting for the reader as needed.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.0.async_io(Interest::WRITABLE, |mut end| end.write(bytes)).await?;
            bytes = &bytes[written..];
        }
        Ok(())
    }
}

impl AsFd for End {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.get_ref().as_fd()
    }
}
