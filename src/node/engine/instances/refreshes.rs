//! `onChange: signal:…` and `reload`: delivers new files and secrets to running instances, and notifies them by a
//! signal or a command. Pure.
//!
//! An instance's launch plan records what it was given. If a new start would give it something different, the keeper
//! places the new files and sends the signal, or runs the command in a second step. `service reload` does the same even
//! if nothing has changed. Instances are refreshed one at a time, as in an update.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::{GivenFile, LaunchPlan};
use narun_core::time::Mono;

/// How long to wait before retrying a failed refresh.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// What an instance was given: a hash of its files' contents, its secrets' versions and the number of reloads.
pub(crate) type Given = u64;

/// The hash of what a plan gives its instance, or `None` if it gives nothing.
pub(crate) fn given(plan: &LaunchPlan) -> Option<Given> {
    if plan.files.is_empty() && plan.secrets.is_empty() && plan.reloads == 0 {
        return None;
    }
    let mut hasher = blake3::Hasher::new();
    for GivenFile { path, content, .. } in &plan.files {
        // The file name is the content hash. The full path may differ between nodes.
        let content = content.file_name().unwrap_or_default();
        hasher.update(path.as_bytes()).update(&[0]).update(content.as_encoded_bytes()).update(&[0]);
    }
    for secret in &plan.secrets {
        hasher.update(secret.name.as_str().as_bytes()).update(&secret.version.to_be_bytes());
    }
    if plan.reloads > 0 {
        hasher.update(&plan.reloads.to_be_bytes());
    }
    hasher.finalize().as_bytes().first_chunk().map(|first| Given::from_be_bytes(*first))
}

/// What running instances were given, and the refreshes in progress.
#[derive(Debug, Default)]
pub(crate) struct Refreshes {
    given: BTreeMap<RunId, Given>,
    /// What was placed for runs that have not been notified yet.
    placed: BTreeMap<RunId, Given>,
    /// By the keeper's ID of the refresh.
    open: BTreeMap<RunId, Open>,
    failed: BTreeMap<RunId, Failed>,
}

#[derive(Debug)]
struct Open {
    service: ServiceName,
    run: RunId,
    given: Given,
    /// Whether this step notifies the run.
    is_last: bool,
}

#[derive(Debug)]
struct Failed {
    again_at: Mono,
    error: String,
}

impl Refreshes {
    /// Records an instance that was started or adopted with this plan.
    pub(crate) fn started(&mut self, plan: &LaunchPlan) {
        self.given.extend(given(plan).map(|given| (plan.run, given)));
    }

    /// Forgets a finished run, including any refresh in progress.
    pub(crate) fn ended(&mut self, run: &RunId) {
        self.given.remove(run);
        self.placed.remove(run);
        self.failed.remove(run);
        self.open.retain(|_, open| open.run != *run);
    }

    /// Forgets all runs, after the keeper was lost.
    pub(crate) fn forget_all(&mut self) {
        *self = Self::default();
    }

    /// What a run was given.
    pub(crate) fn of(&self, run: &RunId) -> Option<Given> {
        self.given.get(run).copied()
    }

    /// The error of a run's last refresh.
    pub(crate) fn error(&self, run: &RunId) -> Option<&str> {
        self.failed.get(run).map(|failed| failed.error.as_str())
    }

    /// Whether a run is due for a refresh.
    pub(crate) fn is_due(&self, now: Mono, run: &RunId, wanted: Given) -> bool {
        let is_open = self.open.values().any(|open| open.run == *run);
        let waits = self.failed.get(run).is_some_and(|failed| failed.again_at > now);
        self.of(run) != Some(wanted) && !is_open && !waits
    }

    /// Whether the files are already in place and the run only needs to be notified.
    pub(crate) fn is_placed(&self, run: &RunId, wanted: Given) -> bool {
        self.placed.get(run) == Some(&wanted)
    }

    /// Records a refresh that the keeper will answer under `name`. `is_last` means that it notifies the run, so no
    /// command follows.
    pub(crate) fn begin(&mut self, name: RunId, service: ServiceName, run: RunId, given: Given, is_last: bool) {
        self.open.insert(name, Open { service, run, given, is_last });
    }

    /// Handles the result of a refresh. Returns the affected service.
    pub(crate) fn done(&mut self, now: Mono, name: &RunId, error: Option<String>) -> Option<ServiceName> {
        let Open { service, run, given, is_last } = self.open.remove(name)?;
        match error {
            None if !is_last => drop(self.placed.insert(run, given)),
            None => {
                self.failed.remove(&run);
                self.placed.remove(&run);
                self.given.insert(run, given);
            }
            Some(error) => drop(self.failed.insert(run, Failed { again_at: now + AGAIN_AFTER, error })),
        }
        Some(service)
    }

    /// When a run's failed refresh is retried.
    pub(crate) fn next_deadline(&self, run: &RunId) -> Option<Mono> {
        self.failed.get(run).map(|failed| failed.again_at)
    }
}

#[cfg(test)]
mod tests {
    use narun_blobs_core::event::BlobEvent;
    use narun_core::confinement::Enforced;
    use narun_core::plan::{Kept, ProcessEvent};
    use narun_core::refusal::RefusalCode;
    use narun_core::time::Wall;

    use super::*;
    use crate::effect::Effect;
    use crate::input::{Input, Request};
    use crate::tests::{BINARY, Node};

    fn reload() -> Request {
        Request::Reload { service: ServiceName::new("web").unwrap() }
    }

    /// The refreshes that the engine requests. All succeed.
    fn refreshed(node: &mut Node) -> Vec<(RunId, u32)> {
        let mut all = Vec::new();
        loop {
            let plans = node.take(|effect| match effect {
                Effect::Check(plan) => plan.refresh().map(|refresh| (plan.run, refresh.run, plan.reloads)),
                _ => None,
            });
            if plans.is_empty() {
                return all;
            }
            for (name, run, reloads) in plans {
                all.push((run, reloads));
                node.input(Input::Process(ProcessEvent::Checked { run: name, error: None }));
            }
        }
    }

    #[test]
    fn a_reload_tells_every_instance_once() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1, onChange: 'signal:HUP', replicas: 2}").unwrap();
        let plans = node.obey();
        let runs: Vec<RunId> = plans.iter().map(|plan| plan.run).collect();
        node.wait(Duration::from_secs(2));
        assert_eq!(refreshed(&mut node), [], "they have nothing to be given");
        node.request(reload()).unwrap();
        assert_eq!(refreshed(&mut node), [(runs[0], 1), (runs[1], 1)]);
        node.request(reload()).unwrap();
        assert_eq!(refreshed(&mut node), [(runs[0], 2), (runs[1], 2)]);
        node.deploy("{name: web, tag: v1, onChange: 'signal:HUP', replicas: 3}").unwrap();
        assert_eq!(node.obey()[0].reloads, 2, "a new instance starts with what there is");
        node.wait(Duration::from_secs(2));
        assert_eq!(refreshed(&mut node), []);

        // After a node restart, the instances that missed the reload are notified.
        let kept = plans.into_iter().zip([1, 2]).map(|(plan, reloads)| Kept {
            plan: LaunchPlan { reloads, ..plan },
            pid: 100 + reloads,
            started_at: Wall(5),
            ended: None,
            enforced: Enforced::default(),
            report: None,
            is_starting: false,
        });
        let mut again = Node::start_with(1, None, node.stored.clone(), 100_000, kept.collect());
        again.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
        again.input(Input::Blob(BlobEvent::Executable(BINARY)));
        again.wait(Duration::from_secs(2));
        assert_eq!(refreshed(&mut again), [(runs[0], 2)]);
    }

    #[test]
    fn nothing_is_kept_of_a_run_that_ends_meanwhile() {
        let (name, run, mut refreshes) = (RunId([1; 16]), RunId([2; 16]), Refreshes::default());
        for error in [None, Some("it does not run any more".to_owned())] {
            refreshes.begin(name, ServiceName::new("web").unwrap(), run, 7, true);
            refreshes.ended(&run);
            assert_eq!(refreshes.done(Mono(0), &name, error), None);
            assert!(refreshes.given.is_empty() && refreshes.failed.is_empty());
        }
    }

    #[test]
    fn a_service_without_a_signal_cannot_be_reloaded() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        let refusal = node.request(reload()).unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Invalid);
        assert!(refusal.to_string().contains("has no reload signal"), "{refusal}");
        node.deploy("{name: web, tag: v1, onChange: 'signal:HUP'}").unwrap();
        node.request(Request::Stop { service: ServiceName::new("web").unwrap() }).unwrap();
        assert_eq!(node.request(reload()).unwrap_err().code, RefusalCode::Conflict, "it is stopped");
    }
}
