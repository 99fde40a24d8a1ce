//! `narun secret import`: stores the variables of a `.env` file as secrets. Wiring.

use std::path::PathBuf;

use clap::Args;
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::{Hidden, NewSecret, SecretStored};
use narun_core::ids::SecretName;
use narun_core::secret_value::VALUE_LEN_MAX;
use narun_spec::dotenv;

use super::given;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::deploy::spec::indented;
use crate::local::env_files::FILE_LEN_MAX;
use crate::local::input_file::{self, shown};

/// Store the variables of a .env file as secrets
///
/// Each variable becomes a secret of the same name. Empty variables are skipped, and a secret that already has the
/// value keeps its version. Only names are printed. JSON keys: name, version, changed, until_restart.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun secret import .env
  narun secret import .env DB_PASSWORD SECRET_KEY --prefix shop- --for shop-web,shop-worker

A specification refers to a secret in `env`: `DB_PASSWORD: {secret: shop-DB_PASSWORD}`.")]
pub(crate) struct Import {
    /// File with `NAME=value` lines; `-` is standard input
    file: PathBuf,
    /// Variables to import [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Text to put before the name of each secret, such as `shop-`
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Services that may use the secrets, separated by commas; `''` for all
    #[arg(long = "for", value_name = "SERVICE", value_delimiter = ',')]
    services: Option<Vec<String>>,
    /// Nodes that may decrypt the secrets, separated by commas; `''` for any node that needs them
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    nodes: Option<Vec<String>>,
}

impl Import {
    pub(super) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut stored: Vec<SecretStored> = Vec::new();
        for new in self.secrets()? {
            match client.set_secret(&new).await {
                Ok(one) => stored.push(one),
                Err(error) => {
                    note(format!("{}the import stopped at `{}`; it is safe to repeat", text(&stored), new.name));
                    return Err(error.into());
                }
            }
        }
        let mut waiting: Vec<&str> = stored.iter().flat_map(|one| &one.until_restart).map(String::as_str).collect();
        waiting.sort_unstable();
        waiting.dedup();
        if !waiting.is_empty() {
            let services = waiting.join("`, `");
            note(format!("note: the new values reach `{services}` at the next restart (`narun service restart`)"));
        }
        output.answer(&stored, || text(&stored))
    }

    /// Reads and validates the whole file before anything is stored.
    fn secrets(&self) -> Result<Vec<NewSecret>, Failure> {
        let file = shown(&self.file);
        let text = input_file::read(&self.file, FILE_LEN_MAX).map(Zeroizing::new);
        let text = text.map_err(|cause| Failure::failed(format!("cannot read {file}: {cause}")))?;
        let mut variables = dotenv::parse(&text)
            .map_err(|mistakes| Failure::failed(format!("invalid variables in {file}:\n{}", indented(&mistakes))))?;
        if let Some(missing) = self.names.iter().find(|wanted| variables.iter().all(|(name, _)| name != *wanted)) {
            return Err(Failure::failed(format!("{file} does not set `{missing}`")));
        }
        variables.retain(|(name, _)| self.names.is_empty() || self.names.contains(name));
        let mut secrets = Vec::new();
        for (variable, value) in variables {
            if value.is_empty() {
                note(format!("note: `{variable}` is empty and was skipped"));
                continue;
            }
            if value.len() > VALUE_LEN_MAX {
                let limit = words::size(VALUE_LEN_MAX as u64);
                return Err(Failure::failed(format!("the value of `{variable}` is longer than {limit}")));
            }
            let name = format!("{}{variable}", self.prefix.as_deref().unwrap_or_default());
            SecretName::new(&name).map_err(Failure::failed)?;
            secrets.push(NewSecret {
                name,
                value: Some(Hidden::new(value)),
                value_base64: None,
                description: None,
                services: self.services.clone().map(given),
                nodes: self.nodes.clone().map(given),
            });
        }
        if secrets.is_empty() { Err(Failure::failed(format!("{file} has no values to import"))) } else { Ok(secrets) }
    }
}

fn text(stored: &[SecretStored]) -> String {
    let line = |SecretStored { name, version, changed, .. }: &SecretStored| match changed {
        true => format!("secret `{name}` stored: version {version}\n"),
        false => format!("secret `{name}` is unchanged: version {version}\n"),
    };
    stored.iter().map(line).collect()
}
