//! Tells the jobs that were created through a listener from all others. Pure.
//!
//! A listener's token may cover more than the listener has created, and its clients must not reach that. The listener
//! therefore marks each job, and treats a job without its mark as missing. The mark is derived from the token's holder,
//! so it survives the replacement of the token.

use std::collections::BTreeMap;

use narun_core::ids::BlobHash;

/// The key in `metadata` that names the tool.
pub(crate) const TOOL_KEY: &str = "compat.tool";

/// The key in `metadata` with a listener's mark.
pub(crate) const LISTENER_KEY: &str = "compat.listener";

/// The way by which a request has reached narun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The user is known to the node, and sees all jobs that the node permits.
    CommandLine,
    /// A listener, with its mark.
    Listener(String),
}

impl Origin {
    /// A listener whose token has this holder. A hash needs no escaping in a filter or a description.
    pub fn listener(holder: &str) -> Self {
        Self::Listener(BlobHash::of(holder.as_bytes()).short())
    }

    pub(crate) fn mark(&self) -> Option<&str> {
        match self {
            Self::CommandLine => None,
            Self::Listener(mark) => Some(mark),
        }
    }

    /// The pair that a new job gets in its metadata.
    pub(crate) fn metadata(&self) -> Option<(String, String)> {
        self.mark().map(|mark| (LISTENER_KEY.to_owned(), mark.to_owned()))
    }

    /// A filter for the visible jobs that have this pair in their metadata.
    pub(crate) fn filter(&self, key: &str, value: &str) -> String {
        match self.mark() {
            Some(mark) => format!("{key}={value},{LISTENER_KEY}={mark}"),
            None => format!("{key}={value}"),
        }
    }

    /// Whether a job with this mark is visible.
    pub(crate) fn sees(&self, mark: Option<&str>) -> bool {
        self.mark().is_none_or(|own| mark == Some(own))
    }

    /// Whether a job of `tool` with this metadata is visible.
    pub(crate) fn sees_job(&self, tool: &str, metadata: &BTreeMap<String, String>) -> bool {
        let value = |key: &str| metadata.get(key).map(String::as_str);
        *self == Self::CommandLine || self.sees(value(LISTENER_KEY)) && value(TOOL_KEY) == Some(tool)
    }

    /// The idempotency key for a client's key. Keys are shared by the whole cluster, and a known key returns its job.
    pub(crate) fn request_id(&self, id: String) -> String {
        match self.mark() {
            Some(mark) => format!("{mark}-{}", BlobHash::of(id.as_bytes())),
            None => id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_sees_only_its_own_jobs_and_the_command_line_sees_all() {
        let [one, other] = ["a", "b"].map(Origin::listener);
        let job = |origin: &Origin| origin.metadata().into_iter().chain([(TOOL_KEY.into(), "k1s".into())]).collect();
        assert!(one.sees_job("k1s", &job(&Origin::listener("a"))) && Origin::CommandLine.sees_job("k1s", &job(&one)));
        assert!(!one.sees_job("k1s", &job(&other)) && !one.sees_job("k1s", &job(&Origin::CommandLine)));
        assert!(!one.sees_job("srun", &job(&one)));
        assert_ne!(one.request_id("1".into()), other.request_id("1".into()));
    }
}
