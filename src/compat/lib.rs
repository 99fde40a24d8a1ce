//! The protocols of other tools, translated to the API. Shells around pure translations.
//!
//! Each listener is a process of its own and an ordinary client of a node, so a token limits what it can do, and the
//! node audits its requests. `listener` checks that token and accepts connections, and `http` serves HTTP on them.
//!
//! Invariants: no listener runs a program as root, and a listener's clients reach only what was created through it.

pub mod airunner;
pub mod http;
pub mod k1s;
pub mod listener;
pub mod origin;
pub mod srun;

mod program;
mod tagged;
