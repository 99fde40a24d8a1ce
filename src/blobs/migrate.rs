//! Converts a store that 0.4.0 wrote with the `iroh-blobs` file store. Shell.
//!
//! In that format, a blob is complete if `blobs.db` has a tag `whole/<hash>/<size>`. The data is in `data/<hash>.data`,
//! or in the database for small blobs. Files are moved, so the conversion needs no free space. The database is removed
//! last, so an interrupted conversion is repeated.

use std::error::Error;
use std::fs;
use std::io::Write;
use std::path::Path;

use iroh_blobs::api::Tag;
use iroh_blobs::{Hash, HashAndFormat};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};

use narun_core::ids::BlobHash;

use crate::disk;
use crate::store::{BlobError, BlobStore, WHOLE};

const TAGS: TableDefinition<Tag, HashAndFormat> = TableDefinition::new("tags-0");
const INLINE_DATA: TableDefinition<Hash, &[u8]> = TableDefinition::new("inline-data-0");

impl BlobStore {
    pub(crate) fn migrate(&self) -> Result<(), BlobError> {
        let (database, data) = (self.folder("blobs.db"), self.folder("data"));
        if !database.exists() {
            return Ok(());
        }
        let moved = self.move_tagged(&database, &data);
        moved.map_err(|error| BlobError::Open { path: database.clone(), cause: error.to_string() })?;
        disk::sync_folder(&self.folder(WHOLE))?;
        // Removes hash trees and unfinished fetches. A failure only wastes space.
        let _ = fs::remove_dir_all(data);
        tracing::info!("converted the blob store to plain files");
        disk::remove(&database)
    }

    fn move_tagged(&self, database: &Path, data: &Path) -> Result<(), Box<dyn Error>> {
        let database = Database::create(database)?;
        let reading = database.begin_read()?;
        let tags = match reading.open_table(TAGS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(()),
            tags => tags?,
        };
        let inline = reading.open_table(INLINE_DATA)?;
        for row in tags.iter()? {
            let Some((hash, size)) = parse_tag(&row?.0.value().0) else { continue };
            let (old, new) = (data.join(format!("{hash}.data")), self.path(WHOLE, &hash, size));
            let bytes = inline.get(Hash::from_bytes(hash.0))?;
            // The empty blob has neither a row nor a file.
            if bytes.is_some() || size == 0 {
                let mut temporary = self.temporary()?;
                temporary.write_all(bytes.as_ref().map_or(&[], |bytes| bytes.value()))?;
                disk::install(temporary.as_file(), temporary.path(), &new)?;
            } else if old.exists() {
                fs::rename(old, new)?;
            }
        }
        Ok(())
    }
}

fn parse_tag(name: &[u8]) -> Option<(BlobHash, u64)> {
    let (hash, size) = std::str::from_utf8(name).ok()?.strip_prefix("whole/")?.split_once('/')?;
    Some((hash.parse().ok()?, size.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use iroh_blobs::store::fs::FsStore;

    use narun_core::layout::Layout;
    use narun_sys::testing::noise;

    use super::*;

    #[tokio::test]
    async fn all_whole_blobs_of_an_old_store_are_kept_also_after_an_interruption() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        let contents = [0, 1, 16 << 10, (16 << 10) + 1, 5 << 20].map(|size| noise(size, 1));
        let old = FsStore::load(layout.blobs()).await.unwrap();
        for bytes in &contents {
            let tag = format!("whole/{}/{}", BlobHash::of(bytes), bytes.len());
            old.add_slice(bytes).with_named_tag(tag).await.unwrap();
        }
        old.add_slice(noise(100_000, 2)).with_named_tag("part/x").await.unwrap();
        old.sync_db().await.unwrap();
        let database = layout.blobs().join("blobs.db");
        let unclosed = fs::read(&database).unwrap();
        old.shutdown().await.unwrap();

        for _ in 0..2 {
            let store = BlobStore::open(&layout).await.unwrap();
            assert_eq!(store.list().len(), contents.len());
            for bytes in &contents {
                assert_eq!(store.manifest(&BlobHash::of(bytes)).unwrap().size(), bytes.len() as u64);
                store.verify(&BlobHash::of(bytes)).unwrap();
            }
            assert!(!database.exists() && !layout.blobs().join("data").exists());
            fs::write(&database, &unclosed).unwrap();
        }
    }
}
