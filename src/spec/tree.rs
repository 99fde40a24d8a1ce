//! Parses YAML and JSON into an unvalidated tree. Pure.
//!
//! The tree keeps what the libraries' own value types discard: duplicate fields, and each scalar as it was written, so
//! that `tag: 1.10` stays `1.10` and `value: 0x1F` does not become `31`. It never interprets fields; `check` does that.

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};
use serde_json::{Map, Value};

use crate::{json, syntax};

/// Maximum size of a specification, in bytes. A large one (hundreds of variables) is a few dozen kilobytes. Every node
/// stores and relays every specification, so it is not a place for data.
pub const WRITTEN_LEN_MAX: usize = 1 << 20;

/// Maximum tree size, counting one per node and one per byte of text. Without aliases, a text of [`WRITTEN_LEN_MAX`]
/// stays below twice its length; with aliases, a short text could exhaust memory.
const TREE_SIZE_MAX: usize = 4 * WRITTEN_LEN_MAX;

// Parts of two errors that `syntax` recognizes. The YAML parser returns custom errors only as text.
pub(crate) const ALIASES_GROW: &str = "aliases grow";
pub(crate) const NOT_A_NAME: &str = "for the name of a field";

/// Maximum cost of parsing YAML, in opening brackets times bytes. The parser rescans every open bracket for each token,
/// so one mebibyte could take minutes; this limit takes three seconds at worst. It still allows 200 KiB with two
/// thousand brackets, as when a variable contains JSON. JSON input has no such limit.
const YAML_COST_MAX: usize = 1 << 29;

/// Maximum number of unquoted scalars that start with a colon, such as `:8080`. Each one costs another parse.
const COLONS_MAX: usize = 64;

/// The tags of a Compose file. A tagged value becomes a map with the tag as its only key.
pub(crate) const COMPOSE_TAGS: [&str; 2] = ["!reset", "!override"];

/// One node of the tree.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Node {
    /// Equivalent to omitting the field.
    Null,
    /// `true` or `false`.
    Flag(bool, AsWritten),
    /// An integer. Values beyond `i128` saturate at its maximum, which no field accepts.
    Whole(i128, AsWritten),
    /// A number with a fraction or an exponent.
    Fraction(f64, AsWritten),
    /// Text, quoted or not.
    Text(String),
    List(Vec<Node>),
    /// Fields in the order written, including duplicates.
    Map(Fields),
}

/// The source text of a scalar that is not a string, if the format preserves it.
pub(crate) type AsWritten = Option<String>;

/// The fields of a map, in the order written.
pub(crate) type Fields = Vec<(String, Node)>;

/// Why a text cannot be parsed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum TreeError {
    #[error("the specification is {0} bytes long; the limit is {WRITTEN_LEN_MAX}")]
    TooLong(usize),
    #[error("the specification is empty")]
    Empty,
    #[error("found several YAML documents (separated by `---`), expected one")]
    SeveralDocuments,
    #[error("too many brackets for YAML of {0} bytes; write it as JSON, or without `[` and `{{`")]
    TooManyBrackets(usize),
    #[error("neither YAML nor JSON: {0}")]
    Syntax(String),
    /// The diagnosed cause of a YAML syntax error.
    #[error("{0}")]
    Cause(String),
}

impl Node {
    /// Parses YAML or JSON. Text that starts like JSON is parsed as JSON first, and then as YAML, which allows unquoted
    /// strings.
    pub(crate) fn read(text: &str) -> Result<Self, TreeError> {
        if text.len() > WRITTEN_LEN_MAX {
            return Err(TreeError::TooLong(text.len()));
        }
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let Some(strict) = json::strict(text) else { return Self::read_yaml(text, false) };
        match Self::read_json(&strict.text) {
            Ok(mut tree) => {
                tree.note_numbers(&mut strict.numbers.into_iter());
                Ok(tree)
            }
            Err(error) if strict.has_comments => Err(error),
            Err(error) => Self::read_yaml(text, false).map_err(|_| error),
        }
    }

    /// Parses a Compose file, in which [`COMPOSE_TAGS`] are allowed, and `010` and `1_000` are numbers.
    pub(crate) fn read_compose(text: &str) -> Result<Self, TreeError> {
        if text.len() > WRITTEN_LEN_MAX {
            return Err(TreeError::TooLong(text.len()));
        }
        Self::read_yaml(text, true)
    }

    fn read_yaml(text: &str, is_compose: bool) -> Result<Self, TreeError> {
        let cost = yaml_cost(text);
        if cost > YAML_COST_MAX {
            return Err(TreeError::TooManyBrackets(text.len()));
        }
        let mut text = Cow::Borrowed(text);
        let mut spent = cost;
        for _ in 0..COLONS_MAX {
            let error = match Self::read_document(&text, is_compose) {
                Err(Unread::Syntax(error)) => error,
                Err(Unread::Tree(error)) => return Err(error),
                Ok(tree) => return Ok(tree),
            };
            // `[--listen, :8080]` is valid YAML 1.2, but the library implements 1.1, which requires quotes.
            let quoted = syntax::quoted_colon(&text, &error).filter(|_| spent.saturating_add(cost) <= YAML_COST_MAX);
            let Some(quoted) = quoted else { return Err(syntax::explained(&text, &error)) };
            text = Cow::Owned(quoted);
            spent += cost;
        }
        Err(TreeError::Cause(format!("more than {COLONS_MAX} values start with a colon; put them in quotes")))
    }

    /// Parses the only non-empty document. A `---` may precede or follow it.
    fn read_document(text: &str, is_compose: bool) -> Result<Self, Unread> {
        let left = Cell::new(TREE_SIZE_MAX);
        let mut found: Option<(usize, Node)> = None;
        for (position, document) in serde_norway::Deserializer::from_str(text).enumerate() {
            found = match (found, Seed { left: &left, compose: is_compose.then_some(text) }.deserialize(document)) {
                (found, Ok(Node::Null)) => found,
                (None, Ok(tree)) => Some((position, tree)),
                (Some(_), Ok(_)) => return Err(TreeError::SeveralDocuments.into()),
                // Unrelated text follows a scalar. The first error is that the document is not a map.
                (Some((_, first @ Node::Text(_))), Err(_)) => return Ok(first),
                (_, Err(error)) => return Err(Unread::Syntax(error)),
            };
        }
        let Some((position, mut tree)) = found else { return Err(TreeError::Empty.into()) };
        if let Some(again) = serde_norway::Deserializer::from_str(text).nth(position).filter(|_| !is_compose) {
            AsWrittenSeed(&mut tree).deserialize(again).map_err(Unread::Syntax)?;
        }
        Ok(tree)
    }

    /// Records the source text of the numbers, in order.
    fn note_numbers(&mut self, numbers: &mut impl Iterator<Item = String>) {
        match self {
            Node::Whole(_, written) | Node::Fraction(_, written) => *written = numbers.next(),
            Node::List(list) => list.iter_mut().for_each(|node| node.note_numbers(numbers)),
            Node::Map(fields) => fields.iter_mut().for_each(|(_, node)| node.note_numbers(numbers)),
            Node::Null | Node::Flag(..) | Node::Text(_) => {}
        }
    }

    /// Whether the tree contains a string that its source `text` tags as `!!binary`, which the library returns
    /// undecoded.
    pub(crate) fn has_binary(&self, text: &str) -> bool {
        let marked = syntax::marked_binary(text);
        !marked.is_empty() && self.any_text(&|value| marked.contains(syntax::base64_beginning(value)))
    }

    /// Whether any string in the tree satisfies `is_such`.
    fn any_text(&self, is_such: &impl Fn(&str) -> bool) -> bool {
        match self {
            Node::Text(value) => is_such(value),
            Node::List(list) => list.iter().any(|node| node.any_text(is_such)),
            Node::Map(fields) => fields.iter().any(|(_, node)| node.any_text(is_such)),
            Node::Null | Node::Flag(..) | Node::Whole(..) | Node::Fraction(..) => false,
        }
    }

    /// Parses only JSON: the stored form, and the few texts that are JSON but not YAML (escaped surrogate pairs).
    pub(crate) fn read_json(text: &str) -> Result<Self, TreeError> {
        let mut reader = serde_json::Deserializer::from_str(text);
        let tree = Seed { left: &Cell::new(TREE_SIZE_MAX), compose: None }.deserialize(&mut reader);
        tree.and_then(|tree| reader.end().map(|()| tree)).map_err(|e| TreeError::Syntax(e.to_string()))
    }

    /// The value of a string, or the source text of a number or boolean.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Node::Text(text) => Some(text),
            Node::Flag(_, written) | Node::Whole(_, written) | Node::Fraction(_, written) => written.as_deref(),
            Node::Null | Node::List(_) | Node::Map(_) => None,
        }
    }

    pub(crate) fn fields(&self) -> Option<&Fields> {
        if let Node::Map(fields) = self { Some(fields) } else { None }
    }

    /// Describes the node for a "found …" message.
    pub(crate) fn described(&self) -> String {
        match self {
            Node::Null => "nothing".to_owned(),
            Node::Flag(flag, written) => {
                format!("`{}`", shortened(written.as_deref().unwrap_or(if *flag { "true" } else { "false" })))
            }
            Node::Whole(number, written) => {
                format!("`{}`", shortened(&written.clone().unwrap_or_else(|| number.to_string())))
            }
            Node::Fraction(number, written) => {
                format!("`{}`", shortened(&written.clone().unwrap_or_else(|| number.to_string())))
            }
            Node::Text(text) if text.is_empty() => "empty text".to_owned(),
            Node::Text(text) => format!("text `{}`", shortened(text)),
            Node::List(_) => "a list".to_owned(),
            Node::Map(_) => "a map".to_owned(),
        }
    }
}

/// The worst-case cost of parsing `text` as YAML.
fn yaml_cost(text: &str) -> usize {
    text.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count().saturating_mul(text.len())
}

/// Whether `text` is within the cost limit for YAML.
pub(crate) fn is_cheap_yaml(text: &str) -> bool {
    yaml_cost(text) <= YAML_COST_MAX
}

/// The field `name`, if it is present and not null. Of duplicates, returns the first; the second has already been
/// reported.
pub(crate) fn field<'a>(fields: &'a [(String, Node)], name: &str) -> Option<&'a Node> {
    fields.iter().find(|(key, _)| key == name).map(|(_, node)| node).filter(|node| **node != Node::Null)
}

pub(crate) fn text<'a>(fields: &'a [(String, Node)], name: &str) -> Option<&'a str> {
    field(fields, name).and_then(Node::text)
}

pub(crate) fn whole(fields: &[(String, Node)], name: &str) -> Option<u64> {
    if let Node::Whole(number, _) = field(fields, name)? { u64::try_from(*number).ok() } else { None }
}

pub(crate) fn flag(fields: &[(String, Node)], name: &str) -> Option<bool> {
    if let Node::Flag(flag, _) = field(fields, name)? { Some(*flag) } else { None }
}

/// The entries of the field `name`; none if it is not a list.
pub(crate) fn list<'a>(fields: &'a [(String, Node)], name: &str) -> &'a [Node] {
    if let Some(Node::List(list)) = field(fields, name) { list } else { &[] }
}

/// A map of the fields that have a value, for the stored form.
pub(crate) fn present<const N: usize>(fields: [(&str, Option<Value>); N]) -> Map<String, Value> {
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// Escapes and truncates `text` for quoting in a message.
pub(crate) fn shortened(text: &str) -> String {
    /// Long enough to recognise a value by, short enough for a line of a terminal.
    const QUOTED_LEN_MAX: usize = 40;
    let mut quoted: String = text.chars().take(QUOTED_LEN_MAX).flat_map(char::escape_debug).collect();
    if text.chars().nth(QUOTED_LEN_MAX).is_some() {
        quoted.push('…');
    }
    quoted
}

/// Why a document was not read.
enum Unread {
    /// A YAML syntax error.
    Syntax(serde_norway::Error),
    Tree(TreeError),
}

impl From<TreeError> for Unread {
    fn from(error: TreeError) -> Self {
        Self::Tree(error)
    }
}

/// Builds a tree within the size budget `left`.
#[derive(Clone, Copy)]
struct Seed<'a> {
    left: &'a Cell<usize>,
    /// The source text, if it is a Compose file.
    compose: Option<&'a str>,
}

impl Seed<'_> {
    fn spend<E: de::Error>(self, size: usize) -> Result<(), E> {
        let left = self.left.get().checked_sub(size);
        self.left.set(left.ok_or_else(|| E::custom(format!("its {ALIASES_GROW} to more than {TREE_SIZE_MAX} bytes")))?);
        Ok(())
    }

    fn scalar<E: de::Error>(self, node: Node) -> Result<Node, E> {
        self.spend(1)?;
        Ok(node)
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, a number, a list or a map")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Node, E> {
        self.scalar(Node::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Node, E> {
        // The YAML parser represents an empty document this way.
        self.visit_unit()
    }

    fn visit_bool<E: de::Error>(self, flag: bool) -> Result<Node, E> {
        self.scalar(Node::Flag(flag, Some(flag.to_string())))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Node, E> {
        self.visit_i128(i128::from(number))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Node, E> {
        self.visit_i128(i128::from(number))
    }

    fn visit_i128<E: de::Error>(self, number: i128) -> Result<Node, E> {
        self.scalar(Node::Whole(number, Some(number.to_string())))
    }

    fn visit_u128<E: de::Error>(self, number: u128) -> Result<Node, E> {
        let written = Some(number.to_string());
        self.scalar(Node::Whole(i128::try_from(number).unwrap_or(i128::MAX), written))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<Node, E> {
        // The source text (`1.10`) cannot be recovered from the number. The second pass adds it.
        self.scalar(Node::Fraction(number, None))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Node, E> {
        self.spend(1 + text.len())?;
        Ok(Node::Text(text.to_owned()))
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Node, E> {
        // The parser does not report quotes, but it lends a part of the source.
        let before =
            self.compose.and_then(|source| source.get(..text.as_ptr().addr().checked_sub(source.as_ptr().addr())?));
        let is_plain = before.is_some_and(|before| !before.ends_with(['"', '\'']) && !before.ends_with("!!str "));
        match integer_in_compose(text).filter(|_| is_plain) {
            Some(number) => self.scalar(Node::Whole(number, Some(text.to_owned()))),
            None => self.visit_str(text),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        self.spend(1)?;
        let mut list = Vec::new();
        while let Some(node) = access.next_element_seed(self)? {
            list.push(node);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        self.spend(1)?;
        let mut fields = Fields::new();
        while let Some(key) = access.next_key_seed(self)? {
            let Some(name) = key.text() else {
                return Err(de::Error::custom(format!("found {} {NOT_A_NAME}", key.described())));
            };
            fields.push((name.to_owned(), access.next_value_seed(self)?));
        }
        Ok(Node::Map(fields))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Node, A::Error> {
        let (tag, value) = access.variant::<String>()?;
        if self.compose.is_some() && COMPOSE_TAGS.iter().any(|known| known[1..] == tag) {
            return Ok(Node::Map(vec![(format!("!{tag}"), value.newtype_variant_seed(self)?)]));
        }
        Err(de::Error::custom(format!(
            "found the YAML tag `!{}`; a value that starts with `!` must be quoted",
            shortened(&tag)
        )))
    }
}

/// The integers of YAML 1.1 that Compose still reads: with underscores, or in octal with a leading zero.
fn integer_in_compose(text: &str) -> Option<i128> {
    let digits = Some(text).filter(|text| !text.starts_with('_'))?.replace('_', "");
    let is_octal = digits.trim_start_matches(['-', '+']).starts_with('0');
    i128::from_str_radix(&digits, 8).ok().filter(|_| is_octal).or_else(|| digits.parse().ok())
}

/// The second pass: parses the text again along the finished tree, and records the source text of each number and
/// boolean.
struct AsWrittenSeed<'a>(&'a mut Node);

impl<'de> DeserializeSeed<'de> for AsWrittenSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0 {
            Node::Null | Node::Text(_) => IgnoredAny::deserialize(deserializer).map(drop),
            Node::Flag(_, written) | Node::Whole(_, written) | Node::Fraction(_, written) => {
                *written = Some(String::deserialize(deserializer)?);
                Ok(())
            }
            Node::List(_) => deserializer.deserialize_seq(self),
            Node::Map(_) => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for AsWrittenSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("what the first reading found")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::List(list) = self.0 else { return Err(de::Error::custom("found a list in the second reading only")) };
        for node in list {
            access.next_element_seed(AsWrittenSeed(node))?;
        }
        // The list has the same length as before. Requesting one more element moves the parser past its end.
        access.next_element::<IgnoredAny>().map(drop)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        let Node::Map(fields) = self.0 else { return Err(de::Error::custom("found a map in the second reading only")) };
        for (_, node) in fields {
            access.next_key::<IgnoredAny>()?;
            access.next_value_seed(AsWrittenSeed(node))?;
        }
        access.next_key::<IgnoredAny>().map(drop)
    }
}
