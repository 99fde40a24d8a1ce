//! The options of `narun job run` and `narun job submit`. Wiring, plus pure functions that build a specification from
//! them.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args};
use futures::StreamExt;
use serde_json::{Map, Value, json};

use narun_client::Client;
use narun_client::wire::jobs::{NewJob, Submitted};
use narun_core::ids::{BlobHash, NAME_LEN_MAX};
use narun_core::oci::Reference;
use narun_core::platform::Platform;
use narun_core::stored_program::NOT_STORED;
use narun_core::terminal::Size;
use narun_folders::archive::Modes;
use narun_spec::ServiceSpec;

use super::image_names;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::own_terminal;
use crate::deploy::binaries::{self, Binary};
use crate::deploy::selection::Exclusions;
use crate::deploy::spec::{indented, text_of};
use crate::deploy::{container, given_files, images_of};
use crate::files;
use crate::local::env_files;

/// The size limit of a script on standard input, in bytes. Larger programs must be files.
const SCRIPT_LEN_MAX: u64 = 16 << 20;

/// The options that describe a job.
#[derive(Args, Clone, PartialEq, Debug, Default)]
pub(crate) struct Options {
    /// Program and its arguments. A relative path such as `./report` is uploaded; a name or an absolute path refers to
    /// a program installed on the nodes
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    /// Run this script, with COMMAND as its arguments; `-` is standard input
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Run the stored program of a service or schedule, with COMMAND as its arguments; NAME is the service's name, or
    /// a name or digest from `narun list-images`. `docker://NAME` is a container image, whose CMD is COMMAND
    #[arg(long, value_name = "NAME", conflicts_with = "script")]
    image: Option<String>,
    /// Job specification file, in YAML or JSON; other options override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of the job; need not be unique [default: the program's name]
    #[arg(long)]
    name: Option<String>,
    /// Queue to submit the job to [default: default]
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Priority, up to 1000; jobs with a higher priority start first [default: 0]
    #[arg(long, value_name = "N")]
    priority: Option<u32>,
    /// Environment variable; can be repeated
    #[arg(short, long, value_name = "NAME=VALUE", action = ArgAction::Append)]
    env: Vec<String>,
    /// Environment variable set from a secret; can be repeated
    #[arg(long, value_name = "NAME=SECRET", action = ArgAction::Append)]
    secret: Vec<String>,
    /// File or directory to place in the working directory, or at TARGET; can be repeated
    #[arg(long, value_name = "PATH[:TARGET]", action = ArgAction::Append)]
    file: Vec<String>,
    /// Working directory [default: a new directory, removed when the job finishes]
    #[arg(long, value_name = "PATH")]
    working_directory: Option<String>,
    /// Git repository to check out and run in; COMMAND is then a program of the nodes or of the repository
    #[arg(long, value_name = "URL")]
    checkout: Option<String>,
    /// Branch, tag or commit to check out [default: the default branch]
    #[arg(long = "ref", value_name = "NAME", requires = "checkout")]
    reference: Option<String>,
    /// User to run as [default: the node's user]
    #[arg(long)]
    user: Option<String>,
    /// Allocate a terminal, for shells, editors and progress bars; connect to it with `narun job attach`
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Accepted for compatibility with other tools; a terminal always accepts input
    #[arg(short, long, hide = true, requires = "tty")]
    interactive: bool,
    /// Execution mode; use `landlock` for a sandbox
    #[arg(long, value_name = "MODE")]
    mode: Option<String>,
    /// Memory limit, in MiB
    #[arg(long, value_name = "N")]
    memory_mb: Option<u64>,
    /// CPU limit, in cores, such as 0.5
    #[arg(long, value_name = "N")]
    cpu_cores: Option<f64>,
    /// Run only on this node; can be repeated
    #[arg(long, value_name = "NAME", action = ArgAction::Append)]
    node: Vec<String>,
    /// Run only on nodes with this label; can be repeated
    #[arg(long, value_name = "KEY=VALUE", action = ArgAction::Append)]
    label: Vec<String>,
    /// Stop an attempt after this many seconds; 0 means no timeout. `--timeout` does not limit the job
    #[arg(long, value_name = "N")]
    timeout_seconds: Option<u64>,
    /// Number of retries after a failure
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// What to do if the job's node is lost: `fail`, or `rerun` on another node (the two attempts may overlap)
    #[arg(long, value_name = "WORD")]
    on_node_loss: Option<String>,
    /// Owner of the job
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Arbitrary metadata to attach to the job; can be repeated
    #[arg(long, value_name = "KEY=VALUE", action = ArgAction::Append)]
    metadata: Vec<String>,
    /// Idempotency key: if a job was already submitted with this key, use that job instead of submitting another
    #[arg(long, value_name = "TEXT")]
    request_id: Option<String>,
}

/// A program to upload with the job.
enum Program {
    File(Binary),
    /// A script from standard input.
    Text(Binary, Bytes),
}

impl Program {
    fn binary(&self) -> &Binary {
        match self {
            Self::File(binary) | Self::Text(binary, _) => binary,
        }
    }

    async fn upload(&self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::File(binary) => binary.content().upload(client).await,
            Self::Text(binary, text) => {
                if client.blob(binary.hash).await?.is_none() {
                    let text = text.clone();
                    client.upload(futures::stream::once(async move { Ok(text) }).boxed()).await?;
                }
                Ok(())
            }
        }
    }
}

impl Options {
    /// Options with only a command, its environment and its working directory.
    pub(crate) fn of_command(command: Vec<String>, env: Vec<String>, working_directory: Option<String>) -> Self {
        Self { command, env, working_directory, ..Self::default() }
    }

    pub(crate) fn named(self, name: Option<String>) -> Self {
        Self { name, ..self }
    }

    /// A note for a user who gave the common option `--timeout` and probably meant `--timeout-seconds`.
    pub(super) fn timeout_note(&self, request_timeout: Option<Duration>) -> Option<String> {
        let seconds = request_timeout.filter(|_| self.timeout_seconds.is_none())?.as_secs().max(1);
        Some(format!(
            "note: `--timeout` limits the wait for a response, not the job; to stop the job after that time, use \
             `--timeout-seconds {seconds}`"
        ))
    }

    pub(crate) async fn submit(self, client: &Client) -> Result<Submitted, Failure> {
        let (fields, new) = match &self.config {
            Some(file) => {
                let text = text_of(file)?;
                of_fields(env_files::beside(file, |files| narun_spec::object_with(&text, files)))?
            }
            None => (Map::new(), NewJob::default()),
        };
        self.submit_over(client, fields, new).await
    }

    /// Resubmits `old` with these options applied.
    pub(crate) async fn submit_like(self, client: &Client, old: NewJob) -> Result<Submitted, Failure> {
        let (fields, _) = described(&old.spec)?;
        self.submit_over(client, fields, old).await
    }

    async fn submit_over(
        self,
        client: &Client,
        mut fields: Map<String, Value>,
        new: NewJob,
    ) -> Result<Submitted, Failure> {
        fields.insert("runMode".to_owned(), json!("job"));
        let new = self.draft(client, fields, new).await?;
        Ok(client.submit_job(&new).await?)
    }

    /// Applies these options to `fields` and `new`, uploads the required blobs, and returns the complete job.
    pub(crate) async fn draft(
        self,
        client: &Client,
        mut fields: Map<String, Value>,
        mut new: NewJob,
    ) -> Result<NewJob, Failure> {
        if let Some(repository) = &self.checkout {
            fields.insert("checkout".to_owned(), json!({ "repository": repository, "ref": self.reference }));
        }
        // A resubmitted job's program is already stored.
        let is_same =
            self.command.is_empty() && self.script.is_none() && self.image.is_none() && !new.images.is_empty();
        let container = self.image.as_deref().and_then(Reference::prefixed).transpose().map_err(Failure::usage)?;
        if let Some(reference) = &container {
            fields.insert("image".to_owned(), json!(reference.to_string()));
            new.images.clear();
        } else if self.image.is_some() {
            fields.remove("image");
        }
        let in_image = fields.get("image").and_then(Value::as_str).and_then(|name| name.parse::<Reference>().ok());
        let program = if is_same {
            None
        } else if let Some(reference) = in_image.filter(|_| self.script.is_none()) {
            self.put_args(&mut fields);
            name_after(&mut fields, reference.repository());
            None
        } else if let Some(name) = &self.image {
            let images = image_names::named(client.images().await?, name);
            new.images = images.map_err(|error| Failure::usage(error).hint(NOT_STORED))?;
            self.put_args(&mut fields);
            name_after(&mut fields, &new.images[0].file_name);
            None
        } else {
            let program = self.program(&mut fields)?;
            new.images = program.iter().flat_map(|program| images_of(program.binary())).collect();
            program
        };
        self.put(&mut fields)?;
        let text = Value::Object(fields).to_string();
        let mut spec = ServiceSpec::parse(&text)
            .map_err(|mistakes| Failure::usage(format!("invalid job options:\n{}", indented(&mistakes))))?;
        let mut given =
            given_files(self.file.iter().map(|it| (it, Modes::Executable)), &mut spec, &Exclusions::default())?;
        for (_, content) in &mut given {
            content.prepare(client).await?;
        }
        if new.images.is_empty() {
            new.images = container::pull(client, &spec, false).await?;
        }
        if let Some(program) = &program {
            program.upload(client).await?;
        }
        for (_, content) in &given {
            content.upload(client).await?;
        }
        new.spec = spec.to_yaml();
        new.files.extend(given.iter().map(|(name, content)| files::named(name.to_string(), content)));
        new.request_id = self.request_id;
        new.owner = self.owner.unwrap_or(new.owner);
        for text in &self.metadata {
            let (key, value) = pair("--metadata", text)?;
            new.metadata.insert(key, value);
        }
        Ok(new)
    }

    /// Uses all of COMMAND as arguments, for a program given by `--script` or `--image`.
    fn put_args(&self, fields: &mut Map<String, Value>) {
        if !self.command.is_empty() {
            fields.insert("args".to_owned(), json!(self.command));
        }
    }

    /// Resolves COMMAND into a program and its arguments.
    fn program(&self, fields: &mut Map<String, Value>) -> Result<Option<Program>, Failure> {
        if let Some(script) = &self.script {
            self.put_args(fields);
            let program = script_at(script)?;
            name_after(fields, &program.binary().file_name);
            if program.binary().first_line.is_none() && !fields.contains_key("command") {
                fields.insert("command".to_owned(), json!("sh"));
            }
            return Ok(Some(program));
        }
        split_command(fields);
        let in_file = fields.get("command").and_then(Value::as_str).map(str::to_owned);
        if let Some(option) = self.command.first().filter(|word| word.starts_with('-')) {
            return Err(Failure::usage(format!("unknown option `{option}`"))
                .hint("see `--help`; to run a program whose name starts with `-`, use its path"));
        }
        let in_file_is_program = in_file.is_some();
        let (word, args) = match (self.command.split_first(), in_file) {
            // Keep the file's arguments if the command line has none.
            (Some((word, args)), _) => (word.clone(), Some(args).filter(|args| !args.is_empty() || in_file_is_program)),
            (None, Some(word)) => (word, None),
            (None, None) => {
                return Err(Failure::usage("no command was given")
                    .hint("specify a command, as in `narun job run -- uname -a`, or a `--script`"));
            }
        };
        if let Some(args) = args {
            fields.insert("args".to_owned(), json!(args));
        }
        name_after(fields, &word);
        if fields.contains_key("checkout") && !word.starts_with('/') {
            let args = fields.remove("args").and_then(|args| args.as_array().cloned()).unwrap_or_default();
            fields.insert("args".to_owned(), [vec![json!(word)], args].concat().into());
            fields.insert("command".to_owned(), json!("/usr/bin/env"));
            return Ok(None);
        }
        if word.contains('/') && !word.starts_with('/') {
            if self.command.is_empty() {
                // The file's `command` is the uploaded program itself, not its interpreter.
                fields.remove("command");
            }
            let binary = binaries::look_at(&[PathBuf::from(&word)], false)?.remove(0);
            return Ok(Some(Program::File(binary)));
        }
        fields.insert("command".to_owned(), json!(on_path(&word)?));
        Ok(None)
    }

    /// Sets the specification fields that the options correspond to.
    fn put(&self, fields: &mut Map<String, Value>) -> Result<(), Failure> {
        let mut put = |name: &str, value: Option<Value>| {
            if let Some(value) = value {
                fields.insert(name.to_owned(), value);
            }
        };
        put("name", self.name.as_ref().map(|name| json!(name)));
        if self.tty {
            put("terminal", Some(json!(own_terminal::size().unwrap_or_default().to_string())));
        }
        put("queue", self.queue.as_ref().map(|queue| json!(queue)));
        put("priority", self.priority.map(|priority| json!(priority)));
        put("workingDirectory", self.working_directory.as_ref().map(|path| json!(path)));
        put("user", self.user.as_ref().map(|user| json!(user)));
        put("mode", self.mode.as_ref().map(|mode| json!(mode)));
        put("memoryMaxMB", self.memory_mb.map(|limit| json!(limit)));
        if self.cpu_cores.is_some_and(|cores| !cores.is_finite()) {
            return Err(Failure::usage("`--cpu-cores` must be a number, such as 0.5"));
        }
        put("cpuCores", self.cpu_cores.map(|limit| json!(limit)));
        put("jobTimeoutSeconds", self.timeout_seconds.map(|seconds| json!(seconds)));
        put("jobMaxRetries", self.retries.map(|retries| json!(retries)));
        put("onNodeLoss", self.on_node_loss.as_ref().map(|word| json!(word)));
        let nodes: Vec<Value> = self.node.iter().map(|name| json!({ "name": name })).collect();
        put("nodes", (!nodes.is_empty()).then(|| json!(nodes)));
        if !fields.contains_key("tag") {
            fields.insert("tag".to_owned(), json!("job"));
        }
        if !self.label.is_empty() {
            let labels = self.label.iter().map(|text| pair("--label", text)).collect::<Result<Vec<_>, _>>()?;
            let labels: Map<String, Value> = labels.into_iter().map(|(key, value)| (key, json!(value))).collect();
            let constraints = fields.entry("constraints").or_insert_with(|| json!({}));
            constraints["labels"] = json!(labels);
        }
        let mut env = fields.remove("env").and_then(|env| env.as_array().cloned()).unwrap_or_default();
        if let Ok(kind) = std::env::var("TERM")
            && self.tty
        {
            env.push(json!({ "name": "TERM", "value": kind }));
        }
        let plain = self.env.iter().map(|text| pair("--env", text).map(|(name, value)| (name, "value", value)));
        let secret =
            self.secret.iter().map(|text| pair("--secret", text).map(|(name, value)| (name, "valueFromSecret", value)));
        for variable in plain.chain(secret) {
            let (name, key, value) = variable?;
            env.retain(|known| known["name"] != json!(name));
            env.push(json!({ "name": name, key: value }));
        }
        if !env.is_empty() {
            fields.insert("env".to_owned(), json!(env));
        }
        Ok(())
    }
}

fn pair(option: &str, text: &str) -> Result<(String, String), Failure> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(Failure::usage(format!("`{option}`: `{text}` must be KEY=VALUE"))),
    }
}

/// Names a job after its program, unless it has a name.
fn name_after(fields: &mut Map<String, Value>, program: &str) {
    if fields.contains_key("name") {
        return;
    }
    let file = program.rsplit('/').next().unwrap_or_default().to_lowercase();
    let allowed = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') { c } else { '-' };
    let name: String = file.chars().map(allowed).take(NAME_LEN_MAX).collect();
    let name = name.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    fields.insert("name".to_owned(), json!(if name.is_empty() { "job" } else { name }));
}

/// Resolves a program name to an absolute path, using this host's `PATH`.
fn on_path(word: &str) -> Result<String, Failure> {
    if word.starts_with('/') {
        return Ok(word.to_owned());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join(word)).find(|path| is_program(path));
    let found = found.and_then(|path| Some(std::path::absolute(path).ok()?.to_str()?.to_owned()));
    found.ok_or_else(|| {
        let failure = Failure::usage(format!("program `{word}` was not found in this host's PATH"));
        match Path::new(word).exists() {
            true => failure.hint(format!("use `./{word}` for the file in the current directory")),
            false => failure.hint("give its absolute path on the nodes, such as `/usr/bin/...`"),
        }
    })
}

fn is_program(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

fn script_at(path: &Path) -> Result<Program, Failure> {
    if path != Path::new("-") {
        return Ok(Program::File(binaries::look_at(&[path.to_owned()], true)?.remove(0)));
    }
    let mut text = Vec::new();
    let read = std::io::stdin().lock().take(SCRIPT_LEN_MAX + 1).read_to_end(&mut text);
    read.map_err(|error| Failure::failed(format!("cannot read the script from standard input: {error}")))?;
    if text.is_empty() {
        return Err(Failure::usage("the script on standard input is empty"));
    }
    if text.len() as u64 > SCRIPT_LEN_MAX {
        return Err(Failure::usage("the script on standard input is longer than 16 MiB").hint("save it to a file"));
    }
    let line = text.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"));
    let binary = Binary {
        path: path.to_owned(),
        file_name: "script".to_owned(),
        platforms: vec![Platform::any()],
        hash: BlobHash::of(&text),
        size: text.len() as u64,
        manifest: None,
        first_line: line.map(|line| String::from_utf8_lossy(line).trim_end().to_owned()),
    };
    Ok(Program::Text(binary, Bytes::from(text)))
}

/// Parses a map, or a list of `NAME=VALUE` strings.
fn pairs_of(field: &str, value: Value) -> Result<Vec<(String, String)>, Failure> {
    let wrong = || Failure::usage(format!("`{field}` in the job specification must be a map of names to values"));
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Object(map) => {
            let pair = |(name, value): (String, Value)| match value {
                Value::String(value) => Ok((name, value)),
                Value::Null => Ok((name, String::new())),
                _ => Err(wrong()),
            };
            map.into_iter().map(pair).collect()
        }
        Value::Array(list) => list.iter().map(|text| pair(field, text.as_str().ok_or_else(wrong)?)).collect(),
        _ => Err(wrong()),
    }
}

/// Parses the specification of a submitted job.
fn described(text: &str) -> Result<(Map<String, Value>, NewJob), Failure> {
    let no_files = |_: &str| Err("a submitted job has no files; put the variables in `env`".to_owned());
    of_fields(narun_spec::object_with(text, &mut narun_spec::EnvFiles::new(&no_files)))
}

/// Interprets a parsed job file: a specification, or a file with airunner's keys.
fn of_fields(parsed: Result<Map<String, Value>, String>) -> Result<(Map<String, Value>, NewJob), Failure> {
    let wrong = |why: String| Failure::usage(format!("cannot parse the job specification: {why}"));
    let mut fields = parsed.map_err(wrong)?;
    let mut new = NewJob::default();
    let text_of = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if let Some(owner) = fields.remove("owner") {
        new.owner = text_of(owner);
    }
    if let Some(metadata) = fields.remove("metadata") {
        new.metadata = pairs_of("metadata", metadata)?.into_iter().collect();
    }
    if let Some(seconds) = fields.remove("timeout") {
        fields.insert("jobTimeoutSeconds".to_owned(), seconds);
    }
    if fields.remove("processType").is_some_and(|kind| kind == "pty") {
        fields.insert("terminal".to_owned(), json!(Size::default().to_string()));
    }
    // airunner's own examples name repositories that do not exist, because it did not always clone them.
    for name in ["repository", "commit", "branch"] {
        if let Some(value) = fields.remove(name).filter(|value| value.as_str() != Some("")) {
            note(format!("note: `{name}: {}` is ignored; `checkout` fetches a repository", text_of(value)));
        }
    }
    Ok((fields, new))
}

/// Turns a `command` that is a list into a program, and arguments that precede `args`.
fn split_command(fields: &mut Map<String, Value>) {
    let Some((program, first)) = fields.get("command").and_then(Value::as_array).and_then(|it| it.split_first()) else {
        return;
    };
    let rest = fields.get("args").and_then(Value::as_array).into_iter().flatten();
    let (program, args) = (program.clone(), first.iter().chain(rest).cloned().collect());
    fields.extend([("command".to_owned(), program), ("args".to_owned(), args)]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_a_job_file_can_be_a_list() {
        let (mut fields, _) = described("command: [/bin/echo, 1.10]\nargs: [b]").unwrap();
        assert!(Options::default().program(&mut fields).unwrap().is_none());
        assert_eq!((&fields["command"], &fields["args"]), (&json!("/bin/echo"), &json!(["1.10", "b"])));
    }

    #[test]
    fn a_job_is_named_after_its_program() {
        for (program, name) in [("/usr/bin/Make", "make"), ("./my report.sh", "my-report.sh"), ("__", "job")] {
            let mut fields = Map::new();
            name_after(&mut fields, program);
            assert_eq!(fields["name"], name, "{program}");
        }
    }

    #[test]
    fn older_job_files_are_read_as_they_are() {
        let file = "command: make\nargs: [test]\nprocessType: pty\ntimeout: 60\nenvironment: {CI: 1}\nowner: me\n\
                    metadata: {build: 7}\nworkingDirectory: /srv\n";
        let (fields, new) = described(file).unwrap();
        assert_eq!(fields["env"], json!([{ "name": "CI", "value": "1" }]));
        assert_eq!((&fields["jobTimeoutSeconds"], fields.contains_key("timeout")), (&json!(60), false));
        assert_eq!((new.owner.as_str(), new.metadata["build"].as_str()), ("me", "7"));
        assert_eq!((&fields["terminal"], fields.contains_key("processType")), (&json!("80x24"), false));
        for (env, value) in [("{A: 3.10}", "3.10"), ("[A=b=c]", "b=c"), ("[{name: A, value: 1e3}]", "1e3")] {
            let (fields, _) = described(&format!("env: {env}")).unwrap();
            assert_eq!(fields["env"], json!([{ "name": "A", "value": value }]), "{env}");
        }
        let (fields, _) = described("env: {A: {secret: a}}\nenvironment: [B=b, {name: C}]").unwrap();
        let env = json!([{ "name": "A", "valueFromSecret": "a" }, { "name": "B", "value": "b" }, { "name": "C" }]);
        assert_eq!(fields["env"], env);
        for wrong in ["env: 5", "env:\n  A: #b", "metadata: yes", "environment:\n  A: &b"] {
            assert!(described(wrong).unwrap_err().message().contains("env") || wrong.starts_with("meta"), "{wrong}");
        }
    }

    #[test]
    fn the_request_timeout_is_not_silently_mistaken_for_the_jobs() {
        let given = Some(Duration::from_secs(120));
        assert!(Options::default().timeout_note(given).unwrap().contains("`--timeout-seconds 120`"));
        assert_eq!(Options::default().timeout_note(None), None);
        assert_eq!(Options { timeout_seconds: Some(5), ..Options::default() }.timeout_note(given), None);
    }
}
