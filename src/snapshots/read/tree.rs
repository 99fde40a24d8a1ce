//! Creates the files of a snapshot, and gives them their attributes. Shell.

use std::collections::HashMap;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::sys::stat::SFlag;
use nix::sys::time::TimeSpec;
use nix::unistd::geteuid;

use narun_folders::beneath::Folder;

use super::Totals;
use crate::Error;
use crate::error::failed;
use crate::format::listing::{Body, Entry, Time, as_path, is_kept};

/// The source of [`write_zeros`].
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(super) struct Tree<'a> {
    top: &'a Folder,
    /// The first path of each file that has several names, by its stamp.
    linked: HashMap<(u64, Time), PathBuf>,
    /// They get their attributes last, because a directory's mode may forbid access to its content.
    folders: Vec<Entry>,
    is_root: bool,
    totals: Totals,
}

impl<'a> Tree<'a> {
    pub(super) fn new(top: &'a Folder) -> Self {
        let is_root = geteuid().is_root();
        Self { top, linked: HashMap::new(), folders: Vec::new(), is_root, totals: Totals::default() }
    }

    /// Creates an entry in a directory that exists. Returns the file if the caller must write its content.
    pub(super) fn create(&mut self, entry: &Entry) -> io::Result<Option<File>> {
        if entry.path.is_empty() {
            return Ok(None);
        }
        let (parent, name) = parent_of(self.top, entry.path())?;
        match &entry.body {
            Body::Folder => drop(parent.create_folder(name)?),
            Body::Link(target) => parent.create_link(name, as_path(target))?,
            Body::Fifo => parent.create_node(name, SFlag::S_IFIFO)?,
            Body::File(_) => {
                if let Some(first) = self.linked.get(&entry.stamp).filter(|_| entry.is_linked) {
                    let (folder, first) = parent_of(self.top, first)?;
                    return folder.link_as(first, (&parent, name)).map(|()| None);
                }
                self.linked.extend(entry.is_linked.then(|| (entry.stamp, entry.path().to_owned())));
                let file = parent.create_file(name)?;
                file.set_len(entry.size())?;
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// Completes an entry whose content has been written.
    pub(super) fn complete(&mut self, entry: Entry) -> Result<(), Error> {
        self.totals.files += u64::from(!entry.path.is_empty());
        self.totals.bytes = self.totals.bytes.saturating_add(entry.size());
        if entry.body == Body::Folder {
            self.folders.push(entry);
            return Ok(());
        }
        self.apply(&entry).map_err(failed("set the attributes of", entry.path()))
    }

    pub(super) fn finish(self) -> Result<Totals, Error> {
        for folder in self.folders.iter().rev() {
            self.apply(folder).map_err(failed("set the attributes of", folder.path()))?;
        }
        Ok(self.totals)
    }

    /// Without root, files belong to this process's user and grant no privileges.
    fn apply(&self, entry: &Entry) -> io::Result<()> {
        let found = if entry.path.is_empty() { self.top.as_entry() } else { self.top.entry(entry.path()) }?;
        // A change of the owner clears set-user-ID bits and file capabilities, so it comes first.
        found.set_owner(self.is_root.then_some(entry.owner))?;
        let is_allowed = |name: &std::ffi::CStr| {
            is_kept(name)
                && (self.is_root || [&b"user."[..], b"system."].iter().any(|it| name.to_bytes().starts_with(it)))
        };
        // The file may be from an earlier restore, or have inherited an access control list.
        if !self.is_root {
            found.set_mode(0o700)?;
        }
        for (name, _) in found.extended(is_allowed)? {
            found.remove_extended(&name)?;
        }
        for (name, value) in &entry.extended {
            let name = CString::new(name.to_vec())?;
            if is_allowed(&name) {
                found.set_extended(&name, value)?;
            }
        }
        let is_own = self.is_root || entry.owner.0 == geteuid().as_raw();
        found.set_mode(if is_own { entry.mode } else { entry.mode & 0o1777 })?;
        found.set_modified(TimeSpec::new(entry.modified.0, entry.modified.1))
    }
}

/// Opens the directory that contains `path`, without following links.
pub(super) fn parent_of<'p>(top: &Folder, path: &'p Path) -> io::Result<(Folder, &'p OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((top.folder(Path::new(".").join(parent))?, name))
}

pub(super) fn write_zeros(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let end = offset.saturating_add(len);
    (offset..end)
        .step_by(ZEROS.len())
        .try_for_each(|at| file.write_all_at(&ZEROS[..(end - at).min(ZEROS.len() as u64) as usize], at))
}
