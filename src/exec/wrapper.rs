//! Recognizes a shell script that stays the parent of the program that it starts. Pure.

/// The maximum length of a script that is examined, in bytes. Start scripts have a few hundred lines at most.
pub(crate) const LEN_MAX: u64 = 256 << 10;

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// Whether a file is a shell script that neither replaces itself with a program nor uses `WATCHDOG_PID`. No process of
/// such a script has a use for that variable. `interpreter` overrides the `#!` line.
pub(crate) fn is_wrapper(interpreter: Option<&str>, script: &str) -> bool {
    let interpreter = interpreter.or_else(|| script.lines().next()?.strip_prefix("#!")).unwrap_or_default();
    // The shell may follow `env` or `busybox`.
    let is_shell =
        interpreter.split_whitespace().any(|word| word.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name)));
    let mut code = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    is_shell && !code.any(|line| line.contains("WATCHDOG_PID") || line.split([';', '&', '|', ')']).any(executes))
}

/// Whether a command may be an `exec` of a program, and not only of redirections.
fn executes(command: &str) -> bool {
    let is_redirection = |word: &str| word.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with(['<', '>']);
    let words = command.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
    let mut words = words.skip_while(|word| *word != "exec").skip(1);
    while let Some(word) = words.next() {
        if !is_redirection(word) {
            return true;
        }
        if word.ends_with(['<', '>']) {
            words.next();
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shell_script_without_exec_is_a_wrapper() {
        for script in [
            "#!/bin/sh\ncd /srv\n./app",
            "#!/usr/bin/env bash\n# exec would skip the cleanup\n./app; rm pid",
            "#!/bin/sh -e\nexec > log 2>&1\n./app --exec-mode",
        ] {
            assert!(is_wrapper(None, script), "{script}");
        }
        for script in [
            "#!/bin/sh\ncd /srv && exec ./app",
            "#!/bin/sh\nexec 2> log ./app",
            "#!/bin/sh\neval \"exec $APP\"",
            "#!/bin/sh\n[ $WATCHDOG_PID = $$ ] && ping",
            "#!/usr/bin/python3\nmain()",
            "\u{7f}ELF",
        ] {
            assert!(!is_wrapper(None, script), "{script}");
        }
        assert!(is_wrapper(Some("bash"), "./app") && !is_wrapper(Some("python3"), "#!/bin/sh\nmain()"));
    }
}
