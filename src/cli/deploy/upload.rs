//! Uploads files and directories to a node. Shell.

use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt};

use narun_client::{Client, ClientError};
use narun_core::ids::BlobHash;
use narun_engine::compat::Feature;
use narun_folders::archive::{self, Links};

use super::send::{Sending, Source, check_size};
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::note;

/// The size of one read from a file.
const PIECE_LEN: usize = 256 * 1024;

/// How many entries a warning names.
const NAMED_MAX: usize = 5;

/// An inspected file or directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Content {
    pub(crate) path: PathBuf,
    /// The file name without its directory.
    pub(crate) file_name: String,
    pub(crate) is_folder: bool,
    pub(crate) is_executable: bool,
    pub(crate) hash: BlobHash,
    /// In bytes. For a directory, the size of its archive.
    pub(crate) size: u64,
    /// Whether the directory's archive contains symbolic links.
    pub(crate) has_links: bool,
    /// The entries that usually hold credentials or history.
    pub(crate) private: Vec<PathBuf>,
}

impl Content {
    /// Checks the size, then reads and hashes all the content, so that read errors are found before anything is sent.
    pub(crate) fn look_at(path: &Path) -> Result<Self, Failure> {
        Self::with_links(path, Links::Kept)
    }

    fn with_links(path: &Path, links: Links) -> Result<Self, Failure> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Failure::failed(format!("`{}` does not exist", path.display())),
            _ => Failure::failed(format!("cannot read `{}`: {error}", path.display())),
        };
        let found = std::fs::metadata(path).map_err(failed)?;
        let not_archived = |error: io::Error| Failure::failed(format!("cannot archive the directory: {error}"));
        let survey = found.is_dir().then(|| archive::survey(path, links)).transpose().map_err(not_archived)?;
        let size = survey.as_ref().map_or(found.len(), |survey| survey.content_len);
        let survey = survey.unwrap_or_default();
        check_size(size).map_err(|reason| Failure::failed(format!("cannot upload {}: {reason}", path.display())))?;
        let mut hasher = blake3::Hasher::new();
        if found.is_dir() {
            archive::pack(path, links, &mut hasher).map_err(not_archived)?;
        } else if found.is_file() {
            hasher.update_reader(std::fs::File::open(path).map_err(failed)?).map_err(failed)?;
        } else {
            return Err(Failure::failed(format!("`{}` is neither a file nor a directory", path.display())));
        }
        // `.` and `..` have no file name until they are resolved.
        let named = path.file_name().map(ToOwned::to_owned);
        let named = named.or_else(|| std::fs::canonicalize(path).ok()?.file_name().map(ToOwned::to_owned));
        Ok(Self {
            path: path.to_owned(),
            file_name: named.map(|name| name.to_string_lossy().into_owned()).unwrap_or_default(),
            is_folder: found.is_dir(),
            is_executable: found.is_file() && found.mode() & 0o111 != 0,
            hash: BlobHash(*hasher.finalize().as_bytes()),
            size: hasher.count(),
            has_links: survey.has_links,
            private: match path.file_name().is_some_and(archive::is_private) {
                true => vec![path.to_owned()],
                false => survey.private.iter().map(|entry| path.join(entry)).collect(),
            },
        })
    }

    /// Prepares the content to become a shared file: warns about private entries, and follows its links if a member
    /// cannot unpack them.
    pub(crate) async fn prepare(&mut self, client: &Client) -> Result<(), Failure> {
        self.warning().into_iter().for_each(note);
        if self.has_links && !unpacks_links(client).await? {
            let path = self.path.display();
            note(format!(
                "note: the symbolic links in `{path}` become copies until every node runs narun 0.13 or later"
            ));
            *self = Self::with_links(&self.path, Links::Followed)?;
        }
        Ok(())
    }

    fn warning(&self) -> Option<String> {
        let named = self.private.iter().take(NAMED_MAX).map(|path| format!("`{}`", one_line(&path.to_string_lossy())));
        let more = self.private.get(NAMED_MAX..).filter(|more| !more.is_empty());
        let named: Vec<String> = named.chain(more.map(|more| format!("and {} more", more.len()))).collect();
        (!named.is_empty()).then(|| {
            format!(
                "warning: the upload includes {}, and nodes store shared files unencrypted\nhint: keep passwords in \
                 secrets (`narun secret import`); `narun deploy DIR` leaves `.env*` and `.git` out",
                named.join(", ")
            )
        })
    }

    /// Writes the file, or the archive of the directory.
    pub(crate) fn source(&self) -> Source {
        let (path, links) = (self.path.clone(), if self.has_links { Links::Kept } else { Links::Followed });
        match self.is_folder {
            true => Arc::new(move |sink| archive::pack(&path, links, sink)),
            false => Arc::new(move |sink| copy(std::fs::File::open(&path)?, sink)),
        }
    }

    /// Uploads the parts that the node lacks.
    pub(crate) async fn upload(&self, client: &Client) -> Result<(), Failure> {
        let (shown, source) = (self.path.display(), self.source());
        match (Sending { name: &self.file_name, hash: self.hash, size: self.size, source }).send(client).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(Failure::failed(format!("{shown} changed while it was being uploaded; nothing was deployed"))
                    .hint("try again once it has stopped changing"))
            }
            Err(Failure::Said { code, message, hint }) => {
                Err(Failure::Said { code, message: format!("cannot upload {shown}: {message}"), hint })
            }
            Err(other) => Err(other),
        }
    }
}

/// Whether all members can unpack links. If the caller may not list the members, the node refuses the file instead.
async fn unpacks_links(client: &Client) -> Result<bool, ClientError> {
    let versions = match client.nodes().await {
        Err(ClientError::Refused(_)) => vec![client.version().await?.version],
        nodes => nodes?.into_iter().filter_map(|node| node.version).collect(),
    };
    Ok(versions.iter().all(|version| Feature::FolderLinks.is_in(version)))
}

/// Copies all of `reader` to `sink`.
pub(crate) fn copy(reader: impl Read, sink: &mut dyn Write) -> io::Result<()> {
    io::copy(&mut io::BufReader::with_capacity(PIECE_LEN, reader), sink).map(drop)
}

/// Turns a reader into a stream of chunks.
pub(crate) fn pieces(reader: impl AsyncRead + Send + Unpin + 'static) -> BoxStream<'static, io::Result<Bytes>> {
    futures::stream::try_unfold(reader, async |mut reader| {
        let mut piece = bytes::BytesMut::with_capacity(PIECE_LEN);
        let len = reader.read_buf(&mut piece).await?;
        Ok(if len == 0 { None } else { Some((piece.freeze(), reader)) })
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn oversized_files_and_directories_are_refused_without_being_read() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        File::create(at("huge")).unwrap().set_len(9 << 30).unwrap();
        // Each file is below the limit, and the archive stores a link that leaves the directory as a second copy.
        fs::create_dir_all(at("site/inner")).unwrap();
        File::create(at("site/inner/half")).unwrap().set_len(9 << 29).unwrap();
        File::create(at("half")).unwrap().set_len(9 << 29).unwrap();
        std::os::unix::fs::symlink("../half", at("site/link")).unwrap();
        for name in ["huge", "site"] {
            let message = Content::look_at(&at(name)).unwrap_err().message();
            assert!(message.contains(&format!("/{name}: its size is 9")), "{message}");
        }
    }
}
