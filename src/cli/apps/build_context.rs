//! Which files of a build context can end up in an image. Pure.

use std::path::Path;

use ignore::gitignore::GitignoreBuilder;

/// The files that list what a builder leaves out, in the order of precedence. Docker does not read `.containerignore`.
pub(crate) fn ignore_files(dockerfile: &str) -> [String; 3] {
    [format!("{dockerfile}.dockerignore"), ".containerignore".to_owned(), ".dockerignore".to_owned()]
}

/// Whether the text of such a file leaves out a relative path. Unlike those of git, all patterns start at the top.
pub(crate) fn excludes(rules: &str, path: &Path) -> bool {
    let mut builder = GitignoreBuilder::new(".");
    for line in rules.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|it| !it.starts_with('#')) {
        let (negation, pattern) = line.strip_prefix('!').map_or(("", line), |rest| ("!", rest));
        let pattern = pattern.trim_start_matches("./").trim_matches('/');
        // The builder reports an invalid pattern itself.
        if !pattern.is_empty() {
            drop(builder.add_line(None, &format!("{negation}/{pattern}")));
        }
    }
    builder.build().is_ok_and(|rules| rules.matched_path_or_any_parents(path, false).is_ignore())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_start_at_the_top_of_the_context() {
        for (rules, path, expected) in [
            ("\r\n.env*\r\n", ".env.narun", true),
            (".env", "config/.env", false),
            ("**/.env", "config/.env", true),
            ("./config/", "config/.env", true),
            ("*\n!.env", ".env", false),
            ("", ".env", false),
        ] {
            assert_eq!(excludes(rules, Path::new(path)), expected, "{rules:?}, {path}");
        }
    }
}
