//! What `command` means beside a deployed file. Pure.
//!
//! `command` is the file's interpreter. Specifications of the NATS-based narun also use it in two ways that could never
//! start with that meaning, so a deploy rewrites them.

use crate::ServiceSpec;

/// Programs that take a script, and cannot run a native binary. A version may follow the name.
const INTERPRETERS: [&str; 13] =
    ["sh", "bash", "dash", "ash", "zsh", "ksh", "python", "node", "nodejs", "ruby", "perl", "php", "lua"];

/// Finds a program by its name.
const ENV: &str = "/usr/bin/env";

/// How a deploy has changed `command`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandUse {
    /// `command` named the deployed file, and was removed.
    DeployedFile,
    /// `command` runs a script from `args`. It is now a program of the hosts, so the deployed file is not the program.
    Script,
}

impl ServiceSpec {
    /// Rewrites a `command` that is not the interpreter of the deployed files. `are_native` is false for scripts and
    /// other files that run on any platform.
    pub fn resolve_command(&mut self, file_names: &[&str], are_native: bool) -> Option<CommandUse> {
        let is_plain = self.release.command_args.is_none() && self.container.image.is_none() && !file_names.is_empty();
        let command = self.command.clone().filter(|_| is_plain)?;
        let name = command.strip_prefix("./").unwrap_or(&command);
        let program = name.rsplit('/').next().unwrap_or_default();
        let is_interpreter = INTERPRETERS.contains(&program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'));
        // The service's name was the default of `command`.
        if file_names.contains(&name) || are_native && name == self.name.as_str() {
            self.command = None;
            return Some(CommandUse::DeployedFile);
        }
        if !(are_native && is_interpreter) || self.args.is_empty() {
            return None;
        }
        if !command.starts_with('/') {
            self.args.insert(0, command);
            self.command = Some(ENV.to_owned());
        }
        Some(CommandUse::Script)
    }
}

#[cfg(test)]
mod tests {
    use super::CommandUse::{DeployedFile, Script};
    use super::*;

    #[test]
    fn only_commands_that_cannot_interpret_the_file_are_rewritten() {
        for (fields, is_native, expected, words) in [
            ("command: tool, args: [a]", true, Some(DeployedFile), "a"),
            ("command: ./tool", false, Some(DeployedFile), ""),
            ("command: backup", true, Some(DeployedFile), ""),
            ("command: /bin/sh, args: [/srv/a.sh]", true, Some(Script), "/bin/sh /srv/a.sh"),
            ("command: python3.12, args: [a.py]", true, Some(Script), "/usr/bin/env python3.12 a.py"),
            ("command: backup", false, None, "backup"),
            ("command: /bin/sh, args: [a]", false, None, "/bin/sh a"),
            ("command: /usr/bin/valgrind, args: [a]", true, None, "/usr/bin/valgrind a"),
        ] {
            let mut spec = ServiceSpec::parse(&format!("{{name: backup, tag: v1, {fields}}}")).unwrap();
            assert_eq!(spec.resolve_command(&["tool"], is_native), expected, "{fields}");
            let found: Vec<&str> = spec.command.iter().chain(&spec.args).map(String::as_str).collect();
            assert_eq!(found.join(" "), words);
        }
    }
}
