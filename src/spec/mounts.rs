//! Mounts: the shared files and secrets that a program gets, and their paths. Pure.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use serde_json::{Map, Value, json};

use narun_core::ids::{FileName, SecretName};

use crate::execution::{signal_name, signal_number};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};
use crate::{ServiceSpec, words};

/// A shared file, a shared folder or a secret, and where it is placed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// Under the working directory, or an absolute path of the host; without `.` and `..`.
    pub path: String,
    pub source: Source,
    /// Permissions of the file, or of the files in the folder. By default files are world-readable and keep their
    /// execute bit, and a secret is readable only by its owner.
    pub mode: Option<u32>,
    /// The owner's name or ID. By default, the user that the program runs as.
    pub owner: Option<String>,
    /// Whether the mount is read-only even if `mode` allows writing.
    pub is_read_only: bool,
}

impl Mount {
    /// Whether the mount fills a volume that has this path in an image.
    pub(crate) fn fills(&self, path: &str) -> bool {
        self.path == path && path.starts_with('/') && matches!(self.source, Source::File(_))
    }
}

/// What is mounted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A shared file or folder.
    File(FileName),
    /// The value of a secret.
    Secret(SecretName),
}

impl ServiceSpec {
    /// Whether running instances get the values that `narun up` sends. Those that must pass `preDeploy` replace them.
    pub fn reloads_secrets(&self) -> bool {
        self.on_change.is_live() && self.pre_deploy.is_empty()
    }

    /// Whether a shared file fills the volume at this path.
    pub fn is_filled(&self, path: &str) -> bool {
        self.mounts.iter().any(|mount| mount.fills(path))
    }

    /// Whether a shared file fills any volume.
    pub(crate) fn has_filled_volumes(&self) -> bool {
        let own = self.volumes.iter().map(|it| &it.path);
        own.chain(self.shared_volumes.iter().map(|it| &it.path)).any(|path| self.is_filled(path))
    }

    /// The mounted shared files, in mount order.
    pub fn files(&self) -> impl Iterator<Item = &FileName> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            Source::File(name) => Some(name),
            Source::Secret(_) => None,
        })
    }

    /// The secrets used by mounts and variables, without duplicates.
    pub fn secrets(&self) -> BTreeSet<&SecretName> {
        let mounted = self.mounts.iter().filter_map(|mount| match &mount.source {
            Source::File(_) => None,
            Source::Secret(name) => Some(name),
        });
        mounted.chain(self.env.iter().filter_map(|variable| variable.secret.as_ref())).collect()
    }

    /// Whether [`ServiceSpec::secrets`] contains a secret.
    pub fn uses_secret(&self, name: &SecretName) -> bool {
        self.env.iter().any(|variable| variable.secret.as_ref() == Some(name))
            || self.mounts.iter().any(|mount| matches!(&mount.source, Source::Secret(secret) if secret == name))
    }

    pub fn has_secrets(&self) -> bool {
        !self.secrets().is_empty()
    }

    /// Mounts an additional shared file. Fails if the path is invalid or already mounted.
    pub fn mount(&mut self, path: &str, file: FileName) -> Result<(), String> {
        self.mount_as(path, Source::File(file), None)
    }

    /// Like [`mount`](Self::mount), for any source.
    pub fn mount_as(&mut self, path: &str, source: Source, mode: Option<u32>) -> Result<(), String> {
        (words::TARGET.check)(path)?;
        let path = cleaned(path).ok_or("the path does not name a file or folder")?;
        if self.mounts.iter().any(|other| other.path == path) {
            return Err(format!("`{path}` is already mounted"));
        }
        self.mounts.push(Mount { path, source, mode, owner: None, is_read_only: false });
        Ok(())
    }
}

/// What happens to running instances when one of their shared files or secrets changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OnChange {
    /// Nothing. Instances get a changed file at the next deploy, and a changed secret at their next start.
    #[default]
    Ignore,
    /// Instances are restarted with the new content, one at a time.
    Restart,
    /// Instances get the new content while running, one at a time, and then receive this signal, signal(7).
    Signal(i32),
    /// Instances get the new content while running, one at a time, and then the reload command is run.
    Reload,
}

/// The prefix of a signal name in `onChange`.
const SIGNAL: &str = "signal:";

impl OnChange {
    /// The default value.
    pub(crate) const DEFAULT: [&str; 1] = ["ignore"];

    /// Parses the value of `onChange`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let signal = text.strip_prefix(SIGNAL).map(str::trim);
        match (text, signal) {
            ("" | "ignore", _) => Ok(Self::Ignore),
            ("restart", _) => Ok(Self::Restart),
            ("reload", _) => Ok(Self::Reload),
            (_, Some(name)) => signal_number(name).map(Self::Signal).ok_or_else(|| {
                format!("unsupported signal `{}`; expected a signal such as `signal:HUP`", shortened(name))
            }),
            _ => Err(format!(
                "found `{}`, expected `ignore`, `restart`, `reload` or a signal such as `signal:HUP`",
                shortened(text)
            )),
        }
    }

    fn word(self) -> String {
        match self {
            Self::Ignore => "ignore".to_owned(),
            Self::Restart => "restart".to_owned(),
            Self::Reload => "reload".to_owned(),
            Self::Signal(number) => format!("{SIGNAL}{}", signal_name(number)),
        }
    }

    /// Whether running instances get new content.
    pub fn is_followed(self) -> bool {
        self != Self::Ignore
    }

    /// Whether running instances get new content without a restart.
    pub fn is_live(self) -> bool {
        matches!(self, Self::Signal(_) | Self::Reload)
    }
}

/// Reads `onChange`. A `reload` command implies `onChange: reload`.
pub(crate) fn on_change(top: &Fields, has_command: bool, mistakes: &mut Vec<Mistake>) -> OnChange {
    let Some(word) = text(top, "onChange") else {
        return if has_command { OnChange::Reload } else { OnChange::default() };
    };
    let on_change = OnChange::parse(word).unwrap_or_default();
    if on_change == OnChange::Reload && !has_command {
        mistakes.push(Mistake::new("onChange", "`reload` requires the field `reload`, the command to run"));
    }
    if on_change != OnChange::Reload && has_command {
        mistakes.push(Mistake::new("reload", "requires `onChange: reload`"));
    }
    on_change
}

/// Reads the mounts. Values that were already reported as invalid count as omitted.
pub(crate) fn mounts(list: &[Node], mistakes: &mut Vec<Mistake>) -> Vec<Mount> {
    let mut mounts: Vec<Mount> = Vec::new();
    for (position, node) in list.iter().enumerate() {
        let Node::Map(given) = node else { continue };
        let source = match tree::field(given, "source") {
            Some(Node::Map(source)) => source_of(source).unwrap_or_else(|message| {
                mistakes.push(Mistake::new(format!("mounts[{position}].source"), message));
                None
            }),
            _ => None,
        };
        let (Some(path), Some(source)) = (text(given, "path").and_then(cleaned), source) else { continue };
        if mounts.iter().any(|other| other.path == path) {
            let message = format!("`{}` is listed more than once", shortened(&path));
            mistakes.push(Mistake::new(format!("mounts[{position}].path"), message));
            continue;
        }
        mounts.push(Mount {
            path,
            source,
            mode: text(given, "mode").and_then(permissions),
            owner: text(given, "owner").filter(|owner| !owner.is_empty()).map(str::to_owned),
            is_read_only: tree::flag(given, "readOnly") == Some(true),
        });
    }
    mounts
}

/// Reads `source`. Returns `None` if the name is invalid, which has already been reported.
fn source_of(source: &Fields) -> Result<Option<Source>, &'static str> {
    let given = |name| text(source, name).filter(|text| !text.is_empty());
    let is_text = |name| tree::field(source, name).is_none_or(|node| *node == Node::Null || node.text().is_some());
    match (given("objectStore"), given("secret")) {
        (Some(_), Some(_)) => Err("`objectStore` and `secret` are both set; expected only one of them"),
        (Some(file), None) => Ok(FileName::new(file).ok().map(Source::File)),
        (None, Some(secret)) => Ok(SecretName::new(secret).ok().map(Source::Secret)),
        (None, None) if is_text("objectStore") && is_text("secret") => {
            Err("is empty; expected `objectStore` (a shared file) or `secret`")
        }
        (None, None) => Ok(None),
    }
}

/// Writes the fields that differ from their defaults.
pub(crate) fn write(mounts: &[Mount], on_change: OnChange) -> Map<String, Value> {
    let mut fields = Map::new();
    if !mounts.is_empty() {
        fields.insert("mounts".to_owned(), mounts.iter().map(written).collect());
    }
    if on_change != OnChange::default() {
        fields.insert("onChange".to_owned(), json!(on_change.word()));
    }
    fields
}

fn written(mount: &Mount) -> Value {
    let Mount { path, source, mode, owner, is_read_only } = mount;
    let source = match source {
        Source::File(file) => json!({ "objectStore": file.as_str() }),
        Source::Secret(secret) => json!({ "secret": secret.as_str() }),
    };
    let mut fields = Map::new();
    fields.insert("path".to_owned(), json!(path));
    fields.insert("source".to_owned(), source);
    fields.extend(mode.map(|mode| ("mode".to_owned(), json!(format!("{mode:04o}")))));
    fields.extend(owner.as_ref().map(|owner| ("owner".to_owned(), json!(owner))));
    fields.extend(is_read_only.then(|| ("readOnly".to_owned(), json!(true))));
    Value::Object(fields)
}

/// Normalises a path by removing `.`, `a/..` and repeated `/`. Returns `None` if the path escapes its base or has no
/// final component.
pub(crate) fn cleaned(path: &str) -> Option<String> {
    let mut clean = PathBuf::new();
    for part in Path::new(path).components() {
        match part {
            Component::RootDir => clean.push("/"),
            Component::CurDir => {}
            Component::ParentDir => {
                // The parent of the root is the root.
                if !clean.pop() && !clean.has_root() {
                    return None;
                }
            }
            Component::Normal(part) => clean.push(part),
            Component::Prefix(_) => return None,
        }
    }
    clean.file_name()?;
    clean.into_os_string().into_string().ok()
}

/// Parses octal permissions, as for `chmod`.
pub(crate) fn permissions(text: &str) -> Option<u32> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    let is_good = (3..=4).contains(&digits.len()) && digits.bytes().all(|digit| (b'0'..=b'7').contains(&digit));
    u32::from_str_radix(digits, 8).ok().filter(|mode| is_good && *mode <= 0o777)
}

fn text<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    tree::field(fields, name).and_then(Node::text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lead_to_one_place() {
        for (path, clean) in [
            ("a.conf", "a.conf"),
            ("./conf//a.conf", "conf/a.conf"),
            ("conf/../a", "a"),
            ("conf/", "conf"),
            ("/etc/./app.conf", "/etc/app.conf"),
            ("/../x", "/x"),
            ("..a/..", ""),
            ("..", ""),
            ("../x", ""),
            ("a/../../x", ""),
            ("/", ""),
            (".", ""),
            ("/../..", ""),
        ] {
            assert_eq!(cleaned(path).unwrap_or_default(), clean, "{path}");
        }
    }

    #[test]
    fn permissions_are_octal() {
        let known = [("0444", 0o444), ("600", 0o600), ("0o755", 0o755), ("0000", 0)];
        assert!(known.iter().all(|(text, mode)| permissions(text) == Some(*mode)));
        assert!(["", "4", "0888", "4755", "0o", "u+r", "00444", "-444"].iter().all(|text| permissions(text).is_none()));
    }
}
