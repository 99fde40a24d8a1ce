//! `narun notify`: the targets of notifications. Wiring, plus pure text formatting.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};

use narun_client::wire::operations::{NewNotificationTarget, NotificationTarget, NotificationTargetAdded};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;
use crate::local::input_file;

/// The size limit of a file with a URL, a secret or certificates, in bytes. The node accepts less, and explains why.
const FILE_LEN_MAX: u64 = 1 << 20;

#[derive(Subcommand, Debug)]
pub(crate) enum Notify {
    Add(Box<Add>),
    List(List),
    Test(Test),
    Delete(Delete),
}

/// Add a target for notifications
///
/// The target gets a message when a problem starts and when it ends, and for rollbacks and waiting approvals. The URL
/// is stored encrypted and is never shown again. For a webhook, the command prints the new signing secret once. JSON
/// keys: name, format, signing_secret.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun notify add ops --url https://hooks.slack.com/services/T000/B000/XXXX
  narun notify add shop --url https://ntfy.example.com/shop --format ntfy --only 'shop*' --kind service,rollback
  narun notify add mail --url smtp://user:password@mail.example.com --from narun@example.com --to ops@example.com
  narun notify add monitor --url https://monitor.example.com/ping/1234 --heartbeat 1m")]
pub(crate) struct Add {
    /// Name of the target
    name: String,
    /// Where to send: an HTTP or HTTPS URL, or smtp:// (STARTTLS), smtps:// or smtp+plain://
    #[arg(long, value_name = "URL", required_unless_present = "url_file")]
    url: Option<String>,
    /// Read the URL from a file, which keeps it out of the shell's history; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    url_file: Option<PathBuf>,
    /// webhook, slack, discord, ntfy, smtp or heartbeat [default: by the URL, or else webhook]
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Send only these kinds: node, service, rollback, run, approval, data, certificate, cluster, job [default: all
    /// but job]
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    kind: Vec<String>,
    /// Send only what is about these names, in which `*` stands for any text
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Request the URL at this interval while the cluster is up, instead of sending messages
    #[arg(long, value_name = "DURATION", value_parser = words::duration)]
    heartbeat: Option<Duration>,
    /// File with the secret that signs a webhook, as whsec_BASE64 [default: a new secret]
    #[arg(long, value_name = "FILE")]
    signing_secret_file: Option<PathBuf>,
    /// Sender of a mail
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Recipient of a mail; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    to: Vec<String>,
    /// Root certificate to trust besides the host's, in PEM format
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// Replace the target if it exists; its waiting messages go to the new URL
    #[arg(long)]
    replace: bool,
}

/// List the targets of notifications
///
/// Columns: NAME FORMAT ORIGIN KINDS NAMES QUEUED DELIVERED ERROR. JSON keys: name, format, origin, kinds, names,
/// every_seconds, changed_at, queued, delivered_at, error, sender.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun notify list")]
pub(crate) struct List {}

/// Send a test message to a target
///
/// The responding node sends the message, and the command fails unless the receiver accepts it. JSON keys: name, id,
/// node.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun notify test ops")]
pub(crate) struct Test {
    /// Name of the target
    name: String,
}

/// Delete a target and its waiting messages
///
/// JSON keys: name, existed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun notify delete ops")]
pub(crate) struct Delete {
    /// Name of the target
    name: String,
}

impl Notify {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Add(add) => {
                let new = add.request()?;
                let added = connection.client()?.add_notification_target(&new).await?;
                output.answer(&added, || added_text(&added))
            }
            Self::List(List {}) => {
                let targets = connection.client()?.notification_targets().await?;
                output.answer(&targets, || list_text(&targets))
            }
            Self::Test(Test { name }) => {
                let tested = connection.client()?.test_notification_target(&name).await?;
                output.answer(&tested, || format!("`{name}` accepted a test message from node `{}`\n", tested.node))
            }
            Self::Delete(Delete { name }) => {
                let deleted = connection.client()?.delete_notification_target(&name).await?;
                output.answer(&deleted, || match deleted.existed {
                    true => format!("the target `{name}` was deleted\n"),
                    false => format!("there is no target `{name}`\n"),
                })
            }
        }
    }
}

impl Add {
    fn request(self) -> Result<NewNotificationTarget, Failure> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(read_file).transpose();
        Ok(NewNotificationTarget {
            url: read(&self.url_file)?.or(self.url).unwrap_or_default(),
            signing_secret: read(&self.signing_secret_file)?,
            root: read(&self.root)?,
            name: self.name,
            format: self.format,
            kinds: self.kind,
            names: self.only,
            every_seconds: self.heartbeat.map(|every| every.as_secs()),
            from: self.from,
            to: self.to,
            replace: self.replace,
        })
    }
}

fn read_file(path: &Path) -> Result<String, Failure> {
    input_file::read(path, FILE_LEN_MAX)
        .map_err(|why| Failure::failed(format!("cannot read `{}`: {why}", input_file::shown(path))))
}

fn added_text(NotificationTargetAdded { name, format, signing_secret }: &NotificationTargetAdded) -> String {
    let secret = signing_secret.as_ref().map(|secret| format!("signing secret, shown only once: {secret}\n"));
    format!(
        "the {format} target `{name}` was stored; `narun notify test {name}` tries it\n{}",
        secret.unwrap_or_default()
    )
}

fn list_text(targets: &[NotificationTarget]) -> String {
    let row = |target: &NotificationTarget| {
        let every = target.every_seconds.map(|seconds| format!("/{}", words::span(Duration::from_secs(seconds))));
        [
            target.name.clone(),
            format!("{}{}", target.format, every.unwrap_or_default()),
            target.origin.clone(),
            target.kinds.join(","),
            target.names.join(","),
            target.queued.to_string(),
            match target.every_seconds {
                Some(_) => "not recorded".to_owned(),
                None => target.delivered_at.as_deref().map(words::seconds).unwrap_or_default(),
            },
            target.error.clone().unwrap_or_default(),
        ]
    };
    table(["NAME", "FORMAT", "ORIGIN", "KINDS", "NAMES", "QUEUED", "DELIVERED", "ERROR"], targets.iter().map(row))
}
