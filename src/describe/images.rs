//! Converts binaries, folders and container images to JSON. Pure.

use narun_client::wire::ImageRef;
use narun_client::wire::containers::{self, ContainerCheck, ContainerConfig, ContainerLayer, ContainerPort};
use narun_client::wire::releases::{self, ReleaseBlob};
use narun_core::image::Image;
use narun_core::oci::{Config, Container, ExposedPort, Healthcheck, Layer};
use narun_core::release::{Blob, Release};

pub fn image_ref(image: &Image) -> ImageRef {
    let blob = |blob: &Blob| ReleaseBlob { hash: blob.hash.to_string(), size: blob.size };
    let release = |Release { parts, commit, built }: &Release| releases::Release {
        parts: parts.iter().map(blob).collect(),
        commit: commit.clone(),
        built: built
            .as_ref()
            .map(|built| releases::Built { source: blob(&built.source), command: built.command.clone() }),
    };
    ImageRef {
        os: image.platform.os.clone(),
        arch: image.platform.arch.clone(),
        hash: image.hash.to_string(),
        size: image.size,
        file_name: image.file_name.clone(),
        release: image.release.as_ref().map(release),
        container: image.container.as_deref().map(container_ref).map(Box::new),
    }
}

fn container_ref(container: &Container) -> containers::Container {
    let Container { reference, digest, index, layers, config } = container.clone();
    let layer = |Layer { blob, diff_id }| ContainerLayer {
        hash: blob.hash.to_string(),
        size: blob.size,
        diff_id: diff_id.to_string(),
    };
    let Config { entrypoint, cmd, env, user, working_dir, stop_signal, exposed_ports, volumes, healthcheck } = config;
    let exposed_ports =
        exposed_ports.into_iter().map(|ExposedPort { port, is_udp }| ContainerPort { port, udp: is_udp }).collect();
    let healthcheck = healthcheck.map(|Healthcheck { command, interval_ms, timeout_ms, start_period_ms, retries }| {
        ContainerCheck { command, interval_ms, timeout_ms, start_period_ms, retries }
    });
    containers::Container {
        reference: reference.to_string(),
        digest: digest.to_string(),
        index: ReleaseBlob { hash: index.hash.to_string(), size: index.size },
        layers: layers.into_iter().map(layer).collect(),
        config: ContainerConfig {
            entrypoint,
            cmd,
            env,
            user,
            working_dir,
            stop_signal,
            exposed_ports,
            volumes,
            healthcheck,
        },
    }
}
