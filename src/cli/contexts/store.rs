//! The file of the user's contexts. Shell.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use narun_client::wire::Hidden;
use narun_core::ids::NodeName;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::local::output_file::OutputFile;
use crate::local::{home, input_file};

/// The name that stands for this host's node.
pub(crate) const LOCAL: &str = "local";

/// The file holds tokens.
const MODE: u32 = 0o600;

/// The size limit of the file: a thousand contexts.
const FILE_LEN_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize, Default)]
pub(crate) struct Contexts {
    /// `None` selects this host's node.
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// How to reach a cluster.
#[derive(Serialize, Deserialize, Clone, Debug)]
pub(crate) struct Context {
    /// One `https://` URL, or `ssh://` URLs in the order in which they are tried.
    pub(crate) urls: Vec<String>,
    /// The ID of the cluster.
    pub(crate) cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<Hidden>,
}

fn path() -> Option<PathBuf> {
    Some(home::base_dir("XDG_CONFIG_HOME", ".config")?.join("narun/contexts.json"))
}

impl Contexts {
    pub(crate) fn read() -> Result<Self, Failure> {
        // After `su`, `HOME` may be a directory that this user cannot search.
        let Some((found, path)) = path().and_then(|path| Some((fs::metadata(&path).ok()?, path))) else {
            return Ok(Self::default());
        };
        let unusable = |cause: String| {
            Failure::failed(format!("cannot read the contexts in `{}`: {cause}", path.display()))
                .hint("correct or delete the file, or select a node with `--api` or `--data-dir`")
        };
        let text = input_file::read(&path, FILE_LEN_MAX).map_err(unusable)?;
        // The message of the parser could quote a token.
        let all: Self = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| unusable(format!("invalid content in line {}", error.line())))?;
        if found.mode() & 0o077 != 0 && all.contexts.values().any(|it| it.token.is_some()) {
            note(format!("warning: other users can read your tokens; run `chmod 600 {}`", path.display()));
        }
        Ok(all)
    }

    /// Changes the file. Commands that run at the same time do so in turn.
    pub(crate) fn change<T>(edit: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let path =
            path().ok_or_else(|| Failure::failed("cannot store contexts: neither XDG_CONFIG_HOME nor HOME is set"))?;
        let failed = |error: io::Error| Failure::failed(format!("cannot write `{}`: {error}", path.display()));
        let folder = path.parent().unwrap_or(Path::new("/"));
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed)?;
        let _lock = File::open(folder).and_then(|lock| lock.lock().map(|()| lock)).map_err(failed)?;
        let mut all = Self::read()?;
        let result = edit(&mut all)?;
        let mut file = OutputFile::open(&path, MODE).map_err(failed)?;
        let text = serde_json::to_string_pretty(&all).expect("its keys are texts");
        writeln!(file, "{text}").and_then(|()| file.finish()).map_err(failed)?;
        Ok(result)
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            Failure::usage(format!("there is no context `{name}`"))
                .hint(format!("`narun context list` shows yours; `narun context add {name} ssh://USER@HOST` adds it"))
        })
    }
}

/// Checks the name of a new context.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    NodeName::new(name).map(drop).map_err(|_| {
        Failure::usage(format!("invalid context name `{name}`"))
            .hint("use lower-case letters, digits and dashes; `local`, `any` and `all` are reserved")
    })
}
