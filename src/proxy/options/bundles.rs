//! Opens the bundles of static files that the node has prepared. Shell.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use narun_core::route_options::{Bundle, BundleIndex, StaticFiles};
use narun_core::traffic::{Action, Table};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// How long a request waits for the first bundle of a route, and how often it looks. The node needs a moment after a
/// deploy.
const PREPARED_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct Opened {
    pub(crate) file: Arc<File>,
    pub(crate) index: BundleIndex,
}

pub(crate) struct Bundles {
    dir: PathBuf,
    opened: Mutex<BTreeMap<Bundle, Arc<Opened>>>,
}

impl Bundles {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, opened: Mutex::default() }
    }

    /// Closes the bundles that a table no longer lists, which frees their disk space.
    pub(crate) fn retain(&self, table: &Table) {
        let is_listed = |bundle: &Bundle| {
            table
                .routes
                .iter()
                .any(|route| matches!(&route.action, Action::Files(it) if it.bundles.iter().any(|it| it.0 == *bundle)))
        };
        self.opened.lock().retain(|bundle, _| is_listed(bundle));
    }

    /// The bundles to search, in order. It is empty if the node has prepared none in time, or the service is stopped.
    pub(crate) async fn usable(&self, files: &StaticFiles) -> Vec<Arc<Opened>> {
        let deadline = Instant::now() + PREPARED_WITHIN;
        loop {
            let (mut usable, mut is_awaited) = (Vec::new(), false);
            for (bundle, until) in &files.bundles {
                if usable.is_empty() || until.is_none_or(|until| narun_sys::clock::now() < until) {
                    let opened = self.open(bundle).await;
                    is_awaited |= opened.is_none();
                    usable.extend(opened.filter(|opened| opened.index.is_ok()));
                }
            }
            if !usable.is_empty() || !is_awaited || Instant::now() >= deadline {
                return usable;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Why the files of the newest release that should be served are not.
    pub(crate) async fn trouble(&self, files: &StaticFiles) -> Option<String> {
        let Some(opened) = self.open(&files.bundles.first()?.0).await else {
            return Some("the node has not received or stored the static files yet".to_owned());
        };
        match (&opened.index, &files.fallback) {
            (Err(error), _) => Some(error.clone()),
            (Ok(index), Some(fallback)) if !index.contains_key(fallback) => {
                Some(format!("the fallback `{fallback}` does not exist"))
            }
            (Ok(_), _) => None,
        }
    }

    async fn open(&self, bundle: &Bundle) -> Option<Arc<Opened>> {
        if let Some(opened) = self.opened.lock().get(bundle) {
            return Some(opened.clone());
        }
        let path = self.dir.join(bundle.file_name());
        let opened = Arc::new(narun_sys::blocking(move || read(&path)).await.ok()?);
        Some(self.opened.lock().entry(bundle.clone()).or_insert(opened).clone())
    }
}

fn read(path: &Path) -> io::Result<Opened> {
    let (file, mut len) = (File::open(path)?, [0; 8]);
    let end = file.metadata()?.len().saturating_sub(len.len() as u64);
    file.read_exact_at(&mut len, end)?;
    let start = end.checked_sub(u64::from_be_bytes(len)).ok_or(io::ErrorKind::InvalidData)?;
    let mut index = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
    file.read_exact_at(&mut index, start)?;
    Ok(Opened { index: minicbor::decode(&index).map_err(io::Error::other)?, file: Arc::new(file) })
}
