//! `narun token rule` and `narun token exchange`: short-lived tokens for CI jobs. Wiring, plus pure table formatting.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};

use narun_client::ClientError;
use narun_client::wire::Hidden;
use narun_client::wire::access::{Limited, TokenExchange, TokenRule, cluster_of};
use narun_client::{query_text, web};
use narun_core::ids::ClusterId;

use super::token::{Permissions, limits_text, whole_seconds};
use crate::connection::{Connection, TIMEOUT_DEFAULT, from_env};
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;

/// The maximum size of a file or a response with an OIDC token, in bytes.
const ID_TOKEN_LEN_MAX: usize = 64 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum Rule {
    Add(Box<Add>),
    List(List),
    Delete(Delete),
}

/// Let CI jobs exchange their OIDC token for a short-lived token
///
/// A job's OIDC token must come from the issuer, name the audience and have all claims. At least one claim must
/// identify your project. The rule's name is the holder of its tokens. Replacing a rule revokes the tokens that it has
/// issued. JSON keys: name, audience, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun token rule add shop-ci --issuer https://token.actions.githubusercontent.com --claim repository_id=74211 --claim ref=refs/heads/main --role operate --run-as shop --scope 'shop,shop-*'
  narun token rule add blog-ci --issuer https://gitlab.com --claim project_id=5120 --claim ref_protected=true --allow workflow.run --scope blog-release")]
pub(crate) struct Add {
    /// Name of the rule
    name: String,
    /// URL of the issuer, as in the claim `iss`
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Required audience [default: `narun:` and the cluster's ID]
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// Required claim, in whose value `*` stands for any text; can be repeated
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = claim)]
    claims: Vec<(String, String)>,
    #[command(flatten)]
    permissions: Permissions,
    /// How long each token is valid
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = words::duration)]
    ttl: Duration,
}

/// List all token rules
///
/// Columns and JSON keys: name, issuer, audience, claims, role, run_as, scope, allow; JSON also has ttl_seconds,
/// and hosts and max_memory_mb if the rule has them.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun token rule list")]
pub(crate) struct List {}

/// Delete a token rule, and revoke the tokens that it has issued
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun token rule delete shop-ci")]
pub(crate) struct Delete {
    /// Name of the rule
    name: String,
}

/// Exchange a CI job's OIDC token for a short-lived token
///
/// The OIDC token comes from --from-file, from NARUN_ID_TOKEN or, in GitHub Actions, from the runner. The command needs
/// --api or NARUN_API, but no other token. With the default audience, the node proves that it is a member of the
/// cluster; with any other audience, it needs a certificate that this host trusts. JSON keys: token, id, expires.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  export NARUN_TOKEN=$(narun token exchange)
  export NARUN_TOKEN=$(narun token exchange --audience \"$NARUN_AUDIENCE\")")]
pub(crate) struct Exchange {
    /// Read the OIDC token from this file, or from standard input if it is `-`
    #[arg(long, value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Audience to request from GitHub Actions, as `narun token rule list` shows it
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// Rule to use, if several accept the OIDC token
    #[arg(long, value_name = "NAME")]
    rule: Option<String>,
}

fn claim(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected `NAME=VALUE`, such as `repository_id=74211`")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

impl Rule {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Add(add) => {
                let Add { name, issuer, audience, claims: pairs, permissions, ttl } = *add;
                let mut claims = BTreeMap::new();
                if let Some((name, _)) =
                    pairs.iter().find(|(name, it)| claims.insert(name.clone(), it.clone()).is_some())
                {
                    return Err(Failure::usage(format!("the claim `{name}` is given twice"))
                        .hint("use `*` in its value, or add one rule for each value"));
                }
                let ttl_seconds = whole_seconds(ttl);
                let rule = permissions.limited(|role, [run_as, scope, allow]| TokenRule {
                    name,
                    issuer,
                    audience,
                    claims,
                    role,
                    run_as,
                    scope,
                    allow,
                    ttl_seconds,
                });
                let stored = client.put_limited_token_rule(&rule).await?;
                let state = if stored.changed { "stored" } else { "unchanged" };
                output.answer(&stored, || {
                    format!("rule `{}` {state}; its audience is {}\n", stored.name, stored.audience)
                })
            }
            Self::List(List {}) => {
                let rules = client.limited_token_rules().await?;
                output.answer(&rules, || list_text(&rules))
            }
            Self::Delete(Delete { name }) => {
                client.delete_token_rule(&name).await?;
                output.answer(&json!({ "name": name, "deleted": true }), || format!("rule `{name}` deleted\n"))
            }
        }
    }
}

fn list_text(rules: &[Limited<TokenRule>]) -> String {
    let row = |rule: &Limited<TokenRule>| {
        let TokenRule { name, issuer, audience, claims, role, run_as, scope, allow, .. } = rule.base.clone();
        let claims: Vec<String> = claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let [claims, run_as, scope, allow] = [claims, run_as, scope, allow].map(|list| list.join(","));
        let allow = allow + &limits_text(&rule.hosts, rule.max_memory_mb);
        [name, issuer, audience.unwrap_or_default(), claims, role, run_as, scope, allow]
    };
    table(["NAME", "ISSUER", "AUDIENCE", "CLAIMS", "ROLE", "RUN_AS", "SCOPE", "ALLOW"], rules.iter().map(row))
}

impl Exchange {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let id_token = self.id_token(connection.timeout().unwrap_or(TIMEOUT_DEFAULT)).await?;
        let id_token = id_token.trim_matches(|one: char| one.is_whitespace() || matches!(one, '"' | '\'' | '\u{feff}'));
        let client = connection.client_without_token(cluster_in(id_token))?;
        let exchange = TokenExchange { id_token: Hidden::new(id_token.to_owned()), rule: self.rule };
        let made = client.exchange_token(&exchange).await.map_err(|error| match error {
            ClientError::Untrusted { .. } => Failure::from(error).hint(
                "the OIDC token's audience must be `narun:` and this cluster's ID, as `narun token rule list` shows; \
                 any other audience needs a certificate that this host trusts",
            ),
            error => error.into(),
        })?;
        output.answer(&made, || format!("{}\n", made.token))
    }

    async fn id_token(&self, within: Duration) -> Result<String, Failure> {
        if let Some(path) = &self.from_file {
            let (mut text, limit) = (String::new(), ID_TOKEN_LEN_MAX as u64);
            let read = match path.as_os_str() == "-" {
                true => std::io::stdin().take(limit).read_to_string(&mut text),
                false => std::fs::File::open(path).and_then(|file| file.take(limit).read_to_string(&mut text)),
            };
            return read
                .map(|_| text)
                .map_err(|error| Failure::usage(format!("cannot read `{}`: {error}", path.display())));
        }
        if let Some(token) = from_env("NARUN_ID_TOKEN") {
            return Ok(token);
        }
        let runner = from_env("ACTIONS_ID_TOKEN_REQUEST_URL").zip(from_env("ACTIONS_ID_TOKEN_REQUEST_TOKEN"));
        let Some((url, bearer)) = runner else {
            return Err(Failure::usage("no OIDC token: set NARUN_ID_TOKEN or pass `--from-file`")
                .hint("in GitHub Actions, give the job `permissions: {id-token: write}`; in GitLab, use `id_tokens`"));
        };
        let audience = self.audience.as_ref().ok_or_else(|| {
            Failure::usage("`--audience` is required in GitHub Actions").hint("`narun token rule list` shows it")
        })?;
        let url =
            format!("{url}{}{}", if url.contains('?') { '&' } else { '?' }, query_text(&[("audience", audience)]));
        let body = tokio::time::timeout(within, web::get(&url, Some(&bearer), ID_TOKEN_LEN_MAX)).await;
        let value = |body: &[u8]| Some(serde_json::from_slice::<Value>(body).ok()?["value"].as_str()?.to_owned());
        let token = body.unwrap_or_else(|_| Err("no response".to_owned()));
        let token = token.and_then(|body| value(&body).ok_or_else(|| "the response has no token".to_owned()));
        token.map_err(|error| Failure::failed(format!("cannot get an OIDC token from GitHub Actions: {error}")))
    }
}

/// The cluster that an OIDC token's audience names, if it is a default audience.
fn cluster_in(id_token: &str) -> Option<ClusterId> {
    let claims = BASE64URL_NOPAD.decode(id_token.split('.').nth(1)?.as_bytes()).ok()?;
    match &serde_json::from_slice::<Value>(&claims).ok()?["aud"] {
        Value::Array(audiences) => audiences.iter().find_map(|audience| cluster_of(audience.as_str()?)),
        audience => cluster_of(audience.as_str()?),
    }
}
