//! Confirmation prompts for destructive commands. Shell.

use std::io::{self, BufRead, IsTerminal, Write};

use super::escape::plain;
use super::failure::Failure;

/// Asks `question` and returns true if the user types `yes`, or if `given` (`-y`) is set. Fails if standard input is
/// not a terminal.
pub(crate) fn confirmed(question: &str, given: bool) -> Result<bool, Failure> {
    if given {
        return Ok(true);
    }
    super::target::announce();
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::failed(format!(
            "nothing was done: confirmation is required, but standard input is not a terminal. {question}"
        ))
        .hint("use -y to skip the confirmation"));
    }
    let answer = ask(&mut stdin.lock(), &mut io::stderr(), &format!("{question} Type `yes` to continue: "))?;
    Ok(answer == "yes")
}

/// Like [`confirmed`], but true if standard input or standard error is not a terminal. For a question that scripts of
/// earlier releases do not expect.
pub(crate) fn confirmed_on_terminal(question: &str, given: bool) -> Result<bool, Failure> {
    confirmed(question, given || !io::stdin().is_terminal() || !io::stderr().is_terminal())
}

/// Prints a prompt and reads one line.
pub(crate) fn ask(input: &mut impl BufRead, output: &mut impl Write, question: &str) -> Result<String, Failure> {
    let failed = |error: io::Error| Failure::failed(format!("cannot prompt for input: {error}"));
    output.write_all(plain(question).as_bytes()).map_err(failed)?;
    output.flush().map_err(failed)?;
    let mut answer = String::new();
    input.read_line(&mut answer).map_err(failed)?;
    Ok(answer.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_a_line_without_its_ends() {
        let mut asked = Vec::new();
        assert_eq!(ask(&mut &b" yes \nno\n"[..], &mut asked, "sure? ").unwrap(), "yes");
        assert_eq!(asked, b"sure? ");
        assert_eq!(ask(&mut &b""[..], &mut asked, "").unwrap(), "");
        assert!(confirmed("Delete?", true).unwrap());
    }
}
