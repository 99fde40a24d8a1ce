//! Determines what a script's shebang line starts, as interpreted by execve(2) and env(1). Pure.
//!
//! The kernel passes everything after the interpreter's path as *one* argument, so `#!/usr/bin/env python3 -u` looks
//! for a program named `python3 -u`. With `-S`, env splits the argument by its own rules, and then reads options,
//! variables and the command from the parts.

use std::collections::{BTreeMap, VecDeque};

/// The maximum length of a shebang line that the kernel reads.
pub(crate) const LEN_MAX: usize = 256;

/// The search path if `PATH` is unset, as in glibc's execvp(3).
const PATH_DEFAULT: &[u8] = b"/bin:/usr/bin";

/// The first line of a script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Shebang {
    /// The path of the interpreter.
    pub(crate) interpreter: Vec<u8>,
    /// The interpreter's first argument, which precedes the script's path.
    pub(crate) argument: Option<Vec<u8>>,
}

impl Shebang {
    /// Parses the first bytes of a file. Returns `None` if it is not a script.
    pub(crate) fn parse(head: &[u8]) -> Option<Self> {
        let line = head.strip_prefix(b"#!")?;
        let line = line.split(|byte| matches!(byte, b'\n' | 0)).next().unwrap_or_default();
        let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t');
        let line = trimmed(line, is_blank);
        let end = line.iter().position(is_blank).unwrap_or(line.len());
        let argument = trimmed(&line[end..], is_blank);
        (end > 0).then(|| Self {
            interpreter: line[..end].to_owned(),
            argument: Some(argument.to_owned()).filter(|argument| !argument.is_empty()),
        })
    }

    /// The command that env starts. Returns `None` if the interpreter is not env, or if its arguments are invalid or
    /// name no command.
    pub(crate) fn command(&self, environment: &BTreeMap<&[u8], &[u8]>) -> Option<Command> {
        let name = self.interpreter.rsplit(|byte| *byte == b'/').next()?;
        if name != b"env" {
            return None;
        }
        Env::new(environment).read(self.argument.clone()?)
    }
}

fn trimmed(line: &[u8], is_blank: impl Fn(&u8) -> bool) -> &[u8] {
    let start = line.iter().position(|byte| !is_blank(byte)).unwrap_or(line.len());
    let end = line.iter().rposition(|byte| !is_blank(byte)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// The command that env starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Command {
    /// A name or a path.
    pub(crate) name: Vec<u8>,
    /// The `PATH` in which the name is looked up.
    pub(crate) search: Vec<u8>,
    /// The directory that env changes to first.
    pub(crate) directory: Option<Vec<u8>>,
}

/// The long options of env that require a value. [`OTHERS`] take at most an optional value after `=`.
const WITH_VALUE: [&str; 4] = ["unset", "chdir", "argv0", "split-string"];
const OTHERS: [&str; 7] =
    ["ignore-environment", "null", "debug", "default-signal", "ignore-signal", "block-signal", "list-signal-handling"];

/// A model of env(1), limited to what determines the command.
struct Env<'a> {
    environment: &'a BTreeMap<&'a [u8], &'a [u8]>,
    path: Option<Vec<u8>>,
    directory: Option<Vec<u8>>,
}

impl<'a> Env<'a> {
    fn new(environment: &'a BTreeMap<&'a [u8], &'a [u8]>) -> Self {
        let path = environment.get(&b"PATH"[..]).map(|path| path.to_vec());
        Self { environment, path, directory: None }
    }

    /// Parses the single argument that the kernel passes.
    fn read(mut self, argument: Vec<u8>) -> Option<Command> {
        let mut words = VecDeque::from([argument]);
        while let Some(word) = words.pop_front() {
            match &word[..] {
                b"--" => break,
                b"-" => {
                    self.path = None;
                    break;
                }
                [b'-', b'-', long @ ..] => self.long(long, &mut words)?,
                [b'-', short @ ..] => self.short(short, &mut words)?,
                _ => {
                    words.push_front(word);
                    break;
                }
            }
        }
        let mut name = words.pop_front()?;
        while let Some(at) = name.iter().position(|byte| *byte == b'=') {
            if &name[..at] == b"PATH" {
                self.path = Some(name[at + 1..].to_owned());
            }
            name = words.pop_front()?;
        }
        let search = self.path.unwrap_or_else(|| PATH_DEFAULT.to_owned());
        Some(Command { name, search, directory: self.directory })
    }

    /// Parses a group of short options. The last one may take the rest of the word, or the next word, as its value.
    fn short(&mut self, word: &[u8], words: &mut VecDeque<Vec<u8>>) -> Option<()> {
        for (at, option) in word.iter().enumerate() {
            match option {
                b'i' => self.path = None,
                b'0' | b'v' => {}
                b'u' | b'C' | b'a' | b'S' => {
                    let rest = Some(word[at + 1..].to_owned()).filter(|rest| !rest.is_empty());
                    let value = rest.or_else(|| words.pop_front())?;
                    return self.take(*option, value, words);
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Parses a long option, which may be abbreviated to any unique prefix.
    fn long(&mut self, word: &[u8], words: &mut VecDeque<Vec<u8>>) -> Option<()> {
        let mut parts = word.splitn(2, |byte| *byte == b'=');
        let (name, value) = (parts.next()?, parts.next().map(<[u8]>::to_vec));
        let mut meant = WITH_VALUE.iter().chain(&OTHERS).filter(|known| known.as_bytes().starts_with(name));
        let (option, None) = (meant.next()?, meant.next()) else { return None };
        let letter = match *option {
            "ignore-environment" => {
                self.path = None;
                return Some(());
            }
            "unset" => b'u',
            "chdir" => b'C',
            "argv0" => b'a',
            "split-string" => b'S',
            _ => return Some(()),
        };
        let value = value.or_else(|| words.pop_front())?;
        self.take(letter, value, words)
    }

    fn take(&mut self, option: u8, value: Vec<u8>, words: &mut VecDeque<Vec<u8>>) -> Option<()> {
        match option {
            b'u' if value == b"PATH" => self.path = None,
            b'C' => self.directory = Some(value),
            b'S' => {
                for word in split(&value, self.environment)?.into_iter().rev() {
                    words.push_front(word);
                }
            }
            _ => {}
        }
        Some(())
    }
}

/// Splits text as `env -S` does: at whitespace, with quotes, escapes, variables and comments. Returns `None` if env
/// would reject it.
fn split(text: &[u8], environment: &BTreeMap<&[u8], &[u8]>) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    // `None` between words.
    let mut word: Option<Vec<u8>> = None;
    let mut quote = None;
    let mut bytes = text.iter().copied().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match (byte, quote) {
            (b'\'' | b'"', None) => {
                quote = Some(byte);
                word.get_or_insert_default();
            }
            (_, Some(open)) if byte == open => quote = None,
            (b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c, None) => words.extend(word.take()),
            (b'#', None) if word.is_none() => break,
            (b'\\', Some(b'\'')) => {
                // Inside single quotes, only these two characters can be escaped.
                match text.get(at + 1).copied() {
                    Some(next @ (b'\\' | b'\'')) => {
                        word.get_or_insert_default().push(next);
                        bytes.next();
                    }
                    _ => word.get_or_insert_default().push(byte),
                }
            }
            (b'\\', _) => {
                let (_, escaped) = bytes.next()?;
                let meant = match escaped {
                    b'_' if quote.is_none() => {
                        words.extend(word.take());
                        continue;
                    }
                    b'_' => b' ',
                    // Ignore the rest.
                    b'c' if quote.is_none() => break,
                    b'f' => 0x0c,
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'v' => 0x0b,
                    b'"' | b'#' | b'$' | b'\'' | b'\\' => escaped,
                    _ => return None,
                };
                word.get_or_insert_default().push(meant);
            }
            (b'$', None | Some(b'"')) => {
                let name = text[at + 1..].strip_prefix(b"{")?;
                let name = &name[..name.iter().position(|byte| *byte == b'}')?];
                if let Some(value) = environment.get(name) {
                    word.get_or_insert_default().extend_from_slice(value);
                }
                // Skip the name and both braces.
                bytes.nth(name.len() + 1);
            }
            _ => word.get_or_insert_default().push(byte),
        }
    }
    if quote.is_some() {
        return None;
    }
    words.extend(word);
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shebang(line: &str) -> Shebang {
        Shebang::parse(format!("{line}\nprint(1)\n").as_bytes()).unwrap()
    }

    /// Name, `PATH` and directory.
    fn command(line: &str) -> Option<(String, String, Option<String>)> {
        let variables = [("PATH", "/usr/bin"), ("PY", "python3.12")];
        let environment = variables.map(|(name, value)| (name.as_bytes(), value.as_bytes())).into();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let Command { name, search, directory } = shebang(line).command(&environment)?;
        Some((text(name), text(search), directory.map(text)))
    }

    #[test]
    fn the_kernel_hands_the_rest_of_the_line_on_in_one_piece() {
        let found = |line| {
            let Shebang { interpreter, argument } = shebang(line);
            let text = |bytes| String::from_utf8(bytes).unwrap();
            (text(interpreter), argument.map(text))
        };
        assert_eq!(found("#!/bin/sh"), ("/bin/sh".into(), None));
        assert_eq!(found("#! \t/opt/python3  -u -O \t"), ("/opt/python3".into(), Some("-u -O".into())));
        assert_eq!(found("#!/bin/sh\r"), ("/bin/sh\r".into(), None), "as an editor of Windows leaves it");
        for none in [&b"#!"[..], b"#!  \n/bin/sh", b"print(1)", b""] {
            assert_eq!(Shebang::parse(none), None);
        }
    }

    #[test]
    fn env_starts_what_its_one_argument_names() {
        for (line, name) in [
            ("#!/usr/bin/env python3", Some("python3")),
            // A single name that contains a space.
            ("#!/usr/bin/env python3 -u", Some("python3 -u")),
            ("#!/usr/bin/env -S python3 -u", Some("python3")),
            ("#!/usr/bin/env -S VAR=1 python3", Some("python3")),
            ("#!/usr/bin/env -S A=1 B='x y' \"python3\" -u", Some("python3")),
            ("#!/usr/bin/env -Spython3", Some("python3")),
            ("#!/usr/bin/env -vS python3", Some("python3")),
            ("#!/usr/bin/env --split-string=python3 -u", Some("python3")),
            ("#!/usr/bin/env --split=-u HOME -- python3", Some("python3")),
            ("#!/usr/bin/env -S -u HOME -a other -i python3", Some("python3")),
            ("#!/usr/bin/env -S --ignore-signal=PIPE --block-signal ${PY} -u", Some("python3.12")),
            ("#!/usr/bin/env -S ${UNSET} node # not this", Some("node")),
            (r"#!/usr/bin/env -S my\_ruby", Some("my")),
            (r#"#!/usr/bin/env -S "my\_ruby" x"#, Some("my ruby")),
            (r"#!/usr/bin/env -S 'it\'s\n'", Some(r"it's\n")),
            (r"#!/usr/bin/env -S perl\c -w", Some("perl")),
            // Invalid, or without a command: env reports the error itself.
            ("#!/usr/bin/env -S VAR=1", None),
            ("#!/usr/bin/env -i python3", None),
            ("#!/usr/bin/env -S 'python3", None),
            ("#!/usr/bin/env -S $PY", None),
            ("#!/usr/bin/env -S --no-such-option python3", None),
            ("#!/usr/bin/env", None),
            ("#!/bin/sh -e", None),
        ] {
            assert_eq!(command(line).map(|(name, ..)| name).as_deref(), name, "{line}");
        }
    }

    #[test]
    fn env_looks_where_its_words_say() {
        for (line, search, directory) in [
            ("#!/usr/bin/env node", "/usr/bin", None),
            ("#!/usr/bin/env -S PATH=/opt/node/bin node", "/opt/node/bin", None),
            ("#!/usr/bin/env -S -i node", "/bin:/usr/bin", None),
            ("#!/usr/bin/env -S --unset=PATH node", "/bin:/usr/bin", None),
            ("#!/usr/bin/env -S - PATH=/opt node", "/opt", None),
            ("#!/usr/bin/env -S -C /srv ./node", "/usr/bin", Some("/srv")),
        ] {
            let (_, found, of) = command(line).unwrap();
            assert_eq!((found.as_str(), of.as_deref()), (search, directory), "{line}");
        }
    }
}
