//! How the programs of a step are called: their words and their variables. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::spec::workflow::expression::filled;
use crate::spec::workflow::recipe::{Context, Names, Recipe, interpreter, places};
use crate::spec::workflow::variable;

/// What is for the step alone, under the directory that was made for it: its scripts, its outputs and its report.
pub(super) const FOLDER: &str = ".narun-step";
pub(super) const CONTEXT_FILE: &str = ".narun-step/context.json";
pub(super) const OUTPUTS_FILE: &str = ".narun-step/outputs";

/// One step in its place.
pub(super) struct Setting<'a> {
    pub(super) recipe: &'a Recipe,
    pub(super) context: &'a Context,
    /// The directory that was made for it.
    pub(super) root: &'a Path,
}

impl Setting<'_> {
    /// Its `command`, with expressions filled in.
    pub(super) fn command(&self) -> Result<Vec<String>, String> {
        self.recipe.command.iter().map(|word| filled(word, &self.names())).collect()
    }

    /// The file for a script, and the words that run it: by the interpreter that its first line names, or by `sh`, which
    /// ends at the first command that fails.
    pub(super) fn script(&self, name: &str, text: &str) -> (PathBuf, Vec<String>) {
        let path = self.root.join(FOLDER).join(name);
        let (program, argument) = interpreter(text).unwrap_or(("sh", Some("-e")));
        let words =
            [Some(program), argument, Some(&path.to_string_lossy())].into_iter().flatten().map(str::to_owned).collect();
        (path, words)
    }

    /// The variables that its programs have beside those of the job, which `of_job` looks up.
    pub(super) fn variables(
        &self,
        of_job: impl Fn(&str) -> Option<String>,
    ) -> Result<BTreeMap<String, String>, String> {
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
