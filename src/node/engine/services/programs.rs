//! Host programs that services run in place: specifications with an absolute `command` and no binary. Pure.
//!
//! Each node checks periodically for the programs that services name, since users install and remove them, and reports
//! the result in its facts. Every node therefore knows which nodes can run such a service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::image::Image;
use narun_core::time::Mono;
use narun_spec::ServiceSpec;

/// How often a node checks. A user who has installed a program is waiting, and a check costs one system call per
/// program.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of host programs in a cluster. Each node reports all of them in one record.
pub(crate) const PROGRAMS_MAX: usize = 256;

/// The maximum length of a program's path in bytes, so that all of them fit in a record.
pub(crate) const PATH_LEN_MAX: usize = 1024;

/// The path of the host program that a specification runs, if any.
pub fn of_host<'a>(spec: &'a ServiceSpec, images: &[Image]) -> Option<&'a str> {
    spec.absolute_command().filter(|_| images.is_empty())
}

/// The programs that services name, and which of them this host has.
#[derive(Debug, Default)]
pub(crate) struct Programs {
    named: BTreeMap<ServiceName, String>,
    /// Whether each program exists.
    here: BTreeMap<String, bool>,
    /// A check is in progress.
    is_asked: bool,
    /// When to check again. `None` means immediately.
    next: Option<Mono>,
}

impl Programs {
    /// Sets the host program of a service.
    pub(crate) fn set(&mut self, service: &ServiceName, program: Option<&str>) {
        match program {
            Some(program) if self.named.get(service).is_some_and(|named| named == program) => {}
            Some(program) => {
                self.named.insert(service.clone(), program.to_owned());
                self.next = None;
            }
            None => drop(self.named.remove(service)),
        }
    }

    /// The host program of each service that has one.
    pub(crate) fn named(&self) -> &BTreeMap<ServiceName, String> {
        &self.named
    }

    /// Whether this host has a program, if known.
    pub(crate) fn has(&self, program: &str) -> Option<bool> {
        self.here.get(program).copied()
    }

    /// The results to report for this host.
    pub(crate) fn told(&self) -> &BTreeMap<String, bool> {
        &self.here
    }

    /// Applies the result of a check, and returns true if it changed. A running program counts as present: an upgrade
    /// may be replacing its file, which is no reason to stop it.
    pub(crate) fn apply(
        &mut self,
        now: Mono,
        mut found: BTreeMap<String, bool>,
        runs: impl Fn(&ServiceName) -> bool,
    ) -> bool {
        self.is_asked = false;
        self.next = self.next.map(|_| now + POLL_INTERVAL);
        for (_, program) in self.named.iter().filter(|(service, _)| runs(service)) {
            if let Some(is_there) = found.get_mut(program) {
                *is_there = true;
            }
        }
        let is_unseen = self.here != found;
        self.here = found;
        is_unseen
    }

    /// The programs to check for, if a check is due.
    pub(crate) fn look(&mut self, now: Mono) -> Option<BTreeSet<String>> {
        let is_due = self.next.is_none_or(|next| next <= now);
        if self.is_asked || !is_due || self.is_idle() {
            return None;
        }
        self.is_asked = true;
        // Deploys on both sides of a partition can exceed the limit; then only the first programs are checked.
        self.next = Some(now + POLL_INTERVAL);
        let distinct: BTreeSet<&String> = self.named.values().collect();
        Some(distinct.into_iter().take(PROGRAMS_MAX).cloned().collect())
    }

    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.next.filter(|_| !self.is_asked && !self.is_idle())
    }

    /// Whether there is nothing to check and nothing to report.
    fn is_idle(&self) -> bool {
        self.named.is_empty() && self.here.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use narun_core::plan::LaunchPlan;
    use narun_core::refusal::Refusal;
    use narun_crdt::roster::State;

    use super::*;
    use crate::effect::{Effect, Response};
    use crate::input::{Deploy, FilesEvent, Input, Request};
    use crate::tests::{Node, exchange, two_nodes};
    use crate::view::InstanceState;

    const POSTGRES: &str = "/usr/lib/postgresql/16/bin/postgres";

    fn deploy(node: &mut Node, fields: &str) -> Result<Response, Refusal> {
        let spec = ServiceSpec::parse(&format!("{{name: db, tag: v1, command: {POSTGRES}, {fields}}}")).unwrap();
        node.request(Request::Deploy(Box::new(Deploy {
            spec,
            images: Vec::new(),
            acks: 1,
            acks_timeout: Duration::from_secs(1),
            dry_run: false,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        })))
    }

    /// Responds to the node's pending program checks. Returns the plans that it launches.
    fn answer(node: &mut Node, has: bool) -> Vec<LaunchPlan> {
        let asked = node.take(|effect| match effect {
            Effect::LookFor(programs) => Some(programs.clone()),
            _ => None,
        });
        for programs in asked {
            let found = programs.into_iter().map(|program| (program, has)).collect();
            node.input(Input::Files(FilesEvent::Programs(found)));
        }
        node.obey()
    }

    #[test]
    fn a_program_of_the_host_is_run_in_place_where_it_is_installed() {
        let mut node = Node::founder();
        deploy(&mut node, "args: [-D, data], replicas: 1").unwrap();
        assert!(answer(&mut node, false).is_empty());
        let view = node.engine.view();
        let problem = view.problems.iter().find(|problem| problem.subject == "db").unwrap();
        assert!(problem.message.contains(&format!("1 does not have `{POSTGRES}`")), "{problem:?}");
        // The program is installed.
        node.wait(POLL_INTERVAL);
        let [plan] = &answer(&mut node, true)[..] else { panic!("not started") };
        assert_eq!((plan.binary.to_str(), plan.called.as_deref()), (Some(POSTGRES), Some(POSTGRES)));
        assert!(plan.is_of_host() && plan.interpreter.is_none());
        assert_eq!(plan.args, ["-D", "data"]);
        // An upgrade removes the program for a while.
        for has in [false, false, true] {
            node.wait(POLL_INTERVAL);
            answer(&mut node, has);
        }
        assert_eq!(node.states(), [("db-0".to_owned(), InstanceState::Running)]);
        let view = node.engine.view();
        assert!(view.problems.iter().all(|problem| !problem.subject.starts_with("db")), "{:?}", view.problems);
    }

    #[test]
    fn each_node_says_whether_it_has_the_program() {
        let (mut a, mut b) = two_nodes();
        deploy(&mut a, "nodes: [{name: all, replicas: 1}]").unwrap();
        exchange(&mut a, &mut b);
        assert_eq!((answer(&mut a, true).len(), answer(&mut b, false).len()), (1, 0));
        exchange(&mut a, &mut b);
        let view = a.engine.view();
        let own = view.problems.iter().filter(|problem| problem.subject == "db");
        let told: Vec<&str> = own.map(|problem| problem.message.as_str()).collect();
        assert_eq!(told, [format!("does not run on `n2`, which does not have `{POSTGRES}`")]);
        assert_eq!(
            a.engine.cluster.reports.report(&ServiceName::new("db").unwrap(), &a.engine.cluster.me).unwrap().instances
                [0]
            .state(),
            State::Running
        );
    }

    #[test]
    fn on_a_named_node_it_waits_for_the_program() {
        let mut node = Node::founder();
        deploy(&mut node, "nodes: [{name: n1, replicas: 1}]").unwrap();
        assert!(answer(&mut node, false).is_empty());
        let view = node.engine.view();
        assert_eq!(view.instances[0].state, InstanceState::Fetching);
        assert_eq!(view.instances[0].error, Some(format!("this host does not have `{POSTGRES}`")));
        node.wait(POLL_INTERVAL);
        assert_eq!(answer(&mut node, true).len(), 1);
    }

    #[test]
    fn without_a_path_a_binary_is_needed() {
        let mut node = Node::founder();
        let spec = ServiceSpec::parse("{name: db, tag: v1, command: python3}").unwrap();
        let deploy = Deploy {
            spec,
            images: Vec::new(),
            acks: 1,
            acks_timeout: Duration::from_secs(1),
            dry_run: false,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        };
        let refusal = node.request(Request::Deploy(Box::new(deploy))).unwrap_err();
        assert!(refusal.message.contains("`db` has no binary"), "{refusal:?}");
    }
}
