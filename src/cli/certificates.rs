//! `narun certificate`: the certificates of routes, and the CA that issues them. Wiring, plus pure text formatting.

use std::path::Path;

use clap::{Args, Subcommand};

use narun_client::wire::certificates::{AcmeSettings, Certificate as Row};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;
use crate::local::input_file;

/// The size limit of a file with root certificates, in bytes. The node accepts fewer, and explains why.
const ROOT_FILE_LEN_MAX: u64 = 1 << 20;

#[derive(Subcommand, Debug)]
pub(crate) enum Certificate {
    List(List),
    Renew(Renew),
    Rotate(Rotate),
    Settings(Settings),
}

/// List the certificates of all hosts that routes serve over TLS
///
/// Columns and JSON keys: host, services, source, state, issuer, not_after, renew_at, error; JSON also has secret,
/// serial, not_before and retry_at.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun certificate list")]
pub(crate) struct List {}

/// Order a new certificate for a host now, with a new key
///
/// narun renews certificates by itself. Use this command after fixing the cause of a failed order, or to replace a key.
/// It skips narun's backoff, but not a wait that the CA has demanded. JSON keys: host.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun certificate renew shop.example.com")]
pub(crate) struct Renew {
    /// Host of a route
    host: String,
}

/// Replace the ACME account and the keys of all certificates from the CA
///
/// Use this command after an ingress node was compromised. narun creates a new account, closes the old one, and orders
/// a new certificate for each host. Each old certificate is served until its successor exists, and is revoked a minute
/// later. JSON keys: those of `certificate settings`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun certificate rotate")]
pub(crate) struct Rotate {}

/// Show or change where and how the cluster orders certificates
///
/// Omitted options keep their values, and an empty value restores the default. After a change of the directory, all
/// certificates are ordered again. JSON keys: directory, email, root, profile, eab_id, eab_secret.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun certificate settings
  narun certificate settings --email ops@example.com
  narun certificate settings --directory https://ca.internal/acme/acme/directory --root root.pem")]
pub(crate) struct Settings {
    /// URL of the CA's ACME directory [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL")]
    directory: Option<String>,
    /// Contact address for the CA
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Root certificate to trust for connections to the CA, in PEM format
    #[arg(long, value_name = "FILE")]
    root: Option<String>,
    /// Certificate profile to request, such as `shortlived`
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Key ID of an external account, for CAs that require one
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    eab_id: Option<String>,
    /// Name of the secret with the external account's MAC key
    #[arg(long, value_name = "NAME")]
    eab_secret: Option<String>,
}

impl Certificate {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List {}) => {
                let rows = client.certificates().await?;
                output.answer(&rows, || list_text(&rows))
            }
            Self::Renew(Renew { host }) => {
                let requested = client.renew_certificate(&host).await?;
                output.answer(&requested, || {
                    format!("renewal of `{}` requested; `narun certificate list` shows the result\n", requested.host)
                })
            }
            Self::Rotate(Rotate {}) => {
                let settings = client.rotate_certificates().await?;
                output.answer(&settings, || {
                    "all keys are being replaced; `narun certificate list` shows the result\n".to_owned()
                })
            }
            Self::Settings(Settings { directory, email, root, profile, eab_id, eab_secret }) => {
                let root = root.as_deref().map(read_root).transpose()?;
                let change = AcmeSettings { directory, email, root, profile, eab_id, eab_secret };
                let settings = match change == AcmeSettings::default() {
                    true => client.acme_settings().await?,
                    false => client.change_acme_settings(&change).await?,
                };
                output.answer(&settings, || settings_text(&settings))
            }
        }
    }
}

fn read_root(path: &str) -> Result<String, Failure> {
    if path.is_empty() {
        return Ok(String::new());
    }
    let text = input_file::read(Path::new(path), ROOT_FILE_LEN_MAX);
    let text = text.and_then(|text| if text.is_empty() { Err("it is empty".to_owned()) } else { Ok(text) });
    text.map_err(|why| Failure::failed(format!("cannot read `{}`: {why}", input_file::shown(Path::new(path)))))
}

fn list_text(rows: &[Row]) -> String {
    let row = |row: &Row| {
        let Row { host, services, source, secret, state, issuer, not_after, renew_at, retry_at, error, .. } =
            row.clone();
        let source = secret.map_or(source, |secret| format!("secret {secret}"));
        let retry = retry_at.map_or_else(String::new, |at| format!("; next attempt at {at}"));
        let [issuer, not_after, renew_at, error] =
            [issuer, not_after, renew_at, error.map(|error| error + &retry)].map(Option::unwrap_or_default);
        [host, services.join(","), source, state, issuer, not_after, renew_at, error]
    };
    table(["HOST", "SERVICES", "SOURCE", "STATE", "ISSUER", "NOT_AFTER", "RENEW_AT", "ERROR"], rows.iter().map(row))
}

fn settings_text(settings: &AcmeSettings) -> String {
    let AcmeSettings { directory, email, root, profile, eab_id, eab_secret } = settings.clone();
    let root = root.map(|root| words::count(root.matches("-----BEGIN").count(), "certificate"));
    let values = [directory, email, root, profile, eab_id, eab_secret];
    let rows = ["directory", "email", "root", "profile", "eab_id", "eab_secret"].into_iter().zip(values);
    table(["SETTING", "VALUE"], rows.map(|(name, value)| [name.to_owned(), value.unwrap_or_default()]))
}
