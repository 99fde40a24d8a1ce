//! Reads `calls.txt`, whose header describes the format.

/// Commands with one of these words change nothing.
const READING: &str =
    "audit endpoints events history info list list-images logs runs show status top transfers usage why";

#[derive(Default)]
pub(super) struct List {
    /// The names and contents of the files that calls use.
    pub(super) files: Vec<(String, String)>,
    pub(super) calls: Vec<Call>,
}

#[derive(Default)]
pub(super) struct Call {
    pub(super) line: usize,
    /// Whether 0.12.1 lacks something that the call uses.
    pub(super) needs_0_13: bool,
    pub(super) may_fail: bool,
    /// `narun`, or an HTTP method.
    pub(super) verb: String,
    /// The arguments, or the path and the body.
    pub(super) rest: String,
    clauses: Vec<(String, String)>,
    pub(super) allowances: Vec<Allowance>,
}

/// A difference that is allowed, and expected.
pub(super) struct Allowance {
    /// The names of the comparisons in which it occurs.
    pub(super) comparisons: Vec<String>,
    /// `code`, or a path in the output with everything below it.
    pub(super) what: String,
}

impl List {
    pub(super) fn read() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/released/calls.txt");
        let mut list = Self::default();
        for (index, line) in std::fs::read_to_string(path).expect("the list of calls").lines().enumerate() {
            match split(line.trim()) {
                ("" | "#", _) => {}
                ("file", rest) => {
                    let (name, content) = split(rest);
                    list.files.push((name.to_owned(), content.replace("\\n", "\n") + "\n"));
                }
                ("differs", rest) => {
                    let (head, _reason) = rest.split_once(": ").unwrap_or_else(|| panic!("no reason in `{line}`"));
                    let (comparisons, what) = split(head);
                    let comparisons = comparisons.split(',').map(str::to_owned).collect();
                    let call = list.calls.last_mut().expect("a call before its allowances");
                    call.allowances.push(Allowance { comparisons, what: what.to_owned() });
                }
                _ => list.calls.push(Call::parse(index + 1, line)),
            }
        }
        list
    }
}

impl Call {
    fn parse(line: usize, text: &str) -> Self {
        let (marks, text) = text.split_at(text.find(char::is_alphabetic).expect("a call"));
        let mut parts = text.split(" | ").map(split).map(|(word, rest)| (word.to_owned(), rest.to_owned()));
        let (verb, rest) = parts.next().expect("a first part");
        let clauses: Vec<(String, String)> = parts.collect();
        for (name, _) in &clauses {
            let known =
                ["on", "save", "until", "same", "depth", "varies", "input", "as", "websocket", "serves", "ends"];
            assert!(known.contains(&name.as_str()), "line {line}: unknown clause `{name}`");
        }
        let (needs_0_13, may_fail) = (marks.contains('+'), marks.contains('!'));
        Self { line, needs_0_13, may_fail, verb, rest, clauses, allowances: Vec::new() }
    }

    /// The arguments of the clauses with this name.
    pub(super) fn clauses<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.clauses.iter().filter(move |(known, _)| known == name).map(|(_, rest)| rest.as_str())
    }

    pub(super) fn clause<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.clauses(name).next()
    }

    pub(super) fn is_repeatable(&self) -> bool {
        let is_reading = |word: &str| READING.split(' ').any(|known| known == word);
        self.verb == "GET" || (self.verb == "narun" && self.rest.split(' ').take(3).any(is_reading))
    }

    /// Whether this calls a command, such as `token rule add`.
    pub(super) fn is_of_command(&self, command: &str) -> bool {
        self.verb == "narun" && format!("{} ", self.rest).starts_with(&format!("{command} "))
    }

    /// Whether this calls an operation, whose path may have parameters such as `{name}`.
    pub(super) fn is_of_operation(&self, method: &str, template: &str) -> bool {
        let path = self.rest.split([' ', '?']).next().unwrap_or_default();
        let is_match = |(part, wanted): (&str, &str)| part == wanted || wanted.starts_with('{');
        self.verb.eq_ignore_ascii_case(method)
            && path.split('/').count() == template.split('/').count()
            && path.split('/').zip(template.split('/')).all(is_match)
    }
}

/// The first word of a text, and the rest.
pub(super) fn split(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}
