//! What the tests of several crates share. Shell.

use std::io::Write;

/// Names the file from which `scripts/test.sh` prints the skipped tests at the end.
const SKIPS_VARIABLE: &str = "NARUN_TEST_SKIPS";

/// Reports that the calling test cannot run on this machine. In CI, which installs everything, the test fails instead.
pub fn skip(why: &str) {
    assert!(std::env::var_os("CI").is_none(), "skipped in CI: {why}");
    skip_even_in_ci(why);
}

/// Reports a skipped test whose input is not part of the repository. Bypasses the harness, which hides the output of
/// passing tests.
pub fn skip_even_in_ci(why: &str) {
    // The harness names each thread after its test.
    let thread = std::thread::current();
    let line = format!("SKIPPED: {}: {why}\n", thread.name().unwrap_or("a test"));
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os(SKIPS_VARIABLE) {
        let file = std::fs::File::options().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the file of skipped tests can be written");
    }
}

/// Incompressible, non-repeating test data.
pub fn noise(len: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}
