//! A TCP stream that moves large transfers in few system calls. Shell.
//!
//! yamux flushes after each 16 KiB, and noise reads 8 KiB at a time. Neither can be configured. Small writes pass
//! through immediately, and an idle connection holds no buffer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures::{AsyncRead, AsyncWrite};
use tokio::io::AsyncWrite as _;
use tokio::net::TcpStream;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use super::window::Window;

/// A write of this length is a full frame of yamux, so another one is likely to follow.
const FRAME_LEN: usize = 16 << 10;

/// The size that the kernel handles as one packet.
const BATCH_LEN: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Batched {
    stream: TcpStream,
    window: Window,
    unread: BytesMut,
    /// Whether the last read from the socket has filled its buffer.
    has_more: bool,
    /// Whether to yield so that streams read the last batch first. They then grant more credit while the sender is
    /// still busy.
    yields: bool,
    unwritten: BytesMut,
    /// Whether the next flush lets the writer add to the batch first.
    expects_more: bool,
}

impl Batched {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self {
            stream,
            window: Window::new(),
            unread: BytesMut::new(),
            has_more: false,
            unwritten: BytesMut::new(),
            expects_more: false,
            yields: false,
        }
    }

    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            if ready!(poll_write_buf(Pin::new(&mut self.stream), cx, &mut self.unwritten))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
        }
        self.unwritten = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Batched {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, mut buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.unread.is_empty() && std::mem::take(&mut this.yields) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if this.unread.is_empty() && !std::mem::take(&mut this.has_more) {
            let read = ready!(poll_read_buf(Pin::new(&mut this.stream), cx, &mut buffer))?;
            this.has_more = buffer.is_empty();
            this.window.count(&this.stream, read);
            return Poll::Ready(Ok(read));
        }
        if this.unread.is_empty() {
            let mut batch = BytesMut::with_capacity(BATCH_LEN);
            this.has_more = ready!(poll_read_buf(Pin::new(&mut this.stream), cx, &mut batch))? == BATCH_LEN;
            this.window.count(&this.stream, batch.len());
            this.unread = batch;
            this.yields = this.has_more;
        }
        let len = buffer.len().min(this.unread.len());
        this.unread.copy_to_slice(&mut buffer[..len]);
        if this.unread.is_empty() {
            this.unread = BytesMut::new();
        }
        Poll::Ready(Ok(len))
    }
}

impl AsyncWrite for Batched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.unwritten.len() + FRAME_LEN > BATCH_LEN {
            ready!(this.poll_drain(cx))?;
        }
        if this.unwritten.is_empty() {
            if bytes.len() < FRAME_LEN || bytes.len() + FRAME_LEN > BATCH_LEN {
                return Pin::new(&mut this.stream).poll_write(cx, bytes);
            }
            this.unwritten.reserve(BATCH_LEN);
        }
        this.unwritten.extend_from_slice(bytes);
        this.expects_more = bytes.len() >= FRAME_LEN && this.unwritten.len() + FRAME_LEN <= BATCH_LEN;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.expects_more) {
            // yamux writes its next frame meanwhile, if it has one.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.poll_drain(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn all_that_was_flushed_arrives_in_order_and_leaves_no_buffer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut writer = Batched::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let mut reader = Batched::new(listener.accept().await.unwrap().0);
        for lens in [&[1][..], &[FRAME_LEN], &[FRAME_LEN, 3, BATCH_LEN, 5], &[FRAME_LEN + 30; 500]] {
            let parts: Vec<_> =
                lens.iter().zip((0..=255).cycle()).map(|(len, seed)| narun_sys::testing::noise(*len, seed)).collect();
            let mut read = vec![0; lens.iter().sum()];
            let writing = async {
                for part in &parts {
                    writer.write_all(part).await.unwrap();
                }
                writer.flush().await.unwrap();
            };
            let reading = async {
                for buffer in read.chunks_mut(8 << 10) {
                    reader.read_exact(buffer).await.unwrap();
                }
            };
            tokio::join!(writing, reading);
            assert!(read == parts.concat());
            assert_eq!((writer.unwritten.capacity(), reader.unread.capacity()), (0, 0));
        }
    }
}
