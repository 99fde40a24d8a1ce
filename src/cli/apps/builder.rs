//! Builds container images with a tool on the client, and loads them into the cluster. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;

use clap::ValueEnum;

use narun_client::Client;
use narun_core::oci::Reference;
use narun_spec::app::{ImageBuild, Part};

use super::build_context;
use super::file::AppFile;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::container;

/// The tools, in order of preference.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Builder {
    Docker,
    Podman,
    Buildah,
}

/// The pinned references of the built images, by their names in the app file.
pub(super) type Built = BTreeMap<Reference, Reference>;

/// Builds each image once, however many parts use it.
pub(super) async fn build_all(client: &Client, file: &AppFile, chosen: Option<Builder>) -> Result<Built, Failure> {
    let mut built = Built::new();
    for part in &file.app.parts {
        let Part { image_build: Some(build), spec, .. } = part else { continue };
        let Some(name) = spec.container.image.as_ref().filter(|name| !built.contains_key(*name)) else { continue };
        let build = async { chosen.map_or_else(Builder::find, Ok)?.provide(client, file, build, name).await };
        let pinned = build.await.map_err(|failure| super::up::within(part, failure))?;
        built.insert(name.clone(), pinned);
    }
    Ok(built)
}

/// The platform of the nodes, if they share one that is not this computer's, as with servers and a recent Mac.
async fn foreign_platform(client: &Client) -> Option<String> {
    let nodes = client.nodes().await.ok()?.into_iter().filter(|node| node.role == "member");
    let mut all: BTreeSet<String> = nodes.filter_map(|node| node.arch).collect();
    let arch =
        all.pop_first().filter(|arch| all.is_empty() && arch != crate::setup::arch_name(std::env::consts::ARCH))?;
    Some(format!("linux/{arch}"))
}

/// Warns of each file of secrets that `COPY .` would put into the image.
fn warn_of_secrets(file: &AppFile, build: &ImageBuild, context: &Path) {
    let names = build_context::ignore_files(build.dockerfile.as_deref().unwrap_or("Dockerfile"));
    let found = names.iter().find_map(|name| Some((name, std::fs::read_to_string(context.join(name)).ok()?)));
    let (name, rules) = found.unwrap_or((&names[2], String::new()));
    let (context, files) = (context.canonicalize().unwrap_or_default(), file.secret_files());
    let inside = files.iter().filter(|it| it.is_file()).filter_map(|it| it.strip_prefix(&context).ok());
    for path in inside.filter(|it| !build_context::excludes(&rules, it)).collect::<BTreeSet<_>>() {
        note(format!(
            "warning: `{}` has secrets, and `COPY` can put it into the image; list it in `{name}`",
            path.display()
        ));
    }
}

impl Builder {
    fn program(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    fn find() -> Result<Self, Failure> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let exists = |tool: &Self| std::env::split_paths(&path).any(|folder| folder.join(tool.program()).is_file());
        Self::value_variants().iter().copied().find(exists).ok_or_else(|| {
            Failure::failed("its image must be built, but `docker`, `podman` and `buildah` are not installed")
                .hint("install one of them, or build the image elsewhere and name only its `image`")
        })
    }

    async fn provide(
        self,
        client: &Client,
        file: &AppFile,
        build: &ImageBuild,
        name: &Reference,
    ) -> Result<Reference, Failure> {
        let context = file.resolve(&build.context);
        if !context.is_dir() {
            return Err(Failure::failed(format!("the build context `{}` is not a directory", context.display())));
        }
        warn_of_secrets(file, build, &context);
        note(format!("building `{name}` with {}", self.program()));
        let platform = match &build.platform {
            None => foreign_platform(client).await,
            named => named.clone(),
        };
        let build = &ImageBuild { platform, ..build.clone() };
        self.run(self.build_args(build, &context, name)).await?;
        let folder = tempfile::tempdir()
            .map_err(|error| Failure::failed(format!("cannot create a directory for the image: {error}")))?;
        let archive = folder.path().join("image.tar");
        self.run(match self {
            Self::Buildah => ["push", "--quiet", &name.to_string(), &format!("docker-archive:{}", archive.display())]
                .map(OsString::from)
                .into(),
            Self::Docker | Self::Podman => {
                vec!["save".into(), "--output".into(), archive.clone().into(), name.to_string().into()]
            }
        })
        .await?;
        container::load(client, &archive, name).await
    }

    fn build_args(self, build: &ImageBuild, context: &Path, name: &Reference) -> Vec<OsString> {
        let ImageBuild { context: _, dockerfile, target, args, platform, always_pulls, skips_cache } = build;
        let mut words = vec!["build".to_owned(), format!("--tag={name}")];
        if self != Self::Docker {
            // Only Docker's format keeps `HEALTHCHECK`. Without cached layers, every build would be a new image.
            words.extend(["--format=docker", "--layers"].map(str::to_owned));
        }
        words.extend(dockerfile.iter().map(|file| format!("--file={}", context.join(file).display())));
        words.extend(target.iter().map(|target| format!("--target={target}")));
        words.extend(platform.iter().map(|platform| format!("--platform={platform}")));
        words.extend(args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
        words.extend(always_pulls.then(|| if self == Self::Docker { "--pull" } else { "--pull-always" }.to_owned()));
        words.extend(skips_cache.then(|| "--no-cache".to_owned()));
        words.into_iter().map(OsString::from).chain([context.into()]).collect()
    }

    /// Runs the tool. Its progress goes to standard error, so that standard output has only narun's result.
    async fn run(self, args: Vec<OsString>) -> Result<(), Failure> {
        let (program, verb) = (self.program(), args[0].display());
        let mut command = tokio::process::Command::new(program);
        let status =
            command.args(&args).stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true).status().await;
        match status.map_err(|error| Failure::failed(format!("cannot run `{program}`: {error}")))? {
            status if status.success() => Ok(()),
            status => Err(Failure::failed(format!("`{program} {verb}` failed ({status}); nothing was changed"))
                .hint("its output is above; `--builder` selects another tool")),
        }
    }
}
