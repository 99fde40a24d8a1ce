//! Decides which entries of a directory are uploaded, as a release or as a shared file. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use narun_core::layout::Layout;

use super::ignore::{self, Reason, Rules};
use crate::console::escape::one_line;
use crate::console::output::note;
use crate::local::input_file;

/// The size limit of `.narunignore` in bytes.
const IGNORE_LEN_MAX: u64 = 1 << 20;

/// How many paths a note names.
const NAMED_MAX: usize = 8;

/// How many components the path of a project's own key or dump has at most.
const OWN_DEPTH_MAX: usize = 2;

/// What an app adds to the rules of the directories that it uploads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exclusions {
    /// The absolute paths of files that are left out without a note.
    pub(crate) files: Vec<PathBuf>,
    /// The folder whose `.narunignore` applies to a directory below it that has none.
    pub(crate) project: Option<PathBuf>,
}

/// The rules for one directory, and what they have left out.
pub(crate) struct Selection<'a> {
    /// Without links.
    folder: PathBuf,
    rules: Rules,
    /// The path of the directory below that of the rules.
    prefix: PathBuf,
    files: &'a [PathBuf],
    by_default: Vec<PathBuf>,
    /// What a `.narunignore` above the directory lists.
    inherited: Vec<PathBuf>,
    data_dirs: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SelectionError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{file}: {0}", file = ignore::FILE)]
    Unreadable(String),
    #[error(transparent)]
    Rules(#[from] ignore::RulesError),
    #[error("it is the data directory of a node, which has the node's keys")]
    DataDir,
}

fn is_data_dir(path: &Path) -> bool {
    let layout = Layout::new(path);
    layout.identity().exists() && layout.database().exists()
}

impl<'a> Selection<'a> {
    pub(crate) fn of(path: &Path, exclusions: &'a Exclusions) -> Result<Self, SelectionError> {
        let folder = path.canonicalize()?;
        if is_data_dir(&folder) {
            return Err(SelectionError::DataDir);
        }
        let project = exclusions.project.as_ref().filter(|project| folder.starts_with(project));
        let listed = std::iter::once(&folder).chain(project).find(|it| it.join(ignore::FILE).exists());
        let text = listed.map(|it| input_file::read(&it.join(ignore::FILE), IGNORE_LEN_MAX)).transpose();
        let rules = Rules::parse(&text.map_err(SelectionError::Unreadable)?.unwrap_or_default())?;
        let prefix = listed.and_then(|it| folder.strip_prefix(it).ok()).map(Path::to_owned).unwrap_or_default();
        let (by_default, inherited, data_dirs) = Default::default();
        Ok(Self { folder, rules, prefix, files: &exclusions.files, by_default, inherited, data_dirs })
    }

    /// The directory's path without links.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether an entry is uploaded, provided that its directory is.
    pub(crate) fn keeps(&mut self, path: &Path, is_folder: bool) -> bool {
        let whole = self.folder.join(path);
        let left_out = match self.rules.excludes(&self.prefix.join(path), is_folder) {
            _ if self.files.contains(&whole) => return false,
            Some(Reason::Listed) if self.prefix.as_os_str().is_empty() => return false,
            Some(Reason::Listed) => &mut self.inherited,
            Some(Reason::Default) => &mut self.by_default,
            None if is_folder && is_data_dir(&whole) => &mut self.data_dirs,
            None => return true,
        };
        left_out.push(path.to_owned());
        false
    }

    /// Says what was left out although the directory does not list it.
    pub(crate) fn report(&self) {
        tell("note: left out", &self.by_default, "a line such as `!.env.example` in `.narunignore` includes a file");
        tell(
            "note: left out",
            &self.inherited,
            "the app's `.narunignore` also applies to the directories that it mounts",
        );
        tell("note: left out", &self.data_dirs, "the data directory of a node is never uploaded");
    }

    /// The uploaded files that seem to hold credentials: git ignores them, and other users of this host cannot read
    /// them or their names suggest it.
    pub(crate) fn private<'f>(&self, files: impl Iterator<Item = (&'f Path, u32)>) -> BTreeSet<PathBuf> {
        let mut folders = BTreeMap::new();
        let mut is_closed = |folder: &'f Path| {
            let lacks_access = || self.folder.join(folder).metadata().is_ok_and(|it| it.mode() & 0o001 == 0);
            !folder.as_os_str().is_empty() && *folders.entry(folder).or_insert_with(lacks_access)
        };
        let closed =
            |(path, mode): (&'f Path, u32)| (path, mode & 0o004 == 0 || path.ancestors().skip(1).any(&mut is_closed));
        let files: Vec<(&Path, bool)> = files.map(closed).collect();
        // With a umask of 077 or 027, the mode says nothing, and only the name is left.
        let modes_count = files.len() <= NAMED_MAX || 2 * files.iter().filter(|(_, it)| *it).count() < files.len();
        let is_closed = |(path, is_closed): &&(&Path, bool)| *is_closed && (modes_count || is_key_file(path));
        // Packages bring certificates and schemas of their own.
        let is_own = |path: &Path| path.components().count() <= OWN_DEPTH_MAX;
        let is_named_so = |path: &Path| is_env_file(path) || is_own(path) && (is_key_file(path) || is_dump(path));
        let suspects = files.iter().filter(|file| is_closed(file) || is_named_so(file.0)).map(|(path, _)| *path);
        ignored_by_git(&self.folder, &suspects.collect::<Vec<_>>())
            .unwrap_or_else(|| files.iter().filter(is_closed).map(|(path, _)| path.to_path_buf()).collect())
    }
}

/// Whether a file is named like a copy of a database.
fn is_dump(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let extension = name.trim_end_matches(".gz").rsplit_once('.').map(|(_, extension)| extension);
    extension.is_some_and(|it| ["sql", "dump", "sqlite", "sqlite3", "db"].contains(&it))
}

/// Whether a file is named like a key or a store of credentials.
fn is_key_file(path: &Path) -> bool {
    const EXTENSIONS: [&str; 6] = ["key", "pem", "p12", "pfx", "jks", "keystore"];
    const NAMES: [&str; 8] =
        ["id_rsa", "id_ed25519", "credentials", "credentials.json", "env.production", ".netrc", ".npmrc", ".pgpass"];
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension)) || NAMES.contains(&&*name)
}

/// Whether a file is named like `.env`, `.env.local` or `production.env`.
pub(crate) fn is_env_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "env")
        || path.file_name().is_some_and(|it| it.as_bytes().starts_with(b".env"))
}

/// Those of the paths that git ignores. `None` if git is missing, or the folder is in no repository.
fn ignored_by_git(folder: &Path, paths: &[&Path]) -> Option<BTreeSet<PathBuf>> {
    if paths.is_empty() {
        return Some(BTreeSet::new());
    }
    let mut git = git(folder);
    git.args(["check-ignore", "-z", "--stdin"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut git = git.spawn().ok()?;
    let mut input = git.stdin.take()?;
    let output = std::thread::scope(|scope| {
        // The prefix keeps a name that starts with a colon from being a pathspec.
        scope.spawn(move || {
            paths.iter().try_for_each(|it| input.write_all(&[b"./", it.as_os_str().as_bytes(), b"\0"].concat()))
        });
        git.wait_with_output().ok().filter(|output| matches!(output.status.code(), Some(0 | 1)))
    })?;
    let names = output.stdout.split(|byte| *byte == 0).filter_map(|name| name.strip_prefix(b"./"));
    Some(names.map(|name| OsStr::from_bytes(name).into()).collect())
}

/// A call of git that neither writes to the repository nor runs its monitor.
pub(super) fn git(folder: &Path) -> Command {
    let mut git = Command::new("git");
    git.args(["--no-optional-locks", "-c", "core.fsmonitor=false"]).current_dir(folder);
    git
}

pub(super) fn tell<'a>(what: &str, paths: impl IntoIterator<Item = &'a PathBuf>, why: &str) {
    let mut paths = paths.into_iter();
    let mut names: Vec<String> = paths.by_ref().take(NAMED_MAX).map(|path| format!("`{}`", path.display())).collect();
    names.extend(Some(paths.count()).filter(|more| *more > 0).map(|more| format!("and {more} more")));
    if !names.is_empty() {
        note(format!("{what} {}; {why}", one_line(&names.join(", "))));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_is_private_by_its_mode_by_its_directory_or_under_a_strict_umask_by_its_name() {
        let (folder, exclusions) = (tempfile::tempdir().unwrap(), Exclusions::default());
        std::fs::create_dir(folder.path().join("closed")).unwrap();
        std::fs::set_permissions(folder.path().join("closed"), PermissionsExt::from_mode(0o700)).unwrap();
        let selection = Selection::of(folder.path(), &exclusions).unwrap();
        let private =
            |files: &[(&str, u32)]| selection.private(files.iter().map(|(path, mode)| (Path::new(path), *mode)));
        let found = private(&[("group", 0o640), ("closed/file", 0o644), ("public", 0o644)]);
        assert_eq!(found, ["closed/file".into(), "group".into()].into());
        let strict = [[("code.rb", 0o600); 9].as_slice(), &[("config/master.key", 0o600)]].concat();
        assert_eq!(private(&strict), ["config/master.key".into()].into());
    }
}
