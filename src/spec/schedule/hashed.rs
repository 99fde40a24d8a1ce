//! `H`: a value derived from the hash of the spec's name, so that many hourly specs do not all start at once. Pure.
//!
//! The notation is from Jenkins (see the help of its cron trigger): `H` is one value of the field, `H(a-b)` one value
//! from a to b, `H/n` every n-th value from a hashed start, and `H(a-b)/n` every n-th value from a to b. Days of the
//! month range from 1 to 28, which every month has. The value depends only on the name and the field, and is the same
//! in every version; a test pins it.

/// The hash's key derivation context. Changing it would move every hashed slot in every cluster.
const CONTEXT: &str = "narun schedule H 1";

/// The hash for one field of the spec called `name`.
pub(super) fn draw(name: &str, field: &str) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(field.as_bytes()).update(b"\0").update(name.as_bytes());
    let hash = hasher.finalize();
    let (first, _) = hash.as_bytes().split_first_chunk::<8>().expect("a hash has 32 bytes");
    u64::from_le_bytes(*first)
}

/// The replacement for `H` in the range `first` to `last`: a number, or a range if there is a step.
pub(super) fn written(draw: u64, first: u32, last: u32, step: Option<u32>) -> String {
    let count = last.saturating_sub(first).saturating_add(1);
    // The remainder fits in 32 bits.
    let drawn = |below: u32| first + u32::try_from(draw % u64::from(below.max(1))).unwrap_or_default();
    match step {
        None => drawn(count).to_string(),
        // A step larger than the range still matches once.
        Some(step) => format!("{}-{last}/{step}", drawn(step.min(count))),
    }
}
