//! Converts container images from JSON. Pure.

use narun_client::wire::containers::{self as wire, ContainerCheck, ContainerConfig, ContainerLayer, ContainerPort};
use narun_core::oci::{Config, Container, ExposedPort, Healthcheck, Layer};
use narun_core::refusal::Refusal;
use narun_core::release::Blob;

pub(crate) fn container_of(asked: &wire::Container) -> Result<Container, Refusal> {
    // The index is computed, so that it cannot differ from the rest.
    let wire::Container { reference, digest, index: _, layers, config } = asked.clone();
    let layer = |ContainerLayer { hash, size, diff_id }| -> Result<Layer, Refusal> {
        Ok(Layer {
            blob: Blob { hash: hash.parse().map_err(Refusal::invalid)?, size },
            diff_id: diff_id.parse().map_err(Refusal::invalid)?,
        })
    };
    let layers = layers.into_iter().map(layer).collect::<Result<_, _>>()?;
    let ContainerConfig { entrypoint, cmd, env, user, working_dir, stop_signal, exposed_ports, volumes, healthcheck } =
        config;
    let exposed_ports =
        exposed_ports.into_iter().map(|ContainerPort { port, udp }| ExposedPort { port, is_udp: udp }).collect();
    let check = |ContainerCheck { command, interval_ms, timeout_ms, start_period_ms, retries }| Healthcheck {
        command,
        interval_ms,
        timeout_ms,
        start_period_ms,
        retries,
    };
    let is_sound = |check: &Healthcheck| {
        !check.command.is_empty() && check.interval_ms > 0 && check.timeout_ms > 0 && check.retries > 0
    };
    let healthcheck = healthcheck.map(check).filter(is_sound);
    let [user, working_dir, stop_signal] =
        [user, working_dir, stop_signal].map(|text| text.filter(|text| !text.is_empty()));
    let config = Config { entrypoint, cmd, env, user, working_dir, stop_signal, exposed_ports, volumes, healthcheck };
    Container::new(
        reference.parse().map_err(Refusal::invalid)?,
        digest.parse().map_err(Refusal::invalid)?,
        layers,
        config,
    )
    .map_err(Refusal::invalid)
}
