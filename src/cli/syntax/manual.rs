//! Parses every command in the manual.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};

use super::help;

fn pages(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let all = paths.flat_map(|path| if path.is_dir() { pages(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|it| it == "md")).collect()
}

/// The simple commands of a line of shell, without redirections. Expansions stay as they are written.
fn commands(line: &str) -> Vec<Vec<String>> {
    let (mut all, mut word, mut quote) = (vec![Vec::new()], None::<String>, None);
    for c in line.chars().chain([' ']) {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '\'' | '"') => (quote, word) = (Some(c), word.or(Some(String::new()))),
            (None, '#') if word.is_none() => break,
            (None, ' ' | '|' | '&' | ';' | '(' | ')' | '<' | '>') => {
                // A word that touches a redirection is its file descriptor.
                all.last_mut().unwrap().extend(word.take().filter(|_| c != '>'));
                all.extend((c != ' ').then(Vec::new));
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    let of_narun = |words: Vec<String>| {
        let start = words.iter().position(|word| !["$", "until", "do", "if"].contains(&word.as_str()))?;
        (words[start] == "narun").then(|| words[start..].to_vec())
    };
    all.into_iter().filter_map(of_narun).collect()
}

/// Each command of a page, and whether it is in a block. One in a sentence may be incomplete.
fn commands_of(page: &str) -> Vec<(Vec<String>, bool)> {
    let mut found = Vec::new();
    for (index, part) in page.replace("\\\n", " ").split("```").enumerate() {
        let is_block = index % 2 == 1;
        let lines: Vec<String> = match part.split_once('\n') {
            Some(("sh", lines)) if is_block => lines.lines().map(str::to_owned).collect(),
            Some(("console", lines)) => lines.lines().filter(|it| it.starts_with("$ ")).map(str::to_owned).collect(),
            _ if is_block => Vec::new(),
            _ => part.split('`').skip(1).step_by(2).map(|span| span.replace('\n', " ")).collect(),
        };
        found.extend(lines.iter().flat_map(|line| commands(line)).map(|words| (words, is_block)));
    }
    found
}

fn is_placeholder(word: &str) -> bool {
    word.contains('$') || word.contains("...") || !word.contains(char::is_lowercase)
}

fn mistake(words: &[String], is_whole: bool) -> Option<clap::Error> {
    let error = help::command().try_get_matches_from(words).err()?;
    let is_about_placeholder = |kind| error.get(kind).is_some_and(|value| is_placeholder(&value.to_string()));
    let is_expected = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => is_about_placeholder(ContextKind::InvalidValue),
        ErrorKind::InvalidSubcommand => is_about_placeholder(ContextKind::InvalidSubcommand),
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !is_whole,
        _ => false,
    };
    (!is_expected).then_some(error)
}

#[test]
fn every_command_of_the_manual_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (mut count, mut errors) = (0, Vec::new());
    for path in pages(&root.join("docs")).into_iter().chain([root.join("README.md")]) {
        for (words, is_whole) in commands_of(&fs::read_to_string(&path).unwrap()) {
            count += 1;
            errors.extend(mistake(&words, is_whole).map(|it| format!("{}: {words:?}: {it}", path.display())));
        }
    }
    assert!(errors.is_empty() && count > 500, "of {count} commands:\n{}", errors.join("\n"));
}

#[test]
fn mistakes_in_blocks_and_sentences_are_found() {
    let page = "`narun service\nscael`, `narun up --env`\n```sh\nx=$(narun logs web --tial 1) && narun why # a\n```\n";
    let found: Vec<_> = commands_of(page).iter().map(|(words, is_whole)| mistake(words, *is_whole).is_some()).collect();
    assert_eq!(found, [true, false, true, true]);
}
