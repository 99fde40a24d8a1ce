//! Converts between the jobs of airunner and those of narun. Pure.

use serde_json::{Map, Value, json};

use narun_client::wire::jobs::{self as wire, NewJob};
use narun_client::wire::states::JobState;
use narun_core::terminal::Size;
use narun_spec::workflow::recipe::Checkout;
use narun_spec::{QUEUE_DEFAULT, RunMode, ServiceSpec};

use super::json;
use super::messages::{EnqueueJobRequest, JOB_STATES, Job, JobParams, PROCESS_TYPES, Timestamp};
use crate::origin::{LISTENER_KEY, TOOL_KEY};
use crate::program::Program;

/// The name of every job, and the value of [`TOOL_KEY`].
pub(super) const NAME: &str = "airunner";

/// The keys in `metadata` for the parameters that a specification does not keep as they were given.
const SOURCE_KEYS: [&str; 3] = ["compat.repository", "compat.commit", "compat.branch"];

/// The default of both `commit` and `branch` in airunner's command line.
const MAIN: &str = "main";

/// The job for a request. Without `checks_out`, only a request with `git_clone` gets its repository.
pub(super) fn new_job(request: EnqueueJobRequest, user: Option<&str>, checks_out: bool) -> Result<NewJob, String> {
    let params = request.job_params.filter(|params| !params.command.is_empty()).ok_or("`command` is required")?;
    let program = Program {
        executable: params.command.clone(),
        arguments: params.args.clone(),
        directory: params.working_directory.clone(),
        environment: params.environment.clone(),
    };
    let mut fields = program.fields(NAME, user);
    fields["runMode"] = json!("job");
    fields["queue"] = json!(if request.queue.is_empty() { QUEUE_DEFAULT } else { &request.queue });
    fields["jobTimeoutSeconds"] = json!(params.timeout_seconds.max(0));
    // airunner delivers a job again when its worker is lost.
    fields["onNodeLoss"] = json!("rerun");
    if PROCESS_TYPES.name(params.process_type) == "PTY" {
        fields["terminal"] = json!(Size::default().to_string());
    }
    if params.git_clone.as_ref().map_or(checks_out, |clone| clone.enabled) && !params.repository.is_empty() {
        fields["checkout"] = checkout(&params);
    }
    if let Some(container) = params.container.as_ref().filter(|container| container.enabled) {
        if container.image.is_empty() {
            return Err("a container requires `image`".to_owned());
        }
        let mounts = container.mounts.iter();
        fields["image"] = json!(container.image);
        fields["hostMounts"] =
            mounts.map(|it| json!({ "source": it.source, "path": it.target, "readOnly": it.read_only })).collect();
    }
    let JobParams { repository, commit, branch, mut metadata, owner, .. } = params;
    let repository = Checkout { repository, ..Checkout::default() }.to_string();
    let source = SOURCE_KEYS.map(str::to_owned).into_iter().zip([repository, commit, branch]);
    metadata.extend(source.filter(|(_, value)| !value.is_empty()));
    metadata.insert(TOOL_KEY.to_owned(), NAME.to_owned());
    let request_id = Some(request.request_id).filter(|id| !id.is_empty());
    Ok(NewJob { spec: fields.to_string(), request_id, owner, metadata, ..NewJob::default() })
}

fn checkout(params: &JobParams) -> Value {
    let JobParams { repository, commit, branch, git_clone, .. } = params;
    // airunner's examples omit the scheme, as in `github.com/example/repo`.
    let host = repository.split('/').next().unwrap_or_default();
    let lacks_scheme = host.contains('.') && !host.starts_with('.') && !host.contains(':');
    let repository = if lacks_scheme { format!("https://{repository}") } else { repository.clone() };
    let reference = if commit.is_empty() || commit == MAIN && !branch.is_empty() { branch } else { commit };
    json!({
        "repository": repository,
        "ref": reference,
        "depth": git_clone.as_ref().map(|clone| clone.depth.max(0)),
        "submodules": git_clone.as_ref().map(|clone| !clone.submodules.is_empty()),
    })
}

/// A job as airunner lists it.
pub(super) fn listed(job: wire::Job, spec: &ServiceSpec) -> Job {
    let Program { executable, arguments, directory, environment } = Program::of(spec);
    let (state, mut metadata) = (state_of(&job.state), job.metadata);
    let [repository, commit, branch] = SOURCE_KEYS.map(|key| metadata.remove(key).unwrap_or_default());
    metadata.remove(TOOL_KEY);
    metadata.remove(LISTENER_KEY);
    // airunner's client takes the column "Queue" from here.
    metadata.entry("queue".to_owned()).or_insert(job.queue);
    let timeout = if let RunMode::Job(job) = &spec.mode { job.timeout_seconds } else { 0 };
    let params = JobParams {
        repository,
        commit,
        branch,
        environment,
        metadata,
        owner: job.owner,
        command: executable,
        args: arguments,
        process_type: PROCESS_TYPES.number(if job.terminal { "PTY" } else { "PIPE" }),
        timeout_seconds: timeout.try_into().unwrap_or(i32::MAX),
        working_directory: directory,
        container: None,
        git_clone: None,
    };
    Job {
        job_id: job.job_id,
        job_params: Some(params),
        state,
        created_at: Timestamp::parse(&job.submitted_at),
        updated_at: Timestamp::parse(&job.ended_at.or(job.started_at).unwrap_or(job.submitted_at)),
    }
}

/// The states of airunner, each with the states of narun that it stands for.
const STATES: [(&str, &str); 5] = [
    ("SCHEDULED", "queued"),
    ("RUNNING", "running"),
    ("COMPLETED", "succeeded"),
    ("FAILED", "failed,timed-out,lost,dead"),
    ("CANCELLED", "cancelled"),
];

pub(super) fn state_of(state: &JobState) -> i32 {
    let found = STATES.iter().find(|(_, ours)| ours.split(',').any(|word| word == state.as_str()));
    found.map_or(0, |(theirs, _)| JOB_STATES.number(theirs))
}

/// The filter for a state of airunner; `None` for all.
pub(super) fn states_for(state: i32) -> Option<String> {
    STATES.iter().find(|(theirs, _)| *theirs == JOB_STATES.name(state)).map(|(_, ours)| (*ours).to_owned())
}

impl JobParams {
    /// Applies a job file in YAML or JSON. As in airunner, what the file sets overrides the options.
    pub fn with_file(&self, text: &str) -> Result<Self, String> {
        let mut file = narun_spec::object(text)?;
        if let Some(seconds) = file.remove("timeout") {
            file.insert("timeoutSeconds".to_owned(), seconds);
        }
        let mut params = json::write(self);
        merge(&mut params, file);
        json::read(params)
    }
}

fn merge(into: &mut Value, fields: Map<String, Value>) {
    for (key, value) in fields {
        match (&mut into[key], value) {
            (Value::Object(known), Value::Object(given)) => known.extend(given),
            (_, given) if [json!(null), json!(""), json!(0), json!([])].contains(&given) => {}
            (known, given) => *known = given,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(params: &Value, checks_out: bool) -> ServiceSpec {
        let request = json::read(json!({ "jobParams": params })).unwrap();
        ServiceSpec::parse(&new_job(request, Some("ci"), checks_out).unwrap().spec).unwrap()
    }

    #[test]
    fn a_commit_wins_over_a_branch_unless_it_is_the_default() {
        for (repository, commit, branch, expected) in [
            ("github.com/a/b", "main", "dev", "https://github.com/a/b at dev"),
            ("git@example.com:a/b", "3fa9", "main", "git@example.com:a/b at 3fa9"),
            ("/srv/a.git", "", "", "/srv/a.git"),
        ] {
            let params = json!({ "command": "make", "repository": repository, "commit": commit, "branch": branch });
            assert_eq!(spec(&params, true).checkout().unwrap().to_string(), expected);
            assert_eq!(spec(&params, false).checkout(), None);
        }
        let asked = |enabled: bool| json!({ "command": "a", "repository": "/a", "gitClone": { "enabled": enabled } });
        assert_eq!(spec(&asked(true), false).checkout().unwrap().depth, 0);
        assert_eq!(spec(&asked(false), true).checkout(), None);
    }

    #[test]
    fn a_container_becomes_an_image() {
        let container =
            json!({ "enabled": true, "image": "golang:1.21", "mounts": [{ "source": "/a", "target": "/b" }] });
        let spec = spec(&json!({ "command": "go", "container": container }), true);
        assert!(spec.container.image.is_some() && spec.container.host_mounts.len() == 1);
    }

    #[test]
    fn a_file_overrides_the_options_that_it_sets() {
        let environment = [("A".into(), "1".into()), ("B".into(), "1".into())].into();
        let options = JobParams { owner: "me".into(), timeout_seconds: 300, environment, ..JobParams::default() };
        let file = "command: zsh\nargs: [-c, 3.10]\nprocessType: pty\ntimeout: 30\nenvironment: {B: 2}\nowner: ''\n";
        let params = options.with_file(file).unwrap();
        assert_eq!((params.args.join(" "), params.process_type, params.timeout_seconds), ("-c 3.10".into(), 2, 30));
        assert_eq!([&params.owner, &params.environment["A"], &params.environment["B"]], ["me", "1", "2"]);
    }
}
