//! The fields for running a folder, and the job that builds it. Pure.

use serde_json::{Map, Value, json};

use narun_core::confinement::Limits;
use narun_core::platform::Platform;

use crate::container::Container;
use crate::mistake::Mistake;
use crate::shell_line::with_exec;
use crate::tree::{self, Fields, Node};
use crate::{EnvVar, Placement, RunMode, ServiceSpec, job};

/// The shell that runs a `command` or `build` that is a string.
const SHELL: &str = "/bin/sh";

/// The time limit of a build in seconds, so that a hung one does not keep its slot.
const BUILD_SECONDS_MAX: u64 = 2 * 3_600;

/// How a deployed folder is prepared and run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReleaseSpec {
    /// If `command` is a list, its words after the first.
    pub command_args: Option<Vec<String>>,
    /// The command line whose result becomes the release.
    pub build: Option<String>,
    /// The variables with secrets that the build gets. `None` means all.
    pub build_secrets: Option<Vec<String>>,
    /// Whether each instance gets a writable copy of the release.
    pub is_writable: bool,
}

/// Reads `command`, `build` and `writable`.
pub(crate) fn read(top: &Fields, mistakes: &mut Vec<Mistake>) -> (Option<String>, ReleaseSpec) {
    let text = |node: &Node| node.text().filter(|text| !text.is_empty()).map(str::to_owned);
    let (command, command_args) = match tree::field(top, "command") {
        Some(Node::List(words)) if let [first, rest @ ..] = &words[..] => {
            mistakes.extend(
                first.text().filter(|it| it.is_empty()).map(|_| Mistake::new("command", "must name a program")),
            );
            (text(first), Some(rest.iter().filter_map(Node::text).map(str::to_owned).collect()))
        }
        node => (node.and_then(text), None),
    };
    let is_writable = matches!(tree::field(top, "writable"), Some(Node::Flag(true, _)));
    let build_secrets = match tree::field(top, "buildSecrets") {
        Some(Node::List(names)) => Some(names.iter().filter_map(text).collect()),
        _ => None,
    };
    (command, ReleaseSpec { command_args, build: tree::field(top, "build").and_then(text), build_secrets, is_writable })
}

/// The fields that differ from their defaults.
pub(crate) fn write(command: Option<&String>, release: &ReleaseSpec) -> Map<String, Value> {
    let ReleaseSpec { command_args, build, build_secrets, is_writable } = release;
    let command = command.map(|first| match command_args {
        Some(rest) => std::iter::once(first).chain(rest).map(|word| json!(word)).collect(),
        None => json!(first),
    });
    let fields = [
        ("command", command),
        ("build", build.as_ref().map(|it| json!(it))),
        ("buildSecrets", build_secrets.as_ref().map(|it| json!(it))),
        ("writable", is_writable.then_some(json!(true))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

impl ServiceSpec {
    /// `command`, if it is an absolute path. Without uploaded files, it names a program of the hosts.
    pub fn absolute_command(&self) -> Option<&str> {
        self.command.as_deref().filter(|command| command.starts_with('/'))
    }

    /// The arguments of the program that `command` names.
    pub fn all_args(&self) -> impl Iterator<Item = &String> {
        self.release.command_args.iter().flatten().chain(&self.args)
    }

    /// The program and arguments that run in a folder. A `command` that is a string is a line for the shell, to which
    /// `args` are appended.
    pub fn words_in_folder(&self) -> Option<(String, Vec<String>)> {
        let command = self.command.clone()?;
        if self.release.command_args.is_some() {
            return Some((command, self.all_args().cloned().collect()));
        }
        let line = if self.args.is_empty() { command } else { format!("{} \"$@\"", command.trim_end()) };
        let args = ["-c".to_owned(), with_exec(&line), "sh".to_owned()].into_iter().chain(self.args.iter().cloned());
        Some((SHELL.to_owned(), args.collect()))
    }

    /// Turns a `command` that is a line for the shell into a host program with arguments.
    pub(crate) fn run_line_on_host(&mut self) {
        let is_line = self.release.command_args.is_none() && self.container.image.is_none() && self.needs_folder();
        if let Some((shell, args)) = self.words_in_folder().filter(|_| is_line) {
            (self.command, self.args) = (Some(shell), args);
        }
    }

    /// Whether the specification can only be deployed with a folder.
    pub fn needs_folder(&self) -> bool {
        let needs = |command: &String| match self.release.command_args {
            Some(_) => !command.starts_with('/'),
            None => command.trim().contains(char::is_whitespace),
        };
        let is_local = self.container.image.is_none() && self.command.as_ref().is_some_and(needs);
        self.release.build.is_some() || self.release.is_writable || is_local
    }

    /// Why a `$PORT` in the command would not be a port. `has_folder` says whether a folder is deployed.
    pub fn port_warning(&self, has_folder: bool) -> Option<&'static str> {
        let has = |text: &String, word: &str| {
            let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
            text.match_indices(word).any(|(at, _)| !text[at + word.len()..].starts_with(is_name))
        };
        let uses = |word: &str| self.command.iter().chain(self.all_args()).any(|text| has(text, word));
        let is_set = self.env.iter().any(|variable| variable.name == "PORT") || has_folder && !self.ports.is_empty();
        let has_shell = self.all_args().any(|word| word == "-c");
        // An image can set `PORT` itself.
        if !is_set && self.container.image.is_none() && (uses("$PORT") || uses("${PORT}")) {
            Some(match has_folder {
                true => "nothing sets `$PORT`; add `ports: [{name: http}]`, or set it in `env`",
                false => "`$PORT` is set only for a folder; add `ports: [{name: http}]` and write `${NARUN_PORT_HTTP}`",
            })
        } else if !has_shell && self.all_args().any(|text| has(text, "$PORT")) {
            Some("no shell expands `$PORT` in a list of arguments; with a folder, write `${PORT}`")
        } else {
            None
        }
    }

    /// Whether this is the job that builds a release.
    pub fn is_build(&self) -> bool {
        matches!(self.mode, RunMode::Job(_)) && self.release.build.is_some()
    }

    /// The variables that a `build` gets. It has no ports and no `connect`, so those that refer to them are left out,
    /// like the secrets that `buildSecrets` lacks and the variables that refer to these.
    pub fn build_variables(&self) -> impl Iterator<Item = &EnvVar> {
        let is_withheld = |variable: &&EnvVar| {
            variable.secret.is_some()
                && self.release.build_secrets.as_ref().is_some_and(|it| !it.contains(&variable.name))
        };
        let withheld = self.env.iter().filter(is_withheld).map(|variable| format!("${{{}}}", variable.name));
        let unknown: Vec<String> = withheld.chain(["${NARUN_PORT_", "${NARUN_CONNECT_"].map(str::to_owned)).collect();
        let has_value = move |variable: &&EnvVar| !unknown.iter().any(|reference| variable.value.contains(reference));
        self.env.iter().filter(move |it| self.release.build.is_some() && !is_withheld(it)).filter(has_value)
    }

    /// The job that runs `build` on a platform. It has the name, image, variables, user and sandbox of the service, but
    /// not the limits that were chosen for the running program. `placement` selects its node.
    pub fn build_job(&self, platform: &Platform, placement: Placement) -> Option<Self> {
        let build = self.release.build.clone()?;
        let mut job = Self::parse(&json!({ "name": self.name.as_str(), "tag": self.tag }).to_string()).ok()?;
        job.command = Some(SHELL.to_owned());
        job.release = ReleaseSpec {
            command_args: Some(vec!["-e".to_owned(), "-c".to_owned(), build.clone()]),
            build: Some(build),
            build_secrets: None,
            is_writable: true,
        };
        let Container { image, network, extra_hosts, .. } = self.container.clone();
        job.container = Container { image, network, extra_hosts, ..Container::default() };
        job.env = self.build_variables().cloned().collect();
        // Python then validates its compiled files by content, because a release does not keep modification times.
        if !job.env.iter().any(|variable| variable.name == "SOURCE_DATE_EPOCH") {
            job.env.push(EnvVar { name: "SOURCE_DATE_EPOCH".to_owned(), value: "315532800".to_owned(), secret: None });
        }
        job.shows_secrets = self.shows_secrets;
        job.confinement = self.confinement.clone();
        job.confinement.limits =
            Limits { cgroup_parent: job.confinement.limits.cgroup_parent.take(), ..Limits::default() };
        job.constraints = self.constraints.clone();
        (job.constraints.os, job.constraints.arch) = (Some(platform.os.clone()), Some(platform.arch.clone()));
        job.placement = placement;
        job.mode = RunMode::Job(crate::JobSpec { timeout_seconds: BUILD_SECONDS_MAX, ..job::read(&Fields::new())? });
        Some(job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(fields: &str) -> ServiceSpec {
        let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap();
        assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).unwrap(), spec);
        spec
    }

    #[test]
    fn a_string_runs_through_the_shell_and_a_list_does_not() {
        let words = |fields| spec(fields).words_in_folder().map(|(first, rest)| format!("{first}|{}", rest.join("|")));
        assert_eq!(words("command: a b && c").unwrap(), "/bin/sh|-c|a b && exec c|sh");
        assert_eq!(words("command: a, args: [b c]").unwrap(), "/bin/sh|-c|exec a \"$@\"|sh|b c");
        assert_eq!(words("command: [a b, c], args: [d]").unwrap(), "a b|c|d");
        assert_eq!(words("command: []"), None);
        assert_ne!(spec("command: [a]").launch_hash_input(), spec("command: a").launch_hash_input());
        assert!(ServiceSpec::parse("{name: web, tag: v1, command: ['', a]}").is_err());
    }

    #[test]
    fn a_port_that_nothing_sets_is_explained() {
        let warns = |fields, has_folder| spec(fields).port_warning(has_folder).is_some();
        assert!(warns("command: serve $PORT", true) && warns("command: serve $PORT, ports: [{name: a}]", false));
        assert!(warns("command: [serve, $PORT], ports: [{name: a}]", true));
        assert!(!warns("command: serve $PORT, ports: [{name: a}]", true) && !warns("command: serve $PORTAL", true));
        assert!(!warns("command: [serve, '${PORT}'], ports: [{name: a}]", true));
    }

    #[test]
    fn a_build_has_the_privileges_of_its_service_and_none_of_its_resources() {
        let web =
            spec("command: a, build: make, user: app, memoryMaxMB: 9, volumes: [{name: a, path: a}], replicas: 3");
        let job = web.build_job(&Platform::new("linux", "arm64"), Placement::Cluster { replicas: 1 }).unwrap();
        assert_eq!(ServiceSpec::from_stored(&job.to_stored()).unwrap(), job);
        assert!(job.is_build() && job.privileges() == web.privileges());
        assert!(job.volumes.is_empty() && job.confinement.limits.memory_max == 0);
    }
}
