//! Names a remote cluster before a command changes it, asks whether it may, or fails. Shell.

use parking_lot::Mutex;

use super::output::note;

/// The description of the cluster, and whether it has been printed.
static TARGET: Mutex<Option<(String, bool)>> = Mutex::new(None);

pub(crate) fn set(description: String) {
    TARGET.lock().get_or_insert((description, false));
}

/// Prints the description once.
pub(crate) fn announce() {
    if let Some((description, is_printed @ false)) = &mut *TARGET.lock() {
        *is_printed = true;
        note(format!("cluster: {description}"));
    }
}
