//! What `narun exec` and `narun forward` need on the node of an instance. Pure: keeps no state.

use std::sync::Arc;

use rand::RngExt;

use narun_core::ids::{RunId, WorkflowName, job_digits};
use narun_core::plan::{LaunchPlan, Probe, STEP_COMMAND};
use narun_core::refusal::Refusal;
use narun_crdt::access::{Grant, Right};
use narun_spec::ServiceSpec;

use super::launch::{Start, beside, program_for};
use crate::ClusterState;
use crate::access::{Affected, Object, authorize};
use crate::effect::{Listener, Response};
use crate::input::{Exec, Forward};
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Rev;
use crate::traffic::local_ports;

/// Builds the launch plan for a command that runs alongside an instance on this node.
pub(crate) fn plan_exec(cluster: &ClusterState, exec: Exec, out: &mut Out) -> Answer {
    let Exec { instance: id, job, command, env, terminal, grant, user } = exec;
    let gone = || {
        Refusal::conflict(format!("`{id}` is not running on node `{}`", cluster.config.name))
            .hint("`narun service info` and `narun job info` show where instances run")
    };
    let job_rev = job.and_then(|body| cluster.rev_of_job(&body));
    let service = cluster.services.get(&id.service);
    let (run, rev, ports) = match cluster.runs.running_attempt(&id) {
        Some(run) => (run, job_rev.as_ref().or_else(|| Some(&service?.current)), Vec::new()),
        None => match service.and_then(|service| cluster.instances.running(service, id.index)) {
            Some((run, rev, ports)) => (run, Some(rev), ports),
            None => return Err(gone()),
        },
    };
    let other = rev.zip(user).map(|(rev, user)| as_user(rev, &user, grant.as_deref())).transpose()?;
    // The node that received the request may not have known this revision yet.
    if let Some((grant, rev)) = grant.zip(rev) {
        let (owner, privileges) = (Object::new("instance of", &rev.spec.name), Some(rev.spec.privileges()));
        authorize(&grant, [Affected::Program { owner, through: None, privileges }])?;
        if let Some(other) = &other {
            let (owner, privileges) = (Object::new("instance of", &rev.spec.name), Some(other.spec.privileges()));
            authorize(&grant, [Affected::Program { owner, through: None, privileges }])?;
        }
        // A command beside any step can change what a later step deploys.
        if rev.spec.args.first().is_some_and(|word| word == STEP_COMMAND) {
            authorize(&grant, cluster.deployers_behind(&WorkflowName::from_service_name(&rev.spec.name), None))?;
        }
    }
    let start = other.as_ref().or(rev).and_then(|rev| {
        let (program, secrets) = (program_for(rev, &cluster.config)?, cluster.secrets.given(rev));
        Some(Start { rev, program, id: &id, name: run, run: None, lease: None, secrets })
    });
    let Some(start) = start else { return Err(gone()) };
    let placed = match job_digits(&id.service) {
        // A job's working directory is named after its attempt.
        Some(_) => start.job(&cluster.config),
        None => start.plan(&cluster.config),
    };
    let probe = Probe { run, command, within_ms: 0, pid: None, silent_max_ms: None, is_logged: false, is_handed: true };
    let name = RunId(out.rng.random());
    let mut plan = beside(LaunchPlan { run: name, ..placed }, &cluster.config, probe, ports);
    plan.terminal = terminal;
    plan.env.retain(|(name, _)| !env.iter().any(|(given, _)| given == name));
    plan.env.extend(env);
    Ok(Response::ToRun(Box::new(plan)))
}

/// Finds a port of a running instance. Ports of the host that the instance does not declare are not its own.
pub(crate) fn find_port(cluster: &ClusterState, Forward { instance: id, port, grant }: Forward) -> Answer {
    let gone = || Refusal::unavailable(format!("`{id}` is not running on node `{}`", cluster.config.name));
    let service = cluster.services.get(&id.service).ok_or_else(gone)?;
    let (run, rev, _) = cluster.instances.running(service, id.index).ok_or_else(gone)?;
    if let Some(grant) = grant {
        let (owner, privileges) = (Object::new("instance of", &rev.spec.name), Some(rev.spec.privileges()));
        authorize(&grant, [Affected::Program { owner, through: None, privileges }])?;
    }
    let mut runs = cluster.instances.backends(&id.service).chain(cluster.instances.starting(&id.service));
    let local = runs.find(|one| one.run == run).ok_or_else(gone)?;
    let address = local_ports(&local, &rev.spec, &service.current.spec).address(&port).ok_or_else(|| {
        Refusal::invalid(format!("`{id}` does not have this port on node `{}`", cluster.config.name))
            .hint(format!("`narun service endpoints {}` lists its ports", id.service))
    })?;
    let inside = cluster.instances.pid_of(&id.service, run).filter(|_| local.address.is_some());
    Ok(Response::Listener(Listener { address, inside }))
}

/// A revision as it would be with another `user` and `group`.
fn as_user(rev: &Rev, written: &str, grant: Option<&Grant>) -> Result<Rev, Refusal> {
    let (user, group) = written.split_once(':').map_or((written, None), |(user, group)| (user, Some(group)));
    let mut spec = ServiceSpec::clone(&rev.spec);
    (spec.confinement.user, spec.confinement.group) = (Some(user.to_owned()), group.map(str::to_owned));
    spec.container.has_image_groups = spec.container.image.is_some() && grant.is_none_or(|it| it.right == Right::Admin);
    if user.is_empty() || ServiceSpec::from_stored(&spec.to_stored()).is_err() {
        return Err(Refusal::invalid(format!(
            "found the user `{}`, expected `USER` or `USER:GROUP`",
            written.escape_debug()
        )));
    }
    Ok(Rev { spec: Arc::new(spec), ..rev.clone() })
}
