//! Rewrites the tool steps whose plans are applied by other steps. Pure.
//!
//! A tool step with `approve` becomes three steps: `NAME-plan`, `NAME-approval` and `NAME`. A step that applies the
//! plan of a tool step takes over that step's fields.

use super::tools::{is_scripted, tool_field};
use super::{Reader, approval, at, text};
use crate::check::joined;
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node};
use crate::workflow::recipe::places;

/// The fields that the step which applies a plan does not take over.
const NOT_INHERITED: [&str; 8] = ["name", "description", "needs", "if", "always", "plan", "artifacts", "matrix"];

fn has(step: &Fields, name: &str) -> bool {
    tree::field(step, name).is_some()
}

/// Whether narun makes the step's plan. A script names the file of its own.
fn has_planning_tool(step: &Fields) -> bool {
    tool_field(step).is_some() && !is_scripted(step)
}

fn entry(name: &str, text: impl Into<String>) -> (String, Node) {
    (name.to_owned(), Node::Text(text.into()))
}

impl Reader {
    /// `steps` have their names. Records in `origins` where each resulting step is in the file.
    pub(super) fn split_tool_steps(&mut self, steps: &mut Vec<Fields>, titles: &mut Vec<Option<String>>) {
        let taken: Vec<String> = steps.iter().map(|step| text(step, "name").to_owned()).collect();
        for (place, (step, title)) in std::mem::take(steps).into_iter().zip(std::mem::take(titles)).enumerate() {
            let is_split = has_planning_tool(&step) && has(&step, "approve");
            let parts = if is_split { self.split(step, &taken) } else { vec![(step, "")] };
            for (part, suffix) in parts {
                steps.push(part);
                titles.push(title.as_ref().map(|title| format!("{title}{suffix}")));
                self.origins.push(place);
            }
        }
        for (place, step) in steps.iter_mut().enumerate().filter(|(_, step)| has_planning_tool(step)) {
            let file = format!("{}{}", places::TOOL_PLAN, text(step, "name"));
            match tree::field(step, "plan") {
                None => {}
                Some(Node::Flag(is_wanted, _)) => {
                    let plan = is_wanted.then(|| entry("plan", file));
                    step.retain(|(name, _)| name != "plan");
                    step.extend(plan);
                }
                Some(_) => self.wrong(joined(&at(place), "plan"), "expected `true`: this step makes its own plan"),
            }
            if has(step, "apply") {
                let message =
                    "cannot be combined with a tool: `apply` alone takes over the fields of the planning step";
                self.wrong(joined(&at(place), "apply"), message);
            }
        }
        for place in 0..steps.len() {
            let is_planner = |step: &&Fields| text(step, "name") == text(&steps[place], "apply");
            let Some(planner) = steps.iter().find(is_planner).filter(|step| has_planning_tool(step)) else {
                continue;
            };
            let inherited =
                planner.iter().filter(|(name, _)| !NOT_INHERITED.contains(&&**name) && !has(&steps[place], name));
            let inherited: Fields = inherited.cloned().collect();
            steps[place].extend(inherited);
        }
    }

    /// The three steps, each with the suffix of its title.
    fn split(&mut self, step: Fields, taken: &[String]) -> Vec<(Fields, &'static str)> {
        let (name, path) = (text(&step, "name").to_owned(), at(self.origins.len()));
        let [planning, asking] = ["plan", "approval"].map(|suffix| format!("{name}-{suffix}"));
        if let Some(other) = [&planning, &asking].into_iter().find(|part| taken.contains(part)) {
            self.wrong(joined(&path, "approve"), format!("adds a step `{other}`, but another step has that name"));
        }
        for field in ["matrix", "plan"].into_iter().filter(|field| has(&step, field)) {
            self.wrong(joined(&path, field), "cannot be combined with `approve`");
        }
        let is_for_approval = |name: &str| name == "approve" || approval::OWN.contains(&name);
        let (mut approval, rest): (Fields, Fields) = step.into_iter().partition(|(name, _)| is_for_approval(name));
        let (mut apply, mut plan): (Fields, Fields) = rest.into_iter().partition(|(name, _)| name == "artifacts");
        plan.retain(|(name, _)| name != "name" && name != "plan");
        plan.extend([entry("name", &planning), ("plan".to_owned(), Node::Flag(true, None))]);
        approval.extend([entry("name", asking), entry("if", format!("steps.{planning}.outputs.changed == 'true'"))]);
        let condition = format!("steps.{planning}.state == 'succeeded'");
        apply.extend([entry("name", name), entry("apply", planning), entry("if", condition)]);
        vec![(plan, " (plan)"), (approval, " (approval)"), (apply, "")]
    }

    /// Makes the errors name the steps as they are in the file.
    pub(super) fn restore_places(&mut self) {
        for Mistake { path, message } in std::mem::take(&mut self.mistakes) {
            let split = path.strip_prefix("steps[").and_then(|rest| rest.split_once(']'));
            let moved =
                split.and_then(|(place, rest)| Some(at(*self.origins.get(place.parse::<usize>().ok()?)?) + rest));
            self.wrong(moved.unwrap_or(path), message);
        }
    }
}
