//! Requests that change an existing service: scale, stop, start, restart, reload, pause and delete. Pure.

use narun_core::feature::Feature;
use narun_core::ids::{NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_spec::{NamedPlace, Place, Placement, REPLICAS_MAX, RunMode};

use crate::ClusterState;
use crate::editor::Editor;
use crate::effect::Response;
use crate::mutation::Edit;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Service;
use crate::services::draft::{Draft, generation, reloads, unchanged, unused_generation};
use crate::services::outcomes::is_given_up;
use crate::services::undelete::DELETE;
use crate::traffic::settings::forget_maintenance;

/// The causes recorded in the revisions that `cron pause` and `cron resume` write.
pub(crate) const PAUSE: &str = "pause";
pub(crate) const RESUME: &str = "resume";

impl Editor<'_> {
    pub(crate) fn delete(&mut self, name: &ServiceName, keep_data: bool, out: &mut Out) -> Response {
        let key = DocKey::service(name);
        if let Some(service) = self.cluster().services.get(name).filter(|_| keep_data) {
            let spec = service.current.spec.clone();
            let draft = Draft { stopped: true, keep_data, ..Draft::like(service, DELETE) };
            self.revise(&spec, draft, out);
        }
        if !self.edit_document(&key, Edit::Delete, out) {
            return Response::Deleted { existed: false };
        }
        self.forget_unused_files(name, out);
        forget_maintenance(self.cluster(), name, out);
        Response::Deleted { existed: true }
    }

    pub(crate) fn scale(
        &mut self,
        name: &ServiceName,
        node: Option<&NodeName>,
        replicas: u32,
        out: &mut Out,
    ) -> Answer {
        let service = self.cluster().existing(name)?;
        if service.current.spec.mode != RunMode::Service {
            let text = format!("`{name}` is a schedule: it has no replicas");
            return Err(Refusal::invalid(text).hint(
                "`concurrencyPolicy: allow` lets its runs overlap, and `cronScope: node` runs it on every node",
            ));
        }
        if replicas == 0 {
            return Err(Refusal::invalid(format!("`{name}` cannot be scaled to 0"))
                .hint(format!("`narun service stop {name}` stops it and keeps its specification")));
        }
        if u64::from(replicas) > REPLICAS_MAX {
            let text = format!("`{name}` cannot be scaled to {replicas}: the limit is {REPLICAS_MAX}");
            return Err(Refusal::invalid(text));
        }
        check_has_program(service)?;
        let mut placement = service.current.spec.placement.clone();
        rescale(&mut placement, name, node, replicas)?;
        let spec = service.current.spec.with_placement(placement).map_err(|error| {
            let cause =
                if let narun_spec::StoredError::Mistakes(it) = &error { it.to_string() } else { error.to_string() };
            Refusal::invalid(format!("`{name}` cannot be scaled to {replicas}: {cause}"))
        })?;
        let stopped = service.current.revision.stopped;
        let draft = Draft { stopped, ..Draft::like(service, "scale") };
        if spec == *service.current.spec {
            return Ok(unchanged(service));
        }
        self.cluster().check_scaled_volumes(&spec)?;
        Ok(self.revise(&spec, draft, out))
    }

    /// Applies a request about the owner of shared volumes to the parts that mount them.
    fn for_sharers(
        &mut self,
        owner: &ServiceName,
        request: fn(&mut Self, &ServiceName, &mut Out) -> Answer,
        out: &mut Out,
    ) -> Answer {
        let mut changed = false;
        for name in self.cluster().sharers(owner).map(|it| it.name.clone()).collect::<Vec<_>>() {
            changed |= matches!(request(self, &name, out)?, Response::Revised { changed: true, .. });
        }
        Ok(Response::Revised { revision: self.cluster().existing(owner)?.current.revision.number, changed })
    }

    pub(crate) fn stop(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster().existing(name)?;
        if service.owns_shared_volumes() {
            return self.for_sharers(name, Self::stop, out);
        }
        if service.current.revision.stopped {
            return Ok(unchanged(service));
        }
        let (spec, draft) = (service.current.spec.clone(), Draft { stopped: true, ..Draft::like(service, "stop") });
        Ok(self.revise(&spec, draft, out))
    }

    pub(crate) fn stop_with_runs(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster().existing(name)?;
        if service.current.spec.mode == RunMode::Service {
            return self.stop(name, out);
        }
        // A stopped schedule still has runs on request, so this is always a new revision.
        let draft = Draft { stopped: true, ..Draft::like(service, crate::services::CANCEL) };
        let spec = service.current.spec.clone();
        Ok(self.revise(&spec, draft, out))
    }

    pub(crate) fn start(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster().existing(name)?;
        if service.owns_shared_volumes() {
            return self.for_sharers(name, Self::start, out);
        }
        let is_service = service.current.spec.mode == RunMode::Service;
        let paused = is_service
            && self.cluster().reports.reports(name).any(|(_, report)| report.instances.iter().any(is_given_up));
        if !service.current.revision.stopped && !paused {
            return Ok(unchanged(service));
        }
        let generation = if paused { unused_generation(service) } else { generation(service) };
        let (spec, draft) = (service.current.spec.clone(), Draft { generation, ..Draft::like(service, "start") });
        Ok(self.revise(&spec, Draft { stopped: false, ..draft }, out))
    }

    pub(crate) fn reload(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster().running(name)?;
        if !service.current.spec.on_change.is_live() {
            let text = format!("`{name}` has no reload signal or command");
            return Err(Refusal::invalid(text).hint(format!(
                "set `onChange: signal:HUP` in its specification, or use `narun service restart {name}`"
            )));
        }
        self.cluster().all_know("`service reload`", Feature::Reload)?;
        self.cluster().keeper_can_reload(name)?;
        let reloads = reloads(service) + 1;
        let (spec, draft) = (service.current.spec.clone(), Draft { reloads, ..Draft::like(service, "reload") });
        Ok(self.revise(&spec, draft, out))
    }

    pub(crate) fn restart(&mut self, name: &ServiceName, out: &mut Out) -> Answer {
        let service = self.cluster().running(name)?;
        let generation = unused_generation(service);
        let (spec, draft) = (service.current.spec.clone(), Draft { generation, ..Draft::like(service, "restart") });
        Ok(self.revise(&spec, draft, out))
    }

    pub(crate) fn suspend(&mut self, name: &ServiceName, suspended: bool, out: &mut Out) -> Answer {
        let service = self.cluster().existing(name)?;
        let mut spec = (*service.current.spec).clone();
        let RunMode::Cron(cron) = &mut spec.mode else {
            let text = format!("`{name}` is a service: it has no schedule");
            let verb = if suspended { "stop" } else { "start" };
            return Err(Refusal::invalid(text).hint(format!("use `narun service {verb} {name}`")));
        };
        // A pause leaves a stop in place, so that undoing one does not accidentally undo the other.
        let stopped = suspended && service.current.revision.stopped;
        if cron.policy.suspend == suspended && service.current.revision.stopped == stopped {
            return Ok(unchanged(service));
        }
        cron.policy.suspend = suspended;
        let draft = Draft { stopped, ..Draft::like(service, if suspended { PAUSE } else { RESUME }) };
        Ok(self.revise(&spec, draft, out))
    }
}

impl ClusterState {
    pub(crate) fn existing(&self, name: &ServiceName) -> Result<&Service, Refusal> {
        if self.services.unreadable().contains(name) {
            let text = format!("`{name}` was written by a newer version of narun, which this node cannot read");
            return Err(Refusal::unavailable(text).hint("upgrade narun on this node"));
        }
        self.services.get(name).ok_or_else(|| no_such_service(name))
    }

    /// Looks up a service, and rejects cron specs and stopped services.
    pub(crate) fn running(&self, name: &ServiceName) -> Result<&Service, Refusal> {
        let service = self.existing(name)?;
        check_has_program(service)?;
        if service.current.spec.mode != RunMode::Service {
            let text = format!("`{name}` is a schedule: each run starts a new process");
            return Err(Refusal::invalid(text).hint(format!("`narun cron run {name}` runs it now")));
        }
        if service.current.revision.stopped {
            return Err(Refusal::conflict(format!("`{name}` is stopped"))
                .hint(format!("`narun service start {name}` starts it")));
        }
        Ok(service)
    }
}

fn check_has_program(service: &Service) -> Result<(), Refusal> {
    match service.owns_shared_volumes() {
        true => {
            Err(Refusal::invalid(format!("`{}` has the shared volumes of its app, and no instances", service.name)))
        }
        false => Ok(()),
    }
}

fn no_such_service(name: &ServiceName) -> Refusal {
    Refusal::not_found(format!("there is no service `{name}`")).hint("see `narun service list`")
}

fn rescale(placement: &mut Placement, name: &ServiceName, node: Option<&NodeName>, wanted: u32) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::invalid(message));
    match (placement, node) {
        (Placement::Cluster { replicas } | Placement::EachNode { replicas }, None) => *replicas = wanted,
        (Placement::Cluster { .. } | Placement::EachNode { .. }, Some(node)) => {
            return invalid(format!("`{name}` names no nodes: it cannot be scaled on `{node}` alone"));
        }
        (Placement::Named(places), Some(node)) => {
            let at_node = |place: &&mut NamedPlace| place.node == Place::Node(node.clone());
            match places.iter_mut().find(at_node) {
                Some(place) => place.replicas = wanted,
                None => return invalid(format!("`{name}` does not name the node `{node}`")),
            }
        }
        (Placement::Named(places), None) => match &mut places[..] {
            [place] => place.replicas = wanted,
            _ => {
                let text = format!("`{name}` names several nodes");
                return Err(Refusal::invalid(text).hint("choose one with `--node`"));
            }
        },
    }
    Ok(())
}
