//! Small pieces that several shells share: system errors as text, sockets, frames, timers and event channels. Shell.

#[cfg(not(target_os = "linux"))]
compile_error!("narun runs on Linux only: it needs cgroup v2, pidfds and SOCK_SEQPACKET sockets");

mod blocking;
pub mod cause;
pub mod clock;
pub mod events;
pub mod frames;
pub mod inet;
pub mod polling;
pub mod socket;
#[cfg(feature = "testing")]
pub mod testing;

pub use blocking::blocking;
