//! The labels that limit a node to some queues. Pure.

use std::collections::BTreeMap;

use crate::{RunMode, ServiceSpec};

/// A node with labels that start with this prefix runs only the jobs of the queues that they name.
const PREFIX: &str = "narun.queue/";

/// The key of the label for a queue. Its value does not matter.
pub fn label(queue: &str) -> String {
    format!("{PREFIX}{queue}")
}

/// The queues that a node with these labels is limited to. Empty means all.
pub fn queues(labels: &BTreeMap<String, String>) -> Vec<&str> {
    labels.keys().filter_map(|key| key.strip_prefix(PREFIX)).collect()
}

/// The queue of a job, if a node with these labels does not serve it. A job that names one node runs there regardless,
/// and so does a build, whose node the deploy has chosen.
pub fn closed<'a>(spec: &'a ServiceSpec, labels: &BTreeMap<String, String>) -> Option<&'a str> {
    let RunMode::Job(job) = &spec.mode else { return None };
    let (queue, served) = (job.queue.as_str(), queues(labels));
    let is_open = served.is_empty() || served.contains(&queue) || spec.placement.only_node().is_some();
    (!is_open && !spec.is_build()).then_some(queue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_node_serves_only_its_queues() {
        let limited = BTreeMap::from([(label("builds"), String::new()), ("zone".to_owned(), "a".to_owned())]);
        for (fields, expected) in [
            ("runMode: job, queue: builds", None),
            ("runMode: job, queue: mail", Some("mail")),
            ("runMode: job", Some("default")),
            ("runMode: job, nodes: [{name: n1}]", None),
            ("runMode: service", None),
        ] {
            let spec = ServiceSpec::parse(&format!("{{name: a, tag: v1, {fields}}}")).unwrap();
            assert_eq!(closed(&spec, &limited), expected, "{fields}");
            assert_eq!(closed(&spec, &BTreeMap::new()), None);
        }
    }
}
