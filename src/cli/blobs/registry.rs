//! `narun registry`: the logins with which nodes pull container images. Wiring.

use std::io::IsTerminal;
use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::containers::RegistryLogin;
use narun_client::wire::{Hidden, NewSecret};
use narun_core::oci::DOCKER_HUB;
use narun_core::oci::login::{LoginName, prefix_of};
use narun_core::secret_value::VALUE_LEN_MAX;
use narun_crdt::access::{Grant, Named, Right};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use crate::local::input_file;
use crate::secrets::given;

#[derive(Subcommand, Debug)]
pub(crate) enum Registry {
    Login(Login),
    /// Remove the login for a registry
    ///
    /// Images that have been pulled stay. JSON keys: registry, existed.
    #[command(after_long_help = "Example:\n  narun registry logout ghcr.io")]
    Logout {
        /// `HOST[:PORT]`, or `HOST[:PORT]/PATH` for the repositories below that path
        #[arg(default_value = DOCKER_HUB, value_parser = registry)]
        registry: String,
        /// A name in the login's `--for`, if the registry has several logins
        #[arg(long = "for", value_name = "NAME")]
        user: Option<String>,
    },
    /// List the registries that have a login
    ///
    /// Columns and JSON keys: REGISTRY LOGIN FOR UPDATED.
    #[command(alias = "ls", after_long_help = "Example:\n  narun registry list")]
    List,
}

/// Store the login for a registry
///
/// The login is kept as a secret, and is first used by the next pull. It replaces the login for the same path, unless
/// that is for other names. The password or access token is prompted for, or read from standard input. JSON keys:
/// registry, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun registry login ghcr.io --username anna
  echo \"$TOKEN\" | narun registry login registry.example.com/shop --username ci --for shop
  narun registry login registry.lan:5000 --plain-http")]
pub(crate) struct Login {
    /// `HOST[:PORT]`, or `HOST[:PORT]/PATH` for the repositories below that path
    #[arg(default_value = DOCKER_HUB, value_parser = registry)]
    registry: String,
    /// User name
    #[arg(short, long, value_name = "NAME", required_unless_present = "plain_http")]
    username: Option<String>,
    /// Read the password from standard input even if that is a terminal
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Connect without TLS, which exposes the password and the images to the network
    #[arg(long)]
    plain_http: bool,
    /// Apps, services, jobs and workflows that may use the login, comma-separated; '' for all [default: unchanged; for
    /// a new login, all, or the token's scope]
    #[arg(long = "for", value_name = "NAMES", value_delimiter = ',')]
    users: Option<Vec<String>>,
}

fn registry(text: &str) -> Result<String, &'static str> {
    prefix_of(text).ok_or("expected `HOST`, `HOST:PORT` or `HOST/PATH`")
}

/// The logins for one prefix, as far as the caller may see them.
struct Known {
    prefix: String,
    logins: Vec<KnownLogin>,
    scope: Grant,
}

struct KnownLogin {
    secret: String,
    /// Its `--for`.
    users: Vec<String>,
    /// The account, as [`account`] describes it.
    description: String,
}

fn account(username: Option<&String>) -> String {
    username.map_or("anonymous".to_owned(), |name| format!("user {name}"))
}

impl Known {
    /// A token may lack the right to list secrets, and an old node has no sessions.
    async fn of(client: &Client, prefix: &str) -> Self {
        let secrets = client.secrets().await.unwrap_or_default().into_iter();
        let logins = secrets.filter(|it| LoginName::of_secret(&it.name).is_some_and(|login| login.prefix == prefix));
        let scope = client.session().await.into_iter().flat_map(|session| session.scope).collect();
        let logins = logins.map(|it| KnownLogin { secret: it.name, users: it.services, description: it.description });
        Self { prefix: prefix.to_owned(), logins: logins.collect(), scope: Grant { scope, ..Grant::of(Right::Read) } }
    }

    fn named(&self, owner: Option<&String>) -> String {
        LoginName { owner: owner.cloned(), prefix: self.prefix.clone() }.secret()
    }

    /// The secret of the login for these names, and whether it exists.
    fn secret_for(&self, users: &[String]) -> (String, bool) {
        let (plain, shares) = (self.named(None), |login: &&KnownLogin| users.iter().any(|it| login.users.contains(it)));
        let of_plain = self.logins.iter().find(|login| login.secret == plain);
        let found = match users.is_empty() {
            true => of_plain.or(self.logins.first().filter(|_| self.logins.len() == 1)),
            false => self.logins.iter().find(shares).or(of_plain.filter(|login| login.users.is_empty())),
        };
        match found {
            Some(login) => (login.secret.clone(), true),
            None if of_plain.is_none() && self.scope.covers(Named::Input, &plain) => (plain, false),
            None => (self.named(users.first()), false),
        }
    }

    /// The secret and the `--for` of a login that is being stored.
    fn to_store(&self, account: &str, users: Option<Vec<String>>) -> Result<(String, Option<Vec<String>>), Failure> {
        let (plain, (secret, exists)) = (self.named(None), self.secret_for(users.as_deref().unwrap_or_default()));
        match users {
            Some(users) if !users.is_empty() => Ok((self.sparing_others(secret, account, &users)?, Some(users))),
            users if self.scope.covers(Named::Input, &plain) => Ok((plain, users)),
            None if exists => Ok((secret, None)),
            _ => {
                let names: Vec<String> = self.scope.scope.iter().filter(|it| !it.contains('*')).cloned().collect();
                let hint = "name the apps, services or jobs that use it with `--for`";
                let missing = || Failure::usage("a token with a scope cannot store a login for all names").hint(hint);
                Ok((self.named(Some(names.first().ok_or_else(missing)?)), Some(names)))
            }
        }
    }

    /// The secret for `users` that takes no login from other names. An account may narrow its own login.
    fn sparing_others(&self, secret: String, account: &str, users: &[String]) -> Result<String, Failure> {
        let is_foreign = |it: &&KnownLogin| it.secret == secret && it.description.split(',').next() != Some(account);
        let Some(known) = self.logins.iter().find(is_foreign) else { return Ok(secret) };
        if known.users.is_empty() {
            return Ok(self.named(users.first()));
        }
        let Some(other) = known.users.iter().find(|it| !users.contains(it)) else { return Ok(secret) };
        Err(Failure::failed(format!("this would replace the login of `{other}` ({})", known.description))
            .hint("first store that login again, with a `--for` that lacks these names"))
    }
}

impl Registry {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Login(login) => login.run(&client, output).await,
            Self::Logout { registry, user } => {
                let known = Known::of(&client, &registry).await;
                let (secret, exists) = known.secret_for(user.as_slice());
                if !exists && user.is_none() && !known.logins.is_empty() {
                    return Err(
                        Failure::failed(format!("`{registry}` has several logins")).hint("select one with `--for`")
                    );
                }
                let may_exist = exists || known.scope.covers(Named::Input, &secret);
                let existed = may_exist && client.delete_secret(&secret, false).await?.existed;
                output.answer(&json!({ "registry": registry, "existed": existed }), || match existed {
                    true => format!("removed the login for `{registry}`\n"),
                    false => format!("there is no login for `{registry}`\n"),
                })
            }
            Self::List => list(&client, output).await,
        }
    }
}

async fn list(client: &Client, output: &mut Output) -> Result<(), Failure> {
    let secrets = client.secrets().await?;
    let logins: Vec<_> = secrets.iter().filter_map(|it| Some((LoginName::of_secret(&it.name)?.prefix, it))).collect();
    if logins.is_empty() {
        note("no logins: images are pulled anonymously");
    }
    let values = logins.iter().map(|(registry, secret)| {
        json!({ "registry": registry, "login": secret.description, "for": secret.services, "updated": secret.updated })
    });
    output.answer(&values.collect::<Vec<_>>(), || {
        let rows = logins.iter().map(|(registry, secret)| {
            [registry.clone(), secret.description.clone(), secret.services.join(","), words::seconds(&secret.updated)]
        });
        table(["REGISTRY", "LOGIN", "FOR", "UPDATED"], rows)
    })
}

impl Login {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let password = self.username.as_ref().map(|_| self.password()).transpose()?;
        let Self { registry, username, plain_http, users, .. } = self;
        let who = account(username.as_ref());
        let value =
            serde_json::to_string(&RegistryLogin { username, password, plain_http }).map_err(Failure::failed)?;
        let (name, services) = Known::of(client, &registry).await.to_store(&who, users.map(given))?;
        let new = NewSecret {
            name,
            value: Some(Hidden::new(value)),
            value_base64: None,
            description: Some(if plain_http { format!("{who}, plain HTTP") } else { who }),
            services,
            nodes: None,
        };
        let changed = client.set_secret(&new).await?.changed;
        output.answer(&json!({ "registry": registry, "changed": changed }), || {
            format!("stored the login for `{registry}`\n")
        })
    }

    fn password(&self) -> Result<Hidden, Failure> {
        let read = match self.password_stdin || !std::io::stdin().is_terminal() {
            true => input_file::read(Path::new("-"), VALUE_LEN_MAX as u64),
            false => rpassword::prompt_password("Password (not shown): ").map_err(|error| error.to_string()),
        };
        let read = Zeroizing::new(read.map_err(|why| Failure::failed(format!("cannot read the password: {why}")))?);
        match read.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
            "" => Err(Failure::failed("the password is empty; nothing was stored")),
            password => Ok(Hidden::new(password.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The secret that a login of `shopbot` for `shop` is stored in, beside a login with this account and `--for`.
    fn stored_beside(description: &str, users: &[&str]) -> Option<String> {
        let mut known = Known { prefix: "ghcr.io".to_owned(), logins: Vec::new(), scope: Grant::of(Right::Read) };
        let (secret, users) = (known.named(None), users.iter().map(|it| (*it).to_owned()).collect());
        known.logins.push(KnownLogin { secret, users, description: description.to_owned() });
        let (secret, _) = known.to_store("user shopbot", Some(vec!["shop".to_owned()])).ok()?;
        Some(LoginName::of_secret(&secret).unwrap().owner.unwrap_or_default())
    }

    #[test]
    fn a_login_takes_no_login_from_other_names() {
        assert_eq!(stored_beside("user bankbot", &[]).as_deref(), Some("shop"));
        assert_eq!(stored_beside("user bankbot", &["bank"]).as_deref(), Some("shop"));
        assert_eq!(stored_beside("user bankbot", &["bank", "shop"]), None);
        assert_eq!(stored_beside("user bankbot", &["shop"]).as_deref(), Some(""));
        assert_eq!(stored_beside("user shopbot, plain HTTP", &[]).as_deref(), Some(""));
    }
}
