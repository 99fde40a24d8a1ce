//! Container images, their networks and Compose files, with real registries and tools.

mod compose;
mod networks;
mod pulls;
mod running;
