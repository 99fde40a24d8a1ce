//! Fetches a step's source code. Shell.
//!
//! The server decides what a checkout contains. The node's cached repository only saves transfers: it is updated from
//! the server first, and the checkout then gets from it exactly what it would have fetched from the server. Nothing
//! refers to the cached repository afterwards, so it can be removed at any time.

mod address;
mod git;
mod lfs;
mod request;

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use narun_spec::workflow::expression::filled;
use narun_spec::workflow::recipe::{Checkout, Names, places};

use self::git::{Git, Place};
use self::request::Request;
use crate::program::Signals;
use crate::{Failure, REPOSITORY_LOCK, say};

/// The retry interval for locking a repository that another step is fetching.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// The reference in a cached repository that points to the last fetched object.
const KEPT_REFERENCE: &str = "refs/narun/last";

const BRANCHES: &str = "+refs/heads/*:refs/remotes/origin/*";
const TAGS: &str = "+refs/tags/*:refs/tags/*";

/// Git's exit code for a fatal error, such as a missing reference.
const FATAL: u8 = 128;

/// Checks out a repository into the current directory or a subdirectory. Returns the key under which later steps find
/// the commit, and the commit. `root` is the step's root directory.
pub(crate) fn fetch(
    checkout: &Checkout,
    names: &Names<'_>,
    root: &Path,
    signals: &mut Signals,
    limit: Option<Instant>,
) -> Result<(String, String), Failure> {
    let address = filled(&checkout.repository, names)?;
    let reference = filled(&checkout.reference, names)?;
    for text in [&address, &reference] {
        if text.starts_with('-') {
            return Err(format!("invalid repository or reference `{text}`: it must not start with a dash").into());
        }
    }
    let (address, user) = address::without_user(&address);
    let key = Checkout::key(&address, &reference);
    let folder = Path::new(if checkout.path.is_empty() { "." } else { &checkout.path });
    let what = if reference.is_empty() { "its default branch" } else { &reference };
    say(&format!("==> fetch {address} at {what}"));
    let mut git = Git::new(&address, user, root, signals, limit);

    let patterns = Request::patterns(&reference);
    let mut list = vec!["ls-remote", "--symref", "--", &address];
    list.extend(patterns.iter().map(String::as_str));
    let listing = git.read(Place::Bare(&folder.join(".git")), &list)?;
    // Dependent steps get the same commit, even if the branch has moved.
    let pinned = names.context.commits.get(&key).map(String::as_str);
    let request = Request::new(&reference, pinned, &String::from_utf8_lossy(&listing));
    let request = request.map_err(|error| Failure::with_code(FATAL, Some(error.to_string())))?;
    if request.is_ambiguous {
        say(&format!(
            "warning: `{reference}` is both a tag and a branch; for the branch, use `refs/heads/{reference}`"
        ));
    }

    // Unlike `--object-format`, the variable is harmless to old versions of git.
    git.variables.push(("GIT_DEFAULT_HASH", request.format.to_owned()));
    git.variables.extend(checkout.lfs.map(|_| ("GIT_LFS_SKIP_SMUDGE", "1".to_owned())));
    let tree = Place::Tree(folder);
    git.init(tree)?;
    git.run(tree, &["config", "remote.origin.url", &address])?;
    git.run(tree, &["config", "remote.origin.fetch", BRANCHES])?;
    let transfer = Transfer { address: &address, cache: &root.join(places::REPOSITORY), folder };
    let commit = transfer.commit(&mut git, &request, checkout.depth)?;
    if let Some(name) = &request.name {
        git.run(tree, &["update-ref", name, &request.object])?;
    }
    git.run(tree, &["checkout", "--quiet", "--force", "--detach", &commit, "--"])?;
    say(&format!("commit {commit}"));
    if checkout.submodules {
        let depth = format!("--depth={}", checkout.depth);
        let mut update = vec!["submodule", "--quiet", "update", "--init", "--recursive"];
        update.extend((checkout.depth > 0).then_some(depth.as_str()));
        git.run(tree, &update)?;
    }
    match checkout.lfs {
        Some(true) => lfs::pull(&mut git, folder, checkout.submodules)?,
        Some(false) => {}
        None => lfs::report_pointers(&mut git, folder)?,
    }
    Ok((key, commit))
}

/// The way of objects from a server, through the cache, to a checkout.
struct Transfer<'a> {
    address: &'a str,
    /// The directory of cached repositories, which may not exist.
    cache: &'a Path,
    folder: &'a Path,
}

/// How much of a repository is fetched.
#[derive(Clone, Copy)]
enum Extent<'a> {
    /// An object with this number of commits.
    Shallow(&'a str, u64),
    /// All branches and tags.
    Whole,
}

impl Transfer<'_> {
    /// Fetches the requested object and its history. Returns the ID of its commit.
    fn commit(&self, git: &mut Git<'_>, request: &Request, depth: u64) -> Result<String, Failure> {
        let (tree, object) = (Place::Tree(self.folder), request.object.as_str());
        let is_shallow = depth > 0
            && !request.is_abbreviated()
            && git.attempt(|git| self.bring(git, Extent::Shallow(object, depth)))?.is_some();
        if !is_shallow {
            // Some servers provide neither individual commits nor a limited history.
            if depth > 0 {
                say("cannot fetch this commit alone, so fetching all branches and tags");
            }
            self.bring(git, Extent::Whole)?;
        }
        let name = format!("{object}^{{commit}}");
        let resolve = |git: &mut Git<'_>| git.read(tree, &["rev-parse", "--verify", "--quiet", &name]);
        let mut found = git.attempt(resolve)?;
        if found.is_none() && !request.is_abbreviated() {
            // The commit of a pull request is on no branch.
            run_fetch(git, tree, None, self.address, &[object])?;
            found = git.attempt(resolve)?;
        }
        let missing = || Failure::with_code(FATAL, Some(format!("the repository has no commit `{object}`")));
        Ok(String::from_utf8_lossy(&found.ok_or_else(missing)?).trim().to_owned())
    }

    /// Fetches through the cache or, if that fails, directly.
    fn bring(&self, git: &mut Git<'_>, extent: Extent<'_>) -> Result<(), Failure> {
        let Some(_lock) = self.lock(git)? else { return self.fetch_from(git, self.address, extent) };
        // Shallowness applies to a whole repository, so shallow and full clones are cached separately.
        let (name, option, specs) = match extent {
            Extent::Shallow(object, depth) => {
                ("shallow", format!("--depth={depth}"), vec![format!("+{object}:{KEPT_REFERENCE}")])
            }
            Extent::Whole => {
                ("whole", "--prune".to_owned(), vec!["+refs/heads/*:refs/heads/*".to_owned(), TAGS.to_owned()])
            }
        };
        let kept = self.cache.join(name);
        let through_cache = |git: &mut Git<'_>| {
            git.init(Place::Bare(&kept))?;
            let specs: Vec<&str> = specs.iter().map(String::as_str).collect();
            run_fetch(git, Place::Bare(&kept), Some(&option), self.address, &specs)?;
            self.fetch_from(git, &kept.to_string_lossy(), extent)
        };
        if git.attempt(through_cache)?.is_none() {
            self.fetch_from(git, self.address, extent)?;
            // The direct fetch succeeded, so the cached repository is broken. If it stays, the next step tries again.
            let _ = fs::remove_dir_all(&kept);
        }
        Ok(())
    }

    /// Fetches into the checkout, from the server or the cache.
    fn fetch_from(&self, git: &mut Git<'_>, source: &str, extent: Extent<'_>) -> Result<(), Failure> {
        let tree = Place::Tree(self.folder);
        match extent {
            Extent::Shallow(object, depth) => {
                run_fetch(git, tree, Some(&format!("--depth={depth}")), source, &[object])
            }
            Extent::Whole => {
                // An earlier step in the workspace may have fetched a limited history.
                let option = self.folder.join(".git/shallow").exists().then_some("--unshallow");
                run_fetch(git, tree, option, source, &[BRANCHES, TAGS])
            }
        }
    }

    /// Locks the cache, which only one step uses at a time. `None` if caching is not possible here.
    fn lock(&self, git: &mut Git<'_>) -> Result<Option<Flock<File>>, Failure> {
        // The lock file's modification time records the last use.
        let Ok(mut lock) = File::create(self.cache.join(REPOSITORY_LOCK)) else { return Ok(None) };
        loop {
            match Flock::lock(lock, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(Some(lock)),
                Err((file, Errno::EWOULDBLOCK)) => lock = file,
                Err(_) => return Ok(None),
            }
            let until = Instant::now() + ASK_AGAIN;
            if git.signals.is_asked_to_end(until) {
                return Err(Failure::stopped());
            }
            if git.limit.is_some_and(|limit| limit <= until) {
                return Err(Failure::timed_out());
            }
        }
    }
}

/// Fetches exactly these refspecs. The source may itself have a limited history.
fn run_fetch(
    git: &mut Git<'_>,
    into: Place<'_>,
    option: Option<&str>,
    source: &str,
    specs: &[&str],
) -> Result<(), Failure> {
    let mut words = vec!["fetch", "--quiet", "--no-tags", "--no-recurse-submodules", "--update-shallow"];
    words.extend(option.into_iter().chain(["--", source]).chain(specs.iter().copied()));
    git.run(into, &words)
}
