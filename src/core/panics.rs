//! Contains the panics of libraries that do not validate their input. Pure, except for the panic hook.

use std::cell::Cell;
use std::panic::{self, UnwindSafe};
use std::sync::Once;

/// Runs `work`, and returns `None` if it panics. The panic is not printed, because the caller reports the input as
/// damaged.
pub fn contain<T>(work: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    thread_local! {
        static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    }
    static HOOK: Once = Once::new();
    // The hook is process-wide, so it must still report panics of other threads.
    HOOK.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_QUIET.get() {
                report(panic);
            }
        }));
    });
    let was_quiet = IS_QUIET.replace(true);
    let done = panic::catch_unwind(work);
    IS_QUIET.set(was_quiet);
    done.ok()
}
