//! What the released versions offered to scripts and programs still works.

mod calls;
mod client;
mod client_items;
mod differential;
mod shape;
