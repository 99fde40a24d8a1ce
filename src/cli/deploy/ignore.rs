//! `.narunignore`: the files that a deploy of a folder leaves out, in the syntax of gitignore(5). Pure.

use std::path::Path;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

/// The name of the file, in the deployed folder.
pub(crate) const FILE: &str = ".narunignore";

/// The rules that precede those of the file.
const DEFAULTS: &str = ".git\n.env*";

/// Why a path is left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Default,
    Listed,
}

pub(crate) struct Rules(Gitignore);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RulesError {
    #[error("{FILE}, line {0}: {1}")]
    Line(usize, ignore::Error),
    #[error("{FILE}: {0}")]
    File(#[from] ignore::Error),
}

impl Rules {
    pub(crate) fn parse(text: &str) -> Result<Self, RulesError> {
        let mut builder = GitignoreBuilder::new(".");
        builder.allow_unclosed_class(false);
        for line in DEFAULTS.lines() {
            builder.add_line(None, line)?;
        }
        for (line, number) in text.lines().zip(1..) {
            builder.add_line(Some(FILE.into()), &normalized(line)).map_err(|error| RulesError::Line(number, error))?;
        }
        Ok(Self(builder.build()?))
    }

    /// Why a path is left out, provided that its directory is not. The last matching rule decides.
    pub(crate) fn excludes(&self, path: &Path, is_folder: bool) -> Option<Reason> {
        let Match::Ignore(rule) = self.0.matched(path, is_folder) else { return None };
        Some(if rule.from().is_some() { Reason::Listed } else { Reason::Default })
    }
}

/// Accepts `./build`, as in `.dockerignore`. Escapes braces, which are alternatives for the crate but not for git.
fn normalized(line: &str) -> String {
    let (negation, pattern) = line.split_at(usize::from(line.starts_with('!')));
    let pattern = if pattern.starts_with("./") { &pattern[1..] } else { pattern };
    let (mut normalized, mut is_escaped) = (negation.to_owned(), false);
    for letter in pattern.chars() {
        normalized.extend((!is_escaped && matches!(letter, '{' | '}')).then_some('\\'));
        normalized.push(letter);
        is_escaped = !is_escaped && letter == '\\';
    }
    normalized
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn the_same_files_are_left_out_as_by_git() {
        let files = [
            "a.log",
            "keep.log",
            "src/b.log",
            "build/x",
            "src/build/x",
            "lib/build",
            "docs/a/b/c.md",
            "docs/d.md",
            "#a",
            "!b",
            "end ",
            "end",
            "x.pyc",
            "x.pyd",
            "tmp/keep",
            "tmp/other",
            "a*b",
            "axxb",
            "{a,b}",
            "{{name}}/x",
            "b",
        ];
        let dir = tempfile::tempdir().unwrap();
        for file in files.map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        let git = |args: &[&str]| Command::new("git").args(args).current_dir(&dir).output().unwrap().stdout;
        git(&["init", "-q"]);
        for text in [
            "*.log\r\n!keep.log\r\n",
            "build/",
            "{a,b}\n\\{{name}}",
            "/build\nsrc/*.log",
            "docs/**/*.md\n**/build",
            "# a\n\\#a\n\\!b\nend\\ \n\n",
            "end  \n*.py[^c]",
            "tmp\n!tmp/keep",
            "tmp/**\n!tmp/keep",
            "a\\*b\n**.pyc",
            "*\n!*/\n!*.md",
        ] {
            fs::write(dir.path().join(".git/info/exclude"), text).unwrap();
            let listed = String::from_utf8(git(&["ls-files", "-oz", "--exclude-from=.git/info/exclude"])).unwrap();
            let rules = Rules::parse(text).unwrap();
            let is_kept = |file: &&str| {
                let mut paths = Path::new(file).ancestors().filter(|path| !path.as_os_str().is_empty());
                paths.all(|path| rules.excludes(path, path != Path::new(file)).is_none())
            };
            let kept: BTreeSet<&str> = files.into_iter().filter(is_kept).collect();
            assert_eq!(kept, listed.split_terminator('\0').collect(), "{text:?}");
        }
    }

    #[test]
    fn secrets_and_history_are_left_out_unless_the_file_includes_them() {
        let rules = Rules::parse("!.env.example\n./dist").unwrap();
        let reasons =
            [".git", "app/.env.local", ".env.example", "dist"].map(|path| rules.excludes(path.as_ref(), false));
        assert_eq!(reasons, [Some(Reason::Default), Some(Reason::Default), None, Some(Reason::Listed)]);
        assert!(Rules::parse("a\n[b").is_err_and(|error| matches!(error, RulesError::Line(2, _))));
    }
}
