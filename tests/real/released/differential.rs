//! Makes the calls of `calls.txt` with a released version and with this one, and compares the results.
//!
//! Each version has its own cluster and uses its own command line. All make a call at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::calls::{Allowance, Call, List, split};
use super::shape::Shape;
use crate::cluster::{Node, WAIT_MAX, within};
use crate::containers::fixture::{ARCH, Layer, TestImage};
use crate::containers::mock_registry::MockRegistry;
use crate::host::exe;
use crate::upgrade::{V0_12_1, V0_13_0, in_own_network, released_program, serve_s3};

/// How long a call is repeated once the test has failed, so that one run reports all differences.
const WAIT_AFTER_FAILURE: Duration = Duration::from_secs(3);

/// Where `calls.txt` expects a receiver of notifications.
const RECEIVER: &str = "127.0.0.1:9100";

#[test]
fn calls_have_the_results_of_0_13_0() {
    in_own_network(&["busybox", "rclone"], || {
        let dir = TempDir::new().unwrap();
        let Some(released) = released_program(dir.path(), V0_13_0) else { return };
        let image = TestImage {
            layers: vec![Layer::default().file("page", 0o644, "text").tar()],
            config: json!({}),
            arch: ARCH,
        };
        let mut list = List::read();
        fs::create_dir_all(dir.path().join("s3/backups")).unwrap();
        let (_bucket, registry) = (serve_s3(&dir.path().join("s3")), MockRegistry::start());
        registry.state().add("v1", &image);
        fs::write(dir.path().join("image.tar"), image.docker_archive("loaded:v1")).unwrap();
        receive_notifications();
        list.calls.iter_mut().for_each(|call| call.rest = call.rest.replace("<registry>", &registry.address));
        compare(dir.path(), &list, released, &[("0.13.0", None)]);
    });
}

#[test]
fn calls_have_the_results_of_0_12_1() {
    in_own_network(&[], || {
        let dir = TempDir::new().unwrap();
        let Some(released) = released_program(dir.path(), V0_12_1) else { return };
        let mut list = List::read();
        list.calls.retain(|call| !call.needs_0_13);
        compare(dir.path(), &list, released, &[("0.12.1", None), ("0.12.1+setting", Some("0.12"))]);
    });
}

/// `status` omits the counters that are zero, so two clusters of the same version can report different keys.
#[test]
fn network_counters_may_differ_between_clusters() {
    let outcome = |rest: &str| Outcome::new(0, format!(r#"{{"ledger": {{"leader": "n1"}}{rest}}}"#).as_bytes(), b"");
    let released = outcome(r#", "network": {"messages_unconnected": 1}"#);
    let mut calls = List::read().calls;
    calls.retain(|call| !call.may_fail && (call.is_of_command("status") || call.is_of_operation("GET", "/v1/status")));
    assert!(!calls.is_empty());
    for call in calls {
        for (rest, count) in [(r#", "network": {}"#, 0), (r#", "network": []"#, 1), ("", 1)] {
            assert_eq!(judge(&call, "0.13.0", &released, &outcome(rest)).len(), count, "line {}: {rest}", call.line);
        }
    }
}

/// Compares a release with one cluster of this version for each name and value of `compat.release`.
fn compare(dir: &Path, list: &List, released: PathBuf, comparisons: &[(&str, Option<&'static str>)]) {
    let mut sides = vec![Side::new(dir, 1, released.clone(), None, list)];
    sides.extend((2..).zip(comparisons).map(|(number, (_, setting))| Side::new(dir, number, exe(), *setting, list)));
    let mut failures = uncovered_commands(&released, list, "");
    for call in &list.calls {
        let patience = if failures.is_empty() { WAIT_MAX } else { WAIT_AFTER_FAILURE };
        let (mut outcomes, mut found) = (Vec::new(), Vec::new());
        within(if call.is_repeatable() { patience } else { Duration::ZERO }, || {
            outcomes = std::thread::scope(|scope| {
                let threads: Vec<_> = sides.iter_mut().map(|side| scope.spawn(|| side.make(call))).collect();
                threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<Outcome>>()
            });
            let others = comparisons.iter().zip(&outcomes[1..]);
            found = others.flat_map(|((name, _), ours)| judge(call, name, &outcomes[0], ours)).collect();
            found.is_empty().then_some(())
        });
        if call.is_of_operation("GET", "/openapi.json") {
            found.extend(uncovered_operations(&outcomes[0].values[0], list));
        }
        if !found.is_empty() {
            let Call { line, verb, rest, .. } = call;
            eprintln!("line {line}: {verb} {rest}\n  {}", found.join("\n  "));
            outcomes.iter().for_each(|outcome| {
                eprintln!("    {}: {:.600}", outcome.code, outcome.text.replace('\n', " ").replace("  ", ""));
            });
            failures.push(format!("line {line}: {}", found.join("; ")));
        }
    }
    assert!(list.calls.iter().any(|call| call.is_of_operation("GET", "/openapi.json")));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// What is wrong with the outcomes of a call in one comparison.
fn judge(call: &Call, comparison: &str, released: &Outcome, ours: &Outcome) -> Vec<String> {
    let mut differences = BTreeSet::new();
    if released.code == ours.code {
        let depth = call.clause("depth").map_or(usize::MAX, |depth| depth.parse().expect("a number"));
        let lost = Shape::of(&released.values).lost_in(&Shape::of(&ours.values), call.is_repeatable());
        let varies = |path: &str| call.clauses("varies").any(|parent| path.starts_with(&format!("{parent}/")));
        differences.extend(lost.into_iter().filter(|path| path.matches('/').count() <= depth && !varies(path)));
        differences.extend(call.clauses("same").filter(|path| released.at(path) != ours.at(path)).map(str::to_owned));
    } else {
        differences.insert("code".to_owned());
    }
    let allowances = call.allowances.iter().filter(|it| it.comparisons.iter().any(|name| name == comparison));
    let mut wrong = Vec::new();
    for Allowance { what, .. } in allowances {
        let before = differences.len();
        differences.retain(|found| !format!("{found}/").starts_with(&format!("{what}/")));
        wrong.extend((differences.len() == before).then(|| format!("the allowance for `{what}` no longer applies")));
    }
    wrong.extend(differences.iter().map(|what| format!("`{what}` differs")));
    let has_succeeded = if call.verb == "narun" { ours.code == 0 } else { ours.code < 400 };
    if !has_succeeded && !call.may_fail {
        wrong.push("the call fails".to_owned());
    }
    for (path, value) in call.clauses("until").map(split) {
        if [released, ours].iter().any(|outcome| outcome.at(path).as_deref() != Some(value)) {
            wrong.push(format!("`{path}` is not `{value}`"));
        }
    }
    wrong.into_iter().map(|text| format!("{comparison}: {text}")).collect()
}

/// The commands at or below `command` in a binary's help that the list lacks.
fn uncovered_commands(program: &Path, list: &List, command: &str) -> Vec<String> {
    let help = Command::new(program).args(command.split_whitespace()).arg("--help").output().unwrap();
    assert!(help.status.success(), "no help for `{command}`");
    let help = String::from_utf8(help.stdout).unwrap();
    let rows = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names =
        rows.filter_map(|row| Some(split(row.strip_prefix("  ")?).0)).filter(|name| !["", "help"].contains(name));
    let below: Vec<String> = names.map(|name| format!("{command} {name}").trim().to_owned()).collect();
    if below.is_empty() && !list.calls.iter().any(|call| call.is_of_command(command)) {
        return vec![format!("no call of `narun {command}`")];
    }
    below.iter().flat_map(|command| uncovered_commands(program, list, command)).collect()
}

fn uncovered_operations(description: &Value, list: &List) -> Vec<String> {
    let paths = description["paths"].as_object().expect("an OpenAPI description");
    let operations = paths.iter().flat_map(|(path, item)| item.as_object().unwrap().keys().map(move |it| (it, path)));
    let uncovered = operations.filter(|(method, path)| !list.calls.iter().any(|it| it.is_of_operation(method, path)));
    uncovered.map(|(method, path)| format!("no call of `{method} {path}`")).collect()
}

/// The result of a call.
struct Outcome {
    /// The exit code or the HTTP status.
    code: i32,
    /// The JSON values in the output or body. Any other text is one string.
    values: Vec<Value>,
    /// All output, for reports.
    text: String,
}

impl Outcome {
    fn new(code: i32, output: &[u8], errors: &[u8]) -> Self {
        let [text, errors] = [output, errors].map(String::from_utf8_lossy);
        let values = serde_json::Deserializer::from_slice(output).into_iter().collect::<Result<_, _>>();
        Self { code, values: values.unwrap_or_else(|_| vec![text.trim().into()]), text: format!("{text}{errors}") }
    }

    /// The text at a JSON pointer in the first value. `/` is the whole value.
    fn at(&self, path: &str) -> Option<String> {
        let value = self.values.first()?.pointer(path.trim_end_matches('/'))?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }
}

/// The hosts of one version.
struct Side {
    program: PathBuf,
    /// The value of `compat.release`, until it is set.
    setting: Option<&'static str>,
    hosts: BTreeMap<String, Node>,
    /// The working directory of commands.
    dir: PathBuf,
    variables: BTreeMap<String, String>,
}

impl Side {
    fn new(dir: &Path, number: u8, program: PathBuf, setting: Option<&'static str>, list: &List) -> Self {
        let dir = dir.join(number.to_string());
        for (name, content) in &list.files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let variables = [("net", format!("127.0.{number}")), ("dir", dir.display().to_string())];
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Self { program, setting, hosts: BTreeMap::new(), dir, variables }
    }

    fn filled(&self, text: &str) -> String {
        self.variables.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("<{name}>"), value))
    }

    fn make(&mut self, call: &Call) -> Outcome {
        let (name, rest) = (call.clause("on").unwrap_or("n1"), self.filled(&call.rest));
        let mut host = self.hosts.remove(name).unwrap_or_else(|| Node::new(&self.dir, name));
        host.install(self.program.clone());
        let outcome = match call.verb.as_str() {
            "narun" if call.clause("serves").is_some() => {
                host.launch(&words(&rest));
                self.setting.take().map(|value| host.ok(&["settings", "set", "compat.release", value]));
                Outcome::new(0, b"", b"")
            }
            "narun" => self.run(&host, call, &rest),
            _ => self.request(&host, call, &rest),
        };
        if call.clause("ends").is_some() {
            host.ends();
        }
        self.hosts.insert(name.to_owned(), host);
        for (variable, path) in call.clauses("save").map(split) {
            // Digests have a prefix that paths omit.
            let value = outcome.at(path).map(|value| value.trim_start_matches("blake3:").to_owned());
            self.variables.insert(variable.to_owned(), value.unwrap_or_else(|| "missing".to_owned()));
        }
        outcome
    }

    fn run(&self, host: &Node, call: &Call, arguments: &str) -> Outcome {
        let mut command = host.command(&["-o", "json", "--timeout", &format!("{}s", WAIT_MAX.as_secs())]);
        let input = call.clause("input").map(|name| File::open(self.dir.join(name)).unwrap());
        command.args(words(arguments)).current_dir(&self.dir).env("HOME", &self.dir);
        let output = command.stdin(input.map_or_else(Stdio::null, Stdio::from)).output().unwrap();
        Outcome::new(output.status.code().unwrap_or(-1), &output.stdout, &output.stderr)
    }

    fn request(&self, host: &Node, call: &Call, rest: &str) -> Outcome {
        let (path, body) = split(rest);
        let body =
            call.clause("input").map_or_else(|| body.into(), |name| fs::read(self.dir.join(name)).unwrap_or_default());
        let mut head = match call.clause("websocket") {
            // HTTP/1.0 has no chunks to decode.
            None => format!("{} {path} HTTP/1.0\r\n", call.verb),
            Some(_) => format!(
                "GET {path} HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                 sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            ),
        };
        head += &format!("host: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n", body.len());
        head.extend(call.clause("as").map(|token| format!("authorization: Bearer {}\r\n", self.filled(token))));
        let request = [head.as_bytes(), b"\r\n", &body].concat();
        let reads_body = call.clause("websocket").is_none();
        match call.clause("as") {
            Some(_) => exchange(TcpStream::connect(self.filled("<net>.1:7471")).unwrap(), &request, reads_body),
            None => exchange(UnixStream::connect(host.data_dir().join("narun.sock")).unwrap(), &request, reads_body),
        }
    }
}

/// Splits arguments at spaces, except between single quotes.
fn words(text: &str) -> Vec<&str> {
    let parts = text.split('\'').enumerate();
    parts
        .flat_map(|(index, part)| if index % 2 == 0 { part.split_whitespace().collect() } else { vec![part] })
        .collect()
}

fn exchange(mut stream: impl Read + Write, request: &[u8], reads_body: bool) -> Outcome {
    stream.write_all(request).unwrap();
    let mut stream = BufReader::new(stream);
    let (head, mut body) = (head_of(&mut stream), Vec::new());
    if reads_body {
        stream.read_to_end(&mut body).unwrap();
    }
    Outcome::new(head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok()).unwrap_or(-1), &body, b"")
}

fn head_of(stream: &mut impl BufRead) -> Vec<String> {
    stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect()
}

/// Accepts every request at [`RECEIVER`], until the process exits.
fn receive_notifications() {
    let listener = TcpListener::bind(RECEIVER).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                head_of(&mut BufReader::new(&stream));
                // The sender may have disconnected. Unread input would turn the close into a reset.
                let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
                let _ = stream.read_to_end(&mut Vec::new());
            });
        }
    });
}
