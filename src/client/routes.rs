//! Client methods for routes and maintenance mode.

use hyper::Method;
use serde::de::DeserializeOwned;

use crate::wire::routes::{ApiRoute, Maintenance, Route, RoutesSet};
use crate::{Client, ClientError, decode, empty, escaped, service_path};

impl Client {
    /// All routes, by host and path.
    pub async fn routes(&self) -> Result<Vec<Route>, ClientError> {
        self.get("/v1/routes").await
    }

    /// Sets or removes the route of the API and the web UI.
    pub async fn set_api_route(&self, route: Option<&ApiRoute>) -> Result<RoutesSet, ClientError> {
        match route {
            Some(route) => self.post("/v1/routes/api", route).await,
            None => decode(&self.send(Method::DELETE, "/v1/routes/api", empty()).await?),
        }
    }

    /// The node's own findings about a name. They include the failures that the ingress nodes report.
    pub async fn why<Finding: DeserializeOwned>(&self, thing: &str) -> Result<Vec<Finding>, ClientError> {
        self.awaiting("other nodes").get(&format!("/v1/why/{}", escaped(thing))).await
    }

    /// Turns a service's maintenance mode on or off.
    pub async fn set_maintenance(&self, name: &str, maintenance: &Maintenance) -> Result<RoutesSet, ClientError> {
        self.post(&service_path(name, "/maintenance"), maintenance).await
    }
}
