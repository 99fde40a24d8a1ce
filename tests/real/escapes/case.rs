//! A case of the corpus, parsed from its header comment.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use narun_core::confinement::Confinement;
use narun_spec::ServiceSpec;

pub(super) struct Case {
    /// The file name without its extension.
    pub(super) name: String,
    /// The mechanism that must block the case.
    pub(super) refused_by: String,
    /// The kernel feature that the mechanism requires.
    pub(super) needs: Need,
    /// Fields of the specification, as YAML.
    spec: String,
    /// The user that runs the case, or `None` for both.
    only: Option<As>,
    /// The user for whom the case succeeds outside narun.
    pub(super) control: Control,
}

/// The user that runs a case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum As {
    Root,
    User,
}

impl fmt::Display for As {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "root",
            Self::User => "an ordinary user",
        })
    }
}

/// A kernel feature that a mechanism requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    Nothing,
    Landlock(u32),
    Controller(&'static str),
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Landlock(abi) => write!(f, "version {abi} of Landlock's interface"),
            Self::Controller(name) => write!(f, "the controller {name}"),
        }
    }
}

/// The user for whom a case succeeds without a sandbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Control {
    Anybody,
    Root,
    Nobody,
}

pub(super) enum Outcome {
    Held,
    NotHere(String),
    Out(String),
    Broken(String),
}

/// Returns the directory of the cases.
pub(super) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/escapes")
}

impl Case {
    /// Returns all cases that were compiled into `built`, sorted by name.
    pub(super) fn all(built: &Path) -> Vec<Self> {
        let mut cases: Vec<Self> = fs::read_dir(built)
            .expect("the folder of the cases")
            .map(|entry| entry.expect("an entry of the folder").path())
            .filter(|path| path.extension().is_some_and(|extension| extension == "c"))
            .map(|path| Self::read(&path))
            .collect();
        cases.sort_by(|one, other| one.name.cmp(&other.name));
        cases
    }

    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).expect("a readable case");
        let head = text.split("*/").next().unwrap_or_default();
        let line = |name: &str| head.lines().find_map(|line| line.strip_prefix(&format!(" * {name}: ")));
        let needed =
            |name: &str| line(name).unwrap_or_else(|| panic!("{} has no header field `{name}`", path.display()));
        let unknown = |word: &str| -> ! { panic!("{} has the invalid header value `{word}`", path.display()) };
        Self {
            name: path.file_stem().expect("a name").to_string_lossy().into_owned(),
            refused_by: needed("refused-by").to_owned(),
            needs: match needed("needs") {
                "any" => Need::Nothing,
                "pids" => Need::Controller("pids"),
                "memory" => Need::Controller("memory"),
                "cpu" => Need::Controller("cpu"),
                word => match word.strip_prefix("landlock ").and_then(|abi| abi.parse().ok()) {
                    Some(abi) => Need::Landlock(abi),
                    None => unknown(word),
                },
            },
            spec: needed("spec").to_owned(),
            only: match line("as") {
                None => None,
                Some("root") => Some(As::Root),
                Some("user") => Some(As::User),
                Some(word) => unknown(word),
            },
            control: match line("control") {
                None => Control::Anybody,
                Some("root") => Control::Root,
                Some(word) if word.starts_with("none, ") => Control::Nobody,
                Some(word) => unknown(word),
            },
        }
    }

    /// Whether the case applies to this user.
    pub(super) fn is_for(&self, who: As) -> bool {
        self.only.is_none_or(|only| only == who)
    }

    /// Returns the confinement that the header requests, parsed by the real specification parser.
    pub(super) fn confinement(&self, outside: &Path) -> Confinement {
        let fields = self.spec.replace("$OUTSIDE", &outside.display().to_string());
        let mut spec: serde_norway::Mapping = serde_norway::from_str(&fields)
            .unwrap_or_else(|error| panic!("{} has a `spec` that is not a map: {error}", self.name));
        for (field, value) in [("name", "case"), ("tag", "v1")] {
            spec.insert(field.into(), value.into());
        }
        let text = serde_norway::to_string(&spec).expect("a map can be written");
        match ServiceSpec::parse(&text) {
            Ok(spec) => spec.confinement,
            Err(mistakes) => panic!("{} has an invalid `spec`: {mistakes}", self.name),
        }
    }
}
