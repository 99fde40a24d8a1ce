//! Operations on settings, the targets of notifications and the audit log.

use narun_core::ids::TargetName;
use narun_crdt::notification::{Format, Target};
use narun_crdt::roster::AuditEntry;
use narun_engine::input::Request;
use narun_engine::notifications;
use narun_engine::settings::{self, Setting};

use super::secrets::seal;
use crate::search::user::User;

/// Most settings accept one of these.
const VALUES: [&str; 12] = ["0", "2", "5s", "30s", "2h", "true", "false", "1MiB", "shop", "landlock", "0.12", "debug"];

/// Sets any setting of the table to the first value that it accepts, or unsets it.
pub(super) async fn change(mut user: User) -> Option<()> {
    let (setting, first) = (user.pick(Setting::ALL), user.pick(&VALUES));
    let mut values = VALUES.iter().skip_while(|value| **value != first).chain(&VALUES);
    let value = values.find(|value| setting.parse(value).is_ok()).map(ToString::to_string).filter(|_| user.dares(0.8));
    user.say(&format!("{} = {value:?}", setting.row().name));
    user.ask(Request::Settings(Box::new(settings::Request::Change { setting, node: None, value }))).await
}

pub(super) async fn add_target(user: User) -> Option<()> {
    let (name, origin) = (TargetName::new("ops").unwrap(), "https://hooks.test".to_owned());
    let target = Target { format: Format::Webhook, origin, kinds: [].into(), names: [].into(), every_seconds: None };
    let sealed = Box::new(seal(&user, notifications::Request::secret_of(&name), "https://hooks.test/1").await?);
    user.ask(Request::Notify(Box::new(notifications::Request::Put { name, target, sealed, may_replace: true }))).await
}

/// The API does this after a change.
pub(super) async fn audit(mut user: User) -> Option<()> {
    let entry = AuditEntry {
        number: user.with_history(|history| history.next()),
        at: user.node().now(),
        who: user.team.to_owned(),
        from: "local".to_owned(),
        action: "deploy".to_owned(),
        subject: user.team.to_owned(),
        holder: String::new(),
        detail: String::new(),
    };
    user.token = None;
    user.ask(Request::PublishAudit(vec![entry])).await
}
