//! A command line as other tools give it, and the fields of a specification that run it. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use narun_spec::ServiceSpec;

const SHELL: &str = "/bin/sh";

/// Enters a directory and runs a program. The shell resolves relative paths and searches `PATH`, but parses no word.
const ENTER_AND_RUN: &str = r#"cd -- "$1" && shift && exec "$@""#;

/// A program of the nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Program {
    /// A path, or a name to find in `PATH`.
    pub(crate) executable: String,
    pub(crate) arguments: Vec<String>,
    /// Empty for narun's default.
    pub(crate) directory: String,
    pub(crate) environment: BTreeMap<String, String>,
}

impl Program {
    /// The start of a specification that runs the program.
    pub(crate) fn fields(&self, name: &str, user: Option<&str>) -> Value {
        let Self { executable, arguments, directory, environment } = self;
        let is_direct = executable.starts_with('/') && !executable.contains(char::is_whitespace);
        let (command, args) = if is_direct && directory.is_empty() {
            (executable.as_str(), arguments.clone())
        } else {
            let directory = if directory.is_empty() { "." } else { directory };
            let before = ["-c", ENTER_AND_RUN, "sh", directory, executable].map(str::to_owned);
            (SHELL, [&before[..], arguments].concat())
        };
        let env: Vec<Value> = environment.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
        json!({ "name": name, "tag": "v1", "command": command, "args": args, "env": env, "user": user })
    }

    /// The inverse of [`fields`](Self::fields).
    pub(crate) fn of(spec: &ServiceSpec) -> Self {
        let environment = spec.env.iter().map(|variable| (variable.name.clone(), variable.value.clone())).collect();
        let (executable, arguments, directory) = match &spec.args[..] {
            [_, script, _, directory, executable, arguments @ ..] if script == ENTER_AND_RUN => {
                (executable.clone(), arguments.to_vec(), if directory == "." { "" } else { directory })
            }
            arguments => (spec.command.clone().unwrap_or_default(), arguments.to_vec(), ""),
        };
        Self { executable, arguments, directory: directory.to_owned(), environment }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_read_back_from_its_specification() {
        for (executable, directory) in [("/bin/echo", ""), ("make", ""), ("./a b", "sub"), ("/bin/echo", "/srv")] {
            let program = Program {
                executable: executable.into(),
                arguments: vec![String::new(), "$(a) 3.10".into()],
                directory: directory.into(),
                environment: [("A".into(), "b=c".into())].into(),
            };
            let spec = ServiceSpec::parse(&program.fields("a", None).to_string()).unwrap();
            assert_eq!(Program::of(&spec), program);
        }
    }
}
