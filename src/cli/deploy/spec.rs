//! `narun spec`: checks specification files without a node. Wiring.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use narun_spec::app::App;
use narun_spec::{FileKind, RunMode, ServiceSpec};

use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::local::env_files;
use crate::local::input_file::{self, shown};

/// The read limit for a specification file. A larger file is a mistake, such as a binary passed in its place. The
/// parser enforces its own, smaller limit.
const FILE_LEN_MAX: u64 = 16 * 1024 * 1024;

#[derive(Subcommand, Debug)]
pub(crate) enum Spec {
    Check(Check),
    Schema(Schema),
}

/// Check a specification or an app file without contacting a node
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
#[command(
    after_long_help = "Examples:\n  narun spec schema > service.schema.json\n  narun spec schema --app > narun.schema.json"
)]
pub(crate) struct Schema {
    /// Print the schema of `narun.yaml` instead
    #[arg(long)]
    app: bool,
}

impl Spec {
    pub(crate) fn run(self, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Check(Check { file }) => {
                let text = text_of(&file)?;
                if FileKind::of(&text) == Some(FileKind::App) {
                    return check_app(&text, &file, output);
                }
                // A folder brings its own tag.
                let spec =
                    parsed_tagged(&text, &file, None, ServiceSpec::mentions(&text, "command").then_some("latest"))?;
                let is_for_folder = spec.needs_folder();
                if is_for_folder {
                    note("note: this `command` needs a folder: `narun deploy --config FILE DIR`");
                }
                if let Some(warning) = spec.port_warning(is_for_folder) {
                    note(format!("warning: {warning}"));
                }
                let (mode, kind) = match spec.mode {
                    RunMode::Service => ("service", "service"),
                    RunMode::Cron(_) => ("cron", "schedule"),
                    RunMode::Job(_) => ("job", "job"),
                };
                let value = json!({ "file": file.display().to_string(), "service": spec.name.as_str(), "mode": mode, "tag": spec.tag });
                output
                    .answer(&value, || format!("{} is a valid specification of {kind} `{}`\n", shown(&file), spec.name))
            }
            Self::Schema(Schema { app: false }) => output.value(&narun_spec::json_schema()),
            Self::Schema(Schema { app: true }) => output.value(&narun_spec::app::json_schema()),
        }
    }
}

fn check_app(text: &str, file: &Path, output: &mut Output) -> Result<(), Failure> {
    let app = env_files::beside(file, |files| App::parse_with(text, files))
        .map_err(|mistakes| Failure::failed(format!("invalid app file {}:\n{}", shown(file), indented(&mistakes))))?;
    let services: Vec<&str> = app.parts.iter().map(|part| part.spec.name.as_str()).collect();
    let value = json!({ "file": file.display().to_string(), "app": app.name.as_str(), "services": services });
    output.answer(&value, || format!("{} is a valid file of app `{}`\n", shown(file), app.name))
}

/// Parses the specification that was read from `file`, and resolves its `envFile`.
/// `tag` replaces the file's tag, and `default` is used if there is neither.
pub(crate) fn parsed_tagged(
    text: &str,
    file: &Path,
    tag: Option<&str>,
    default: Option<&str>,
) -> Result<ServiceSpec, Failure> {
    env_files::beside(file, |files| ServiceSpec::parse_tagged(text, files, tag, default))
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
