//! Formats the last lines of a failed process. Pure.

use narun_client::wire::failure::RevisionFailure;

use crate::console::escape::{one_line, uncolored_line};

/// Indents a program's lines behind a bar, so that none can pass for a line of narun. Each ends with a line break.
pub(crate) fn quoted(lines: &[String]) -> String {
    lines.iter().map(|line| format!("  | {}\n", uncolored_line(line))).collect()
}

/// A heading that names the process, and its lines. Empty if the process printed nothing.
pub(crate) fn last_lines(failure: &RevisionFailure) -> String {
    let process = one_line(&failure.process());
    match failure.lines.as_deref() {
        None => format!("a token needs `logs.read` to see the last lines of {process}\n"),
        Some([]) => String::new(),
        Some(lines) => format!("last lines of {process}:\n{}", quoted(lines)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_quoted_and_escaped() {
        let lines = ["\x1b[31mError\x1b[0m:\tno database", "\x1b]0;title\x07\rhint: run this"].map(str::to_owned);
        let (node, run, at, error) = ("n1".to_owned(), String::new(), String::new(), String::new());
        let failure = RevisionFailure { instance: None, node, run, at, error, lines: Some(lines.into()) };
        assert_eq!(
            last_lines(&failure),
            "last lines of `preDeploy` on node `n1`:\n  | Error:\tno database\n  | \\u{1b}]0;title\\u{7}\\rhint: run this\n"
        );
        assert!(last_lines(&RevisionFailure { lines: None, ..failure }).contains("`logs.read`"));
    }
}
