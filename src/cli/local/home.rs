//! Expands `~` in paths that a shell has not expanded: in files, in unit variables, and after `=`.

use std::path::PathBuf;

/// Replaces a leading `~` with the user's home directory. A literal path that exists is left unchanged, because earlier
/// versions created data directories under a directory named `~`.
pub(crate) fn expanded(path: PathBuf) -> PathBuf {
    let Ok(rest) = path.strip_prefix("~") else { return path };
    if path.exists() {
        return path;
    }
    let named = || std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute());
    // systemd units have no `HOME`.
    let known = || nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.dir);
    match named().or_else(known) {
        Some(home) => home.join(rest),
        None => path,
    }
}

/// A directory of the XDG Base Directory Specification: its variable, or else its default below `HOME`.
pub(crate) fn base_dir(variable: &str, default: &str) -> Option<PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute(variable).or_else(|| Some(absolute("HOME")?.join(default)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_directory() {
        let home = expanded("~".into());
        assert!(home.is_absolute(), "{home:?}");
        assert_eq!(expanded("~/no/such/narun".into()), home.join("no/such/narun"));
        for path in ["/srv/~/narun", "narun", "~narun/x", "./~/x"] {
            assert_eq!(expanded(path.into()), PathBuf::from(path));
        }
    }
}
