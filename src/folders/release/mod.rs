//! The stored form of releases, and their directories. Shell, except for `index`.
//!
//! The content of all files is concatenated in the order of their paths and cut into parts between two files. The cuts
//! depend on the paths near them, so a changed file changes one part or a few, and releases share the others.

#[cfg(feature = "host")]
mod copy;
mod index;
mod private;
mod scan;
#[cfg(all(test, feature = "host"))]
mod tests;
#[cfg(feature = "host")]
mod unpack;

#[cfg(feature = "host")]
pub use copy::make_copy;
pub use index::{ENTRIES_MAX, INDEX_LEN_MAX, Index, Item, Kind, MAGIC, Part};
pub use private::private_group;
pub use scan::{Listing, list, write_part};
#[cfg(feature = "host")]
pub use unpack::{forget_unused, unpack};
