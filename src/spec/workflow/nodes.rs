//! The nodes that a workflow file names. Pure.

use std::collections::BTreeSet;

use narun_core::ids::NodeName;

use super::{Work, Workflow};

impl Workflow {
    fn places(&self) -> impl Iterator<Item = &NodeName> {
        let specs = self
            .steps
            .iter()
            .filter_map(|step| if let Work::Job { spec, .. } = &step.work { Some(spec) } else { None });
        specs.flat_map(|spec| spec.named_nodes())
    }

    /// The nodes to which steps are bound.
    pub fn named_nodes(&self) -> BTreeSet<&NodeName> {
        self.places().collect()
    }

    /// Replaces the name of a node in a workflow file, wherever that binds a step to it. The rest of the text stays.
    pub fn move_node(text: &str, old: &NodeName, new: &NodeName) -> String {
        let count = |text: &str, node| Self::parse(text).ok().map(|it| it.places().filter(|it| *it == node).count());
        let (mut moved, Some(mut bound)) = (text.to_owned(), count(text, new)) else { return text.to_owned() };
        let is_in_name = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        for (start, _) in text.rmatch_indices(old.as_str()) {
            let end = start + old.as_str().len();
            if text[..start].ends_with(is_in_name) || text[end..].starts_with(is_in_name) {
                continue;
            }
            let candidate = format!("{}{new}{}", &moved[..start], &moved[end..]);
            if let Some(more) = count(&candidate, new).filter(|count| *count > bound) {
                (moved, bound) = (candidate, more);
            }
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_bind_steps_are_replaced() {
        let file = |node: &str| {
            format!(
                "# a stays\nname: a\nsteps:\n- {{name: a, run: echo a, nodes: {node}}}\n\
                 - {{name: b, run: a, nodes: [{{name: '{node}'}}]}}\n- {{name: c, run: a, nodes: [a-2]}}\n"
            )
        };
        let [old, new] = ["a", "new"].map(|name| NodeName::new(name).unwrap());
        assert_eq!(Workflow::move_node(&file("a"), &old, &new), file("new"));
    }
}
