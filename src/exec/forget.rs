//! Releases the memory that a fork has copied. Shell.
//!
//! An init runs as long as its instance, and starts with the heap of a launch, which includes the instance's
//! environment. It releases that with MADV_DONTNEED (madvise(2)). Code pages are shared anyway.

use std::ops::Range;

/// The amount of stack kept on each side of the live frame: more than that frame and its deepest call need.
const FRAME_LEN_MAX: usize = 16 * 1024;

/// The page size is this, or another divisor of [`FRAME_LEN_MAX`].
const PAGE_LEN: usize = 4096;

/// Releases the heap and the stack, except around `frame`, which points to a local variable of the caller. Memory that
/// cannot be released is harmless apart from its size.
///
/// # Safety
/// The caller must never return. It may use only variables of its own frame, and they must not refer to the heap or to
/// outer frames. The process must be single-threaded.
pub(crate) unsafe fn all_but(frame: *const i32) {
    let maps = crate::proc::read("/proc/self/maps").unwrap_or_default();
    let (heap, stack) = (named(&maps, "[heap]"), named(&maps, "[stack]"));
    drop(maps);
    // SAFETY: only obtains the address.
    let errno = unsafe { libc::__errno_location() } as usize;
    // In statically linked programs, thread-local storage may be in the heap, which must then be kept.
    if !heap.contains(&errno) {
        give_back(heap);
    }
    let here = frame as usize & !(PAGE_LEN - 1);
    if stack.contains(&here) {
        give_back(stack.start..stack.start.max(here - FRAME_LEN_MAX));
        give_back(stack.end.min(here + FRAME_LEN_MAX)..stack.end);
    }
}

fn give_back(pages: Range<usize>) {
    if !pages.is_empty() {
        // SAFETY: the pages belong to this process, and the caller guarantees that they are never used again.
        unsafe { libc::madvise(pages.start as *mut libc::c_void, pages.len(), libc::MADV_DONTNEED) };
    }
}

/// The address range of the named mapping (proc_pid_maps(5)), or an empty range if there is none.
fn named(maps: &str, name: &str) -> Range<usize> {
    let addresses = maps.lines().find(|line| line.ends_with(name)).and_then(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    });
    addresses.unwrap_or(0..0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_are_found_by_their_names() {
        let maps = "55ea373ee000-55ea37438000 rw-p 00000000 00:00 0            [heap]\n\
                    7ffcfaa8e000-7ffcfaacf000 rw-p 00000000 00:00 0            [stack]\n";
        assert_eq!(named(maps, "[heap]"), 0x55ea_373e_e000..0x55ea_3743_8000);
        assert_eq!(named(maps, "[stack]"), 0x7ffc_faa8_e000..0x7ffc_faac_f000);
        assert!(named(maps, "[vdso]").is_empty());
        let own = std::fs::read_to_string("/proc/self/maps").unwrap();
        assert!(!named(&own, "[heap]").is_empty() && !named(&own, "[stack]").is_empty());
    }
}
