//! The `narun` program.

use std::process::ExitCode;

fn main() -> ExitCode {
    narun_cli::main()
}
