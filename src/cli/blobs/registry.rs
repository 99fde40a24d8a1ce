//! `narun registry`: the logins with which nodes pull container images. Wiring. A login is the secret `registry:HOST`.

use std::io::IsTerminal;
use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::containers::RegistryLogin;
use narun_client::wire::{Hidden, NewSecret};
use narun_core::oci::{DOCKER_HUB, registry_name};
use narun_core::secret_value::VALUE_LEN_MAX;
use narun_engine::blobs::containers::LOGIN_PREFIX;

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
        /// `HOST` or `HOST:PORT`
        #[arg(default_value = DOCKER_HUB, value_parser = registry)]
        registry: String,
    },
    /// List the registries that have a login
    ///
    /// Columns and JSON keys: REGISTRY LOGIN FOR UPDATED.
    #[command(alias = "ls", after_long_help = "Example:\n  narun registry list")]
    List,
}

/// Store the login for a registry
///
/// The login is kept as the secret `registry:HOST`, and is first used by the next pull. The password or access token is
/// prompted for, or read from standard input. JSON keys: registry, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun registry login ghcr.io --username anna
  echo \"$TOKEN\" | narun registry login registry.example.com --username ci --for shop
  narun registry login registry.lan:5000 --plain-http")]
pub(crate) struct Login {
    /// `HOST` or `HOST:PORT`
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
    /// Apps, services, jobs and workflows that may use the login, comma-separated; '' for all [default: unchanged; all
    /// for a new login]
    #[arg(long = "for", value_name = "NAMES", value_delimiter = ',')]
    users: Option<Vec<String>>,
}

fn registry(text: &str) -> Result<String, &'static str> {
    registry_name(text).ok_or("expected `HOST` or `HOST:PORT`")
}

impl Registry {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Login(login) => login.run(&client, output).await,
            Self::Logout { registry } => {
                let existed = client.delete_secret(&format!("{LOGIN_PREFIX}{registry}"), false).await?.existed;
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
    let logins: Vec<_> = secrets.iter().filter_map(|it| Some((it.name.strip_prefix(LOGIN_PREFIX)?, it))).collect();
    if logins.is_empty() {
        note("no logins: images are pulled anonymously");
    }
    let values = logins.iter().map(|(registry, secret)| {
        json!({ "registry": registry, "login": secret.description, "for": secret.services, "updated": secret.updated })
    });
    output.answer(&values.collect::<Vec<_>>(), || {
        let rows = logins.iter().map(|(registry, secret)| {
            [
                (*registry).to_owned(),
                secret.description.clone(),
                secret.services.join(","),
                words::seconds(&secret.updated),
            ]
        });
        table(["REGISTRY", "LOGIN", "FOR", "UPDATED"], rows)
    })
}

impl Login {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let password = self.username.as_ref().map(|_| self.password()).transpose()?;
        let Self { registry, username, plain_http, users, .. } = self;
        let who = username.as_ref().map_or("anonymous".to_owned(), |name| format!("user {name}"));
        let value =
            serde_json::to_string(&RegistryLogin { username, password, plain_http }).map_err(Failure::failed)?;
        let new = NewSecret {
            name: format!("{LOGIN_PREFIX}{registry}"),
            value: Some(Hidden::new(value)),
            value_base64: None,
            description: Some(if plain_http { format!("{who}, plain HTTP") } else { who }),
            services: users.map(given),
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
