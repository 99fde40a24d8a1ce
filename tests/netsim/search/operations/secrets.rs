//! Operations on secrets and shared files.

use rand::RngExt;

use narun_core::ids::{BlobHash, FileName, SecretName};
use narun_engine::apps::Sent;
use narun_engine::effect::Response;
use narun_engine::input::{NewFile, NewSecret, Request, SealedSecret};

use crate::files::sealed_for;
use crate::program::WRONG;
use crate::search::names::PASSWORD;
use crate::search::user::User;

pub(in crate::search) fn secret_name(name: &str) -> SecretName {
    SecretName::new(name).expect("it is a name")
}

/// A new password, which is wrong now and then.
pub(super) fn password(user: &mut User) -> String {
    let number = user.with_history(|history| history.next());
    format!("{}{PASSWORD}{number}", if user.dares(0.3) { WRONG } else { "" })
}

/// Encrypts a value for the nodes that the user's node names.
pub(super) async fn seal(user: &User, name: SecretName, value: &str) -> Option<SealedSecret> {
    let new = NewSecret::unchanged(name);
    let Response::ToSeal { version, readers, .. } = user.send(Request::SealFor(Box::new(new.clone()))).await? else {
        panic!("a node has not named the readers of a secret");
    };
    let sealed = sealed_for(&readers, value);
    Some(SealedSecret { new, version, sealed, readers: readers.into_iter().map(|(reader, _)| reader).collect() })
}

pub(in crate::search) async fn store(user: &User, name: SecretName, value: &str) -> Option<()> {
    if value.starts_with(WRONG) {
        user.disturb(name.as_str());
    }
    user.say(&format!("set {name} to {value}"));
    user.ask(Request::PutSecret(Box::new(seal(user, name, value).await?))).await
}

/// Stores a value as `narun up` does.
pub(super) async fn stage(user: &User, name: SecretName, value: &str) -> Option<Sent> {
    if value.starts_with(WRONG) {
        user.disturb(name.as_str());
    }
    user.say(&format!("stage {value} for {name}"));
    let sealed = Box::new(seal(user, name, value).await?);
    let Response::SecretStaged(pin) = user.send(Request::StageSecret { sealed, checkout: None }).await? else {
        panic!("a node has not said where a value is");
    };
    Some(pin.map_or(Sent::Current, Sent::Staged))
}

pub(in crate::search) async fn set(mut user: User) -> Option<()> {
    let (name, value) = (secret_name(&user.own_name(&[".key"])), password(&mut user));
    store(&user, name, &value).await
}

/// One of the secrets that the node lists.
fn any_secret(user: &mut User) -> Option<SecretName> {
    let view = user.view();
    (!view.secrets.is_empty()).then(|| user.pick(&view.secrets).name.clone())
}

/// Limits a secret to some nodes.
pub(super) async fn restrict(mut user: User) -> Option<()> {
    let new =
        NewSecret { name: any_secret(&mut user)?, description: None, services: None, nodes: Some(user.some_nodes()) };
    user.disturb(new.name.as_str());
    user.say(&format!("limit {} to {:?}", new.name, new.nodes));
    user.ask(Request::ChangeSecret(Box::new(new))).await
}

pub(super) async fn rotate(mut user: User) -> Option<()> {
    let name = any_secret(&mut user)?;
    user.ask(Request::RenewSecret { name }).await
}

pub(super) async fn ask_for(mut user: User) -> Option<()> {
    let name = any_secret(&mut user)?;
    user.ask(Request::AskForSecret { name, only_compares: false }).await
}

pub(super) async fn delete(mut user: User) -> Option<()> {
    let (name, force) = (any_secret(&mut user)?, user.dares(0.3));
    user.disturb(name.as_str());
    user.ask(Request::DeleteSecret { name, force }).await
}

fn file_name(user: &mut User) -> FileName {
    FileName::new(&user.own_name(&[".conf"])).expect("it is a name")
}

/// Some files are so large that a copy takes longer than a change of voters.
pub(in crate::search) async fn add_file(mut user: User) -> Option<()> {
    let name = file_name(&mut user);
    let hash = BlobHash::of(&user.with_history(|history| history.next()).to_be_bytes());
    let size = if user.dares(0.3) { 100 << 20 } else { user.stream.random_range(100..4_000_000) };
    user.node().shelf.import(hash, size).await;
    let (original, is_folder, is_executable, has_links) = (name.to_string(), false, false, false);
    let file =
        NewFile { name, hash, size, is_folder, is_executable, has_links, original, service: None, services: None };
    user.ask(Request::PutFile(Box::new(file))).await
}

pub(super) async fn delete_file(mut user: User) -> Option<()> {
    let (name, force) = (file_name(&mut user), user.dares(0.3));
    user.disturb(name.as_str());
    user.ask(Request::DeleteFile { name, force }).await
}
