//! Reads the files that a specification names in `envFile`. Shell.

use std::path::Path;

use narun_spec::EnvFiles;

use super::{home, input_file};
use crate::console::output::note;

/// The read limit for a file of variables. It has space for a few dozen secrets of the maximum size.
pub(crate) const FILE_LEN_MAX: u64 = 4 << 20;

/// Calls `parse` with the files beside `specification`, and prints the warnings about their variables. For standard
/// input, paths are relative to the current directory.
pub(crate) fn beside<T>(specification: &Path, parse: impl FnOnce(&mut EnvFiles<'_>) -> T) -> T {
    beside_without(specification, None, parse)
}

/// Like [`beside`], as if the file `skipped` were empty.
pub(crate) fn beside_without<T>(
    specification: &Path,
    skipped: Option<&str>,
    parse: impl FnOnce(&mut EnvFiles<'_>) -> T,
) -> T {
    let specification = home::expanded(specification.to_owned());
    // The leading `.` keeps a file called `-` from meaning standard input.
    let folder = Path::new(".").join(specification.parent().unwrap_or(Path::new("")));
    let read = |path: &str| match skipped == Some(path) {
        true => Ok(String::new()),
        false => input_file::read(&folder.join(home::expanded(path.into())), FILE_LEN_MAX),
    };
    let mut files = EnvFiles::new(&read);
    let parsed = parse(&mut files);
    files.warnings().for_each(|warning| note(format!("warning: {warning}")));
    parsed
}
