//! Routes for stored data: blobs, images, shared files, secrets and volumes.

pub(crate) mod blobs;
pub(crate) mod export;
pub(crate) mod files;
pub mod image_names;
pub(crate) mod images;
pub(crate) mod secrets;
pub(crate) mod stores;
pub(crate) mod uploads;
pub(crate) mod volumes;

use std::sync::Arc;

use narun_engine::view::{ServiceView, View};
use narun_spec::workflow::outline::Outline;

/// The names of the services and workflows that use a secret or a shared file.
fn users(
    view: &View,
    service_uses: impl Fn(&&Arc<ServiceView>) -> bool,
    steps_use: impl Fn(&Outline) -> bool,
) -> Vec<String> {
    let services = view.services.iter().filter(service_uses).map(|service| &service.name);
    let workflows = view.workflows.iter().filter(|workflow| workflow.outline.as_deref().is_some_and(&steps_use));
    services.chain(workflows.map(|workflow| &workflow.name)).map(ToString::to_string).collect()
}
