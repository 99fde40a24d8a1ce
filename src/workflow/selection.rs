//! Finds the files that the patterns of `artifacts` and `cache` select. Shell.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use glob::{MatchOptions, Pattern};

use narun_core::shell_error::ShellError;
use narun_core::temporary;

use crate::listed;

/// The number of symbolic links that one path may pass, as in path_resolution(7).
const LINKS_MAX: usize = 40;

/// The setuid and setgid bits.
const SET_ID: u32 = 0o6000;

/// The files that a list of patterns selects. All paths are relative to `base`.
pub(crate) struct Selection {
    pub(crate) base: PathBuf,
    /// The matches and everything below them. A directory precedes its content.
    pub(crate) files: BTreeMap<PathBuf, Metadata>,
    /// The patterns without a match.
    pub(crate) missing: Vec<String>,
    /// The paths that would match if wildcards matched a leading dot.
    hidden: Vec<PathBuf>,
    /// Whether a final `**` is like other wildcards, and matches no leading dot.
    omits_hidden: bool,
}

impl Selection {
    /// A symbolic link that is named without wildcards also selects its target, if that is under `base`.
    pub(crate) fn of(base: &Path, patterns: &[String]) -> Result<Self, ShellError> {
        Self::with(base, patterns, false)
    }

    /// Like [`Self::of`]. With `omits_hidden`, a final `**` does not match hidden files.
    pub(crate) fn with(base: &Path, patterns: &[String], omits_hidden: bool) -> Result<Self, ShellError> {
        let mut selection = Self {
            base: base.to_owned(),
            files: BTreeMap::new(),
            missing: Vec::new(),
            hidden: Vec::new(),
            omits_hidden,
        };
        for pattern in patterns {
            let found =
                selection.matching(pattern).map_err(|error| temporary!("cannot search for `{pattern}`: {error}"))?;
            if found.is_empty() {
                selection.missing.push(pattern.clone());
            }
            selection.add(found)?;
        }
        Ok(selection)
    }

    /// The size of the files. Holes do not count, because an archive omits them.
    pub(crate) fn size(&self) -> u64 {
        self.files.values().filter(|file| file.is_file()).map(|file| file.len().min(file.blocks() * 512)).sum()
    }

    /// Describes what a step that receives these files as artifacts will not get, or gets although no pattern
    /// has `named` it.
    pub(crate) fn surprises(&self, named: &[String]) -> Vec<String> {
        let such = |test: &dyn Fn(&Path, &Metadata) -> bool| -> Vec<&Path> {
            self.files.iter().filter(|(path, file)| test(path, file)).map(|(path, _)| path.as_path()).collect()
        };
        let hidden = self.hidden.iter().map(PathBuf::as_path).filter(|path| !self.files.contains_key(*path));
        let is_whole = |link: &Path| self.route(link).is_some_and(|route| route.iter().all(|path| self.has(path)));
        let losses = [
            ("wildcards do not match hidden files, so `artifacts` omits", hidden.collect()),
            ("`artifacts` omits the targets of the links", such(&|path, file| file.is_symlink() && !is_whole(path))),
            ("`artifacts` omits the special files", such(&|_, file| !is_storable(file))),
            (
                "`artifacts` omits the setuid and setgid bits of",
                such(&|_, file| file.is_file() && file.mode() & SET_ID != 0),
            ),
        ];
        let is_private = |name: &OsStr| name == ".git" || name.as_encoded_bytes().starts_with(b".env");
        let private =
            such(&|path, _| path.file_name().is_some_and(is_private) && !named.iter().any(|it| path.ends_with(it)));
        let losses = losses
            .into_iter()
            .chain([("`artifacts` includes files that may be private:", private)])
            .filter(|(_, paths)| !paths.is_empty());
        losses.map(|(what, paths)| format!("{what} {}", listed(&paths))).collect()
    }

    /// The target of a link. An absolute target under `base` is made relative, because each step has its own directory.
    pub(crate) fn target(&self, link: &Path) -> io::Result<PathBuf> {
        let target = fs::read_link(self.base.join(link))?;
        if target.is_relative() {
            return Ok(target);
        }
        let base = self.base.canonicalize()?;
        let top = target.ancestors().filter(|above| above.canonicalize().is_ok_and(|above| above == base)).last();
        let Some(below) = top.and_then(|top| target.strip_prefix(top).ok()) else { return Ok(target) };
        let relative: PathBuf =
            link.components().skip(1).map(|_| Component::ParentDir).chain(below.components()).collect();
        Ok(if relative.as_os_str().is_empty() { PathBuf::from(".") } else { relative })
    }

    /// Whether the selection has a path, or something below it.
    fn has(&self, path: &Path) -> bool {
        self.files.range(path.to_owned()..).next().is_some_and(|(next, _)| next.starts_with(path))
    }

    /// The links that resolving a link passes, and the file where it ends. `None` if it dangles or leaves `base`.
    fn route(&self, link: &Path) -> Option<Vec<PathBuf>> {
        let (mut passed, mut at) = (Vec::new(), PathBuf::new());
        let mut left: Vec<OsString> = link.iter().rev().map(ToOwned::to_owned).collect();
        while let Some(part) = left.pop() {
            if part == ".." {
                at.pop().then_some(())?;
            } else if part != "." {
                at.push(part);
                if fs::symlink_metadata(self.base.join(&at)).ok()?.is_symlink() {
                    let target = self.target(&at).ok().filter(|to| to.is_relative() && passed.len() < LINKS_MAX)?;
                    left.extend(target.iter().rev().map(ToOwned::to_owned));
                    passed.push(at.clone());
                    at.pop();
                }
            }
        }
        // `base` itself always exists.
        passed.extend((!at.as_os_str().is_empty()).then_some(at));
        Some(passed)
    }

    /// Adds paths and everything below them, without following symbolic links.
    fn add(&mut self, mut paths: Vec<PathBuf>) -> Result<(), ShellError> {
        while let Some(path) = paths.pop() {
            if self.files.contains_key(&path) {
                continue;
            }
            let read = || -> io::Result<_> {
                let file = fs::symlink_metadata(self.base.join(&path))?;
                let below = if file.is_dir() { self.content(&path)? } else { Vec::new() };
                Ok((file, below))
            };
            let (file, below) = read().map_err(|error| temporary!("cannot read `{}`: {error}", path.display()))?;
            paths.extend(below);
            self.files.insert(path, file);
        }
        Ok(())
    }

    fn content(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(self.base.join(folder))?.map(|entry| Ok(folder.join(entry?.file_name()))).collect()
    }

    /// The files and directories that match a pattern.
    fn matching(&mut self, pattern: &str) -> io::Result<Vec<PathBuf>> {
        let path: PathBuf = Path::new(pattern).components().filter(|part| *part != Component::CurDir).collect();
        if path.as_os_str().is_empty() {
            return self.content(&path);
        }
        // Try the literal path first, because a file name may contain glob characters.
        if let Ok(file) = fs::symlink_metadata(self.base.join(&path)) {
            let route = file.is_symlink().then(|| self.route(&path)).flatten();
            return Ok(route.into_iter().flatten().chain([path]).collect());
        }
        // A final `**` means everything, including hidden files.
        let more = (path.ends_with("**") && !self.omits_hidden).then(|| path.with_file_name(".*"));
        let patterns = [&path].into_iter().chain(&more).map(|path| Pattern::new(&path.to_string_lossy()));
        let patterns: Vec<Pattern> = patterns.collect::<Result<_, _>>().map_err(io::Error::other)?;
        let is_match = |path: &Path, require_literal_leading_dot| {
            let options =
                MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot };
            patterns.iter().any(|pattern| pattern.matches_with(&path.to_string_lossy(), options))
        };
        let (mut found, mut folders) = (Vec::new(), vec![literal_prefix(&path)]);
        while let Some(folder) = folders.pop() {
            // Unreadable directories are skipped, and so are links, which may loop or lead outside the step's files.
            for entry in fs::read_dir(self.base.join(&folder)).into_iter().flatten().flatten() {
                let path = folder.join(entry.file_name());
                if is_match(&path, true) {
                    found.push(path);
                    continue;
                }
                if is_match(&path, false) {
                    self.hidden.push(path.clone());
                }
                folders.extend(entry.file_type().is_ok_and(|kind| kind.is_dir()).then_some(path));
            }
        }
        self.hidden.sort_unstable();
        self.hidden.dedup();
        Ok(found)
    }
}

/// Whether a file can be passed on. Sockets, named pipes and devices cannot.
pub(crate) fn is_storable(file: &Metadata) -> bool {
    file.is_file() || file.is_dir() || file.is_symlink()
}

/// The components of a pattern before the first component with a wildcard.
pub(crate) fn literal_prefix(pattern: &Path) -> PathBuf {
    let is_literal = |part: &Component<'_>| !part.as_os_str().to_string_lossy().contains(['*', '?', '[']);
    pattern.components().take_while(is_literal).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::process::Command;

    use super::*;

    /// A directory in which a script has run.
    pub(crate) fn made_by(script: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        assert!(Command::new("sh").args(["-ec", script]).current_dir(dir.path()).status().unwrap().success());
        dir
    }

    pub(crate) fn select(base: &Path, patterns: &str) -> Selection {
        Selection::of(base, &patterns.split(',').map(str::to_owned).collect::<Vec<_>>()).unwrap()
    }

    fn names(base: &Path, patterns: &str) -> String {
        select(base, patterns).files.keys().map(|path| path.to_string_lossy()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn patterns_find_what_shells_find() {
        let dir =
            made_by("mkdir -p a/b a/.h; touch a/b/r.xml a/r.xml r.xml a/.h/r.xml a/.cov.1 'a/x[1]'; ln -s .. a/up");
        for (pattern, found) in [
            ("a/**/*.xml", "a/b/r.xml a/r.xml"),
            ("./a/*.xml", "a/r.xml"),
            ("a/.cov.*", "a/.cov.1"),
            ("a/.*", "a/.cov.1 a/.h a/.h/r.xml"),
            ("a/[u]*", "a/up"),
            ("a/x[1]", "a/x[1]"),
        ] {
            assert_eq!(names(dir.path(), pattern), found, "{pattern}");
        }
    }

    #[test]
    fn hidden_files_are_selected_by_a_final_double_star_and_otherwise_reported() {
        let dir = made_by(r#"mkdir site; touch site/.htaccess "site/$(printf 'caf\351')""#);
        assert_eq!(names(dir.path(), "site/**"), "site/.htaccess site/caf\u{fffd}");
        assert!(select(dir.path(), "site/*").surprises(&[])[0].ends_with("omits `site/.htaccess`"));
        let as_in_0_12 = Selection::with(dir.path(), &["site/**".to_owned()], true).unwrap();
        assert!(as_in_0_12.files.len() == 1 && as_in_0_12.surprises(&[])[0].ends_with("omits `site/.htaccess`"));
        for patterns in ["site/**", "site/*,site/.htaccess", "site"] {
            assert_eq!(select(dir.path(), patterns).surprises(&[]), [""; 0], "{patterns}");
        }
    }

    #[test]
    fn a_named_link_selects_its_target_and_other_omissions_are_reported() {
        let dir = made_by(
            "mkdir -p real/bin out; ln -s $PWD/real via; ln -s via/bin result; ln -s loop loop
             ln -s $PWD/real out/near; ln -s /bin/sh out/far; mkfifo out/pipe; touch out/su; chmod 4755 out/su",
        );
        assert_eq!(names(dir.path(), "result,loop"), "loop real/bin result via");
        assert_eq!(select(dir.path(), "result").surprises(&[]), [""; 0]);
        let out = select(dir.path(), "out");
        assert_eq!(out.target(Path::new("out/near")).unwrap(), Path::new("../real"));
        let losses = out.surprises(&[]);
        let ends = ["links `out/far`, `out/near`", "files `out/pipe`", "bits of `out/su`"];
        assert!(losses.len() == 3 && losses.iter().zip(ends).all(|(loss, end)| loss.ends_with(end)), "{losses:?}");
    }
}
