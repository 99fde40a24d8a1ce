//! The slow steps before a plan can be sent: looking up its users and hashing its binary. Shell.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;

use narun_core::ids::RunId;
use narun_core::plan::{Identity, LaunchPlan};
use narun_core::root::Accounts;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_folders::layers::Stack;
use narun_sys::cause::why;

use crate::sandbox::identity::{self, LookUpError};
use crate::verified::{self, Sound, Verified};

/// The plans that are waiting for a look-up, which runs on a blocking thread.
pub(super) struct Preparation {
    /// The results of look-ups; at most one per waiting plan.
    found: mpsc::UnboundedSender<Found>,
    look_ups: mpsc::UnboundedReceiver<Found>,
    plans: BTreeMap<RunId, Box<LaunchPlan>>,
    /// The launches that are waiting for each binary to be hashed.
    hashed_for: BTreeMap<PathBuf, Vec<RunId>>,
    verified: Verified,
}

/// The result of a look-up.
enum Found {
    Users(RunId, Result<Vec<(String, Identity)>, LookUpError>),
    Accounts(RunId, Result<Accounts, ShellError>),
    Binary(PathBuf, Result<Sound, ShellError>),
}

/// A plan whose preparation has finished, and the error if it failed.
pub(super) type Prepared = (Box<LaunchPlan>, Result<(), ShellError>);

impl Preparation {
    pub(super) fn new() -> Self {
        let (found, look_ups) = mpsc::unbounded_channel();
        Self { found, look_ups, plans: BTreeMap::new(), hashed_for: BTreeMap::new(), verified: Verified::default() }
    }

    /// Starts the next look-up that a plan needs. Returns the plan if it needs none.
    pub(super) fn start(&mut self, plan: Box<LaunchPlan>) -> Option<Box<LaunchPlan>> {
        let (run, found) = (plan.run, self.found.clone());
        // Both tasks finish on their own. The send fails harmlessly if the client is gone.
        let users = plan.unknown_users();
        if let Some(root) = &plan.root {
            if users.is_empty() {
                return Some(plan);
            }
            let layers = root.layers.clone();
            tokio::task::spawn_blocking(move || drop(found.send(Found::Accounts(run, accounts(&layers)))));
        } else if !users.is_empty() {
            let (own, group) = (plan.confinement.user.clone(), plan.confinement.group.clone());
            let look_up = move |user: String| {
                let group = group.as_deref().filter(|_| own.as_ref() == Some(&user));
                identity::look_up(&user, group).map(|identity| (user, identity))
            };
            let look_up = move || drop(found.send(Found::Users(run, users.into_iter().map(look_up).collect())));
            tokio::task::spawn_blocking(look_up);
        } else if plan.check.is_none() && !plan.is_of_host() && self.verified.wants(&plan.binary) {
            let binary = plan.binary.clone();
            let waiting = self.hashed_for.entry(binary.clone()).or_default();
            waiting.push(run);
            if waiting.len() == 1 {
                let hash = move || drop(found.send(Found::Binary(binary.clone(), verified::verify(&binary))));
                tokio::task::spawn_blocking(hash);
            }
        } else {
            return Some(plan);
        }
        self.plans.insert(run, plan);
        None
    }

    /// Waits for a look-up, and returns the plans that it completes. Cancel-safe.
    pub(super) async fn next(&mut self) -> Vec<Prepared> {
        match self.look_ups.recv().await.expect("this value has a sender") {
            Found::Users(run, found) => {
                let Some(mut plan) = self.plans.remove(&run) else { return Vec::new() };
                match found {
                    Ok(found) => {
                        found.into_iter().for_each(|(user, identity)| plan.take_identity(&user, identity));
                        self.start(plan).map(|plan| (plan, Ok(()))).into_iter().collect()
                    }
                    Err(error) => vec![(plan, Err(ShellError::permanent(error)))],
                }
            }
            Found::Accounts(run, found) => {
                let Some(mut plan) = self.plans.remove(&run) else { return Vec::new() };
                if !nix::unistd::geteuid().is_root() {
                    // All files of the image have one owner.
                    plan.files.iter_mut().for_each(|file| file.owner = None);
                }
                let taken = found.and_then(|accounts| plan.take_accounts(&accounts).map_err(ShellError::permanent));
                vec![(plan, taken)]
            }
            Found::Binary(binary, found) => {
                let outcome = found.map(|sound| self.verified.note(sound));
                let waiting = self.hashed_for.remove(&binary).unwrap_or_default();
                waiting.iter().filter_map(|run| Some((self.plans.remove(run)?, outcome.clone()))).collect()
            }
        }
    }

    /// Removes a waiting plan.
    pub(super) fn cancel(&mut self, run: &RunId) -> Option<Box<LaunchPlan>> {
        self.plans.remove(run)
    }

    /// Removes all waiting plans.
    pub(super) fn cancel_all(&mut self) -> impl Iterator<Item = Box<LaunchPlan>> + use<> {
        std::mem::take(&mut self.plans).into_values()
    }
}

/// Reads the users and groups of an unpacked image. Blocks.
fn accounts(layers: &Path) -> Result<Accounts, ShellError> {
    /// The part of each file that is read, in bytes: enough for 10,000 users.
    const LEN_MAX: u64 = 1 << 20;
    let read = || {
        let stack = Stack::open(layers)?;
        let text = |path: &str| {
            stack.read(Path::new(path), LEN_MAX).map(|bytes| String::from_utf8_lossy(&bytes.unwrap_or_default()).into())
        };
        Ok(Accounts { users: text("/etc/passwd")?, groups: text("/etc/group")? })
    };
    read().map_err(|error: std::io::Error| temporary!("cannot read the image's users: {}", why(&error)))
}
