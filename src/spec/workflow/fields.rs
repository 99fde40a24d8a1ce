//! The fields of a workflow file. Pure.

use crate::fields::{Absent, FIELDS, Field, RETRIES_MAX, Shape, field};
use crate::words;
use Absent::{Empty, Flag as Otherwise, Refused, Unlike, Whole as Number};
use Shape::{Flag, Own, Text, Whole};

/// The top-level fields.
pub(super) const TOP: &[Field] = &[
    field("name", Text(&words::SERVICE), Refused, "the name, unique in the cluster"),
    field("description", Text(&words::TEXT), Empty, "what the workflow is for"),
    field("inputs", Own(INPUTS_SCHEMA), Empty, "the inputs of a run"),
    field("on", Own(ON_SCHEMA), Unlike, "the triggers that start a run automatically"),
    field("env", Own(ENV_SCHEMA), Empty, "environment variables of all steps"),
    field("workspace", Own(WORKSPACE_SCHEMA), Unlike, "a working directory that all steps share, on one node"),
    field("shell", SHELL, Unlike, "the shell of all scripts; default: `sh`"),
    field("concurrency", Own(CONCURRENCY_SCHEMA), Unlike, "a group whose runs do not overlap"),
    field("steps", Own(r#"{"type": "array"}"#), Refused, "the workflow's steps"),
];

const SHELL: Shape = Shape::Choice(&["sh", "bash"]);

/// The fields of `concurrency`.
pub(super) const CONCURRENCY: &[Field] = &[
    field("group", Text(&words::TEXT), Refused, "the group's name, whose expressions may use `inputs`"),
    field(
        "cancel-in-progress",
        Own(r#"{"type": ["boolean", "string"]}"#),
        Otherwise(false),
        "whether a run cancels the earlier runs of its group",
    ),
];

/// The fields of `on`.
pub(super) const ON: &[Field] = &[
    field("manual", Flag, Otherwise(true), "users can always start a run"),
    field("cron", Own(r#"{"type": ["string", "object"]}"#), Unlike, "a cron expression, or a map of cron fields"),
    field("events", Own(r#"{"type": ["string", "array", "object"]}"#), Unlike, "event types"),
    field("webhook", Own(r#"{"type": ["boolean", "object"]}"#), Unlike, "an HTTP request from another program"),
];

/// The fields of `on.events`.
pub(super) const EVENTS: &[Field] = &[
    field("types", Own(NAMES_SCHEMA), Refused, "event types, or prefixes of them"),
    field("inputs", Own(GIVEN_SCHEMA), Empty, "input values, whose expressions may use `event`"),
];

/// The fields of `on.cron`, which have the same meaning as in specifications.
const CRON: [&str; 7] = [
    "cronSchedule",
    "timezone",
    "concurrencyPolicy",
    "catchUp",
    "catchUpWindowSeconds",
    "startingDeadlineSeconds",
    "suspend",
];

/// The fields of `on.cron`.
pub(super) fn of_cron() -> Vec<Field> {
    FIELDS.iter().filter(|row| CRON.contains(&row.name)).copied().collect()
}

/// The fields of an input.
pub(super) const INPUT: &[Field] = &[
    field("type", Shape::Choice(&["text", "number", "flag"]), Absent::Word(&["text"]), "the input's type"),
    field("default", Text(&words::TEXT), Unlike, "the default value; without one the input is required"),
    field("options", Shape::List(&Text(&words::TEXT), 256), Empty, "the allowed values"),
    field("description", Text(&words::TEXT), Empty, "what the input is for"),
];

/// Maximum number of approvers of one step: a large team.
pub(super) const APPROVERS_MAX: usize = 100;

/// Fields of a step that a specification does not have, or has in another form.
const OF_STEPS: &[Field] = &[
    field("name", Text(&words::TEXT), Empty, "the step's name, or a title in free text"),
    field("id", Text(&words::TEXT), Empty, "the step's name; default: from `name`, or `step-` and its number"),
    field("description", Text(&words::TEXT), Empty, "what the step is for"),
    field("run", Text(&words::TEXT), Empty, "a script, for `shell` or the interpreter of its `#!` line"),
    field("shell", SHELL, Unlike, "the shell of the step's scripts: `sh -e`, or `bash -eo pipefail`"),
    field(
        "command",
        Own(r#"{"type": ["string", "array"], "items": {"type": ["string", "number", "boolean"]}}"#),
        Empty,
        "a program with its arguments, as a list; a string is a script, like `run`",
    ),
    field(
        "image",
        Text(&words::TEXT),
        Empty,
        "a stored program from `narun list-images`, or `docker://NAME`: a container image to run in",
    ),
    field(
        "deploy",
        Own(DEPLOY_SCHEMA),
        Unlike,
        "a service or an app to deploy, with the rights of the workflow's deployer",
    ),
    field("terraform", Shape::Map(TERRAFORM), Unlike, "a module to plan and apply with OpenTofu or Terraform"),
    field("helm", Shape::Map(HELM), Unlike, "a Helm release to install, upgrade, roll back or uninstall"),
    field(
        "kubernetes",
        Shape::Map(KUBERNETES),
        Unlike,
        "manifests to apply or delete, a Job to run, or secrets to sync",
    ),
    field("approve", Text(&words::TEXT), Empty, "an approval prompt: the run continues once a user approves"),
    field("approvers", Own(NAMES_SCHEMA), Unlike, "the token holders and local users who may answer; default: all"),
    field("approvalsRequired", Whole(1, APPROVERS_MAX as u64), Number(1), "how many different users must approve"),
    field("selfApproval", Flag, Otherwise(true), "whether administrators may approve a run that they caused"),
    field("uses", Text(&words::SERVICE), Empty, "another workflow, whose steps run in its place"),
    field("with", Own(GIVEN_SCHEMA), Empty, "the inputs of that workflow, which may contain expressions"),
    field("needs", Own(NAMES_SCHEMA), Unlike, "the steps to wait for; default: the previous step; `[]`: none"),
    field("if", Text(&words::TEXT), Empty, "an expression that must be true for the step to run"),
    field("always", Flag, Otherwise(false), "run the step even after a failure or a cancellation"),
    field(
        "matrix",
        Own(r#"{"type": "object", "additionalProperties": {"type": "array"}}"#),
        Empty,
        "lists of values: the step runs once for each combination; `exclude` and `include` adjust the combinations",
    ),
    field("fail-fast", Flag, Otherwise(false), "cancel the other combinations of the matrix when one fails"),
    field("env", Own(ENV_SCHEMA), Empty, "environment variables, which may contain expressions"),
    field(
        "secrets",
        Own(r#"{"type": "object", "additionalProperties": {"type": "string"}}"#),
        Empty,
        "a map from environment variables to secret names",
    ),
    field("checkout", Own(r#"{"type": ["string", "object"]}"#), Unlike, "a git repository to check out first"),
    field("workspace", Own(WORKSPACE_SCHEMA), Unlike, "a working directory shared with other steps, on one node"),
    field("artifacts", Own(NAMES_SCHEMA), Unlike, "files and folders to save for later steps"),
    field("artifacts-from", Own(NAMES_SCHEMA), Unlike, "the steps whose artifacts this step receives"),
    field(
        "cache",
        Own(CACHE_SCHEMA),
        Unlike,
        "files and folders to restore from an earlier run with the same key files",
    ),
    field(
        "plan",
        Own(r#"{"type": ["string", "object", "boolean"]}"#),
        Unlike,
        "a file to save for a later step, encrypted; `true` makes a tool step only plan",
    ),
    field(
        "apply",
        Text(&words::TEXT),
        Empty,
        "the step whose plan this step receives, unless another run has applied one since",
    ),
    field("timeout", Text(&DURATION), Empty, "the time limit, such as `10m`"),
    field("retries", Whole(0, RETRIES_MAX), Number(0), "how many times a failed step is retried, on any node"),
    field("on-cancel", Text(&words::TEXT), Empty, "a script to run when the step is cancelled"),
    field("cleanup", Text(&words::TEXT), Empty, "a script to run when the step ends, regardless of the outcome"),
];

/// The fields of `deploy`.
pub(super) const DEPLOY: &[Field] = &[
    field("config", Text(&words::TEXT), Empty, "the specification of one service"),
    field("path", Own(NAMES_SCHEMA), Unlike, "that service's directory, or its binaries"),
    field("app", Text(&words::TEXT), Empty, "the file of an app"),
    field("tag", Text(&words::TEXT), Empty, "the version label"),
];

/// The fields of `terraform`.
pub(super) const TERRAFORM: &[Field] = &[
    field("action", Shape::Choice(&["apply", "destroy"]), Absent::Word(&["apply"]), "what the plan does"),
    field("state", Text(&words::PATH), Unlike, "the name of the state in the cluster; default: the module's backend"),
    field("dir", Text(&words::TEXT), Empty, "the directory of the root module"),
    field("vars", Own(VALUES_SCHEMA), Empty, "the values of input variables"),
    field("var-files", PATHS, Empty, "files with variables, relative to `dir`"),
    field("targets", PATHS, Empty, "the resources to limit the plan to"),
    field("program", Text(&words::TEXT), Empty, "the program; default: `tofu`, or else `terraform`"),
];

/// The fields of `helm`.
pub(super) const HELM: &[Field] = &[
    field(
        "action",
        Shape::Choice(&["upgrade", "install", "uninstall", "rollback"]),
        Absent::Word(&["upgrade", "install"]),
        "what to do; `upgrade` also installs",
    ),
    field("release", Text(&words::PATH), Refused, "the name of the release"),
    field("chart", Text(&words::TEXT), Empty, "a directory, an archive, a URL, or a name in `repository`"),
    field("repository", Text(&words::TEXT), Empty, "the URL of a chart repository"),
    field("version", Text(&words::TEXT), Empty, "the version of the chart; default: the latest"),
    field("values", Own(VALUES_SCHEMA), Empty, "values, which override those of `values-files`"),
    field("values-files", PATHS, Empty, "files with values"),
    field("secret-values", Own(VALUES_SCHEMA), Empty, "a map from the paths of values to secret names"),
    field("repair", Flag, Otherwise(false), "whether to upgrade even if the manifests are unchanged"),
    field("revision", Text(&words::TEXT), Empty, "the revision to roll back to; default: the previous one"),
    KUBECONFIG,
    CONTEXT,
    NAMESPACE,
    WAIT,
    field("program", Text(&words::TEXT), Empty, "the program; default: `helm`"),
];

/// The fields of `kubernetes`.
pub(super) const KUBERNETES: &[Field] = &[
    field("action", Shape::Choice(&["apply", "delete", "job", "sync-secrets"]), Absent::Word(&["apply"]), "what to do"),
    field("manifests", Own(r#"{"type": ["string", "object", "array"]}"#), Unlike, "files, directories or objects"),
    field("kustomize", Text(&words::TEXT), Empty, "a directory with a kustomization"),
    field("secrets", Own(VALUES_SCHEMA), Empty, "for each Secret, a map from its keys to secret names"),
    field("base64", Flag, Otherwise(false), "whether to decode the values of those secrets from base64"),
    field("force-conflicts", Flag, Otherwise(false), "whether to take over fields that another manager has set"),
    KUBECONFIG,
    CONTEXT,
    NAMESPACE,
    WAIT,
    field("program", Text(&words::TEXT), Empty, "the program; default: `kubectl`"),
];

const KUBECONFIG: Field = field("kubeconfig", Text(&words::TEXT), Empty, "the secret with the kubeconfig file");
const CONTEXT: Field = field("context", Text(&words::TEXT), Empty, "a context of the kubeconfig file");
const NAMESPACE: Field = field("namespace", Text(&words::TEXT), Empty, "the namespace; default: that of the context");
const WAIT: Field =
    field("wait", Flag, Otherwise(true), "whether to wait until workloads are ready or objects are gone");

/// One path or address, or up to 64: more than a command line usually has.
const PATHS: Shape = Shape::TextOrList(&Text(&words::PATH), 64);

/// The fields of `plan`.
pub(super) const PLAN: &[Field] = &[
    field("file", Text(&words::TARGET), Refused, "the plan file"),
    field("text", Text(&words::TARGET), Unlike, "a file with a human-readable form of the plan"),
];

/// A duration. Empty means omitted.
const DURATION: crate::fields::TextRule = crate::fields::TextRule {
    len_max: 32,
    pattern: Some("^([0-9]+(ms|s|m|h|d)?)*$"),
    check: |text| if text.is_empty() { Ok(()) } else { narun_core::time::duration(text).map(drop) },
};

const INPUTS_SCHEMA: &str =
    r#"{"type": "object", "additionalProperties": {"type": ["string", "number", "boolean", "null", "object"]}}"#;
const ON_SCHEMA: &str = r#"{"type": "object", "properties": {"manual": {"type": "boolean"}, "cron": {"type": ["string", "object"]}, "events": {"type": ["string", "array", "object"]}, "webhook": {"type": ["boolean", "object"]}}, "additionalProperties": false}"#;
pub(super) const GIVEN_SCHEMA: &str =
    r#"{"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}}"#;
const DEPLOY_SCHEMA: &str = r#"{"type": "object", "properties": {"config": {"type": "string"}, "path": {"type": ["string", "array"], "items": {"type": "string"}}, "app": {"type": "string"}, "tag": {"type": ["string", "number"]}}, "additionalProperties": false}"#;
const CACHE_SCHEMA: &str = r#"{"type": "object", "properties": {"paths": {"type": ["string", "array"], "items": {"type": "string"}}, "key-files": {"type": ["string", "array"], "items": {"type": "string"}}, "key": {"type": ["string", "number"]}}, "required": ["paths"], "additionalProperties": false}"#;
const CONCURRENCY_SCHEMA: &str = r#"{"type": ["string", "object"], "properties": {"group": {"type": "string"}, "cancel-in-progress": {"type": ["boolean", "string"]}}, "required": ["group"], "additionalProperties": false}"#;
const VALUES_SCHEMA: &str = r#"{"type": "object"}"#;
const ENV_SCHEMA: &str = r#"{"type": ["object", "array"]}"#;
const WORKSPACE_SCHEMA: &str = r#"{"type": ["boolean", "string"]}"#;
pub(super) const NAMES_SCHEMA: &str = r#"{"type": ["string", "array"], "items": {"type": "string"}}"#;

/// The fields of a step.
pub(super) fn of_steps() -> Vec<Field> {
    let shared = FIELDS.iter().filter(|row| row.in_steps);
    OF_STEPS.iter().chain(shared).copied().collect()
}

/// Whether a step's field is passed unchanged to its specification.
pub(super) fn is_shared(name: &str) -> bool {
    FIELDS.iter().any(|row| row.in_steps && row.name == name)
}
