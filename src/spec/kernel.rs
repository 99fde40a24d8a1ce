//! The fields `ulimits` and `sysctls` of an image. Pure.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use narun_core::kernel_settings::{LIMITS, Limit, UNLIMITED, namespace_of};

use crate::check::joined;
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};

/// The maximum number of entries of a field, and the maximum length of a parameter's value in bytes.
const ENTRIES_MAX: usize = 256;
const VALUE_LEN_MAX: usize = 1_024;

/// The settings that the kernel has for the processes and namespaces of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Kernel {
    /// By the names in [`LIMITS`].
    pub limits: BTreeMap<String, Limit>,
    pub parameters: BTreeMap<String, String>,
}

pub(crate) fn read(top: &Fields, mistakes: &mut Vec<Mistake>) -> Kernel {
    Kernel {
        limits: entries(top, "ulimits", limit, mistakes),
        parameters: entries(top, "sysctls", parameter, mistakes),
    }
}

fn entries<T>(
    top: &Fields,
    field: &str,
    parse: fn(&str, &Node) -> Result<T, String>,
    mistakes: &mut Vec<Mistake>,
) -> BTreeMap<String, T> {
    let mut all = BTreeMap::new();
    match tree::field(top, field) {
        None => {}
        Some(Node::Map(given)) if given.len() <= ENTRIES_MAX => {
            for (name, node) in given {
                let added = parse(name, node).map(|value| all.insert(name.clone(), value).is_none());
                let error = added.map_or_else(Some, |is_new| (!is_new).then(|| "given twice".to_owned()));
                mistakes.extend(error.map(|message| Mistake::new(joined(field, &shortened(name)), message)));
            }
        }
        Some(other) => {
            let message = format!("found {}, expected a map of at most {ENTRIES_MAX} names", other.described());
            mistakes.push(Mistake::new(field, message));
        }
    }
    all
}

fn limit(name: &str, node: &Node) -> Result<Limit, String> {
    if !LIMITS.contains(&name) {
        return Err(format!("unknown limit; expected one of `{}`", LIMITS.join("`, `")));
    }
    let value = |node: Option<&Node>| match node? {
        Node::Whole(-1, _) => Some(UNLIMITED),
        Node::Whole(number, _) => u64::try_from(*number).ok(),
        _ => None,
    };
    let (soft, hard) = match node {
        Node::Map(given) if given.len() == 2 => (tree::field(given, "soft"), tree::field(given, "hard")),
        both => (Some(both), Some(both)),
    };
    match value(soft).zip(value(hard)) {
        Some((soft, hard)) if soft <= hard => Ok(Limit { soft, hard }),
        Some(_) => Err("`soft` is above `hard`".to_owned()),
        None => Err("expected a whole number, -1 for no limit, or a map with `soft` and `hard`".to_owned()),
    }
}

fn parameter(name: &str, node: &Node) -> Result<String, String> {
    namespace_of(name).ok_or("not a parameter of a network or IPC namespace; set it on the node instead")?;
    let value =
        if let Node::Whole(number, _) = node { Some(number.to_string()) } else { node.text().map(str::to_owned) };
    let value = value.filter(|text| (1..=VALUE_LEN_MAX).contains(&text.len()) && !text.contains(['\0', '\n']));
    value.ok_or_else(|| format!("found {}, expected a number or one line of text", node.described()))
}

/// Writes the fields that are not empty.
pub(crate) fn write(Kernel { limits, parameters }: &Kernel) -> Map<String, Value> {
    let value = |number: u64| if number == UNLIMITED { json!(-1) } else { json!(number) };
    let limit =
        |(name, it): (&String, &Limit)| (name.clone(), json!({ "soft": value(it.soft), "hard": value(it.hard) }));
    tree::present([
        ("ulimits", (!limits.is_empty()).then(|| limits.iter().map(limit).collect())),
        ("sysctls", (!parameters.is_empty()).then(|| json!(parameters))),
    ])
}
