//! Reads the archives of `docker save`, podman, buildah and skopeo. Shell.
//!
//! An archive is read once, because it may come from a pipe, and its table of contents is usually at the end. So every
//! entry that looks like a layer is stored as it passes. A configuration then finds its layers by the digests of their
//! content, which verifies them and makes their paths irrelevant.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;

use serde::Deserialize;
use tokio_util::io::{StreamReader, SyncIoBridge};

use narun_core::oci::{Config, Digest, Layer, Reference};
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;

use crate::compression::{Format, decompressed, sniff};
use crate::documents::{DEPTH_MAX, DOCUMENT_LEN_MAX, Described, Descriptor, Manifest, Selection, parse};
use crate::layer::{Fault, Hashed, Importer, digest_of, mismatch};
use crate::{Content, Limits, Store, in_thread, shown};

/// The maximum number of entries: those of about twenty images of the largest kind.
const ENTRIES_MAX: usize = 10_000;

/// The limit on all documents together, which stay in memory, in bytes.
const DOCUMENTS_LEN_MAX: usize = 32 << 20;

/// The limit on the headers of one entry, with its long name and extensions, which the reader keeps in memory.
const HEADERS_LEN_MAX: u64 = 1 << 20;

/// The maximum number of manifests that are visited. Indexes that name each other could multiply them.
const VISITS_MAX: usize = 1_000;

const HOW_TO_SAVE: &str = "create the archive with `docker save`, `podman save` or `buildah push`, not with `export`";

/// An image of an archive, for all platforms that the cluster has.
#[derive(Debug)]
pub struct Loaded {
    /// `None` if the archive does not name the image.
    pub name: Option<Reference>,
    /// The digest of the configuration, which Docker calls the image ID. For several platforms, the digest of theirs.
    pub digest: Digest,
    pub platforms: BTreeMap<Platform, (Vec<Layer>, Config)>,
}

/// Stores the layers of an archive, and returns its images.
pub async fn load(
    content: Content,
    platforms: BTreeSet<Platform>,
    store: Arc<dyn Store>,
    limits: Limits,
) -> Result<Vec<Loaded>, Refusal> {
    let source = SyncIoBridge::new(StreamReader::new(content));
    in_thread(move || Contents::read(source, &Importer::new(store, limits))?.images(&platforms)).await
}

/// An entry of `manifest.json`, the table of contents of Docker's own layout.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
}

#[derive(Default)]
struct Contents {
    /// By path.
    documents: BTreeMap<String, Vec<u8>>,
    documents_len: usize,
    /// By the digest of their content.
    layers: BTreeMap<Digest, Layer>,
}

fn unreadable(error: io::Error) -> Refusal {
    Refusal::invalid(format!("the archive is truncated or damaged: {}", shown(&error.to_string())))
}

/// The digest that a path promises: `blobs/sha256/DIGITS`, or `DIGITS.json` for a configuration.
fn digest_in(path: &str) -> Option<Digest> {
    format!("sha256:{}", path.strip_prefix("blobs/sha256/").or(path.strip_suffix(".json"))?).parse().ok()
}

/// A reader that fails once its allowance is used up.
struct Rationed<'a, R>(R, &'a std::cell::Cell<u64>);

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1.set(self.1.get().checked_sub(len as u64).ok_or_else(|| io::Error::other("a header is too long"))?);
        Ok(len)
    }
}

impl Contents {
    fn read(source: impl Read, importer: &Importer) -> Result<Self, Refusal> {
        let source =
            decompressed(source).map_err(|error| Refusal::invalid(format!("cannot read the archive: {error}")))?;
        let (format, source) = sniff(source).map_err(unreadable)?;
        if source.get_ref().0.get_ref().is_empty() {
            return Err(
                Refusal::invalid("the input is empty").hint("check whether the command that writes the archive failed")
            );
        }
        if format != Format::Tar {
            return Err(Refusal::invalid("the file is not a tar archive").hint(HOW_TO_SAVE));
        }
        let allowance = std::cell::Cell::new(HEADERS_LEN_MAX);
        let (mut archive, mut contents) = (tar::Archive::new(Rationed(source, &allowance)), Self::default());
        for (number, entry) in archive.entries().map_err(unreadable)?.enumerate() {
            let entry = entry.map_err(unreadable)?;
            if number == ENTRIES_MAX {
                return Err(
                    Refusal::invalid(format!("the archive has more than {ENTRIES_MAX} entries")).hint(HOW_TO_SAVE)
                );
            }
            let (path, size) = (String::from_utf8_lossy(&entry.path_bytes()).into_owned(), entry.size());
            if entry.header().entry_type().is_file() {
                allowance.set(size);
                contents.add(path.trim_start_matches("./"), size, entry, importer)?;
            }
            allowance.set(HEADERS_LEN_MAX);
        }
        Ok(contents)
    }

    fn add(&mut self, path: &str, size: u64, entry: impl Read, importer: &Importer) -> Result<(), Refusal> {
        let mut raw = Hashed::new(entry);
        let (format, mut content) = sniff(&mut raw).map_err(unreadable)?;
        if format != Format::Other {
            let layer = importer.import(content, None).map_err(|fault| match fault {
                Fault::Unreadable(error) => unreadable(io::Error::other(format!("`{path}`: {error}"))),
                Fault::Refused(refusal) => refusal,
            })?;
            self.layers.insert(layer.diff_id, layer);
        } else if size <= DOCUMENT_LEN_MAX {
            let mut bytes = Vec::new();
            self.documents_len += path.len() + content.read_to_end(&mut bytes).map_err(unreadable)?;
            if self.documents_len > DOCUMENTS_LEN_MAX {
                let text =
                    format!("the archive has more than {} MiB of files that are not layers", DOCUMENTS_LEN_MAX >> 20);
                return Err(Refusal::limit(text).hint(HOW_TO_SAVE));
            }
            self.documents.insert(path.to_owned(), bytes);
        }
        let found = raw.finish().map_err(unreadable)?;
        if raw.len < size {
            return Err(unreadable(io::Error::other(format!("`{path}` has {} of {size} bytes", raw.len))));
        }
        match digest_in(path).filter(|expected| *expected != found) {
            Some(expected) => Err(mismatch("a file of the archive", found, expected)),
            None => Ok(()),
        }
    }

    fn blob(&self, descriptor: &Descriptor) -> Option<&Vec<u8>> {
        self.documents.get(&format!("blobs/{}", descriptor.digest().ok()?.to_string().replace(':', "/")))
    }

    fn images(&self, platforms: &BTreeSet<Platform>) -> Result<Vec<Loaded>, Refusal> {
        let mut selection = Selection::new(platforms);
        let mut images: Vec<Loaded> = Vec::new();
        let (configs, is_listed) = self.configs(&mut selection)?;
        if !is_listed {
            return Err(Refusal::invalid(
                "the archive is truncated, or has no image: it has neither `index.json` nor `manifest.json`",
            )
            .hint(HOW_TO_SAVE));
        }
        for (name, configs) in configs {
            let name = name.map(|name| name.parse().map_err(Refusal::invalid)).transpose()?;
            let (mut digests, mut platforms) = (Vec::new(), BTreeMap::new());
            for bytes in configs {
                let described = Described::parse(bytes)?;
                if selection.accepts(&described.platform) && !platforms.contains_key(&described.platform) {
                    described.check()?;
                    digests.push(digest_of(bytes));
                    platforms.insert(described.platform, (self.layers_of(&described.diff_ids)?, described.config));
                }
            }
            let digest = match &digests[..] {
                [] => continue,
                [only] => *only,
                several => digest_of(&several.iter().flat_map(|digest| digest.0).collect::<Vec<_>>()),
            };
            images.push(Loaded { name, digest, platforms });
        }
        if images.is_empty() { Err(selection.nothing_found()) } else { Ok(images) }
    }

    fn layers_of(&self, diff_ids: &[Digest]) -> Result<Vec<Layer>, Refusal> {
        let missing =
            |id| Refusal::invalid(format!("the archive is incomplete or damaged: no layer has the digest `{id}`"));
        diff_ids.iter().map(|id| self.layers.get(id).copied().ok_or_else(|| missing(*id))).collect()
    }

    /// The configurations of each image, and whether the archive has a table of contents. Docker 25 and later write
    /// both kinds, but only the index has several platforms.
    fn configs(&self, selection: &mut Selection) -> Result<(Vec<Listed<'_>>, bool), Refusal> {
        let (index, saved) = (self.documents.get("index.json"), self.documents.get("manifest.json"));
        let entries = index.map(|bytes| parse::<Manifest>("`index.json`", bytes)).transpose()?;
        let mut groups: Vec<(Option<String>, Vec<Descriptor>)> = Vec::new();
        for entry in entries.and_then(|index| index.manifests).unwrap_or_default().into_iter().take(VISITS_MAX) {
            match groups.iter_mut().find(|(name, _)| name.as_ref() == entry.name()) {
                Some((_, group)) => group.push(entry),
                None => groups.push((entry.name().cloned(), vec![entry])),
            }
        }
        let (mut listed, mut visits) = (Vec::new(), VISITS_MAX);
        for (name, entries) in groups {
            let mut configs = Vec::new();
            self.walk(entries, (DEPTH_MAX, &mut visits), selection, &mut configs)?;
            listed.push((name, configs));
        }
        if let Some(bytes) = saved.filter(|_| listed.is_empty()) {
            for Saved { config, repo_tags } in
                parse::<Vec<Saved>>("`manifest.json`", bytes)?.into_iter().take(VISITS_MAX)
            {
                let missing = || Refusal::invalid(format!("the archive is incomplete: it lacks `{}`", shown(&config)));
                let config = self.documents.get(config.trim_start_matches("./")).ok_or_else(missing)?;
                let names: Vec<_> = repo_tags.into_iter().flatten().map(Some).collect();
                let names = if names.is_empty() { vec![None] } else { names };
                listed.extend(names.into_iter().map(|name| (name, vec![&config[..]])).take(VISITS_MAX - listed.len()));
            }
        }
        Ok((listed, index.or(saved).is_some()))
    }

    /// Collects the configurations below the entries of an index. Docker saves the whole index, but only the manifests
    /// that it has pulled.
    fn walk<'a>(
        &'a self,
        mut entries: Vec<Descriptor>,
        (depth, visits): (usize, &mut usize),
        selection: &mut Selection,
        configs: &mut Vec<&'a [u8]>,
    ) -> Result<(), Refusal> {
        entries.retain(|entry| self.blob(entry).is_some());
        for bytes in selection.entries(entries).iter().filter_map(|entry| self.blob(entry)) {
            let (Some(depth), Some(rest)) = (depth.checked_sub(1), visits.checked_sub(1)) else {
                return Err(Refusal::invalid(
                    "the archive has too many manifests, or its indexes are nested too deeply",
                ));
            };
            *visits = rest;
            let manifest: Manifest = parse("manifest", bytes)?;
            if let Some(entries) = manifest.manifests {
                self.walk(entries, (depth, visits), selection, configs)?;
            } else {
                let missing = || Refusal::invalid("the archive is incomplete: it lacks the configuration of an image");
                configs.push(self.blob(manifest.config()?).ok_or_else(missing)?);
            }
        }
        Ok(())
    }
}

/// The name of an image, and its configuration for each platform.
type Listed<'a> = (Option<String>, Vec<&'a [u8]>);
