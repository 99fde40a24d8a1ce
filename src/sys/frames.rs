//! Messages on a byte stream, each after its length as four big-endian bytes. Shell.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Reads one message, and no byte after it. A longer message than `len_max` is refused before it takes memory.
pub async fn read(reader: &mut (impl AsyncRead + Unpin), len_max: usize) -> io::Result<Vec<u8>> {
    let len = reader.read_u32().await? as usize;
    if len > len_max {
        let text = format!("a message has {len} bytes; the limit is {len_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut bytes = vec![0; len];
    reader.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Writes one message and flushes it. The bytes are not copied, so that a caller can wipe them.
pub async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes();
    writer.write_all_buf(&mut bytes::Buf::chain(&len[..], bytes)).await?;
    writer.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_keep_their_boundaries_and_their_limit() {
        let mut stream = Vec::new();
        for message in [&b"one"[..], b"", b"three"] {
            write(&mut stream, message).await.unwrap();
        }
        let mut rest = &stream[..];
        assert_eq!(read(&mut rest, 3).await.unwrap(), b"one");
        assert_eq!(read(&mut rest, 3).await.unwrap(), b"");
        assert_eq!(read(&mut rest, 3).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
