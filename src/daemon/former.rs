//! The data directory of a node that has left or was removed. Shell.
//!
//! The database records the removal and prevents a start. A text file next to it explains that to users. Joining again
//! with the same directory moves the key and the database aside and creates new ones, because a removed key can never
//! rejoin.

use std::sync::Arc;
use std::{fs, io};

use tokio::sync::mpsc;

use narun_core::layout::Layout;
use narun_core::plan::ProcessEvent;
use narun_core::time::Wall;
use narun_crdt::trust::Gone;
use narun_exec::keeper::SHUTDOWN_GRACE_MAX;
use narun_exec::keeper::client::KeeperClient;
use narun_secrets::vault::Vault;

use crate::RunError;

/// The hint for a former member.
pub(crate) const HINT: &str =
    "its instances were stopped; run `narun join` with a new ticket to rejoin the cluster under a new key";

/// Writes an explanation into the data directory.
pub(crate) fn explain(layout: &Layout, gone: &Gone) {
    // `narun start` reports the same from the database. This file is for users who look at the directory first.
    if let Err(error) = fs::write(layout.gone(), format!("{gone}\n{HINT}\n")) {
        tracing::warn!(%error, "cannot write {}", layout.gone().display());
    }
}

/// Stops the instances of a node that exited after it had recorded the end of its membership, but before it had stopped
/// them.
pub(crate) async fn stop_instances(layout: &Layout) -> Result<(), RunError> {
    if !layout.keeper_socket().exists() {
        return Ok(());
    }
    let exe = std::env::current_exe().map_err(RunError::OwnProgram)?;
    let vault = Arc::new(Vault::load_or_create(&layout.secrets_key())?);
    let (ignored, _) = mpsc::channel::<ProcessEvent>(1);
    let (keeper, _) = KeeperClient::connect_or_start(layout, exe, vault, ignored).await?;
    keeper.shutdown(SHUTDOWN_GRACE_MAX).await;
    Ok(())
}

/// Moves the keys, the databases and the explanation into a separate directory.
pub(crate) fn put_aside(layout: &Layout, now: Wall) -> io::Result<()> {
    let folder = layout.former(now.0 / 1_000);
    fs::create_dir(&folder)?;
    // Move the key first. After a crash, a former member's database without a key is moved aside again, whereas a key
    // without its database would be refused.
    for file in [
        layout.identity(),
        layout.secrets_key(),
        layout.database(),
        layout.ledger(),
        layout.ledger_seal(),
        layout.gone(),
    ] {
        if file.exists() {
            let name = file.file_name().expect("files of the layout have names");
            fs::rename(&file, folder.join(name))?;
        }
    }
    fs::File::open(layout.root())?.sync_all()
}

#[cfg(test)]
mod tests {
    use narun_core::ids::NodeName;
    use narun_crdt::trust::GoneCause;

    use super::*;

    #[test]
    fn what_is_left_is_explained_and_put_aside_whole() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        fs::write(layout.identity(), b"key").unwrap();
        fs::write(layout.database(), b"rows").unwrap();
        fs::write(layout.ledger(), b"log").unwrap();
        let (name, by) = (NodeName::new("b").unwrap(), NodeName::new("a").unwrap());
        explain(&layout, &Gone { name, cause: GoneCause::Removed { by, at: Wall(0) } });
        let text = fs::read_to_string(layout.gone()).unwrap();
        assert!(text.starts_with("`b` was removed from the cluster by `a` at 1970-01-01T00:00:00"), "{text}");
        assert!(text.contains("narun join"), "{text}");

        put_aside(&layout, Wall(7_000)).unwrap();
        assert!(
            !layout.identity().exists()
                && !layout.database().exists()
                && !layout.ledger().exists()
                && !layout.gone().exists()
        );
        assert_eq!(fs::read(layout.former(7).join("identity.key")).unwrap(), b"key");
        assert_eq!(fs::read(layout.former(7).join("catalog.redb")).unwrap(), b"rows");
        assert_eq!(fs::read(layout.former(7).join("ledger.redb")).unwrap(), b"log");
    }
}
