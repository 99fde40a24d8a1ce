//! Client methods for routes and maintenance mode.

use serde::de::DeserializeOwned;

use crate::endpoints::*;
use crate::wire::routes::{ApiRoute, Maintenance, Route, RoutesSet};
use crate::{Client, ClientError, OTHER_NODES, decode};

methods! {
    /// All routes, by host and path.
    routes() -> Vec<Route> = LIST_ROUTES.at([]);
    /// Turns a service's maintenance mode on or off.
    set_maintenance(name: &str, maintenance: &Maintenance) -> RoutesSet = SET_MAINTENANCE.at([name]).body(maintenance);
}

impl Client {
    /// Sets or removes the route of the API and the web UI.
    pub async fn set_api_route(&self, route: Option<&ApiRoute>) -> Result<RoutesSet, ClientError> {
        match route {
            Some(route) => self.call(SET_API_ROUTE.at([]).body(route)).await,
            None => self.call(DELETE_API_ROUTE.at([])).await,
        }
    }

    /// The node's own findings about a name. They include the failures that the ingress nodes report.
    pub async fn why<Finding: DeserializeOwned>(&self, thing: &str) -> Result<Vec<Finding>, ClientError> {
        decode(&self.send(EXPLAIN.at([thing]).awaiting(OTHER_NODES)).await?.1)
    }
}
