//! The behavior of fake programs. It is encoded in their arguments, so that a spec can select it.

/// A fake program.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Program {
    /// Runs until it is stopped.
    Runs,
    /// Runs and ignores SIGTERM.
    Stubborn,
    /// Exits by itself.
    Ends { code: i32, after_ms: u64 },
    /// Cannot be started.
    Fails,
    /// Runs, but never passes a health check.
    Sick,
}

impl Program {
    /// Encodes the program as arguments, with a mark that identifies the deploy.
    pub(crate) fn args(self, mark: &str) -> Vec<String> {
        let words = match self {
            Self::Runs => "runs".to_owned(),
            Self::Stubborn => "stubborn".to_owned(),
            Self::Ends { code, after_ms } => format!("ends {code} {after_ms}"),
            Self::Fails => "fails".to_owned(),
            Self::Sick => "sick".to_owned(),
        };
        words.split(' ').map(str::to_owned).chain([format!("mark={mark}")]).collect()
    }

    /// The inverse of [`args`](Self::args). Returns `None` for any other arguments.
    pub(crate) fn of_args(args: &[String]) -> Option<Self> {
        let words: Vec<&str> = args.iter().map(String::as_str).take_while(|word| !word.starts_with("mark=")).collect();
        match words[..] {
            ["runs"] => Some(Self::Runs),
            ["stubborn"] => Some(Self::Stubborn),
            ["fails"] => Some(Self::Fails),
            ["sick"] => Some(Self::Sick),
            ["ends", code, after_ms] => Some(Self::Ends { code: code.parse().ok()?, after_ms: after_ms.parse().ok()? }),
            _ => None,
        }
    }

    /// Whether the program keeps running until it is stopped.
    pub(crate) fn stays(self) -> bool {
        matches!(self, Self::Runs | Self::Stubborn | Self::Sick)
    }
}

mod tests {
    use super::*;

    #[test]
    fn a_program_survives_its_arguments() {
        let ends = Program::Ends { code: 3, after_ms: 250 };
        for program in [Program::Runs, Program::Stubborn, ends, Program::Fails, Program::Sick] {
            assert_eq!(Program::of_args(&program.args("7")), Some(program));
        }
        assert_eq!(Program::of_args(&["--port".into(), "80".into()]), None);
    }
}
