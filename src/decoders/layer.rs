//! Reads the archive of a layer, which must be a file. Shell.

use std::io::Write;

const BLOCK_LEN: usize = 512;

/// Corrects the checksums of the headers first, so that a mutated header reaches the code behind that check.
pub(crate) fn understands(bytes: &[u8]) -> bool {
    let mut bytes = bytes.to_vec();
    for block in bytes.as_chunks_mut::<BLOCK_LEN>().0 {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_ustar().is_some() || header.as_gnu().is_some() {
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    let mut file = tempfile::tempfile().expect("a temporary file can be created");
    file.write_all(&bytes).expect("a temporary file can be written");
    narun_folders::layers::understands(&file)
}
