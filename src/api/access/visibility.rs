//! Which names a caller may see among the users of a secret or a shared file. Pure.

use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_crdt::access::Named;
use narun_engine::view::{ServiceView, View};
use narun_spec::workflow::outline::Outline;

use crate::access::caller::Access;

/// Stands for the names that a token may not see. Omitting them could leave an empty `--for`, which allows all. It is
/// not a valid name, so an import cannot store it.
const OUTSIDE: &str = "(outside the scope)";

/// The names that a caller may see, followed by [`OUTSIDE`] if there are others.
pub(crate) fn visible<'a>(access: &Access, names: impl IntoIterator<Item = &'a ServiceName>) -> Vec<String> {
    let (mut seen, hidden): (Vec<_>, Vec<_>) =
        names.into_iter().map(ToString::to_string).partition(|name| access.covers(Named::Service, name));
    seen.extend(hidden.first().map(|_| OUTSIDE.to_owned()));
    seen
}

/// The names of the services and workflows that use a secret or a shared file.
pub(crate) fn users(
    view: &View,
    service_uses: impl Fn(&&Arc<ServiceView>) -> bool,
    steps_use: impl Fn(&Outline) -> bool,
) -> Vec<String> {
    let services = view.services.iter().filter(service_uses).map(|service| &service.name);
    let workflows = view.workflows.iter().filter(|workflow| workflow.outline.as_deref().is_some_and(&steps_use));
    services.map(ToString::to_string).chain(workflows.map(|workflow| workflow.name.to_string())).collect()
}
