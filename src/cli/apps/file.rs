//! Finds and reads the file of an app. Shell.

use std::path::{Path, PathBuf};

use narun_spec::app::{self, App, compose};
use narun_spec::{FileKind, Mistakes};

use super::compose::ComposeArgs;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::spec::{indented, text_of};
use crate::local::input_file::shown;
use crate::local::{env_files, home};

/// The files that describe the app in a folder, in order of preference. A Compose file comes after them, because a
/// project that has both often uses it only for development.
const NAMES: [&str; 3] = ["narun.yaml", "narun.yml", PROCFILE];

const PROCFILE: &str = "Procfile";

/// A validated app file.
pub(super) struct AppFile {
    path: PathBuf,
    /// The folder to which the paths in the file are relative.
    folder: PathBuf,
    /// The file in narun's form.
    pub(super) text: String,
    pub(super) app: App,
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

impl AppFile {
    /// Reads a file, or the app file in a folder.
    pub(super) fn read(given: &Path, options: &ComposeArgs) -> Result<Self, Unusable> {
        let mut path = home::expanded(options.files.first().map_or(given, PathBuf::as_path).to_owned());
        if path.is_dir() {
            let find = |names: &[&str]| names.iter().map(|name| path.join(name)).find(|file| file.exists());
            match (find(&NAMES), find(&compose::NAMES)) {
                (Some(own), other) if other.is_none() || !options.is_given() => path = own,
                (_, Some(file)) => return Self::of_compose(file, None, options),
                _ => {
                    let names = "no `narun.yaml`, no `compose.yaml` and no `Procfile`";
                    let hint = "name the app's file, as in `narun up FILE`; `narun deploy` deploys a single service";
                    return Err(Failure::failed(format!("`{}` has {names}", path.display())).hint(hint).into());
                }
            }
        }
        let text = text_of(&path)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_own = name.starts_with("narun.") || name.starts_with(PROCFILE);
        if !is_own && (options.is_given() || name.contains("compose") || FileKind::of(&text) == Some(FileKind::Compose))
        {
            return Self::of_compose(path, Some(&text), options);
        }
        if options.is_given() {
            let message = format!("{} is not a Compose file, so the Compose options do not apply", shown(&path));
            return Err(Failure::usage(message).hint("name the file without `-f`, as in `narun up FILE`").into());
        }
        Ok(Self::of_text(path, text)?)
    }

    /// Converts a Compose project. Without a text, it selects the files in the folder of `path` as Compose does.
    fn of_compose(path: PathBuf, text: Option<&str>, options: &ComposeArgs) -> Result<Self, Unusable> {
        let folder = folder_of(&path);
        let failed = |what: &str, it: &Mistakes| Failure::failed(format!("{what} {}:\n{}", shown(&path), indented(it)));
        let converted = options.convert(&folder, text.map(|text| (path.as_path(), text)));
        let compose::Converted { name, yaml, secrets, notes, refused, has_unsupported } =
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
        Ok(Self { path, folder, text: yaml, app })
    }

    /// Reads a `narun.yaml` or a Procfile.
    fn of_text(path: PathBuf, mut text: String) -> Result<Self, Failure> {
        let folder = folder_of(&path);
        let invalid = |it: Mistakes| Failure::failed(format!("invalid app file {}:\n{}", shown(&path), indented(&it)));
        if path.file_stem().is_some_and(|stem| stem == PROCFILE) || FileKind::of(&text) == Some(FileKind::Procfile) {
            let whole = folder.canonicalize().unwrap_or_default();
            let name =
                whole.file_name().and_then(|name| app::name_of_folder(&name.to_string_lossy())).ok_or_else(|| {
                    Failure::failed(format!("cannot name the app after the folder `{}`", whole.display()))
                        .hint("give the folder a name with a letter from a to z, or write a `narun.yaml`")
                })?;
            text = app::from_procfile(&name, &text, folder.join(".env").is_file()).map_err(invalid)?;
        }
        let app = env_files::beside(&path, |files| App::parse_with(&text, files)).map_err(invalid)?;
        Ok(Self { path, folder, text, app })
    }

    /// The absolute paths of the files that are no part of a release: the secrets, and this file, so that a change of
    /// one part's settings does not restart the others.
    pub(super) fn own_files(&self) -> Vec<PathBuf> {
        let secrets = self.app.secrets_file.as_deref().map(|path| self.resolve(path));
        // A file that is a link is left out together with its target.
        let both = |file: PathBuf| {
            let beside = Path::new(".").join(file.parent().unwrap_or(Path::new(""))).canonicalize().ok();
            [beside.zip(file.file_name()).map(|(folder, name)| folder.join(name)), file.canonicalize().ok()]
        };
        secrets.into_iter().chain([self.path.clone()]).flat_map(both).flatten().collect()
    }

    /// A path that the file contains.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        self.folder.join(home::expanded(path.into()))
    }
}

fn folder_of(file: &Path) -> PathBuf {
    Path::new(".").join(file.parent().unwrap_or(Path::new("")))
}
