//! Maintenance mode and the route of the API. Pure.

use narun_core::feature::Feature;
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;

use narun_crdt::document::Content;
use narun_crdt::traffic::{ApiRoute, Maintenance, PAGE_LEN_MAX, current};
use narun_spec::traffic::{Tls, address};

use super::Traffic;
use crate::ClusterState;
use crate::effect::Response;
use crate::out::{Out, encode};
use crate::requests::Answer;

impl Traffic {
    /// Where the certificate of the API's route comes from, if there is such a route.
    pub(crate) fn api_tls(&self) -> Option<&Tls> {
        self.api.as_ref().map(|(_, tls)| tls)
    }
}

impl Traffic {
    pub(crate) fn update_maintenance(&mut self, name: ServiceName, document: Option<&Content>) {
        match document.and_then(current) {
            Some(Maintenance { page }) => self.pages.insert(name, page),
            None => self.pages.remove(&name),
        };
    }

    pub(crate) fn update_api_route(&mut self, document: Option<&Content>) {
        self.api = document.and_then(current).map(|ApiRoute { host, is_plain, secret }| {
            (host, if is_plain { Tls::Off } else { secret.map_or(Tls::Auto, Tls::Secret) })
        });
        self.generation += 1;
    }
}

/// Turns a service's maintenance mode on with this page, or off.
pub(crate) fn set_maintenance(
    cluster: &ClusterState,
    name: &ServiceName,
    page: Option<String>,
    out: &mut Out,
) -> Answer {
    let service = cluster.existing(name)?;
    if let Some(page) = &page {
        if service.current.spec.traffic.routes.is_empty() {
            return Err(Refusal::invalid(format!("`{name}` has no routes"))
                .hint("maintenance mode applies only to requests for `routes`"));
        }
        if page.len() > PAGE_LEN_MAX {
            let text = format!("the page has {} bytes; the limit is {PAGE_LEN_MAX}", page.len());
            return Err(Refusal::limit(text).hint("serve large images from another host"));
        }
    }
    Ok(store_setting(cluster, &DocKey::maintenance(name), page.map(|page| Maintenance { page }), out))
}

/// Ends the maintenance mode of a service that is deleted, so that the next service of that name is not in it.
pub(crate) fn forget_maintenance(cluster: &ClusterState, name: &ServiceName, out: &mut Out) {
    store_setting(cluster, &DocKey::maintenance(name), None::<Maintenance>, out);
}

/// Sets or removes the route of the API.
pub(crate) fn set_api_route(cluster: &ClusterState, route: Option<ApiRoute>, out: &mut Out) -> Answer {
    let route = route.map(|route| cluster.checked_api_route(route)).transpose()?;
    Ok(store_setting(cluster, &DocKey::api_route(), route, out))
}

/// Stores a document's new value, or deletes the document.
fn store_setting<T>(cluster: &ClusterState, key: &DocKey, value: Option<T>, out: &mut Out) -> Response
where
    T: PartialEq + minicbor::Encode<()> + for<'b> minicbor::Decode<'b, ()>,
{
    let changed = cluster.setting::<T>(key) != value;
    match value {
        _ if !changed => {}
        Some(value) => out.put_document(key, encode(value)),
        None => out.delete_document(key),
    }
    Response::TrafficSet { changed }
}

impl ClusterState {
    fn checked_api_route(&self, route: ApiRoute) -> Result<ApiRoute, Refusal> {
        self.all_know("a route for the API", Feature::Traffic)?;
        let invalid = |text: String| Refusal::invalid(text);
        let host = address::host(&route.host).map_err(invalid)?;
        if host.starts_with("*.") || host.parse::<std::net::IpAddr>().is_ok() {
            return Err(invalid(format!("invalid host `{host}` for the API; expected one host name")));
        }
        if let Some(service) = self.traffic.host_services(&host).next() {
            return Err(Refusal::conflict(format!("`{service}` has a route on `{host}`"))
                .hint("the API needs a host of its own"));
        }
        match &route.secret {
            Some(_) if route.is_plain => Err(invalid("a route without TLS has no certificate".to_owned())),
            Some(name) if !self.secrets.all().contains_key(name) => {
                Err(Refusal::not_found(format!("there is no secret `{name}`")))
            }
            _ => Ok(ApiRoute { host, ..route }),
        }
    }

    fn setting<T: for<'b> minicbor::Decode<'b, ()>>(&self, key: &DocKey) -> Option<T> {
        current(self.catalog.get(key)?.content())
    }
}
