//! Marks the logs from before 0.13.0 that may contain secrets, because earlier keepers marked none. Shell.

use std::time::Duration;
use std::{fs, io};

use narun_core::ids::InstanceId;
use narun_core::layout::Layout;
use narun_core::proxy::PROXY_SERVICE;
use narun_engine::view::View;
use narun_exec::logs::UNREDACTED_NAME;
use narun_sys::blocking;

use super::Copies;
use crate::host_watch::ProblemSlot;
use crate::logs::parse_instance;

/// The pause after a failure of the disk.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Returns once the logs are marked. The node must have published its first view.
pub(super) async fn mark_before_copying(copies: &Copies, problem: ProblemSlot) {
    loop {
        let (layout, view) = (copies.0.layout.clone(), copies.view());
        let Err(error) = blocking(move || mark(&layout, &view)).await else { return };
        let hint = "check the disk of the data directory; narun keeps retrying";
        problem.set(format!("cannot prepare the copies of logs: {error}"), hint.to_owned());
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// Acts once for each data directory. Blocks on the disk.
fn mark(layout: &Layout, view: &View) -> io::Result<()> {
    if layout.logs_marked().try_exists()? {
        return Ok(());
    }
    let entries = match fs::read_dir(layout.logs()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<_>>()?,
    };
    let instances = entries.iter().filter_map(|entry| parse_instance(entry.file_name().to_str()?));
    for instance in instances.filter(|instance| may_show_secrets(view, instance)) {
        let dir = layout.log_dir(&instance);
        // The log may have been removed since the listing.
        fs::write(dir.join(UNREDACTED_NAME), "").or_else(|error| if dir.is_dir() { Err(error) } else { Ok(()) })?;
    }
    fs::write(layout.logs_marked(), "")
}

/// The view has no specification of a job or of a deleted service.
fn may_show_secrets(view: &View, InstanceId { service, .. }: &InstanceId) -> bool {
    let revisions = view.service(service.as_str()).map(|service| &service.history);
    service.as_str() != PROXY_SERVICE && revisions.is_none_or(|all| all.iter().any(|it| it.spec.shows_secrets))
}
