//! Writes the bundles of static files into the proxy's working directory. Shell.
//!
//! The proxy controls that directory, so files there are only created, renamed and removed, which follows no link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use narun_core::backoff::doubled;
use narun_core::ids::BlobHash;
use narun_core::route_options::{BUNDLE_PREFIX, Bundle, BundleIndex, BundledFile};
use narun_engine::traffic::files::Bundles;

/// The first and the longest pause after a failure. The directory appears when the proxy starts.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(10));

/// The only name with a leading dot that is published (RFC 8615). Others hold secrets, as `.env` and `.git` do.
const WELL_KNOWN: &str = ".well-known";

pub(crate) type Wanted = Option<(PathBuf, Arc<Bundles>)>;

/// Follows the wanted bundles until their sender is dropped.
pub(crate) async fn keep(mut wanted: watch::Receiver<Wanted>) {
    let mut pause = None;
    loop {
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
        let Some((dir, bundles)) = wanted.borrow_and_update().clone() else { continue };
        pause = narun_sys::blocking(move || update(&dir, &bundles)).await.err().map(|error| {
            if pause == Some(RETRY_AFTER.1) {
                tracing::warn!(%error, "cannot prepare static files for the proxy");
            }
            pause.map_or(RETRY_AFTER.0, |pause| doubled(pause, 1, RETRY_AFTER.1))
        });
    }
}

fn update(dir: &Path, bundles: &Bundles) -> io::Result<()> {
    let names: BTreeSet<String> = bundles.keys().map(Bundle::file_name).collect();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(BUNDLE_PREFIX) && !names.contains(&name) {
            let _ = fs::remove_file(dir.join(name));
        }
    }
    let mut result = Ok(());
    for (bundle, release) in bundles {
        let path = dir.join(bundle.file_name());
        if let Some(release) = release.as_ref().filter(|_| path.symlink_metadata().is_err()) {
            result = write(release, &bundle.dir, dir, &path).and(result);
        }
    }
    result
}

fn write(release: &Path, served: &str, dir: &Path, path: &Path) -> io::Result<()> {
    let file = tempfile::Builder::new().prefix(BUNDLE_PREFIX).tempfile_in(dir)?;
    let mut out = BufWriter::new(file.as_file().try_clone()?);
    let mut writer = Writer { out: &mut out, index: BTreeMap::new(), written: BTreeMap::new() };
    let release = release.canonicalize()?;
    let index: BundleIndex = match release.join(served).canonicalize() {
        Ok(root) if root.starts_with(&release) && root.is_dir() => {
            writer.add_all(&root, &root, "")?;
            Ok(writer.index)
        }
        _ => Err(format!("the release has no directory `{served}`")),
    };
    let index = minicbor::to_vec(index).map_err(io::Error::other)?;
    out.write_all(&index)?;
    out.write_all(&(index.len() as u64).to_be_bytes())?;
    out.flush()?;

    file.as_file().set_permissions(Permissions::from_mode(0o444))?;
    file.as_file().sync_all()?;
    file.persist(path).map(drop).map_err(|error| error.error)
}

struct Writer<'a> {
    out: &'a mut BufWriter<File>,
    index: BTreeMap<String, BundledFile>,
    /// By their real paths, so that links add no copies.
    written: BTreeMap<PathBuf, BundledFile>,
}

impl Writer<'_> {
    /// A link is followed only to a file below `root` that is published itself.
    fn add_all(&mut self, root: &Path, dir: &Path, prefix: &str) -> io::Result<()> {
        let is_published = |name: &str| !name.starts_with('.') || name == WELL_KNOWN;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let Some(name) = entry.file_name().into_string().ok().filter(|name| is_published(name)) else { continue };
            if entry.file_type()?.is_dir() {
                self.add_all(root, &entry.path(), &format!("{prefix}{name}/"))?;
                continue;
            }
            let Ok(real) = entry.path().canonicalize() else { continue };
            let is_inside =
                real.strip_prefix(root).is_ok_and(|rest| rest.iter().all(|it| is_published(&it.to_string_lossy())));
            if is_inside && real.is_file() {
                let file = self.add(real)?;
                self.index.insert(format!("{prefix}{name}"), file);
            }
        }
        Ok(())
    }

    fn add(&mut self, path: PathBuf) -> io::Result<BundledFile> {
        if let Some(known) = self.written.get(&path) {
            return Ok(*known);
        }
        let (mut file, mut hasher, offset) = (File::open(&path)?, blake3::Hasher::new(), self.out.stream_position()?);
        let mut buffer = vec![0; 64 << 10];
        while let len @ 1.. = file.read(&mut buffer)? {
            hasher.update(&buffer[..len]);
            self.out.write_all(&buffer[..len])?;
        }
        let bundled = BundledFile { offset, len: hasher.count(), hash: BlobHash(hasher.finalize().into()) };
        self.written.insert(path, bundled);
        Ok(bundled)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_bundle_has_nothing_from_outside_its_directory_and_no_hidden_file() {
        let [release, dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let at = |path: &str| release.path().join(path);
        for path in ["secret", "public/index.html", "public/.env", "public/.git/config", "public/.well-known/a"] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), path).unwrap();
        }
        for (link, to) in
            [("same", "index.html"), ("up", "../secret"), ("env", ".env"), ("loop", "."), ("abs", "/etc/passwd")]
        {
            symlink(to, at("public").join(link)).unwrap();
        }
        symlink("/etc", at("outside")).unwrap();
        let index = |served: &str| {
            let bundle = Bundle { release: BlobHash([1; 32]), dir: served.to_owned() };
            update(dir.path(), &[(bundle.clone(), Some(release.path().to_owned()))].into()).unwrap();
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
            let bytes = fs::read(dir.path().join(bundle.file_name())).unwrap();
            let (rest, len) = bytes.split_last_chunk().unwrap();
            minicbor::decode::<BundleIndex>(&rest[rest.len() - u64::from_be_bytes(*len) as usize..]).unwrap()
        };
        assert_eq!(index("public").unwrap().keys().collect::<Vec<_>>(), [".well-known/a", "index.html", "same"]);
        assert!(["outside", "secret", "missing"].into_iter().all(|served| index(served).is_err()));
    }
}
