//! Decides what to fetch, from a step's `ref` and the references that the server lists. Pure.

use std::collections::BTreeMap;

use narun_core::permanent;
use narun_core::shell_error::ShellError;

/// The number of digits in an object ID of each format.
const SHA1_LEN: usize = 40;
const SHA256_LEN: usize = 64;

/// What a checkout needs from the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Request {
    /// The ID of the commit or annotated tag, or an abbreviated commit ID.
    pub(super) object: String,
    /// The reference that points to the object after the checkout.
    pub(super) name: Option<String>,
    /// The repository's object format, as git names it.
    pub(super) format: &'static str,
    /// Whether a tag hides a branch of the requested name.
    pub(super) is_ambiguous: bool,
}

impl Request {
    /// The patterns for `git ls-remote`. An empty `reference` means the default branch.
    pub(super) fn patterns(reference: &str) -> Vec<String> {
        let mut patterns = vec!["HEAD".to_owned()];
        if !reference.is_empty() {
            patterns.extend([reference.to_owned(), format!("{reference}^{{}}")]);
        }
        // Any reference shows the object format, and `HEAD` may name a branch that does not exist.
        patterns.extend(is_commit(reference).then(|| "refs/heads/*".to_owned()));
        patterns
    }

    /// `listing` is the output of `git ls-remote --symref`. `pinned` is the commit that an earlier step got.
    pub(super) fn new(reference: &str, pinned: Option<&str>, listing: &str) -> Result<Self, ShellError> {
        let lines = || listing.lines().filter_map(|line| line.split_once('\t'));
        let ids: BTreeMap<&str, &str> = lines().filter(|(id, _)| is_whole(id)).map(|(id, name)| (name, id)).collect();
        let default = lines().filter(|(_, name)| *name == "HEAD").find_map(|(target, _)| target.strip_prefix("ref: "));
        let reference = if reference.is_empty() { "HEAD" } else { reference };
        // The order of gitrevisions(7).
        let names =
            ["", "refs/", "refs/tags/", "refs/heads/", "refs/remotes/"].map(|prefix| format!("{prefix}{reference}"));
        let found = names
            .iter()
            .filter(|_| !is_whole(reference))
            .find_map(|name| Some((name.as_str(), *ids.get(name.as_str())?)));
        let is_ambiguous = names[2..4].iter().all(|name| ids.contains_key(name.as_str()));
        // An earlier step's report is untrusted.
        let pinned = pinned.filter(|commit| is_whole(commit));
        let object = match (found, pinned) {
            // An annotated tag that has not moved keeps its annotation.
            (Some((name, id)), Some(commit)) if ids.get(format!("{name}^{{}}").as_str()) == Some(&commit) => id,
            (_, Some(id)) | (Some((_, id)), None) => id,
            (None, None) if is_commit(reference) => reference,
            (None, None) if reference == "HEAD" => {
                return Err(permanent!("the repository has no default branch: set `ref`"));
            }
            (None, None) => {
                return Err(permanent!("the repository has no branch or tag `{}`", reference.escape_debug()));
            }
        };
        let name = found.and_then(|(name, _)| if name == "HEAD" { default } else { Some(name) });
        let name = name.and_then(|name| match name.strip_prefix("refs/heads/") {
            Some(branch) => Some(format!("refs/remotes/origin/{branch}")),
            None => name.starts_with("refs/tags/").then(|| name.to_owned()),
        });
        let format = if ids.values().next().unwrap_or(&object).len() == SHA256_LEN { "sha256" } else { "sha1" };
        Ok(Self { object: object.to_ascii_lowercase(), name, format, is_ambiguous })
    }

    /// Whether the object's ID is incomplete. A server cannot be asked for such an object.
    pub(super) fn is_abbreviated(&self) -> bool {
        self.object.len() < if self.format == "sha256" { SHA256_LEN } else { SHA1_LEN }
    }
}

/// Whether `text` could be an object ID or a prefix of one.
fn is_commit(text: &str) -> bool {
    (7..=SHA256_LEN).contains(&text.len()) && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn is_whole(text: &str) -> bool {
    is_commit(text) && [SHA1_LEN, SHA256_LEN].contains(&text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first digit of the object's ID, and the reference.
    fn resolved(reference: &str, pinned: Option<&str>) -> Result<String, ShellError> {
        let listed = [
            ("1", "HEAD"),
            ("1", "refs/heads/main"),
            ("2", "refs/heads/v1"),
            ("3", "refs/heads/deadbeef"),
            ("4", "refs/heads/old/gone"),
            ("5", "refs/pull/7/head"),
            ("6", "refs/tags/v1"),
            ("7", "refs/tags/v1^{}"),
        ];
        let listing = listed.map(|(digit, name)| format!("{}\t{name}\n", digit.repeat(SHA1_LEN))).concat();
        let pinned = pinned.map(|digit| digit.repeat(SHA1_LEN));
        let request = Request::new(reference, pinned.as_deref(), &format!("ref: refs/heads/main\tHEAD\n{listing}"))?;
        Ok(format!("{} {}", &request.object[..1], request.name.unwrap_or_default()))
    }

    #[test]
    fn references_are_resolved_as_git_does_and_earlier_steps_decide_the_commit() {
        for (reference, pinned, expected) in [
            ("", None, "1 refs/remotes/origin/main"),
            ("v1", None, "6 refs/tags/v1"),
            ("refs/heads/v1", None, "2 refs/remotes/origin/v1"),
            ("deadbeef", None, "3 refs/remotes/origin/deadbeef"),
            ("pull/7/head", None, "5 "),
            ("ABCDEF0", None, "a "),
            ("main", Some("9"), "9 refs/remotes/origin/main"),
            ("v1", Some("7"), "6 refs/tags/v1"),
            ("v1", Some("9"), "9 refs/tags/v1"),
            ("gone", Some("9"), "9 "),
            ("main", Some("-"), "1 refs/remotes/origin/main"),
        ] {
            assert_eq!(resolved(reference, pinned).as_deref(), Ok(expected), "{reference} {pinned:?}");
        }
        assert!(resolved("gone", None).unwrap_err().to_string().contains("no branch or tag `gone`"));
        assert!(Request::new("", None, "").unwrap_err().to_string().contains("no default branch"));
    }

    #[test]
    fn the_server_decides_the_object_format() {
        let request =
            Request::new(&"a".repeat(SHA1_LEN), None, &format!("{}\tHEAD\n", "1".repeat(SHA256_LEN))).unwrap();
        assert!(request.format == "sha256" && request.is_abbreviated());
    }
}
