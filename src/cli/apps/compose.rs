//! The options and the files of a Compose project. Shell.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;

use narun_client::ClientError;
use narun_client::wire::states::RevisionStatus;
use narun_core::feature::Feature;
use narun_spec::app::compose::{self, Converted, Deployed, Entry, Host, Options};
use narun_spec::{Mistakes, ServiceSpec};

use super::file::folder_of;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::deploy::upload::all_members_have;
use crate::local::env_files::FILE_LEN_MAX;
use crate::local::home;

/// The files that only keep an empty directory in version control.
const PLACEHOLDERS: [&str; 4] = [".gitkeep", ".keep", ".gitignore", ".DS_Store"];

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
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
    /// Like --name, and prefers the Compose file of a folder
    #[arg(short = 'p', long, value_name = "NAME", conflicts_with = "name")]
    pub(super) project_name: Option<String>,
}

/// A Compose project on this computer.
pub(super) struct Project<'a> {
    /// Its first file.
    pub(super) path: PathBuf,
    /// Whether the user has named that file. Otherwise the files in its folder are selected as Compose does.
    is_named: bool,
    options: &'a ComposeArgs,
    /// The value of `--name`.
    pub(super) name: Option<String>,
    /// The files that have been read. A project is converted twice, and a file may be a pipe.
    read: RefCell<BTreeMap<String, Result<Vec<u8>, String>>>,
}

impl ComposeArgs {
    pub(super) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// Whether they do more than name one file and the app.
    pub(super) fn need_compose(&self) -> bool {
        self.files.len() > 1 || !self.profiles.is_empty() || !self.env_files.is_empty()
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl<'a> Project<'a> {
    /// `text` is that of the first file, if the user has named it.
    pub(super) fn new(path: PathBuf, text: Option<String>, options: &'a ComposeArgs) -> Self {
        let read: BTreeMap<_, _> = text.map(|text| (name_of(&path), Ok(text.into_bytes()))).into_iter().collect();
        Self { path, is_named: !read.is_empty(), options, name: None, read: read.into() }
    }

    /// What the cluster has of the project. The mistakes in a file are reported even if no node can be reached.
    pub(super) async fn deployed(&self, connection: &Connection) -> Result<Deployed, Failure> {
        let Ok(Converted { name, parts, refused, .. }) = self.convert(&Deployed::default()) else {
            return Ok(Deployed::default());
        };
        let ask = async {
            let client = connection.client()?;
            let has_older_nodes = !all_members_have(&client, Feature::SharedVolumes).await?;
            let mut deployed = Deployed { has_older_nodes, ..Deployed::default() };
            for part in parts {
                let history = match client.history(&format!("{name}-{part}")).await {
                    // A new part has no history.
                    Err(ClientError::Refused(_)) => Vec::new(),
                    history => history?,
                };
                let last = history.iter().max_by_key(|it| (it.status == RevisionStatus::Current, it.revision));
                deployed.parts.extend(last.and_then(|it| Some((part, ServiceSpec::from_yaml(&it.spec).ok()?))));
            }
            Ok(deployed)
        };
        ask.await.or_else(|failure| if refused.is_some() { Ok(Deployed::default()) } else { Err(failure) })
    }

    pub(super) fn convert(&self, deployed: &Deployed) -> Result<Converted, Mistakes> {
        let (given, folder) = (self.options, folder_of(&self.path));
        let absolute = |path: &PathBuf| {
            let path = home::expanded(path.clone());
            std::path::absolute(&path).unwrap_or(path).display().to_string()
        };
        let name = self.is_named.then(|| name_of(&self.path));
        // Like Compose, name the app after the folder as the user's shell shows it, unless the path ends with `..`.
        let named = std::path::absolute(&folder).ok().filter(|path| path.file_name().is_some());
        let named = named.or_else(|| folder.canonicalize().ok()).unwrap_or_default();
        let options = Options {
            files: name.iter().cloned().chain(given.files.iter().skip(1).map(absolute)).collect(),
            env_files: given.env_files.iter().map(absolute).collect(),
            profiles: given.profiles.clone(),
            name: self.name.clone().or_else(|| given.project_name.clone()),
            folder: name_of(&named),
            deployed: deployed.clone(),
        };
        compose::convert(&options, self)
    }

    fn resolve(&self, path: &str) -> PathBuf {
        folder_of(&self.path).join(home::expanded(path.into()))
    }

    fn read_once(&self, path: &str) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let file = std::fs::File::open(self.resolve(path));
        file.and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)).map_err(|error| error.to_string())?;
        if bytes.len() as u64 > FILE_LEN_MAX {
            Err(format!("it has more than {FILE_LEN_MAX} bytes"))
        } else {
            Ok(bytes)
        }
    }
}

impl Host for Project<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        self.read.borrow_mut().entry(path.to_owned()).or_insert_with(|| self.read_once(path)).clone()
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
