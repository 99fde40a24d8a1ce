//! Client methods for settings, notifications and the usage of hosts.

use hyper::Method;

use crate::wire::operations::{
    DepartedNode, Host, NewNotificationTarget, NewSetting, NotificationTarget, NotificationTargetAdded,
    NotificationTargetDeleted, NotificationTested, Setting, SettingChanged,
};
use crate::{Client, ClientError, decode, empty, escaped};

fn for_node(path: String, node: Option<&str>) -> String {
    node.map(|node| format!("{path}?node={}", escaped(node))).unwrap_or(path)
}

impl Client {
    pub async fn settings(&self) -> Result<Vec<Setting>, ClientError> {
        self.get("/v1/settings").await
    }

    pub async fn setting(&self, name: &str) -> Result<Setting, ClientError> {
        self.get(&format!("/v1/settings/{}", escaped(name))).await
    }

    pub async fn set_setting(&self, name: &str, new: &NewSetting) -> Result<SettingChanged, ClientError> {
        self.post(&format!("/v1/settings/{}", escaped(name)), new).await
    }

    pub async fn unset_setting(&self, name: &str, node: Option<&str>) -> Result<SettingChanged, ClientError> {
        let path = for_node(format!("/v1/settings/{}", escaped(name)), node);
        decode(&self.send(Method::DELETE, &path, empty()).await?)
    }

    pub async fn notification_targets(&self) -> Result<Vec<NotificationTarget>, ClientError> {
        self.get("/v1/notification-targets").await
    }

    pub async fn add_notification_target(
        &self,
        new: &NewNotificationTarget,
    ) -> Result<NotificationTargetAdded, ClientError> {
        self.post("/v1/notification-targets", new).await
    }

    pub async fn delete_notification_target(&self, name: &str) -> Result<NotificationTargetDeleted, ClientError> {
        decode(&self.send(Method::DELETE, &format!("/v1/notification-targets/{}", escaped(name)), empty()).await?)
    }

    /// Sends a test message from the responding node.
    pub async fn test_notification_target(&self, name: &str) -> Result<NotificationTested, ClientError> {
        self.post(&format!("/v1/notification-targets/{}/test", escaped(name)), &serde_json::json!({})).await
    }

    /// The current usage of one member's host, or of all.
    pub async fn hosts(&self, node: Option<&str>) -> Result<Vec<Host>, ClientError> {
        self.get(&for_node("/v1/hosts".to_owned(), node)).await
    }

    pub async fn departed_nodes(&self) -> Result<Vec<DepartedNode>, ClientError> {
        self.get("/v1/departed-nodes").await
    }
}
