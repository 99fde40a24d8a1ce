//! Combines a specification with the configuration of its container image. Pure.
//!
//! The specification always wins. The results are derived when needed, and never stored.
//!
//! Only a `health` field turns on automatic rollbacks by default. With the image's `HEALTHCHECK`, they need
//! `rollback: auto`.

use std::borrow::Cow;
use std::path::PathBuf;

use narun_core::confinement::Namespaces;
use narun_core::layout::Layout;
use narun_core::oci::{Config, Container, Healthcheck};
use narun_core::plan::{LaunchPlan, STEP_COMMAND};
use narun_core::root::{GivenRoot, MountSource, RootMount};
use narun_spec::container::{HostMount, Tmpfs};
use narun_spec::workflow::STEP_PROGRAM;
use narun_spec::{Health, Probe, RunMode, ServiceSpec, Timing};

use crate::services::Rev;

/// The names of the standard signals, in the order of their numbers on Linux (signal(7)).
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
                       TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

/// The first and last real-time signal, as glibc numbers them.
const REAL_TIME: (i32, i32) = (34, 64);

/// The maximum length of a host name in bytes; see gethostname(2).
const HOSTNAME_LEN_MAX: usize = 64;

impl Rev {
    /// The configuration of the revision's image. The variants for other platforms are supervised like the first.
    fn image_config(&self) -> Option<&Config> {
        self.revision.images.iter().find_map(|image| Some(&image.container.as_ref()?.config))
    }

    /// The specification, with the image's `HEALTHCHECK` if that applies.
    pub(crate) fn checked_spec(&self) -> Cow<'_, ServiceSpec> {
        match self.image_config().and_then(|config| health(&self.spec, config)) {
            Some(health) => Cow::Owned(ServiceSpec { health: Some(health), ..ServiceSpec::clone(&self.spec) }),
            None => Cow::Borrowed(&self.spec),
        }
    }

    /// The signal that asks the revision's program to stop.
    pub(crate) fn stop_signal(&self) -> i32 {
        let of_image = self.image_config().and_then(|config| stop_signal(&self.spec, config));
        of_image.unwrap_or(self.spec.supervision.stop_signal)
    }
}

/// A step runs narun, not the image's program.
fn is_step(spec: &ServiceSpec) -> bool {
    spec.command.as_deref() == Some(STEP_PROGRAM) && spec.args.first().is_some_and(|word| word == STEP_COMMAND)
}

fn health(spec: &ServiceSpec, config: &Config) -> Option<Health> {
    let applies = spec.health.is_none() && spec.container.uses_image_health && spec.mode == RunMode::Service;
    let Healthcheck { command, interval_ms, timeout_ms, start_period_ms, retries } =
        config.healthcheck.as_ref().filter(|check| applies && !check.command.is_empty())?;
    /// Any client can write an image's numbers. The limit keeps deadlines from overflowing.
    const SECONDS_MAX: u64 = 86_400;
    const RETRIES_MAX: u32 = 1_000;
    let seconds = |ms: &u64| ms.div_ceil(1_000).min(SECONDS_MAX);
    let timing = Timing {
        interval_seconds: seconds(interval_ms).max(1),
        timeout_seconds: seconds(timeout_ms).max(1),
        retries: (*retries).clamp(1, RETRIES_MAX),
        start_seconds: seconds(start_period_ms),
    };
    Some(Health { probe: Probe::Exec { command: command.clone() }, timing })
}

/// The image's `STOPSIGNAL`, if it applies and is valid.
fn stop_signal(spec: &ServiceSpec, config: &Config) -> Option<i32> {
    let written = config.stop_signal.as_ref().filter(|_| !spec.container.overrides_stop_signal && !is_step(spec))?;
    let written = written.trim().to_ascii_uppercase();
    let name = written.strip_prefix("SIG").unwrap_or(&written);
    let offset = |rest: &str| if rest.is_empty() { Some(0) } else { rest.parse::<i8>().ok().map(i32::from) };
    let number = match (name.strip_prefix("RTMIN"), name.strip_prefix("RTMAX")) {
        (Some(rest), _) => REAL_TIME.0 + offset(rest)?,
        (_, Some(rest)) => REAL_TIME.1 + offset(rest)?,
        _ => name.parse().ok().or_else(|| Some(SIGNALS.split(' ').zip(1..).find(|(known, _)| *known == name)?.1))?,
    };
    (1..=REAL_TIME.1).contains(&number).then_some(number)
}

/// The host name of an instance.
pub(super) fn hostname(spec: &ServiceSpec, instance: &impl ToString) -> String {
    let name = spec.container.hostname.clone().unwrap_or_else(|| instance.to_string());
    name.chars().take(HOSTNAME_LEN_MAX).collect()
}

/// Makes a plan run in an image. Its release, if any, must already be set. `is_new` is false for a service that
/// was created before 0.14, whose specification has no trace of a Compose file that drops `NET_RAW`.
pub(super) fn give_root(plan: &mut LaunchPlan, spec: &ServiceSpec, image: &Container, layout: &Layout, is_new: bool) {
    let (config, settings) = (&image.config, &spec.container);
    let mut words = spec.words_in_image(&config.entrypoint, &config.cmd).into_iter();
    let program = words.next().unwrap_or_default();
    (plan.binary, plan.interpreter) = (PathBuf::from(&program), None);
    (plan.called, plan.args) = (Some(program), words.collect());
    // A release and a step have their own directories.
    if plan.release.is_none() && !is_step(spec) {
        let directory = config.working_dir.as_deref().unwrap_or_default();
        plan.directory.get_or_insert_with(|| format!("/{}", directory.trim_start_matches('/')));
    }
    let confinement = &mut plan.confinement;
    let is_user_fixed = confinement.user.is_some();
    if !is_user_fixed {
        let written = config.user.as_deref().unwrap_or_default();
        let (user, group) = written.split_once(':').unwrap_or((written, ""));
        confinement.user = Some(if user.is_empty() { "0" } else { user }.to_owned());
        confinement.group = Some(group.to_owned()).filter(|group| !group.is_empty());
    }
    confinement.namespaces = Namespaces { pid: true, ipc: true, mount: true };
    let mebibytes = |count: u64| count.saturating_mul(1 << 20);
    let of_host = settings.host_mounts.iter().map(|HostMount { source, path, is_read_only }| RootMount {
        path: path.clone(),
        source: MountSource::Host { path: source.clone(), is_read_only: *is_read_only },
    });
    let external = settings.external_volumes.iter().map(|HostMount { source, path, is_read_only }| RootMount {
        path: path.clone(),
        source: MountSource::External { folder: layout.external_volume(source), is_read_only: *is_read_only },
    });
    let devices = settings.devices.iter();
    let devices = devices.map(|it| RootMount { path: it.path.clone(), source: MountSource::Device(it.source.clone()) });
    let in_memory = settings.tmpfs.iter().map(|Tmpfs { path, size_mb, mode, is_inert }| RootMount {
        path: path.clone(),
        source: MountSource::Memory {
            len_max: (*size_mb > 0).then(|| mebibytes(*size_mb)),
            mode: *mode,
            is_inert: *is_inert,
        },
    });
    plan.root = Some(Box::new(GivenRoot {
        layers: layout.executable(&image.index.hash),
        hostname: hostname(spec, &plan.instance),
        is_user_fixed,
        // PID 1 ignores signals for which it has no handler. Servers have one, but one-off commands rarely do.
        has_init: settings.has_init || spec.mode != RunMode::Service,
        is_read_only: settings.has_read_only_root,
        shm_len: mebibytes(settings.shm_mb),
        mounts: of_host.chain(external).chain(devices).chain(in_memory).collect(),
        forbids_new_privileges: settings.forbids_new_privileges,
        has_image_groups: settings.has_image_groups,
        extra_groups: settings.extra_groups.clone(),
        has_raw_sockets: is_new && spec.wants_own_network(),
        temporary: spec.unmounted(&config.volumes),
        limits: settings.kernel.limits.clone(),
        parameters: settings.kernel.parameters.clone(),
        dns: settings.dns.clone(),
        has_open_input: settings.has_open_input,
        is_unfiltered: settings.is_unfiltered,
    }));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use narun_core::ids::BlobHash;
    use narun_core::oci::{Digest, Layer};
    use narun_core::release::Blob;

    use super::*;

    fn spec(fields: &str) -> ServiceSpec {
        ServiceSpec::parse(&format!("{{name: web, tag: v1, image: 'localhost:1/app:1', {fields}}}")).unwrap()
    }

    fn plan(fields: &str, config: Config) -> LaunchPlan {
        let layer = Layer { blob: Blob { hash: BlobHash([1; 32]), size: 1 }, diff_id: Digest([2; 32]) };
        let image = Container::new("app".parse().unwrap(), Digest([3; 32]), vec![layer], config).unwrap();
        let spec = spec(fields);
        let (confinement, directory) = (spec.confinement.clone(), spec.directory.clone());
        let mut plan = LaunchPlan { confinement, directory, ..narun_core::testing::plan(Path::new("")) };
        give_root(&mut plan, &spec, &image, &Layout::new("/data"), true);
        plan
    }

    #[test]
    fn command_replaces_the_entrypoint_and_args_replace_the_command() {
        let config = Config { entrypoint: vec!["entry".into()], cmd: vec!["serve".into()], ..Config::default() };
        for (fields, expected) in [
            ("", "entry serve"),
            ("args: [migrate]", "entry migrate"),
            ("command: sh", "sh"),
            ("command: [sh, -x], args: [a]", "sh -x a"),
        ] {
            let plan = plan(fields, config.clone());
            assert_eq!([vec![plan.called.unwrap()], plan.args].concat().join(" "), expected);
        }
    }

    #[test]
    fn user_and_directory_come_from_the_image_unless_they_are_given() {
        let config = Config { user: Some("app:staff".into()), working_dir: Some("srv".into()), ..Config::default() };
        let seen = |fields, config| {
            let LaunchPlan { confinement, directory, root, .. } = plan(fields, config);
            (confinement.user.unwrap(), confinement.group, directory.unwrap(), root.unwrap().is_user_fixed)
        };
        assert_eq!(seen("", Config::default()), ("0".into(), None, "/".into(), false));
        assert_eq!(seen("", config.clone()), ("app".into(), Some("staff".into()), "/srv".into(), false));
        assert_eq!(seen("user: '70', workingDirectory: /x", config), ("70".into(), None, "/x".into(), true));
    }

    #[test]
    fn stop_signals_are_read_in_all_spellings() {
        let read = |fields, text: &str| {
            stop_signal(&spec(fields), &Config { stop_signal: Some(text.into()), ..Config::default() })
        };
        for (text, number) in [("SIGQUIT", 3), ("int", 2), ("28", 28), ("SIGRTMIN+3", 37), ("RTMAX-1", 63), ("SYS", 31)]
        {
            assert_eq!(read("", text), Some(number), "{text}");
        }
        for text in ["0", "65", "-9", "SIGNONE", "RTMIN+99", ""] {
            assert_eq!(read("", text), None, "{text}");
        }
        assert_eq!(read("stopSignal: TERM", "SIGQUIT"), None);
    }

    #[test]
    fn the_health_check_of_the_image_is_a_default() {
        let check = Healthcheck {
            command: vec!["true".into()],
            interval_ms: 1_500,
            timeout_ms: 0,
            start_period_ms: u64::MAX,
            retries: 0,
        };
        let config = Config { healthcheck: Some(check), ..Config::default() };
        let timing = Timing { interval_seconds: 2, timeout_seconds: 1, retries: 1, start_seconds: 86_400 };
        assert_eq!(health(&spec(""), &config).map(|health| health.timing), Some(timing));
        assert_eq!(health(&spec("imageHealth: false"), &config), None);
        assert_eq!(health(&spec("health: {exec: {command: [check]}}"), &config), None);
    }
}
