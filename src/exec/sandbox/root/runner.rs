//! Provides narun itself in an image, as the runner of a workflow step. Shell.
//!
//! The image may have another C library, or none. A dynamically linked narun is therefore started through the host's
//! loader, with the host's libraries (ld.so(8)). Options pass their location, so the step's programs inherit nothing.

use std::ffi::{CStr, OsStr, c_int, c_void};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use narun_core::plan::LaunchPlan;
use narun_spec::workflow::STEP_PROGRAM;

/// The directory with the runner's files in the image.
pub(crate) const FOLDER: &str = "/.narun/runner";
const PROGRAM: &str = "/.narun/runner/narun";
const LOADER: &str = "/.narun/runner/loader";

/// Whether the plan's program is the runner in an image.
pub(crate) fn is_used(plan: &LaunchPlan) -> bool {
    plan.root.is_some() && plan.is_step()
}

/// The words that start the runner, to which its arguments are appended.
pub(crate) fn words() -> &'static [&'static str] {
    if loader_address() == 0 { &[PROGRAM] } else { &[LOADER, "--library-path", FOLDER, PROGRAM] }
}

/// The runner's files: each path in the image, with its source on the host.
pub(super) fn files(scratch: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut files = vec![(PathBuf::from(PROGRAM), own_program(scratch)?)];
    // SAFETY: the callback gets the pointer to `files`, which outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(add_library), (&raw mut files).cast()) };
    Ok(files)
}

/// A path of the running binary. An upgrade may have replaced it, and a removed file cannot be mounted.
fn own_program(scratch: &Path) -> io::Result<PathBuf> {
    let id = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    let (running, path) = (id(Path::new(STEP_PROGRAM))?, fs::read_link(STEP_PROGRAM)?);
    if id(&path).is_ok_and(|found| found == running) {
        return Ok(path);
    }
    let copy = scratch.join("narun");
    fs::copy(STEP_PROGRAM, &copy).map(|_| copy)
}

/// The address of the dynamic loader, or 0 in a static binary.
fn loader_address() -> libc::c_ulong {
    // SAFETY: only reads the auxiliary vector of this process.
    unsafe { libc::getauxval(libc::AT_BASE) }
}

/// The callback of dl_iterate_phdr(3). The program itself and the vDSO have no absolute path.
unsafe extern "C" fn add_library(object: *mut libc::dl_phdr_info, _: usize, files: *mut c_void) -> c_int {
    // SAFETY: the C library passes a valid description, and the pointer that `files` gave it.
    let (object, files) = unsafe { (&*object, &mut *files.cast::<Vec<(PathBuf, PathBuf)>>()) };
    if object.dlpi_name.is_null() || loader_address() == 0 {
        return 0;
    }
    // SAFETY: the name is a NUL-terminated string that lasts as long as the object is loaded.
    let source = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(object.dlpi_name) }.to_bytes()));
    if let Some(name) = source.file_name().filter(|_| source.is_absolute()) {
        let path = if object.dlpi_addr == loader_address() { LOADER.into() } else { Path::new(FOLDER).join(name) };
        files.push((path, source.to_owned()));
    }
    0
}
