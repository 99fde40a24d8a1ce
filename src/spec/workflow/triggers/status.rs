//! The request that sets the status of a commit at its forge. Pure.
//!
//! Only the workflow's file determines where the request goes. A delivery contributes the commit's hash.

use serde_json::{Value, json};

use narun_core::ids::{SecretName, WorkflowName, WorkflowRunId};

/// The state of a run, as far as forges distinguish it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum CommitState {
    #[n(0)]
    Pending,
    #[n(1)]
    Succeeded,
    #[n(2)]
    Failed,
    #[n(3)]
    Cancelled,
}

impl CommitState {
    /// The word in narun's own API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The dialect of a forge's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dialect {
    /// Gitea speaks it too.
    GitHub,
    GitLab,
}

impl Dialect {
    /// Recognizes the URL of a repository in a forge's API.
    pub(super) fn of(url: &str) -> Result<Self, String> {
        match path_of(url)?.rsplit('/').collect::<Vec<_>>()[..] {
            [_, "projects", "v4", "api", ..] => Ok(Self::GitLab),
            [_, _, "repos", ..] => Ok(Self::GitHub),
            _ => Err("expected the repository's URL in the forge's API: `https://api.github.com/repos/OWNER/NAME`, \
                      `https://HOST/api/v1/repos/OWNER/NAME` for Gitea, or `https://HOST/api/v4/projects/ID` for GitLab"
                .to_owned()),
        }
    }
}

/// The path of a URL to which more can be appended. The errors do not repeat the URL, which may contain a password.
pub(super) fn path_of(url: &str) -> Result<&str, String> {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let rest = rest.ok_or("expected a URL that starts with `https://` or `http://`")?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    match !host.is_empty() && rest.chars().all(|c| c.is_ascii_graphic() && !"@?#{}\\".contains(c)) {
        true => Ok(path),
        false => Err("expected a plain URL, without credentials, a query, spaces or expressions".to_owned()),
    }
}

/// Where the runs of a workflow report their state: `on.webhook.status`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatusTarget {
    /// The secret with the forge's access token.
    pub secret: SecretName,
    pub(super) url: String,
    pub(super) dialect: Dialect,
    /// The name of the status at the forge.
    pub(super) context: Option<String>,
    /// The URL of the web UI.
    pub(super) link: Option<String>,
}

impl StatusTarget {
    /// The URL and the body of the `POST` request for a run.
    pub fn request(
        &self,
        workflow: &WorkflowName,
        run: WorkflowRunId,
        sha: &str,
        state: CommitState,
    ) -> (String, Value) {
        let word = match (state, self.dialect) {
            (CommitState::Pending, Dialect::GitHub) => "pending",
            (CommitState::Pending, Dialect::GitLab) => "running",
            (CommitState::Succeeded, _) => "success",
            (CommitState::Failed, Dialect::GitHub) => "failure",
            (CommitState::Failed, Dialect::GitLab) => "failed",
            (CommitState::Cancelled, Dialect::GitHub) => "error",
            (CommitState::Cancelled, Dialect::GitLab) => "canceled",
        };
        let context = self.context.clone().unwrap_or_else(|| format!("narun/{workflow}"));
        let mut body =
            json!({ "state": word, "context": context, "description": format!("run {run}: {}", state.word()) });
        if let Some(link) = &self.link {
            body["target_url"] = format!("{link}/#/workflows/{workflow}/{run}").into();
        }
        (format!("{}/statuses/{sha}", self.url), body)
    }
}
