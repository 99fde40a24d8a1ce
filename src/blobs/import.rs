//! Imports content whose hash is not known in advance. An import stores a complete, durable blob or nothing. Shell.

use std::io::Write;

use tokio::io::{AsyncRead, AsyncReadExt};

use narun_core::ids::BlobHash;

use crate::manifest::Builder;
use crate::store::{BlobError, BlobStore};
use crate::write_back::WriteBack;

/// Size of the read buffer.
const BUFFER_LEN: u64 = 1 << 20;

impl BlobStore {
    /// Imports at most `size_max` bytes from `reader`. On success the blob is durable. On failure or cancellation
    /// nothing is left behind.
    pub async fn import_reader(
        &self,
        reader: impl AsyncRead + Send,
        size_max: u64,
    ) -> Result<(BlobHash, u64), BlobError> {
        let mut reader = std::pin::pin!(reader);
        let mut temporary = self.in_thread(|store| store.check_space(0).and_then(|()| store.temporary())).await?;
        let (mut builder, mut buffer, mut size) = (Box::<Builder>::default(), Vec::new(), 0);
        let mut write_back = WriteBack::of(temporary.path());
        while (&mut reader).take(BUFFER_LEN).read_to_end(&mut buffer).await.map_err(BlobError::Source)? > 0 {
            size += buffer.len() as u64;
            if size > size_max {
                return Err(BlobError::TooLong(size_max));
            }
            let written = self.in_thread(move |store| {
                store.check_space(buffer.len() as u64)?;
                let written = builder.write_all(&buffer).and_then(|()| temporary.write_all(&buffer));
                written.map_err(|cause| store.write_error(temporary.path(), cause))?;
                write_back.wrote(buffer.len() as u64);
                buffer.clear();
                Ok::<_, BlobError>((temporary, builder, buffer, write_back))
            });
            (temporary, builder, buffer, write_back) = written.await?;
        }
        self.in_thread(move |store| {
            let manifest = builder.finish();
            store.commit(temporary.as_file(), temporary.path(), &manifest)?;
            tracing::info!(blob = %manifest.hash().short(), size, "imported");
            Ok((manifest.hash(), size))
        })
        .await
    }
}
