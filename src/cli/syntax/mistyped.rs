//! Suggestions for command lines that fail to parse. Pure.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use narun_spec::ServiceSpec;

use crate::console::failure::Failure;
use crate::local::node::CLIENT_ONLY;

/// Options that other tools use for a specification file.
const FILE_OPTIONS: [&str; 3] = ["-f", "--file", "--filename"];

/// Commands of other tools and their narun equivalents.
const OTHER_WORDS: [(&[&str], &str); 21] = [
    (&["ps", "ls", "list", "get", "services", "top", "stats"], "service list"),
    (&["rm", "delete", "purge"], "service delete NAME"),
    (&["describe", "inspect", "show", "info"], "service info NAME"),
    (&["restart"], "service restart NAME"),
    (&["reload"], "service reload NAME"),
    (&["scale"], "service scale NAME N"),
    (&["enable"], "service start NAME"),
    (&["disable"], "service stop NAME"),
    (&["apply", "create"], "deploy"),
    (&["port-forward", "proxy", "tunnel"], "forward PART PORT"),
    (&["console"], "run PART -- COMMAND"),
    (&["login", "use", "contexts"], "context"),
    (&["install", "bootstrap"], "setup USER@HOST"),
    (&["launch", "new"], "init"),
    (&["destroy"], "down APP"),
    (&["ssh", "shell", "console"], "exec"),
    (&["nodes", "members"], "node list"),
    (&["drain"], "node drain NAME"),
    (&["uncordon"], "node uncordon NAME"),
    (&["images"], "image list"),
    (&["version"], "--version"),
];

/// The commands that a client lacks.
const OF_NODES: [&str; 7] = ["start", "join", "dev", "ledger", "compat", "run-local", "extract"];

/// Extensions of specification files.
const SPEC_ENDINGS: [&str; 3] = [".yaml", ".yml", ".json"];

/// Replaces clap's `error` for `words` with a more helpful message, where there is one.
pub(crate) fn explained(root: &Command, error: clap::Error, words: &[OsString]) -> Failure {
    let is_deploy = words.iter().any(|word| word == "deploy");
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let said = match error.kind() {
        ErrorKind::UnknownArgument if is_deploy => {
            text(ContextKind::InvalidArg).map(|option| option_of_deploy(option, text(ContextKind::SuggestedArg)))
        }
        ErrorKind::MissingRequiredArgument if is_deploy => specification_among(words).or_else(|| lone_argument(words)),
        ErrorKind::UnknownArgument if text(ContextKind::InvalidArg) == Some("--env") => {
            Some(Failure::usage("this command has no `--env`").hint(
                "`narun up --env NAME` deploys the app `APP-NAME`; other commands take that name, and `--context`",
            ))
        }
        ErrorKind::UnknownArgument => {
            text(ContextKind::InvalidArg).and_then(|word| service_of_node_command(words, word))
        }
        ErrorKind::InvalidSubcommand
            if !cfg!(node) && text(ContextKind::InvalidSubcommand).is_some_and(|it| OF_NODES.contains(&it)) =>
        {
            Some(
                Failure::usage(format!("this command runs only on Linux hosts: {CLIENT_ONLY}"))
                    .hint("`narun setup USER@HOST` installs a node on a server"),
            )
        }
        ErrorKind::InvalidSubcommand => text(ContextKind::InvalidSubcommand)
            .filter(|word| is_first(root, words, word))
            .map(|word| another_command(root, word)),
        _ => None,
    };
    said.unwrap_or(Failure::Clap(error))
}

/// Explains an unknown option of `deploy`. clap would suggest a preceding `--`, which would turn a program argument
/// into another binary.
fn option_of_deploy(option: &str, meant: Option<&str>) -> Failure {
    let is_field = ServiceSpec::has_field(option.trim_start_matches('-'));
    let hint = match meant {
        _ if FILE_OPTIONS.contains(&option) => "pass a specification file with `--config`".to_owned(),
        _ if option == "-e" => "set environment variables with `--env NAME=VALUE`".to_owned(),
        _ if ["--port", "--ports", "-p", "--publish", "--expose"].contains(&option) => {
            "declare `ports` in a specification file (`--config`), and `routes` for a domain; `narun init` writes both"
                .to_owned()
        }
        _ if is_field => {
            format!("that is a field of specification files (`--config`); `--arg {option}` passes it to the program")
        }
        Some(meant) => format!("did you mean `{meant}`? `--arg {option}` passes it to the program"),
        None => format!("pass arguments to the program with `--arg`: `--arg {option}`"),
    };
    Failure::usage(format!("unknown option `{option}`")).hint(hint)
}

/// Detects a specification file that was passed as a binary.
fn specification_among(words: &[OsString]) -> Option<Failure> {
    let is_spec = |word: &&str| !word.starts_with('-') && SPEC_ENDINGS.iter().any(|ending| word.ends_with(ending));
    let file = words.iter().filter_map(|word| word.to_str()).find(is_spec)?;
    let hint = format!("pass a specification file with `--config`: `narun deploy --config {file} BINARY`");
    Some(Failure::usage(format!("`{file}` is not a program")).hint(hint))
}

/// Explains `narun deploy` without arguments, or with only the name of an image.
fn lone_argument(words: &[OsString]) -> Option<Failure> {
    let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).skip_while(|word| *word != "deploy").collect();
    let hint = match words[1..] {
        [] | ["."] => {
            "`narun up` deploys the app in this folder; `narun deploy --help` has examples for one service".to_owned()
        }
        [image] if image.contains(':') => {
            format!("for a container image, run `narun deploy --name NAME --image {image}`")
        }
        _ => return None,
    };
    Some(Failure::usage("`narun deploy` needs `--name` and a program, or `--config`").hint(hint))
}

/// Explains `narun stop web`, which must not stop the node.
fn service_of_node_command(words: &[OsString], word: &str) -> Option<Failure> {
    let command = words.get(1)?.to_str().filter(|it| ["stop", "start"].contains(it) && !word.starts_with('-'))?;
    Some(
        Failure::usage(format!("`narun {command}` acts on this host's node, and takes no name"))
            .hint(format!("did you mean `narun service {command} {word}`?")),
    )
}

/// Whether `word` is in the position of a top-level command, not of a subcommand as in `service nonsense`.
fn is_first(root: &Command, words: &[OsString], word: &str) -> bool {
    words.iter().skip(1).take_while(|one| *one != word).all(|one| root.find_subcommand(one).is_none())
}

/// Suggests a command for an unknown word such as `restart` or `ps`. clap's suggestions can be dangerous: `stop` for
/// `top`.
fn another_command(root: &Command, word: &str) -> Failure {
    let other = OTHER_WORDS.iter().find(|(words, _)| words.contains(&word));
    let has = |group: &&Command| !group.is_hide_set() && group.find_subcommand(word).is_some();
    let below = root.get_subcommands().filter(has).map(|group| format!("`narun {} {word}`", group.get_name()));
    let mut meant: Vec<String> = other.map(|(_, command)| format!("`narun {command}`")).into_iter().collect();
    if meant.is_empty() {
        meant.extend(below);
    }
    if meant.is_empty() {
        let names = root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
        let near = names.map(|name| (strsim::osa_distance(name, word), name)).min();
        let near = near.filter(|(errors, _)| *errors <= word.len() / 3);
        meant.extend(near.map(|(_, name)| format!("`narun {name}`")));
    }
    let hint = match meant.as_slice() {
        [] => "`narun help` lists the commands".to_owned(),
        meant => format!("did you mean {}?", meant.join(" or ")),
    };
    Failure::usage(format!("unknown command `{word}`")).hint(hint)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    fn told(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let error = Cli::command().try_get_matches_from(&words).unwrap_err();
        explained(&Cli::command(), error, &words).text()
    }

    #[test]
    fn what_was_meant_is_named() {
        for (line, meant) in [
            ("narun deploy --name web --tag v1 ./web --verbose", "`--arg --verbose`"),
            ("narun deploy --name web --tag v1 ./web --replcas 3", "did you mean `--replicas`?"),
            ("narun deploy -f web.yaml", "with `--config`"),
            ("narun deploy --file web.yaml ./web", "with `--config`"),
            ("narun deploy web.yaml ./web", "`narun deploy --config web.yaml BINARY`"),
            ("narun deploy --name web --tag v1 ./web --memory-mb 64", "a field of specification files"),
            ("narun deploy --name web --tag v1 ./web -e A=b", "`--env NAME=VALUE`"),
            ("narun restart web", "did you mean `narun service restart NAME`?"),
            ("narun drain n1", "did you mean `narun node drain NAME`?"),
            ("narun history web", "`narun service history` or `narun cron history`"),
            ("narun deploy", "`narun up`"),
            ("narun deploy nginx:latest", "--image nginx:latest`"),
            ("narun deploy --name web --port 80 ./web", "`ports`"),
            ("narun stop web", "`narun service stop web`"),
            ("narun down shop --env staging", "`APP-NAME`"),
            ("narun login", "`narun context`"),
            ("narun top", "did you mean `narun service list`?"),
            ("narun stauts", "did you mean `narun status`?"),
            ("narun nonsense", "`narun help` lists the commands"),
        ] {
            assert!(told(line).contains(meant), "{line}: {}", told(line));
        }
        assert_eq!(told("narun service nonsense"), "", "clap speaks for itself");
    }
}
