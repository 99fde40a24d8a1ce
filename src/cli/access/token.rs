//! `narun token`: API tokens for remote access. Wiring, plus pure table formatting.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::access::{self, MadeToken, NewToken};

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
}

/// Create an API token for remote access
///
/// Anyone who has the token has its role's permissions on every node. The token is shown only once. Programs send it as
/// `Authorization: Bearer TOKEN`; `narun` reads it from --token or NARUN_TOKEN.
///
/// Roles: `read` can view everything except the content of files, binaries and secrets. `operate` can also deploy, run,
/// stop and change workloads; its programs run as one of the --run-as users. Anyone who can deploy a service can read
/// its secrets. `approve` can read and also approve workflow runs. `admin` can do everything. JSON keys: token, id,
/// expires.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun token create --for prometheus --role read --ttl 365d
  narun token create --for ci --role operate --run-as app
  NARUN_TOKEN=$(narun token create --for me --role admin) narun --api https://n1.example:7471 status")]
pub(crate) struct Create {
    /// Holder of the token, shown in the token list and the audit log
    #[arg(long = "for", value_name = "NAME")]
    holder: String,
    /// Role of the token: read, operate, approve or admin
    #[arg(long, value_name = "ROLE", default_value = "read", ignore_case = true, value_parser = ["read", "operate", "approve", "admin"])]
    role: String,
    /// User that an `operate` token may run programs as; can be repeated
    #[arg(long, value_name = "USER")]
    run_as: Vec<String>,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = words::duration)]
    ttl: Duration,
}

/// List all tokens
///
/// Columns and JSON keys: id, holder, role, run_as, created, expires; JSON also has valid.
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
        let client = connection.client()?;
        match self {
            Self::Create(Create { holder, role, run_as, ttl }) => {
                // Round up to whole seconds.
                let ttl_seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
                let made = client.create_token(&NewToken { holder, role, run_as, ttl_seconds }).await?;
                output.answer(&made, || made_text(&made))
            }
            Self::List(List {}) => {
                let tokens = client.tokens().await?;
                output.answer(&tokens, || list_text(&tokens))
            }
            Self::Revoke(Revoke { id }) => {
                client.revoke_token(&id).await?;
                output.answer(&json!({ "id": id, "revoked": true }), || "token revoked\n".to_owned())
            }
        }
    }
}

/// Prints only the token, for use in `$(…)`.
fn made_text(made: &MadeToken) -> String {
    format!("{}\n", made.token)
}

fn list_text(tokens: &[access::Token]) -> String {
    let row = |token: &access::Token| {
        let expires = if token.valid { words::seconds(&token.expires) } else { "expired".to_owned() };
        let (created, run_as) = (words::seconds(&token.created), token.run_as.join(","));
        [token.id.clone(), token.holder.clone(), token.role.clone(), run_as, created, expires]
    };
    table(["ID", "HOLDER", "ROLE", "RUN_AS", "CREATED", "EXPIRES"], tokens.iter().map(row))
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
        };
        let old = access::Token { valid: false, run_as: vec![], ..token.clone() };
        assert_eq!(
            list_text(&[token, old]),
            "\
ID            HOLDER  ROLE     RUN_AS   CREATED               EXPIRES
3f2a9c1b04de  ci      operate  app,web  2026-11-21T10:30:00Z  2026-12-21T10:30:00Z
3f2a9c1b04de  ci      operate  -        2026-11-21T10:30:00Z  expired
"
        );
    }
}
