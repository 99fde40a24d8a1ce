//! The files that a deploy would add, change or remove. Wiring.

use std::io;

use narun_client::Client;
use narun_client::wire::releases::{FileChange, RevisionFile};
use narun_core::ids::FileName;
use narun_core::release::Blob;
use narun_describe::files::{of_mounted_file, of_mounted_folder, of_release};
use narun_spec::{ServiceSpec, Source};

use super::program::Program;
use super::upload::Content;
use crate::console::escape::one_line;
use crate::console::failure::Failure;

/// How many files the text names. JSON has all of them.
const NAMED_MAX: usize = 50;

/// Compares the folder and the files in `given` with those of the current revision. The result is empty for a new
/// service, and if the node is too old to list files.
pub(crate) async fn changed_files(
    client: &Client,
    spec: &ServiceSpec,
    program: &Program,
    given: &[(FileName, Content)],
) -> Result<Vec<RevisionFile>, Failure> {
    let mut before = match client.revision_files(spec.name.as_str()).await {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        before => before?,
    };
    let mut after = program.folder.as_ref().map(|folder| of_release(&folder.index)).unwrap_or_default();
    for mount in &spec.mounts {
        let Source::File(name) = &mount.source else { continue };
        match given.iter().find(|(own, _)| own == name) {
            Some((_, content)) => after.extend(listed(&mount.path, content).map_err(Failure::failed)?),
            // The deploy does not bring this file.
            None => before.retain(|file| !file.mounted || !std::path::Path::new(&file.path).starts_with(&mount.path)),
        }
    }
    Ok(RevisionFile::changes(before, after))
}

fn listed(path: &str, content: &Content) -> io::Result<Vec<RevisionFile>> {
    if !content.is_folder {
        let blob = Blob { hash: content.hash, size: content.size };
        return Ok(vec![of_mounted_file(path.to_owned(), blob, content.is_executable)]);
    }
    let ((mut reader, mut writer), source) = (io::pipe()?, content.source());
    let packing = std::thread::spawn(move || source(&mut writer));
    let files = of_mounted_folder(path, io::BufReader::new(&mut reader))?;
    // The end of the archive.
    io::copy(&mut reader, &mut io::sink())?;
    packing.join().map_err(|_| io::Error::other("cannot archive the directory"))?.map(|()| files)
}

/// One line for each file.
pub(crate) fn text(files: &[RevisionFile]) -> String {
    let line = |file: &RevisionFile| {
        let change = match file.change {
            Some(FileChange::Added) => "added",
            Some(FileChange::Removed) => "removed",
            Some(FileChange::Changed) | None => "changed",
        };
        format!("    {change:7}  {}\n", one_line(&file.path))
    };
    let more = files.len().checked_sub(NAMED_MAX).filter(|more| *more > 0).map(|more| format!("    and {more} more\n"));
    let title = (!files.is_empty()).then(|| "  files:\n".to_owned());
    title.into_iter().chain(files.iter().take(NAMED_MAX).map(line)).chain(more).collect()
}
