//! `narun job edit`: resubmits a job with changes. Wiring.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use clap::Args;

use narun_client::Client;

use super::options::Options;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::{own_terminal, words};

/// Submit a job again with changes
///
/// Options override the job's settings. Without options, the job's specification opens in `$VISUAL` or `$EDITOR`. The
/// new job has its own ID and refers to the original job. Programs and files are not uploaded again. JSON key: job_id.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job edit 3fa9c1                            in an editor
  narun job edit 3fa9c1 --env LEVEL=debug --timeout-seconds 900")]
pub(crate) struct Edit {
    /// Job ID or a unique prefix
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    pub(super) options: Options,
}

impl Edit {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut old = client.job_spec(&self.job).await?;
        if self.options == Options::default() {
            old.spec = edited(&old.spec, &self.job)?;
        }
        let submitted = self.options.submit_like(client, old).await?;
        output.answer(&submitted, || format!("{}\n", submitted.job_id))
    }
}

/// Opens `text` in an editor and returns the result. On failure the file is kept, so that no edits are lost.
fn edited(text: &str, job: &str) -> Result<String, Failure> {
    if !own_terminal::is_there() {
        return Err(Failure::usage("cannot open an editor without a terminal")
            .hint("specify the changes as options, such as `--env NAME=VALUE`"));
    }
    let failed = |what: &str, error: &dyn std::fmt::Display| Failure::failed(format!("cannot {what}: {error}"));
    let path = std::env::temp_dir().join(format!("narun-job-{}-{}.yaml", words::short(job), std::process::id()));
    let mut file = private_file(&path).map_err(|error| failed("create a file for the editor", &error))?;
    file.write_all(text.as_bytes()).map_err(|error| failed("write the file for the editor", &error))?;
    drop(file);
    let editor = ["VISUAL", "EDITOR"].into_iter().filter_map(|name| std::env::var(name).ok());
    let editor = editor.into_iter().find(|editor| !editor.trim().is_empty()).unwrap_or_else(|| "vi".to_owned());
    // Like git, run the editor through a shell, because the variable may contain arguments and quoted paths.
    let ran = Command::new("sh").arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(&path).status();
    let ended = ran.map_err(|error| failed("run the editor", &error))?;
    let new = std::fs::read_to_string(&path).map_err(|error| failed("read the edited file", &error))?;
    if !ended.success() {
        return Err(Failure::failed(format!("`{editor}` failed; no job was submitted"))
            .hint(format!("your edits are saved in `{}`", path.display())));
    }
    if let Err(mistakes) = narun_spec::ServiceSpec::parse(&new) {
        let mistakes = crate::deploy::spec::indented(&mistakes);
        return Err(Failure::usage(format!("invalid job specification:\n{mistakes}")).hint(format!(
            "your edits are saved in `{}`; submit them with `narun job submit --config`",
            path.display()
        )));
    }
    // Ignore errors: the file may have been moved.
    let _ = std::fs::remove_file(&path);
    if new == text {
        return Err(Failure::failed("nothing was changed, so no job was submitted")
            .hint(format!("use `narun job retry {}` to submit it unchanged", words::short(job))));
    }
    Ok(new)
}

/// Creates a file that only the owner can read, because a specification may contain passwords.
fn private_file(path: &Path) -> std::io::Result<std::fs::File> {
    use std::os::unix::fs::OpenOptionsExt;
    std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)
}
