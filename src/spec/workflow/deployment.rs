//! What a `deploy` step deploys, and the equivalent command line. Pure.

use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

use super::expression::filled;
use super::recipe::Names;
use crate::tree::shortened;

/// How long a step without a `timeout` waits for its rollout, in seconds. A large service takes minutes.
const WAIT_DEFAULT_SECONDS: u64 = 1_800;

/// The fields of `deploy`. All may contain expressions.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Deployment {
    /// The file of an app if `is_app`, or else the specification of a service.
    pub file: String,
    pub is_app: bool,
    /// The service's directory, or its binaries.
    pub paths: Vec<String>,
    /// Empty for the default.
    pub tag: String,
    /// For whom the step deploys. The engine sets it when a run starts; it is opaque to the step.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub authority: String,
}

impl Deployment {
    /// The arguments of narun that carry out the deployment. No value can become an option.
    pub fn arguments(&self, names: &Names<'_>, timeout_seconds: u64) -> Result<Vec<String>, String> {
        let path = |written: &String| filled(written, names).and_then(|path| within_step(&path));
        let (file, tag) = (path(&self.file)?, filled(&self.tag, names)?);
        let mut words = match self.is_app {
            true => vec!["up".to_owned(), file, "-y".to_owned()],
            false => vec!["deploy".to_owned(), format!("--config={file}"), "--wait".to_owned()],
        };
        words.extend((!tag.is_empty()).then(|| format!("--tag={tag}")));
        words.push(format!("--timeout={}s", if timeout_seconds > 0 { timeout_seconds } else { WAIT_DEFAULT_SECONDS }));
        self.paths.iter().try_for_each(|written| path(written).map(|path| words.push(path)))?;
        Ok(words)
    }
}

/// Checks that a path stays in the step's working directory, and spells it so that it is not an option or `-`.
pub(super) fn within_step(path: &str) -> Result<String, String> {
    let is_below = Path::new(path).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    match path {
        _ if path.is_empty() || !is_below => {
            Err(format!("found `{}`, expected a path under the working directory", shortened(path)))
        }
        _ if path.starts_with('-') => Ok(format!("./{path}")),
        _ => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::recipe::Context;
    use super::super::{Work, Workflow};
    use super::*;

    fn parse(step: &str) -> Result<Workflow, String> {
        Workflow::parse(&format!("{{name: w, inputs: {{v: x}}, steps: [{step}]}}")).map_err(|wrong| wrong.to_string())
    }

    fn line(deploy: &str, input: &str) -> Result<String, String> {
        let Work::Job { recipe, .. } = parse(&format!("{{deploy: {deploy}}}"))?.steps.remove(0).work else { panic!() };
        let context = Context { inputs: [("v".to_owned(), input.to_owned())].into(), ..Context::default() };
        let words = recipe.deploy.unwrap().arguments(&Names { context: &context, matrix: &recipe.matrix }, 60)?;
        Ok(words.join(" "))
    }

    #[test]
    fn a_step_is_the_command_line_that_a_user_would_type() {
        let service = line("{config: web.yaml, path: [a, ./b], tag: 'v${{ inputs.v }}'}", "1");
        assert_eq!(service.unwrap(), "deploy --config=web.yaml --wait --tag=v1 --timeout=60s a ./b");
        assert_eq!(line("{app: narun.yaml}", "").unwrap(), "up narun.yaml -y --timeout=60s");
    }

    #[test]
    fn an_input_is_neither_an_option_nor_a_path_of_the_host() {
        let with = |input| line("{config: web.yaml, path: '${{ inputs.v }}'}", input);
        assert!(with("--file=/etc").unwrap().ends_with(" ./--file=/etc"));
        for input in ["/etc", "a/../..", ""] {
            assert!(with(input).unwrap_err().contains("under the working directory"), "{input}");
        }
        let warnings = parse("{deploy: {config: '${{ inputs.v }}'}}").unwrap().warnings(false);
        assert!(warnings[0].contains("selects what step `step-1` deploys"), "{warnings:?}");
    }

    #[test]
    fn mistakes_are_named() {
        for (step, words) in [
            ("{deploy: web.yaml}", "expected a map"),
            ("{deploy: {tag: v1}}", "either `config`"),
            ("{deploy: {config: a, app: b}}", "either `config`"),
            ("{deploy: {app: a, path: b}}", "`steps[0].deploy.path`"),
            ("{deploy: {config: /etc/web.yaml}}", "under the working directory"),
            ("{deploy: {config: a, authority: x}}", "authority"),
            ("{deploy: {config: a, tag: '${{ inputs.none }}'}}", "none"),
            ("{deploy: {config: a}, run: make}", "separate step"),
        ] {
            let error = parse(step).unwrap_err();
            assert!(error.contains(words), "{step}: {error}");
        }
    }

    #[test]
    fn a_step_may_name_a_node_and_a_token() {
        parse("{run: narun status, env: {NARUN_API: 'https://a:1'}, secrets: {NARUN_TOKEN: ci}}").unwrap();
        assert!(parse("{run: x, env: {NARUN_STEP_TOKEN: x}}").unwrap_err().contains("reserved"));
    }
}
