//! Container images, their networks and Compose files, with real registries and tools.

mod compose;
pub(crate) mod fixture;
pub(crate) mod mock_registry;
mod networks;
mod projects;
mod pulls;
mod running;
