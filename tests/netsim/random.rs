//! The source of randomness. Pure.
//!
//! Each consumer derives its own stream from the seed. An extra draw in the network does not change the faults, so a
//! failing seed stays reproducible while the code is being fixed.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub(crate) type Stream = ChaCha8Rng;

/// Derives the stream for `label` from `seed`.
pub(crate) fn stream(seed: u64, label: &str) -> Stream {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.update(label.as_bytes());
    ChaCha8Rng::from_seed(*hasher.finalize().as_bytes())
}

/// A random duration from `from` to `to` milliseconds, inclusive.
pub(crate) fn millis(stream: &mut Stream, from: u64, to: u64) -> Duration {
    Duration::from_millis(stream.random_range(from..=to))
}

/// One of `items`, which must not be empty.
pub(crate) fn pick<'a, T>(stream: &mut Stream, items: &'a [T]) -> &'a T {
    &items[stream.random_range(0..items.len())]
}
