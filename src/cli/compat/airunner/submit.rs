//! `narun compat airunner submit`. Wiring.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};

use narun_compat::airunner::Calls;
use narun_compat::airunner::messages::{
    ContainerConfig, ContainerMount, EnqueueJobRequest, GitCloneConfig, JobParams, PROCESS_TYPES,
    StreamJobEventsRequest,
};
use narun_spec::WRITTEN_LEN_MAX;

use super::monitor::follow;
use super::within;
use crate::compat::pair;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::words;
use crate::jobs::run::EXIT_NARUN_FAILED;
use crate::local::input_file::{self, shown};

/// Run a command in a git repository, and show its output
///
/// Exits with the program's exit code.
#[derive(Args, Debug)]
pub(super) struct Submit {
    /// URL of the repository
    repository: String,
    /// Name of the queue
    #[arg(long, default_value = "default")]
    queue: String,
    /// Commit to check out; overrides --branch
    #[arg(long)]
    commit: Option<String>,
    /// Branch to check out [default: the repository's default branch]
    #[arg(long)]
    branch: Option<String>,
    /// Owner of the job
    #[arg(long)]
    owner: Option<String>,
    /// Environment variables, separated by semicolons; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ';', value_parser = pair)]
    env: Vec<(String, String)>,
    /// Metadata, separated by semicolons; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ';', value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Whether to follow the job
    #[arg(long, action = ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    monitor: bool,
    /// Program to run
    #[arg(long)]
    command: Option<String>,
    /// Arguments, separated by commas; `\,` is a comma; can be repeated
    #[arg(long, allow_hyphen_values = true)]
    args: Vec<String>,
    /// `pipe` or `pty`
    #[arg(long, value_name = "TYPE", default_value = "pty", value_parser = |text: &str| PROCESS_TYPES.parse(text))]
    process_type: i32,
    /// Stop the job after this many seconds; 0 means no timeout
    #[arg(long, value_name = "N", default_value_t = 300)]
    timeout_seconds: i32,
    /// Directory to run in, relative to the repository
    #[arg(long, value_name = "PATH")]
    working_directory: Option<String>,
    /// Job file, in YAML or JSON; it overrides the options
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// How long to follow the job
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = words::duration)]
    timeout: Duration,
    /// Whether to check out the repository [default: true]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    git_clone_enabled: Option<bool>,
    /// Number of commits to fetch; 0 means all [default: 1, or all with a --git-clone option]
    #[arg(long, value_name = "N")]
    git_clone_depth: Option<i32>,
    /// Fetch submodules: `recursive` or `shallow`
    #[arg(long, value_name = "HOW")]
    git_clone_submodules: Option<String>,
    /// Ignored
    #[arg(long, hide = true)]
    git_clone_single_branch: bool,
    /// Run in the image of --container-image
    #[arg(long, requires = "container_image")]
    container_enabled: bool,
    /// Container image
    #[arg(long, value_name = "NAME")]
    container_image: Option<String>,
    /// Paths of the node to mount in the container, separated by commas
    #[arg(long, value_name = "SOURCE:TARGET[:ro]", value_delimiter = ',', value_parser = mount)]
    container_mounts: Vec<ContainerMount>,
    /// Ignored
    #[arg(long, hide = true)]
    container_runtime: Option<String>,
}

impl Submit {
    pub(super) async fn run(self, calls: &impl Calls, output: &mut Output) -> Result<(), Failure> {
        let (depth, submodules) = (self.git_clone_depth, self.git_clone_submodules);
        let has_git_options = self.git_clone_enabled.is_some() || depth.is_some() || submodules.is_some();
        let mut params = JobParams {
            repository: self.repository,
            commit: self.commit.unwrap_or_default(),
            branch: self.branch.unwrap_or_default(),
            environment: self.env.into_iter().collect(),
            metadata: self.metadata.into_iter().collect(),
            owner: self.owner.unwrap_or_default(),
            command: self.command.unwrap_or_default(),
            args: self.args.iter().flat_map(|list| split(list)).collect(),
            process_type: self.process_type,
            timeout_seconds: self.timeout_seconds,
            working_directory: self.working_directory.unwrap_or_default(),
            container: self.container_enabled.then(|| ContainerConfig {
                enabled: true,
                image: self.container_image.unwrap_or_default(),
                mounts: self.container_mounts,
            }),
            git_clone: has_git_options.then(|| GitCloneConfig {
                enabled: self.git_clone_enabled.unwrap_or(true),
                depth: depth.unwrap_or_default(),
                submodules: submodules.unwrap_or_default(),
            }),
        };
        if let Some(file) = &self.config {
            let read = input_file::read(file, WRITTEN_LEN_MAX as u64).and_then(|text| params.with_file(&text));
            params = read.map_err(|cause| Failure::usage(format!("cannot use {}: {cause}", shown(file))))?;
        }
        if params.command.is_empty() {
            return Err(Failure::usage("no command was given").hint("use `--command`, or `command` in `--config`"));
        }
        let request = EnqueueJobRequest { request_id: String::new(), queue: self.queue, job_params: Some(params) };
        let job_id = within(self.timeout, calls.enqueue(request)).await?.job_id;
        output.bytes(format!("Job submitted successfully with ID: {}\n", one_line(&job_id)))?;
        if !self.monitor {
            return Ok(());
        }
        let request = StreamJobEventsRequest { job_id, ..StreamJobEventsRequest::default() };
        match follow(calls, request, (self.timeout, false), output).await? {
            Some(0) => Ok(()),
            code => Err(Failure::Ended(code.and_then(|code| code.try_into().ok()).unwrap_or(EXIT_NARUN_FAILED))),
        }
    }
}

/// Splits at the commas that no backslash precedes.
fn split(list: &str) -> Vec<String> {
    // An argument cannot contain NUL.
    list.replace("\\,", "\0").split(',').map(|word| word.replace('\0', ",")).collect()
}

fn mount(text: &str) -> Result<ContainerMount, &'static str> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [source, target, ref mode @ ..] if matches!(mode, [] | ["ro" | "rw"]) => {
            Ok(ContainerMount { source: source.to_owned(), target: target.to_owned(), read_only: mode == ["ro"] })
        }
        _ => Err("expected SOURCE:TARGET or SOURCE:TARGET:ro"),
    }
}
