//! `narun spec`: checks specification files without a node. Wiring.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use narun_spec::{RunMode, ServiceSpec};

use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::local::input_file::{self, shown};

/// The read limit for a specification file. A larger file is a mistake, such as a binary passed in its place. The
/// parser enforces its own, smaller limit.
const FILE_LEN_MAX: u64 = 16 * 1024 * 1024;

#[derive(Subcommand, Debug)]
pub(crate) enum Spec {
    Check(Check),
    Schema(Schema),
}

/// Check a specification file without contacting a node
///
/// Prints all errors at once. To check what depends on the cluster, such as node names, use `narun deploy --dry-run`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun spec check web.yaml")]
pub(crate) struct Check {
    /// Specification file, in YAML or JSON; `-` is standard input
    file: PathBuf,
}

/// Print the JSON schema of specification files, for editors
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun spec schema > narun.schema.json")]
pub(crate) struct Schema {}

impl Spec {
    pub(crate) fn run(self, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Check(Check { file }) => {
                let spec = parsed(&text_of(&file)?, &file)?;
                let (mode, kind) = match spec.mode {
                    RunMode::Service => ("service", "service"),
                    RunMode::Cron(_) => ("cron", "schedule"),
                    RunMode::Job(_) => ("job", "job"),
                };
                let value = json!({ "file": file.display().to_string(), "service": spec.name.as_str(), "mode": mode, "tag": spec.tag });
                output
                    .answer(&value, || format!("{} is a valid specification of {kind} `{}`\n", shown(&file), spec.name))
            }
            Self::Schema(Schema {}) => output.value(&narun_spec::json_schema()),
        }
    }
}

/// Parses a specification. `file` is used only in the error message.
pub(crate) fn parsed(text: &str, file: &Path) -> Result<ServiceSpec, Failure> {
    ServiceSpec::parse(text)
        .map_err(|mistakes| Failure::failed(format!("invalid specification {}:\n{}", shown(file), indented(&mistakes))))
}

/// Reads a specification file.
pub(crate) fn text_of(file: &Path) -> Result<String, Failure> {
    input_file::read(file, FILE_LEN_MAX)
        .map_err(|cause| Failure::failed(format!("cannot read specification {}: {cause}", shown(file))))
}

/// Formats errors as indented lines, to follow a line that names their source.
pub(crate) fn indented(mistakes: &narun_spec::Mistakes) -> String {
    mistakes.iter().map(|mistake| format!("  {mistake}")).collect::<Vec<_>>().join("\n")
}
