//! Returns freed memory to the kernel. Shell.
//!
//! glibc keeps freed blocks that lie below a live one. Reading a workflow with a large matrix briefly takes over 100
//! MB, which would otherwise stay resident.

/// How much the resident memory must have grown before the heap is trimmed again.
const TRIM_AFTER_PAGES: u64 = 4_096;

#[derive(Debug, Default)]
pub(crate) struct FreeMemory {
    /// Resident pages after the last trim.
    trimmed_to: u64,
    /// Whether the last call found growth. Memory that was in use then may have been freed since.
    has_grown: bool,
}

impl FreeMemory {
    /// Trims the heap while the process grows, and once more afterwards.
    pub(crate) fn release(&mut self) {
        let has_grown = resident_pages() > self.trimmed_to + TRIM_AFTER_PAGES;
        if std::mem::replace(&mut self.has_grown, has_grown) || has_grown {
            // SAFETY: the function has no preconditions.
            #[cfg(target_env = "gnu")]
            unsafe {
                libc::malloc_trim(0);
            }
            self.trimmed_to = resident_pages();
        }
    }
}

fn resident_pages() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0)
}
