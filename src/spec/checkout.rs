//! The field `checkout` of jobs and workflow steps. Pure.

use std::fmt;

use serde_json::{Value, json};

use crate::check::{self, joined};
use crate::fields::Absent::{self, Empty, Refused, Unlike};
use crate::fields::Shape::{Flag, Text, Whole};
use crate::fields::{Field, field};
use crate::mistake::Mistake;
use crate::tree::{self, Node, shortened};
use crate::workflow::recipe::Checkout;
use crate::{RunMode, ServiceSpec, words};

/// The default of `depth`.
const DEPTH: u64 = 1;

pub(crate) const FIELDS: &[Field] = &[
    field("repository", Text(&words::PATH), Refused, "the repository's URL"),
    field("ref", Text(&words::TEXT), Empty, "a branch, tag or commit; default: the default branch"),
    field("path", Text(&words::PATH), Unlike, "the folder to check out into; default: the working directory"),
    field("depth", Whole(0, 1 << 31), Absent::Whole(DEPTH), "how many commits are fetched; 0: all"),
    field("submodules", Flag, Absent::Flag(false), "whether to fetch submodules"),
    field("lfs", Flag, Unlike, "whether to fetch Git LFS files; default: no, with a warning"),
];

/// The keys that other tools use, with their equivalents.
const SYNONYMS: [(&str, &str); 4] = [("url", "repository"), ("repo", "repository"), ("branch", "ref"), ("tag", "ref")];

/// Reads a URL or a map. `path` names the field in errors.
pub(crate) fn read(given: &Node, path: &str, mistakes: &mut Vec<Mistake>) -> Option<Checkout> {
    let checkout = match (given, given.text()) {
        (Node::Map(fields), _) => {
            let mut fields = fields.clone();
            for (theirs, ours) in SYNONYMS {
                let is_free = tree::field(&fields, ours).is_none();
                for (name, _) in fields.iter_mut().filter(|(name, _)| name == theirs && is_free) {
                    ours.clone_into(name);
                }
            }
            check::fields(FIELDS, &fields, path, mistakes);
            let text = |name| tree::text(&fields, name).unwrap_or_default().to_owned();
            Checkout {
                repository: text("repository"),
                reference: text("ref"),
                path: text("path"),
                depth: tree::whole(&fields, "depth").unwrap_or(DEPTH),
                submodules: tree::flag(&fields, "submodules").unwrap_or_default(),
                lfs: tree::flag(&fields, "lfs"),
            }
        }
        (_, Some(repository)) if !repository.is_empty() && !repository.contains('\0') => {
            Checkout { repository: repository.to_owned(), depth: DEPTH, ..Checkout::default() }
        }
        _ => {
            mistakes.push(Mistake::new(path, format!("found {}, expected the URL of a repository", given.described())));
            return None;
        }
    };
    if checkout.path.starts_with('/') || checkout.path.split('/').any(|part| part == "..") {
        let message = "expected a folder under the working directory, as in `path: src`";
        mistakes.push(Mistake::new(joined(path, "path"), message));
    }
    for (name, text) in [("repository", &checkout.repository), ("ref", &checkout.reference)] {
        // git would parse it as an option.
        if text.starts_with('-') {
            mistakes.push(Mistake::new(joined(path, name), format!("`{}` begins with a dash", shortened(text))));
        }
    }
    Some(checkout)
}

/// The keys that differ from their defaults.
pub(crate) fn write(checkout: &Checkout) -> Value {
    let Checkout { repository, reference, path, depth, submodules, lfs } = checkout;
    let text = |text: &String| (!text.is_empty()).then(|| json!(text));
    Value::Object(tree::present([
        ("repository", text(repository)),
        ("ref", text(reference)),
        ("path", text(path)),
        ("depth", (*depth != DEPTH).then(|| json!(depth))),
        ("submodules", submodules.then_some(json!(true))),
        ("lfs", lfs.map(|lfs| json!(lfs))),
    ]))
}

impl Checkout {
    /// The repository without its user and password.
    fn without_login(&self) -> String {
        let Some((scheme, rest)) = self.repository.split_once("://") else { return self.repository.clone() };
        let authority = rest.split('/').next().unwrap_or_default();
        format!("{scheme}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
    }

    /// Whether the URL has a password, or a token in the place of the user.
    pub(crate) fn has_login(&self) -> bool {
        let authority = self.repository.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        let login = authority.and_then(|it| it.rsplit_once('@')).map(|(login, _)| login);
        login.is_some_and(|login| login.contains(':') || self.repository.starts_with("http"))
    }
}

impl ServiceSpec {
    pub fn hide_checkout_login(&mut self) {
        if let RunMode::Job(job) = &mut self.mode {
            job.checkout.iter_mut().filter(|it| it.has_login()).for_each(|it| it.repository = it.without_login());
        }
    }
}

/// The repository without its user and password, and the reference.
impl fmt::Display for Checkout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_login())?;
        if self.reference.is_empty() { Ok(()) } else { write!(f, " at {}", self.reference) }
    }
}

#[cfg(test)]
mod tests {
    use crate::ServiceSpec;

    fn job(checkout: &str) -> Result<ServiceSpec, String> {
        let text = format!("{{name: j, tag: v1, runMode: job, command: /bin/true, checkout: {checkout}}}");
        ServiceSpec::parse(&text).map_err(|mistakes| mistakes.to_string())
    }

    #[test]
    fn the_checkout_of_a_job_survives_storage() {
        for checkout in
            ["/srv/a.git", "{url: /srv/a.git, branch: dev, path: src, depth: 0, submodules: true, lfs: false}"]
        {
            let spec = job(checkout).unwrap();
            assert_eq!(spec.checkout().unwrap().repository, "/srv/a.git");
            assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).unwrap(), spec);
            assert!(spec.gated_fields().any(|(name, _)| name == "checkout"));
        }
    }

    #[test]
    fn a_checkout_is_shown_without_its_password() {
        let spec = job("{repository: 'https://me:p@ss@git.example/a@b.git', ref: v1}").unwrap();
        assert_eq!(spec.checkout().unwrap().to_string(), "https://git.example/a@b.git at v1");
    }

    #[test]
    fn an_invalid_checkout_is_refused() {
        for (checkout, told) in [
            ("'--upload-pack=x'", "begins with a dash"),
            ("{repository: a, path: ../b}", "under the working directory"),
            ("{ref: main}", "checkout.repository"),
            ("[a]", "expected the URL"),
            ("''", "expected the URL"),
        ] {
            assert!(job(checkout).unwrap_err().contains(told), "{checkout}");
        }
        let service = ServiceSpec::parse("{name: s, tag: v1, checkout: /srv/a.git}").unwrap_err();
        assert!(service.to_string().contains("applies only to jobs"), "{service}");
    }
}
