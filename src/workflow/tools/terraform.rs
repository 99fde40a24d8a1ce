//! Runs OpenTofu or Terraform. Shell.
//!
//! With `state`, an override file selects the `http` backend, and variables point that backend at the [`Relay`]. The
//! address and the token are therefore not part of a saved plan.
//!
//! A plan is the tool's own plan file. The tool refuses to apply it if the state's serial has changed.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Map, Value};

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_spec::workflow::tools::Terraform;

use super::backend::{self, Closing, ERRORED_FILE, Errored, UNLOCK_VARIABLE};
use super::lifeline::Lifeline;
use super::relay::Relay;
use super::{Outputs, Planned, Planner, Session};
use crate::{Failure, plan, say, warn};

/// Override files are read last, and their `backend` block replaces any other.
const OVERRIDE_FILE: &str = "zz_narun_override.tf";

/// The options of `plan` and `apply`. A step waits for the lock, which another step's plan may hold for minutes.
const OPTIONS: [&str; 3] = ["-input=false", "-no-color", "-lock-timeout=10m"];

/// A root module with its backend.
pub(super) struct Module {
    step: Terraform,
    /// `None` unless the node stores the state.
    pub(super) relay: Option<Relay>,
    override_file: Option<PathBuf>,
}

impl Drop for Module {
    fn drop(&mut self) {
        // A workspace, or the directory of a local run, outlives the step.
        let _ = self.override_file.as_ref().map(fs::remove_file);
    }
}

impl Module {
    pub(super) fn connect(step: Terraform, token: Option<String>, session: &mut Session<'_>) -> Result<Self, Failure> {
        session.dir = Path::new(".").join(&step.dir);
        let backend = declared_backend(&session.dir)?;
        session.variables.insert("TF_IN_AUTOMATION".to_owned(), "1".to_owned());
        let mut module = Self { step, relay: None, override_file: None };
        match (&module.step.state, backend.as_deref()) {
            (None, None | Some("local")) => {
                return Err("the module has no remote backend, so its state would be lost: set `state` to keep it in \
                            the cluster"
                    .to_owned()
                    .into());
            }
            (None, Some(_)) => {}
            (Some(name), None | Some("local" | "http")) => {
                match token {
                    Some(token) => module.relay = Some(backend::connect(name, token, &mut session.variables)?),
                    None if env::var_os("TF_HTTP_ADDRESS").is_some() => {}
                    None => {
                        let text = format!(
                            "only a workflow run has access to the state `{name}`; for a local run, set the variables \
                             that `narun state --help` shows"
                        );
                        return Err(text.into());
                    }
                }
                let path = session.dir.join(OVERRIDE_FILE);
                crate::write(&path, "terraform {\n  backend \"http\" {}\n}\n")?;
                module.override_file = Some(path);
            }
            (Some(_), Some(backend)) => {
                let text = format!("the module keeps its state in the backend `{backend}`: remove that, or `state`");
                return Err(text.into());
            }
        }
        Ok(module)
    }

    pub(super) fn init(self, session: &mut Session<'_>) -> Result<Self, Failure> {
        let initialized = session.run(&["init", "-input=false", "-no-color", "-reconfigure"]);
        if initialized.is_err()
            && session.dir.join("terraform.tfstate").exists()
            && let Some(name) = &self.step.state
        {
            warn(&format!(
                "the module has a `terraform.tfstate`: store it with `narun state push {name}`, and remove it"
            ));
        }
        initialized.map(|()| self)
    }

    /// The warning about the state, if the approver of a plan needs one.
    fn check_state(&self) -> Result<Option<String>, ShellError> {
        let Some((relay, name)) = self.relay.as_ref().zip(self.step.state.as_ref()) else { return Ok(None) };
        match relay.describe() {
            Ok(state) => state_warning(name, state.as_ref(), self.step.is_destroy),
            Err(error) => Ok(Some(format!("cannot check whether the state `{name}` is complete: {error}"))),
        }
    }

    /// Refuses an automatic retry while the state is incomplete. No user has seen the warning, and the retry would
    /// create the missing resources again.
    pub(super) fn check_retry(&self) -> Result<(), ShellError> {
        // The first variable is set only if the second counts from zero.
        let attempt = env::var("NARUN_JOB_ATTEMPT_NUMBER").or_else(|_| env::var("NARUN_JOB_ATTEMPT"));
        let is_retry = attempt.is_ok_and(|number| number != "1");
        match is_retry.then(|| self.check_state()).transpose()?.flatten() {
            Some(warning) => Err(permanent!("this step is not retried: {warning}")),
            None => Ok(()),
        }
    }

    /// Runs `apply`, and stores the state if the tool could not, because the step's files are about to be removed.
    fn apply_and_save(&self, session: &mut Session<'_>, words: &[&str]) -> Result<(), Failure> {
        let errored = Errored::watch(&session.dir);
        let Some(relay) = &self.relay else {
            return session.run(words).inspect_err(|_| push_errored(&errored, session));
        };
        let _lifeline = Lifeline::hold();
        // The tool would release the lock even if it has not saved the state.
        session.variables.insert(UNLOCK_VARIABLE.to_owned(), String::new());
        let applied = session.run(words);
        let is_accounted_for = match session.last_code {
            // The tool has succeeded, or has not started.
            Some(0) | None => true,
            // The tool has saved the state or left it in a file, provided that it could create one.
            Some(1) => errored.left().is_some() || tempfile::tempfile_in(&session.dir).is_ok(),
            Some(_) => false,
        };
        let mut closing = Closing { relay, signals: &mut *session.signals, grace: session.stop.grace };
        if closing.rescue(&errored) && is_accounted_for {
            closing.release();
        } else {
            warn("the state may lack the changes of this step; see `narun status`");
        }
        applied
    }
}

/// Stores the state that the tool could not save in the module's own backend.
fn push_errored(errored: &Errored, session: &mut Session<'_>) {
    if errored.left().is_none() {
        return;
    }
    say(&format!("storing `{ERRORED_FILE}`"));
    session.limit = None;
    if session.run(&["state", "push", ERRORED_FILE]).is_err() {
        warn(&format!("`{ERRORED_FILE}` was not stored; list it in `artifacts` to keep it after such a failure"));
    }
}

/// `state` is the result of [`Relay::describe`].
fn state_warning(name: &str, state: Option<&Value>, is_destroy: bool) -> Result<Option<String>, ShellError> {
    if state.is_none() && is_destroy {
        return Err(permanent!("there is no state `{name}` to destroy: see `narun state list`"));
    }
    let Some(lock) = state.map(|state| &state["interrupted"]) else { return Ok(None) };
    Ok(lock["locked_at"].as_str().map(|at| {
        let cause = match lock["id"] == "restored" {
            true => format!("it was restored as of {at}"),
            false => format!("the apply that started at {at} was interrupted"),
        };
        format!(
            "the state `{name}` may be incomplete: {cause}, so resources that this plan creates may exist already; see \
             `narun status`"
        )
    }))
}

impl Planner for Module {
    fn plan(&self, session: &mut Session<'_>) -> Result<Planned, Failure> {
        let Terraform { is_destroy, vars, var_files, targets, .. } = &self.step;
        let file = session.folder.join("tfplan").to_string_lossy().into_owned();
        let mut words: Vec<String> =
            ["plan", "-detailed-exitcode"].into_iter().chain(OPTIONS).map(str::to_owned).collect();
        words.push(format!("-out={file}"));
        words.extend(is_destroy.then(|| "-destroy".to_owned()));
        words.extend(targets.iter().map(|target| format!("-target={target}")));
        words.extend(var_files.iter().map(|file| format!("-var-file={file}")));
        // `-var` parses a text as the variable's type, so a list that an earlier step has output stays a list.
        let (texts, typed): (Map<_, _>, Map<_, _>) = vars.clone().into_iter().partition(|(_, value)| value.is_string());
        if !typed.is_empty() {
            let path = session.write("vars.tfvars.json", Value::Object(typed).to_string().as_bytes())?;
            words.push(format!("-var-file={path}"));
        }
        words.extend(texts.iter().map(|(name, value)| format!("-var={name}={}", value.as_str().unwrap_or_default())));
        /// The exit code of a plan with changes.
        const CHANGED: u8 = 2;
        let code = session.code_of(&words, Stdio::inherit())?;
        session.check(&words, if code == CHANGED { 0 } else { code })?;
        let warning = self.check_state()?.inspect(|warning| warn(warning));
        let text = warning.map(|warning| format!("Warning: {warning}\n\n")).unwrap_or_default()
            + session.read(&["show", "-no-color", &file])?.trim_start();
        let shown = session.read_json(&["show", "-json", &file])?;
        let changes = shown["resource_changes"].as_array().into_iter().flatten();
        let actions: Vec<&Value> = changes.filter_map(|it| it["change"]["actions"].as_array()).flatten().collect();
        let count = |action: &str| actions.iter().filter(|it| it.as_str() == Some(action)).count();
        let counts = [count("create"), count("update"), count("delete") + count("forget")];
        Ok(Planned { bytes: plan::read(Path::new(&file))?, text, counts, is_changed: code == CHANGED })
    }

    fn apply(&self, session: &mut Session<'_>, plan: &[u8], outputs: &mut Outputs) -> Result<(), Failure> {
        self.check_retry()?;
        let file = session.write("tfplan", plan)?;
        self.apply_and_save(session, &[&["apply"][..], &OPTIONS[..], &[file.as_str()][..]].concat())?;
        for (name, output) in session.read_json(&["output", "-json"])?.as_object().into_iter().flatten() {
            match output["sensitive"] == true {
                true => say(&format!("the output `{}` is sensitive, so it stays in the state", name.escape_debug())),
                false => drop(outputs.insert(name.clone(), output["value"].clone())),
            }
        }
        Ok(())
    }
}

/// The type of the backend that a module's files declare.
fn declared_backend(dir: &Path) -> Result<Option<String>, ShellError> {
    let entries =
        fs::read_dir(dir).map_err(|error| permanent!("cannot read the module `{}`: {error}", dir.display()))?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    let (mut has_files, mut backend) = (false, None);
    for path in paths.into_iter().filter(|path| !path.ends_with(OVERRIDE_FILE)) {
        let name = path.to_string_lossy();
        let parse = match name.strip_suffix(".json").map_or((&*name, false), |name| (name, true)) {
            (name, _) if !name.ends_with(".tf") && !name.ends_with(".tofu") => continue,
            (_, true) => backend_in_json,
            (_, false) => backend_in_hcl,
        };
        has_files = true;
        backend = backend.or_else(|| parse(fs::read_to_string(&path).ok()?.trim_start_matches('\u{feff}')));
    }
    // The plan for an empty directory would destroy everything in the state.
    if has_files {
        Ok(backend)
    } else {
        Err(permanent!("`{}` has no `.tf` files: check `dir` and `checkout`", dir.display()))
    }
}

fn backend_in_json(text: &str) -> Option<String> {
    let first = |block: &Value| block.as_array().map_or(Some(block), |blocks| blocks.first()).cloned();
    let settings = first(&serde_json::from_str::<Value>(text).ok()?["terraform"])?;
    let cloud = settings.get("cloud").map(|_| "cloud".to_owned());
    cloud.or_else(|| first(&settings["backend"])?.as_object()?.keys().next().cloned())
}

/// Finds a `backend` or `cloud` block directly within a `terraform` block.
fn backend_in_hcl(text: &str) -> Option<String> {
    let uncommented = text.split("/*").enumerate().map(|(at, part)| match part.split_once("*/") {
        Some((_, rest)) if at > 0 => rest,
        _ => part,
    });
    let (mut depth, mut is_in_settings) = (0_usize, false);
    for line in uncommented.collect::<String>().lines().map(str::trim) {
        if line.starts_with('#') || line.starts_with("//") {
            continue;
        }
        for part in line.split_inclusive(['{', '}']) {
            let words: Vec<&str> =
                part.split(|c: char| c.is_whitespace() || "\"{".contains(c)).filter(|it| !it.is_empty()).collect();
            match (part.chars().last(), &words[..]) {
                (Some('{'), ["terraform"]) => (depth, is_in_settings) = (1, true),
                (Some('{'), ["backend", kind] | [kind @ "cloud"]) if is_in_settings && depth == 1 => {
                    return Some((*kind).to_owned());
                }
                (Some('{'), _) => depth += 1,
                (Some('}'), _) => {
                    depth = depth.saturating_sub(1);
                    is_in_settings &= depth > 0;
                }
                _ => {}
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_warns_of_an_interrupted_apply_and_a_teardown_needs_its_state() {
        let [whole, interrupted] = [Value::Null, serde_json::json!({"locked_at": "noon"})]
            .map(|lock| serde_json::json!({"interrupted": lock}));
        assert_eq!(state_warning("prod", None, false), Ok(None));
        assert_eq!(state_warning("prod", Some(&whole), true), Ok(None));
        assert!(state_warning("prod", None, true).unwrap_err().to_string().starts_with("there is no state `prod`"));
        assert!(state_warning("prod", Some(&interrupted), false).unwrap().unwrap().contains("started at noon"));
    }

    #[test]
    fn only_a_real_backend_block_counts() {
        let cases = [
            (
                "terraform {\r\n  required_providers {\r\n a = { source = \"b\" }\r\n }\r\n  backend \"s3\" {\r\n}\r\n}",
                Some("s3"),
            ),
            ("terraform {\n  cloud {}\n}", Some("cloud")),
            ("terraform {\n  # backend \"s3\" {}\n  /*\n  backend \"gcs\" {}\n  */\n}", None),
            ("terraform {}\nresource \"a\" \"b\" {\n  backend \"pool\" {}\n  cloud {}\n}", None),
        ];
        for (text, backend) in cases {
            assert_eq!(backend_in_hcl(text).as_deref(), backend, "{text}");
        }
        assert_eq!(backend_in_json(r#"{"terraform": [{"backend": {"pg": {}}}]}"#).as_deref(), Some("pg"));
        assert_eq!(backend_in_json(r#"{"resource": {}}"#), None);
    }
}
