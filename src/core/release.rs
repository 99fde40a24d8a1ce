//! Releases: folders that are deployed in place of a binary. Pure.
//!
//! A release is stored as several blobs. Its *index* lists the entries and identifies the release, and its *parts* hold
//! the content of the files. `narun-folders` defines both formats.

use std::path::{Path, PathBuf};

use crate::ids::BlobHash;
use crate::plan::LaunchPlan;
use crate::ports::filled;

/// The maximum number of parts of a release. With the index, they fit into the blobs of one job.
pub const PARTS_MAX: usize = 63;

/// The variable that names the release directory.
pub const RELEASE_VARIABLE: &str = "NARUN_RELEASE";

/// The name prefix of a release's writable copy in a working directory.
pub const COPY_PREFIX: &str = ".release-";

/// The cache in the working directory of a build.
pub const BUILD_CACHE: &str = ".cache";

/// A blob of a release.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Blob {
    #[n(0)]
    pub hash: BlobHash,
    /// In bytes.
    #[n(1)]
    pub size: u64,
}

/// What a revision knows of a release besides its index.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Release {
    #[n(0)]
    pub parts: Vec<Blob>,
    /// The git commit of the deployed folder.
    #[n(1)]
    pub commit: Option<String>,
    /// Set if the release is the result of a build.
    #[n(2)]
    pub built: Option<Built>,
}

/// The inputs of a build.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Built {
    /// The index of the deployed folder. Its parts are not kept.
    #[n(0)]
    pub source: Blob,
    #[n(1)]
    pub command: String,
}

/// A release for a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenRelease {
    /// The unpacked release, `bin/<hash>` in the data directory.
    #[n(0)]
    #[cbor(with = "crate::plan::path")]
    pub folder: PathBuf,
    /// Whether the program gets a copy in its working directory instead.
    #[n(1)]
    pub is_writable: bool,
    /// Whether the program is a build, whose copy becomes a new release.
    #[n(2)]
    pub is_build: bool,
}

impl GivenRelease {
    /// The directory that a program with this working directory sees.
    pub fn directory(&self, work_dir: &Path) -> PathBuf {
        let hash = self.folder.file_name().unwrap_or_default().to_string_lossy();
        match self.is_writable {
            true => work_dir.join(format!("{COPY_PREFIX}{hash:.10}")),
            false => self.folder.clone(),
        }
    }
}

impl LaunchPlan {
    /// The directory of the plan's release, as the program sees it.
    pub fn release_dir(&self) -> Option<PathBuf> {
        Some(self.release.as_ref()?.directory(&self.work_dir))
    }

    /// The directory that becomes a release if the program succeeds.
    pub fn build_dir(&self) -> Option<PathBuf> {
        self.release_dir().filter(|_| self.release.as_ref().is_some_and(|release| release.is_build))
    }

    /// Makes the release the default directory, sets its variables, and substitutes references to them in arguments and
    /// variables. The ports must already be assigned.
    pub fn tell_release(&mut self) {
        let Some(directory) = self.release_dir().map(|path| path.to_string_lossy().into_owned()) else { return };
        let value = |wanted: &str| self.env.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        let port = value("PORT").or_else(|| Some(self.ports.first()?.inner()?.to_string()));
        let mut known = vec![(RELEASE_VARIABLE.to_owned(), directory.clone())];
        known.extend(port.map(|port| ("PORT".to_owned(), port)));
        known.push(("NARUN_INSTANCE_ROOT".to_owned(), self.work_dir.to_string_lossy().into_owned()));
        self.env.retain(|(name, _)| !known.iter().any(|(own, _)| own == name));
        let texts = self.args.iter_mut().chain(self.env.iter_mut().map(|(_, value)| value));
        texts.for_each(|text| *text = filled(text, &known));
        self.env.extend(known);
        self.directory.get_or_insert(directory);
    }
}
