//! Connects blocking code to streams. Shell.

use std::io::{self, Read, Write};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

/// The size of one buffer, and the maximum number of queued buffers.
const BUFFER_LEN: usize = 256 << 10;
const BUFFERS_MAX: usize = 4;

/// A stream of bytes. It ends with an error unless it is complete.
pub type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// Runs `write` in a thread. An error from `write` is the last item. Dropping the stream makes the next write fail.
pub fn written_by(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Pieces {
    let (sender, mut buffers) = mpsc::channel(BUFFERS_MAX);
    tokio::task::spawn_blocking(move || {
        let mut sink = io::BufWriter::with_capacity(BUFFER_LEN, Pipe(sender.clone()));
        if let Err(error) = write(&mut sink).and_then(|()| sink.flush()) {
            drop(sink);
            // Fails if the reader is gone, which then also caused the error.
            let _ = sender.blocking_send(Err(error));
        }
    });
    futures::stream::poll_fn(move |context| buffers.poll_recv(context)).boxed()
}

/// Runs `work` in a thread, where it reads a stream.
pub async fn consume<T: Send + 'static>(
    pieces: Pieces,
    work: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let mut source = SyncIoBridge::new(StreamReader::new(pieces));
    tokio::task::spawn_blocking(move || work(&mut source)).await?
}

struct Pipe(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
