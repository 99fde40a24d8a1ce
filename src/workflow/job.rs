//! Starts a job that has a `checkout`. Shell.
//!
//! The runner fetches the source code and then replaces itself with the job's program, so that signals, the terminal
//! and the exit status are the program's own.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::SigSet;

use narun_spec::workflow::recipe::{Context, Names, Recipe, places};

use crate::program::Signals;
use crate::{FAILED, Failure, checkout, say};

/// The variable with the commit that was checked out.
const COMMIT_VARIABLE: &str = "NARUN_COMMIT";

/// The exit code for a program that cannot be started, as in a shell.
const NOT_STARTED: u8 = 127;

/// Returns only if the program was not started, with the exit code.
pub(crate) fn run(recipe: &Recipe, words: &[OsString], root: &Path) -> u8 {
    let (Some(source), Some((program, args))) = (&recipe.checkout, words.split_first()) else { return FAILED };
    let names = Names { context: &Context::default(), matrix: &recipe.matrix };
    let commit = match checkout::fetch(source, &names, root, &mut Signals::take(), None) {
        Ok((_, commit)) => commit,
        Err(Failure { code, error, .. }) => {
            error.iter().for_each(|error| say(&format!("error: {error}")));
            return code;
        }
    };
    // An uploaded file is outside the checkout. It is the program, or follows its interpreter.
    let placed = |word: &OsString| match Path::new(word).starts_with(places::PROGRAM) {
        true => root.join(word).into_os_string(),
        false => word.clone(),
    };
    let mut command = Command::new(placed(program));
    command.args(args.iter().map(placed)).env(COMMIT_VARIABLE, commit);
    command.envs(env::current_dir().map(|here| ("PWD", here)));
    // The program would inherit the signal mask. Unblocking cannot fail for a valid set.
    let _ = SigSet::all().thread_unblock();
    let error = command.exec();
    say(&format!("error: cannot run `{}`: {error}", program.to_string_lossy()));
    NOT_STARTED
}
