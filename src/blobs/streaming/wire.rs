//! iroh's verified streaming over narun's streams. Shell.
//!
//! iroh's protocol relies on two things that the transport's streams do not provide: dropping the sending half marks
//! the end of the request, and a stalled peer causes an error.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use iroh::endpoint::VarInt;
use iroh_blobs::util::{RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::time::timeout;

/// Buffer size of each half. A larger buffer does not speed up transfers.
const BUFFER_LEN: usize = 16 << 10;

/// The receiving half.
pub(super) struct Receiver<R> {
    reader: BufReader<R>,
    stall_max: Duration,
}

impl<R: AsyncRead> Receiver<R> {
    pub(super) fn new(reader: R, stall_max: Duration) -> Self {
        Self { reader: BufReader::with_capacity(BUFFER_LEN, reader), stall_max }
    }
}

async fn within<T>(stall_max: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let stalled = || io::Error::new(io::ErrorKind::TimedOut, format!("stalled for {} s", stall_max.as_secs()));
    timeout(stall_max, work).await.unwrap_or_else(|_| Err(stalled()))
}

impl<R: AsyncRead + Unpin + Send> RecvStream for Receiver<R> {
    async fn recv_bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        let read = (&mut self.reader).take(len as u64);
        within(self.stall_max, async { { read }.read_to_end(&mut bytes).await }).await?;
        Ok(bytes.into())
    }

    async fn recv_bytes_exact(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.recv_exact(&mut bytes).await?;
        Ok(bytes.into())
    }

    async fn recv_exact(&mut self, target: &mut [u8]) -> io::Result<()> {
        within(self.stall_max, self.reader.read_exact(target)).await.map(drop)
    }

    fn stop(&mut self, _code: VarInt) -> io::Result<()> {
        // Dropping the stream has the same effect.
        Ok(())
    }

    fn id(&self) -> u64 {
        0
    }
}

/// The sending half. Dropping it shuts the stream down cleanly.
pub(super) struct Sender<W: AsyncWrite + Unpin + Send + 'static> {
    writer: Option<BufWriter<W>>,
    stall_max: Duration,
}

impl<W: AsyncWrite + Unpin + Send + 'static> Sender<W> {
    pub(super) fn new(writer: W, stall_max: Duration) -> Self {
        Self { writer: Some(BufWriter::with_capacity(BUFFER_LEN, writer)), stall_max }
    }

    fn writer(&mut self) -> io::Result<&mut BufWriter<W>> {
        self.writer.as_mut().ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }
}

impl<W: AsyncWrite + Unpin + Send + 'static> SendStream for Sender<W> {
    async fn send_bytes(&mut self, bytes: Bytes) -> io::Result<()> {
        self.send(&bytes).await
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stall_max = self.stall_max;
        within(stall_max, self.writer()?.write_all(bytes)).await
    }

    async fn sync(&mut self) -> io::Result<()> {
        let stall_max = self.stall_max;
        within(stall_max, self.writer()?.flush()).await
    }

    fn reset(&mut self, _code: VarInt) -> io::Result<()> {
        // Skip the clean shutdown and discard buffered data.
        self.writer = None;
        Ok(())
    }

    async fn stopped(&mut self) -> io::Result<Option<VarInt>> {
        std::future::pending().await
    }

    fn id(&self) -> u64 {
        0
    }
}

impl<W: AsyncWrite + Unpin + Send + 'static> Drop for Sender<W> {
    fn drop(&mut self) {
        let Some(mut writer) = self.writer.take() else { return };
        let stall_max = self.stall_max;
        // Without a runtime the process is exiting, which closes the stream.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                // Errors are ignored: the peer may be gone.
                let _ = timeout(stall_max, writer.shutdown()).await;
            });
        }
    }
}
