//! `narun workflow download`: downloads a workflow run's artifacts into a local directory. Shell.

use std::fs::File;
use std::io::{self, BufReader, Seek, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use futures::StreamExt;
use serde_json::json;
use tar::Archive;

use narun_client::Client;
use narun_client::wire::workflows::WorkflowStep;

use super::text::title;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::words;

/// Download the artifacts of a run
///
/// If several steps have artifacts, each step gets its own subdirectory. JSON keys: run_id, steps, to.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun workflow download 3fa9c1
  narun workflow download 3fa9c1 build --to out")]
pub(crate) struct Download {
    /// Run ID or a unique prefix
    #[arg(value_name = "RUN")]
    run: String,
    /// Download only the artifacts of this step
    #[arg(value_name = "STEP")]
    step: Option<String>,
    /// Destination directory [default: the current directory]
    #[arg(long, value_name = "FOLDER", default_value = ".", hide_default_value = true)]
    to: PathBuf,
    /// Overwrite existing files
    #[arg(short, long)]
    force: bool,
}

impl Download {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let run = client.workflow_run(&self.run).await?;
        // The name of a `uses` step selects all steps of the workflow that it uses.
        let is_it = |step: &WorkflowStep, name: &str| {
            name == step.step
                || name == title(step)
                || step.step.strip_prefix(name).is_some_and(|rest| rest.starts_with('/'))
        };
        let all = || run.steps.iter().filter(|step| step.artifacts_size.is_some());
        let steps: Vec<&WorkflowStep> =
            all().filter(|step| self.step.as_ref().is_none_or(|name| is_it(step, name))).collect();
        if steps.is_empty() {
            let id = words::short(&run.run_id);
            let names: Vec<String> = all().map(title).collect();
            return Err(match (&self.step, names.is_empty()) {
                (Some(step), false) => Failure::failed(format!("run {id} has no artifacts for step `{step}`"))
                    .hint(format!("steps with artifacts: `{}`", names.join("`, `"))),
                _ => Failure::failed(format!("run {id} has no artifacts"))
                    .hint("artifacts are kept for three days after a run finishes"),
            });
        }
        let (mut names, has_several) = (Vec::new(), steps.len() > 1);
        for step in steps {
            let (name, size) = (title(step), step.artifacts_size.unwrap_or_default());
            let to = if has_several { self.to.join(name.replace('/', "-")) } else { self.to.clone() };
            std::fs::create_dir_all(&to)
                .map_err(|error| Failure::failed(format!("cannot create the directory `{}`: {error}", to.display())))?;
            let mut part = tempfile::tempfile_in(&to).map_err(|error| self.failed(&error))?;
            let progress = Progress::new(&name, size);
            let mut content = client.workflow_artifacts(&run.run_id, &name).await?;
            while let Some(piece) = content.next().await {
                let piece = piece
                    .map_err(|error| Failure::failed(format!("cannot download the artifacts of `{name}`: {error}")))?;
                part.write_all(&piece).map_err(|error| self.failed(&error))?;
                progress.sent(piece.len());
            }
            progress.done();
            if let Some(path) = in_the_way(&mut part, &to).map_err(|error| self.failed(&error))?.filter(|_| !self.force)
            {
                return Err(Failure::failed(format!(
                    "`{}` already exists; no artifacts of `{name}` were written",
                    path.display()
                ))
                .hint("use --force to overwrite existing files"));
            }
            unpack(part, &to).map_err(|error| self.failed(&error))?;
            note(format!("{name}: {}", words::size(size)));
            names.push(name);
        }
        output.answer(&json!({ "run_id": run.run_id, "steps": names, "to": self.to }), String::new)
    }

    fn failed(&self, error: &io::Error) -> Failure {
        // The `tar` crate wraps the underlying cause in its own message.
        let cause = std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
        Failure::failed(format!("cannot write to `{}`: {error}{cause}", self.to.display()))
    }
}

/// The first existing file that unpacking would overwrite, if any.
fn in_the_way(archive: &mut File, to: &Path) -> io::Result<Option<PathBuf>> {
    archive.rewind()?;
    let mut archive = Archive::new(BufReader::new(archive));
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let path = to.join(entry.path()?);
        if !entry.header().entry_type().is_dir() && path.symlink_metadata().is_ok() {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// The `tar` crate never writes outside the directory.
fn unpack(mut archive: File, to: &Path) -> io::Result<()> {
    archive.rewind()?;
    Archive::new(BufReader::new(archive)).unpack(to)
}
