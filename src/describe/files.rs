//! Lists the files of releases and mounts. Pure.

use std::io::{self, Read};

use narun_client::wire::releases::RevisionFile;
use narun_core::ids::BlobHash;
use narun_core::release::Blob;
use narun_folders::archive;
use narun_folders::release::{Index, Item, Kind};

pub fn of_release(index: &Index) -> Vec<RevisionFile> {
    let file = |item: &Item| RevisionFile {
        path: format!("{}{}", item.path().display(), if item.kind == Kind::Folder { "/" } else { "" }),
        mounted: false,
        size: item.size(),
        executable: matches!(item.kind, Kind::File(_)) && item.mode & 0o100 != 0,
        hash: if let Kind::File(content) = item.kind { Some(content.hash.to_string()) } else { None },
        target: item.target().map(|target| target.display().to_string()),
        change: None,
    };
    index.items.iter().map(file).collect()
}

pub fn of_mounted_file(path: String, Blob { hash, size }: Blob, executable: bool) -> RevisionFile {
    RevisionFile { path, mounted: true, size, executable, hash: Some(hash.to_string()), target: None, change: None }
}

/// The entries of a shared directory that is mounted at `path`.
pub fn of_mounted_folder(path: &str, archive: impl Read) -> io::Result<Vec<RevisionFile>> {
    let file = |(item, hash): (archive::Item, [u8; 32])| {
        let is_file = !item.is_folder && item.link.is_none();
        let name = item.path.display().to_string();
        RevisionFile {
            path: format!("{path}/{}{}", name.trim_end_matches('/'), if item.is_folder { "/" } else { "" }),
            mounted: true,
            size: item.len,
            executable: is_file && item.is_executable,
            hash: is_file.then(|| BlobHash(hash).to_string()),
            target: item.link.map(|target| target.display().to_string()),
            change: None,
        }
    };
    Ok(archive::hashed_items(archive)?.into_iter().map(file).collect())
}
