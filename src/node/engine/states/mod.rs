//! The states of OpenTofu and Terraform. Pure: the API encrypts and decrypts their content.
//!
//! The ledger holds each state's lock and orders its versions. The catalog lists the versions on every node
//! (`history`), and refers to their blobs. `writes` has the steps by which a version becomes current, and `keys` the
//! encryption keys.
//!
//! Invariant: the current version is the newest that the ledger or the catalog knows to be committed. Either can
//! therefore be lost or restored without losing an acknowledged write.

mod history;
mod keys;
#[cfg(test)]
pub(crate) mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, NodeKey, RunId, SecretName, StateName};
use narun_core::refusal::Refusal;
use narun_core::time::{Mono, Wall};
use narun_crdt::certificate::task::Sealed;
use narun_crdt::secret::Reader;
use narun_crdt::state::{StateContent, Version};
use narun_ledger_core::command::{Command, CommandError, Reply};
use narun_ledger_core::machine::STATES_MAX;
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::states::{StateChange, StateConflict, StateLock, StateRow, StepAttempt};

use self::history::{learn_of_state, unstage};
use self::keys::{key_for_writing, put_state_key};
use crate::ClusterState;
use crate::components::Component;
use crate::effect::Response;
use crate::input::SealedSecret;
use crate::ledger_calls::Call;
use crate::mutation::Mutation;
use crate::out::Out;
use history::History;
use writes::Copying;

/// Maximum requests in progress. Each client has one at a time.
const OPEN_MAX: usize = 1_000;

/// How often a command with an unknown outcome is sent. Repeating it is safe.
const TRIES_MAX: u32 = 3;

/// How often, and at which interval, a command is sent while the ledger still follows the rules of 0.12.1. A new or
/// recovered ledger does that for its first moments.
const TRIES_BEFORE_UPGRADE_MAX: u32 = 40;
const TRY_BEFORE_UPGRADE_EVERY: Duration = Duration::from_millis(250);

#[derive(Clone, PartialEq, Debug)]
pub enum StateRequest {
    /// Describes one state, or all.
    List(Option<StateName>),
    Read(StateName, Which),
    /// Asks for the key with which to encrypt a new version of this state.
    Key(StateName),
    /// Stores the key that [`StateResponse::NewKey`] asked for.
    PutKey(StateName, SealedSecret),
    Write(StateName, Write),
    Lock {
        name: StateName,
        id: String,
        operation: String,
        by: String,
    },
    /// Marks the state as possibly incomplete, because a version of this time is about to be restored.
    MarkRestored {
        name: StateName,
        written_at: Wall,
        by: String,
    },
    /// Releases the lock with this ID, or else any lock. A step releases only its own.
    Unlock(StateName, Option<String>),
}

/// A version of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Which {
    Current,
    Number(u64),
    /// The newest version that a step could not save.
    Unsaved,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Write {
    /// A blob on this node. `None` deletes the state.
    pub content: Option<StateContent>,
    /// The ID of the lock that the writer holds.
    pub lock: Option<String>,
    /// Whether to accept another lineage or an older serial, to discard unsaved versions, or to delete a
    /// state that has resources.
    pub force: bool,
    /// Whether the writer is Terraform or OpenTofu, which has changed the resources before it writes.
    pub is_from_tool: bool,
    /// The time of a restored version.
    pub written_at: Option<Wall>,
    pub by: String,
}

impl Write {
    /// Removes the write's blob if it leaves no version. The store would keep it for hours, as it keeps an upload whose
    /// deploy may follow. No other write can have this blob, because encryption is randomized.
    fn cleanup(&self, name: &StateName) -> Option<Mutation> {
        self.content.as_ref().map(|content| Mutation::DiscardUpload(name.clone(), content.blob))
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum StateResponse {
    /// `has_locks` is false if the ledger did not respond.
    Listed {
        states: Vec<StateView>,
        has_locks: bool,
    },
    Found {
        version: Box<Version>,
        key: Sealed,
        holders: Vec<NodeKey>,
    },
    Key(Sealed),
    /// There is no key yet. It must have this name and version, and be encrypted for these nodes.
    NewKey {
        name: SecretName,
        version: u32,
        readers: Vec<(Reader, String)>,
    },
    /// `number` is that of the last write or deletion.
    Written {
        number: u64,
        changed: bool,
    },
    /// Another client holds this lock, so nothing was done.
    Locked(StateLock),
    Done,
}

#[derive(Clone, PartialEq, Debug)]
pub struct StateView {
    pub name: StateName,
    /// Newest first. The first is current.
    pub versions: Vec<Version>,
    /// Newest first.
    pub unsaved: Vec<Version>,
    pub lock: Option<StateLock>,
    /// The lock of an apply that was interrupted.
    pub interrupted: Option<StateLock>,
    /// How many members have the current version.
    pub copies: usize,
}

impl StateRequest {
    pub fn is_reading(&self) -> bool {
        matches!(self, Self::List(_) | Self::Read(..) | Self::Key(_))
    }

    /// The state that the request is about.
    pub(crate) fn name(&self) -> Option<&StateName> {
        match self {
            Self::List(name) => name.as_ref(),
            Self::Read(name, _)
            | Self::Key(name)
            | Self::PutKey(name, _)
            | Self::Write(name, _)
            | Self::Lock { name, .. }
            | Self::MarkRestored { name, .. }
            | Self::Unlock(name, _) => Some(name),
        }
    }
}

/// The versions of all states.
#[derive(Debug, Default)]
pub(crate) struct StateTable {
    of: BTreeMap<StateName, History>,
    /// The blobs of which every node keeps a copy, so that the backup of any node has all states.
    everywhere: BTreeSet<BlobHash>,
}

/// The requests about states that this node is serving.
#[derive(Debug, Default)]
pub(crate) struct StateRequests {
    /// The requests that wait for the ledger, by their IDs.
    asking: BTreeMap<u64, Asking>,
    /// The changes that are sent again later.
    postponed: BTreeMap<u64, (Mono, Asking)>,
    /// The writes that wait for copies.
    copying: BTreeMap<u64, Copying>,
    /// The blob of the unsaved version of each attempt on this node. Only that attempt continues the version: a retry
    /// of its job starts from the current version. After a restart, only a write of the same file settles it.
    unsaved_of: BTreeMap<RunId, BlobHash>,
}

#[derive(Debug)]
enum Asking {
    List(Option<StateName>),
    Read(StateName),
    /// A write that needs the current version and the lock.
    Write(StateName, Write, Option<StepAttempt>),
    /// A change that was sent `tries` times.
    Change {
        name: StateName,
        change: StateChange,
        tries: u32,
        /// The blobs of the unsaved versions that a write discards if it succeeds.
        discards: BTreeSet<BlobHash>,
    },
}

impl Asking {
    fn change(name: StateName, change: StateChange, discards: BTreeSet<BlobHash>) -> Self {
        Self::Change { name, change, tries: 1, discards }
    }
}

impl Component for StateRequests {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let due: Vec<_> = self.postponed.extract_if(.., |_, (until, _)| *until <= cluster.now.mono).collect();
        for (id, (_, asking)) in due {
            self.ask_about_state(id, asking, out);
        }
        self.commit_copied_states(cluster, out);
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        let postponed = self.postponed.values().map(|(until, _)| *until);
        self.copying.values().map(|copying| copying.until).chain(postponed).min()
    }
}

fn unavailable() -> Refusal {
    Refusal::unavailable("a majority of the ledger's voters does not respond")
        .hint("`narun status` shows the voters and which of them are down")
}

fn no_such_state(name: &StateName) -> Refusal {
    Refusal::not_found(format!("there is no state `{name}`")).hint("see `narun state list`")
}

impl StateRequests {
    /// `token` is the ID of the caller's token, unless the caller has all rights.
    pub(crate) fn state_request(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        request: StateRequest,
        token: Option<&str>,
        out: &mut Out,
    ) {
        let step = token.and_then(|token| cluster.state_step(token)).map(|(attempt, _)| attempt);
        let cleanup = if let StateRequest::Write(name, write) = &request { write.cleanup(name) } else { None };
        if let Some(answer) = self.begin_state_request(cluster, id, request, step, out).transpose() {
            cleanup.into_iter().for_each(|cleanup| out.mutate(cleanup));
            out.answer(id, answer.map(Response::States));
        }
    }

    /// `None` if the response follows later.
    fn begin_state_request(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        request: StateRequest,
        step: Option<StepAttempt>,
        out: &mut Out,
    ) -> Result<Option<StateResponse>, Refusal> {
        step.map_or(Ok(()), |step| cluster.check_step_request(step.attempt, &request))?;
        match (cluster.all_know("Terraform states", Feature::States), &request) {
            (Err(_), StateRequest::List(name)) => return cluster.list_states(name.as_ref(), None).map(Some),
            (known, _) => known?,
        }
        if self.asking.len() + self.postponed.len() + self.copying.len() >= OPEN_MAX {
            let text = format!("this node is already serving {OPEN_MAX} requests for states");
            return Err(Refusal::unavailable(text).hint("try again"));
        }
        let asking = match request {
            StateRequest::List(name) => Asking::List(name),
            StateRequest::Read(name, Which::Current) => Asking::Read(name),
            StateRequest::Read(name, which) => return cluster.find_version(&name, which).map(Some),
            StateRequest::Key(_) => return key_for_writing(cluster, out).map(Some),
            StateRequest::PutKey(_, sealed) => return put_state_key(cluster, id, sealed, out).map(|()| None),
            StateRequest::Write(name, write) => Asking::Write(name, write, step),
            StateRequest::Lock { name, id, operation, by } => {
                cluster.check_saved(&name)?;
                let lock = StateLock { id, operation, by, at: cluster.now.wall, step };
                Asking::change(name, StateChange::Lock(lock), BTreeSet::new())
            }
            StateRequest::MarkRestored { name, written_at, by } => {
                Asking::change(name, StateChange::Lock(StateLock::of_restore(written_at, by)), BTreeSet::new())
            }
            StateRequest::Unlock(name, id) => {
                let change = match step {
                    Some(step) => StateChange::Release { step, id },
                    None => StateChange::Unlock(id),
                };
                Asking::change(name, change, BTreeSet::new())
            }
        };
        self.ask_about_state(id, asking, out);
        Ok(None)
    }

    fn ask_about_state(&mut self, id: u64, asking: Asking, out: &mut Out) {
        let question = match &asking {
            Asking::List(name) => Question::States(name.clone()),
            Asking::Read(name) | Asking::Write(name, ..) => Question::States(Some(name.clone())),
            Asking::Change { name, change, .. } => {
                Question::Propose(Command::ChangeState { name: name.clone(), change: Box::new(change.clone()) })
            }
        };
        self.asking.insert(id, asking);
        out.call(Call::State(id), question);
    }

    /// Records what a response of the ledger says about states. This must be applied before the request continues.
    pub(crate) fn record_decisions(&self, cluster: &ClusterState, id: u64, answer: &Answer, out: &mut Out) {
        match (self.asking.get(&id), answer) {
            (Some(_), Answer::States(rows)) => {
                rows.iter().for_each(|(name, row)| learn_of_state(cluster, name, row, out));
            }
            (Some(Asking::Change { name, .. }), Answer::Applied { reply: Reply::State(row, _), .. }) => {
                learn_of_state(cluster, name, row, out);
            }
            _ => {}
        }
    }

    pub(crate) fn state_answered(&mut self, cluster: &ClusterState, id: u64, answer: Answer, out: &mut Out) {
        let Some(asking) = self.asking.remove(&id) else { return };
        let rows = if let Answer::States(rows) = &answer { Some(rows) } else { None };

        let response = match asking {
            Asking::List(name) => cluster.list_states(name.as_ref(), rows).map(Some),
            Asking::Read(name) if rows.is_some() => cluster.find_version(&name, Which::Current).map(Some),
            Asking::Read(name) => Err(unavailable().hint(format!(
                "`narun state show {name}` lists the versions that this node knows, and `--version` pulls one"
            ))),
            Asking::Write(name, write, step) => {
                let row = rows.map(|rows| rows.get(&name).cloned().unwrap_or_default());
                let cleanup = write.cleanup(&name);
                let begun = self.begin_write(cluster, id, name, (write, step), row.as_ref(), out);
                cleanup.into_iter().for_each(|cleanup| out.mutate(cleanup));
                begun
            }
            Asking::Change { name, change, tries, discards } if answer == Answer::Unknown && tries < TRIES_MAX => {
                return self.ask_about_state(id, Asking::Change { name, change, tries: tries + 1, discards }, out);
            }
            Asking::Change { name, change, tries, discards }
                if answer == Answer::NotAllowed && tries < TRIES_BEFORE_UPGRADE_MAX =>
            {
                let again = Asking::Change { name, change, tries: tries + 1, discards };
                self.postponed.insert(id, (cluster.now.mono + TRY_BEFORE_UPGRADE_EVERY, again));
                return;
            }
            Asking::Change { name, change, discards, tries } => {
                // After a retry, an earlier command may still be committed.
                let is_final = tries == 1 && matches!(answer, Answer::Applied { .. });
                let staged = match &change {
                    StateChange::Write { version: Some(version), .. } if is_final => Some(version.content.blob),
                    _ => None,
                };
                let outcome = self.state_changed_in_ledger(cluster, id, &name, (change, discards), answer, out);
                staged.into_iter().for_each(|blob| unstage(cluster, &name, blob, out));
                outcome
            }
        };
        if let Some(response) = response.transpose() {
            out.reply(id, response.map(Response::States));
        }
    }

    fn state_changed_in_ledger(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        name: &StateName,
        (change, discards): (StateChange, BTreeSet<BlobHash>),
        answer: Answer,
        out: &mut Out,
    ) -> Result<Option<StateResponse>, Refusal> {
        let outcome = match answer {
            Answer::Applied { reply: Reply::State(row, conflict), .. } => {
                conflict.map_or(Ok(StateResponse::Done), |conflict| in_conflict(name, conflict, *row))
            }
            Answer::Applied { reply: Reply::Refused(CommandError::Full), .. } => {
                Err(Refusal::invalid(format!("too many states: the limit is {STATES_MAX}"))
                    .hint("`narun state delete` deletes a state that is not needed"))
            }
            _ => Err(unavailable()),
        };
        let StateChange::Write { number, version, step, .. } = change else { return outcome.map(Some) };
        match (outcome, version) {
            (Ok(StateResponse::Done), _) => {
                self.finish_write(cluster, id, name, (number, true), (discards, step), out);
                Ok(None)
            }
            (outcome, Some(version)) => self.fail_write(cluster, name, *version, step, outcome, out).map(Some),
            (outcome, None) => outcome.map(Some),
        }
    }
}

impl ClusterState {
    /// `rows` is `None` if the ledger did not respond.
    fn list_states(
        &self,
        name: Option<&StateName>,
        rows: Option<&BTreeMap<StateName, StateRow>>,
    ) -> Result<StateResponse, Refusal> {
        let names: BTreeSet<_> = self.states.of.keys().chain(rows.into_iter().flat_map(BTreeMap::keys)).collect();
        let view = |name: &StateName| {
            let History { versions, unsaved, .. } = self.states.of.get(name).cloned().unwrap_or_default();
            let lock = rows.and_then(|rows| rows.get(name)?.lock.clone());
            let interrupted = rows.and_then(|rows| rows.get(name)?.interrupted.clone());
            let copies = versions.first().map_or(0, |version| self.holders_of_version(version).len());
            let exists = !versions.is_empty() || !unsaved.is_empty() || lock.is_some() || interrupted.is_some();
            exists.then(|| StateView { name: name.clone(), versions, unsaved, lock, interrupted, copies })
        };
        let wanted = names.into_iter().filter(|known| name.is_none_or(|name| name == *known));
        let states: Vec<StateView> = wanted.filter_map(view).collect();
        match name.filter(|_| states.is_empty()) {
            Some(name) => Err(no_such_state(name)),
            None => Ok(StateResponse::Listed { states, has_locks: rows.is_some() }),
        }
    }

    fn find_version(&self, name: &StateName, which: Which) -> Result<StateResponse, Refusal> {
        let history = self.states.of.get(name).ok_or_else(|| no_such_state(name))?;
        let missing = |what: &str| {
            Refusal::not_found(format!("the state `{name}` has no {what}"))
                .hint(format!("`narun state show {name}` lists its versions"))
        };
        let version = match which {
            Which::Current => history.versions.first().ok_or_else(|| no_such_state(name))?,
            Which::Number(number) => {
                let found = history.versions.iter().find(|version| version.number == number);
                found.ok_or_else(|| missing(&format!("version {number}")))?
            }
            Which::Unsaved => history.unsaved.first().ok_or_else(|| missing("unsaved version"))?,
        };
        let mut holders = self.holders_of_version(version);
        holders.insert(version.author);
        holders.retain(|node| *node != self.me && self.is_up(node));
        let key = self.state_key(&version.content.key)?;
        Ok(StateResponse::Found { version: Box::new(version.clone()), key, holders: holders.into_iter().collect() })
    }

    /// The members that have a version's blob.
    fn holders_of_version(&self, version: &Version) -> BTreeSet<NodeKey> {
        let blob = &version.content.blob;
        let holders = self.reports.holders(blob).copied().chain(self.copies.holds(blob).then_some(self.me));
        holders.filter(|node| self.nodes.is_member(node)).collect()
    }
}

fn in_conflict(name: &StateName, conflict: StateConflict, row: StateRow) -> Result<StateResponse, Refusal> {
    let text = match (conflict, row.lock) {
        (StateConflict::Locked, Some(lock)) => return Ok(StateResponse::Locked(lock)),
        (StateConflict::Locked | StateConflict::LockLost, _) => {
            format!("this client no longer holds the lock of the state `{name}`")
        }
        (StateConflict::Overtaken, _) => format!("another client has changed the state `{name}` in the meantime"),
    };
    Err(Refusal::conflict(text).hint(format!("`narun state show {name}` shows its versions")))
}
