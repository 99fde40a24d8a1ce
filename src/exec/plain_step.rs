//! Plain steps, which need no runner. The keeper starts their program directly and creates the report. Shell.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::time::Duration;

use narun_core::plan::{Ended, LaunchPlan};
use narun_folders::open_left;
use narun_spec::workflow::recipe::{Context, Phase, Recipe, Report, places};
use narun_spec::workflow::{STEP_PROGRAM, STEP_VARIABLES};
use narun_workflow::setting::{CONTEXT_FILE, FOLDER, OUTPUTS_FILE, Setting};
use narun_workflow::{FAILED, STOPPED, parse_outputs};

use crate::checks::is_temporary;
use crate::shortcut::{Call, Shortcut};

/// The size limit of an outputs file that the keeper reads. Outputs are much smaller, but a name may be set many times.
const OUTPUTS_FILE_LEN_MAX: u64 = 4 << 20;

/// How to start a plan's program directly, if it is a plain step.
pub(crate) fn shortcut(plan: &LaunchPlan) -> Option<Shortcut> {
    if !plan.is_step() {
        return None;
    }
    let recipe = Recipe::of_args(&plan.args)?;
    if !is_plain(plan, &recipe) {
        return None;
    }
    let mut env: BTreeMap<String, String> = plan.env.iter().cloned().collect();
    let [known, _] = STEP_VARIABLES.map(|name| env.remove(name));
    let context: Context = serde_json::from_str(&known?).ok()?;
    // Only the runner prints warnings.
    if !context.missing_artifacts.is_empty() {
        return None;
    }
    let root = &plan.work_dir;
    let setting = Setting { recipe: &recipe, context: &context, root };
    env.extend(setting.variables(|name| env.get(name).cloned()).ok()?);
    let mut files = vec![(root.join(CONTEXT_FILE), serde_json::to_string(&context).ok()?)];
    let words = if recipe.run.is_empty() {
        setting.command().ok()?
    } else {
        let (path, words) = setting.script("script", &recipe.run);
        files.push((path, recipe.run.clone()));
        words
    };
    Shortcut::new(Call { folder: root.join(FOLDER), files, directory: root.join(places::WORK), words, env })
}

/// Whether the step has nothing to do except run its program.
fn is_plain(plan: &LaunchPlan, recipe: &Recipe) -> bool {
    let Recipe { workflow, step, run, command, templates, matrix, grace_seconds, shell, .. } = recipe.clone();
    *recipe == Recipe { workflow, step, run, command, templates, matrix, grace_seconds, shell, ..Recipe::default() }
        && plan.binary == *STEP_PROGRAM
        && plan.stop.signal == libc::SIGTERM
        && plan.directory.is_none()
        && plan.secrets.is_empty()
        && is_temporary(&plan.work_dir)
        && !plan.files.iter().any(|file| file.path.starts_with(places::ARCHIVES))
}

/// Builds the exit status and report of a plain step, as the runner would have.
pub(crate) fn conclude(plan: &LaunchPlan, ended: Ended, was_stopped: bool, took: Duration) -> (Ended, Report) {
    let own = ended.code.or(ended.signal.map(|signal| 128 + signal));
    let mut code = if was_stopped { Some(STOPPED.into()) } else { own };
    let phase = |name: &str, is_done| Phase { name: name.to_owned(), is_done, millis: 0 };
    let execute =
        Phase { millis: u64::try_from(took.as_millis()).unwrap_or(u64::MAX), ..phase("execute", code == Some(0)) };
    let mut report =
        Report { phases: vec![phase("prepare", true), phase("validate", true), execute], ..Report::default() };
    let outputs = parse_outputs(read_outputs(plan));
    if code == Some(0) {
        report.phases.push(phase("outputs", outputs.is_ok()));
        if let Err(error) = &outputs {
            (code, report.error) = (Some(FAILED.into()), Some(error.to_string()));
        }
    }
    report.outputs = outputs.unwrap_or_default();
    (Ended { code, signal: None, ..ended }, report)
}

fn read_outputs(plan: &LaunchPlan) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_left(&plan.work_dir, OUTPUTS_FILE)?.take(OUTPUTS_FILE_LEN_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > OUTPUTS_FILE_LEN_MAX {
        return Err(io::Error::other(format!("the file is larger than {OUTPUTS_FILE_LEN_MAX} bytes")));
    }
    Ok(bytes)
}
