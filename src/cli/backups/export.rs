//! `narun export`. Wiring.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use zeroize::Zeroizing;

use narun_client::Client;
use narun_client::wire::Hidden;
use narun_client::wire::export::SecretsExport;
use narun_export::archive::{Sink, write};
use narun_export::format::Catalog;
use narun_export::{Error, contents};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::words;
use crate::local::output_file::OutputFile;
use crate::states::exported as states;

/// Export the cluster's configuration to a file
///
/// The export contains apps, services and schedules with their binaries, workflows, shared files, secrets and Terraform
/// states. It does not contain instance data, logs, run history, settings, or the targets of notifications and backups.
/// Use `narun import` to load it into another cluster. Secrets and states are encrypted with a passphrase, which narun
/// prompts for, or to age public keys. JSON keys: to, services, files, secrets, workflows, size.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun export cluster.tar                                          prompts for a passphrase
  narun export cluster.tar --recipient age1...
  narun export - --passphrase-file /root/backup.key | ssh backup 'cat >cluster.tar'")]
pub(crate) struct Export {
    /// File to write; `-` is standard output
    #[arg(value_name = "FILE")]
    to: PathBuf,
    /// Encrypt secrets to this age public key; can be repeated
    #[arg(short, long, value_name = "KEY", conflicts_with_all = ["passphrase_file", "no_secrets"])]
    recipient: Vec<String>,
    /// Encrypt secrets with the passphrase in this file
    #[arg(long, value_name = "PATH", conflicts_with = "no_secrets")]
    passphrase_file: Option<PathBuf>,
    /// Omit this secret, for example if this node may not read it; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "no_secrets")]
    without_secret: Vec<String>,
    /// Omit the values of all secrets, and the Terraform states
    #[arg(long)]
    no_secrets: bool,
    /// Overwrite an existing file
    #[arg(short, long)]
    force: bool,
}

impl Export {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let to_output = self.to.as_os_str() == "-";
        if !to_output && self.to.exists() && !self.force {
            return Err(
                Failure::failed(format!("`{}` already exists", self.to.display())).hint("use --force to overwrite it")
            );
        }
        if to_output && io::stdout().is_terminal() {
            return Err(Failure::usage("refusing to write an archive to a terminal")
                .hint("specify a file, or redirect the output"));
        }
        let catalog = contents::catalog(&client, &self.without_secret, !self.no_secrets).await?;
        let sealed = match self.no_secrets || (catalog.secrets.is_empty() && catalog.states.is_empty()) {
            true => Vec::new(),
            false => contents::sealed(&client, &catalog, &self.lock()?).await?,
        };
        let failed = |error: io::Error| Failure::failed(format!("cannot write `{}`: {error}", self.to.display()));
        let size = if to_output {
            let size = write(&client, &catalog, &sealed, &mut Shown::new(|bytes| output.bytes(bytes))).await;
            size.and_then(|size| output.flush().map(|()| size)).map_err(whole)?
        } else {
            // Readable only by the owner, because specifications may contain passwords.
            let mut file = OutputFile::open(&self.to, 0o600).map_err(failed)?;
            let size =
                write(&client, &catalog, &sealed, &mut Shown::new(|bytes| file.write_all(bytes).map_err(failed)))
                    .await?;
            file.finish().map_err(failed)?;
            size
        };
        omitted(&client, &catalog).await.into_iter().for_each(note);
        let Catalog { services, files, secrets, .. } = &catalog;
        let of_secrets = if self.no_secrets { " without values" } else { "" };
        let with_workflows = match catalog.workflows.len() {
            0 => String::new(),
            count => format!("{}, ", words::count(count, "workflow")),
        };
        let said = format!(
            "exported {}, {with_workflows}{} and {}{of_secrets}: {}",
            words::count(services.len(), "service"),
            words::count(files.len(), "shared file"),
            words::count(secrets.len(), "secret"),
            words::size(size)
        );
        if to_output {
            note(said);
            return Ok(());
        }
        let (services, files, secrets) = (services.len(), files.len(), secrets.len());
        let workflows = catalog.workflows.len();
        let value = json!({ "to": self.to, "services": services, "files": files, "secrets": secrets, "workflows": workflows, "size": size });
        output.answer(&value, || format!("{said}\n"))
    }

    /// Chooses how to encrypt the secrets.
    fn lock(&self) -> Result<SecretsExport, Failure> {
        let without = self.without_secret.clone();
        if !self.recipient.is_empty() {
            return Ok(SecretsExport { recipients: self.recipient.clone(), passphrase: None, without });
        }
        let passphrase = passphrase_for("the secrets", self.passphrase_file.as_deref(), true)?;
        Ok(SecretsExport { recipients: Vec::new(), passphrase: Some(Hidden::new(passphrase.to_string())), without })
    }
}

/// Warnings about what the cluster has and an export does not contain.
async fn omitted(client: &Client, catalog: &Catalog) -> BTreeSet<String> {
    let mut omitted = match client.export_omissions().await {
        Ok(items) => items.iter().map(|item| format!("the {} `{}`", item.kind, item.name)).collect(),
        // The node runs an earlier version, or the token may not list them.
        Err(_) => vec!["settings, labels, tokens, and the targets of notifications and backups".to_owned()],
    };
    omitted.extend(states::omitted(client, &catalog.states).await);
    omitted.iter().map(|what| format!("warning: the export does not contain {what}")).collect()
}

/// Reads a file that contains a passphrase or age keys.
pub(crate) fn key_file(path: &Path) -> Result<Zeroizing<String>, Failure> {
    /// Enough for thousands of keys. A larger file is the wrong file.
    const LEN_MAX: usize = 1 << 20;
    let failed = |reason: String| Failure::failed(format!("cannot read `{}`: {reason}", path.display()));
    // Allocate the full size up front: a growing string leaves copies of the key in memory.
    let mut text = Zeroizing::new(String::with_capacity(LEN_MAX + 64));
    let read = std::fs::File::open(path).and_then(|file| file.take(LEN_MAX as u64 + 1).read_to_string(&mut text));
    match read.map_err(|error| failed(error.to_string()))? > LEN_MAX {
        true => Err(failed(format!("it has more than {LEN_MAX} bytes and is probably the wrong file"))),
        false => Ok(text),
    }
}

/// Reads the passphrase from a file or the terminal. A new passphrase must be typed twice.
pub(crate) fn passphrase_for(what: &str, file: Option<&Path>, is_new: bool) -> Result<Zeroizing<String>, Failure> {
    if let Some(path) = file {
        let text = key_file(path)?;
        let line = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
        return match line.is_empty() {
            true => Err(Failure::failed(format!("`{}` contains no passphrase", path.display()))),
            false => Ok(line.to_owned().into()),
        };
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::failed(format!("{what} require a passphrase, but standard input is not a terminal"))
            .hint("use --passphrase-file to read it from a file"));
    }
    let ask = |question: &str| {
        let typed = rpassword::prompt_password(question).map(Zeroizing::new);
        typed.map_err(|error| Failure::failed(format!("cannot prompt for the passphrase: {error}")))
    };
    let typed = ask(&format!("Passphrase for {what} (not shown): "))?;
    if typed.is_empty() {
        return Err(Failure::failed("no passphrase was entered; nothing was changed"));
    }
    if is_new && *ask("Repeat the passphrase: ")? != *typed {
        return Err(Failure::failed("the passphrases do not match; nothing was written"));
    }
    Ok(typed)
}

/// Turns a broken pipe into an error, because the reader has an incomplete export.
fn whole(failure: Failure) -> Failure {
    match failure {
        Failure::NoReader => Failure::failed("standard output was closed: the export is incomplete"),
        failure => failure,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Client(error) => error.into(),
            Error::Failed { message, hint: Some(hint) } => Self::failed(message).hint(hint),
            Error::Failed { message, hint: None } => Self::failed(message),
        }
    }
}

/// Writes an archive with `put`, and shows the progress of each blob.
struct Shown<F> {
    put: F,
    progress: Option<Progress>,
}

impl<F: FnMut(&[u8]) -> Result<(), Failure>> Shown<F> {
    fn new(put: F) -> Self {
        Self { put, progress: None }
    }
}

impl<F: FnMut(&[u8]) -> Result<(), Failure>> Sink for Shown<F> {
    type Error = Failure;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.progress.iter().for_each(|progress| progress.sent(bytes.len()));
        (self.put)(bytes)
    }

    fn set_blob(&mut self, blob: Option<(&str, u64)>) {
        self.progress.iter().for_each(Progress::done);
        self.progress = blob.map(|(name, len)| Progress::new(name, len));
    }
}
