//! Returns freed memory to the kernel. Shell.
//!
//! glibc keeps freed blocks that lie below a live one. Reading a workflow with a large matrix briefly takes over 100
//! MB, which would otherwise stay resident.

/// How much the resident memory must have grown before the heap is trimmed again.
const TRIM_AFTER_PAGES: u64 = 4_096;

/// Blocks of this size are mapped separately, and unmapped when they are freed. By default, glibc raises this limit to
/// the largest block that was freed, and each arena then keeps as much as a snapshot of the ledger takes.
#[cfg(target_env = "gnu")]
const MAPPED_FROM: libc::c_int = 2 << 20;

#[derive(Debug)]
pub(crate) struct FreeMemory {
    /// Resident pages after the last trim.
    trimmed_to: u64,
    /// Whether the last call found growth. Memory that was in use then may have been freed since.
    has_grown: bool,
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
        Self { trimmed_to: 0, has_grown: false }
    }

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
