//! The names of what users create. There are few, so that operations meet. Pure.

pub(super) const TEAMS: [&str; 2] = ["shop", "bank"];

pub(super) const BUCKETS: [&str; 2] = ["east", "west"];

/// Every secret value that programs use contains this.
pub(super) const PASSWORD: &str = "hunter";

/// The domains of a team.
pub(super) fn domain_of(team: &str, is_second: bool) -> String {
    format!("{}{team}.test", if is_second { "www." } else { "" })
}

/// The team that a name belongs to.
pub(super) fn team_of(name: &str) -> Option<&'static str> {
    TEAMS.into_iter().find(|team| name.starts_with(team))
}
