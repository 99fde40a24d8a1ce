//! `narun secret`. Wiring, plus pure table formatting.

mod import;
mod text;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use data_encoding::BASE64;
use serde_json::json;
use tokio::time::Instant;
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::{self, Hidden, NewSecret};
use narun_core::ids::SecretName;
use narun_core::secret_value::VALUE_LEN_MAX;

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::{impact, words};
use crate::secrets::import::Import;
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;

/// How long to wait for secrets to be re-encrypted.
const SEALED_WITHIN: Duration = Duration::from_secs(15);
/// The polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Subcommand, Debug)]
pub(crate) enum Secret {
    Set(Set),
    Import(Import),
    List(List),
    Delete(Delete),
    Rotate(Rotate),
}

/// Create or update a secret
///
/// Reads the value from standard input, or prompts for it on a terminal. The trailing newline of a single-line value is
/// removed. Services use the secret through `valueFromSecret` or `mounts` in their specification. They get a new value
/// when they restart, or immediately with `onChange: restart`. Omitted options keep their current settings. For an
/// existing secret, the value may be omitted too. JSON keys: name, version, changed, until_restart.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun secret set db-password                          prompts for the value
  openssl rand -hex 24 | narun secret set db-password
  narun secret set tls-key --from-file key.pem --for web
  narun secret set api-key --description 'for the shop'")]
pub(crate) struct Set {
    /// Name of the secret
    name: String,
    /// Value of the secret. Not recommended: it is visible in the process list and stays in the shell history
    value: Option<String>,
    /// Read the value from this file
    #[arg(long, alias = "file", value_name = "PATH", conflicts_with = "value")]
    from_file: Option<PathBuf>,
    /// Description of the secret
    #[arg(long, alias = "desc", value_name = "TEXT")]
    description: Option<String>,
    /// Services that may use it, separated by commas; `''` for all
    #[arg(long = "for", value_name = "SERVICE", value_delimiter = ',')]
    services: Option<Vec<String>>,
    /// Nodes that may decrypt it, separated by commas; `''` for any node that needs it
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    nodes: Option<Vec<String>>,
    /// Ignored; the master key of the earlier narun
    #[arg(long, hide = true, alias = "master-key-path", value_name = "KEY")]
    master_key: Option<String>,
}

/// List secrets, without their values
///
/// Columns and JSON keys: NAME DESCRIPTION CREATED UPDATED VERSION USED_BY. JSON also has services and nodes (the
/// access restrictions), readable_by (the nodes that can decrypt the secret), known_to (the nodes that could ever
/// decrypt this version) and sealing.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun secret list")]
pub(crate) struct List {}

/// Delete a secret
///
/// Succeeds if the secret does not exist.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun secret delete db-password -y")]
pub(crate) struct Delete {
    /// Name of the secret
    #[arg(value_name = "NAME")]
    secret: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Delete the secret even if services use it
    #[arg(short, long)]
    force: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

/// Re-encrypt secrets with new keys
///
/// The values do not change. Only nodes that currently need a secret can decrypt the result. This does not protect
/// against a node that has already read the value; set a new value in that case. JSON keys: name, sealing.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun secret rotate db-password\n  narun secret rotate --all")]
pub(crate) struct Rotate {
    /// Names of the secrets
    #[arg(value_name = "NAME", required_unless_present = "all")]
    secret: Vec<String>,
    /// Rotate all secrets
    #[arg(long, conflicts_with = "secret")]
    all: bool,
}

impl Secret {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Set(set) => set.run(&client, output).await,
            Self::Import(import) => import.run(&client, output).await,
            Self::List(List {}) => {
                let secrets = client.secrets().await?;
                if secrets.is_empty() {
                    note("no secrets: add one with `narun secret set NAME`");
                }
                output.answer(&secrets, || text(&secrets))
            }
            Self::Delete(delete) => {
                connection.check_broker()?;
                delete.run(&client, output).await
            }
            Self::Rotate(rotate) => rotate.run(&client, output).await,
        }
    }
}

impl Set {
    async fn run(mut self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        if let Some((name, _)) = self.name.split_once('=') {
            return Err(Failure::usage("the name of a secret cannot have `=`").hint(format!(
                "`narun secret set {name}` prompts for the value; `narun secret import FILE` reads lines of NAME=VALUE"
            )));
        }
        if self.master_key.is_some() {
            note("note: `--master-key` is ignored: each node has its own key");
        }
        if let Some(value) = &self.value
            && !exists(client, &self.name).await?
            && is_a_name(client, value).await?
        {
            return Err(Failure::usage(format!("`{value}` is the name of a secret, but was given as the value"))
                .hint("the name comes first; omit the value to be prompted for it"));
        }
        let has_settings = self.description.is_some() || self.services.is_some() || self.nodes.is_some();
        let names_value = self.value.is_some() || self.from_file.is_some();
        let may_stay = has_settings && !names_value && exists(client, &self.name).await?;
        let value = self.read(may_stay)?;
        let has_value = value.is_some();
        let oddities = value.as_ref().map(|value| text::oddities(value)).unwrap_or_default();
        let text = value.as_ref().and_then(|value| std::str::from_utf8(value).ok());
        let text = text.map(|text| Hidden::new(text.to_owned()));
        let new = NewSecret {
            value_base64: value.filter(|_| text.is_none()).map(|value| Hidden::new(BASE64.encode(&value))),
            value: text,
            name: self.name,
            description: self.description,
            services: self.services.map(given),
            nodes: self.nodes.map(given),
        };
        let stored = client.set_secret(&new).await?;
        for oddity in oddities {
            note(format!("warning: the value of `{}` {oddity}", stored.name));
        }
        if !stored.until_restart.is_empty() {
            let services: Vec<String> = stored.until_restart.iter().map(|name| format!("`{name}`")).collect();
            note(format!(
                "note: the new value reaches {} at the next restart (`narun service restart`)",
                services.join(", ")
            ));
        }
        output.answer(&stored, || {
            let (name, version) = (&stored.name, stored.version);
            match (stored.changed, has_value) {
                (true, _) => format!("secret `{name}` stored: version {version}\n"),
                (false, true) => format!("secret `{name}` is unchanged: version {version}\n"),
                (false, false) => format!("secret `{name}` updated; its value is unchanged: version {version}\n"),
            }
        })
    }

    /// Reads the value. Returns `None` if no value is given and `may_stay` allows keeping the current one.
    fn read(&mut self, may_stay: bool) -> Result<Option<Zeroizing<Vec<u8>>>, Failure> {
        if let Some(value) = self.value.take().filter(|value| value != "-") {
            note(
                "warning: a value on the command line is visible in the process list and stays in the shell history\nhint: omit it to be prompted for it",
            );
            return Ok(Some(value.into_bytes().into()));
        }
        let from_file = self.from_file.as_deref().filter(|path| *path != Path::new("-"));
        let value = match from_file {
            Some(path) => {
                let file = std::fs::File::open(path).map_err(|error| unreadable(path, &error))?;
                cleaned(limited(file).map_err(|error| unreadable(path, &error))?)
            }
            None if io::stdin().is_terminal() && may_stay => return Ok(None),
            None if io::stdin().is_terminal() => return asked_for(&self.name).map(Some),
            None => {
                let read = limited(io::stdin().lock());
                cleaned(read.map_err(|error| unreadable(Path::new("standard input"), &error))?)
            }
        };
        match value.len() {
            0 if may_stay => Ok(None),
            0 => Err(Failure::failed(format!("the value of `{}` is empty", self.name))),
            len if len > VALUE_LEN_MAX => {
                let text = format!("the value of `{}` is longer than {}", self.name, words::size(VALUE_LEN_MAX as u64));
                Err(Failure::failed(text).hint("use `narun files add` for large files that are not secret"))
            }
            _ => Ok(Some(value)),
        }
    }
}

async fn exists(client: &Client, name: &str) -> Result<bool, Failure> {
    let Ok(name) = SecretName::new(name) else { return Ok(false) };
    Ok(client.has_secret(&name).await?)
}

/// Whether a value is the name of a secret. It is compared here, because a value must not appear in a URL.
async fn is_a_name(client: &Client, value: &str) -> Result<bool, Failure> {
    Ok(SecretName::new(value).is_ok() && client.secrets().await?.iter().any(|secret| secret.name == value))
}

/// Trims the names and drops empty ones, such as the one from `--for ''`.
pub(super) fn given(names: Vec<String>) -> Vec<String> {
    names.into_iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect()
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot read `{}`: {error}", path.display()))
}

/// How many bytes of a value are read: the limit, plus a byte order mark and line endings that [`cleaned`] strips.
const READ_LEN_MAX: usize = VALUE_LEN_MAX + 32;

/// Reads slightly more than the limit, so that an oversized value can be detected.
fn limited(from: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    // Allocate the full size up front: a growing vector leaves copies of the secret in memory.
    let mut value = Zeroizing::new(Vec::with_capacity(VALUE_LEN_MAX + 64));
    from.take(READ_LEN_MAX as u64).read_to_end(&mut value)?;
    Ok(value)
}

/// Strips what editors add, unless the value was truncated: stripping could shorten it to an acceptable length.
fn cleaned(value: Zeroizing<Vec<u8>>) -> Zeroizing<Vec<u8>> {
    if value.len() >= READ_LEN_MAX { value } else { text::cleaned(value) }
}

/// Prompts on the terminal without echo.
fn asked_for(name: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let ask = |question: String| {
        let value = rpassword::prompt_password(question);
        value.map(Zeroizing::new).map_err(|error| Failure::failed(format!("cannot prompt for the value: {error}")))
    };
    let value = ask(format!("Value of `{name}` (not shown): "))?;
    if value.is_empty() {
        return Err(Failure::failed("no value was entered; nothing was stored"));
    }
    if *ask("Repeat the value: ".to_owned())? != *value {
        // The shell would execute the remaining lines of a pasted key.
        discard_typed();
        return Err(Failure::failed("the values do not match; nothing was stored")
            .hint("use `--from-file PATH` for a multi-line value"));
    }
    Ok(value.as_bytes().to_vec().into())
}

/// Discards pending terminal input.
fn discard_typed() {
    /// A long paste arrives in several pieces.
    const PASTED_WITHIN: Duration = Duration::from_millis(200);
    let Ok(terminal) = std::fs::File::open("/dev/tty") else { return };
    std::thread::sleep(PASTED_WITHIN);
    // SAFETY: the file descriptor is valid, and the call takes no pointers. A failure is harmless.
    unsafe { libc::tcflush(std::os::fd::AsRawFd::as_raw_fd(&terminal), libc::TCIFLUSH) };
}

impl Delete {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let name = &self.secret;
        let wanted = ImpactWanted::new(Operation::DeleteSecret, name);
        if self.dry_run {
            return impact::dry_run(client, &wanted, output).await;
        }
        let is_there = exists(client, name).await?;
        // Without --force, the node refuses the deletion if anything would stop.
        if is_there && self.force {
            impact::announce_stops(client, &wanted).await?;
        }
        if is_there && !confirmed(&format!("Delete the secret `{name}`? Its value will be lost."), self.yes)? {
            note("nothing was deleted");
            return output.answer(&json!({ "name": name, "existed": true, "deleted": false }), String::new);
        }
        let existed = client.delete_secret(name, self.force).await?.existed;
        if !existed {
            note(format!("no secret `{name}`: nothing to delete"));
        }
        output.answer(&json!({ "name": name, "existed": existed, "deleted": existed }), || match existed {
            true => format!("secret `{name}` deleted\n"),
            false => String::new(),
        })
    }
}

impl Rotate {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let names = match self.all {
            true => client.secrets().await?.into_iter().map(|secret| secret.name).collect(),
            false => self.secret,
        };
        let mut asked = Vec::new();
        for name in names {
            asked.push(client.rotate_secret(&name).await?);
        }
        let until = Instant::now() + SEALED_WITHIN;
        loop {
            let secrets = client.secrets().await?.into_iter();
            let now: BTreeMap<String, u32> = secrets.map(|secret| (secret.name, secret.sealing)).collect();
            let is_done = |one: &&wire::SecretRenewed| now.get(&one.name).is_none_or(|sealing| *sealing >= one.sealing);
            let Some(open) = asked.iter().find(|one| !is_done(one)) else { break };
            if Instant::now() >= until {
                let text = format!("`{}` is not re-encrypted yet: no node that can decrypt it is reachable", open.name);
                return Err(Failure::failed(text).hint("narun re-encrypts it as soon as such a node is reachable"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        output.answer(&asked, || asked.iter().map(|one| format!("secret `{}` rotated\n", one.name)).collect())
    }
}

fn text(secrets: &[wire::Secret]) -> String {
    let row = |secret: &wire::Secret| {
        [
            secret.name.clone(),
            secret.description.clone(),
            words::seconds(&secret.created),
            words::seconds(&secret.updated),
            secret.version.to_string(),
            secret.used_by.join(","),
        ]
    };
    table(["NAME", "DESCRIPTION", "CREATED", "UPDATED", "VERSION", "USED_BY"], secrets.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_shown_in_a_table() {
        let secret = wire::Secret {
            name: "db-password".into(),
            description: "of the shop".into(),
            created: "2026-11-21T10:30:00.123Z".into(),
            updated: "2026-12-21T10:30:00.123Z".into(),
            version: 3,
            used_by: vec!["web".into(), "api".into()],
            services: vec![],
            nodes: vec![],
            readable_by: vec!["n1".into()],
            known_to: vec!["n1".into()],
            sealing: 0,
        };
        assert_eq!(
            text(&[secret]),
            "\
NAME         DESCRIPTION  CREATED               UPDATED               VERSION  USED_BY
db-password  of the shop  2026-11-21T10:30:00Z  2026-12-21T10:30:00Z  3        web,api
"
        );
    }

    #[test]
    fn an_oversized_value_is_never_truncated_to_the_limit() {
        let len = |text: String| cleaned(limited(text.as_bytes()).unwrap()).len();
        let longest = "x".repeat(VALUE_LEN_MAX);
        assert_eq!(len(format!("\u{feff}{longest}\r\n")), VALUE_LEN_MAX);
        assert!(len(format!("\u{feff}{longest}more")) > VALUE_LEN_MAX);
        assert!(len(format!("{longest}{}more", "\n".repeat(100))) > VALUE_LEN_MAX);
    }
}
