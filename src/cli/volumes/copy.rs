//! `narun volume cp`. Wiring, plus pure parsing.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use futures::{StreamExt, TryStreamExt};

use narun_client::Client;
use narun_client::wire::transfers::{FilesCopied, VolumeFilesWanted};
use narun_folders::beneath::Folder;
use narun_folders::exchange::{Unpack, pack, unpack};
use narun_sys::pipe::{Pieces, consume, written_by};

use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::progress::Progress;
use crate::console::words;
use crate::transfers::instance_named;

/// Copy files into or out of a volume
///
/// One side is local. The other is INSTANCE/VOLUME:PATH, or INSTANCE:PATH if the instance has one volume. The source
/// goes into the destination if that is a directory or ends with `/`, and otherwise gets its name. `DIR/.` stands for
/// the contents of a directory. Permissions, times and symbolic links are kept. In a volume, new files get the owner of
/// their directory.
///
/// The instance may be running or stopped, on any node. A copy of files that change is not consistent; use a snapshot
/// for a database. JSON keys: files.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun volume cp dump.sql db-0/data:import/
  narun volume cp web-0:uploads/2026 ./2026
  narun volume cp ./site/. web-0/public:")]
pub(crate) struct Cp {
    /// A local path, or INSTANCE[/VOLUME]:PATH
    source: String,
    /// A local path, or INSTANCE[/VOLUME]:PATH
    destination: String,
    /// The volume's node, if several nodes have it
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

/// Splits `NAME[/VOLUME]`.
pub(crate) fn split_volume(argument: &str) -> (&str, Option<String>) {
    argument.split_once('/').map_or((argument, None), |(owner, volume)| (owner, Some(volume.to_owned())))
}

/// Splits `INSTANCE[/VOLUME]:PATH`. A local path with a colon starts with `.` or `/`.
fn remote(argument: &str) -> Option<(&str, &str)> {
    argument.split_once(':').filter(|(owner, _)| !owner.is_empty() && !owner.starts_with(['.', '/']))
}

/// Shows the progress of a stream.
pub(crate) fn with_progress(name: &str, pieces: Pieces) -> (Pieces, Progress) {
    let progress = Progress::open_ended(name);
    let shown = progress.clone();
    (pieces.inspect_ok(move |piece| shown.sent(piece.len())).boxed(), progress)
}

/// Opens the directory that has a local path, and returns the path below it. The user's own links are followed.
fn local(path: &str, is_whole: bool) -> io::Result<(Folder, PathBuf)> {
    let path = Path::new(path);
    let (above, name) = match (path.parent(), path.file_name()) {
        (Some(above), Some(name)) if !is_whole => (Path::new(".").join(above), name.into()),
        _ => (path.to_owned(), PathBuf::new()),
    };
    Ok((Folder::open(&fs::canonicalize(above)?)?, name))
}

impl Cp {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { source, destination, node } = self;
        let ((owner, path), is_upload) = match (remote(&source), remote(&destination)) {
            (None, Some(to)) => (to, true),
            (Some(from), None) => (from, false),
            _ => {
                return Err(Failure::failed("exactly one side must be in a volume, as in `db-0/data:PATH`")
                    .hint("start a local path that has a colon with `./`"));
            }
        };
        let (owner, volume) = split_volume(owner);
        let instance = instance_named(client, owner).await?;
        let wanted = VolumeFilesWanted { volume, node, path: path.to_owned(), keep: false, snapshot: None };
        let copied = if is_upload {
            let failed = |error: io::Error| Failure::failed(format!("cannot read `{source}`: {error}"));
            fs::symlink_metadata(&source).map_err(failed)?;
            let (top, name) = local(&source, source.ends_with("/.")).map_err(failed)?;
            let (archive, progress) = with_progress(&source, written_by(move |sink| pack(&top, &name, sink)));
            let copied = client.put_volume_files(&instance, &wanted, archive).await;
            progress.done();
            copied?
        } else {
            let failed = |error: io::Error| Failure::failed(format!("cannot copy to `{destination}`: {error}"));
            let (archive, progress) = with_progress(&source, client.volume_files(&instance, &wanted).await?);
            if destination.ends_with('/') {
                fs::create_dir_all(&destination).map_err(failed)?;
            }
            let (top, name) = local(&destination, Path::new(&destination).is_dir()).map_err(failed)?;
            let files = consume(archive, move |source| unpack(source, &top, &name, Unpack::default())).await;
            progress.done();
            FilesCopied { files: files.map_err(failed)? }
        };
        let count = words::count(usize::try_from(copied.files).unwrap_or(usize::MAX), "file");
        output.answer(&copied, || format!("{count} copied\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_marks_a_volume_unless_the_path_is_explicitly_local() {
        assert_eq!(remote("db-0/data:a:b"), Some(("db-0/data", "a:b")));
        assert_eq!(remote("db:"), Some(("db", "")));
        assert_eq!(["dump.sql", "./12:00", "/tmp/a:b", ":x"].map(remote), [None; 4]);
    }
}
