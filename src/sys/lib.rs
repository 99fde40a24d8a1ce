//! Small pieces that several shells share: system errors as text, sockets, frames, timers and event channels. Shell.

mod blocking;
pub mod cause;
pub mod clock;
pub mod dial;
pub mod events;
pub mod frames;
#[cfg(target_os = "linux")]
pub mod inet;
pub mod pipe;
pub mod polling;
#[cfg(target_os = "linux")]
pub mod socket;
#[cfg(feature = "testing")]
pub mod testing;

pub use blocking::blocking;
