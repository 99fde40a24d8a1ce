//! What a deploy runs: binaries, a folder, or a program of the hosts or of a container image. Wiring.

use std::collections::BTreeMap;
use std::path::PathBuf;

use narun_client::Client;
use narun_client::wire::states::RevisionStatus;
use narun_client::wire::{ImageRef, Revision};
use narun_core::ids::FileName;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_spec::{Privileges, ServiceSpec};

use super::binaries::{self, Binary};
use super::build::{Inputs, build};
use super::folder::Folder;
use super::images_of;
use super::selection::Exclusions;
use super::upload::Content;
use crate::console::failure::Failure;
use crate::console::output::note;

/// An inspected program.
#[derive(Debug, Default)]
pub(crate) struct Program {
    binaries: Vec<Binary>,
    pub(crate) folder: Option<Folder>,
    is_uploaded: bool,
    /// The results of builds, by their command, privileges, container images and secrets, and then by platform. The
    /// services of an app share them.
    built: BTreeMap<BuildKey, BTreeMap<String, ImageRef>>,
}

type BuildKey = (String, Privileges, Vec<String>, Option<Vec<String>>, Vec<(String, String)>);

impl Program {
    /// Whether these paths name a folder.
    pub(crate) fn is_folder(paths: &[PathBuf]) -> bool {
        paths.iter().any(|path| path.is_dir())
    }

    /// Reads binaries or one folder. Without paths, the program is on the hosts. With `has_interpreter`, any file is
    /// accepted as a binary.
    pub(crate) fn look_at(paths: &[PathBuf], has_interpreter: bool) -> Result<Self, Failure> {
        Self::look_at_without(paths, has_interpreter, &Exclusions::default())
    }

    /// Like [`look_at`](Self::look_at), with an app's exclusions.
    pub(crate) fn look_at_without(
        paths: &[PathBuf],
        has_interpreter: bool,
        exclusions: &Exclusions,
    ) -> Result<Self, Failure> {
        match paths {
            [path] if path.is_dir() => Ok(Self { folder: Some(Folder::look_at(path, exclusions)?), ..Self::default() }),
            _ if Self::is_folder(paths) => {
                Err(Failure::usage("a folder cannot be deployed together with other programs")
                    .hint("put them into the folder, or add them with `--file`"))
            }
            _ => Ok(Self { binaries: binaries::look_at(paths, has_interpreter)?, ..Self::default() }),
        }
    }

    /// Applies [`ServiceSpec::resolve_command`], which older nodes do not. Returns the files that replace the binaries.
    pub(crate) fn resolve_command(&mut self, spec: &mut ServiceSpec) -> Result<Vec<(FileName, Content)>, Failure> {
        let image = |binary: &Binary, platform: &Platform| Image {
            platform: platform.clone(),
            hash: binary.hash,
            size: binary.size,
            file_name: binary.file_name.clone(),
            release: None,
            container: None,
        };
        let images = self.binaries.iter().flat_map(|one| one.platforms.iter().map(move |it| image(one, it)));
        let mounted = spec.resolve_command(&mut images.collect()).map_err(Failure::usage)?;
        let mut files = Vec::new();
        for (name, image) in mounted {
            for binary in self.binaries.extract_if(.., |binary| binary.hash == image.hash) {
                let path = binary.path.display();
                note(format!(
                    "note: `command` runs the script in `args`, so `{path}` is only placed in the working directory"
                ));
                files.push((name.clone(), binary.content()));
            }
        }
        Ok(files)
    }

    pub(crate) fn default_tag(&self) -> Option<String> {
        self.folder.as_ref().map(Folder::default_tag)
    }

    /// The first line of each script, by hash.
    pub(crate) fn first_lines(&self) -> BTreeMap<String, String> {
        self.binaries.iter().filter_map(|one| Some((one.hash.to_string(), one.first_line.clone()?))).collect()
    }

    /// The images for a dry run. A folder stands in for the result of its build, unless the current revision has that.
    /// `pulled` is the specification's container image.
    pub(crate) fn images(&self, spec: &ServiceSpec, history: &[Revision], pulled: &[ImageRef]) -> Vec<ImageRef> {
        let Some(source) = self.folder.as_ref().map(Folder::image) else {
            return match self.binaries.is_empty() {
                true => pulled.to_vec(),
                false => self.binaries.iter().flat_map(images_of).collect(),
            };
        };
        let is_result = |image: &ImageRef| {
            let built = image.release.as_ref().and_then(|release| release.built.as_ref());
            let is_in_same = match pulled {
                [] => image.container.is_none(),
                _ => pulled.iter().any(|one| one.container == image.container),
            };
            is_in_same
                && built
                    .is_some_and(|it| it.source.hash == source.hash && Some(&it.command) == spec.release.build.as_ref())
        };
        let current = current_images(history);
        match pulled {
            _ if current.iter().any(is_result) => current.to_vec(),
            [] => vec![source],
            _ => pulled.iter().map(|image| source.inside(image)).collect(),
        }
    }

    /// Uploads the program, runs its build if it has one, and returns the images for the deploy.
    pub(crate) async fn provide(
        &mut self,
        client: &Client,
        spec: &ServiceSpec,
        history: &[Revision],
        pulled: &[ImageRef],
        inputs: &Inputs,
    ) -> Result<Vec<ImageRef>, Failure> {
        if !std::mem::replace(&mut self.is_uploaded, true) {
            for binary in &self.binaries {
                binary.content().upload(client).await?;
            }
            if let Some(folder) = &self.folder {
                folder.upload(client, current_images(history)).await?;
            }
        }
        let (Some(folder), Some(command)) = (&self.folder, &spec.release.build) else {
            return Ok(self.images(spec, history, pulled));
        };
        let key = (
            command.clone(),
            spec.privileges(),
            pulled.iter().map(|image| image.hash.clone()).collect(),
            spec.release.build_secrets.clone(),
            spec.build_variables()
                .filter(|it| is_embedded(&it.name, command))
                .map(|it| (it.name.clone(), it.value.clone()))
                .collect(),
        );
        build(client, spec, (folder.image(), pulled), inputs, self.built.entry(key).or_default()).await
    }
}

/// Whether a build probably uses a variable, so that parts with different values cannot share its result. Front-end
/// tools embed the variables with these names.
fn is_embedded(variable: &str, command: &str) -> bool {
    command.contains(variable)
        || variable.contains("PUBLIC_")
        || ["VITE_", "REACT_APP_", "VUE_APP_", "GATSBY_"].iter().any(|prefix| variable.starts_with(prefix))
}

fn current_images(history: &[Revision]) -> &[ImageRef] {
    let current = history.iter().find(|revision| revision.status == RevisionStatus::Current);
    current.map_or(&[], |revision| &revision.images)
}
