//! Runs the narun command of a `deploy` step, which alone gets the step's token. Shell.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::prctl;

use narun_core::permanent;
use narun_core::plan::STEP_TOKEN_VARIABLE;
use narun_core::shell_error::ShellError;
use narun_spec::workflow::STEP_PROGRAM;
use narun_spec::workflow::deployment::Deployment;

use crate::{LOCAL_RUN, Names, Step};

/// The variable that names the file to which narun writes the cause of its failure.
const CAUSE_VARIABLE: &str = "NARUN_STEP_CAUSE";

const CAUSE_FILE: &str = ".narun-step/cause";

/// Takes the step's token out of the reach of its other programs. The process must be single-threaded.
pub(crate) fn take_token() -> Option<String> {
    let token = env::var(STEP_TOKEN_VARIABLE).ok()?;
    // SAFETY: no other thread reads the environment.
    unsafe { env::remove_var(STEP_TOKEN_VARIABLE) };
    // `/proc` still shows the original environment. The call cannot fail for this value.
    let _ = prctl::set_dumpable(false);
    Some(token)
}

/// Passes the cause of this process's failure to the step that started it, if one did.
pub fn tell_cause(cause: &str) {
    // The cause is in the step's log too.
    let _ = env::var_os(CAUSE_VARIABLE).map(|path| fs::write(path, cause));
}

/// The cause that the step's command has left, on one line.
pub(crate) fn cause(root: &Path) -> Option<String> {
    let cause = fs::read_to_string(root.join(CAUSE_FILE)).ok().filter(|cause| !cause.is_empty())?;
    Some(cause.split_whitespace().collect::<Vec<_>>().join(" "))
}

impl Step {
    /// A local run has no token, and connects to a node as its user would.
    pub(crate) fn deploy_command(&self, deployment: &Deployment) -> Result<Command, ShellError> {
        if self.token.is_none() && self.context.run != LOCAL_RUN {
            return Err(permanent!("only a workflow run can deploy; use `narun workflow retry` to repeat this step"));
        }
        let names = Names { context: &self.context, matrix: &self.recipe.matrix };
        let mut command = Command::new(STEP_PROGRAM);
        command.args(deployment.arguments(&names, self.recipe.timeout_seconds)?);
        command.env(CAUSE_VARIABLE, self.root.join(CAUSE_FILE));
        command.envs(self.token.iter().map(|token| (STEP_TOKEN_VARIABLE, token)));
        Ok(command)
    }
}
