//! Uploads files and directories to a node. Shell.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt};

use narun_blobs_core::manifest::Manifest;
use narun_client::{Client, ClientError};
use narun_core::feature::Feature;
use narun_core::ids::BlobHash;
use narun_folders::archive::{self, Links, Modes};

use super::selection::{Exclusions, Selection, is_env_file, tell};
use super::send::{Sending, Source, check_size};
use crate::console::failure::Failure;
use crate::console::output::note;

/// The size of one read from a file.
const PIECE_LEN: usize = 256 * 1024;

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
    /// The files that seem to hold credentials.
    pub(crate) private: Vec<PathBuf>,
    /// The entries of the directory that are not uploaded.
    pub(crate) left_out: BTreeSet<PathBuf>,
    pub(crate) modes: Modes,
    /// The unusual mode of a single file, if modes are kept.
    pub(crate) mode: Option<u32>,
    pub(crate) manifest: Option<Arc<Manifest>>,
}

impl Content {
    /// Checks the size, then reads and hashes all the content, so that read errors are found before anything is sent.
    pub(crate) fn look_at(path: &Path, exclusions: &Exclusions) -> Result<Self, Failure> {
        Self::with_modes(path, exclusions, Modes::Executable)
    }

    pub(crate) fn with_modes(path: &Path, exclusions: &Exclusions, modes: Modes) -> Result<Self, Failure> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Failure::failed(format!("`{}` does not exist", path.display())),
            _ => Failure::failed(format!("cannot read `{}`: {error}", path.display())),
        };
        let found = std::fs::metadata(path).map_err(failed)?;
        let not_archived = |error: io::Error| Failure::failed(format!("cannot archive the directory: {error}"));
        let refused = |error| Failure::failed(format!("cannot upload {}: {error}", path.display()));
        let mut selection = found.is_dir().then(|| Selection::of(path, exclusions)).transpose().map_err(refused)?;
        let mut left_out = BTreeSet::new();
        let survey = selection.as_mut().map(|selection| {
            let mut is_kept = |entry: &Path, is_folder| {
                // An archive has the content of a link that leaves the directory.
                let is_link_to_secret =
                    || path.join(entry).canonicalize().is_ok_and(|it| exclusions.files.contains(&it));
                let is_kept = selection.keeps(entry, is_folder) && !is_link_to_secret();
                left_out.extend((!is_kept).then(|| entry.to_owned()));
                is_kept
            };
            archive::survey(path, Links::Kept, &mut is_kept)
        });
        let survey = survey.transpose().map_err(not_archived)?;
        selection.iter().for_each(Selection::report);
        let size = survey.as_ref().map_or(found.len(), |survey| survey.content_len);
        let survey = survey.unwrap_or_default();
        check_size(size).map_err(|reason| Failure::failed(format!("cannot upload {}: {reason}", path.display())))?;
        let mut hasher = blake3::Hasher::new();
        if found.is_dir() {
            pack(path, (Links::Kept, modes), &left_out, &mut hasher).map_err(not_archived)?;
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
            private: match selection {
                Some(selection) => {
                    let private = selection.private(survey.files.iter().map(|(path, mode)| (&**path, *mode)));
                    private.iter().map(|entry| path.join(entry).components().collect()).collect()
                }
                None => is_env_file(path).then(|| path.components().collect()).into_iter().collect(),
            },
            left_out,
            modes,
            manifest: None,
            mode: archive::unusual_mode(found.mode()).filter(|_| found.is_file() && modes == Modes::Unusual),
        })
    }

    /// Prepares the content to become a shared file: warns about private entries, and follows its links if a member
    /// cannot unpack them.
    pub(crate) async fn prepare(&mut self, client: &Client) -> Result<(), Failure> {
        let advice = "nodes store shared files unencrypted; keep passwords in secrets (`narun secret import`)";
        tell("warning: the upload includes", &self.private, advice);
        if self.has_links && !all_members_have(client, Feature::FolderLinks).await? {
            let path = self.path.display();
            note(format!(
                "note: the symbolic links in `{path}` become copies until every node runs narun 0.13 or later"
            ));
            let mut hasher = blake3::Hasher::new();
            pack(&self.path, (Links::Followed, self.modes), &self.left_out, &mut hasher)
                .map_err(|error| Failure::failed(format!("cannot archive the directory: {error}")))?;
            (self.hash, self.size, self.has_links) = (BlobHash(*hasher.finalize().as_bytes()), hasher.count(), false);
        }
        Ok(())
    }

    /// Writes the file, or the archive of the directory.
    pub(crate) fn source(&self) -> Source {
        let (path, links) = (self.path.clone(), if self.has_links { Links::Kept } else { Links::Followed });
        let (left_out, modes) = (self.left_out.clone(), self.modes);
        match self.is_folder {
            true => Arc::new(move |sink| pack(&path, (links, modes), &left_out, sink)),
            false => Arc::new(move |sink| copy(std::fs::File::open(&path)?, sink)),
        }
    }

    /// Uploads the parts that the node lacks.
    pub(crate) async fn upload(&self, client: &Client) -> Result<(), Failure> {
        let (shown, source, manifest) = (self.path.display(), self.source(), self.manifest.as_deref());
        match (Sending { name: &self.file_name, hash: self.hash, size: self.size, source, manifest }).send(client).await
        {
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

fn pack(path: &Path, how: (Links, Modes), left_out: &BTreeSet<PathBuf>, sink: impl Write) -> io::Result<()> {
    archive::pack_only(path, how, &mut |entry, _| !left_out.contains(entry), sink)
}

/// Whether all members have a feature. If the caller may not list the members, only this node counts.
pub(crate) async fn all_members_have(client: &Client, feature: Feature) -> Result<bool, ClientError> {
    let versions = match client.nodes().await {
        Err(ClientError::Refused(_)) => vec![client.version().await?.version],
        nodes => nodes?.into_iter().filter_map(|node| node.version).collect(),
    };
    Ok(versions.iter().all(|version| feature.is_in(version)))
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
    fn a_mounted_directory_has_the_exclusions_of_a_release() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let node = narun_core::layout::Layout::new(root.join("config/node"));
        let files = ["config/kept", "config/.env", "config/prod.env", "config/a.dump"].map(|name| root.join(name));
        fs::create_dir_all(node.root()).unwrap();
        files.iter().chain(&[node.identity(), node.database()]).for_each(|file| fs::write(file, "x").unwrap());
        std::os::unix::fs::symlink(&files[2], root.join("config/link")).unwrap();
        fs::write(root.join(".narunignore"), "*.dump").unwrap();
        let exclusions = Exclusions { files: vec![files[2].clone()], project: Some(root.clone()) };
        let content = Content::look_at(&root.join("config"), &exclusions).unwrap();
        assert_eq!(content.left_out, [".env", "a.dump", "link", "node", "prod.env"].map(PathBuf::from).into());
        assert!(Content::look_at(node.root(), &exclusions).is_err());
    }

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
            let message = Content::look_at(&at(name), &Exclusions::default()).unwrap_err().message();
            assert!(message.contains(&format!("/{name}: its size is 9")), "{message}");
        }
    }
}
