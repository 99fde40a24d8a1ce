//! Prepares the job of `narun run`: a command with the program and the settings of a service. Pure.
//!
//! The job is a copy of a revision of the service in the ledger, so no later deploy affects it. It has the service's
//! blobs, secret versions, app and team. Its command takes the place of the program, as for `preDeploy`.

use narun_core::feature::Feature;
use narun_core::ids::{NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::revision::{OneOff, Revision};
use narun_spec::{NamedPlace, OneOffOptions, Place, Placement};

use super::submission::for_ledger;
use crate::ClusterState;
use crate::apps::view::AppOutcome;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::Draft;
use crate::services::{Rev, Service};
use crate::view::RevisionHealth;

/// A request for such a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewOneOff {
    pub service: ServiceName,
    pub what: OneOff,
    pub options: OneOffOptions,
    /// By default, any node on which the service may run.
    pub node: Option<NodeName>,
}

pub(crate) fn prepare_one_off(cluster: &ClusterState, new: NewOneOff, out: &mut Out) -> Answer {
    let NewOneOff { service: name, what, options, node } = new;
    cluster.all_know("`narun run`", Feature::OneOffs)?;
    let Some(service) = cluster.services.get(&name) else {
        return Err(Refusal::not_found(format!("no service `{name}`")).hint("`narun service list` shows the services"));
    };
    if service.owns_shared_volumes() {
        return Err(Refusal::invalid(format!("`{name}` holds volumes, and has no program")));
    }
    if what.command.first().is_none_or(String::is_empty) || what.command.iter().any(|word| word.contains('\0')) {
        return Err(Refusal::invalid("the command must name a program, and cannot contain NUL"));
    }
    if what.takes_input && options.terminal.is_some() {
        return Err(Refusal::invalid("a job has either a terminal or piped input"));
    }
    let current = cluster.revision_for_one_off(service);
    let spec = current
        .spec
        .one_off(options, cluster.place_of_one_off(&Service { current: current.clone(), ..service.clone() }, node)?)
        .map_err(Refusal::invalid)?;
    let Revision { images, secrets, app, team, chooses_order, .. } = current.revision.clone();
    let draft = Draft { secrets, cause: "run", ..Draft::of_job(images, current.files.clone()) };
    let one_off = Some(Box::new(what));
    let revision = Revision { app, team, chooses_order, one_off, ..cluster.revision(&spec, draft, None) };
    for_ledger(cluster, &spec, revision, out).map(|job| Response::JobPrepared(Box::new(job)))
}

impl ClusterState {
    /// The current revision or, during a rollout, the last healthy one. The new one may be undone in a moment, and its
    /// migration may not have run.
    pub(crate) fn revision_for_one_off(&self, service: &Service) -> Rev {
        let (current, outcomes) = (&service.current, self.outcomes(service));
        let earlier = match self.app_of(&service.name).and_then(|of| self.apps.view.all.get(&of.app)) {
            Some(app) if app.current.outcome == AppOutcome::RollingOut => self.last_healthy_of_part(&service.name),
            None if service.wants_instances() && outcomes.health(current) == Some(RevisionHealth::Pending) => {
                let mut own = service.kept().filter(|rev| rev.revision.origin == current.revision.origin);
                own.find(|rev| outcomes.health(rev) == Some(RevisionHealth::Healthy)).cloned()
            }
            _ => None,
        };
        earlier.unwrap_or_else(|| current.clone())
    }

    /// The job is bound to one node if the service names its nodes or mounts their files. A node with an instance is
    /// preferred.
    fn place_of_one_off(&self, service: &Service, asked: Option<NodeName>) -> Result<Placement, Refusal> {
        let spec = &service.current.spec;
        if asked.is_none() && !matches!(spec.placement, Placement::Named(_)) && spec.container.host_mounts.is_empty() {
            return Ok(Placement::Cluster { replicas: 1 });
        }
        let asked = asked.map(|name| self.member(&name).map(|member| member.key)).transpose()?;
        let able = self.nodes.members().iter().filter(|(key, member)| {
            asked.is_none_or(|asked| asked == **key)
                && (**key == self.me || self.is_up(key))
                && self.ineligible(service, key, member).is_none()
        });
        let Some((_, member)) = able.min_by_key(|(key, _)| self.reports.report(&service.name, key).is_none()) else {
            let text = match asked.as_ref().and_then(|key| self.name_of(key)) {
                Some(node) => format!("node `{node}` is down, is drained or may not run `{}`", service.name),
                None => format!("all nodes that may run `{}` are down or drained", service.name),
            };
            return Err(Refusal::conflict(text).hint("`narun node list` shows the nodes"));
        };
        Ok(Placement::Named(vec![NamedPlace { node: Place::Node(member.name.clone()), replicas: 1 }]))
    }
}
