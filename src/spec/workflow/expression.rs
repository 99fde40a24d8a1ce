//! Expressions in workflows: `steps.build.outputs.version == '2'`. Pure.
//!
//! Every value is a string. The empty string, `false` and missing values are false.
//!
//! ```text
//! or    = and { "||" and }
//! and   = equal { "&&" equal }
//! equal = one [ ("==" | "!=") one ]
//! one   = "!" one | "(" or ")" | 'text' | number | function "(" or "," or ")" | name { "." name }
//! ```

use std::fmt;

/// Longest expression, in bytes.
const LEN_MAX: usize = 4 << 10;

/// How deep parentheses and `!` may be nested.
const DEPTH_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expression {
    /// A string literal.
    Text(String),
    /// The value with this name.
    Name(Vec<String>),
    Not(Box<Expression>),
    /// Whether both operands are the same string.
    Equal(Box<Expression>, Box<Expression>),
    /// The first operand that is false, or else the last.
    And(Vec<Expression>),
    /// The first operand that is true, or else the last.
    Or(Vec<Expression>),
    /// Whether the second string is part of the first. Letter case matters, as it does for `==`.
    Call(Function, Box<Expression>, Box<Expression>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Function {
    Contains,
    StartsWith,
    EndsWith,
}

impl Function {
    fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "contains" => Some(Self::Contains),
            "startswith" => Some(Self::StartsWith),
            "endswith" => Some(Self::EndsWith),
            _ => None,
        }
    }

    fn holds(self, text: &str, part: &str) -> bool {
        match self {
            Self::Contains => text.contains(part),
            Self::StartsWith => text.starts_with(part),
            Self::EndsWith => text.ends_with(part),
        }
    }
}

/// Resolves the names in an expression.
pub trait Scope {
    /// Returns `None` if the name has no value.
    fn value(&self, name: &[String]) -> Option<String>;
}

impl Expression {
    /// Parses an expression, optionally wrapped in `${{ }}`. The error is human-readable.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > LEN_MAX {
            return Err(format!("the expression is {} bytes long, expected at most {LEN_MAX}", text.len()));
        }
        let mut reader = Reader { words: words(unwrapped(text))?, at: 0, depth: 0 };
        let expression = reader.or()?;
        match reader.words.get(reader.at) {
            None => Ok(expression),
            Some(word) => Err(format!("unexpected `{word}`")),
        }
    }

    /// Evaluates the expression.
    pub fn value(&self, scope: &dyn Scope) -> String {
        let flag = |is_true: bool| is_true.to_string();
        match self {
            Self::Text(text) => text.clone(),
            Self::Name(name) => scope.value(name).unwrap_or_default(),
            Self::Not(one) => flag(!one.is_true(scope)),
            Self::Equal(one, other) => flag(one.value(scope) == other.value(scope)),
            Self::And(all) => last_or(all, scope, |value| !is_true(value)),
            Self::Or(all) => last_or(all, scope, is_true),
            Self::Call(function, text, part) => flag(function.holds(&text.value(scope), &part.value(scope))),
        }
    }

    /// Whether the expression evaluates to true.
    pub fn is_true(&self, scope: &dyn Scope) -> bool {
        is_true(&self.value(scope))
    }

    /// All comparisons of a name with a string literal.
    pub fn comparisons(&self) -> Vec<(&[String], &str)> {
        match self {
            Self::Text(_) | Self::Name(_) => Vec::new(),
            Self::Not(one) => one.comparisons(),
            Self::Equal(one, other) => match (&**one, &**other) {
                (Self::Name(name), Self::Text(text)) | (Self::Text(text), Self::Name(name)) => vec![(name, text)],
                (one, other) => [one.comparisons(), other.comparisons()].concat(),
            },
            Self::And(all) | Self::Or(all) => all.iter().flat_map(Self::comparisons).collect(),
            Self::Call(_, one, other) => [one.comparisons(), other.comparisons()].concat(),
        }
    }

    /// All names in the expression.
    pub fn names(&self) -> Vec<&[String]> {
        match self {
            Self::Text(_) => Vec::new(),
            Self::Name(name) => vec![name],
            Self::Not(one) => one.names(),
            Self::Equal(one, other) | Self::Call(_, one, other) => [one.names(), other.names()].concat(),
            Self::And(all) | Self::Or(all) => all.iter().flat_map(Self::names).collect(),
        }
    }

    /// The names and literals whose truth a condition tests directly, without comparing them.
    pub fn tested(&self) -> Vec<&Self> {
        match self {
            Self::Text(_) | Self::Name(_) => vec![self],
            Self::Not(one) => one.tested(),
            Self::Equal(..) | Self::Call(..) => Vec::new(),
            Self::And(all) | Self::Or(all) => all.iter().flat_map(Self::tested).collect(),
        }
    }

    /// Whether the expression calls a function, which versions before 0.13 cannot parse.
    pub fn has_call(&self) -> bool {
        match self {
            Self::Text(_) | Self::Name(_) => false,
            Self::Not(one) => one.has_call(),
            Self::Equal(one, other) => one.has_call() || other.has_call(),
            Self::And(all) | Self::Or(all) => all.iter().any(Self::has_call),
            Self::Call(..) => true,
        }
    }
}

/// An expression without its optional `${{ }}`.
pub(super) fn unwrapped(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix("${{").and_then(|rest| rest.strip_suffix("}}")).unwrap_or(text)
}

/// The first value that satisfies `is_wanted`, or else the last value.
fn last_or(all: &[Expression], scope: &dyn Scope, is_wanted: impl Fn(&str) -> bool) -> String {
    let mut value = String::new();
    for one in all {
        value = one.value(scope);
        if is_wanted(&value) {
            break;
        }
    }
    value
}

fn is_true(value: &str) -> bool {
    !matches!(value, "" | "false")
}

/// Parses the `${{ }}` expressions in a text.
pub fn in_text(text: &str) -> Result<Vec<Expression>, String> {
    parts(text)?.into_iter().filter_map(|part| part.err()).map(Expression::parse).collect()
}

/// Replaces the expressions in a text with their values.
pub fn filled(text: &str, scope: &dyn Scope) -> Result<String, String> {
    filled_with(text, |expression| expression.value(scope))
}

/// Replaces each expression in a text with the result of `value`.
pub fn filled_with(text: &str, value: impl Fn(&Expression) -> String) -> Result<String, String> {
    let mut filled = String::new();
    for part in parts(text)? {
        match part {
            Ok(plain) => filled.push_str(plain),
            Err(expression) => filled.push_str(&value(&Expression::parse(expression)?)),
        }
    }
    Ok(filled)
}

/// Splits a text into literal parts (`Ok`) and the contents of `${{ }}` (`Err`).
fn parts(text: &str) -> Result<Vec<Result<&str, &str>>, String> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some((before, behind)) = rest.split_once("${{") {
        let (inner, after) = behind.split_once("}}").ok_or("`${{` without `}}`")?;
        parts.extend([Ok(before), Err(inner)]);
        rest = after;
    }
    parts.push(Ok(rest));
    Ok(parts)
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Word {
    Sign(&'static str),
    Text(String),
    Name(String),
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sign(sign) => f.write_str(sign),
            Self::Text(text) => write!(f, "'{text}'"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

const SIGNS: [&str; 9] = ["==", "!=", "&&", "||", "!", "(", ")", ".", ","];

fn words(text: &str) -> Result<Vec<Word>, String> {
    let (mut words, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let len = if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            words.push(Word::Sign(sign));
            sign.len()
        } else if first == '\'' || first == '"' {
            let end = rest[1..].find(first).ok_or_else(|| format!("the string {rest} has no closing quote"))?;
            words.push(Word::Text(rest[1..=end].to_owned()));
            end + 2
        } else if is_of_name(first) {
            let len = rest.find(|c| !is_of_name(c)).unwrap_or(rest.len());
            // A dot in a number is part of the number.
            let is_number = |text: &str| text.parse::<f64>().is_ok();
            let longer = rest.find(|c| !is_of_name(c) && c != '.').unwrap_or(rest.len());
            if first.is_ascii_digit() && is_number(&rest[..longer]) {
                words.push(Word::Text(rest[..longer].to_owned()));
                longer
            } else {
                words.push(Word::Name(rest[..len].to_owned()));
                len
            }
        } else {
            let hint = match first {
                '$' | '{' | '}' => "; write one expression, without `${{ }}` around its parts",
                '=' => "; use `==` to compare",
                '&' => "; use `&&` for logical and",
                '|' => "; use `||` for logical or",
                '<' | '>' => "; values are strings, and can only be compared with `==` and `!=`",
                _ => "",
            };
            return Err(format!("invalid character `{}` in expression{hint}", first.escape_debug()));
        };
        rest = rest[len..].trim_start();
    }
    Ok(words)
}

fn is_of_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '-'
}

struct Reader {
    words: Vec<Word>,
    at: usize,
    depth: usize,
}

impl Reader {
    fn takes(&mut self, sign: &str) -> bool {
        let is_next = matches!(self.words.get(self.at), Some(Word::Sign(next)) if *next == sign);
        self.at += usize::from(is_next);
        is_next
    }

    fn or(&mut self) -> Result<Expression, String> {
        let mut all = vec![self.and()?];
        while self.takes("||") {
            all.push(self.and()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expression::Or(all) })
    }

    fn and(&mut self) -> Result<Expression, String> {
        let mut all = vec![self.equal()?];
        while self.takes("&&") {
            all.push(self.equal()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expression::And(all) })
    }

    fn equal(&mut self) -> Result<Expression, String> {
        let one = self.one()?;
        let is_equal = self.takes("==");
        if !is_equal && !self.takes("!=") {
            return Ok(one);
        }
        let equal = Expression::Equal(Box::new(one), Box::new(self.one()?));
        Ok(if is_equal { equal } else { Expression::Not(Box::new(equal)) })
    }

    fn one(&mut self) -> Result<Expression, String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(format!("the expression is nested more than {DEPTH_MAX} levels deep"));
        }
        let one = self.unnested();
        self.depth -= 1;
        one
    }

    fn unnested(&mut self) -> Result<Expression, String> {
        if self.takes("!") {
            return Ok(Expression::Not(Box::new(self.one()?)));
        }
        if self.takes("(") {
            let inner = self.or()?;
            return if self.takes(")") { Ok(inner) } else { Err("`(` without `)`".to_owned()) };
        }
        let word = self.words.get(self.at).cloned();
        self.at += 1;
        match word {
            Some(Word::Text(text)) => Ok(Expression::Text(text)),
            Some(Word::Name(word)) if word == "true" || word == "false" => Ok(Expression::Text(word)),
            Some(Word::Name(first)) => {
                let mut name = vec![first];
                while self.takes(".") {
                    match self.words.get(self.at) {
                        Some(Word::Name(next) | Word::Text(next)) => name.push(next.clone()),
                        _ => return Err(format!("expected a name after `{}.`", name.join("."))),
                    }
                    self.at += 1;
                }
                if self.takes("(") { self.call(&name.join(".")) } else { Ok(Expression::Name(name)) }
            }
            Some(sign @ Word::Sign(_)) => Err(format!("unexpected `{sign}`")),
            None => Err("unexpected end of expression".to_owned()),
        }
    }

    /// Reads the arguments of a function, after the opening parenthesis.
    fn call(&mut self, name: &str) -> Result<Expression, String> {
        let function = Function::named(name).ok_or_else(|| no_function(name))?;
        let mut argument = |end: &str| {
            let argument = Box::new(self.or()?);
            let wrong = || format!("`{name}` takes two arguments, as in `{name}(inputs.ref, 'v')`");
            self.takes(end).then_some(argument).ok_or_else(wrong)
        };
        Ok(Expression::Call(function, argument(",")?, argument(")")?))
    }
}

/// The error for a function that other tools have, with the alternative to use.
fn no_function(name: &str) -> String {
    let instead = match name {
        "always" | "cancelled" | "failure" => {
            "; use `always: true` to run a step after a failure, and `steps.NAME.state == 'failed'` to test for one"
        }
        "success" => "; a step runs only if the steps before it have succeeded, unless it has `always: true`",
        _ => "; the functions are `contains`, `startsWith` and `endsWith`",
    };
    format!("there is no function `{name}`{instead}")
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Known;

    impl Scope for Known {
        fn value(&self, name: &[String]) -> Option<String> {
            let value = match name.join(".").as_str() {
                "inputs.env" => "prod",
                "steps.a-b.outputs.n" => "2",
                "steps.x.state" => "failed",
                _ => return None,
            };
            Some(value.to_owned())
        }
    }

    #[test]
    fn expressions_have_the_value_that_people_expect() {
        for (text, value) in [
            ("inputs.env == 'prod'", "true"),
            ("${{ inputs.env != \"prod\" }}", "false"),
            ("steps.a-b.outputs.n==2 && !inputs.nothing", "true"),
            ("inputs.nothing || 'other'", "other"),
            ("!(inputs.env == 'prod' && steps.x.state == 'failed') || false", "false"),
            ("1.50", "1.50"),
            ("inputs.env", "prod"),
            ("contains(inputs.env, 'ro') && startsWith(inputs.env, 'p') && endswith(inputs.env, 'd')", "true"),
            ("startsWith(inputs.env, 'r') || endsWith(inputs.env, 'o') || contains(inputs.env, 'RO')", "false"),
            ("!contains(inputs.nothing || 'a,b', ',') == false", "true"),
        ] {
            assert_eq!(Expression::parse(text).unwrap().value(&Known), value, "{text}");
        }
    }

    #[test]
    fn what_is_none_is_refused_with_its_reason() {
        for (text, reason) in [
            ("", "unexpected end of expression"),
            ("inputs.env = 'a'", "`==`"),
            ("inputs. == 'a'", "expected a name after `inputs.`"),
            ("success()", "no function `success`"),
            ("failure() || always()", "`steps.NAME.state == 'failed'`"),
            ("(a", "without `)`"),
            ("contains(a)", "takes two arguments"),
            ("contains(a, b, c)", "takes two arguments"),
            ("format(a, b)", "the functions are"),
            (&"contains(".repeat(100), "nested"),
            ("a b", "unexpected `b`"),
            ("'a", "no closing quote"),
            (&"!".repeat(100), "nested"),
        ] {
            let told = Expression::parse(text).unwrap_err();
            assert!(told.contains(reason), "{text}: {told}");
        }
    }

    #[test]
    fn texts_are_filled_in() {
        assert_eq!(filled("a ${{ inputs.env }} b ${{steps.a-b.outputs.n}}", &Known).unwrap(), "a prod b 2");
        assert_eq!(filled("$HOME {{ x }}", &Known).unwrap(), "$HOME {{ x }}");
        filled("${{ inputs.env", &Known).unwrap_err();
        assert_eq!(in_text("${{ a.b }}${{ c }}").unwrap().len(), 2);
    }
}
