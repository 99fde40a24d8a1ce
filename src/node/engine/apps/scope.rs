//! A token's scope covers the parts of the apps in it. Pure.
//!
//! Ownership decides, not the name: the scope `shop` does not cover a service `shop-admin` that is no part of `shop`. A
//! scope holds names for all kinds of objects, so a token can give a new part only a name that no object outside its
//! scope has or refers to.

use narun_core::ids::ServiceName;
use narun_crdt::access::{Grant, Named};

use super::view::AppsView;
use crate::ClusterState;
use crate::input::Request;

impl AppsView {
    /// A grant that also covers the parts of the apps in its scope.
    pub fn widened(&self, grant: &Grant) -> Grant {
        let mut widened = grant.clone();
        if grant.is_scoped() {
            let parts = self.owners.iter().filter(|(_, of)| grant.covers(Named::Other, of.app.as_str()));
            widened.parts.extend(parts.map(|(service, _)| service.to_string()));
        }
        widened
    }
}

impl ClusterState {
    /// The grant against which a request is checked. It also covers the unused names that the request gives to parts.
    pub(crate) fn grant_for(&self, grant: &Grant, request: &Request) -> Grant {
        let mut widened = self.apps.view.widened(grant);
        let (app, names): (&str, Vec<&ServiceName>) = match request {
            _ if !grant.is_scoped() => return widened,
            Request::Up(up) => (up.app.as_str(), up.parts.iter().map(|part| &part.spec.name).collect()),
            Request::PrepareBuilds(builds) => {
                (builds.app.as_ref().map_or("", |app| app.as_str()), vec![&builds.spec.name])
            }
            // An app's secrets are stored before its parts, and stay if the parts are refused or removed.
            _ => {
                let Some((name, asked)) = request.secret() else { return widened };
                let users =
                    self.secrets.all().get(name).map(|secret| &secret.services).into_iter().chain(asked).flatten();
                let (name, users): (_, Vec<&ServiceName>) = (name.as_str(), users.collect());
                let mut apps = name.match_indices('.').map(|(at, _)| &name[..at]);
                let has_parts = |app: &&str| users.iter().any(|user| user.as_str().starts_with(&format!("{app}-")));
                (apps.find(has_parts).unwrap_or_default(), users)
            }
        };
        let is_part = |name: &ServiceName| name.as_str().strip_prefix(app).is_some_and(|rest| rest.starts_with('-'));
        let is_free = |name: &&ServiceName| {
            grant.covers(Named::Other, app)
                && is_part(name)
                && !widened.covers(Named::Service, name.as_str())
                && self.is_unused(name, &widened)
        };
        let free: Vec<String> = names.into_iter().filter(is_free).map(ToString::to_string).collect();
        widened.parts.extend(free);
        widened
    }

    /// Whether a scope that gains this name gains nothing that exists.
    fn is_unused(&self, name: &ServiceName, grant: &Grant) -> bool {
        let only = Grant { scope: [name.to_string()].into(), ..grant.clone() };
        let is_own = |object| [Named::Service, Named::Input].into_iter().any(|kind| grant.covers(kind, object));
        let mut objects = self.catalog.iter().map(|(key, _)| key.name());
        let secrets = self.secrets.all().iter().map(|(secret, it)| (secret.as_str(), &it.services));
        let mut restricted = secrets.chain(self.files.iter().map(|(file, it)| (file.as_str(), &it.services)));
        objects.all(|object| !only.covers(Named::Other, object) || is_own(object))
            && restricted.all(|(object, users)| !users.contains(name) || is_own(object))
    }
}
