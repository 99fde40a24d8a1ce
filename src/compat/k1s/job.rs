//! A job in the JSON of k1s, and the specification that it becomes. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use narun_core::ids::{BlobHash, ServiceName};
use narun_spec::convert::name_from;
use narun_spec::{RETRIES_MAX, RunMode, ServiceSpec};

use crate::origin::Origin;
use crate::program::Program;

/// The start of the name of every job, service and schedule of k1s.
const PREFIX: &str = "k1s-";

/// The two forms of `description` are `k1s job ID` and `k1s listener MARK job ID`. A service has no metadata.
const BY_COMMAND_LINE: &str = "k1s job ";
const BY_LISTENER: &str = "k1s listener ";
const AFTER_MARK: &str = " job ";

/// The default of `maxRetry`.
const RETRIES: i64 = 5;

/// The value of `maxRetry` for no limit.
const FOREVER: i64 = -1;

/// The job of a `createJob` command. Every key may be null.
#[derive(Serialize, Deserialize, Clone, Debug, Default)]
#[serde(default, rename_all = "camelCase")]
pub struct NewJob {
    pub id: Option<String>,
    pub as_user: Option<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub executable: Option<String>,
    pub arguments: Option<Vec<String>>,
    pub working_directory: Option<String>,
    pub environment: Option<BTreeMap<String, String>>,
    pub period_in_seconds: Option<u64>,
    pub max_retry: Option<i64>,
}

/// The name in narun for an ID, which can be any text.
pub(super) fn name_of(id: &str) -> String {
    let name = format!("{PREFIX}{id}");
    match ServiceName::new(&name) {
        Ok(_) => name,
        Err(_) => format!("{PREFIX}{}-{}", name_from(id), BlobHash::of(id.as_bytes()).short()),
    }
}

impl NewJob {
    /// The specification, or the error in the words of k1s. `user` is the default of `asUser`.
    pub(super) fn spec(self, id: &str, origin: &Origin, user: Option<&str>) -> Result<ServiceSpec, String> {
        let Self { as_user, kind, executable, arguments, working_directory, environment, .. } = self;
        let program = Program {
            executable: executable.filter(|path| !path.is_empty()).ok_or("Invalid job data")?,
            arguments: arguments.unwrap_or_default(),
            directory: working_directory.unwrap_or_default(),
            environment: environment.unwrap_or_default(),
        };
        let mut fields = program.fields(&name_of(id), as_user.as_deref().or(user));
        fields["description"] = json!(match origin.mark() {
            Some(mark) => format!("{BY_LISTENER}{mark}{AFTER_MARK}{id}"),
            None => format!("{BY_COMMAND_LINE}{id}"),
        });
        // The paths refer to one host.
        fields["nodes"] = json!([{ "name": "local" }]);
        fields["stopSignal"] = json!("SIGINT");
        match kind.as_deref() {
            Some("one-time") => fields["runMode"] = json!("job"),
            Some("periodic") => {
                let period = self.period_in_seconds.filter(|seconds| *seconds > 0).ok_or("Invalid job data")?;
                fields["cronSchedule"] = json!(format!("@every {period}s"));
            }
            Some("continuous") => {
                let retries = u64::try_from(self.max_retry.unwrap_or(RETRIES)).ok();
                fields["maxRestarts"] = json!(retries.map(|retries| retries.min(RETRIES_MAX)));
            }
            _ => return Err("Invalid job type".to_owned()),
        }
        ServiceSpec::parse(&fields.to_string()).map_err(|mistakes| mistakes.to_string())
    }
}

/// The ID of the job that a specification was made from, if `origin` sees that job.
pub(super) fn id_of<'a>(spec: &'a ServiceSpec, origin: &Origin) -> Option<&'a str> {
    let (mark, id) = match spec.description.strip_prefix(BY_LISTENER) {
        Some(rest) => rest.split_once(AFTER_MARK).map(|(mark, id)| (Some(mark), id))?,
        None => (None, spec.description.strip_prefix(BY_COMMAND_LINE)?),
    };
    (origin.sees(mark) && name_of(id) == spec.name.as_str()).then_some(id)
}

/// A job as k1s describes it. The logs are narun's, so they have no paths.
pub(super) fn described(spec: &ServiceSpec, failures: u64) -> Value {
    let Program { executable, arguments, directory, environment } = Program::of(spec);
    let mut job = json!({
        "id": id_of(spec, &Origin::CommandLine),
        "asUser": spec.confinement.user,
        "type": "one-time",
        "executable": executable,
        "arguments": arguments,
        "workingDirectory": Some(directory).filter(|directory| !directory.is_empty()),
        "environment": environment,
        "stdoutLogPath": null,
        "stderrLogPath": null,
        "errorLogPath": null,
    });
    let retries = match &spec.mode {
        RunMode::Job(_) => return job,
        RunMode::Service => {
            job["type"] = json!("continuous");
            spec.supervision.restarts_max.map_or(FOREVER, i64::from)
        }
        RunMode::Cron(cron) => {
            let period = cron.schedule.strip_prefix("@every ").and_then(|text| narun_core::time::duration(text).ok());
            job["type"] = json!("periodic");
            job["periodInSeconds"] = json!(period.map(|period| period.as_secs()));
            FOREVER
        }
    };
    job["failedCount"] = json!(failures);
    job["maxRetry"] = json!(retries);
    job
}

/// Whether the bytes are a job that becomes a specification, for the fuzzer.
pub fn understands(bytes: &[u8]) -> bool {
    serde_json::from_slice::<NewJob>(bytes).is_ok_and(|job| {
        let id = job.id.clone().unwrap_or_default();
        job.spec(&id, &Origin::listener("k1s"), None).is_ok_and(|spec| described(&spec, 0).is_object())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(job: &Value) -> Result<ServiceSpec, String> {
        let new: NewJob = serde_json::from_value(job.clone()).unwrap();
        new.spec(job["id"].as_str().unwrap(), &Origin::listener("a"), Some("app"))
    }

    #[test]
    fn another_listener_does_not_see_a_job() {
        let spec = spec(&json!({ "id": "x job y", "type": "continuous", "executable": "a" })).unwrap();
        let origins = [Origin::listener("a"), Origin::CommandLine, Origin::listener("b")];
        assert_eq!(origins.map(|origin| id_of(&spec, &origin)), [Some("x job y"), Some("x job y"), None]);
    }

    #[test]
    fn a_job_is_described_as_it_was_created() {
        for job in [
            json!({ "id": "a", "type": "one-time", "executable": "/bin/a", "arguments": [""], "asUser": "b" }),
            json!({ "id": "Näme 1", "type": "periodic", "executable": "a", "periodInSeconds": 90 }),
            json!({ "id": "a", "type": "continuous", "executable": "./a", "workingDirectory": "/srv", "maxRetry": 0 }),
            json!({ "id": "", "type": "continuous", "executable": "a", "environment": { "A": "1" }, "maxRetry": -1 }),
        ] {
            let shown = described(&ServiceSpec::from_yaml(&spec(&job).unwrap().to_yaml()).unwrap(), 0);
            job.as_object().unwrap().iter().for_each(|(key, value)| assert_eq!(&shown[key], value, "{key}"));
        }
        let plain = spec(&json!({ "id": "a", "type": "continuous", "executable": "a", "maxRetry": null })).unwrap();
        assert_eq!((&described(&plain, 0)["maxRetry"], &described(&plain, 0)["asUser"]), (&json!(5), &json!("app")));
    }

    #[test]
    fn different_ids_get_different_names() {
        assert_eq!(name_of("hello-job"), "k1s-hello-job");
        let names = ["job", "Job", "JOB", "job ", &"x".repeat(200)].map(name_of);
        assert!(names.iter().all(|name| ServiceName::new(name).is_ok()));
        assert_eq!(names.iter().collect::<std::collections::BTreeSet<_>>().len(), names.len());
    }
}
