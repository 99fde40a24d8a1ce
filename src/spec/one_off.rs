//! The specification of a job that runs a command with the program and the settings of a service. Pure.

use narun_core::terminal::Size;

use crate::container::Container;
use crate::tree::Fields;
use crate::{
    EnvVar, JobSpec, Logs, OnChange, Placement, Port, RunMode, ServiceSpec, StoredError, Supervision, Updates, job,
    traffic,
};

/// How such a job differs from its service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OneOffOptions {
    /// They replace the service's variables of the same names.
    pub env: Vec<(String, String)>,
    pub terminal: Option<Size>,
    /// 0 means no limit.
    pub timeout_seconds: u64,
}

impl ServiceSpec {
    /// The job for `narun run`. It has what the service's program is given, except its data and its traffic.
    pub fn one_off(&self, options: OneOffOptions, placement: Placement) -> Result<Self, StoredError> {
        let OneOffOptions { env: given, terminal, timeout_seconds } = options;
        let Self {
            name,
            tag,
            command,
            release,
            container,
            directory,
            args,
            mut env,
            mounts,
            ports,
            traffic,
            shows_secrets,
            constraints,
            confinement,
            supervision,
            description: _,
            // Two programs must not use the same data or port.
            volumes: _,
            shared_volumes: _,
            failover: _,
            sockets: _,
            // These concern a program that is kept running.
            pre_deploy: _,
            pre_start: _,
            on_change: _,
            reload: _,
            logs: _,
            metrics: _,
            spread: _,
            singleton: _,
            health: _,
            updates: _,
            placement: _,
            mode: _,
        } = self.clone();
        for (name, value) in given {
            env.retain(|variable| variable.name != name);
            env.push(EnvVar { name, value, secret: None });
        }
        let defaults = job::read(&Fields::new()).expect("the defaults are valid");
        let job = Self {
            name,
            tag,
            description: String::new(),
            command,
            // With `build`, the job would be a build.
            release: crate::ReleaseSpec { build: None, build_secrets: None, ..release },
            container: Container {
                has_terminal: false,
                has_open_input: false,
                may_need: Vec::new(),
                external_volumes: Vec::new(),
                hostname: None,
                aliases: Vec::new(),
                ..container
            },
            directory,
            args,
            pre_deploy: Vec::new(),
            pre_start: Vec::new(),
            env,
            mounts,
            on_change: OnChange::default(),
            reload: Vec::new(),
            volumes: Vec::new(),
            shared_volumes: Vec::new(),
            failover: None,
            logs: Logs::default(),
            // Variables may refer to the ports.
            ports: ports.into_iter().map(|port| Port { port: None, address: None, ..port }).collect(),
            sockets: Vec::new(),
            traffic: traffic::Traffic { connect: traffic.connect, ..traffic::Traffic::default() },
            metrics: None,
            shows_secrets,
            placement,
            constraints,
            spread: None,
            singleton: false,
            confinement,
            supervision: Supervision {
                stop_signal: supervision.stop_signal,
                stop_grace_seconds: supervision.stop_grace_seconds,
                ..Supervision::default()
            },
            health: None,
            updates: Updates::default(),
            mode: RunMode::Job(JobSpec { terminal, timeout_seconds, ..defaults }),
        };
        Self::from_stored(&job.to_stored())
    }
}
