//! Finds and reads the file of an app. Shell.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use narun_spec::app::{self, App, Variant, compose};
use narun_spec::{FileKind, Mistakes};

use super::compose::{ComposeArgs, Project};
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::selection::Exclusions;
use crate::deploy::spec::{indented, text_of};
use crate::local::input_file::{self, shown};
use crate::local::{env_files, home};

/// The files that describe the app in a folder, in order of preference. A Compose file comes after them, because a
/// project that has both often uses it only for development.
const NAMES: [&str; 3] = ["narun.yaml", "narun.yml", PROCFILE];

const PROCFILE: &str = "Procfile";

/// Files that describe a project to other tools.
const PROJECT_FILES: [&str; 7] =
    ["Dockerfile", "Containerfile", "package.json", "requirements.txt", "Gemfile", "go.mod", "Cargo.toml"];

/// How many levels below a folder are searched for other app files, as in `deploy/staging/narun.yaml`.
const APP_FILES_DEPTH: usize = 3;

/// A validated app file.
pub(super) struct AppFile {
    path: PathBuf,
    /// The folder to which the paths in the file are relative.
    folder: PathBuf,
    /// The file in narun's form.
    pub(super) text: String,
    pub(super) app: App,
    /// Whether the app lacks the variables of its `secretsFile`, and keeps the stored ones.
    pub(super) keeps_secrets: bool,
    pub(super) is_procfile: bool,
    /// The files of Compose secrets, as written.
    compose_secrets: Vec<String>,
}

/// Why a file cannot be deployed.
pub(super) struct Unusable {
    pub(super) failure: Failure,
    /// The app's name, and the conversion of the keys that are supported.
    pub(super) converted: Option<(String, String)>,
}

impl From<Failure> for Unusable {
    fn from(failure: Failure) -> Self {
        Self { failure, converted: None }
    }
}

/// The description of an app.
pub(super) enum Found<'a> {
    Compose(Project<'a>),
    /// A `narun.yaml` or a Procfile.
    Text(PathBuf, String),
}

impl<'a> Found<'a> {
    /// Finds a file, or the app file in a folder.
    pub(super) fn at(given: &Path, options: &'a ComposeArgs) -> Result<Self, Failure> {
        let mut path = home::expanded(options.files.first().map_or(given, PathBuf::as_path).to_owned());
        if path.is_dir() {
            let find = |names: &[&str]| names.iter().map(|name| path.join(name)).find(|file| file.exists());
            match (find(&NAMES), find(&compose::NAMES)) {
                (Some(own), other) if other.is_none() || !options.is_given() => path = own,
                (_, Some(file)) => return Ok(Self::Compose(Project::new(file, None, options))),
                _ => {
                    let names = "no `narun.yaml`, no `compose.yaml` and no `Procfile`";
                    let hint =
                        "`narun init` writes a `narun.yaml` for it; `narun up FILE` reads a file of another name";
                    return Err(Failure::failed(format!("`{}` has {names}", path.display())).hint(hint));
                }
            }
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if PROJECT_FILES.contains(&&*name) {
            return Err(Failure::failed(format!("{} is not an app file", shown(&path)))
                .hint("run `narun init` in its folder to write a `narun.yaml`, and then `narun up`"));
        }
        let text = text_of(&path)?;
        let is_own = name.starts_with("narun.") || name.starts_with(PROCFILE);
        if !is_own && (options.is_given() || name.contains("compose") || FileKind::of(&text) == Some(FileKind::Compose))
        {
            return Ok(Self::Compose(Project::new(path, Some(text), options)));
        }
        if options.need_compose() {
            let message = format!("{} is not a Compose file, so the Compose options do not apply", shown(&path));
            return Err(Failure::usage(message)
                .hint("`environments` in a `narun.yaml` vary an app, with `narun up --env NAME`"));
        }
        Ok(Self::Text(path, text))
    }
}

impl AppFile {
    pub(super) fn of_compose(project: &Project<'_>, deployed: &compose::Deployed) -> Result<Self, Unusable> {
        let (path, folder) = (project.path.clone(), folder_of(&project.path));
        let failed = |what: &str, it: &Mistakes| Failure::failed(format!("{what} {}:\n{}", shown(&path), indented(it)));
        let converted = project.convert(deployed);
        let compose::Converted { name, yaml, secrets, secret_files, notes, refused, has_unsupported, .. } =
            converted.map_err(|mistakes| failed("invalid Compose file", &mistakes))?;
        notes.iter().for_each(|text| note(format!("note: {text}")));
        let app = match refused {
            Some(refused) if !has_unsupported => Err(failed("cannot deploy", &refused)),
            Some(refused) => Err(failed("cannot deploy", &refused)
                .hint("change these keys, or remove them with `!reset` in a further file: `-f FILE -f FURTHER`")),
            None => env_files::beside(&path, |files| App::parse_with(&yaml, files)).map_err(|mistakes| {
                failed("invalid app, converted from", &mistakes).hint("`narun up --print` shows the converted file")
            }),
        };
        let mut app = app.map_err(|failure| Unusable { failure, converted: Some((name.to_string(), yaml.clone())) })?;
        app.secrets.extend(secrets);
        Ok(Self {
            path,
            folder,
            text: yaml,
            app,
            keeps_secrets: false,
            is_procfile: false,
            compose_secrets: secret_files,
        })
    }

    /// Reads a `narun.yaml` or a Procfile. With `keeps_secrets`, it does not read the `secretsFile`.
    pub(super) fn of_text(
        path: PathBuf,
        mut text: String,
        variant: &Variant,
        keeps_secrets: bool,
    ) -> Result<Self, Failure> {
        let folder = folder_of(&path);
        let with = variant.environment.as_ref().map(|it| format!(" for the environment `{it}`")).unwrap_or_default();
        let invalid = |it| Failure::failed(format!("invalid app file {}{with}:\n{}", shown(&path), indented(&it)));
        let is_procfile =
            path.file_stem().is_some_and(|stem| stem == PROCFILE) || FileKind::of(&text) == Some(FileKind::Procfile);
        if is_procfile {
            let whole = folder.canonicalize().unwrap_or_default();
            let of_folder = || whole.file_name().and_then(|name| app::name_of_folder(&name.to_string_lossy()));
            let name = variant.name.clone().or_else(of_folder).ok_or_else(|| {
                Failure::failed(format!("cannot name the app after the folder `{}`", whole.display()))
                    .hint("name it with `--name`")
            })?;
            text = app::from_procfile(&name, &text, folder.join(".env").is_file()).map_err(invalid)?;
        }
        let is_absent = |file: &String| {
            let found = folder.join(home::expanded(file.into())).symlink_metadata();
            found.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        };
        let skipped = variant.secrets_file(&text).filter(|file| keeps_secrets || is_absent(file));
        let app = env_files::beside_without(&path, skipped.as_deref(), |files| App::parse_as(&text, files, variant));
        let app = app.map_err(invalid)?;
        if *variant != Variant::default() {
            text = variant.text(&text).unwrap_or(text);
        }
        let keeps_secrets = skipped.is_some() || (is_procfile && app.secrets_file.is_none());
        let file = Self { path, folder, text, app, keeps_secrets, is_procfile, compose_secrets: Vec::new() };
        if !keeps_secrets {
            file.check_variables()?;
        }
        Ok(file)
    }

    pub(super) fn check_variables(&self) -> Result<(), Failure> {
        let invalid = |it| Failure::failed(format!("invalid app file {}:\n{}", shown(&self.path), indented(&it)));
        self.app.check_variables().map_err(invalid)
    }

    /// The absolute paths of the files that this app declares as secret, or another app file near it or its sources.
    pub(super) fn secret_files(&self) -> Vec<PathBuf> {
        let sources = self.app.parts.iter().flat_map(|part| &part.source).map(|path| self.resolve(path));
        let roots: BTreeSet<PathBuf> = sources.chain([self.folder.clone()]).flat_map(|it| it.canonicalize()).collect();
        let files = roots.iter().flat_map(|root| yaml_files(root, APP_FILES_DEPTH));
        let others = files.chain(self.path.is_file().then(|| self.path.clone())).flat_map(|path| {
            let text = input_file::read(&path, env_files::FILE_LEN_MAX).ok().filter(|it| it.contains("secretsFile"));
            let named = app::secrets_files_of(&text.unwrap_or_default());
            named.into_iter().map(move |name| folder_of(&path).join(home::expanded(name.into())))
        });
        let own = self.app.secrets_file.iter().chain(&self.compose_secrets).map(|path| self.resolve(path));
        others.chain(own).flat_map(|path| with_target(&path)).collect()
    }

    /// What releases and mounts leave out. A release also lacks this file and its variants, so that a change of one
    /// part's settings does not restart the others.
    pub(super) fn exclusions(&self) -> (Exclusions, Exclusions) {
        let files = self.secret_files();
        let is_variant = |path: &PathBuf| path.file_name().is_some_and(|it| it.to_string_lossy().starts_with("narun."));
        let variants = self.folder.canonicalize().into_iter().flat_map(|it| yaml_files(&it, 0)).filter(is_variant);
        let of_releases = files.iter().cloned().chain(with_target(&self.path)).chain(variants);
        let of_releases = Exclusions { files: of_releases.collect(), project: None };
        (of_releases, Exclusions { files, project: self.folder.canonicalize().ok() })
    }

    /// A path that the file contains.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        let relative = path.trim_start_matches("./");
        let path = if relative.is_empty() || relative.starts_with(['/', '~']) { path } else { relative };
        self.folder.join(home::expanded(path.into()))
    }
}

/// The `context` of the app file in the working directory.
pub(crate) fn context_in_folder() -> Result<Option<String>, Failure> {
    let Some(path) = own_file_in(Path::new(".")) else { return Ok(None) };
    // A file that this user cannot read is not theirs.
    let text = input_file::read(&path, env_files::FILE_LEN_MAX).unwrap_or_default();
    app::context_of(&text).map_err(|mistakes| {
        Failure::failed(format!("cannot read the `context` in {}:\n{}", shown(&path), indented(&mistakes)))
            .hint("correct the file, or select the cluster with `--context`")
    })
}

/// The `narun.yaml` of a folder.
pub(crate) fn own_file_in(folder: &Path) -> Option<PathBuf> {
    NAMES.iter().filter(|name| **name != PROCFILE).map(|name| folder.join(name)).find(|path| path.is_file())
}

pub(super) fn folder_of(file: &Path) -> PathBuf {
    Path::new(".").join(file.parent().unwrap_or(Path::new("")))
}

/// The YAML files in a folder and in so many levels below it, except among dependencies.
fn yaml_files(folder: &Path, depth: usize) -> Vec<PathBuf> {
    let of_entry = |entry: std::fs::DirEntry| match entry.path() {
        path if path.extension().is_some_and(|it| it == "yaml" || it == "yml") && path.is_file() => vec![path],
        _ if depth == 0 || entry.file_name() == "node_modules" || entry.file_name() == ".git" => Vec::new(),
        path if entry.file_type().is_ok_and(|kind| kind.is_dir()) => yaml_files(&path, depth - 1),
        _ => Vec::new(),
    };
    std::fs::read_dir(folder).into_iter().flatten().flatten().flat_map(of_entry).collect()
}

/// The absolute path of a file and, if it is a link, that of its target.
fn with_target(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let beside = folder_of(file).canonicalize().ok().zip(file.file_name()).map(|(folder, name)| folder.join(name));
    beside.into_iter().chain(file.canonicalize().ok())
}
