//! `narun context`: names for clusters. Wiring.

pub(crate) mod store;

use std::io::IsTerminal;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::Hidden;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::ssh::destination::{Destination, SCHEME};
use store::{Context, Contexts, LOCAL, check_name};

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Add(Add),
    Use(Use),
    List(List),
    Delete(Delete),
}

/// Store how to reach a cluster under a name
///
/// With `ssh://`, commands log in with your own `ssh`, as root or through `sudo`, and use the first host that works.
/// With `https://`, the token is stored too; it comes from NARUN_TOKEN, --token or a prompt. The command checks that
/// the cluster responds. JSON keys: name, cluster, current.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun context add prod ssh://root@a ssh://root@b --use
  narun context add staging https://staging.example.com:7471")]
pub(crate) struct Add {
    /// Name of the context
    name: String,
    /// One or more `ssh://USER@HOST[:PORT][/DATA_DIR]`, or one `https://HOST:PORT`
    #[arg(value_name = "URL", required = true)]
    urls: Vec<String>,
    /// Also make it the current context
    #[arg(long = "use")]
    is_used: bool,
    /// Replace a context of this name
    #[arg(long)]
    replace: bool,
}

/// Make a context the current one
///
/// Commands use it unless an option, a variable or the app file selects another cluster. JSON keys: current.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun context use prod\n  narun context use local      this host's node")]
pub(crate) struct Use {
    /// Name of the context, or `local`
    #[arg(value_name = "NAME")]
    context_name: String,
}

/// List contexts
///
/// Columns and JSON keys: NAME CURRENT URLS CLUSTER.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun context list")]
pub(crate) struct List {}

/// Forget a context
///
/// The cluster is not changed, and a stored token stays valid. JSON keys: name, existed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun context delete staging")]
pub(crate) struct Delete {
    /// Name of the context
    #[arg(value_name = "NAME")]
    context_name: String,
}

impl Command {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Add(add) => add.run(connection, output).await,
            Self::Use(Use { context_name: name }) => {
                Contexts::change(|all| {
                    all.current = (name != LOCAL).then(|| all.get(&name).map(|_| name.clone())).transpose()?;
                    Ok(())
                })?;
                connection.warn_if_overridden(&name);
                output.answer(&json!({ "current": name }), || format!("the current context is `{name}`\n"))
            }
            Self::List(List {}) => list(&Contexts::read()?, output),
            Self::Delete(Delete { context_name: name }) => {
                let existed = Contexts::change(|all| {
                    if all.current.take_if(|current| *current == name).is_some() {
                        note("note: commands now use this host's node");
                    }
                    Ok(all.contexts.remove(&name).is_some())
                })?;
                output.answer(&json!({ "name": name, "existed": existed }), || match existed {
                    true => format!("context `{name}` deleted\n"),
                    false => format!("there is no context `{name}`\n"),
                })
            }
        }
    }
}

impl Add {
    async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self { name, urls, is_used, replace } = self;
        check_name(&name)?;
        if !replace && Contexts::read()?.contexts.contains_key(&name) {
            return Err(Failure::failed(format!("the context `{name}` exists")).hint("`--replace` replaces it"));
        }
        let mut context = match &urls[..] {
            [url] if url.contains("://") && !url.starts_with(SCHEME) => {
                Context { token: Some(token_for(connection, url)?), urls, cluster: None }
            }
            _ => {
                let urls = urls.iter().map(|url| url.parse().map(|it: Destination| it.url()).map_err(Failure::usage));
                Context { urls: urls.collect::<Result<_, _>>()?, cluster: None, token: None }
            }
        };
        let client = connection.client_of(&context)?;
        client.session().await?;
        let cluster = context.cluster.insert(client.cluster().await?).clone();
        let is_current = Contexts::change(|all| {
            all.contexts.insert(name.clone(), context);
            all.current = is_used.then(|| name.clone()).or(all.current.take());
            Ok(all.current.as_ref() == Some(&name))
        })?;
        match is_current {
            true => connection.warn_if_overridden(&name),
            false => note(format!("select it with `narun context use {name}`, or with `--context {name}`")),
        }
        let value = json!({ "name": name, "cluster": cluster, "current": is_current });
        output.answer(&value, || format!("context `{name}` stored\n"))
    }
}

fn token_for(connection: &Connection, url: &str) -> Result<Hidden, Failure> {
    let token = match connection.token(None, url) {
        Err(_) if std::io::stdin().is_terminal() => {
            rpassword::prompt_password("Token (not shown): ").map_err(Failure::failed)?
        }
        token => token?,
    };
    Ok(Hidden::new(token.trim().to_owned()))
}

fn list(all: &Contexts, output: &mut Output) -> Result<(), Failure> {
    if all.contexts.is_empty() {
        note("no contexts: `narun setup` and `narun context add` store one");
    }
    let is_current = |name: &String| all.current.as_ref() == Some(name);
    let value = all.contexts.iter().map(|(name, Context { urls, cluster, .. })| {
        json!({ "name": name, "current": is_current(name), "urls": urls, "cluster": cluster })
    });
    let rows = all.contexts.iter().map(|(name, Context { urls, cluster, .. })| {
        let current = if is_current(name) { "yes" } else { "no" };
        [name.clone(), current.to_owned(), urls.join(","), format!("{:.12}", cluster.as_deref().unwrap_or_default())]
    });
    output.answer(&value.collect::<Vec<_>>(), || table(["NAME", "CURRENT", "URLS", "CLUSTER"], rows))
}
