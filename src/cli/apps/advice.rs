//! Hints for the usual reasons why a project does not build or start on a host. Pure.
//!
//! They rest on what other programs print, so they only ever choose a hint.

use narun_spec::ServiceSpec;

/// The programs of a runtime, its name, its Debian packages, and an image that has it.
const RUNTIMES: [(&[&str], &str, &str, &str); 7] = [
    (&["node", "npm", "npx", "yarn", "pnpm"], "Node.js", "nodejs npm", "node:22"),
    (&["python3", "python", "pip3", "pip"], "Python", "python3-pip", "python:3.13"),
    (&["ruby", "bundle", "gem"], "Ruby", "ruby-full ruby-bundler build-essential", "ruby:3.4"),
    (&["go"], "Go", "golang", "golang:1"),
    (&["cargo"], "Rust", "cargo", "rust:1"),
    (&["java"], "Java", "default-jre-headless", "eclipse-temurin:21"),
    (&["php"], "PHP", "php-cli", "php:8"),
];

/// What runtimes print for a library that is not installed.
const NO_LIBRARY: [&str; 6] = [
    "No module named",
    "Cannot find module",
    "Cannot find package",
    "GemNotFound",
    "Could not find gem",
    "cannot load such file",
];

/// For a build whose shell has not found a command. `node` is where it ran.
pub(crate) fn for_missing_command(spec: &ServiceSpec, node: Option<&str>) -> Option<String> {
    let script = spec.release.build.as_deref()?;
    let mut words = script.split(|it: char| it.is_whitespace() || ";&|()".contains(it));
    words.find_map(|word| lacks(spec, word, node))
}

/// For a program that has failed with these last lines.
pub(super) fn for_failure(spec: &ServiceSpec, node: Option<&str>, text: &str) -> Option<String> {
    let mut missing = text.lines().filter_map(missing_program);
    let has = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));
    let runs_folder = spec.container.image.is_none();
    match () {
        () if let Some(hint) = missing.clone().find_map(|program| lacks(spec, program, node)) => Some(hint),
        () if runs_folder && spec.release.build.is_none() && (has(&NO_LIBRARY) || missing.next().is_some()) => {
            Some("nothing installs its dependencies: set `build`; `narun init` writes one for a Procfile".to_owned())
        }
        () if runs_folder && has(&["Read-only file system", "read-only file system", "EROFS", "readonly database"]) => {
            Some(
                "a release is read-only: keep data in `volumes`, or set `writable: true` for temporary files"
                    .to_owned(),
            )
        }
        () => None,
    }
}

/// The program in a line such as `sh: 1: exec: npm: not found`.
fn missing_program(line: &str) -> Option<&str> {
    let endings = [": not found", ": command not found", ": no such file or directory", ": No such file or directory"];
    let before = endings.into_iter().find_map(|ending| line.trim_end().strip_suffix(ending))?;
    Some(before.rsplit(' ').next()?.trim_matches(['\'', '`', '‘', '’']))
}

fn lacks(spec: &ServiceSpec, program: &str, node: Option<&str>) -> Option<String> {
    let (_, runtime, packages, image) = RUNTIMES.into_iter().find(|(programs, ..)| programs.contains(&program))?;
    let place = node.map_or_else(|| "a node".to_owned(), |node| format!("node `{node}`"));
    Some(match &spec.container.image {
        Some(own) => format!("it needs `{program}` of {runtime}, which `{own}` seems to lack; `{image}` has it"),
        None => format!(
            "it needs `{program}` of {runtime}, which {place} seems to lack: install it on the hosts, as with `apt install \
             {packages}`, or give the service `image: {image}`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_names_what_is_missing() {
        let spec = |fields: &str| ServiceSpec::parse(&format!("{{name: a, tag: a, command: ./a, {fields}}}")).unwrap();
        for (fields, text, expected) in [
            ("", "  | /bin/sh: 1: exec: node: not found", "Node.js"),
            ("build: make", "/usr/bin/env: ‘ruby’: No such file or directory", "Ruby"),
            ("", "sh: gunicorn: command not found", "`build`"),
            ("", "ModuleNotFoundError: No module named 'flask'", "`build`"),
            ("build: make", "Read-only file system @ dir_s_mkdir - tmp (Errno::EROFS)", "`writable: true`"),
        ] {
            assert!(for_failure(&spec(fields), None, text).is_some_and(|hint| hint.contains(expected)), "{text}");
        }
        assert_eq!(for_failure(&spec("build: make"), None, "No module named 'typo'"), None);
        assert!(
            for_missing_command(&spec("build: cd a&&go build"), Some("n1")).unwrap().contains("Go, which node `n1`")
        );
    }
}
