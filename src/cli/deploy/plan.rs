//! The diff of a deploy: the specification by field, and binaries and files by content. Pure.

use serde_json::{Value, json};

use narun_client::wire::states::RevisionStatus;
use narun_client::wire::{Deploy, ImageRef, Revision};
use narun_spec::{Change, Constraints, Placement, ServiceSpec};

use crate::console::words;

/// What a deploy would change.
pub(crate) struct Plan {
    /// Changed fields, then binaries and files. Empty for a new service.
    pub(crate) changes: Vec<Change>,
    /// Whether running instances would be replaced.
    pub(crate) replaces: bool,
    /// Whether the new placement can leave out a running instance.
    may_stop: bool,
    is_new: bool,
    /// How many instances are replaced at once.
    at_once: u32,
}

impl Plan {
    /// `changed` is the result of the node's dry run, which also compares the files.
    pub(crate) fn of(spec: &ServiceSpec, deploy: &Deploy, history: &[Revision], changed: bool) -> Self {
        Self::with_images(spec, &deploy.images, history, changed)
    }

    /// The plan for a part of an app, for which the node reports whether instances are replaced.
    pub(crate) fn of_part(spec: &ServiceSpec, images: &[ImageRef], history: &[Revision], replaces: bool) -> Self {
        Self { replaces, ..Self::with_images(spec, images, history, false) }
    }

    fn with_images(spec: &ServiceSpec, images: &[ImageRef], history: &[Revision], changed: bool) -> Self {
        let current = history.iter().find(|revision| revision.status == RevisionStatus::Current);
        let before = current.and_then(|current| Some((current, ServiceSpec::from_yaml(&current.spec).ok()?)));
        let at_once = spec.updates.max_unavailable;
        let Some((current, before)) = before else {
            return Self { changes: Vec::new(), replaces: false, may_stop: false, is_new: true, at_once };
        };
        let mut changes = spec.changes_since(&before);
        let binaries: Vec<Change> =
            binaries(&current.images, images).into_iter().chain(container(&current.images, images)).collect();
        let replaces = !current.stopped && (spec.replaces(&before) || !binaries.is_empty());
        changes.extend(binaries);
        // Starting a stopped service also sets `changed`.
        let has_other_files = changed && changes.is_empty() && !current.stopped;
        if has_other_files {
            changes.push(Change { field: "files".to_owned(), before: None, after: Some(json!("new content")) });
        }
        let is_constrained = spec.constraints != before.constraints && spec.constraints != Constraints::default();
        let may_stop = !current.stopped && (!includes(&spec.placement, &before.placement) || is_constrained);
        Self { changes, replaces: replaces || has_other_files, may_stop, is_new: false, at_once }
    }

    pub(crate) fn text(&self) -> String {
        if self.is_new {
            return "  the service is new\n".to_owned();
        }
        let value = |value: &Option<Value>| match value {
            Some(Value::String(text)) if !text.is_empty() => text.escape_debug().to_string(),
            Some(value) => value.to_string(),
            None => "-".to_owned(),
        };
        let line =
            |change: &Change| format!("  {}: {} -> {}\n", change.field, value(&change.before), value(&change.after));
        let lines: String = self.changes.iter().map(line).collect();
        lines
            + &match (self.changes.is_empty(), self.replaces, self.at_once) {
                (true, ..) => "  nothing would change\n".to_owned(),
                (_, true, 1) => "  running instances would be replaced, one at a time\n".to_owned(),
                (_, true, count) => format!("  running instances would be replaced, {count} at a time\n"),
                _ if self.may_stop => "  instances that the new placement leaves out would stop\n".to_owned(),
                (_, false, _) => "  running instances would not be replaced\n".to_owned(),
            }
    }
}

/// Whether a placement has all the instances of an earlier one.
fn includes(after: &Placement, before: &Placement) -> bool {
    match (after, before) {
        (Placement::Cluster { replicas: after }, Placement::Cluster { replicas: before })
        | (Placement::EachNode { replicas: after }, Placement::EachNode { replicas: before }) => after >= before,
        (Placement::Named(after), Placement::Named(before)) => {
            before.iter().all(|old| after.iter().any(|new| new.node == old.node && new.replicas >= old.replicas))
        }
        _ => false,
    }
}

/// The digests of the container image, if its content changed.
fn container(before: &[ImageRef], after: &[ImageRef]) -> Option<Change> {
    let content = |images: &[ImageRef]| -> Vec<String> {
        images.iter().filter_map(|image| Some(image.container.as_ref()?.index.hash.clone())).collect()
    };
    let digest = |images: &[ImageRef]| Some(json!(words::digest(&images.first()?.container.as_ref()?.digest)));
    (content(before) != content(after)).then(|| Change {
        field: "digest".to_owned(),
        before: digest(before),
        after: digest(after),
    })
}

/// The platforms whose binary changed.
fn binaries(before: &[ImageRef], after: &[ImageRef]) -> Vec<Change> {
    let platform = |image: &ImageRef| match image.release {
        Some(_) => "folder".to_owned(),
        None => format!("binary[{}/{}]", image.os, image.arch),
    };
    let digest = |images: &[ImageRef], name: &str| {
        let image = images
            .iter()
            .find(|image| platform(image) == name && (image.release.is_some() || image.container.is_none()))?;
        let source = image.release.as_ref().and_then(|release| Some(&release.built.as_ref()?.source.hash));
        Some(json!(format!("blake3:{}", words::short(source.unwrap_or(&image.hash)))))
    };
    let has_program = |image: &&ImageRef| image.release.is_some() || image.container.is_none();
    let mut names: Vec<String> = before.iter().chain(after).filter(has_program).map(platform).collect();
    names.sort_unstable();
    names.dedup();
    let change = |field: String| Change { before: digest(before, &field), after: digest(after, &field), field };
    names.into_iter().map(change).filter(|change| change.before != change.after).collect()
}

#[cfg(test)]
mod tests {
    use narun_describe::samples::web;

    use super::*;

    #[test]
    fn a_plan_says_what_would_change_and_what_that_costs() {
        let current = web().revision;
        let plan = |spec: &str, hash: &str, changed: bool| {
            let image = ImageRef { hash: hash.repeat(32), ..current.images[0].clone() };
            let deploy = Deploy {
                spec: String::new(),
                images: vec![image],
                acks: 1,
                timeout_ms: 0,
                dry_run: true,
                first_lines: [].into(),
                files: Vec::new(),
                stopped: false,
                create: false,
                given: None,
            };
            Plan::of(&ServiceSpec::parse(spec).unwrap(), &deploy, std::slice::from_ref(&current), changed).text()
        };
        assert_eq!(
            plan("{name: web, tag: v1}", "ab", true),
            "  files: - -> new content\n  running instances would be replaced, one at a time\n"
        );
        assert_eq!(plan("{name: web, tag: v1}", "ab", false), "  nothing would change\n");
        assert_eq!(
            plan("{name: web, tag: v1, replicas: 3}", "ab", true),
            "  replicas: 1 -> 3\n  running instances would not be replaced\n"
        );
        assert!(plan("{name: web, tag: v1, nodes: [{name: n2}]}", "ab", true).ends_with("would stop\n"));
        assert!(plan("{name: web, tag: v1, constraints: {labels: {disk: b}}}", "ab", true).ends_with("would stop\n"));
        assert_eq!(
            plan("{name: web, tag: v2}", "cd", true),
            "  tag: v1 -> v2\n  binary[linux/amd64]: blake3:ababababab -> blake3:cdcdcdcdcd\n  \
             running instances would be replaced, one at a time\n"
        );
        let new = Plan { changes: Vec::new(), replaces: false, may_stop: false, is_new: true, at_once: 1 };
        assert_eq!(new.text(), "  the service is new\n");
    }
}
