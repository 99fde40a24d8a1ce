//! Client methods for apps. A shell.

use hyper::Method;

use crate::wire::apps::{App, AppDeleted, AppDeletion, AppRevised, AppRevision, AppRollback, AppWait, Up};
use crate::{Client, ClientError, decode, empty, escaped, query_of};

impl Client {
    /// All apps.
    pub async fn apps(&self) -> Result<Vec<App>, ClientError> {
        self.get("/v1/apps").await
    }

    pub async fn app(&self, name: &str) -> Result<App, ClientError> {
        self.get(&path(name, "")).await
    }

    /// The revisions of an app, newest first.
    pub async fn app_history(&self, name: &str) -> Result<Vec<AppRevision>, ClientError> {
        self.get(&path(name, "/history")).await
    }

    /// Deploys all parts of an app as one revision.
    pub async fn up(&self, up: &Up) -> Result<AppRevised, ClientError> {
        self.awaiting("the node to fetch the programs").post("/v1/apps", up).await
    }

    pub async fn roll_back_app(&self, name: &str, rollback: &AppRollback) -> Result<AppRevised, ClientError> {
        self.post(&path(name, "/rollback"), rollback).await
    }

    /// Waits until a revision has an outcome or the timeout expires, and returns the app with that revision.
    pub async fn wait_for_app(&self, name: &str, wanted: &AppWait) -> Result<App, ClientError> {
        self.holding(wanted.timeout_ms).get(&format!("{}?{}", path(name, "/wait"), query_of(wanted))).await
    }

    /// Deletes an app and all its parts.
    pub async fn delete_app(&self, name: &str, deletion: AppDeletion) -> Result<AppDeleted, ClientError> {
        decode(&self.send(Method::DELETE, &format!("{}?{}", path(name, ""), query_of(&deletion)), empty()).await?)
    }
}

fn path(name: &str, verb: &str) -> String {
    format!("/v1/apps/{}{verb}", escaped(name))
}
