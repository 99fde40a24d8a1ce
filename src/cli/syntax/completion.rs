//! `narun completion`: shell completion scripts. Pure.
//!
//! The scripts only call `narun complete`, which knows the commands of the installed binary and the names in the
//! running cluster. The same script therefore works for every version.

use clap::{Args, ValueEnum};

use crate::console::failure::Failure;
use crate::console::output::Output;

/// Print a completion script for a shell
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun completion bash > /etc/bash_completion.d/narun
  narun completion zsh > \"${fpath[1]}/_narun\"
  narun completion fish > ~/.config/fish/completions/narun.fish
  narun completion powershell >> $PROFILE")]
pub(crate) struct Completion {
    /// Shell to print the script for
    shell: Shell,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Shell {
    Bash,
    Zsh,
    Fish,
    Powershell,
}

impl Completion {
    pub(crate) fn run(self, output: &mut Output) -> Result<(), Failure> {
        output.bytes(self.shell.script())
    }
}

impl Shell {
    fn script(self) -> &'static str {
        match self {
            Self::Bash => BASH,
            Self::Zsh => ZSH,
            Self::Fish => FISH,
            Self::Powershell => POWERSHELL,
        }
    }
}

/// With `-o default`, bash completes file names when there is no candidate.
const BASH: &str = r#"_narun() {
    local IFS=$'\n'
    COMPREPLY=($(narun complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
}
complete -o default -F _narun narun
"#;

const ZSH: &str = r#"#compdef narun
_narun() {
    local -a found
    found=("${(@f)$(narun complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    if [[ -n ${found[1]} ]]; then
        compadd -- "${found[@]}"
    else
        _files
    fi
}
if [[ $funcstack[1] == _narun ]]; then
    _narun "$@"
else
    compdef _narun narun
fi
"#;

const FISH: &str = r#"function __narun_complete
    set -l word (commandline -ct)
    narun complete $argv -- (commandline -opc)[2..-1] "$word" 2>/dev/null
end
complete -c narun -f -a '(__narun_complete)'
complete -c narun -F -n '__narun_complete --is-file'
"#;

const POWERSHELL: &str = r#"Register-ArgumentCompleter -Native -CommandName narun -ScriptBlock {
    param($word, $line, $cursor)
    $words = @($line.CommandElements | Select-Object -Skip 1 | Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { "$_" })
    narun complete -- @words "$word" 2>$null | ForEach-Object { [System.Management.Automation.CompletionResult]::new($_) }
}
"#;
