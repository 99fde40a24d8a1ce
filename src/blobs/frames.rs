//! Framing of piece messages on a byte stream: a four-byte big-endian length, then CBOR. Shell.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::swarm::Portion;
pub use crate::swarm::frame;

/// Maximum frame length. An offer takes at most 1 KiB, a portion 5 KiB.
const FRAME_LEN_MAX: usize = 16 << 10;

/// Reads the next message. Returns `None` if the stream ends before the message starts.
pub async fn read<T: for<'b> minicbor::Decode<'b, ()>>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<T>> {
    let mut header = [0; 4];
    match reader.read(&mut header).await? {
        0 => return Ok(None),
        read => reader.read_exact(&mut header[read..]).await?,
    };
    let len = u32::from_be_bytes(header) as usize;
    if len > FRAME_LEN_MAX {
        return Err(invalid(format!("frame of {len} bytes is too long: the limit is {FRAME_LEN_MAX}")));
    }
    minicbor::decode(&read_bytes(reader, len).await?).map(Some).map_err(invalid)
}

/// Reads the data that follows a portion's frame. `size` is the size of the blob.
pub async fn read_portion(reader: &mut (impl AsyncRead + Unpin), portion: &Portion, size: u64) -> io::Result<Vec<u8>> {
    read_bytes(reader, portion.checked_len(size).ok_or_else(|| invalid("byte range is outside the blob"))?).await
}

async fn read_bytes(reader: &mut (impl AsyncRead + Unpin), len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    reader.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Returns the error for a protocol violation by the peer.
pub(crate) fn invalid(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}
