//! The errors in a specification, reported all at once. Pure.

use std::fmt;

/// One error and its location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mistake {
    /// The field, such as `env[2].name`, or the option, such as `--replicas`. Empty if the error concerns the whole
    /// text.
    pub path: String,
    /// What was found and what was expected.
    pub message: String,
}

impl Mistake {
    pub(crate) fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into() }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() { f.write_str(&self.message) } else { write!(f, "`{}`: {}", self.path, self.message) }
    }
}

/// Maximum number of errors reported. A text with more is hardly a specification, and its sender must not be able to
/// make a node produce unbounded output.
pub(crate) const MISTAKES_MAX: usize = 100;

/// All errors in a specification. Never empty; prints one error per line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mistakes(Vec<Mistake>);

impl Mistakes {
    /// Returns the errors, or `Ok` if there are none.
    pub(crate) fn check(mut mistakes: Vec<Mistake>) -> Result<(), Self> {
        if mistakes.is_empty() {
            return Ok(());
        }
        if mistakes.len() > MISTAKES_MAX {
            mistakes.truncate(MISTAKES_MAX);
            mistakes.push(Mistake::new("", format!("too many errors; only the first {MISTAKES_MAX} are shown")));
        }
        Err(Self(mistakes))
    }

    /// The errors, in the order found.
    pub fn iter(&self) -> impl Iterator<Item = &Mistake> {
        self.0.iter()
    }

    /// Applies `rewrite` to each error.
    pub(crate) fn map(self, rewrite: impl FnMut(Mistake) -> Mistake) -> Self {
        Self(self.0.into_iter().map(rewrite).collect())
    }

    /// Appends `more`.
    pub(crate) fn and(mut self, more: Vec<Mistake>) -> Self {
        self.0.extend(more);
        self
    }
}

impl From<Mistake> for Mistakes {
    fn from(mistake: Mistake) -> Self {
        Self(vec![mistake])
    }
}

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, mistake) in self.0.iter().enumerate() {
            if position > 0 {
                writeln!(f)?;
            }
            write!(f, "{mistake}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Mistakes {}
