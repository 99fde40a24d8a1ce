//! Reports services that lack something because a keeper of another version holds their instances. Pure.
//!
//! Such a keeper is normal after an upgrade, and is not a problem in itself.

use narun_core::ids::ServiceName;
use narun_core::plan::Limitation;
use narun_core::refusal::Refusal;
use narun_crdt::roster::HostProblem;

use super::satisfied_by;
use crate::ClusterState;

/// The maximum number of these problems per node. They are part of the node's facts, which every member stores.
const PROBLEMS_MAX: usize = 16;

impl ClusterState {
    pub(crate) fn keeper_problems(&self) -> impl Iterator<Item = HostProblem> {
        self.host.limitations.iter().filter_map(|limitation| self.problem_of(limitation)).take(PROBLEMS_MAX)
    }

    /// Refuses a reload that an instance on this node cannot receive. Another node reports that as a problem instead.
    pub(crate) fn keeper_can_reload(&self, name: &ServiceName) -> Result<(), Refusal> {
        let is_of_0_4 = |one: &Limitation| matches!(one, Limitation::FieldsIgnored { service, .. } if service == name);
        if self.host.limitations.iter().any(is_of_0_4) {
            return Err(Refusal::invalid(not_reloaded(name)).hint(restart_hint(name)));
        }
        Ok(())
    }

    fn problem_of(&self, limitation: &Limitation) -> Option<HostProblem> {
        match limitation {
            Limitation::FieldsIgnored { service, launch_hash } => {
                let spec = &satisfied_by(self.services.get(service)?, *launch_hash)?.spec;
                let limits = &spec.confinement.limits;
                let fields = [
                    ("`workingDirectory`", spec.directory.is_some()),
                    ("`openFilesMax`", limits.open_files > 0),
                    ("`diskMB`", limits.disk_max > 0),
                ];
                let ignored: Vec<&str> = fields.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name).collect();
                (!ignored.is_empty()).then(|| HostProblem {
                    message: format!(
                        "`{service}` runs under the keeper of narun 0.4.0: it ignores {}",
                        ignored.join(", ")
                    ),
                    hint: restart_hint(service),
                })
            }
            Limitation::NotReloaded { service } => {
                Some(HostProblem { message: not_reloaded(service), hint: restart_hint(service) })
            }
            Limitation::SocketsNotTaken { service } => Some(HostProblem {
                message: format!(
                    "cannot take over the sockets of `{service}` from an older keeper: connections are refused while \
                     its instances are replaced, and `start-first` fails"
                ),
                hint: format!(
                    "restart the node to try again, or run `narun service stop {service} --wait` and `narun service \
                     start {service}`"
                ),
            }),
        }
    }
}

fn not_reloaded(service: &ServiceName) -> String {
    format!("cannot reload `{service}`: it runs under the keeper of narun 0.4.0")
}

fn restart_hint(service: &ServiceName) -> String {
    format!("run `narun service restart {service}`")
}

#[cfg(test)]
mod tests {
    use narun_core::plan::ProcessEvent;

    use super::*;
    use crate::effect::Effect;
    use crate::input::{HostState, Input};
    use crate::tests::Node;

    #[test]
    fn an_older_keeper_is_a_problem_only_for_a_service_that_lacks_something() {
        let mut node = Node::founder();
        node.deploy("{name: plain, tag: v1}").unwrap();
        node.deploy("{name: web, tag: v1, openFilesMax: 100}").unwrap();
        let of_0_4 = |name| {
            let service = ServiceName::new(name).unwrap();
            let launch_hash = node.engine.cluster.services.get(&service).unwrap().current.launch_hash;
            Limitation::FieldsIgnored { service, launch_hash }
        };
        let limitations = ["plain", "web"].map(of_0_4).into();
        node.input(Input::Host(HostState { limitations, ..HostState::default() }));

        let problem = HostProblem {
            message: "`web` runs under the keeper of narun 0.4.0: it ignores `openFilesMax`".to_owned(),
            hint: "run `narun service restart web`".to_owned(),
        };
        assert_eq!(node.engine.facts().host_problems, [problem]);
        node.input(Input::Host(HostState::default()));
        assert_eq!(node.engine.facts().host_problems, []);
    }

    #[test]
    fn only_the_runs_of_a_lost_keeper_are_restarted() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1, replicas: 2, restart: never}").unwrap();
        let plans = node.obey();
        node.input(Input::Process(ProcessEvent::Lost { run: plans[1].run }));
        let launched = node.take(|effect| match effect {
            Effect::Launch(plan) => Some(plan.instance.clone()),
            _ => None,
        });
        assert_eq!(launched, [plans[1].instance.clone()]);
    }
}
