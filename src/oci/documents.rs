//! The JSON documents of an image, in OCI's and Docker's formats: indexes, manifests and configurations. Pure.
//!
//! Tools write `null` for empty lists and maps, so every key is optional.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use narun_core::oci::{Config, Container, Digest, ExposedPort, Healthcheck};
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;

use crate::shown;

/// The size limit of a document in bytes, which the distribution specification suggests for manifests.
pub(crate) const DOCUMENT_LEN_MAX: u64 = 4 << 20;

/// How deep indexes may be nested. An archive has an index of names, each of which has an index of platforms.
pub(crate) const DEPTH_MAX: usize = 3;

/// Docker's defaults for a health check.
const CHECK_INTERVAL_MS: u64 = 30_000;
const CHECK_TIMEOUT_MS: u64 = 30_000;
const CHECK_RETRIES: u32 = 3;

const CONFIG_TYPES: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

pub(crate) fn parse<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(bytes)
        .map_err(|error| Refusal::invalid(format!("invalid {what}: {}", shown(&error.to_string()))))
}

/// An index or a manifest.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Manifest {
    /// The entries of an index.
    pub(crate) manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    pub(crate) layers: Option<Vec<Descriptor>>,
}

/// A reference to a blob or a manifest.
#[derive(Deserialize, Default, Clone)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Descriptor {
    media_type: Option<String>,
    artifact_type: Option<String>,
    digest: String,
    pub(crate) size: u64,
    platform: Option<WrittenPlatform>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize, Default, Clone)]
#[serde(default)]
struct WrittenPlatform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Manifest {
    /// The configuration of an image. Registries also hold other things, such as Helm charts and signatures.
    pub(crate) fn config(&self) -> Result<&Descriptor, Refusal> {
        let config = self.config.as_ref().ok_or_else(|| {
            Refusal::invalid("the manifest has no configuration; Docker's schema 1 is not supported")
                .hint("push the image again with a current tool")
        })?;
        match config.media_type.as_deref().filter(|kind| !CONFIG_TYPES.contains(kind)) {
            Some(kind) => Err(Refusal::invalid(format!("it is not a container image, but `{}`", shown(kind)))),
            None => Ok(config),
        }
    }
}

impl Descriptor {
    pub(crate) fn digest(&self) -> Result<Digest, Refusal> {
        self.digest.parse().map_err(Refusal::invalid)
    }

    /// The image's name in the index of an archive. OCI's own annotation often has only a tag.
    pub(crate) fn name(&self) -> Option<&String> {
        let annotation = |key: &str| self.annotations.as_ref()?.get(key);
        let of_oci = annotation("org.opencontainers.image.ref.name").filter(|name| name.contains([':', '/']));
        annotation("io.containerd.image.name").or(of_oci)
    }

    /// Whether the entry describes another image instead of being one.
    fn is_artifact(&self) -> bool {
        self.platform.as_ref().is_some_and(|platform| platform.os == "unknown")
            || self.artifact_type.as_deref().is_some_and(|kind| !kind.is_empty() && !CONFIG_TYPES.contains(&kind))
    }

    pub(crate) fn has_platform(&self) -> bool {
        self.platform.is_some()
    }
}

impl WrittenPlatform {
    fn platform(&self) -> Platform {
        let arch = match self.architecture.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        Platform::new(&shown(&self.os), &shown(arch))
    }

    /// Lower is better. Nodes do not report a variant, so the one that all CPUs of an architecture run comes first.
    fn rank(&self) -> u8 {
        match (self.platform().arch.as_str(), self.variant.as_deref().unwrap_or_default()) {
            ("amd64", "v1") | ("arm64", "v8") | ("arm", "v7") | (_, "") => 0,
            ("amd64", "v2") | ("arm", "v6") => 1,
            _ => 2,
        }
    }
}

/// Selects images for the platforms of a cluster, and remembers the platforms that it has passed over.
pub(crate) struct Selection<'a> {
    wanted: &'a BTreeSet<Platform>,
    others: BTreeSet<Platform>,
}

impl<'a> Selection<'a> {
    pub(crate) fn new(wanted: &'a BTreeSet<Platform>) -> Self {
        Self { wanted, others: BTreeSet::new() }
    }

    pub(crate) fn accepts(&mut self, platform: &Platform) -> bool {
        let is_wanted = self.wanted.contains(platform);
        self.others.extend((!is_wanted).then(|| platform.clone()));
        is_wanted
    }

    /// The best entry of an index for each wanted platform, then the entries that do not state their platform.
    pub(crate) fn entries(&mut self, entries: Vec<Descriptor>) -> Vec<Descriptor> {
        let (mut best, mut unstated) = (BTreeMap::<Platform, (u8, Descriptor)>::new(), Vec::new());
        for entry in entries.into_iter().filter(|entry| !entry.is_artifact()) {
            match entry.platform.as_ref().map(|written| (written.platform(), written.rank())) {
                Some((platform, rank)) if self.accepts(&platform) => {
                    if best.get(&platform).is_none_or(|(known, _)| rank < *known) {
                        best.insert(platform, (rank, entry));
                    }
                }
                Some(_) => {}
                None => unstated.push(entry),
            }
        }
        best.into_values().map(|(_, entry)| entry).chain(unstated).collect()
    }

    /// The refusal if no image was selected.
    pub(crate) fn nothing_found(&self) -> Refusal {
        let list = |all: &BTreeSet<Platform>| all.iter().map(Platform::to_string).collect::<Vec<_>>().join(", ");
        match self.others.is_empty() {
            true => Refusal::invalid(format!("it has no image for {}", list(self.wanted))),
            false => Refusal::invalid(format!(
                "the image is for {}, but the nodes are {}",
                list(&self.others),
                list(self.wanted)
            ))
            .hint("build it with `--platform`"),
        }
    }
}

/// What the configuration of an image says.
pub(crate) struct Described {
    pub(crate) platform: Platform,
    pub(crate) diff_ids: Vec<Digest>,
    pub(crate) config: Config,
}

#[derive(Deserialize)]
struct ConfigFile {
    #[serde(flatten)]
    platform: WrittenPlatform,
    config: Option<WrittenConfig>,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct WrittenConfig {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    user: Option<String>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
    exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<WrittenCheck>,
    shell: Option<Vec<String>>,
}

/// Durations are in nanoseconds. 0 selects the default.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct WrittenCheck {
    test: Option<Vec<String>>,
    interval: i64,
    timeout: i64,
    start_period: i64,
    retries: i64,
}

impl Described {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Refusal> {
        let ConfigFile { platform, config, rootfs } = parse("image configuration", bytes)?;
        let diff_ids = rootfs.diff_ids.iter().flatten().map(|text| text.parse().map_err(Refusal::invalid));
        let diff_ids = diff_ids.collect::<Result<_, _>>()?;
        Ok(Self { platform: platform.platform(), diff_ids, config: config.unwrap_or_default().into() })
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        Container::check(self.diff_ids.len(), &self.config).map_err(Refusal::invalid)
    }
}

impl From<WrittenConfig> for Config {
    fn from(written: WrittenConfig) -> Self {
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let variable = |text: &String| {
            let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty())?;
            Some((name.to_owned(), value.to_owned()))
        };
        let ports = written.exposed_ports.iter().flat_map(BTreeMap::keys).filter_map(|text| exposed_port(text));
        Self {
            entrypoint: written.entrypoint.unwrap_or_default(),
            cmd: written.cmd.unwrap_or_default(),
            env: written.env.iter().flatten().filter_map(variable).collect(),
            user: given(written.user),
            working_dir: given(written.working_dir),
            stop_signal: given(written.stop_signal),
            exposed_ports: ports.collect::<BTreeSet<_>>().into_iter().collect(),
            volumes: written.volumes.unwrap_or_default().into_keys().collect(),
            healthcheck: written.healthcheck.and_then(|check| check.with_shell(written.shell)),
        }
    }
}

/// Parses `80`, `80/tcp` or `53/udp`. Exposed ports are only a hint, so others are left out.
fn exposed_port(text: &str) -> Option<ExposedPort> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let is_udp = protocol.eq_ignore_ascii_case("udp");
    let port = port.parse().ok().filter(|port| *port > 0 && (is_udp || protocol.eq_ignore_ascii_case("tcp")))?;
    Some(ExposedPort { port, is_udp })
}

impl WrittenCheck {
    fn with_shell(self, shell: Option<Vec<String>>) -> Option<Healthcheck> {
        let (kind, words) = self.test.as_ref()?.split_first().filter(|(_, words)| !words.is_empty())?;
        let shell = shell.filter(|shell| !shell.is_empty()).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
        let command = match kind.as_str() {
            "CMD" => words.to_vec(),
            "CMD-SHELL" => [&shell[..], words].concat(),
            _ => return None,
        };
        let millis = |nanos: i64| u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(|it| it.div_ceil(1_000_000));
        Some(Healthcheck {
            command,
            interval_ms: millis(self.interval).unwrap_or(CHECK_INTERVAL_MS),
            timeout_ms: millis(self.timeout).unwrap_or(CHECK_TIMEOUT_MS),
            start_period_ms: millis(self.start_period).unwrap_or(0),
            retries: u32::try_from(self.retries).ok().filter(|retries| *retries > 0).unwrap_or(CHECK_RETRIES),
        })
    }
}
