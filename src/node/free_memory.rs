//! Returns freed memory to the kernel. Shell.
//!
//! glibc keeps freed blocks that lie below a live one. Reading a workflow with a large matrix briefly takes over 100
//! MB, which would otherwise stay resident. So would the code that has run only once, which is most of the binary.

use std::time::{Duration, Instant};

/// How much the resident memory must have grown before the heap is trimmed again.
const TRIM_AFTER_PAGES: u64 = 4_096;

/// How often the resident code is measured. The node's periodic work repeats within this time.
const CODE_PERIOD: Duration = Duration::from_secs(60);

/// How much the resident code must exceed what the node needs in one period before it is unmapped.
const UNMAP_AFTER_PAGES: u64 = 1_024;

/// Blocks of this size are mapped separately, and unmapped when they are freed. By default, glibc raises this limit to
/// the largest block that was freed, and each arena then keeps as much as a snapshot of the ledger takes.
#[cfg(target_env = "gnu")]
const MAPPED_FROM: libc::c_int = 2 << 20;

#[derive(Debug)]
pub(crate) struct FreeMemory {
    /// Anonymous pages after the last trim.
    trimmed_to: u64,
    /// Whether the last call found growth. Memory that was in use then may have been freed since.
    has_grown: bool,
    code_due: Instant,
    /// The pages of code that were used in the period after the last unmapping, or `None` during that period.
    code_needed: Option<u64>,
}

impl FreeMemory {
    /// Configures the allocator of this process.
    pub(crate) fn new() -> Self {
        // SAFETY: the function takes no pointers, and locks the main arena.
        #[cfg(target_env = "gnu")]
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_FROM);
            // Otherwise each smaller block would shrink and grow its heap.
            libc::mallopt(libc::M_TRIM_THRESHOLD, MAPPED_FROM);
        }
        Self { trimmed_to: 0, has_grown: false, code_due: Instant::now() + CODE_PERIOD, code_needed: Some(0) }
    }

    /// Trims the heap while the process grows, and once more afterwards. Unmaps code that is no longer used.
    pub(crate) fn release(&mut self) {
        let (anonymous, code) = resident_pages();
        let has_grown = anonymous > self.trimmed_to + TRIM_AFTER_PAGES;
        if std::mem::replace(&mut self.has_grown, has_grown) || has_grown {
            // SAFETY: the function has no preconditions.
            #[cfg(target_env = "gnu")]
            unsafe {
                libc::malloc_trim(0);
            }
            self.trimmed_to = resident_pages().0;
        }
        if Instant::now() >= self.code_due {
            self.code_due = Instant::now() + CODE_PERIOD;
            if code > *self.code_needed.get_or_insert(code) + UNMAP_AFTER_PAGES {
                narun_exec::resident::release_code();
                self.code_needed = None;
            }
        }
    }
}

/// The resident pages that are anonymous, and those of files (proc_pid_statm(5)).
fn resident_pages() -> (u64, u64) {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let field = |index| statm.split(' ').nth(index).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0);
    (field(1).saturating_sub(field(2)), field(2))
}
