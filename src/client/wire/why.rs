//! The findings of `narun why`. Pure, plain data.

use serde::{Deserialize, Deserializer, Serialize};

/// One finding about a service, cron spec, instance or node.
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The name of the object.
    pub subject: String,
    /// `service`, `cron`, `instance`, `node` or `route`; `problem` for any other object.
    #[serde(deserialize_with = "kind")]
    pub kind: Kind,
    /// A short state label.
    pub state: String,
    /// Whether this is the desired state.
    pub well: bool,
    /// The state and its cause.
    pub message: String,
    /// What to do; null if no action is needed.
    pub hint: Option<String>,
    /// The last lines of the process that failed, if the finding is about one.
    pub lines: Vec<String>,
}

/// Without an alias, serde would try to borrow the text from its input.
type Kind = &'static str;

fn kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
    let word = String::deserialize(deserializer)?;
    Ok(["service", "cron", "instance", "node", "route"].into_iter().find(|kind| *kind == word).unwrap_or("problem"))
}
