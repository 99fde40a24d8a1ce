//! Reads a folder as a release, and uploads it. Shell.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use narun_client::Client;
use narun_client::wire::ImageRef;
use narun_core::ids::BlobHash;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::release::Release;
use narun_describe::images::image_ref;
use narun_folders::beneath::Folder as OpenFolder;
use narun_folders::release::{self, Index};

use super::selection::{self, Exclusions, Selection, tell};
use super::send::{Sending, Source, check_size};

use crate::console::failure::Failure;

use crate::console::progress::Progress;

/// The number of digits of a commit or hash in a default tag.
const TAG_DIGITS: usize = 10;

/// The suffix of a commit whose folder has other content.
const DIRTY: &str = "-dirty";

/// An inspected folder.
#[derive(Clone, Debug)]
pub(crate) struct Folder {
    path: PathBuf,
    root: Arc<OpenFolder>,
    pub(crate) index: Arc<Index>,
    encoded: Arc<Vec<u8>>,
    image: Image,
}

impl Folder {
    /// Reads and hashes all files, and reports what is left out.
    pub(crate) fn look_at(path: &Path, exclusions: &Exclusions) -> Result<Self, Failure> {
        let failed =
            |error: &dyn std::fmt::Display| Failure::failed(format!("cannot deploy {}: {error}", path.display()));
        let mut selection = Selection::of(path, exclusions).map_err(|error| failed(&error))?;
        let whole = selection.folder().to_owned();
        let root = OpenFolder::open(&whole).map_err(|error| failed(&error))?;
        let mut is_kept = |path: &Path, is_folder| selection.keeps(path, is_folder);
        let mut listing = release::list(&root, &whole, &mut is_kept).map_err(|error| failed(&error))?;
        check_size(listing.size())
            .map_err(|reason| failed(&reason).hint("list what to leave out in `.narunignore`"))?;
        selection.report();
        let private = selection.private(listing.files());
        listing.make_private(|path| private.contains(path));
        let advice = "nodes store them unencrypted, for the instances alone; `.narunignore` leaves a file out";
        tell("warning: the release has files that seem private:", &private, advice);
        tell("note: left out", &listing.special, "a release has only files, directories and links");
        let leaving: Vec<PathBuf> = listing.leaving_links().map(Path::to_owned).collect();
        tell("warning: these links lead out of the folder:", &leaving, "their targets are not uploaded");
        let progress = Progress::new(&format!("reading {}", path.display()), listing.size());
        let index = listing.read(&root, &mut |len| progress.sent(len)).map_err(|error| failed(&error))?;
        progress.done();
        let encoded = index.encode();
        let parts = index.parts.iter().map(|part| part.blob).collect();
        let image = Image {
            platform: Platform::any(),
            hash: BlobHash::of(&encoded),
            size: encoded.len() as u64,
            file_name: whole.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            release: Some(Release { parts, commit: commit_of(&whole), built: None }),
            container: None,
        };
        Ok(Self {
            path: path.to_owned(),
            root: Arc::new(root),
            index: Arc::new(index),
            encoded: Arc::new(encoded),
            image,
        })
    }

    pub(crate) fn image(&self) -> ImageRef {
        image_ref(&self.image)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        self.image.release.as_ref()?.commit.as_deref()
    }

    /// The start of the commit, or else of the release's hash.
    pub(crate) fn default_tag(&self) -> String {
        let name = self.commit().map_or_else(|| self.image.hash.to_string(), str::to_owned);
        format!("{name:.TAG_DIGITS$}{}", if name.ends_with(DIRTY) { DIRTY } else { "" })
    }

    /// Uploads what the node lacks. `kept` are images whose blobs the cluster keeps.
    pub(crate) async fn upload(&self, client: &Client, kept: &[ImageRef]) -> Result<(), Failure> {
        let part = |(blob, range): (narun_core::release::Blob, std::ops::Range<usize>)| {
            let (root, index) = (self.root.clone(), self.index.clone());
            let source: Source = Arc::new(move |sink| release::write_part(&root, &index.items[range.clone()], sink));
            (blob.hash, blob.size, source)
        };
        let encoded = self.encoded.clone();
        let index: Source = Arc::new(move |sink| io::Write::write_all(sink, &encoded));
        let blobs: Vec<_> = self.index.ranges().map(part).chain([(self.image.hash, self.image.size, index)]).collect();
        let progress = Progress::new(&self.image.file_name, blobs.iter().map(|(_, size, _)| size).sum());
        for (hash, size, source) in blobs {
            let text = hash.to_string();
            let is_kept = kept.iter().flat_map(ImageRef::blobs).any(|(kept, _)| *kept == text);
            let is_there = is_kept && client.blob(hash).await?.is_some();
            let sending = Sending { name: &self.image.file_name, hash, size, source, manifest: None };
            if !is_there && !sending.send_as_part(client).await? {
                let text = format!("{} changed while it was being uploaded; nothing was deployed", self.path.display());
                return Err(Failure::failed(text).hint("try again once it has stopped changing"));
            }
            progress.sent(usize::try_from(size).unwrap_or(usize::MAX));
        }
        progress.done();
        Ok(())
    }
}

/// The commit that is checked out in a folder, if git is installed and the folder is in a repository.
pub(crate) fn commit_of(folder: &Path) -> Option<String> {
    let git = |args: &[&str]| git_output(folder, args);
    let commit =
        git(&["rev-parse", "--verify", "HEAD"]).filter(|it| it.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
    let is_dirty = git(&["status", "--porcelain", "--", "."]).is_none_or(|changes| !changes.is_empty());
    Some(if is_dirty { commit + DIRTY } else { commit })
}

/// The start of the first line of that commit's message.
pub(crate) fn message_of(folder: &Path) -> Option<String> {
    /// More than nodes store, and short enough for a URL.
    const LEN_MAX: usize = 250;
    let subject = git_output(folder, &["log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%s"])?;
    Some(subject.chars().take(LEN_MAX).collect()).filter(|subject: &String| !subject.is_empty())
}

fn git_output(folder: &Path, args: &[&str]) -> Option<String> {
    let output = selection::git(folder).args(args).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
