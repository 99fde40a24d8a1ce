//! The groups of `narun help`, and the other names of common verbs. Pure.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Command, CommandFactory};

use crate::Cli;

/// Every visible command. The first two groups fit on one screen.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Get started", &["setup", "init", "up", "dev", "status", "logs", "ui", "context"]),
    ("Apps and services", &["app", "down", "run", "exec", "forward", "secret", "deploy", "service"]),
    ("Schedules, jobs and workflows", &["cron", "job", "queue", "workflow", "state"]),
    ("Data and images", &["volume", "files", "image", "list-images", "registry"]),
    ("Backups", &["backup", "restore", "backup-target", "export", "import"]),
    ("Monitoring and access", &["why", "route", "certificate", "events", "notify", "audit", "token"]),
    ("Nodes", &["node", "settings", "upgrade", "rebalance", "start", "join", "ticket", "stop", "leave", "ledger"]),
    ("Tools", &["spec", "convert", "compat", "completion", "man"]),
];

/// Verbs that mean the same, unless a command has several of them.
const SYNONYMS: [&[&str]; 4] = [&["list", "ls"], &["delete", "remove", "rm"], &["info", "show"], &["create", "add"]];

const FIRST_STEPS: &str = "\
Example, from servers to a URL:
  narun setup root@a root@b root@c
  narun init --host shop.example.com
  narun up";

/// The whole command line.
pub(crate) fn command() -> Command {
    let root = Cli::command().mut_subcommands(with_synonyms);
    let (heading, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let mut template = StyledStr::new();
    let _ = write!(template, "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{FIRST_STEPS}\n");
    for (title, names) in GROUPS {
        let _ = write!(template, "\n{heading}{title}:{heading:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{:<13}{literal:#}  {about}", command.get_name());
        }
    }
    let _ = write!(template, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

fn with_synonyms(mut group: Command) -> Command {
    // An alias would take the place of an argument.
    if group.get_positionals().next().is_some() {
        return group;
    }
    for verbs in SYNONYMS {
        let others: &[&str] = match (group.get_name(), verbs[0]) {
            (_, "delete") => &["revoke"],
            ("secret", "create") => &["set"],
            _ => &[],
        };
        let (known, free): (Vec<&str>, Vec<&str>) =
            verbs.iter().partition(|verb| group.find_subcommand(verb).is_some());
        let meant = known.iter().chain(others).find_map(|verb| group.find_subcommand(verb));
        if let Some(name) = meant.map(|command| command.get_name().to_owned()) {
            group = group.mut_subcommands(|it| if it.get_name() == name { it.aliases(&free) } else { it });
        }
    }
    group.mut_subcommands(with_synonyms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let root = command();
        for name in root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name) {
            assert_eq!(GROUPS.iter().filter(|(_, names)| names.contains(&name)).count(), 1, "{name}");
        }
        root.debug_assert();
    }

    #[test]
    fn the_usual_verbs_are_accepted() {
        for (line, meant) in [
            ("service ls", "list"),
            ("service rm web", "delete"),
            ("app show shop", "info"),
            ("app rm shop", "delete"),
            ("node rm n1", "remove"),
            ("token rm 3f2a", "revoke"),
            ("cron rm nightly", "delete"),
            ("secret add key", "set"),
        ] {
            let matches = command().try_get_matches_from(["narun"].into_iter().chain(line.split(' '))).unwrap();
            assert_eq!(matches.subcommand().unwrap().1.subcommand_name(), Some(meant), "{line}");
        }
    }
}
