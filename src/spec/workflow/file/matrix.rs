//! Expands the `matrix` of a step into its combinations. Pure.
//!
//! `exclude` and `include` have the meaning that they have in GitHub Actions, and are applied in that order.
//!
//! Parsing expands every combination: a workflow of 30 KB with 900 combinations briefly takes about 100 MiB, and each
//! of its open runs about 5 MiB.

use std::collections::{BTreeMap, BTreeSet};

use super::inputs::variable_name;
use super::{Reader, STEPS_MAX, at, texts};
use crate::check::joined;
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};

/// Maximum number of entries in `include`, and in `exclude`. Each is compared with every combination.
const ENTRIES_MAX: usize = 256;

/// Maximum number of different names in the entries of `include`. Each is substituted in every combination.
const NAMES_MAX: usize = 64;

/// Matrix values by name.
pub(super) type Combination = BTreeMap<String, String>;

impl Reader {
    /// The combinations of a step's matrix, or one empty combination if it has no matrix.
    pub(super) fn combinations(&mut self, step: &Fields, place: usize) -> Option<Vec<Combination>> {
        let path = joined(&at(place), "matrix");
        let expanded = match tree::field(step, "matrix") {
            None => return Some(vec![Combination::new()]),
            Some(Node::Map(fields)) => {
                if fields.iter().any(is_adjustment) {
                    self.uses_new("`include` and `exclude` in a `matrix`");
                }
                expanded(fields, &path)
            }
            Some(other) => {
                let found = other.described();
                Err(Mistake::new(path, format!("found {found}, expected a map, as in `matrix: {{os: [a, b]}}`")))
            }
        };
        expanded.map_err(|Mistake { path, message }| self.wrong(path, message)).ok()
    }
}

/// Whether a field is `include` or `exclude`. With a list of plain values, those are the names of ordinary lists.
fn is_adjustment((name, node): &(String, Node)) -> bool {
    let is_plain = matches!(node, Node::List(list) if !list.is_empty() && list.iter().all(|it| it.text().is_some()));
    ["include", "exclude"].contains(&name.as_str()) && !is_plain
}

fn expanded(fields: &Fields, path: &str) -> Result<Vec<Combination>, Mistake> {
    let axes: Vec<&(String, Node)> = fields.iter().filter(|field| !is_adjustment(field)).collect();
    let mut combinations = product(&axes, path)?;
    if axes.len() == fields.len() {
        return Ok(combinations);
    }
    let axes: BTreeSet<&String> = axes.iter().map(|(axis, _)| axis).collect();
    let (exclude, include) = (entries(fields, "exclude", path)?, entries(fields, "include", path)?);
    if let Some(unknown) = exclude.iter().flat_map(Combination::keys).find(|name| !axes.contains(name)) {
        return Err(Mistake::new(joined(path, "exclude"), format!("the `matrix` has no list `{unknown}`")));
    }
    if include.iter().flat_map(Combination::keys).collect::<BTreeSet<_>>().len() > NAMES_MAX {
        return Err(Mistake::new(joined(path, "include"), format!("has more than {NAMES_MAX} different names")));
    }
    let agrees = |entry: &Combination, one: &Combination| {
        entry.iter().all(|(name, value)| !axes.contains(name) || one.get(name) == Some(value))
    };
    combinations.retain(|one| !axes.is_empty() && !exclude.iter().any(|entry| agrees(entry, one)));
    let original = combinations.len();
    for entry in include {
        let mut is_used = false;
        for one in combinations[..original].iter_mut().filter(|one| agrees(&entry, one)) {
            one.extend(entry.clone());
            is_used = true;
        }
        if !is_used {
            combinations.push(entry);
        }
    }
    if combinations.is_empty() {
        return Err(Mistake::new(path, "no combination is left: the step would never run"));
    }
    Ok(combinations)
}

/// All combinations of one value from each list.
fn product(axes: &[&(String, Node)], path: &str) -> Result<Vec<Combination>, Mistake> {
    let mut combinations = vec![Combination::new()];
    for (axis, values) in axes {
        let wrong = |message: String| Mistake::new(joined(path, &shortened(axis)), message);
        variable_name(axis).map_err(wrong)?;
        let values = match values {
            Node::List(list) if list.is_empty() => Err("found an empty list: the step would never run".to_owned()),
            Node::List(list) if list.iter().all(|node| node.text().is_some()) => Ok(texts(Some(values))),
            Node::List(_) => Err("expected a list of strings and numbers".to_owned()),
            other => Err(format!("found {}, expected a list", other.described())),
        };
        let values = values.map_err(wrong)?;
        if combinations.len().saturating_mul(values.len()) > STEPS_MAX {
            return Err(wrong(format!("there are more than {STEPS_MAX} combinations")));
        }
        let with = |one: &Combination, value: &String| {
            let mut one = one.clone();
            one.insert(axis.clone(), value.clone());
            one
        };
        combinations = combinations.iter().flat_map(|one| values.iter().map(move |value| with(one, value))).collect();
    }
    Ok(combinations)
}

/// The entries of `include` or `exclude`.
fn entries(fields: &Fields, name: &str, path: &str) -> Result<Vec<Combination>, Mistake> {
    let path = joined(path, name);
    let expected = format!("expected a list of maps, as in `{name}: [{{os: a}}]`");
    let given: Vec<&Node> = fields.iter().filter(|it| it.0 == name && is_adjustment(it)).map(|it| &it.1).collect();
    let list = match given[..] {
        [] | [Node::Null] => return Ok(Vec::new()),
        [Node::List(list)] if list.len() <= ENTRIES_MAX => list,
        [Node::List(list)] => {
            return Err(Mistake::new(path, format!("has {} entries; the limit is {ENTRIES_MAX}", list.len())));
        }
        [other] => return Err(Mistake::new(path, format!("found {}, {expected}", other.described()))),
        _ => return Err(Mistake::new(path, "given twice")),
    };
    let entry = |(position, node): (usize, &Node)| {
        let path = format!("{path}[{position}]");
        let values = match node {
            Node::Map(values) if !values.is_empty() => values,
            _ => return Err(Mistake::new(path, expected.clone())),
        };
        let mut entry = Combination::new();
        for (name, node) in values {
            let wrong = |message: String| Mistake::new(joined(&path, &shortened(name)), message);
            variable_name(name).map_err(wrong)?;
            let value = node.text().ok_or_else(|| wrong(format!("found {}, expected text", node.described())))?;
            if entry.insert(name.clone(), value.to_owned()).is_some() {
                return Err(wrong("given twice".to_owned()));
            }
        }
        Ok(entry)
    };
    list.iter().enumerate().map(entry).collect()
}

/// Substitutes matrix values for `${{ matrix.NAME }}`. They are known statically and come from the workflow's author.
pub(super) fn fill_in(node: &mut Node, matrix: &Combination) {
    match node {
        Node::Text(text) if text.contains("${{") => {
            for (axis, value) in matrix {
                for written in [format!("${{{{ matrix.{axis} }}}}"), format!("${{{{matrix.{axis}}}}}")] {
                    *text = text.replace(&written, value);
                }
            }
        }
        Node::List(list) => list.iter_mut().for_each(|node| fill_in(node, matrix)),
        Node::Map(fields) => fields.iter_mut().for_each(|(_, node)| fill_in(node, matrix)),
        _ => {}
    }
}
