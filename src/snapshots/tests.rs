//! Snapshots of real directories, in a store in memory.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::{TempDir, tempdir};

use narun_core::ids::BlobHash;
use narun_folders::beneath::Folder;

use crate::format::listing::{Body, Entry};
use crate::store::hash_of;
use crate::*;

pub(crate) static KEY: LazyLock<Key> = LazyLock::new(Key::generate);

#[derive(Default)]
pub(crate) struct Memory {
    objects: Mutex<BTreeMap<BlobHash, Bytes>>,
    is_full: AtomicBool,
}

impl Store for Memory {
    fn put(&self, bytes: Bytes) -> Result<BlobHash, Error> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(Error::of_bucket("write to", "memory".into(), "full".into()));
        }
        let hash = hash_of(&bytes);
        self.objects.lock().insert(hash, bytes);
        Ok(hash)
    }

    fn get(&self, object: Object, range: Range<u64>) -> Result<Bytes, Error> {
        let bytes = self.objects.lock().get(&object.hash).cloned().ok_or(Error::Missing(object.hash))?;
        Ok(bytes.slice(range.start as usize..range.end as usize))
    }
}

/// A directory and its snapshots.
pub(crate) struct Volume {
    pub(crate) dir: TempDir,
    pub(crate) store: Arc<Memory>,
    last: Option<Snapshot>,
}

impl Volume {
    pub(crate) fn new() -> Self {
        Self { dir: tempdir().unwrap(), store: Arc::default(), last: None }
    }

    pub(crate) fn at(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn writer(&self, progress: Arc<Progress>) -> Writer {
        Writer::new(self.store.clone(), &KEY, self.last.as_ref(), progress).unwrap()
    }

    fn finish(&mut self, writer: Writer) -> (Written, Snapshot) {
        let written = writer.finish().unwrap();
        self.last = Some(Snapshot::open(self.store.clone(), &KEY.clone().into(), written.root).unwrap());
        (written, self.last.clone().unwrap())
    }

    pub(crate) fn snapshot(&mut self) -> (Written, Snapshot) {
        let mut writer = self.writer(Arc::default());
        writer.pass(&folder(self.dir.path())).unwrap();
        self.finish(writer)
    }
}

pub(crate) fn folder(path: &Path) -> Folder {
    Folder::open(path).unwrap()
}

pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

pub(crate) fn restored(snapshot: &Snapshot) -> Result<TempDir, Error> {
    let dir = tempdir().unwrap();
    snapshot.restore(&folder(dir.path()), &Restore::default(), &Progress::default()).map(|_| dir)
}

/// Everything that a snapshot must keep, one line for each file.
pub(crate) fn described(top: &Path) -> Vec<String> {
    fn describe(top: &Path, path: &Path, lines: &mut Vec<String>) {
        let (parent, name) = Folder::parent_of(path).unwrap();
        let entry = parent.entry(name).unwrap();
        let (it, mut extended) = (entry.metadata(), entry.extended(|name| name != c"security.selinux").unwrap());
        extended.sort();
        let content = it.is_file().then(|| (hash_of(&fs::read(path).unwrap()), it.len(), it.nlink()));
        let (name, link) = (path.strip_prefix(top).unwrap(), fs::read_link(path).ok());
        let facts = (it.mode(), it.uid(), it.gid(), it.mtime(), it.mtime_nsec());
        lines.push(format!("{name:?} {facts:?} {content:?} {link:?} {extended:?}"));
        if it.is_dir() {
            fs::read_dir(path).unwrap().for_each(|inside| describe(top, &inside.unwrap().path(), lines));
        }
    }
    let mut lines = Vec::new();
    describe(top, top, &mut lines);
    lines.sort();
    lines
}

fn one_of_each() -> Volume {
    let volume = Volume::new();
    fs::create_dir_all(volume.at("a/b/empty")).unwrap();
    fs::write(volume.at("a/b/data"), noise(1, 300_000)).unwrap();
    fs::write(volume.at("a/text"), "a secret line\n".repeat(9_000)).unwrap();
    fs::write(volume.at("a.zeros"), vec![0; 100_000]).unwrap();
    fs::write(volume.at("new\nline"), "").unwrap();
    fs::write(volume.dir.path().join(crate::format::listing::as_path(b"\xff")), "x").unwrap();
    fs::hard_link(volume.at("a/b/data"), volume.at("second")).unwrap();
    symlink("/etc/passwd", volume.at("a/link")).unwrap();
    nix::unistd::mkfifo(&volume.at("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let sparse = File::create(volume.at("sparse")).unwrap();
    sparse.write_all_at(b"middle", 3 << 20).unwrap();
    sparse.set_len(8 << 20).unwrap();
    for path in ["a", "a/text"] {
        let entry = folder(volume.dir.path()).entry(path).unwrap();
        entry.set_extended(&CString::new("user.note").unwrap(), b"\0kept").unwrap();
        entry.set_owner(nix::unistd::geteuid().is_root().then_some((1234, 5678))).unwrap();
    }
    fs::set_permissions(volume.at("a/text"), Permissions::from_mode(0o4750)).unwrap();
    fs::set_permissions(volume.at("a/b/empty"), Permissions::from_mode(0o500)).unwrap();
    volume
}

#[test]
fn a_restore_and_a_transfer_keep_owners_modes_links_holes_and_attributes() {
    let mut volume = one_of_each();
    let (written, snapshot) = volume.snapshot();
    snapshot.check(&Progress::default()).unwrap();
    let (mut transfer, received) = (Vec::new(), tempdir().unwrap());
    snapshot.send(&[], &mut transfer).unwrap();
    let totals = receive(&mut transfer.as_slice(), &folder(received.path()), &Progress::default()).unwrap();
    assert_eq!((totals.files, totals.bytes), (written.files, written.bytes));
    for copy in [restored(&snapshot).unwrap(), received] {
        assert_eq!(described(copy.path()), described(volume.dir.path()));
        assert!(fs::metadata(copy.path().join("sparse")).unwrap().blocks() < 256);
    }
    for len in [0, transfer.len() / 2, transfer.len() - 1] {
        let cut = receive(&mut &transfer[..len], &folder(tempdir().unwrap().path()), &Progress::default());
        assert!(cut.is_err());
    }
}

#[test]
fn single_files_and_directories_are_listed_read_and_restored() {
    let (_, snapshot) = one_of_each().snapshot();
    let names: Vec<_> = snapshot.list(Path::new("/a/")).unwrap().into_iter().map(|it| (it.name, it.kind)).collect();
    assert_eq!(names, [("b".into(), Kind::Folder), ("link".into(), Kind::Link), ("text".into(), Kind::File)]);
    assert!(matches!(snapshot.stat(Path::new("a/../second")), Err(Error::NoSuchPath(_))));
    let mut content = Vec::new();
    snapshot.read_file(Path::new("./second"), &mut content).unwrap();
    assert!(content == noise(1, 300_000));

    let (dir, paths) = (tempdir().unwrap(), ["second".into(), "a/text".into()]);
    let options = Restore { paths: &paths, ..Restore::default() };
    assert_eq!(snapshot.restore(&folder(dir.path()), &options, &Progress::default()).unwrap().files, 3);
    assert!(fs::read(dir.path().join("second")).unwrap() == content && !dir.path().join("a/b").exists());

    let (mut archive, unpacked) = (Vec::new(), tempdir().unwrap());
    snapshot.write_tar(Path::new(""), &mut archive).unwrap();
    tar::Archive::new(archive.as_slice()).unpack(unpacked.path()).unwrap();
    assert!(fs::read(unpacked.path().join("second")).unwrap() == content);
    assert_eq!(fs::read(unpacked.path().join("sparse")).unwrap()[3 << 20..][..6], *b"middle");
}

/// Makes one random change of a file's content, type, name or attributes.
fn change(top: &Path, rng: &mut ChaCha8Rng) {
    let mut pick = || top.join(["a", "b", "d", "d/a", "d/e", "d/e/a", "d.x"][rng.random_range(0..7)]);
    let (path, other) = (pick(), pick());
    let (at, bytes) = (rng.random_range(0..300_000), noise(rng.random_range(0..20), rng.random_range(0..150_000)));
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    // Many changes are impossible in the current tree.
    let _ = match rng.random_range(0..13) {
        0..=3 => open().and_then(|file| file.write_all_at(&bytes, at)),
        4 => open().and_then(|file| file.write_all_at(&vec![0; bytes.len()], at)),
        5 => open().and_then(|file| file.set_len(at * 2)),
        6 => fs::read(&path).and_then(|old| fs::write(&path, [&bytes[..bytes.len() / 100], &old].concat())),
        7 => fs::create_dir_all(&path),
        8 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        9 => fs::rename(&path, other),
        10 => fs::hard_link(&path, other),
        11 => symlink("nowhere/at/all", &path),
        _ => Folder::parent_of(&path).and_then(|(parent, name)| parent.entry(name)).and_then(|entry| {
            entry.remove_extended(c"user.a").or_else(|_| entry.set_extended(c"user.a", b"1").map(drop))
        }),
    };
}

#[test]
fn every_snapshot_of_a_random_history_restores_also_over_an_earlier_one() {
    for seed in 0..8 {
        let (mut rng, mut volume, mut history) = (ChaCha8Rng::seed_from_u64(seed), Volume::new(), Vec::new());
        let (top, spool, mirror) = (volume.dir.path().to_owned(), tempdir().unwrap(), tempdir().unwrap());
        let mut mirrored: Option<Snapshot> = None;
        for _ in 0..15 {
            let mut writer = volume.writer(Arc::default());
            for _ in 0..rng.random_range(0..3) {
                (0..4).for_each(|_| change(&top, &mut rng));
                writer.pass(&folder(&top)).unwrap();
            }
            (0..4).for_each(|_| change(&top, &mut rng));
            let expected = described(&top);
            writer.last_pass(&folder(&top), spool.path()).unwrap();
            (0..2).for_each(|_| change(&top, &mut rng));
            let (written, snapshot) = volume.finish(writer);
            if rng.random_bool(0.7) {
                let options = Restore { over: mirrored.as_ref(), ..Restore::default() };
                snapshot.restore(&folder(mirror.path()), &options, &Progress::default()).unwrap();
                assert_eq!(described(mirror.path()), expected, "seed {seed}");
                mirrored = Some(snapshot);
            }
            history.push((written, expected));
        }
        for (written, expected) in history {
            // A snapshot needs nothing but the objects that it names.
            let store = Arc::new(Memory::default());
            for object in written.objects() {
                store.put(volume.store.get(object, 0..object.size).unwrap()).unwrap();
            }
            let snapshot = Snapshot::open(store, &KEY.clone().into(), written.root).unwrap();
            snapshot.check(&Progress::default()).unwrap();
            assert_eq!(described(restored(&snapshot).unwrap().path()), expected, "seed {seed}");
        }
    }
}

#[test]
fn changed_pages_insertions_and_renames_add_little() {
    let (mut volume, mut content) = (Volume::new(), noise(2, 36 << 20));
    fs::write(volume.at("db"), &content).unwrap();
    assert_eq!(volume.snapshot().0.packs.len(), 3);
    (0..content.len())
        .step_by(100 * 8_192)
        .for_each(|at| content[at..][..8_192].copy_from_slice(&noise(at as u64, 8_192)));
    fs::write(volume.at("db"), &content).unwrap();
    assert!(volume.snapshot().0.added < content.len() as u64 / 20);

    content.splice(1_000..1_000, *b"shifted");
    fs::remove_file(volume.at("db")).unwrap();
    fs::write(volume.at("renamed"), &content).unwrap();
    let (written, snapshot) = volume.snapshot();
    assert!(written.added < content.len() as u64 / 10, "{}", written.added);
    assert!(fs::read(restored(&snapshot).unwrap().path().join("renamed")).unwrap() == content);
}

#[test]
fn packs_stay_few_and_mostly_used_over_many_snapshots() {
    let (mut volume, mut rng) = (Volume::new(), ChaCha8Rng::seed_from_u64(3));
    fs::write(volume.at("db"), noise(3, 1 << 20)).unwrap();
    let file = File::options().write(true).open(volume.at("db")).unwrap();
    for round in 0..120 {
        file.write_all_at(&noise(100 + round, 8_192), rng.random_range(0..128) * 8_192).unwrap();
        let packs = volume.snapshot().0.packs;
        assert!(packs.len() <= 33 && packs.iter().map(|pack| pack.size).sum::<u64>() < 5 << 19, "{round}: {packs:?}");
    }
}

#[test]
fn a_file_larger_than_a_blob_is_restored() {
    let mut volume = Volume::new();
    File::create(volume.at("huge")).unwrap().write_all_at(b"end", 20 << 30).unwrap();
    let (dir, mut end) = (restored(&volume.snapshot().1).unwrap(), [0; 3]);
    File::open(dir.path().join("huge")).unwrap().read_exact_at(&mut end, 20 << 30).unwrap();
    assert_eq!(&end, b"end");
}

#[test]
fn an_unchanged_file_is_skipped_but_a_write_through_a_mapping_is_noticed() {
    let mut volume = Volume::new();
    fs::write(volume.at("mapped"), noise(4, 4_096)).unwrap();
    let file = File::options().read(true).write(true).open(volume.at("mapped")).unwrap();
    let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
    // SAFETY: the kernel chooses the address, and the file is as long as the mapping.
    let page = unsafe { libc::mmap(std::ptr::null_mut(), 4_096, access, libc::MAP_SHARED, fd, 0) }.cast::<u8>();
    // SAFETY: the page stays mapped.
    let store = |byte| unsafe { page.write_volatile(byte) };
    store(1);
    let is_settled = |snapshot: &Snapshot| snapshot.listing.entries().any(|entry| entry.is_settled);
    let (changed, deadline) = (Instant::now(), Duration::from_secs(4));
    // Files in memory never settle.
    while !is_settled(&volume.snapshot().1) && changed.elapsed() < deadline {
        std::thread::sleep(Duration::from_millis(100));
    }
    if is_settled(volume.last.as_ref().unwrap()) {
        let progress = Arc::<Progress>::default();
        volume.writer(progress.clone()).pass(&folder(volume.dir.path())).unwrap();
        assert_eq!(progress.bytes(), 0);
    }
    store(2);
    assert_eq!(fs::read(restored(&volume.snapshot().1).unwrap().path().join("mapped")).unwrap()[0], 2);
}

#[test]
fn stored_bytes_reveal_nothing_and_any_damage_is_found() {
    let mut volume = one_of_each();
    let (written, _) = volume.snapshot();
    let open = |key: &Key| Snapshot::open(volume.store.clone(), &key.clone().into(), written.root);
    assert!(matches!(open(&Key::generate()), Err(Error::UnknownKey)));
    for object in written.objects() {
        let sound = volume.store.get(object, 0..object.size).unwrap();
        assert!(!sound.windows(6).any(|bytes| bytes == b"secret" || bytes == b"sparse"));
        for at in (0..sound.len()).step_by(sound.len() / 7).chain([sound.len() - 1]) {
            let mut damaged = sound.to_vec();
            damaged[at] ^= 1;
            volume.store.objects.lock().insert(object.hash, damaged.into());
            let checked = open(&KEY).and_then(|snapshot| snapshot.check(&Progress::default()));
            let restored = open(&KEY).and_then(|snapshot| restored(&snapshot)).map(drop);
            assert!(
                [checked, restored].iter().all(|it| matches!(it, Err(Error::Damaged(hash)) if *hash == object.hash))
            );
        }
        volume.store.put(sound).unwrap();
    }
}

#[test]
fn a_full_store_or_a_cancellation_fails_the_snapshot_and_a_lost_pack_ends_the_chain() {
    let mut volume = Volume::new();
    fs::write(volume.at("db"), noise(5, 18 << 20)).unwrap();
    volume.store.is_full.store(true, Ordering::Relaxed);
    let (mut writer, top) = (volume.writer(Arc::default()), folder(volume.dir.path()));
    assert!(matches!(writer.pass(&top).and_then(|()| writer.finish()), Err(Error::Bucket { .. })));
    volume.store.is_full.store(false, Ordering::Relaxed);
    let progress = Arc::<Progress>::default();
    progress.cancel();
    assert!(matches!(volume.writer(progress).pass(&top), Err(Error::Cancelled)));

    let lost = volume.snapshot().0.packs[0];
    volume.store.objects.lock().remove(&lost.hash);
    assert_eq!(described(restored(&volume.snapshot().1).unwrap().path()), described(volume.dir.path()));
}

#[test]
fn a_transfer_cannot_write_outside_its_directory() {
    let outside = tempdir().unwrap();
    let template = one_of_each().snapshot().1.listing.entries().next().unwrap();
    let frame = |path: &str, body| {
        let bytes =
            minicbor::to_vec(Entry { path: path.as_bytes().to_vec().into(), body, ..template.clone() }).unwrap();
        [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()
    };
    let link = frame("link", Body::Link(outside.path().to_str().unwrap().as_bytes().to_vec().into()));
    for path in ["link/x", "../x", "link", &format!("{}/x", outside.path().display())] {
        let (inside, transfer) =
            (tempdir_in(&outside), [link.clone(), frame(path, Body::File(Vec::new())), vec![0; 4]].concat());
        assert!(receive(&mut transfer.as_slice(), &folder(inside.path()), &Progress::default()).is_err(), "{path}");
        assert!(!outside.path().join("x").exists());
    }
}

fn tempdir_in(parent: &TempDir) -> TempDir {
    tempfile::tempdir_in(parent.path()).unwrap()
}

#[test]
fn a_path_is_restored_whole_with_its_attributes_or_not_at_all() {
    let mut volume = Volume::new();
    fs::create_dir_all(volume.at("own/deep/er")).unwrap();
    fs::write(volume.at("own/deep/er/data"), noise(1, 100_000)).unwrap();
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(volume.at("own/deep/er/data"), Some(1_234), Some(5_678)).unwrap();
    }
    fs::write(volume.at("own/deep/note"), "old").unwrap();
    let (expected, snapshot) = (described(&volume.at("own/deep/er")), volume.snapshot().1);
    let restore = |path: &str, cut: usize| {
        let (mut transfer, staging) = (Vec::new(), tempdir().unwrap());
        snapshot.send(&[path.into()], &mut transfer).unwrap();
        let source = &mut &transfer[..transfer.len() - cut];
        let (top, owner) = (folder(volume.dir.path()), snapshot.owner().unwrap());
        receive_over(source, &folder(staging.path()), &top, Path::new(path), owner).map(|it| it.files)
    };
    fs::write(volume.at("own/deep/note"), "new").unwrap();
    fs::remove_file(volume.at("own/deep/er/data")).unwrap();
    let changed = described(volume.dir.path());
    assert!(restore("own/deep", 5).is_err());
    assert_eq!(described(volume.dir.path()), changed);

    assert_eq!(restore("own/deep", 0).unwrap(), 4);
    let notes = ["own/deep/note", "own/deep.before/note"].map(|path| fs::read_to_string(volume.at(path)).unwrap());
    assert_eq!(notes, ["old", "new"]);
    assert_eq!(described(&volume.at("own/deep/er")), expected);

    fs::remove_dir_all(volume.at("own")).unwrap();
    restore("own/deep/er/data", 0).unwrap();
    assert_eq!(described(&volume.at("own/deep/er")), expected);

    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::chown(volume.dir.path(), Some(42), None).unwrap();
        restore("own", 0).unwrap();
        let owners = ["own/deep/note", "own/deep/er/data"].map(|path| fs::metadata(volume.at(path)).unwrap().uid());
        assert_eq!(owners, [42, 1_234]);
    }

    let outside = tempdir().unwrap();
    fs::remove_dir_all(volume.at("own")).unwrap();
    symlink(outside.path(), volume.at("own")).unwrap();
    assert!(restore("own/deep", 0).is_err());
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[test]
fn a_path_that_is_too_deep_is_named_and_the_rest_is_stored() {
    let mut volume = Volume::new();
    fs::create_dir_all(volume.at(&"d/".repeat(205))).unwrap();
    fs::write(volume.at("rows"), "one").unwrap();
    let (written, snapshot) = volume.snapshot();
    assert_eq!((written.omitted.count, written.omitted.named.len(), written.omitted.lacks_files), (1, 1, true));
    assert_eq!(fs::read_to_string(restored(&snapshot).unwrap().path().join("rows")).unwrap(), "one");
}
