//! `narun deploy`: creates a revision from a specification and its binaries. Wiring; `binaries` reads the files.
//!
//! Validation comes first: the CLI checks the specification and the files, and the node checks the whole deploy in a
//! dry run. The CLI then uploads the blobs that the node lacks and creates the revision with one request. A deploy that
//! fails before that request leaves the service unchanged.

pub(crate) mod binaries;
pub(crate) mod build;
pub(crate) mod changed_files;
pub(crate) mod container;
pub(crate) mod folder;
pub(crate) mod ignore;
pub(crate) mod plan;
pub(crate) mod program;
pub(crate) mod selection;
pub(crate) mod send;
pub(crate) mod spec;
pub(crate) mod upload;
pub(crate) mod wait;

use std::path::{Path, PathBuf};

use clap::{ArgAction, Args};
use serde_json::json;

use narun_client::wire::states::RevisionStatus;
use narun_client::wire::{self, ImageRef};
use narun_client::{Client, ClientError};
use narun_core::feature::Feature;
use narun_core::ids::{FileName, NodeName};
use narun_describe::slots::{self, Slot};
use narun_folders::archive::Modes;
use narun_spec::app::check_tag;
use narun_spec::inherit::{self, Given};
use narun_spec::{Flags, RunMode, ServiceSpec};

use crate::connection::{Connection, TIMEOUT_DEFAULT};
use crate::console::confirm::confirmed_on_terminal;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::{cron, files};
use binaries::Binary;
use plan::Plan;
use program::Program;
use selection::Exclusions;
use spec::{indented, parsed_tagged, text_of};
use upload::Content;
use wait::WaitArgs;

/// A placeholder for the tag of a folder that has not been read yet, or of a container image.
const UNTAGGED: &str = "latest";

/// Deploy a service or a schedule
///
/// The specification comes from a file (--config) or from the options below. Pass a folder, or one binary per
/// platform; narun detects the platform from the binary. A folder is uploaded without `.git`, `.env*` and what its
/// `.narunignore` lists, and `command` runs in it. A container image runs by itself, or with a folder. Nothing changes
/// unless everything is valid.
///
/// If the new revision cannot start on a node, narun prints the reason and keeps the instance that is running there;
/// --wait and --dry-run then fail. For a schedule, the next due times are printed. JSON keys: service, revision,
/// changed, dry_run, images, desired, ready, next (as in `narun cron next`), obstacles (node and reason). A dry run
/// adds changes (field, before, after), files (path, change) and replaces (whether running instances would be
/// replaced).
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun deploy --name shop --build 'npm ci' --command 'node server.js' . --wait
  narun deploy --name cache --image redis:7 --wait
  narun deploy --config web.yaml ./web-amd64 ./web-arm64
  narun deploy --name web --tag v1 --replicas 2 --env PORT=8080 --arg --verbose ./web --wait
  narun deploy --config nightly.yaml ./backup.sh
  narun deploy --name web --tag v1 --file ./web.conf --arg --config=web.conf ./web
  narun deploy --name nightly --tag v1 --run-mode cron --cron-schedule '0 2 * * *' ./backup.sh

Scripts that start with `#!` run on every platform. `--node` is `local` (the node that receives the deploy), `any`, `all` or a
node name.")]
pub(crate) struct Deploy {
    /// A folder, or programs, one per platform; omit if `command` in FILE is the path of a program installed on the
    /// hosts, or for a container image
    #[arg(required_unless_present_any = ["config", "image"], value_name = "BINARY")]
    binaries: Vec<PathBuf>,
    /// Specification file, in YAML or JSON; `-` is standard input
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["image", "command", "build", "timezone", "user", "arg", "env"])]
    config: Option<PathBuf>,
    /// Name of the service
    #[arg(long, required_unless_present = "config", help_heading = "Specification")]
    name: Option<String>,
    /// Version label; replaces the one in FILE [default: the git commit of a folder, or the tag of an image]
    #[arg(long, help_heading = "Specification")]
    tag: Option<String>,
    /// Container image to run, such as `postgres:16`
    #[arg(long, value_name = "NAME", help_heading = "Specification")]
    image: Option<String>,
    /// Command line to run in the folder
    #[arg(long, value_name = "LINE", help_heading = "Specification")]
    command: Option<String>,
    /// Command line that prepares the folder once, in the cluster
    #[arg(long, value_name = "LINE", help_heading = "Specification")]
    build: Option<String>,
    /// Where to run: `local`, `any`, `all` or a node name [default: unchanged; local for a new service, any for a
    /// schedule]
    #[arg(long, help_heading = "Specification")]
    node: Option<String>,
    /// Number of instances [default: unchanged; 1 for a new service]
    #[arg(long, value_name = "N", help_heading = "Specification", allow_hyphen_values = true)]
    replicas: Option<String>,
    /// `service` (kept running) or `cron` (run at due times) [default: service]
    #[arg(long, alias = "runMode", value_name = "MODE", help_heading = "Specification")]
    run_mode: Option<String>,
    /// When a schedule runs, such as `0 2 * * *` or `@every 5m`
    #[arg(long, alias = "cronSchedule", value_name = "EXPRESSION", help_heading = "Specification")]
    cron_schedule: Option<String>,
    /// Time zone of the schedule, such as `Europe/Berlin` [default: UTC]
    #[arg(long, value_name = "ZONE", help_heading = "Specification")]
    timezone: Option<String>,
    /// Number of retries for a failed cron run [default: 0]
    #[arg(long, alias = "jobMaxRetries", value_name = "N", help_heading = "Specification", allow_hyphen_values = true)]
    job_max_retries: Option<String>,
    /// Stop a cron run after this many seconds [default: 0, never]
    #[arg(
        long,
        alias = "jobTimeoutSeconds",
        value_name = "N",
        help_heading = "Specification",
        allow_hyphen_values = true
    )]
    job_timeout_seconds: Option<String>,
    /// User to run as [default: the node's user]
    #[arg(long, help_heading = "Specification")]
    user: Option<String>,
    /// Argument for the program; can be repeated
    #[arg(long, value_name = "ARG", action = ArgAction::Append, help_heading = "Specification", allow_hyphen_values = true)]
    arg: Vec<String>,
    /// Environment variable for the program; can be repeated
    #[arg(long, value_name = "NAME=VALUE", action = ArgAction::Append, help_heading = "Specification")]
    env: Vec<String>,
    /// File or directory to place in the working directory, or at TARGET; can be repeated
    #[arg(long, value_name = "PATH[:TARGET]", action = ArgAction::Append)]
    file: Vec<String>,
    /// Ask the registry for the container image even if the service has a digest for its tag
    #[arg(long)]
    pull: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Validate and show what would change, without deploying
    #[arg(long, alias = "dryRun", visible_alias = "diff")]
    dry_run: bool,
    /// Deploy although a new volume seems to replace another without `renamedFrom`; it starts without that data
    #[arg(long)]
    empty_volumes: bool,
    /// Run the `build` even if an earlier one had the same folder and variables
    #[arg(long)]
    rebuild: bool,
    /// Number of nodes that must have stored the revision before the command returns
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    acks: u32,
    /// Resume a paused schedule without asking
    #[arg(short, long)]
    yes: bool,
}

impl Deploy {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        // Read the file only once, because it may be a pipe.
        let text = self.config.as_deref().map(text_of).transpose()?;
        self.note_ignored();
        self.no_arguments()?;
        let is_folder = Program::is_folder(&self.binaries);
        let has_image =
            self.image.is_some() || text.as_deref().is_some_and(|text| ServiceSpec::mentions(text, "image"));
        let mut spec = self.spec(text.as_deref(), (is_folder || has_image).then_some(UNTAGGED))?;
        let has_command = spec.command.is_some() || spec.container.image.is_some();
        if let Some(folder) = self.binaries.iter().find(|path| path.is_dir()).filter(|_| !has_command) {
            let text = format!("`{}` is a directory, which needs a command to run in it", folder.display());
            return Err(Failure::failed(text).hint("set `command` or `--command`, or specify the program's file"));
        }
        if let Some(warning) = spec.port_warning(is_folder) {
            note(format!("warning: {warning}"));
        }
        let mut given =
            given_files(self.file.iter().map(|it| (it, Modes::Executable)), &mut spec, &Exclusions::default())?;
        let mut program = Program::look_at(&self.binaries, spec.command.is_some())?;
        given.extend(program.resolve_command(&mut spec)?);
        let client = connection.client()?;
        for (_, content) in &mut given {
            content.prepare(&client).await?;
        }
        let history = match client.history(spec.name.as_str()).await {
            Ok(history) => history,
            // A new service has no history.
            Err(ClientError::Refused(_)) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let specified = self.given(text.as_deref());
        let has_rules = has_deploy_rules(&client).await?;
        if !has_rules {
            let revisions: Vec<inherit::Revision> = history.iter().map(parsed_revision).collect();
            print_notes(&inherit::inherit(&mut spec, specified, &revisions));
        }
        if self.binaries.is_empty() && spec.container.image.is_none() && spec.absolute_command().is_none() {
            let text = format!("no binary was given for `{}`", spec.name);
            let hint = match spec.needs_folder() {
                true => {
                    "pass the folder to run it in; without one, `command` must be the absolute path of a program, such as `/usr/bin/python3`; put its arguments in `args`"
                }
                false => "pass a binary, or give the absolute path of a program on the hosts: `command: /usr/bin/...`",
            };
            return Err(Failure::usage(text).hint(hint));
        }
        let has_tag = self.tag.is_some() || text.as_deref().is_some_and(|text| ServiceSpec::mentions(text, "tag"));
        let of_image = spec.container.image.as_ref().and_then(|image| image.tag()).filter(|tag| check_tag(tag).is_ok());
        if let Some(tag) = program.default_tag().or(of_image.map(str::to_owned)).filter(|_| !has_tag) {
            spec.tag = tag;
        }
        let pulled = container::pull(&client, &spec, self.pull).await?;
        let acks_timeout = connection.timeout().unwrap_or(TIMEOUT_DEFAULT);
        let request = wire::Deploy {
            spec: spec.to_yaml(),
            images: program.images(&spec, &history, &pulled),
            acks: self.acks,
            timeout_ms: u64::try_from(acks_timeout.as_millis()).unwrap_or(u64::MAX),
            dry_run: true,
            first_lines: program.first_lines(),
            stopped: false,
            files: given.iter().map(|(name, content)| files::named(name.to_string(), content)).collect(),
            create: false,
            given: has_rules.then_some(wire::Given {
                nodes: specified.place,
                replicas: specified.replicas,
                mode: specified.mode,
                complete: specified.by_file,
            }),
        };
        let options = wire::DeployOptions { empty_volumes: self.empty_volumes };
        let checked = client.deploy_with(&request, options).await?;
        print_notes(&checked.notes);
        let spec = checked.spec.as_deref().and_then(|text| ServiceSpec::from_yaml(text).ok()).unwrap_or(spec);
        if let RunMode::Cron(cron) = &spec.mode {
            cron::note_firing(&client, spec.name.as_str(), cron.policy.suspend).await?;
        }
        let next_slots = || slots::slots(&spec, narun_sys::clock::now(), cron::NEXT).map_err(Failure::failed);
        let next = next_slots()?;
        if next.is_empty() && matches!(spec.mode, RunMode::Cron(_)) {
            note(format!("warning: `{}` will not be due again: all its slots are in the past", spec.name));
        }
        let obstacles = &checked.obstacles;
        if self.dry_run {
            let mut named = spec.clone();
            if let Some(node) = client.status().await?.node.and_then(|name| NodeName::new(&name).ok()) {
                named.resolve_local(&node).map_err(|mistakes| Failure::usage(indented(&mistakes)))?;
            }
            let plan = Plan::of(&named, &request, &history, checked.changed);
            if !obstacles.is_empty() {
                note(plan.text().trim_end());
                let text =
                    format!("service `{}` could not start; nothing was changed:{}", checked.service, listed(obstacles));
                return Err(Failure::failed(text)
                    .hint("a deploy would store the revision and keep the current instances until it can start"));
            }
            let files = changed_files::changed_files(&client, &spec, &program, &given).await?;
            let mut value = answer(&checked, &request, None, &next);
            value["files"] = json!(files);
            value["changes"] = json!(plan.changes);
            value["replaces"] = json!(plan.replaces);
            return output.answer(&value, || {
                let done = format!("service `{}` would be deployed; nothing was changed\n", checked.service);
                done + &plan.text() + &changed_files::text(&files) + &due(&next)
            });
        }
        let question = format!("`{}` is paused, and this deploy resumes it.", spec.name);
        if resumes(&spec, &history) && !confirmed_on_terminal(&question, self.yes)? {
            return Err(Failure::failed("nothing was deployed").hint("set `suspend: true` to keep the schedule paused"));
        }
        let images = program.provide(&client, &spec, &history, &pulled, &build::Inputs::new(self.rebuild)).await?;
        for (_, content) in given {
            content.upload(&client).await?;
        }
        let request = wire::Deploy { dry_run: false, images, ..request };
        let revised = wire::Revised {
            obstacles: obstacles.clone(),
            ..connection.patient(&client).deploy_with(&request, options).await?
        };
        if !obstacles.is_empty() {
            let (service, revision) = (&revised.service, revised.revision);
            note(format!("warning: revision {revision} of `{service}` cannot start yet:{}", listed(obstacles)));
        }
        let confinement = &spec.confinement;
        if revised.changed
            && revised.revision == 1
            && pulled.is_empty()
            && confinement.user.is_none()
            && confinement.landlock.is_none()
        {
            note(format!(
                "note: `{}` runs as the node's user, with network access and read and write access to that user's files; to \
                 restrict it, set `mode: landlock` in the specification or, on a node with root, `user`",
                revised.service
            ));
        }
        let is_bound = self.config.is_none() && self.node.is_none() && matches!(spec.mode, RunMode::Service);
        if revised.changed && revised.revision == 1 && is_bound {
            note(format!(
                "note: `{}` runs on this node only; use `--node any` to let it fail over to another node",
                revised.service
            ));
        }
        let arrived = self.wait.arrived(connection, &client, &revised).await?;
        // A slot may have passed during the upload.
        let next = next_slots()?;
        output.answer(&answer(&revised, &request, arrived.as_ref(), &next), || {
            let (service, revision) = (&revised.service, revised.revision);
            let done = match revised.changed {
                true => format!("service `{service}` deployed: revision {revision}"),
                false => format!("service `{service}` is unchanged: revision {revision}"),
            };
            match &arrived {
                Some(arrived) if arrived.desired > 0 => {
                    format!("{done}, {} of {} instances ready\n", arrived.ready, arrived.desired)
                }
                _ => format!("{done}\n{}", due(&next)),
            }
        })
    }

    /// Names the options that a file overrides. The NATS-based narun accepts them beside its `-config`.
    fn note_ignored(&self) {
        let options = [
            ("--name", &self.name),
            ("--node", &self.node),
            ("--replicas", &self.replicas),
            ("--run-mode", &self.run_mode),
            ("--cron-schedule", &self.cron_schedule),
            ("--job-max-retries", &self.job_max_retries),
            ("--job-timeout-seconds", &self.job_timeout_seconds),
        ];
        let given: Vec<&str> = options.into_iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name).collect();
        if self.config.is_some() && !given.is_empty() {
            note(format!("note: `--config` is the whole specification, so narun ignores `{}`", given.join("`, `")));
        }
    }

    /// Reports whether the user specified the placement, the replica count and the run mode.
    fn given(&self, text: Option<&str>) -> Given {
        let Some(text) = text else {
            let mode = self.run_mode.is_some() || self.cron_schedule.is_some();
            return Given { place: self.node.is_some(), replicas: self.replicas.is_some(), mode, by_file: false };
        };
        Given::in_file(text)
    }

    /// Rejects program arguments that were passed as binaries, for example after `--`.
    fn no_arguments(&self) -> Result<(), Failure> {
        let is_image = |text: &&str| {
            text.contains(':') && !Path::new(text).exists() && text.parse::<narun_core::oci::Reference>().is_ok()
        };
        if let Some(image) = self.binaries.iter().filter_map(|path| path.to_str()).find(is_image) {
            return Err(Failure::failed(format!("there is no file `{image}`"))
                .hint(format!("deploy a container image with `--image {image}`")));
        }
        let is_argument = |path: &PathBuf| path.as_os_str().as_encoded_bytes().starts_with(b"-") && !path.exists();
        let Some(first) = self.binaries.iter().position(is_argument) else { return Ok(()) };
        let args: Vec<_> = self.binaries[first..].iter().map(|path| format!("--arg {}", path.display())).collect();
        Err(Failure::usage(format!("`{}` is not a binary", self.binaries[first].display()))
            .hint(format!("pass arguments to the program with `--arg`: `{}`", args.join(" "))))
    }

    /// Builds and validates the specification from the file or from the options. `tag` is the default tag.
    fn spec(&self, text: Option<&str>, tag: Option<&str>) -> Result<ServiceSpec, Failure> {
        if let (Some(text), Some(file)) = (text, &self.config) {
            return parsed_tagged(text, file, self.tag.as_deref(), tag);
        }
        let tag = self
            .tag
            .as_deref()
            .or(tag)
            .ok_or_else(|| Failure::usage("a binary needs a version label: `--tag <TAG>`"))?;
        let flags = Flags {
            name: self.name.clone(),
            tag: Some(tag.to_owned()),
            image: self.image.clone(),
            command: self.command.clone(),
            build: self.build.clone(),
            node: self.node.clone(),
            replicas: self.replicas.clone(),
            run_mode: self.run_mode.clone(),
            cron_schedule: self.cron_schedule.clone(),
            timezone: self.timezone.clone(),
            job_max_retries: self.job_max_retries.clone(),
            job_timeout_seconds: self.job_timeout_seconds.clone(),
            user: self.user.clone(),
            args: self.arg.clone(),
            env: self.env.clone(),
        };
        ServiceSpec::from_flags(&flags)
            .map_err(|mistakes| Failure::usage(format!("invalid options:\n{}", indented(&mistakes))))
    }
}

/// Whether the node applies `given` and `create` of a deploy. For an older node, the CLI applies these rules itself.
pub(crate) async fn has_deploy_rules(client: &Client) -> Result<bool, ClientError> {
    Ok(Feature::DeployRules.is_in(&client.version().await?.version))
}

/// Whether the setting `compat.release` is `0.12`. False if the node lacks it or the token may not read it.
pub(crate) async fn follows_0_12(client: &Client) -> bool {
    let setting = client.setting("compat.release").await;
    setting.ok().and_then(|setting| setting.cluster?.value).is_some_and(|value| value == "0.12")
}

fn print_notes(notes: &[String]) {
    notes.iter().for_each(|text| note(format!("note: {text}")));
}

/// Whether deploying `spec` makes a paused or stopped schedule fire again.
fn resumes(spec: &ServiceSpec, history: &[wire::Revision]) -> bool {
    let is_suspended = |spec: &ServiceSpec| match &spec.mode {
        RunMode::Cron(cron) => Some(cron.policy.suspend),
        RunMode::Service | RunMode::Job(_) => None,
    };
    let current = history.iter().find(|revision| revision.status == RevisionStatus::Current).map(parsed_revision);
    let was_paused = current.and_then(|current| Some(is_suspended(current.spec.as_deref()?)? || current.is_stopped));
    was_paused == Some(true) && is_suspended(spec) == Some(false)
}

fn parsed_revision(revision: &wire::Revision) -> inherit::Revision {
    inherit::Revision {
        number: revision.revision,
        spec: ServiceSpec::from_yaml(&revision.spec).ok().map(Into::into),
        is_current: revision.status == RevisionStatus::Current,
        is_stopped: revision.stopped,
        is_scale: revision.cause == "scale",
    }
}

/// Inspects each `--file`, chooses the name to store it under, and adds its mount to the specification.
pub(crate) fn given_files<'a>(
    all: impl IntoIterator<Item = (&'a String, Modes)>,
    spec: &mut ServiceSpec,
    exclusions: &Exclusions,
) -> Result<Vec<(FileName, Content)>, Failure> {
    let mut files = Vec::new();
    for (given, modes) in all {
        let (path, target) = path_and_target(given);
        let content = Content::with_modes(Path::new(path), exclusions, modes)?;
        let wrong = |why: &dyn std::fmt::Display| Failure::usage(format!("`--file {given}`: {why}"));
        let target = match target {
            // A trailing slash means a directory, as in `cp`.
            Some(folder) if folder.ends_with('/') => format!("{folder}{}", content.file_name),
            Some(target) => target.to_owned(),
            None => content.file_name.clone(),
        };
        // Files may share a name but not a target, so derive the stored name from the target.
        let place = target.trim_matches('/').replace('/', ".");
        let name = FileName::new(&format!("{}.{place}", spec.name)).map_err(|error| wrong(&error))?;
        spec.mount(&target, name.clone()).map_err(|error| wrong(&error))?;
        if let Some(mount) = spec.mounts.last_mut().filter(|_| content.mode.is_some()) {
            (mount.mode, mount.is_read_only) = (content.mode, true);
        }
        if files.iter().any(|(other, _)| *other == name) {
            return Err(wrong(&"its target conflicts with that of another `--file`")
                .hint("store them with `narun files add` and mount them"));
        }
        files.push((name, content));
    }
    Ok(files)
}

/// Splits `PATH:TARGET`. If the whole string is an existing path, there is no target.
pub(crate) fn path_and_target(given: &str) -> (&str, Option<&str>) {
    match given.rsplit_once(':') {
        Some((path, target)) if !target.is_empty() && !Path::new(given).exists() => (path, Some(target)),
        _ => (given, None),
    }
}

pub(crate) fn images_of(binary: &Binary) -> Vec<ImageRef> {
    let image = |platform: &narun_core::platform::Platform| ImageRef {
        os: platform.os.clone(),
        arch: platform.arch.clone(),
        hash: binary.hash.to_string(),
        size: binary.size,
        file_name: binary.file_name.clone(),
        release: None,
        container: None,
    };
    binary.platforms.iter().map(image).collect()
}

fn answer(
    revised: &wire::Revised,
    request: &wire::Deploy,
    arrived: Option<&wait::Arrived>,
    next: &[Slot],
) -> serde_json::Value {
    json!({
        "service": revised.service,
        "revision": revised.revision,
        "changed": revised.changed,
        "dry_run": request.dry_run,
        "images": request.images,
        "desired": arrived.map(|arrived| arrived.desired),
        "ready": arrived.map(|arrived| arrived.ready),
        "next": next,
        "obstacles": revised.obstacles,
    })
}

/// Lists why nodes cannot start the revision, one line per node.
fn listed(obstacles: &[wire::Obstacle]) -> String {
    let line = |wire::Obstacle { node, reason }: &wire::Obstacle| {
        format!("\n  on node `{node}`: {}", reason.replace('\n', "\n    "))
    };
    obstacles.iter().map(line).collect()
}

/// The next due times, printed after the deploy result.
fn due(next: &[Slot]) -> String {
    if next.is_empty() { String::new() } else { format!("\nNext due\n{}", cron::text(next)) }
}
