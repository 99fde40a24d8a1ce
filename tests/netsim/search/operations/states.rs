//! Operations on one Terraform state.

use narun_core::ids::{BlobHash, SecretName, StateName};
use narun_core::refusal::RefusalCode;
use narun_crdt::state::StateContent;
use narun_engine::effect::Response;
use narun_engine::input::{NewSecret, Request, SealedSecret};
use narun_engine::states::{StateRequest, StateResponse, Which, Write};

use crate::files::sealed_for;
use crate::invariants::Check;
use crate::search::script::Area;
use crate::search::user::User;

pub(super) use super::images::clean_store;

/// Large enough that a transfer takes longer than a round trip.
const BLOB_SIZE: u64 = 4 << 20;

fn name() -> StateName {
    "shop-prod".parse().expect("it is a name")
}

async fn ask(user: &User, request: StateRequest) -> Result<StateResponse, RefusalCode> {
    match user.try_send(Request::States(Box::new(request))).await {
        Ok(Response::States(response)) => Ok(response),
        Ok(other) => panic!("{other:?}"),
        Err(refusal) => Err(refusal.code),
    }
}

async fn key(user: &User) -> Option<SecretName> {
    match ask(user, StateRequest::Key(name())).await.ok()? {
        StateResponse::Key(sealed) => Some(sealed.name),
        StateResponse::NewKey { name: key, version, readers } => {
            let new = NewSecret::unchanged(key.clone());
            let sealed = sealed_for(&readers, "key");
            let readers = readers.into_iter().map(|(reader, _)| reader).collect();
            let sealed = SealedSecret { new, version, sealed, readers };
            ask(user, StateRequest::PutKey(name(), sealed)).await.ok().map(|_| key)
        }
        other => panic!("{other:?}"),
    }
}

/// Reads the state, and returns its serial, which is 0 before the first write.
pub(in crate::search) async fn read(user: &User) -> Option<u64> {
    let newest = user.with_history(|history| history.states.last().map_or(0, |content| content.serial));
    let serial = match ask(user, StateRequest::Read(name(), Which::Current)).await {
        Ok(StateResponse::Found { version, .. }) => version.content.serial,
        Err(RefusalCode::NotFound) => 0,
        _ => return None,
    };
    let what = || format!("the serial {serial} was read after {newest} was acknowledged");
    user.trace.check(Check::StatesAreCurrent, serial >= newest, what);
    Some(serial)
}

/// What `tofu apply` does. A request that fails may leave the lock behind.
pub(super) async fn apply(user: User) -> Option<()> {
    let id = format!("client-{}", user.with_history(|history| history.next()));
    let lock = StateRequest::Lock { name: name(), id: id.clone(), operation: String::new(), by: id.clone() };
    (ask(&user, lock).await.ok()? == StateResponse::Done).then_some(())?;
    let serial = read(&user).await? + 1;
    let (blob, key, lineage) = (BlobHash::of(id.as_bytes()), key(&user).await?, "one".to_owned());
    user.node().shelf.import(blob, BLOB_SIZE).await;
    let content =
        StateContent { blob, blob_size: BLOB_SIZE, key, digest: blob, size: 1, serial, lineage, resources: None };
    let write = Write {
        content: Some(content.clone()),
        lock: Some(id.clone()),
        force: false,
        is_from_tool: false,
        written_at: None,
        by: id.clone(),
    };
    if let Ok(StateResponse::Written { .. }) = ask(&user, StateRequest::Write(name(), write)).await {
        written(&user, content);
    }
    ask(&user, StateRequest::Unlock(name(), Some(id))).await.ok().map(drop)
}

fn written(user: &User, content: StateContent) {
    let mut history = user.history.lock();
    let is_new = history.states.iter().all(|other| other.serial != content.serial);
    user.trace.check(Check::StatesAreCurrent, is_new, || format!("two writes have the serial {}", content.serial));
    let is_calm =
        history.faults.is_empty() && [Area::Nodes, Area::Members, Area::Upgrades].iter().all(|it| !user.setup.has(*it));
    if is_calm {
        let holders = user.machines.iter().filter(|machine| machine.shelf.holds(&content.blob)).count();
        user.trace
            .check(Check::StatesAreCopied, holders >= user.members().len().min(3), || format!("{holders} have it"));
    }
    history.states.push(content);
    history.states.sort_by_key(|content| content.serial);
}

/// Releases the lock of a client that may well be alive.
pub(super) async fn unlock(user: User) -> Option<()> {
    ask(&user, StateRequest::Unlock(name(), None)).await.ok().map(drop)
}
