//! The directory `versions`: the binaries that upgrades have brought or may return to, and their [`State`]. Shell.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use narun_core::ids::BlobHash;
use narun_core::layout::Layout;
use narun_core::version::Version;
use narun_engine::upgrades::task::Candidate;

use super::state::State;

const STATE: &str = "state";

/// The binary of this process, even if its file has been removed.
const OWN_BINARY: &str = "/proc/self/exe";

#[derive(Clone, Debug)]
pub(super) struct Shelf {
    dir: PathBuf,
}

impl Shelf {
    pub(super) fn of(layout: &Layout) -> Self {
        Self { dir: layout.versions() }
    }

    /// The file is named `narun`, because that becomes the name of the process.
    pub(super) fn binary(&self, version: &Version) -> PathBuf {
        self.dir.join(version.to_string()).join("narun")
    }

    /// The directory for a self-test.
    pub(super) fn scratch(&self) -> PathBuf {
        self.dir.join("self-test")
    }

    /// An unreadable state counts as none. The installed binary then runs, and upgrades itself again.
    pub(super) fn state(&self) -> State {
        fs::read(self.dir.join(STATE)).ok().and_then(|bytes| minicbor::decode(&bytes).ok()).unwrap_or_default()
    }

    /// Changes the state, durably. The caller holds the lock of the data directory.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> (T, io::Result<()>) {
        let before = self.state();
        let mut state = before.clone();
        let result = change(&mut state);
        (result, if state == before { Ok(()) } else { self.write(&state) })
    }

    fn write(&self, state: &State) -> io::Result<()> {
        let new = self.dir.join("state.new");
        let mut file = File::create(&new)?;
        file.write_all(&minicbor::to_vec(state).map_err(io::Error::other)?)?;
        file.sync_all()?;
        fs::rename(new, self.dir.join(STATE))?;
        File::open(&self.dir)?.sync_all()
    }

    /// Keeps an executable from the blob store, durably, and returns its new path.
    pub(super) fn keep(&self, candidate: &Candidate, executable: &Path) -> io::Result<PathBuf> {
        let link =
            |binary: &Path| fs::hard_link(executable, binary).or_else(|_| fs::copy(executable, binary).map(drop));
        self.put(&candidate.version, link)?;
        self.verified(candidate)
    }

    /// Keeps the binary of this process, durably, so that a failed trial can return to it. A package manager or a user
    /// may replace, overwrite or remove the installed file at any time.
    pub(super) fn keep_own(&self, own: &Version) -> io::Result<()> {
        let id = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        if id(&self.binary(own)).ok() == Some(id(Path::new(OWN_BINARY))?) {
            return Ok(());
        }
        self.put(own, |binary| fs::copy(OWN_BINARY, binary).map(drop))
    }

    fn put(&self, version: &Version, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let binary = self.binary(version);
        let folder = binary.parent().expect("a binary has a directory");
        let _ = fs::remove_dir_all(folder);
        fs::create_dir_all(folder)?;
        create(&binary)?;
        binary.ancestors().take(4).try_for_each(|path| File::open(path)?.sync_all())
    }

    /// The path of a binary, if it is unchanged and belongs to this user.
    pub(super) fn verified(&self, candidate: &Candidate) -> io::Result<PathBuf> {
        let binary = self.binary(&candidate.version);
        let file = File::open(&binary)?;
        if file.metadata()?.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::Error::other("it belongs to another user"));
        }
        let hash = BlobHash(*blake3::Hasher::new().update_reader(file)?.finalize().as_bytes());
        if hash == candidate.hash { Ok(binary) } else { Err(io::Error::other("its content has changed")) }
    }

    /// Removes all binaries but those that the state names, and the one that runs. A keeper that still runs a removed
    /// binary is not affected.
    pub(super) fn tidy(&self, running: &Version) {
        let state = self.state();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let version = entry.file_name().to_str().and_then(|name| name.parse::<Version>().ok());
            if version.is_some_and(|version| version != *running && state.versions().all(|needed| needed != version)) {
                // The next start tries again.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    }
}
