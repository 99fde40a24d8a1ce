//! Turns the health check of a revision into a probe. Pure.

use std::time::Duration;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::{self, PortProbe};
use narun_spec::{Health, HttpRequest, Probe};

use super::launch::Start;
use super::supervisor::Supervisor;
use super::{SettleContext, Version, drain};
use crate::effect::Effect;

/// Builds an instance's health probe.
pub(super) fn probe(
    version: &Version<'_>,
    id: &InstanceId,
    one: &Supervisor,
    name: RunId,
    around: &SettleContext<'_>,
) -> Option<Effect> {
    let checked = version.rev.checked_spec();
    let Some(Health { probe, timing }) = &checked.health else {
        return drain::startup_probe(&version.rev.spec, version.awaited.first()?, one, name).map(Effect::Probe);
    };
    let within = Duration::from_secs(timing.timeout_seconds);
    let at = |port: u16, path: Option<&String>, request: &HttpRequest| {
        let port = if port == 0 { one.ports().first()?.inner()? } else { port };
        let (address, headers) = (request.address, request.all_headers());
        let has_host = headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host"));
        let other_host = checked.route_host().filter(|_| !has_host);
        let (pid, path) = (one.pid()?, path.cloned());
        Some(Effect::Probe(PortProbe {
            name,
            pid,
            address,
            port,
            path,
            headers,
            other_host,
            accepts_any_port: false,
            within,
        }))
    };
    match probe {
        Probe::Http { port, path, request } => at(*port, Some(path), request),
        Probe::Tcp { port } => at(*port, None, &HttpRequest::default()),
        Probe::Exec { command } => {
            let within_ms = timing.timeout_seconds.saturating_mul(1_000);
            let probe = plan::Probe {
                run: one.run()?,
                command: command.clone(),
                within_ms,
                pid: None,
                silent_max_ms: None,
                is_logged: false,
                is_handed: false,
            };
            let start = version.start(id, name, version.program?, None);
            let start = Start { secrets: (around.secrets)(version.rev), ..start };
            Some(Effect::Check(Box::new(start.probe(around.config, probe, one.ports().to_vec()))))
        }
        Probe::Notify { watchdog_seconds } => {
            let silent_max_ms = Some(watchdog_seconds.saturating_mul(1_000)).filter(|silent| *silent > 0);
            let probe = plan::Probe {
                run: one.run()?,
                command: Vec::new(),
                within_ms: 0,
                pid: None,
                silent_max_ms,
                is_logged: false,
                is_handed: false,
            };
            let start = version.start(id, name, version.program?, None);
            Some(Effect::Check(Box::new(start.probe(around.config, probe, Vec::new()))))
        }
    }
}
