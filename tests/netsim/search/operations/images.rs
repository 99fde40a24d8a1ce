//! Operations on container images and on the nodes' stores.

use serde_json::json;

use narun_blobs::inventory::Cleanup;
use narun_engine::blobs::containers::ImageRequest;
use narun_engine::blobs::references::Release;
use narun_engine::input::Request;

use super::services::{release_of, upload};
use crate::search::files::Template;
use crate::search::user::User;

/// `narun image load`, followed by `narun image list`.
pub(super) async fn load(mut user: User) -> Option<()> {
    let mut file = user.author().template(Template::Worker);
    file.fields.insert("image".to_owned(), json!(format!("registry.test/{}:1", user.team)));
    let mark = format!("loaded{}", user.with_history(|history| history.next()));
    user.author().release(&mut file, mark);
    let (_, images) = release_of(&user, &user.app().to_service_name(), &file);
    upload(&user, &images).await;
    user.send(Request::Images(Box::new(ImageRequest::Name { images, is_loaded: true }))).await?;
    user.ask(Request::Images(Box::new(ImageRequest::List))).await
}

/// `narun image gc --keep`.
pub(super) async fn collect_garbage(mut user: User) -> Option<()> {
    user.send(Request::References).await?;
    let which = Release::AllBut(user.pick(&[0, 1]));
    user.ask(Request::Release { which, dry_run: false }).await
}

/// Removes at once what the node would remove a quarter of an hour later.
pub(super) async fn clean_store(user: User) -> Option<()> {
    user.ask(Request::CleanStore(Cleanup { all: true, ..Cleanup::default() })).await
}
