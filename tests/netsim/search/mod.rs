//! The random simulation of the whole product.
//!
//! A seed yields a `script` of `operations` and `faults`. The `story` runs it in a world, while the `checks` compare
//! what the hosts do with the `history` of what users were told. The `ending` lets some faults stay, then none, and
//! finally makes `repairs`. A failing script is shrunk to the steps that matter (`outcome`).

mod bugs;
mod checks;
mod edits;
mod ending;
mod faults;
mod files;
mod history;
mod known;
mod names;
mod operations;
mod outcome;
mod renames;
mod repairs;
mod runs;
mod script;
mod story;
mod tests;
mod user;
