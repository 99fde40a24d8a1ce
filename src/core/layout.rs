//! The paths in a data directory. Pure: nothing is looked up.
//!
//! Only the owner can access the directory. If the owner is root, other users may traverse it to reach `bin/`,
//! `instances/` and `steps/`. A marker file `.NAME.narun` is written next to the directory and next to the mount point
//! of its file system (`src/daemon/marker_file.rs`).

use std::path::{Path, PathBuf};

use crate::ids::{BlobHash, InstanceId, ServiceName, VolumeId};
use crate::time::Wall;

/// A data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    /// The data directory at `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Locked by the node that uses the directory.
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The node's secret signing key.
    pub fn identity(&self) -> PathBuf {
        self.root.join("identity.key")
    }

    /// The age identity with which the node decrypts secrets.
    pub fn secrets_key(&self) -> PathBuf {
        self.root.join("secrets.key")
    }

    /// The engine's state.
    pub fn database(&self) -> PathBuf {
        self.root.join("catalog.redb")
    }

    /// This node's ledger database.
    pub fn ledger(&self) -> PathBuf {
        self.root.join("ledger.redb")
    }

    /// A copy of the ledger database from before `ledger recover`. Exists until the node starts with the recovered
    /// ledger.
    pub fn before_recovery(&self) -> PathBuf {
        self.root.join("ledger-before-recovery")
    }

    /// The ledger database's commit count (`ledger/raft/store/seal`).
    pub fn ledger_seal(&self) -> PathBuf {
        self.root.join("ledger.seal")
    }

    /// Explains to users why this node is no longer a member. Exists only in that case.
    pub fn gone(&self) -> PathBuf {
        self.root.join("gone.txt")
    }

    /// The next key of a node that was started alone, while it joins another cluster.
    pub fn next_identity(&self) -> PathBuf {
        self.root.join("next-identity.key")
    }

    /// Where the key and database of a former membership are moved. `at` is the time of the move in seconds.
    pub fn former(&self, at: u64) -> PathBuf {
        self.root.join(format!("former-{at}"))
    }

    /// The API's socket.
    pub fn api_socket(&self) -> PathBuf {
        self.root.join("narun.sock")
    }

    /// The directory of [`Self::step_socket`]. A step sees the directory, so it also finds a restarted node's socket.
    pub fn steps(&self) -> PathBuf {
        self.root.join("steps")
    }

    /// The API's socket for `deploy` steps.
    pub fn step_socket(&self) -> PathBuf {
        self.steps().join("api.sock")
    }

    /// The first keeper's socket. Its lock file `keeper.pid` is next to it. A keeper that starts beside a keeper of
    /// another version has these files and its log in `keepers/<number>/`.
    pub fn keeper_socket(&self) -> PathBuf {
        self.root.join("keeper.sock")
    }

    /// The first keeper's own log.
    pub fn keeper_log(&self) -> PathBuf {
        self.root.join("keeper.log")
    }

    /// The blob store.
    pub fn blobs(&self) -> PathBuf {
        self.root.join("blobs")
    }

    /// Verified executables and unpacked releases, named by hash. `.files/` has the files that releases share.
    pub fn executables(&self) -> PathBuf {
        self.root.join("bin")
    }

    /// The verified executable of one blob, or the directory of a release.
    pub fn executable(&self, hash: &BlobHash) -> PathBuf {
        self.executables().join(hash.to_string())
    }

    /// Binaries of a restored node that its blob store has not imported yet.
    pub fn binaries(&self) -> PathBuf {
        self.root.join("binaries")
    }

    /// The binaries of narun that upgrades have brought, and which of them runs.
    pub fn versions(&self) -> PathBuf {
        self.root.join("versions")
    }

    /// Uploads and other unfinished files.
    pub fn scratch(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// The working directories, one per instance.
    pub fn instances(&self) -> PathBuf {
        self.root.join("instances")
    }

    /// The working directory of an instance. `origin` is the revision that recreated its service after a deletion, or
    /// 0, so that the deleted service's files are not found there. Next to it, `.given-<instance>` holds the files for
    /// absolute paths, the files of slot 1 and the lists of placed files.
    pub fn work_dir(&self, instance: &InstanceId, origin: u32) -> PathBuf {
        self.instances().join(folder_of(instance, origin))
    }

    /// Git repositories cached by workflow steps, one directory per workflow, set of rights and repository.
    pub fn repositories(&self) -> PathBuf {
        self.root.join("repositories")
    }

    /// The caches of workflow steps, one directory per workflow, set of rights and `cache`.
    pub fn step_caches(&self) -> PathBuf {
        self.root.join("step-caches")
    }

    /// The caches of builds, one directory per service and user.
    pub fn build_caches(&self) -> PathBuf {
        self.root.join("build-caches")
    }

    /// The volumes, one directory per instance.
    pub fn volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }

    /// The writable layers of runs that an earlier version has started, as `INSTANCE/upper`. Each stays until the
    /// reserved volumes of its instance are filled.
    pub fn former_layers(&self) -> PathBuf {
        self.root.join("former-layers")
    }

    /// The deleted volumes that can still be restored.
    pub fn deleted_volumes(&self) -> PathBuf {
        self.volumes().join(".deleted")
    }

    /// The folder of a volume that was deleted at this time.
    pub fn deleted_volume(&self, id: &VolumeId, at: Wall) -> PathBuf {
        self.deleted_volumes().join(format!("{}@{}@{}", folder_of(&id.instance, id.origin), id.name, at.0))
    }

    /// The folder of a volume that belongs to no service.
    pub fn external_volume(&self, name: &str) -> PathBuf {
        self.root.join("external-volumes").join(name)
    }

    /// The volumes that restores and moves are unpacking, one directory per instance. A node removes them when it
    /// starts.
    pub fn staged_volumes(&self) -> PathBuf {
        self.volumes().join(".staged")
    }

    /// The folder into which a volume is unpacked before it replaces the volume.
    pub fn staged_volume(&self, id: &VolumeId) -> PathBuf {
        self.staged_volumes().join(id.instance.to_string()).join(id.name.as_str())
    }

    /// The folder of a volume. `src/folders/` defines the records that belong to it:
    ///
    /// - `.VOLUME.unwritten`, next to it, has a hash of the names, sizes and times with which the volume was filled.
    ///   While that hash matches, the volume gets no mark.
    /// - `.VOLUME.former`, next to it, names the former layer and the path from which a reserved volume will be filled.
    /// - `.narun-upload`, inside a volume that an upload has filled, has the hash and mode of each file that was
    ///   written to `content`.
    pub fn volume(&self, id: &VolumeId) -> PathBuf {
        self.volumes().join(folder_of(&id.instance, id.origin)).join(id.name.as_str())
    }

    /// The file that identifies the data of a volume. It has the time in milliseconds at which the node first found
    /// data there, `mounted` or `plain`, and the birth time of the directory in nanoseconds.
    pub fn volume_mark(&self, id: &VolumeId) -> PathBuf {
        volume_mark(&self.volume(id))
    }

    /// The events, as log segments with JSON lines in `events/`, and the audit log, as JSON lines by node and number in
    /// `audit-log/`. The latter replaces `audit/` of 0.12.1, and has the file `lacks-details` from that conversion
    /// until other members have sent their entries.
    pub fn journal(&self) -> PathBuf {
        self.root.join("journal")
    }

    /// The node's self-signed HTTPS certificate, which is public.
    pub fn certificate(&self) -> PathBuf {
        self.root.join("https.crt")
    }

    /// The private key of the HTTPS certificate.
    pub fn certificate_key(&self) -> PathBuf {
        self.root.join("https.key")
    }

    /// The logs, one directory per instance.
    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// An empty file, which exists once the logs of earlier versions that may contain secrets are marked.
    pub fn logs_marked(&self) -> PathBuf {
        self.root.join("logs-marked")
    }

    /// The copies of other nodes' logs, as segments of compressed blocks in `<key>/<instance>/`.
    pub fn log_copies(&self) -> PathBuf {
        self.root.join("log-copies")
    }

    /// What waits to be exported by OTLP, and how far the export has come, in one directory per signal.
    pub fn telemetry(&self) -> PathBuf {
        self.root.join("telemetry")
    }

    /// The log segments of an instance, each named `<first line, 20 digits>.seg`. `deferred/<number>/` holds the
    /// segments that wait for another keeper to release the log.
    pub fn log_dir(&self, instance: &InstanceId) -> PathBuf {
        self.logs().join(instance.to_string())
    }
}

fn folder_of(instance: &InstanceId, origin: u32) -> String {
    match origin {
        0 => instance.to_string(),
        _ => format!("{instance}.{origin}"),
    }
}

/// The mark of the volume in a directory.
pub fn volume_mark(volume: &Path) -> PathBuf {
    volume.with_file_name(format!(".{}.mark", volume.file_name().unwrap_or_default().display()))
}

/// The instance and the origin that a folder is named after.
pub fn owner_of(folder: &str) -> Option<(InstanceId, u32)> {
    let (service, numbers) = folder.rsplit_once('-')?;
    let (index, origin) = numbers.split_once('.').unwrap_or((numbers, "0"));
    let instance = InstanceId { service: ServiceName::new(service).ok()?, index: index.parse().ok()? };
    let origin = origin.parse().ok()?;
    // Accept only the canonical spelling of the numbers.
    (folder_of(&instance, origin) == folder).then_some((instance, origin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_tell_whose_they_are() {
        let instance = |service: &str, index| InstanceId { service: ServiceName::new(service).unwrap(), index };
        for (folder, owner) in [
            ("web-0", Some((instance("web", 0), 0))),
            ("web-12.7", Some((instance("web", 12), 7))),
            ("a-b.c-1", Some((instance("a-b.c", 1), 0))),
            ("web-01", None),
            ("web-0.0", None),
            ("web-0.07", None),
            ("web", None),
            (".gone-web-0-0", None),
            ("web-0.x", None),
        ] {
            assert_eq!(owner_of(folder), owner, "{folder}");
        }
    }
}
