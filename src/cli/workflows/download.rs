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

use super::text::full_name;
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
                || name == full_name(step)
                || step.step.strip_prefix(name).is_some_and(|rest| rest.starts_with('/'))
        };
        let all = || run.steps.iter().filter(|step| step.artifacts_size.is_some());
        let steps: Vec<&WorkflowStep> =
            all().filter(|step| self.step.as_ref().is_none_or(|name| is_it(step, name))).collect();
        if steps.is_empty() {
            let id = words::short(&run.run_id);
            let names: Vec<String> = all().map(full_name).collect();
            return Err(match (&self.step, names.is_empty()) {
                (Some(step), false) => Failure::failed(format!("run {id} has no artifacts for step `{step}`"))
                    .hint(format!("steps with artifacts: `{}`", names.join("`, `"))),
                _ => Failure::failed(format!("run {id} has no artifacts"))
                    .hint("artifacts are kept for three days after a run finishes"),
            });
        }
        let (mut names, has_several) = (Vec::new(), steps.len() > 1);
        let titles: Vec<String> = steps.iter().copied().map(full_name).collect();
        for (step, directory) in steps.into_iter().zip(directory_names(&titles)) {
            let (name, size) = (full_name(step), step.artifacts_size.unwrap_or_default());
            let to = if has_several { self.to.join(directory) } else { self.to.clone() };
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
            if let Some(obstacle) = obstacle(&mut part, &to, self.force).map_err(|error| self.failed(&error))? {
                let (path, hint) = match obstacle {
                    Obstacle::File(path) => (path, "use --force to overwrite existing files"),
                    Obstacle::OtherType(path) => (path, "a file and a directory cannot replace each other; remove it"),
                };
                let text = format!("`{}` already exists; no artifacts of `{name}` were written", path.display());
                return Err(Failure::failed(text).hint(hint));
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

/// A distinct directory name for each step, although titles such as `a/b` and `a-b` map to the same name.
fn directory_names(titles: &[String]) -> Vec<String> {
    let plain: Vec<String> = titles.iter().map(|title| title.replace('/', "-")).collect();
    let mut names: Vec<String> = Vec::new();
    for base in &plain {
        let (mut name, mut number) = (base.clone(), 1);
        while names.contains(&name) || (number > 1 && plain.contains(&name)) {
            number += 1;
            name = format!("{base}-{number}");
        }
        names.push(name);
    }
    names
}

/// An existing path that prevents unpacking.
#[derive(PartialEq, Eq, Debug)]
enum Obstacle {
    /// A file or link that would be overwritten.
    File(PathBuf),
    /// A directory where the archive has a file or link, or the reverse.
    OtherType(PathBuf),
}

/// The first obstacle to unpacking an archive into `to`.
fn obstacle(archive: &mut File, to: &Path, may_overwrite: bool) -> io::Result<Option<Obstacle>> {
    archive.rewind()?;
    let mut archive = Archive::new(BufReader::new(archive));
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        let relative = entry.path()?;
        // An archive need not have entries for the parent directories. Unpacking follows a link in their place.
        let mut parents = relative.ancestors().skip(1).map(|parent| to.join(parent));
        if let Some(parent) = parents.find(|parent| parent.symlink_metadata().is_ok() && !parent.is_dir()) {
            return Ok(Some(Obstacle::OtherType(parent)));
        }
        // Drop a trailing slash, which would make the lookup follow a link and fail for a file.
        let path: PathBuf = to.join(&relative).components().collect();
        let Ok(existing) = path.symlink_metadata() else { continue };
        match (existing.is_dir(), entry.header().entry_type().is_dir()) {
            (true, false) | (false, true) => return Ok(Some(Obstacle::OtherType(path))),
            (false, false) if !may_overwrite => return Ok(Some(Obstacle::File(path))),
            _ => {}
        }
    }
    Ok(None)
}

/// The `tar` crate never writes outside the directory.
fn unpack(mut archive: File, to: &Path) -> io::Result<()> {
    archive.rewind()?;
    Archive::new(BufReader::new(archive)).unpack(to)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn steps_never_share_a_directory() {
        let titles = ["a/b", "a-b", "a-b-2", "c"].map(str::to_owned);
        assert_eq!(directory_names(&titles), ["a-b", "a-b-3", "a-b-2", "c"]);
    }

    #[test]
    fn a_file_and_a_directory_of_one_name_are_found_before_unpacking() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("file"), "").unwrap();
        fs::create_dir(at("directory")).unwrap();
        std::os::unix::fs::symlink("directory", at("link")).unwrap();
        // Checks an archive whose only entry is a copy of `source`, named `name`.
        let found = |source: &str, name: &str, may_overwrite: bool| {
            let mut builder = tar::Builder::new(tempfile::tempfile().unwrap());
            builder.append_path_with_name(at(source), name).unwrap();
            obstacle(&mut builder.into_inner().unwrap(), dir.path(), may_overwrite).unwrap()
        };
        for may_overwrite in [false, true] {
            assert_eq!(found("directory", "file/", may_overwrite), Some(Obstacle::OtherType(at("file"))));
            assert_eq!(found("directory", "link/", may_overwrite), Some(Obstacle::OtherType(at("link"))));
            assert_eq!(found("file", "file/a/b", may_overwrite), Some(Obstacle::OtherType(at("file"))));
            assert_eq!(found("file", "directory", may_overwrite), Some(Obstacle::OtherType(at("directory"))));
            assert_eq!(found("directory", "directory", may_overwrite), None);
            assert_eq!(found("file", "link/new", may_overwrite), None);
        }
        assert_eq!(found("file", "link", false), Some(Obstacle::File(at("link"))));
        assert_eq!(found("file", "link", true), None);
    }
}
