//! Copies files into and out of the volumes of any node, over `/narun/volumes/1`. Shell.
//!
//! A stream carries one [`Request`], then an archive in [`Frame`]s in the direction of the copy. The transport
//! admits only members, and the API has authorized the user.

use std::fs::DirBuilder;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::bytes::Bytes;

use narun_core::ids::{NodeKey, VolumeId};
use narun_core::layout::Layout;
use narun_folders::beneath::Folder;
use narun_folders::exchange::{Unpack, inside, pack, unpack};
use narun_folders::quota;
use narun_folders::remove::remove;
use narun_gossip::transport::{Protocol, Transport};
pub use narun_sys::pipe::Pieces;
use narun_sys::pipe::consume;

use crate::logs::serve::read_frame;
use crate::logs::wire::encode;
use crate::volume_files::ABOVE_MODE;

/// The size of a piece of a stream. It fits in a frame.
const PIECE_LEN: usize = 32 << 10;

/// How many pieces may wait between a blocking thread and the network.
const PIECES_MAX: usize = 16;

/// The maximum number of concurrent copies on a node's own volumes. Each occupies a thread.
const COPIES_MAX: usize = 16;

/// How long a member may take to send its request. It does so right after opening the stream.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);

/// A path in a volume.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct VolumePath {
    #[n(0)]
    pub volume: VolumeId,
    #[n(1)]
    pub path: String,
}

/// What a stream into a volume contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Writing {
    /// A tar archive from a user.
    #[n(0)]
    Archive {
        /// See [`Unpack::keeps_replaced`].
        #[n(0)]
        keeps_replaced: bool,
    },
    /// A member's transfer of the path from a snapshot.
    #[n(1)]
    Restore {
        /// The user ID that owned the snapshot's volume.
        #[n(0)]
        owner: u32,
    },
}

#[derive(minicbor::Encode, minicbor::Decode)]
enum Request {
    #[n(0)]
    Read(#[n(0)] VolumePath),
    #[n(1)]
    Write(#[n(0)] VolumePath, #[n(1)] Writing),
}

#[derive(minicbor::Encode, minicbor::Decode)]
enum Frame {
    #[n(0)]
    Data(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// The archive is complete. In response to a write, it has the number of files.
    #[n(1)]
    End(#[n(0)] u64),
    /// The text of an error, and whether a file was not found.
    #[n(2)]
    Failed(#[n(0)] String, #[n(1)] bool),
}

impl Frame {
    fn failed(error: &io::Error) -> Self {
        Self::Failed(error.to_string(), error.kind() == ErrorKind::NotFound)
    }

    /// Reads a frame, and turns a reported failure into an error.
    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        match read_frame(stream).await.map_err(io::Error::other)? {
            Self::Failed(text, true) => Err(io::Error::new(ErrorKind::NotFound, text)),
            Self::Failed(text, false) => Err(io::Error::other(text)),
            frame => Ok(frame),
        }
    }
}

/// The files in the volumes of all nodes.
pub trait VolumeFiles: Send + Sync {
    /// A tar archive of a file or directory.
    fn read(&self, node: NodeKey, from: VolumePath) -> BoxFuture<'_, io::Result<Pieces>>;
    /// Unpacks a stream, and returns the number of files.
    fn write(&self, node: NodeKey, to: VolumePath, how: Writing, archive: Pieces) -> BoxFuture<'_, io::Result<u64>>;
}

/// Runs `work` on a blocking thread, and streams what it writes. Its writes fail once the stream is dropped.
pub fn produce(work: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Pieces {
    struct Sink(mpsc::Sender<io::Result<Bytes>>);
    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let piece = &bytes[..bytes.len().min(PIECE_LEN)];
            let sent = futures::executor::block_on(self.0.send(Ok(Bytes::copy_from_slice(piece))));
            sent.map(|()| piece.len()).map_err(|_| ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    tokio::task::spawn_blocking(move || {
        let mut sink = BufWriter::with_capacity(PIECE_LEN, Sink(sender));
        let result = work(&mut sink).and_then(|()| sink.flush());
        // After an error the buffer is dropped, so that an early error is the first item.
        let (Sink(mut sender), _) = sink.into_parts();
        if let Err(error) = result {
            // Fails only if the reader has gone.
            let _ = futures::executor::block_on(sender.send(Err(error)));
        }
    });
    pieces.boxed()
}

/// This node's volumes, and the way to those of others.
pub struct VolumeCopies {
    me: NodeKey,
    layout: Layout,
    transport: Transport,
    slots: Arc<Semaphore>,
}

impl VolumeCopies {
    pub fn new(me: NodeKey, layout: Layout, transport: Transport) -> Arc<Self> {
        Arc::new(Self { me, layout, transport, slots: Arc::new(Semaphore::new(COPIES_MAX)) })
    }

    /// Serves other members until the transport stops.
    pub async fn serve(self: Arc<Self>) {
        let (mut incoming, mut copies) = (self.transport.accept(Protocol::Volumes), JoinSet::new());
        while let Some((peer, stream)) = incoming.next().await {
            while copies.try_join_next().is_some() {}
            let this = self.clone();
            copies.spawn(async move {
                if let Err(error) = this.respond(stream).await {
                    tracing::debug!(peer = %peer.short(), %error, "a copy of files has ended early");
                }
            });
        }
    }

    async fn respond(&self, stream: impl AsyncRead + AsyncWrite + Send + 'static) -> io::Result<()> {
        let (mut reading, mut writing) = tokio::io::split(stream);
        let request = tokio::time::timeout(REQUEST_WITHIN, read_frame(&mut reading)).await?;
        let last = match request.map_err(io::Error::other)? {
            Request::Read(from) => match self.read(self.me, from).await {
                Ok(archive) => return send(archive, &mut writing).await,
                Err(error) => Frame::failed(&error),
            },
            Request::Write(to, how) => {
                let written = self.write(self.me, to, how, received(reading)).await;
                written.map_or_else(|error| Frame::failed(&error), Frame::End)
            }
        };
        writing.write_all(&encode(&last)).await?;
        writing.shutdown().await
    }

    /// Opens a volume of this node. The permit must live as long as the copy.
    fn open(&self, volume: &VolumeId) -> io::Result<(Folder, impl Send + use<>)> {
        let busy = |_| io::Error::other(format!("too many concurrent copies: the limit is {COPIES_MAX}"));
        let folder = self.layout.volume(volume);
        crate::volume_files::check_filled(volume, &folder).map_err(|refusal| io::Error::other(refusal.message))?;
        Ok((Folder::open(&folder)?, self.slots.clone().try_acquire_owned().map_err(busy)?))
    }

    async fn ask(
        &self,
        node: NodeKey,
        request: &Request,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
        let opened = self.transport.open(node, Protocol::Volumes).await;
        let mut stream = opened.map_err(|error| io::Error::other(error.to_string()))?;
        stream.write_all(&encode(request)).await?;
        stream.flush().await.map(|()| stream)
    }
}

impl VolumeFiles for VolumeCopies {
    fn read(&self, node: NodeKey, from: VolumePath) -> BoxFuture<'_, io::Result<Pieces>> {
        Box::pin(async move {
            if node != self.me {
                return Ok(received(self.ask(node, &Request::Read(from)).await?));
            }
            let (top, permit) = self.open(&from.volume)?;
            Ok(produce(move |sink| pack(&top, Path::new(&from.path), sink).inspect(|()| drop(permit))))
        })
    }

    fn write(&self, node: NodeKey, to: VolumePath, how: Writing, archive: Pieces) -> BoxFuture<'_, io::Result<u64>> {
        Box::pin(async move {
            if node == self.me {
                let (top, _permit) = self.open(&to.volume)?;
                let (layout, inherits_owner) = (self.layout.clone(), nix::unistd::geteuid().is_root());
                let write = move |source: &mut dyn Read| match how {
                    Writing::Archive { keeps_replaced } => {
                        unpack(source, &top, Path::new(&to.path), Unpack { inherits_owner, keeps_replaced })
                    }
                    Writing::Restore { owner } => restore(source, &layout, &top, &to, owner),
                };
                return consume(archive, write).await;
            }
            let (mut reading, mut writing) = tokio::io::split(self.ask(node, &Request::Write(to, how)).await?);
            let sending = async {
                // The response has the cause of a failure, or else reading it fails too.
                let _ = send(archive, &mut writing).await;
                std::future::pending().await
            };
            match tokio::select! { frame = Frame::read(&mut reading) => frame?, never = sending => never } {
                Frame::End(count) => Ok(count),
                _ => Err(io::Error::other("the node has sent an invalid response")),
            }
        })
    }
}

/// Restores a path by way of a private directory among the staged volumes, which a node clears when it starts.
fn restore(source: &mut dyn Read, layout: &Layout, top: &Folder, to: &VolumePath, owner: u32) -> io::Result<u64> {
    let staged = layout.staged_volumes();
    let (path, staging) = (inside(Path::new(&to.path))?, staged.join(format!(".path-{}", nix::unistd::gettid())));
    DirBuilder::new().recursive(true).mode(ABOVE_MODE).create(&staged)?;
    // It exists only if an earlier removal has failed.
    let _ = remove(&staging);
    DirBuilder::new().mode(0o700).create(&staging)?;
    let folder = Folder::open(&staging)?;
    // A rename works only within the project of a quota.
    quota::include(&layout.volume(&to.volume), &folder)?;
    let restored = narun_snapshots::receive_over(source, &folder, top, &path, owner);
    if let Err(error) = remove(&staging) {
        tracing::warn!(path = %staging.display(), %error, "cannot remove staged files");
    }
    Ok(restored?.files)
}

async fn send(mut archive: Pieces, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let last = loop {
        match archive.next().await {
            Some(Ok(bytes)) => {
                for piece in bytes.chunks(PIECE_LEN) {
                    stream.write_all(&encode(&Frame::Data(piece.to_vec()))).await?;
                }
            }
            Some(Err(error)) => break Frame::failed(&error),
            None => break Frame::End(0),
        }
    };
    stream.write_all(&encode(&last)).await?;
    stream.shutdown().await
}

fn received(reading: impl AsyncRead + Send + Unpin + 'static) -> Pieces {
    let next = async |mut reading| match Frame::read(&mut reading).await? {
        Frame::Data(piece) => Ok(Some((Bytes::from(piece), reading))),
        _ => Ok(None),
    };
    stream::try_unfold(reading, next).fuse().boxed()
}
