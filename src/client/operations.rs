//! Client methods for settings, notifications and the usage of hosts.

use crate::endpoints::*;
use crate::wire::operations::{
    DepartedNode, Host, HostsWanted, NewNotificationTarget, NewSetting, NotificationTarget, NotificationTargetAdded,
    NotificationTargetDeleted, NotificationTested, Setting, SettingChanged, SettingScope,
};

methods! {
    settings() -> Vec<Setting> = LIST_SETTINGS.at([]);
    setting(name: &str) -> Setting = SHOW_SETTING.at([name]);
    set_setting(name: &str, new: &NewSetting) -> SettingChanged = SET_SETTING.at([name]).body(new);
    unset_setting(name: &str, node: Option<&str>) -> SettingChanged =
        UNSET_SETTING.at([name]).query(&SettingScope { node: node.map(str::to_owned) });
    notification_targets() -> Vec<NotificationTarget> = LIST_NOTIFICATION_TARGETS.at([]);
    add_notification_target(new: &NewNotificationTarget) -> NotificationTargetAdded =
        ADD_NOTIFICATION_TARGET.at([]).body(new);
    delete_notification_target(name: &str) -> NotificationTargetDeleted = DELETE_NOTIFICATION_TARGET.at([name]);
    /// Sends a test message from the responding node.
    test_notification_target(name: &str) -> NotificationTested = TEST_NOTIFICATION_TARGET.at([name]);
    /// The current usage of one member's host, or of all.
    hosts(node: Option<&str>) -> Vec<Host> =
        LIST_HOSTS.at([]).query(&HostsWanted { node: node.map(str::to_owned), past: false });
    departed_nodes() -> Vec<DepartedNode> = LIST_DEPARTED_NODES.at([]);
}
