//! Recognizes a shell script that stays the parent of the program that it starts. Pure.

/// The maximum length of a script that is examined, in bytes. Start scripts have a few hundred lines at most.
pub(crate) const LEN_MAX: u64 = 256 << 10;

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// Programs that run their command as a child.
const PARENTS: [&str; 3] = ["flock", "time", "timeout"];

/// Whether a command line is a shell with a `-c` script that is a wrapper. Shells replace themselves with the program
/// of a single command.
pub(crate) fn is_inline_wrapper(program: &str, args: &[String]) -> bool {
    let mut after = args.iter().skip_while(|arg| !arg.starts_with('-') || arg.starts_with("--") || !arg.ends_with('c'));
    after
        .nth(1)
        .is_some_and(|script| script.trim().contains([';', '&', '|', '\n']) && is_wrapper(Some(program), script))
}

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
    let mut words =
        words.take_while(|word| !["echo", "printf", "#"].contains(word)).skip_while(|word| *word != "exec").skip(1);
    while let Some(word) = words.next() {
        if !is_redirection(word) {
            return !PARENTS.contains(&word);
        }
        let target = if word.ends_with(['<', '>']) { words.next().unwrap_or_default() } else { word };
        // The rest is the command of a process substitution.
        if target.contains(">(") {
            return false;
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
            "#!/bin/bash\nexec > >(tee -a log) 2>&1\n./app",
            "#!/bin/sh\necho starting without exec here\n./app",
            "#!/bin/sh\nexec flock lock ./app",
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
        let is_inline = |program, script: &str| is_inline_wrapper(program, &["-ec".to_owned(), script.to_owned()]);
        assert!(is_inline("/bin/sh", "./app; echo done") && !is_inline("/bin/sh", "cd /srv; exec ./app"));
        assert!(!is_inline("/bin/sh", "./app") && !is_inline("python3", "start(); wait()"));
        assert!(is_wrapper(Some("bash"), "./app") && !is_wrapper(Some("python3"), "#!/bin/sh\nmain()"));
    }
}
