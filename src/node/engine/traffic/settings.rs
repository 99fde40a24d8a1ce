//! Maintenance mode and the route of the API. Pure.

use narun_core::ids::ServiceName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::catalog::DocKey;
use narun_crdt::traffic::{ApiRoute, Maintenance, PAGE_LEN_MAX, current};
use narun_spec::traffic::{Tls, address};

use super::Traffic;
use crate::compat::Feature;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::{ClusterState, Engine};

impl Traffic {
    /// Where the certificate of the API's route comes from, if there is such a route.
    pub(crate) fn api_tls(&self) -> Option<&Tls> {
        self.api.as_ref().map(|(_, tls)| tls)
    }
}

impl Engine {
    /// Turns a service's maintenance mode on with this page, or off.
    pub(crate) fn set_maintenance(&mut self, name: &ServiceName, page: Option<String>, out: &mut Out) -> Answer {
        let service = self.cluster.existing(name)?;
        if let Some(page) = &page {
            if service.current.spec.traffic.routes.is_empty() {
                return Err(Refusal::new(RefusalCode::Invalid, format!("`{name}` has no routes"))
                    .hint("maintenance mode applies only to requests for `routes`"));
            }
            if page.len() > PAGE_LEN_MAX {
                let text = format!("the page has {} bytes; the limit is {PAGE_LEN_MAX}", page.len());
                return Err(Refusal::new(RefusalCode::Limit, text).hint("serve large images from another host"));
            }
        }
        Ok(self.store_setting(&DocKey::maintenance(name), page.map(|page| Maintenance { page }), out))
    }

    /// Ends the maintenance mode of a service that is deleted, so that the next service of that name is not in it.
    pub(crate) fn forget_maintenance(&mut self, name: &ServiceName, out: &mut Out) {
        self.store_setting(&DocKey::maintenance(name), None::<Maintenance>, out);
    }

    /// Sets or removes the route of the API.
    pub(crate) fn set_api_route(&mut self, route: Option<ApiRoute>, out: &mut Out) -> Answer {
        let route = route.map(|route| self.cluster.checked_api_route(route)).transpose()?;
        Ok(self.store_setting(&DocKey::api_route(), route, out))
    }

    /// Stores a document's new value, or deletes the document.
    fn store_setting<T>(&mut self, key: &DocKey, value: Option<T>, out: &mut Out) -> Response
    where
        T: PartialEq + minicbor::Encode<()> + for<'b> minicbor::Decode<'b, ()>,
    {
        let delta = match &value {
            _ if self.cluster.setting::<T>(key) == value => None,
            Some(value) => {
                let body = |_| minicbor::to_vec(value).expect("encoding into memory cannot fail");
                Some(self.cluster.catalog.put_revision(key, self.cluster.actor(), body).1)
            }
            None => self.cluster.catalog.delete(key, self.cluster.actor(), self.cluster.now.wall),
        };
        let changed = delta.is_some();
        if let Some(delta) = delta {
            self.document_changed(key, out);
            self.spread_document(delta, out);
        }
        Response::TrafficSet { changed }
    }

    /// Applies a change of a document for which [`DocKey::is_traffic_setting`] holds.
    pub(crate) fn traffic_setting_changed(&mut self, key: &DocKey) {
        match (key.as_maintenance(), self.cluster.setting(key)) {
            (Some(name), Some(Maintenance { page })) => drop(self.cluster.traffic.pages.insert(name, page)),
            (Some(name), None) => drop(self.cluster.traffic.pages.remove(&name)),
            (None, _) => {
                self.cluster.traffic.api = self.cluster.setting(key).map(|ApiRoute { host, is_plain, secret }| {
                    (host, if is_plain { Tls::Off } else { secret.map_or(Tls::Auto, Tls::Secret) })
                });
                self.cluster.traffic.generation += 1;
            }
        }
        self.dirty.traffic = true;
        self.dirty.nodes = true;
    }
}

impl ClusterState {
    fn checked_api_route(&self, route: ApiRoute) -> Result<ApiRoute, Refusal> {
        self.all_know("a route for the API", Feature::Traffic)?;
        let invalid = |text: String| Refusal::new(RefusalCode::Invalid, text);
        let host = address::host(&route.host).map_err(invalid)?;
        if host.starts_with("*.") || host.parse::<std::net::IpAddr>().is_ok() {
            return Err(invalid(format!("invalid host `{host}` for the API; expected one host name")));
        }
        if let Some(service) = self.traffic.host_services(&host).next() {
            return Err(Refusal::new(RefusalCode::Conflict, format!("`{service}` has a route on `{host}`"))
                .hint("the API needs a host of its own"));
        }
        match &route.secret {
            Some(_) if route.is_plain => Err(invalid("a route without TLS has no certificate".to_owned())),
            Some(name) if !self.secrets.all().contains_key(name) => {
                Err(Refusal::new(RefusalCode::NotFound, format!("there is no secret `{name}`")))
            }
            _ => Ok(ApiRoute { host, ..route }),
        }
    }

    fn setting<T: for<'b> minicbor::Decode<'b, ()>>(&self, key: &DocKey) -> Option<T> {
        current(self.catalog.get(key)?.content())
    }
}
