//! Framing of the gossip stream: a four-byte big-endian length, then that many bytes. Shell.
//!
//! A stream carries messages in one direction. Its first frame identifies the sending process. The acceptor responds
//! with exactly one frame, the greeting, which confirms that it regards the opener as a member. An empty frame is a
//! keepalive: TCP alone would notice a cut cable after a quarter of an hour, and a repaired one after minutes.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use narun_core::ids::NodeKey;
use narun_sys::events::EventSender;

use super::Stream;
use super::counters::{Tally, count};
use super::greeting::{Answer, CopyFound, GREETING_LEN_MAX, Hello, ProcessId, ProcessProof};
use super::pace::{Pace, ReadPermission};
use super::rest::{Rest, SILENCE_MIN};
use crate::event::NetworkEvent;

/// Maximum message length in bytes, which bounds the memory that one member can make another allocate. The full-state
/// exchange of a large cluster is split into much smaller messages.
pub const FRAME_LEN_MAX: usize = 8 << 20;

/// How long the greeting may take.
pub(super) const GREETING_MAX: Duration = Duration::from_secs(5);

/// Initial allocation for a frame. The buffer grows only as bytes arrive.
const FRAME_LEN_FIRST: usize = 64 << 10;

/// Why reading a link ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadEnd {
    /// The peer closed the stream, or the connection broke.
    Closed,
    /// Nothing arrived for [`Rest::silence_max`].
    Silent,
    /// The peer announced a frame of this length, which exceeds the limit.
    Oversized(usize),
    /// The peer exceeded its rate limit for too long.
    Pressing,
}

/// Why a link was not established.
#[derive(Debug)]
pub(super) enum Unwelcome {
    /// No valid greeting arrived, for this reason.
    Broken(String),
    /// The peer reports that this process is a duplicate.
    Copy(CopyFound),
}

/// Why the first frame could not be read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unread {
    /// The stream ended or timed out.
    Broken,
    /// The frame is too long or malformed.
    Garbled,
}

/// Identifies this process on a stream that it opened, and waits for the greeting, which identifies the peer's process.
pub(super) async fn introduce(stream: &mut Stream, process_id: ProcessId) -> Result<Hello, Unwelcome> {
    let greeting = async {
        write_value(stream, &Hello::of(process_id)).await?;
        read_value::<Answer>(stream).await
    };
    match timeout(GREETING_MAX, greeting).await {
        Ok(Ok(Some(Answer::Welcome(hello)))) => Ok(hello),
        Ok(Ok(Some(Answer::Copy(found)))) => Err(Unwelcome::Copy(found)),
        Ok(Ok(None)) => Err(Unwelcome::Broken("invalid greeting".to_owned())),
        Ok(Err(error)) => Err(Unwelcome::Broken(error.to_string())),
        Err(_) => Err(Unwelcome::Broken("timed out waiting for the greeting".to_owned())),
    }
}

/// Waits for the first frame on a stream that a member opened, which identifies the member's process.
pub(super) async fn hear_hello(stream: &mut Stream) -> Result<Hello, Unread> {
    match timeout(GREETING_MAX, read_value::<Hello>(stream)).await {
        Ok(Ok(Some(hello))) => Ok(hello),
        Ok(Ok(None)) => Err(Unread::Garbled),
        Ok(Err(_)) | Err(_) => Err(Unread::Broken),
    }
}

/// Notifies a process that it is a duplicate, and waits until it has read the frame: closing first could discard it.
pub(super) async fn turn_away(mut stream: Stream, found: CopyFound) {
    let told = async {
        write_value(&mut stream, &Answer::Copy(found)).await?;
        stream.read_u8().await
    };
    // The peer disconnects after reading. If it does not, it is disconnected.
    let _ = timeout(GREETING_MAX, told).await;
}

/// Requests a sign of life about `newcomer` from the process at the other end of a stream.
pub(super) async fn request_process_proof(
    stream: &mut Stream,
    newcomer: ProcessId,
) -> io::Result<Option<ProcessProof>> {
    write_value(stream, &Hello::of(newcomer)).await?;
    read_value(stream).await
}

/// Responds to a request for a sign of life with the result of `sign`.
pub(super) async fn send_process_proof(mut stream: Stream, sign: impl FnOnce(ProcessId) -> Option<ProcessProof>) {
    let answered = async {
        let Some(asked) = read_value::<Hello>(&mut stream).await? else { return Ok(()) };
        let Some(sign) = sign(asked.process_id) else { return Ok(()) };
        write_value(&mut stream, &sign).await?;
        stream.read_u8().await.map(drop)
    };
    // The requester disconnects after reading. On any failure it gets no response, which it handles.
    let _: Result<io::Result<()>, _> = timeout(GREETING_MAX, answered).await;
}

async fn write_value<T: minicbor::Encode<()>>(stream: &mut Stream, value: &T) -> io::Result<()> {
    let bytes = minicbor::to_vec(value).expect("encoding into memory cannot fail");
    write_frame(stream, &bytes).await?;
    stream.flush().await
}

/// Reads and decodes a short frame. Returns `None` if the frame is too long or malformed.
async fn read_value<T: for<'b> minicbor::Decode<'b, ()>>(stream: &mut Stream) -> io::Result<Option<T>> {
    let bytes = read_frame(stream, GREETING_LEN_MAX).await?;
    Ok(bytes.ok().and_then(|bytes| minicbor::decode(&bytes).ok()))
}

/// Writes queued messages until writing fails or the queue is closed, which shuts the stream down cleanly.
pub(super) async fn write(
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    mut outbox: mpsc::Receiver<Vec<u8>>,
    rest: &Rest,
) -> io::Result<()> {
    let writing = async {
        let mut writer = BufWriter::new(writer);
        loop {
            let batch = match timeout(rest.keepalive(), outbox.recv()).await {
                Ok(None) => return writer.shutdown().await,
                Ok(Some(message)) => write_batch(&mut writer, message, &mut outbox).await,
                Err(_) => in_time(write_frame(&mut writer, &[])).await,
            };
            batch?;
            in_time(writer.flush()).await?;
        }
    };
    tokio::select! {
        written = writing => written,
        // Nothing follows the greeting, so a read completes only at the end of the stream or on a protocol violation.
        ended = hear_end(reader) => Err(ended),
    }
}

/// Writes all queued messages before the flush, so that a burst needs few packets.
async fn write_batch(
    writer: &mut (impl AsyncWrite + Unpin),
    first: Vec<u8>,
    outbox: &mut mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    in_time(write_frame(writer, &first)).await?;
    while let Ok(message) = outbox.try_recv() {
        in_time(write_frame(writer, &message)).await?;
    }
    Ok(())
}

/// Applies a timeout to a write. Even a member that throttles this node accepts a frame occasionally; one that accepts
/// none for this long is gone.
async fn in_time(writing: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    timeout(SILENCE_MIN, writing).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

async fn write_frame(writer: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).expect("checked against FRAME_LEN_MAX when it was sent");
    writer.write_u32(length).await?;
    writer.write_all(message).await
}

async fn hear_end(mut reader: impl AsyncRead + Unpin) -> io::Error {
    match reader.read_u8().await {
        Ok(byte) => io::Error::new(io::ErrorKind::InvalidData, format!("unexpected byte {byte} after the greeting")),
        Err(error) => error,
    }
}

/// Sends the greeting, then forwards every message to `inputs`, as fast as the engine and the member's rate limit
/// allow.
pub(super) async fn read(
    from: NodeKey,
    stream: Stream,
    process_id: ProcessId,
    inputs: EventSender<NetworkEvent>,
    tally: &Tally,
    rest: &Rest,
) -> ReadEnd {
    let mut reader = BufReader::new(stream);
    if write_value(reader.get_mut(), &Answer::Welcome(Hello::of(process_id))).await.is_err() {
        return ReadEnd::Closed;
    }
    let mut pace = Pace::new(Instant::now());
    loop {
        let bytes = match timeout(rest.silence_max(), read_frame(&mut reader, FRAME_LEN_MAX)).await {
            Ok(Ok(Ok(bytes))) => bytes,
            Ok(Ok(Err(length))) => return ReadEnd::Oversized(length),
            Ok(Err(_)) => return ReadEnd::Closed,
            Err(_) => return ReadEnd::Silent,
        };
        let verdict = pace.read(bytes.len(), Instant::now());
        if !bytes.is_empty() && inputs.send(NetworkEvent::Message { from, bytes }).await.is_err() {
            return ReadEnd::Closed;
        }
        match verdict {
            ReadPermission::GoOn => {}
            ReadPermission::Wait { pause, first } => {
                if first {
                    count(&tally.members_held_back);
                }
                sleep(pause).await;
            }
            ReadPermission::TooLong => return ReadEnd::Pressing,
        }
    }
}

/// Reads one frame. Returns only its length if that exceeds `length_max`.
async fn read_frame(reader: &mut (impl AsyncRead + Unpin), length_max: usize) -> io::Result<Result<Vec<u8>, usize>> {
    let length = reader.read_u32().await? as usize;
    if length > length_max {
        return Ok(Err(length));
    }
    let mut bytes = Vec::with_capacity(length.min(FRAME_LEN_FIRST));
    let read = reader.take(length as u64).read_to_end(&mut bytes).await?;
    if read < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Ok(bytes))
}
