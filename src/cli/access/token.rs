//! `narun token`: API tokens for remote access. Wiring, plus pure table formatting.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_blobs_core::limits::Limit;
use narun_client::wire::access::{self, Limited, MadeToken, NewToken};
use narun_crdt::access::{Action, Right, matches};

use super::token_rule::{Exchange, Rule};
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;

#[derive(Subcommand, Debug)]
pub(crate) enum Token {
    Create(Create),
    List(List),
    Revoke(Revoke),
    /// Manage the rules by which CI jobs get short-lived tokens
    #[command(subcommand)]
    Rule(Rule),
    Exchange(Exchange),
}

/// Create an API token for remote access
///
/// Anyone who has the token has its role's permissions on every node. The token is shown only once. Programs send it as
/// `Authorization: Bearer TOKEN`; `narun` reads it from --token or NARUN_TOKEN.
///
/// Roles: `read` can view everything except the content of files, binaries and secrets. `operate` can also deploy, run,
/// stop and change workloads; it can affect only programs that run as one of the --run-as users. Anyone who can deploy
/// can read the secrets in their scope. `approve` can read and also approve workflow runs. `admin` can do everything.
/// JSON keys: token, id, expires.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun token create --for prometheus --role read --ttl 365d
  narun token create --for ci --role operate --run-as app --scope 'shop,shop-*'
  narun token create --for forge --allow workflow.run --scope release
  NARUN_TOKEN=$(narun token create --for me --role admin) narun --api https://n1.example:7471 status")]
pub(crate) struct Create {
    /// Holder of the token, shown in the token list and the audit log
    #[arg(long = "for", value_name = "NAME")]
    holder: String,
    #[command(flatten)]
    permissions: Permissions,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = words::duration)]
    ttl: Duration,
}

#[derive(Args, Debug)]
pub(super) struct Permissions {
    /// Role of the token [default: the lowest that has the --allow actions, except `admin`; without those, `read`]
    #[arg(long, value_name = "ROLE", ignore_case = true, value_parser = ["read", "operate", "approve", "admin"])]
    role: Option<String>,
    /// User that an `operate` token may run programs as; can be repeated
    #[arg(long, value_name = "USER")]
    run_as: Vec<String>,
    /// Limit the token to these names, in which `*` stands for any text; can be repeated
    ///
    /// The scope applies to services, schedules, jobs, queues, workflows, secrets, shared files and volumes, and to
    /// their logs, events and metrics.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    scope: Vec<String>,
    /// Limit the token to these actions, such as `workflow.run` or `job.*`; can be repeated
    #[arg(long, value_name = "ACTION", value_delimiter = ',', long_help = actions_help())]
    allow: Vec<String>,
    /// Limit new routes to these hosts, in which `*` stands for any text; can be repeated
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Limit the memory of all services in the scope together, such as `4G`
    #[arg(long, value_name = "SIZE", value_parser = mebibytes)]
    max_memory: Option<u64>,
}

/// A number without a unit counts MiB, like `memoryMB`.
fn mebibytes(text: &str) -> Result<u64, String> {
    match text.parse().map_err(|_| Limit::size(text)) {
        Ok(mebibytes) => Ok(mebibytes),
        Err(Ok(Limit::At(bytes))) => Ok(bytes >> 20),
        Err(_) => Err("expected a size, such as `512M` or `4G`".to_owned()),
    }
}

fn actions_help() -> String {
    let names: Vec<&str> = Action::ALL.iter().map(|action| action.word()).collect();
    format!(
        "Limit the token to these actions, in which `*` stands for any text; can be repeated\n\nThe actions are {}.",
        names.join(", ")
    )
}

impl Permissions {
    /// Adds the limits to what `base` makes of the role, the users, the scope and the actions.
    pub(super) fn limited<T>(self, base: impl FnOnce(String, [Vec<String>; 3]) -> T) -> Limited<T> {
        let (role, Self { run_as, scope, allow, hosts, max_memory, role: _ }) = (self.role(), self);
        Limited { base: base(role, [run_as, scope, allow]), hosts, max_memory_mb: max_memory }
    }

    fn role(&self) -> String {
        let named =
            |action: &&Action| self.allow.iter().any(|pattern| matches(&pattern.trim().to_lowercase(), action.word()));
        let needs = |right: &Right| Action::ALL.iter().filter(named).any(|action| action.right() == *right);
        let lowest = [Right::Operate, Right::Approve].into_iter().find(needs).unwrap_or(Right::Read);
        self.role.clone().unwrap_or_else(|| lowest.word().to_owned())
    }
}

/// Rounds up.
pub(super) fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

/// List all tokens
///
/// Columns and JSON keys: id, holder, role, run_as, created, expires, scope, allow; JSON also has valid, rule, hosts
/// and max_memory_mb.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun token list")]
pub(crate) struct List {}

/// Revoke a token on all nodes
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun token revoke 3f2a9c1b04de")]
pub(crate) struct Revoke {
    /// Token ID from `narun token list`, or the token itself
    id: String,
}

impl Token {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Rule(rule) => rule.run(connection, output).await,
            Self::Exchange(exchange) => exchange.run(connection, output).await,
            Self::Create(Create { holder, permissions, ttl }) => {
                let ttl_seconds = whole_seconds(ttl);
                let new =
                    |role, [run_as, scope, allow]: [_; 3]| NewToken { holder, role, run_as, scope, allow, ttl_seconds };
                let made = connection.client()?.create_limited_token(&permissions.limited(new)).await?;
                output.answer(&made, || made_text(&made))
            }
            Self::List(List {}) => {
                let tokens = connection.client()?.tokens().await?;
                output.answer(&tokens, || list_text(&tokens))
            }
            Self::Revoke(Revoke { id }) => {
                connection.client()?.revoke_token(&id).await?;
                output.answer(&json!({ "id": id, "revoked": true }), || "token revoked\n".to_owned())
            }
        }
    }
}

/// Prints only the token, for use in `$(…)`.
fn made_text(made: &MadeToken) -> String {
    format!("{}\n", made.token)
}

/// The rarer limits, which follow the last column.
pub(super) fn limits_text(hosts: &[String], max_memory_mb: Option<u64>) -> String {
    let hosts = (!hosts.is_empty()).then(|| format!(" (hosts {})", hosts.join(",")));
    hosts.into_iter().chain(max_memory_mb.map(|size| format!(" (memory {size} MiB)"))).collect()
}

fn list_text(tokens: &[access::Token]) -> String {
    let row = |token: &access::Token| {
        let expires = if token.valid { words::seconds(&token.expires) } else { "expired".to_owned() };
        let (created, run_as) = (words::seconds(&token.created), token.run_as.join(","));
        [
            token.id.clone(),
            token.holder.clone(),
            token.role.clone(),
            run_as,
            created,
            expires,
            token.scope.join(","),
            token.allow.join(",") + &limits_text(&token.hosts, token.max_memory_mb),
        ]
    };
    table(["ID", "HOLDER", "ROLE", "RUN_AS", "CREATED", "EXPIRES", "SCOPE", "ALLOW"], tokens.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_shown_without_their_secret() {
        let token = access::Token {
            id: "3f2a9c1b04de".into(),
            holder: "ci".into(),
            role: "operate".into(),
            run_as: vec!["app".into(), "web".into()],
            created: "2026-11-21T10:30:00.000Z".into(),
            expires: "2026-12-21T10:30:00.000Z".into(),
            valid: true,
            hosts: Vec::new(),
            max_memory_mb: None,
            scope: vec!["shop-*".into()],
            allow: vec![],
            rule: None,
        };
        let old = access::Token { valid: false, run_as: vec![], ..token.clone() };
        assert_eq!(
            list_text(&[token, old]),
            "\
ID            HOLDER  ROLE     RUN_AS   CREATED               EXPIRES               SCOPE   ALLOW
3f2a9c1b04de  ci      operate  app,web  2026-11-21T10:30:00Z  2026-12-21T10:30:00Z  shop-*  -
3f2a9c1b04de  ci      operate  -        2026-11-21T10:30:00Z  expired               shop-*  -
"
        );
    }
}
