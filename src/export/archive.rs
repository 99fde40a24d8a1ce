//! Writes the archive of an export. Shell.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::stream::BoxStream;

use narun_client::Client;
use narun_sys::clock::now;

use crate::Error;
use crate::format::{BLOBS, CATALOG, Catalog, DIGEST, ExportedService, ExportedWorkflow};

/// The tar block size.
const BLOCK: usize = 512;

/// Where an archive goes.
pub trait Sink {
    type Error: From<Error>;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error>;

    /// Announces the name and length of the blob whose content follows, or with `None` its end.
    fn set_blob(&mut self, _blob: Option<(&str, u64)>) {}
}

/// Streams the archive to `sink` and returns its size.
pub async fn write<S: Sink>(
    client: &Client,
    catalog: &Catalog,
    sealed: &[(&str, Vec<u8>)],
    sink: &mut S,
) -> Result<u64, S::Error> {
    let mut size = 0;
    let mut put = |sink: &mut S, bytes: &[u8]| {
        size += bytes.len() as u64;
        sink.put(bytes)
    };
    let text = serde_json::to_vec_pretty(catalog).map_err(Error::failed)?;
    let digest = blake3::hash(&text).to_string();
    let plain = [(CATALOG, text.as_slice()), (DIGEST, digest.as_bytes())];
    for (name, content) in plain.into_iter().chain(sealed.iter().map(|(name, content)| (*name, content.as_slice()))) {
        put(sink, &header(name, content.len() as u64)?)?;
        put(sink, content)?;
        put(sink, padding(content.len() as u64))?;
    }
    // Write each blob once. Binaries are fetched by hash, shared files by name.
    let images = catalog.services.iter().flat_map(|service| &service.images);
    let images = images.chain(catalog.workflows.iter().flat_map(|workflow| &workflow.images));
    let mut blobs: BTreeMap<&str, (u64, Option<&str>)> =
        images.flat_map(|image| image.blobs()).map(|(hash, size)| (hash.as_str(), (size, None))).collect();
    blobs.extend(catalog.files.iter().map(|file| (file.hash.as_str(), (file.size, Some(file.name.as_str())))));
    for (hash, (len, file)) in blobs {
        let content = match file {
            Some(name) => client.file_content(name).await,
            None => client.blob_content(hash).await,
        };
        let of = || match file {
            Some(name) => format!("the shared file `{name}`"),
            None => format!("the binary of {}", users(catalog, hash)),
        };
        let mut content: BoxStream<'_, _> =
            content.map_err(|error| Error::failed(format!("cannot read {}: {error}", of())))?;
        put(sink, &header(&format!("{BLOBS}{hash}"), len)?)?;
        sink.set_blob(Some((file.unwrap_or("binary"), len)));
        let mut hasher = blake3::Hasher::new();
        while let Some(piece) = content.next().await {
            let piece = piece.map_err(|error| Error::failed(format!("cannot read {}: {error}", of())))?;
            hasher.update(&piece);
            put(sink, &piece)?;
        }
        sink.set_blob(None);
        if hasher.count() != len || hasher.finalize().to_string() != hash {
            return Err(Error::failed(format!("the blob {hash} changed while it was being read"))
                .hint("try again")
                .into());
        }
        put(sink, padding(len))?;
    }
    // Two zero blocks end a tar archive.
    put(sink, &[0; 2 * BLOCK])?;
    Ok(size)
}

/// The names of the services and workflows that use a blob.
fn users(catalog: &Catalog, hash: &str) -> String {
    let uses =
        |service: &&ExportedService| service.images.iter().flat_map(|image| image.blobs()).any(|(own, _)| own == hash);
    let steps_use =
        |it: &&ExportedWorkflow| it.images.iter().flat_map(|image| image.blobs()).any(|(own, _)| own == hash);
    let workflows = catalog.workflows.iter().filter(steps_use).map(|workflow| &workflow.name);
    let names = catalog.services.iter().filter(uses).map(|service| &service.name).chain(workflows);
    let names = names.map(|name| format!("`{name}`"));
    names.collect::<Vec<_>>().join(", ")
}

fn header(name: &str, len: u64) -> Result<[u8; BLOCK], Error> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name).map_err(Error::failed)?;
    header.set_size(len);
    header.set_mode(0o600);
    header.set_mtime(now().0 / 1_000);
    header.set_cksum();
    Ok(*header.as_bytes())
}

fn padding(len: u64) -> &'static [u8] {
    let over = usize::try_from(len % BLOCK as u64).unwrap_or(0);
    &[0; BLOCK][..(BLOCK - over) % BLOCK]
}
