//! `narun files`. Wiring, plus pure table formatting.

use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use futures::StreamExt;
use serde_json::json;

use narun_client::Client;
use narun_client::wire::{NewFile, SharedFile};
use narun_core::time::Wall;
use narun_folders::archive;
use narun_folders::beneath::Folder;
use narun_folders::copy::{self, Marks};

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::table::table;
use crate::console::{impact, words};
use crate::deploy::selection::Exclusions;
use crate::deploy::send::check_size;
use crate::deploy::upload::{Content, pieces};
use crate::local::output_file::OutputFile;
use narun_client::wire::impact::ImpactWanted;
use narun_client::wire::states::Operation;

#[derive(Subcommand, Debug)]
pub(crate) enum Files {
    Add(Add),
    List(List),
    Get(Get),
    Delete(Delete),
}

/// Add or update a shared file or directory
///
/// Services use shared files through `mounts` in their specification. They get new content on their next deploy, or
/// immediately with `onChange: restart`. Symbolic links that leave a directory are followed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun files add app.yaml ./config/app.yaml
  narun files add site ./public
  generate-config | narun files add app.yaml -")]
pub(crate) struct Add {
    /// Name of the shared file
    name: String,
    /// File or directory to upload; `-` is standard input
    path: PathBuf,
    /// Services that may mount it, separated by commas; `''` for all
    #[arg(long = "for", value_name = "SERVICE", value_delimiter = ',')]
    services: Option<Vec<String>>,
}

/// List shared files
///
/// Columns and JSON keys: NAME SIZE MODIFIED ORIGINAL_FILENAME DIGEST USED_BY. The table abbreviates digests; JSON has
/// them in full. JSON also has directory, executable, nodes and services (the services that may mount the file).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun files list")]
pub(crate) struct List {}

/// Download a shared file or directory
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun files get app.yaml                         saves it under its original name
  narun files get app.yaml - | less
  narun files get site /srv/site")]
pub(crate) struct Get {
    /// Name of the shared file
    #[arg(value_name = "NAME")]
    file: String,
    /// Destination; `-` is standard output (a tar archive for a directory) [default: the original name, in the current
    /// directory]
    path: Option<PathBuf>,
    /// Overwrite an existing file
    #[arg(short, long)]
    force: bool,
}

/// Delete a shared file
///
/// Succeeds if the file does not exist. Services that mount it keep its content.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun files delete app.yaml -y")]
pub(crate) struct Delete {
    /// Name of the shared file
    #[arg(value_name = "NAME")]
    file: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Delete the file even if services mount it
    #[arg(short, long)]
    force: bool,
    /// Only print what would be stopped or lost
    #[arg(long)]
    dry_run: bool,
}

impl Files {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::Add(add) => add.run(&client, output).await,
            Self::List(List {}) => {
                let files = client.files().await?;
                if files.is_empty() {
                    note("no shared files: add one with `narun files add NAME PATH`");
                }
                output.answer(&files, || text(&files))
            }
            Self::Get(get) => get.run(&client, output).await,
            Self::Delete(delete) => {
                connection.check_broker()?;
                delete.run(&client, output).await
            }
        }
    }
}

impl Add {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        // Such as `<(generate-config)`.
        let is_pipe = std::fs::metadata(&self.path).is_ok_and(|found| found.file_type().is_fifo());
        let new = if is_pipe || self.path.as_os_str() == "-" {
            let uploaded = match is_pipe {
                true => client.upload(pieces(tokio::fs::File::open(&self.path).await.map_err(unreadable)?)).await?,
                false => {
                    let checked = remaining_len(io::stdin()).map_or(Ok(()), check_size);
                    checked.map_err(|reason| Failure::failed(format!("cannot upload standard input: {reason}")))?;
                    client.upload(pieces(tokio::io::stdin())).await?
                }
            };
            NewFile {
                name: self.name,
                hash: uploaded.hash,
                size: uploaded.size,
                directory: false,
                executable: false,
                links: false,
                original_filename: "-".to_owned(),
                services: None,
            }
        } else {
            let mut content = Content::look_at(&self.path, &Exclusions::default())?;
            content.prepare(client).await?;
            content.upload(client).await?;
            named(self.name, &content)
        };
        let services = self.services.map(|names| names.into_iter().filter(|name| !name.is_empty()).collect());
        let new = NewFile { services, ..new };
        let stored = client.add_file(&new).await?;
        let value = json!({
            "name": stored.name,
            "changed": stored.changed,
            "size": new.size,
            "digest": format!("blake3:{}", new.hash),
        });
        output.answer(&value, || match stored.changed {
            true => format!("file `{}` stored: {}\n", stored.name, words::size(new.size)),
            false => format!("file `{}` is unchanged\n", stored.name),
        })
    }
}

/// The number of unread bytes, if the input is redirected from a regular file.
fn remaining_len(input: impl AsFd) -> Option<u64> {
    let mut file = std::fs::File::from(input.as_fd().try_clone_to_owned().ok()?);
    let len = file.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    Some(len.saturating_sub(file.stream_position().ok()?))
}

fn unreadable(error: io::Error) -> Failure {
    Failure::failed(format!("cannot read the input: {error}"))
}

/// Builds the API request that stores `content` under `name`.
pub(crate) fn named(name: String, content: &Content) -> NewFile {
    NewFile {
        name,
        hash: content.hash.to_string(),
        size: content.size,
        directory: content.is_folder,
        executable: content.is_executable,
        links: content.has_links,
        original_filename: content.file_name.clone(),
        services: None,
    }
}

impl Get {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let files = client.files().await?;
        let file = files.into_iter().find(|file| file.name == self.file);
        let Some(file) = file else {
            return Err(Failure::failed(format!("no shared file `{}`", self.file)).hint("see `narun files list`"));
        };
        if self.path.as_ref().is_some_and(|path| path.as_os_str() == "-") {
            return download(client, &file, |piece| output.bytes(piece)).await;
        }
        let path = place_of(&file, self.path);
        if path.exists() && !self.force {
            return Err(Failure::failed(format!("`{}` already exists", path.display()))
                .hint("use --force to overwrite it; other files in a directory are kept"));
        }
        let failed = |error: io::Error| Failure::failed(format!("cannot write `{}`: {error}", path.display()));
        let answer = json!({ "name": file.name, "path": path });
        if !file.directory {
            let mut target = OutputFile::open(&path, if file.executable { 0o755 } else { 0o644 }).map_err(failed)?;
            download(client, &file, |piece| target.write_all(piece).map_err(failed)).await?;
            target.finish().map_err(failed)?;
            return output.answer(&answer, || format!("{}\n", path.display()));
        }
        let unfinished = path.with_file_name(format!(".narun-{}", std::process::id()));
        let done = async {
            let mut part = std::fs::File::create(&unfinished).map_err(failed)?;
            download(client, &file, |piece| part.write_all(piece).map_err(failed)).await?;
            unpack(&file, &unfinished, &path).map_err(failed)
        };
        let done = done.await;
        // Ignore errors: the file may not exist.
        let _ = std::fs::remove_file(&unfinished);
        done?;
        output.answer(&answer, || format!("{}\n", path.display()))
    }
}

/// The target path. Like `cp`, appends the original name to an existing directory.
fn place_of(file: &SharedFile, given: Option<PathBuf>) -> PathBuf {
    let original = match file.original_filename.as_str() {
        "" | "-" | "." | ".." => &file.name,
        // The name comes from another client and cannot be trusted.
        name => name.rsplit('/').next().unwrap_or(&file.name),
    };
    match given {
        Some(folder) if folder.is_dir() => folder.join(original),
        Some(path) => path,
        None => original.into(),
    }
}

/// Unpacks a downloaded directory.
fn unpack(file: &SharedFile, from: &Path, to: &Path) -> io::Result<()> {
    let modes = (0o644, 0o755);
    let at = file.modified.parse::<Wall>().unwrap_or_default();
    let marks = Marks { owner: None, modes, time: SystemTime::UNIX_EPOCH + Duration::from_millis(at.0) };
    let archive = io::BufReader::new(std::fs::File::open(from)?);
    if !to.exists() {
        std::fs::create_dir_all(to)?;
        return archive::unpack(archive, &Folder::open(to)?, &marks);
    }
    // Merge into the existing directory like `cp -r`, keeping files that are not in the archive.
    let folder = Folder::open(to)?;
    archive::read(archive, |item, content| {
        let (above, name) = folder.descend(&item.path, None)?;
        match &item.link {
            Some(target) => copy::link(target, (&above, name), None),
            None if item.is_folder => above.enter(name, None).map(drop),
            None => copy::write(content, item.is_executable, (&above, name), &marks),
        }
    })
}

/// Streams the content to `take` and verifies its digest.
async fn download(
    client: &Client,
    file: &SharedFile,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let broken = |what: String| Failure::failed(format!("cannot read the shared file `{}`: {what}", file.name));
    let mut content = client.file_content(&file.name).await?;
    let progress = Progress::new(&file.name, file.size);
    let mut hasher = blake3::Hasher::new();
    while let Some(piece) = content.next().await {
        let piece = piece.map_err(|error| broken(error.to_string()))?;
        hasher.update(&piece);
        progress.sent(piece.len());
        take(&piece)?;
    }
    progress.done();
    match format!("blake3:{}", hasher.finalize()) == file.digest {
        true => Ok(()),
        false => Err(broken("the content does not match its digest".to_owned()).hint("try again")),
    }
}

impl Delete {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let name = &self.file;
        let wanted = ImpactWanted::new(Operation::DeleteFile, name);
        if self.dry_run {
            return impact::dry_run(client, &wanted, output).await;
        }
        let is_there = client.files().await?.iter().any(|file| file.name == *name);
        // Without --force, the node refuses the deletion if anything would stop.
        if is_there && self.force {
            impact::announce_stops(client, &wanted).await?;
        }
        if is_there && !confirmed(&format!("Delete the shared file `{name}`?"), self.yes)? {
            note("nothing was deleted");
            return output.answer(&json!({ "name": name, "existed": true, "deleted": false }), String::new);
        }
        let existed = client.delete_file(name, self.force).await?.existed;
        if !existed {
            note(format!("no shared file `{name}`: nothing to delete"));
        }
        output.answer(&json!({ "name": name, "existed": existed, "deleted": existed }), || match existed {
            true => format!("file `{name}` deleted\n"),
            false => String::new(),
        })
    }
}

fn text(files: &[SharedFile]) -> String {
    let row = |file: &SharedFile| {
        let slash = if file.directory { "/" } else { "" };
        [
            file.name.clone(),
            words::size(file.size),
            words::seconds(&file.modified),
            format!("{}{slash}", file.original_filename),
            words::digest(&file.digest),
            file.used_by.join(","),
        ]
    };
    table(["NAME", "SIZE", "MODIFIED", "ORIGINAL_FILENAME", "DIGEST", "USED_BY"], files.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(name: &str, original: &str, directory: bool) -> SharedFile {
        SharedFile {
            name: name.into(),
            size: 2_048,
            modified: "2026-11-21T10:30:00.123Z".into(),
            original_filename: original.into(),
            digest: format!("blake3:{}", "ab".repeat(32)),
            directory,
            executable: false,
            used_by: vec!["web".into(), "api".into()],
            nodes: vec!["n1".into()],
            service: None,
            services: Vec::new(),
        }
    }

    #[test]
    fn files_are_shown_in_a_table() {
        assert_eq!(
            text(&[shared("conf", "app.yaml", false), shared("site", "public", true)]),
            "\
NAME  SIZE     MODIFIED              ORIGINAL_FILENAME  DIGEST             USED_BY
conf  2.0 KiB  2026-11-21T10:30:00Z  app.yaml           blake3:ababababab  web,api
site  2.0 KiB  2026-11-21T10:30:00Z  public/            blake3:ababababab  web,api
"
        );
    }

    #[test]
    fn a_file_is_written_where_cp_would_write_it() {
        let dir = tempfile::tempdir().unwrap();
        let place = |original: &str, given: Option<&Path>| {
            place_of(&shared("conf", original, false), given.map(Path::to_owned))
        };
        assert_eq!(place("app.yaml", None), Path::new("app.yaml"));
        assert_eq!(place("-", None), Path::new("conf"));
        assert_eq!(place("../../etc/passwd", None), Path::new("passwd"));
        assert_eq!(place("app.yaml", Some(dir.path())), dir.path().join("app.yaml"));
        assert_eq!(place("app.yaml", Some(Path::new("/no/such"))), Path::new("/no/such"));
    }

    #[test]
    fn the_size_of_redirected_input_is_known_without_reading() {
        let mut file = tempfile::tempfile().unwrap();
        file.set_len(9 << 30).unwrap();
        file.seek(io::SeekFrom::Start(1 << 30)).unwrap();
        assert_eq!(remaining_len(&file), Some(8 << 30));
        assert_eq!(remaining_len(io::pipe().unwrap().0), None);
    }
}
