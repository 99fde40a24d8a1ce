//! The files that steps receive and pass on: source code, plans, artifacts and workspaces. Pure.

use narun_core::ids::ServiceName;

use super::{Draft, Reader, in_our_spelling, text, texts};
use crate::check::{self, joined};
use crate::checkout;
use crate::tree::{self, Fields, Node, shortened};
use crate::workflow::fields::PLAN;
use crate::workflow::recipe::{Checkout, PlanFile};
use crate::workflow::{expression, nearest};

impl Reader {
    pub(super) fn checkout(&mut self, given: Option<&Node>, path: &str, draft: &mut Draft) -> Option<Checkout> {
        let mut given = given?.clone();
        if let Node::Map(fields) = &mut given {
            in_our_spelling(checkout::FIELDS, fields);
        }
        let checkout = checkout::read(&given, path, &mut self.mistakes)?;
        for (name, text) in [("repository", &checkout.repository), ("ref", &checkout.reference)] {
            self.note(draft, joined(path, name), expression::in_text(text));
        }
        Some(checkout)
    }

    /// Reads the plan that a step produces.
    pub(super) fn plan(&mut self, given: Option<&Node>, path: &str) -> Option<PlanFile> {
        let plan = match given? {
            Node::Map(given) => {
                check::fields(PLAN, given, path, &mut self.mistakes);
                PlanFile {
                    file: text(given, "file").to_owned(),
                    text: text(given, "text").to_owned(),
                    may_be_large: false,
                }
            }
            node => PlanFile { file: node.text().unwrap_or_default().to_owned(), ..PlanFile::default() },
        };
        if plan.file.is_empty() || plan.file.starts_with('/') {
            self.wrong(path, "expected a file under the working directory, as in `plan: tfplan`");
        }
        Some(plan)
    }

    /// Reads the name of a workspace; empty for none.
    pub(super) fn workspace(&mut self, given: Option<&Node>, path: &str) -> String {
        /// The name used for `workspace: true`.
        const USUAL: &str = "workspace";
        match given {
            None | Some(Node::Flag(false, _)) => String::new(),
            Some(Node::Flag(true, _)) => USUAL.to_owned(),
            // YAML 1.1 has more spellings of booleans.
            Some(Node::Text(text)) if ["yes", "on"].contains(&text.to_lowercase().as_str()) => USUAL.to_owned(),
            Some(Node::Text(text)) if ["no", "off"].contains(&text.to_lowercase().as_str()) => String::new(),
            Some(node) => match node.text().map(ServiceName::new) {
                Some(Ok(name)) => name.to_string(),
                Some(Err(error)) => {
                    self.wrong(path, format!("invalid workspace name: {error}"));
                    String::new()
                }
                None => {
                    self.wrong(path, format!("found {}, expected `true` or a name", node.described()));
                    String::new()
                }
            },
        }
    }

    /// Reads the artifacts that a step produces.
    pub(super) fn artifacts(&mut self, given: Option<&Node>, path: &str, draft: &mut Draft) -> Vec<String> {
        self.patterns(given, path, "artifacts: [dist, report.txt]", draft)
    }

    /// Reads files, folders and patterns under the working directory.
    pub(super) fn patterns(
        &mut self,
        given: Option<&Node>,
        path: &str,
        example: &str,
        draft: &mut Draft,
    ) -> Vec<String> {
        let patterns = match given {
            None => return Vec::new(),
            Some(Node::List(list)) if !list.is_empty() && list.iter().all(|node| node.text().is_some()) => texts(given),
            Some(node) if node.text().is_some() => vec![node.text().unwrap_or_default().to_owned()],
            Some(other) => {
                let found = other.described();
                self.wrong(path, format!("found {found}, expected files and folders, as in `{example}`"));
                return Vec::new();
            }
        };
        for pattern in &patterns {
            let is_inside = !pattern.starts_with('/') && pattern.split('/').all(|part| part != "..");
            if pattern.is_empty() || !is_inside {
                self.wrong(path, format!("`{}` is not under the working directory", shortened(pattern)));
            }
            if let Err(error) = glob::Pattern::new(pattern) {
                self.wrong(path, format!("invalid pattern `{}`: {}", shortened(pattern), error.msg));
            }
            self.note(draft, path.to_owned(), expression::in_text(pattern));
        }
        patterns
    }

    /// Reads the steps whose artifacts a step receives.
    pub(super) fn takes(&mut self, steps: &[Fields], given: Option<&Node>, path: &str) -> Vec<usize> {
        let wanted = match given {
            None => return Vec::new(),
            Some(Node::List(list)) if list.iter().all(|node| node.text().is_some()) => texts(given),
            Some(node) if node.text().is_some() => vec![node.text().unwrap_or_default().to_owned()],
            Some(other) => {
                self.wrong(
                    path,
                    format!("found {}, expected steps, as in `artifacts-from: [build]`", other.described()),
                );
                return Vec::new();
            }
        };
        let mut places = Vec::new();
        for name in wanted {
            let Some(place) = self.step_named(steps, &name, path) else { continue };
            let leaves_some = ["artifacts", "uses"].iter().any(|field| tree::field(&steps[place], field).is_some());
            if !leaves_some {
                self.wrong(path, format!("the step `{name}` produces no `artifacts`"));
            }
            places.push(place);
        }
        places
    }

    /// The index of the step called `name`.
    fn step_named(&mut self, steps: &[Fields], name: &str, path: &str) -> Option<usize> {
        let place = steps.iter().position(|step| text(step, "name") == name);
        if place.is_none() {
            let near = nearest(name, steps.iter().map(|step| text(step, "name")));
            let hint = near.map(|near| format!("; did you mean `{near}`?")).unwrap_or_default();
            self.wrong(path, format!("there is no step `{}`{hint}", shortened(name)));
        }
        place
    }

    /// Reads `apply`. Returns the path at which the step receives the other step's plan.
    pub(super) fn applied(&mut self, steps: &[Fields], name: &str, path: &str, draft: &mut Draft) -> Option<String> {
        if name.is_empty() {
            return None;
        }
        let place = self.step_named(steps, name, path)?;
        draft.applies = Some(place);
        let file = match tree::field(&steps[place], "plan") {
            Some(Node::Map(given)) => text(given, "file").to_owned(),
            Some(node) => node.text().unwrap_or_default().to_owned(),
            None => {
                self.wrong(path, format!("the step `{name}` produces no `plan`"));
                return None;
            }
        };
        if tree::field(&steps[place], "matrix").is_some() {
            self.wrong(path, format!("the step `{name}` has a `matrix`, so it produces several plans"));
        }
        Some(file)
    }
}
