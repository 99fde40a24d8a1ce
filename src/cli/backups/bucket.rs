//! The options that open a bucket. Wiring.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use zeroize::Zeroizing;

use narun_client::wire::Hidden;
use narun_client::wire::targets::StoredSnapshot;
use narun_crdt::target::Location;

use super::export::{key_file, passphrase_for};
use crate::connection::from_env;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::words;

#[derive(Args, Debug)]
pub(crate) struct Access {
    /// `s3://BUCKET` or `s3://BUCKET/PREFIX`
    url: String,
    /// URL of the S3 server [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Access key ID [env: AWS_ACCESS_KEY_ID]
    #[arg(long, value_name = "ID")]
    access_key: Option<String>,
    /// File with the secret access key [default: AWS_SECRET_ACCESS_KEY, or a prompt]
    #[arg(long, value_name = "PATH")]
    secret_key_file: Option<PathBuf>,
    /// File with the passphrase [default: a prompt]
    #[arg(long, value_name = "PATH")]
    passphrase_file: Option<PathBuf>,
}

impl Access {
    pub(super) fn location(&self) -> Result<Location, Failure> {
        Location::parse(&self.url, self.endpoint.as_deref(), self.region.as_deref()).map_err(Failure::usage)
    }

    /// The access key and the secret key.
    pub(super) fn keys(&self) -> Result<(Hidden, Hidden), Failure> {
        let access_key = self.access_key.clone().or_else(|| from_env("AWS_ACCESS_KEY_ID"));
        let access_key = access_key.ok_or_else(|| {
            Failure::usage("no access key was given").hint("use --access-key, or set AWS_ACCESS_KEY_ID")
        })?;
        let secret_key = match (&self.secret_key_file, from_env("AWS_SECRET_ACCESS_KEY")) {
            (Some(path), _) => key_file(path)?.trim_start_matches('\u{feff}').to_owned(),
            (None, Some(key)) => key,
            (None, None) if std::io::stdin().is_terminal() => {
                rpassword::prompt_password("Secret access key (not shown): ").map_err(Failure::failed)?
            }
            (None, None) => {
                return Err(Failure::usage("no secret key was given")
                    .hint("use --secret-key-file, or set AWS_SECRET_ACCESS_KEY"));
            }
        };
        Ok((Hidden::new(access_key), Hidden::new(secret_key)))
    }

    pub(super) fn passphrase(&self, may_be_new: bool) -> Result<Zeroizing<String>, Failure> {
        passphrase_for("the backups", self.passphrase_file.as_deref(), may_be_new)
    }
}

/// Fails if a damaged description may hide something newer. `option` selects by ID.
pub(super) fn check_newest(stored: &StoredSnapshot, option: &str) -> Result<(), Failure> {
    let Some(id) = stored.damaged_peers.first() else { return Ok(()) };
    let text = format!("the description of `{}` is damaged, and it may be the newest", one_line(id));
    let at = words::seconds(&stored.taken_at);
    Err(Failure::failed(text).hint(format!("`{option} {}` selects the newest readable one, of {at}", stored.id)))
}
