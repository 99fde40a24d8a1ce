//! Shell completion candidates. Pure, except for the names that are fetched from a node.

use std::time::Duration;

use clap::{Arg, ArgAction, Args, Command};

use narun_client::wire::states::ServiceMode;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::contexts::store::Contexts;

/// Completion is interactive, so a slower node is ignored.
const NAMES_WITHIN: Duration = Duration::from_millis(500);

/// The additional time for a login over SSH.
const LOGIN_WITHIN: Duration = Duration::from_secs(1);

/// Print completion candidates (called by the `narun completion` scripts)
#[derive(Args, Debug)]
pub(crate) struct Complete {
    /// Only exit with 0 if the last word may be a file
    #[arg(long)]
    is_file: bool,
    /// The words after `narun`; the last word is incomplete
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Kinds of names that must be fetched from a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Names {
    Contexts,
    Apps,
    Services,
    /// Services that are schedules.
    Crons,
    /// Apps, services, and in the folder of an app the keys of its parts.
    Targets,
    Nodes,
    Instances,
    Tickets,
    Files,
    Secrets,
    Workflows,
    /// Services, instances and nodes.
    Things,
}

/// The candidates for one word.
#[derive(PartialEq, Eq, Debug, Default)]
struct Candidates {
    words: Vec<String>,
    names: Option<Names>,
}

impl Complete {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let mut command = super::help::command();
        command.build();
        let last = self.words.last().map_or("", String::as_str);
        let Candidates { mut words, names } = candidates(&command, &self.words);
        if self.is_file {
            return if words.is_empty() && names.is_none() { Ok(()) } else { Err(Failure::Ended(1)) };
        }
        if let Some(names) = names {
            // Ignore errors: completion must stay silent when no node is reachable.
            let found = tokio::time::timeout(LOGIN_WITHIN + NAMES_WITHIN, ask(&connection.silent(), names)).await;
            words.extend(found.into_iter().flatten().flatten());
        }
        words.retain(|word| word.starts_with(last));
        words.sort();
        words.dedup();
        for word in words {
            output.bytes(format!("{word}\n"))?;
        }
        Ok(())
    }
}

async fn ask(connection: &Connection, names: Names) -> Result<Vec<String>, Failure> {
    if names == Names::Contexts {
        return Ok(Contexts::read()?.contexts.into_keys().collect());
    }
    let client = connection.client()?.within(NAMES_WITHIN);
    Ok(match names {
        Names::Contexts => unreachable!("they are not in a cluster"),
        Names::Apps => client.apps().await?.into_iter().map(|app| app.app).collect(),
        Names::Services => client.services().await?.into_iter().map(|service| service.service).collect(),
        Names::Targets => {
            let (apps, own) = (client.apps().await?, crate::apps::names::in_folder());
            let parts = apps.iter().filter(|app| Some(&app.app) == own.as_ref()).flat_map(|app| &app.parts);
            let names = parts.map(|part| part.name.clone()).chain(apps.iter().map(|app| app.app.clone()));
            names.chain(client.services().await?.into_iter().map(|service| service.service)).collect()
        }
        Names::Crons => {
            let crons =
                client.services().await?.into_iter().filter(|service| service.revision.mode == ServiceMode::Cron);
            crons.map(|cron| cron.service).collect()
        }
        Names::Nodes => client.nodes().await?.into_iter().map(|node| node.name).collect(),
        Names::Tickets => client.tickets().await?.into_iter().map(|ticket| ticket.id).collect(),
        Names::Files => client.files().await?.into_iter().map(|file| file.name).collect(),
        Names::Secrets => client.secrets().await?.into_iter().map(|secret| secret.name).collect(),
        Names::Workflows => client.workflows().await?.into_iter().map(|one| one.workflow).collect(),
        Names::Instances => {
            let services = client.services().await?;
            services.into_iter().flat_map(|service| service.instances).map(|instance| instance.instance).collect()
        }
        Names::Things => {
            let (services, nodes) = (client.services().await?, client.nodes().await?);
            let instances = services.iter().flat_map(|service| &service.instances).map(|one| one.instance.clone());
            let mut things: Vec<String> = instances.chain(nodes.into_iter().map(|node| node.name)).collect();
            things.extend(services.into_iter().map(|service| service.service));
            things
        }
    })
}

/// Returns the candidates for the last of `words`, not yet filtered by the typed prefix.
fn candidates(root: &Command, words: &[String]) -> Candidates {
    let Some((last, before)) = words.split_last() else { return candidates(root, &[String::new()]) };
    let mut command = root;
    let mut positionals = 0;
    let mut waiting: Option<&Arg> = None;
    for word in before {
        if waiting.take().is_some() {
            continue;
        }
        if word.len() > 1 && word.starts_with('-') {
            waiting = option(command, word).filter(|arg| takes_value(arg) && !word.contains('='));
        } else if let Some(next) = command.find_subcommand(word).filter(|_| positionals == 0) {
            command = next;
        } else {
            positionals += 1;
        }
    }
    if let Some(arg) = waiting {
        return values(command, arg);
    }
    if last.starts_with('-') {
        let options = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let words = options.filter_map(|arg| arg.get_long()).map(|long| format!("--{long}")).collect();
        return Candidates { words, names: None };
    }
    let commands = command.get_subcommands().filter(|next| !next.is_hide_set());
    let words: Vec<_> = commands.map(|next| next.get_name().to_owned()).collect();
    if positionals == 0 && !words.is_empty() {
        return Candidates { words, names: None };
    }
    let takes_more = |arg: &&Arg| arg.get_num_args().is_some_and(|count| count.max_values() > 1);
    let positional = command.get_positionals().nth(positionals);
    let positional = positional.or_else(|| command.get_positionals().last().filter(takes_more));
    positional.map(|arg| values(command, arg)).unwrap_or_default()
}

/// Finds a long option by its name or an alias.
pub(crate) fn long<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_alias = |arg: &Arg| arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name));
    command.get_arguments().find(|arg| arg.get_long() == Some(name) || is_alias(arg))
}

/// Finds the option that a word with leading dashes refers to.
pub(crate) fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.split('=').next().unwrap_or(word);
    match name.strip_prefix("--") {
        Some(name) => long(command, name),
        None => command.get_arguments().find(|arg| arg.get_short() == name.chars().nth(1)),
    }
}

pub(crate) fn takes_value(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Set | ArgAction::Append)
}

/// The known values of an option or a positional argument.
fn values(command: &Command, arg: &Arg) -> Candidates {
    let words: Vec<_> = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    let names = match (command.get_name(), arg.get_id().as_str()) {
        ("logs" | "events" | "status" | "restart", "app" | "name" | "service") | (_, "part") => Some(Names::Targets),
        (_, "service" | "app") => Some(Names::Services),
        (_, "context" | "context_name") => Some(Names::Contexts),
        (_, "app_name") => Some(Names::Apps),
        (_, "cron") => Some(Names::Crons),
        (_, "node") => Some(Names::Nodes),
        ("get" | "delete", "file") => Some(Names::Files),
        ("rotate" | "delete", "secret") => Some(Names::Secrets),
        (_, "workflow" | "which") => Some(Names::Workflows),
        (_, "instance") => Some(Names::Instances),
        ("revoke", "id") => Some(Names::Tickets),
        ("why", "thing") => Some(Names::Things),
        _ => None,
    };
    Candidates { words, names }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(line: &str) -> Candidates {
        let mut command = crate::syntax::help::command();
        command.build();
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        candidates(&command, &words)
    }

    #[test]
    fn commands_are_offered_where_one_is_due() {
        let top = at("").words;
        assert!(top.contains(&"deploy".to_owned()) && top.contains(&"service".to_owned()), "{top:?}");
        assert!(!top.contains(&"keeper".to_owned()), "what is hidden is not offered");
        assert!(at("-o json service ").words.contains(&"scale".to_owned()));
        assert_eq!(at("service li"), at("service "));
    }

    #[test]
    fn live_names_are_offered_where_they_belong() {
        for line in ["service info ", "service scale --wait ", "--timeout 5s service delete -y we"] {
            assert_eq!(at(line).names, Some(Names::Services), "{line}");
        }
        for line in ["cron next ", "cron run --wait ", "cron pause ", "cron resume ni", "cron history -n 5 "] {
            assert_eq!(at(line).names, Some(Names::Crons), "{line}");
        }
        assert_eq!(at("cron run nightly --node ").names, Some(Names::Nodes));
        assert_eq!(at("logs --app ").names, Some(Names::Targets));
        assert_eq!(at("logs --node ").names, Some(Names::Nodes));
        for line in ["node info ", "node drain -y ", "node uncordon ", "node label "] {
            assert_eq!(at(line).names, Some(Names::Nodes), "{line}");
        }
        assert_eq!(at("node label n1 ").names, None, "a label is due");
        assert_eq!(at("logs --instance ").names, Some(Names::Instances));
        assert_eq!(at("ticket revoke ").names, Some(Names::Tickets));
        assert_eq!(at("files delete ").names, Some(Names::Files));
        assert_eq!(at("secret rotate a ").names, Some(Names::Secrets));
        assert_eq!(at("why ").names, Some(Names::Things));
        assert_eq!(at("service scale web ").names, None, "a number is due");
    }

    #[test]
    fn options_and_their_values_are_offered() {
        let options = at("deploy --").words;
        assert!(options.contains(&"--cron-schedule".to_owned()) && options.contains(&"--data-dir".to_owned()));
        assert!(!options.contains(&"--nats".to_owned()), "{options:?}");
        assert_eq!(at("-o ").words, ["table", "json"]);
        assert_eq!(at("completion ").words, ["bash", "zsh", "fish", "powershell"]);
        assert_eq!(at("deploy "), Candidates::default(), "the shell offers files");
    }
}
