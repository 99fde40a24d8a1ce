//! The cluster's defaults for `user` and `mode`, and its refusal of root. Pure.
//!
//! Defaults are written into new revisions and jobs, so a change of a setting restarts nothing and changes no launch
//! hash. The keeper enforces the refusal of root, by ID, at every start. The checks by name in this file only report
//! the common cases earlier.

use std::borrow::Cow;
use std::path::Path;

use narun_core::confinement::{Group, Landlock, Modes, PathRule, Reach};
use narun_core::feature::Feature;
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_core::user::is_root;
use narun_spec::{Privileges, ServiceSpec};

use super::{Setting, Value};
use crate::ClusterState;
use crate::input::Request;

/// How many services a refusal names.
const NAMED_MAX: usize = 10;

/// What the default sandbox allows: enough for a dynamically linked program that resolves names and uses TLS.
const DEFAULT_GROUPS: [Group; 5] = [Group::Shared, Group::Stdio, Group::Vminfo, Group::Dns, Group::Certs];

/// What it may also read and execute, so that scripts and steps find the host's programs.
const DEFAULT_PATHS: [&str; 2] = ["/usr", "/bin"];

fn default_sandbox() -> Landlock {
    let paths = DEFAULT_PATHS.map(|path| PathRule { path: path.to_owned(), modes: Modes::of_letters("rx") });
    Landlock { groups: DEFAULT_GROUPS.into(), paths: paths.into(), ..Landlock::default() }
}

const ABOVE_CEILING: &str = "a sandbox that is wider than the cluster's default (`programs.ceiling`)";

/// Whether rules open more of the host than the default sandbox. A relative path is in the working directory, which is
/// the program's own unless `directory` names another.
fn is_wider(landlock: &Landlock, directory: Option<&str>) -> bool {
    let is_within = |PathRule { path, modes }: &PathRule| {
        let is_default = DEFAULT_PATHS.iter().any(|default| Path::new(path).starts_with(default))
            && ["r", "x", "rx"].into_iter().any(|letters| Modes::of_letters(letters) == *modes);
        let is_own = |path: &str| !path.starts_with('/');
        let stays_below = [path, directory.unwrap_or_default()].iter().all(|it| it.split('/').all(|name| name != ".."));
        (is_default || is_own(path) && directory.is_none_or(is_own)) && stays_below
    };
    !landlock.paths.iter().all(is_within) || landlock.groups.iter().any(|group| !DEFAULT_GROUPS.contains(group))
}

/// Whether a program would run as root on a node that does.
fn runs_as_root(spec: &ServiceSpec, images: &[Image]) -> bool {
    let starts_as_root = |image: &Image| {
        let user = image.container.as_ref().and_then(|container| container.config.user.as_deref());
        user.and_then(|user| user.split(':').next()).is_none_or(is_root)
    };
    match &spec.confinement.user {
        Some(user) => is_root(user),
        None => images.is_empty() || images.iter().any(starts_as_root),
    }
}

impl ClusterState {
    /// Applies the defaults to a request before it is authorized, so that a token needs the right to the default user
    /// and not to root.
    pub(crate) fn apply_defaults_to(&self, request: &mut Request) {
        match request {
            Request::ByToken { request, .. } => self.apply_defaults_to(request),
            // What is inherited takes precedence over the defaults.
            Request::Deploy(deploy)
                if deploy.rules.given.is_some() && self.services.get(&deploy.spec.name).is_some() => {}
            Request::Deploy(deploy) => self.apply_defaults(&mut deploy.spec),
            Request::Up(up) => up.parts.iter_mut().for_each(|part| self.apply_defaults(&mut part.spec)),
            Request::PrepareJob(job) => self.apply_defaults(&mut job.spec),
            Request::PrepareBuilds(builds) => self.apply_defaults(&mut builds.spec),
            _ => {}
        }
    }

    fn apply_defaults(&self, spec: &mut ServiceSpec) {
        // An image has its own users and its own root directory.
        if spec.container.image.is_some() {
            return;
        }
        let (values, confinement) = (self.values(), &mut spec.confinement);
        if confinement.user.is_none() {
            confinement.user = values.text(Setting::DefaultUser).map(str::to_owned);
        }
        // Only an admin may deploy `reach: host`, which makes it the way out of the default sandbox.
        if values.text(Setting::DefaultMode) == Some("landlock") && confinement.reach != Some(Reach::Host) {
            confinement.landlock.get_or_insert_with(default_sandbox);
        }
    }

    /// The privileges of a program, including those that a setting reserves for `admin`.
    pub(crate) fn privileges_of(&self, spec: &ServiceSpec) -> Privileges {
        let (mut privileges, values, mut spec) = (spec.privileges(), self.values(), Cow::Borrowed(spec));
        if values.flag(Setting::SandboxCeiling) && values.text(Setting::DefaultMode) == Some("landlock") {
            self.apply_defaults(spec.to_mut());
            let (landlock, directory) = (spec.confinement.landlock.as_ref(), spec.directory.as_deref());
            let is_wider = spec.confinement.best_effort || landlock.is_some_and(|it| is_wider(it, directory));
            privileges.settings.extend((is_wider && spec.container.image.is_none()).then_some(ABOVE_CEILING));
        }
        privileges
    }

    /// Applies the defaults to a new revision, job or step, and refuses one that would run as root against the setting.
    pub(crate) fn admit_program(&self, spec: &mut ServiceSpec, images: &[Image]) -> Result<(), Refusal> {
        self.apply_defaults(spec);
        if self.values().flag(Setting::AllowRoot) || !runs_as_root(spec, images) {
            return Ok(());
        }
        let text = format!("`{}` would run as root, which `programs.allow-root` forbids in this cluster", spec.name);
        Err(Refusal::not_allowed(text).hint("set `user` to another user"))
    }

    /// Refuses a node that would ignore the refusal of root. It places instances on itself, and accepts deploys.
    pub(crate) fn check_joiner_refuses_root(&self, version: &str) -> Result<(), Refusal> {
        if self.values().flag(Setting::AllowRoot) || !Feature::Settings.is_missing_from(version) {
            return Ok(());
        }
        let text = "this node's version of narun cannot enforce the cluster's setting `programs.allow-root`";
        Err(Refusal::conflict(text).hint("install narun 0.13 or later, and join again"))
    }

    /// Refuses to forbid root while services or triggered workflows depend on it: they would fail at their next start.
    pub(super) fn check_program_setting(&self, setting: Setting, value: &Value) -> Result<(), Refusal> {
        if setting != Setting::AllowRoot || !value.is_off() {
            return Ok(());
        }
        let roots = self.services.iter().filter(|it| runs_as_root(&it.current.spec, &it.current.revision.images));
        let mut names: Vec<String> = roots.map(|service| format!("`{}`", service.name)).collect();
        let default_user = self.values().text(Setting::DefaultUser);
        let is_root_step = |user: &Option<String>| user.as_deref().or(default_user).is_none_or(is_root);
        let triggered = self.outlines().filter(|(_, outline)| outline.triggers != Default::default());
        let workflows = triggered.filter(|(_, outline)| outline.host_users.iter().any(is_root_step));
        names.extend(workflows.map(|(name, _)| format!("workflow `{name}`")));
        if names.is_empty() {
            return Ok(());
        }
        let more = names.len().checked_sub(NAMED_MAX).filter(|more| *more > 0);
        names.truncate(NAMED_MAX);
        let more = more.map_or_else(String::new, |more| format!(" and {more} more"));
        let text = format!("cannot forbid root: no other user is set for {}{more}", names.join(", "));
        Err(Refusal::conflict(text)
            .hint("set `user` in their specifications or set `programs.user`, and deploy them again"))
    }
}
