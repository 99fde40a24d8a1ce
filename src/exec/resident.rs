//! Unmaps the pages of code and constants that this process has touched so far. Shell.
//!
//! The kernel maps at least 64 KiB around every fault, so code that has run once keeps most of the binary resident.
//! The pages stay in the page cache, and are mapped again when they are used.

use std::ffi::{c_int, c_void};

/// Unmaps the read-only segments of the binary and its libraries.
pub fn release_code() {
    // SAFETY: the callback ignores its data, and does not unwind.
    unsafe { libc::dl_iterate_phdr(Some(release_object), std::ptr::null_mut()) };
}

unsafe extern "C" fn release_object(object: *mut libc::dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    // SAFETY: the C library passes a loaded object with `dlpi_phnum` headers, and `sysconf` takes no pointers.
    let (base, headers, page) = unsafe {
        let headers = std::slice::from_raw_parts((*object).dlpi_phdr, (*object).dlpi_phnum.into());
        ((*object).dlpi_addr as usize, headers, libc::sysconf(libc::_SC_PAGESIZE).unsigned_abs() as usize)
    };
    for segment in headers.iter().filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0) {
        let start = base + segment.p_vaddr as usize;
        // Only whole pages, because a neighbor may be writable.
        let pages = start.next_multiple_of(page)..(start + segment.p_memsz as usize) / page * page;
        if !pages.is_empty() {
            // SAFETY: nothing writes to these pages, so they are read from the file again with the same content.
            unsafe { libc::madvise(pages.start as *mut c_void, pages.len(), libc::MADV_DONTNEED) };
        }
    }
    0
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    use super::*;

    const PAGE: usize = 4096;

    /// Larger than what the kernel maps around a fault, so that other tests do not map its middle.
    static CONSTANT: [u8; 6 << 20] = [7; 6 << 20];

    /// Bit 63 of an entry in proc_pid_pagemap(5).
    fn is_mapped(byte: &u8) -> bool {
        let (mut entry, offset) = ([0; 8], (std::ptr::from_ref(byte) as usize / PAGE * 8) as u64);
        std::fs::File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut entry, offset).unwrap();
        u64::from_ne_bytes(entry) >> 63 == 1
    }

    #[test]
    fn constants_are_unmapped_and_keep_their_values() {
        let (middle, variable) = (black_box(&CONSTANT[3 << 20]), black_box(vec![9u8; PAGE]));
        assert!(*middle == 7 && is_mapped(middle));
        release_code();
        assert!(!is_mapped(middle));
        assert_eq!((*black_box(middle), variable[0]), (7, 9));
    }
}
