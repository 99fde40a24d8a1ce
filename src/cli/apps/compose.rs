//! The options and the files of a Compose project. Shell.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;

use narun_spec::Mistakes;
use narun_spec::app::compose::{self, Converted, Entry, Host, Options};

use crate::local::env_files::FILE_LEN_MAX;
use crate::local::home;

/// The files that only keep an empty directory in version control.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

#[derive(Args, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Compose options")]
pub(super) struct ComposeArgs {
    /// Compose file; a later one overrides an earlier one
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// Also deploy the services with this profile [env: COMPOSE_PROFILES]
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// File of variables for interpolation [default: `.env` beside the first file]
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Name of the app [default: `name` in the file, or that of its folder]
    #[arg(short = 'p', long, value_name = "NAME")]
    project_name: Option<String>,
}

/// The project's folder, as the conversion sees it.
struct Folder<'a> {
    path: &'a Path,
    /// The name and the text of the first file, which may come from a pipe and is already read.
    first: Option<(&'a str, &'a str)>,
}

impl ComposeArgs {
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Converts the project in a folder. `first` is the path and the text of its first file, if the user named one.
    pub(super) fn convert(&self, folder: &Path, first: Option<(&Path, &str)>) -> Result<Converted, Mistakes> {
        let absolute = |path: &PathBuf| {
            let path = home::expanded(path.clone());
            std::path::absolute(&path).unwrap_or(path).display().to_string()
        };
        let name = first.map(|(path, _)| path.file_name().unwrap_or_default().to_string_lossy().into_owned());
        // Like Compose, name the app after the folder as the user's shell shows it, unless the path ends with `..`.
        let named = std::path::absolute(folder).ok().filter(|path| path.file_name().is_some());
        let named = named.or_else(|| folder.canonicalize().ok()).unwrap_or_default();
        let options = Options {
            files: name.iter().cloned().chain(self.files.iter().skip(1).map(absolute)).collect(),
            env_files: self.env_files.iter().map(absolute).collect(),
            profiles: self.profiles.clone(),
            name: self.project_name.clone(),
            folder: named.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        };
        compose::convert(&options, &Folder { path: folder, first: name.as_deref().zip(first.map(|(_, text)| text)) })
    }
}

impl Folder<'_> {
    fn resolve(&self, path: &str) -> PathBuf {
        self.path.join(home::expanded(path.into()))
    }
}

impl Host for Folder<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        if let Some((_, text)) = self.first.filter(|(name, _)| *name == path) {
            return Ok(text.into());
        }
        let mut bytes = Vec::new();
        let file = std::fs::File::open(self.resolve(path));
        file.and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
        if bytes.len() as u64 > FILE_LEN_MAX {
            Err(format!("it has more than {FILE_LEN_MAX} bytes"))
        } else {
            Ok(bytes)
        }
    }

    fn entry(&self, path: &str) -> Entry {
        let path = self.resolve(path);
        let is_placeholder = |entry: std::fs::DirEntry| PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
        match std::fs::metadata(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Entry::Missing,
            Ok(found) if !found.is_dir() => Entry::File,
            // A directory that cannot be read, as that of a database often is, does not count as empty.
            _ if path.read_dir().is_ok_and(|mut all| all.all(|it| it.is_ok_and(is_placeholder))) => Entry::EmptyFolder,
            _ => Entry::Folder,
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
    }
}
