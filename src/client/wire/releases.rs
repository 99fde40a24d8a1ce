//! Releases, which are deployed folders, and their builds.

use serde::{Deserialize, Serialize};

use super::ImageRef;
use super::jobs::Job;

/// A blob of a release.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ReleaseBlob {
    /// BLAKE3 of its content.
    pub hash: String,
    /// In bytes.
    pub size: u64,
}

/// A deployed folder. The image that has this key names the folder's index.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Release {
    /// The blobs with the content of the files.
    pub parts: Vec<ReleaseBlob>,
    /// The git commit of the folder, followed by `-dirty` if it had uncommitted changes.
    #[serde(default)]
    pub commit: Option<String>,
    /// The inputs of the build whose result this is.
    #[serde(default)]
    pub built: Option<Built>,
}

/// The inputs of a build.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Built {
    /// The index of the deployed folder.
    pub source: ReleaseBlob,
    /// The field `build`.
    pub command: String,
}

impl ImageRef {
    /// The hash and size of every blob that belongs to the image.
    pub fn blobs(&self) -> impl Iterator<Item = (&String, u64)> {
        let rest = self.release.iter().flat_map(|it| it.parts.iter().chain(it.built.as_ref().map(|it| &it.source)));
        let index = self.container.iter().map(|it| &it.index).filter(|index| index.hash != self.hash);
        let layers = self.container.iter().flat_map(|it| &it.layers).map(|layer| (&layer.hash, layer.size));
        std::iter::once((&self.hash, self.size))
            .chain(rest.chain(index).map(|blob| (&blob.hash, blob.size)))
            .chain(layers)
    }
}

/// The request to build a folder for a service.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct NewBuild {
    /// The service's specification, YAML or JSON.
    pub spec: String,
    /// The folder, which must have been uploaded before.
    pub source: ImageRef,
    /// The specification's `image`, as a pull has returned it. If it is left out, the node pulls it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<ImageRef>,
    /// The platforms for which the client already has a result, such as `linux/amd64`. They get no job and no image.
    #[serde(default)]
    pub except: Vec<String>,
}

/// The query of a request for builds.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct BuildOptions {
    /// Run the builds even if earlier ones had the same inputs.
    pub rebuild: bool,
}

/// A build for one platform.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Build {
    /// Such as `linux/amd64`.
    pub platform: String,
    /// The job of the build. Null if an earlier result is reused.
    pub job: Option<Job>,
    /// The result, for `images` of a deploy. Unless it is deployed, it is kept for six hours.
    pub image: Option<ImageRef>,
}

/// Selects the files of a revision.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default, deny_unknown_fields)]
pub struct FilesWanted {
    /// The revision's ID or number. The default is the current revision.
    pub revision: Option<String>,
    /// List only the differences from this revision.
    pub since: Option<String>,
}

/// A file, directory or link of a revision's folder, before its build, or of one of its mounts.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct RevisionFile {
    /// Relative to the folder, or the path of a mount. The path of a directory ends with `/`.
    pub path: String,
    /// Whether the file comes from `mounts`.
    pub mounted: bool,
    /// In bytes.
    pub size: u64,
    pub executable: bool,
    /// BLAKE3 of the content of a file.
    pub hash: Option<String>,
    /// The target of a link.
    pub target: Option<String>,
    /// How the file differs from the revision in `since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<FileChange>,
}

#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum FileChange {
    Added,
    Changed,
    Removed,
}

impl RevisionFile {
    /// The files that differ between two lists, sorted by path.
    pub fn changes(before: Vec<Self>, after: Vec<Self>) -> Vec<Self> {
        let key = |file: &Self| (file.mounted, file.path.clone());
        let mut before: std::collections::BTreeMap<_, _> = before.into_iter().map(|file| (key(&file), file)).collect();
        let mut changes = Vec::new();
        for file in after {
            match before.remove(&key(&file)) {
                Some(earlier) if earlier == file => {}
                Some(_) => changes.push(Self { change: Some(FileChange::Changed), ..file }),
                None => changes.push(Self { change: Some(FileChange::Added), ..file }),
            }
        }
        changes.extend(before.into_values().map(|file| Self { change: Some(FileChange::Removed), ..file }));
        changes.sort_by_cached_key(key);
        changes
    }
}
