//! Tests of the written and stored forms: what is accepted, what is rejected with which message, and that all forms are
//! equivalent.

mod documented;
pub(crate) mod examples;
mod forms;
mod process;
mod refused;
mod taken;
mod text;
mod variables;

use crate::{Mistakes, ServiceSpec};

/// Parses `text`, which must be valid.
fn parsed(text: &str) -> ServiceSpec {
    ServiceSpec::parse(text).unwrap_or_else(|mistakes| panic!("refused:\n{mistakes}\n--- text:\n{text}"))
}

fn refused(text: &str) -> Mistakes {
    match ServiceSpec::parse(text) {
        Ok(spec) => panic!("taken as {spec:?}\n--- text:\n{text}"),
        Err(mistakes) => mistakes,
    }
}
