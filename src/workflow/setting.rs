//! The arguments and environment of a step's programs. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use narun_core::shell_error::ShellError;
use narun_spec::workflow::expression::filled;
use narun_spec::workflow::recipe::{Context, Names, Recipe, places};
use narun_spec::workflow::variable;

/// The step's private directory under its root, for its scripts, outputs and report.
pub const FOLDER: &str = ".narun-step";
pub const CONTEXT_FILE: &str = ".narun-step/context.json";
pub const OUTPUTS_FILE: &str = ".narun-step/outputs";

/// A step with its context and directory.
pub struct Setting<'a> {
    pub recipe: &'a Recipe,
    pub context: &'a Context,
    /// The step's root directory.
    pub root: &'a Path,
}

impl Setting<'_> {
    /// The step's `command`, with expressions expanded.
    pub fn command(&self) -> Result<Vec<String>, ShellError> {
        self.recipe.command.iter().map(|word| Ok(filled(word, &self.names())?)).collect()
    }

    /// The path for a script and the command that runs it.
    pub fn script(&self, name: &str, text: &str) -> (PathBuf, Vec<String>) {
        let path = self.root.join(FOLDER).join(name);
        let words = self.recipe.shell.words_for(text).into_iter().map(str::to_owned);
        let words = words.chain([path.to_string_lossy().into_owned()]).collect();
        (path, words)
    }

    /// The environment variables that the step's programs get in addition to the job's. `of_job` looks up the job's
    /// variables.
    pub fn variables(&self, of_job: impl Fn(&str) -> Option<String>) -> Result<BTreeMap<String, String>, ShellError> {
        let Self { recipe, context, .. } = self;
        let mut variables = BTreeMap::new();
        let mut set = |name: String, value: &str| drop(variables.insert(name, value.to_owned()));
        for (name, value) in &context.inputs {
            set(format!("NARUN_INPUT_{}", variable(name)), value);
        }
        for (name, value) in &recipe.matrix {
            set(format!("NARUN_MATRIX_{}", variable(name)), value);
        }
        for (step, seen) in &context.steps {
            for (name, value) in &seen.outputs {
                set(format!("NARUN_OUTPUT_{}", variable(name)), value);
            }
            for (name, value) in &seen.outputs {
                set(format!("NARUN_OUTPUT_{}_{}", variable(step), variable(name)), value);
            }
        }
        set("NARUN_INSTANCE_ROOT".to_owned(), &self.root.join(places::WORK).to_string_lossy());
        set("NARUN_WORKFLOW".to_owned(), &recipe.workflow);
        set("NARUN_WORKFLOW_RUN".to_owned(), &context.run);
        set("NARUN_STEP".to_owned(), &recipe.step);
        set("NARUN_OUTPUTS".to_owned(), &self.root.join(OUTPUTS_FILE).to_string_lossy());
        set("NARUN_CONTEXT".to_owned(), &self.root.join(CONTEXT_FILE).to_string_lossy());
        for name in &recipe.templates {
            set(name.clone(), &filled(&of_job(name).unwrap_or_default(), &self.names())?);
        }
        Ok(variables)
    }

    fn names(&self) -> Names<'_> {
        Names { context: self.context, matrix: &self.recipe.matrix }
    }
}
