//! The behavior of fake programs. It is encoded in their arguments, so that a spec can select it.

use narun_core::plan::GivenSecret;

use crate::files::{is_sealed_for, value_of};

/// The start of the secret values with which programs fail.
pub(crate) const WRONG: &str = "wrong";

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

    /// What the program does with these secrets on a host.
    pub(crate) fn with_secrets(self, secrets: &[GivenSecret], host: &str) -> Self {
        match self {
            _ if secrets.iter().any(|secret| !is_sealed_for(&secret.sealed, host)) => Self::Fails,
            Self::Fails => self,
            _ if secrets.iter().any(|it| value_of(&it.sealed).starts_with(WRONG)) => {
                Self::Ends { code: 3, after_ms: 200 }
            }
            _ => self,
        }
    }

    /// Whether the program keeps running and passes its health check.
    pub(crate) fn serves(self) -> bool {
        matches!(self, Self::Runs | Self::Stubborn)
    }

    /// Whether the program keeps running until it is stopped.
    pub(crate) fn stays(self) -> bool {
        matches!(self, Self::Runs | Self::Stubborn | Self::Sick)
    }
}

/// The mark of the deploy that has these arguments.
pub(crate) fn mark_in(args: &[String]) -> String {
    args.iter().find_map(|arg| arg.strip_prefix("mark=")).unwrap_or_default().to_owned()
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
