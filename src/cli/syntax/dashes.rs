//! Long options with a single dash (`-config web.yaml`), as in the earlier narun. Pure.

use std::ffi::OsString;

use clap::{Arg, Command};

use super::complete::{long, option, takes_value};

/// Adds a second dash to each single-dash long option. Returns `None` if nothing changed.
pub(crate) fn doubled(root: &Command, words: &[OsString]) -> Option<Vec<OsString>> {
    let (program, given) = words.split_first()?;
    let mut command = root;
    let mut has_positionals = false;
    // The option whose value comes next.
    let mut waiting: Option<&Arg> = None;
    let mut doubled = vec![program.clone()];
    let mut given = given.iter();
    while let Some(word) = given.next() {
        let text = word.to_str().unwrap_or_default();
        let is_option = text.len() > 1 && text.starts_with('-');
        if waiting.take().is_some_and(|arg| !is_option || arg.is_allow_hyphen_values_set()) {
            doubled.push(word.clone());
            continue;
        }
        if text == "--" {
            doubled.push(word.clone());
            doubled.extend(given.by_ref().cloned());
            break;
        }
        let name = text.strip_prefix('-').filter(|name| !name.starts_with('-') && name.chars().nth(1).is_some());
        let meant = name.and_then(|name| long(command, name.split('=').next().unwrap_or(name)));
        if is_option {
            let arg = meant.or_else(|| option(command, text));
            let has_value = text.contains('=') || (meant.is_none() && !text.starts_with("--") && text.len() > 2);
            waiting = arg.filter(|arg| takes_value(arg) && !has_value);
        } else if let Some(next) = command.find_subcommand(text).filter(|_| !has_positionals) {
            command = next;
        } else {
            has_positionals = true;
        }
        doubled.push(if meant.is_some() { format!("-{text}").into() } else { word.clone() });
    }
    (doubled != words).then_some(doubled)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    #[test]
    fn long_options_get_their_second_dash_and_values_stay() {
        let mut command = Cli::command();
        command.build();
        let after = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let doubled = doubled(&command, &words)?;
            Some(doubled.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" "))
        };
        for (line, expected) in [
            ("narun deploy -config web.yaml ./web", Some("narun deploy --config web.yaml ./web")),
            ("narun deploy -name=web -tag v1 ./web", Some("narun deploy --name=web --tag v1 ./web")),
            (
                "narun deploy -runMode cron -cronSchedule @daily x",
                Some("narun deploy --runMode cron --cronSchedule @daily x"),
            ),
            (
                "narun deploy -name web --arg -name --arg -x ./web",
                Some("narun deploy --name web --arg -name --arg -x ./web"),
            ),
            ("narun deploy -name web ./web -- -tag", Some("narun deploy --name web ./web -- -tag")),
            ("narun service delete -nats nats://h:1 web -y", Some("narun service delete --nats nats://h:1 web -y")),
            ("narun service list -nats -timeout 5s", Some("narun service list --nats --timeout 5s")),
            ("narun logs -app web -f", Some("narun logs --app web -f")),
            ("narun logs --app web -f -o json", None),
            ("narun logs -x", None),
        ] {
            assert_eq!(after(line).as_deref(), expected, "{line}");
        }
    }
}
