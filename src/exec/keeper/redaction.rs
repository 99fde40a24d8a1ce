//! The redaction point for the text that a run produces. Pure.
//!
//! The keeper passes everything through a run's [`Redaction`] before it stores or sends it: output of pipes and
//! terminals, status notifications, output of health checks, process names, and a step's report. Text is redacted
//! before it is truncated, because a truncated secret matches no pattern.

use std::collections::VecDeque;
use std::sync::Arc;

use narun_core::plan::{GivenSecret, LaunchPlan};
use narun_secrets::redact::{Redactor, Values};
use narun_spec::workflow::recipe::{PLAN_PREFIX, Report};

/// The number of refreshes whose values stay redacted, in addition to the values at the start. A program may keep old
/// values in memory, but the keeper's memory must not grow with every refresh.
const REFRESHES_MAX: usize = 8;

/// The secrets of one run, and the state of its output streams.
#[derive(Debug, Default)]
pub(super) struct Redaction {
    /// The values at the start, which stay in the program's environment.
    initial: Option<Arc<Values>>,
    /// The values of the latest refreshes, oldest first.
    refreshed: VecDeque<Arc<Values>>,
    /// All of these values, and the redactors of standard output and standard error.
    current: Option<(Arc<Values>, [Redactor; 2])>,
    /// The values for a step's report. They omit the plan that the step applies, whose content may be an output.
    of_report: Option<Arc<Values>>,
    /// Whether `showSecrets` applies to the output, which then goes only to the log.
    shows_output: bool,
}

impl Redaction {
    /// The redaction for a plan. A command `beside` an instance can also read that instance's values.
    pub(super) fn of(plan: &LaunchPlan, beside: Option<&Self>) -> Self {
        let inherited = beside.and_then(|instance| Some(instance.current.as_ref()?.0.clone()));
        let is_step_plan = |secret: &GivenSecret| {
            plan.is_step() && secret.variables.is_empty() && secret.name.as_str().starts_with(PLAN_PREFIX)
        };
        let mut redaction = Self {
            initial: union(values(plan, |_| true).iter().chain(&inherited)),
            shows_output: plan.shows_secrets && plan.probe().is_none_or(|probe| probe.is_logged || probe.is_handed),
            of_report: (plan.is_ledger_run && !plan.shows_secrets)
                .then(|| values(plan, |secret| !is_step_plan(secret)))
                .flatten(),
            ..Self::default()
        };
        redaction.update();
        redaction
    }

    /// Also redacts the values of a refresh.
    pub(super) fn add(&mut self, plan: &LaunchPlan) {
        let Some(new) = values(plan, |_| true) else { return };
        self.refreshed.retain(|old| *old != new);
        self.refreshed.push_back(new);
        if self.refreshed.len() > REFRESHES_MAX {
            self.refreshed.pop_front();
        }
        self.update();
    }

    fn update(&mut self) {
        let Some(all) = union(self.initial.iter().chain(&self.refreshed)) else { return };
        let fresh = || [(); 2].map(|()| Redactor::new(all.clone()));
        let mut streams = self.current.take().map_or_else(fresh, |(_, streams)| streams);
        streams.iter_mut().for_each(|stream| stream.look_for(all.clone()));
        self.current = Some((all, streams));
    }

    /// The redactor of standard output (0) or standard error (1). `None` if there is nothing to redact.
    pub(super) fn stream(&mut self, index: usize) -> Option<&mut Redactor> {
        self.current.as_mut().filter(|_| !self.shows_output)?.1.get_mut(index)
    }

    /// Whether standard output holds back bytes that a terminal may show.
    pub(super) fn holds_echo(&self) -> bool {
        self.current.as_ref().is_some_and(|(_, [stdout, _])| stdout.can_release())
    }

    /// Redacts a complete text.
    pub(super) fn text(&self, bytes: &[u8]) -> String {
        let redacted = self.current.as_ref().map(|(values, _)| values.redact(bytes));
        String::from_utf8_lossy(redacted.as_deref().unwrap_or(bytes)).into_owned()
    }

    /// Redacts a step's report, and adds warnings about its outputs to `notice`. Returns `None` if it is malformed.
    pub(super) fn report(&self, json: String, notice: &mut Option<String>) -> Option<String> {
        let Some(values) = &self.of_report else { return Some(json) };
        let mut report: Report = serde_json::from_str(&json).ok()?;
        for warning in report.redact(|text| values.redact_text(text)) {
            notice.get_or_insert_default().push_str(&format!("{warning}\n"));
        }
        serde_json::to_string(&report).ok()
    }
}

/// The patterns of a plan's selected secrets.
fn values(plan: &LaunchPlan, is_selected: impl Fn(&GivenSecret) -> bool) -> Option<Arc<Values>> {
    let secrets = plan.secrets.iter().filter(|secret| is_selected(secret));
    Values::of(secrets.filter_map(|secret| Some((secret.name.as_str(), secret.value.as_ref()?.expose()))))
}

fn union<'a>(all: impl Iterator<Item = &'a Arc<Values>>) -> Option<Arc<Values>> {
    all.cloned().reduce(|one, other| one.and(&other))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use narun_core::ids::SecretName;
    use narun_core::secret_value::SecretValue;

    use super::*;

    fn plan(version: u32) -> LaunchPlan {
        let (name, value) = (SecretName::new("db").unwrap(), format!("value-{version}.").into_bytes());
        let value = Some(SecretValue::new(value));
        let secrets = vec![GivenSecret { name, version, sealed: Vec::new(), value, variables: Vec::new() }];
        LaunchPlan { secrets, ..narun_core::testing::plan(Path::new("/bin/true")) }
    }

    #[test]
    fn the_first_and_the_latest_values_stay_redacted_also_for_health_checks() {
        let mut instance = Redaction::of(&plan(1), None);
        (2..=20).for_each(|version| instance.add(&plan(version)));
        let check = Redaction::of(&plan(21), Some(&instance));
        for redaction in [&instance, &check] {
            assert_eq!(redaction.text(b"value-1. value-18. value-20."), "[secret db] [secret db] [secret db]");
        }
        assert_eq!(instance.refreshed.len(), REFRESHES_MAX);
    }
}
