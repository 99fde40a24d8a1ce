//! A cluster of real nodes on this machine, driven through the command line.
//!
//! Each node is the real binary, with its own data directory and a loopback port chosen by the kernel. Processes that
//! remain at the end of a test (node, keeper, instances) are killed by PID; no other process is touched.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use narun_core::layout::Layout;
use narun_exec::keeper;

use crate::host::{exe, is_root, keepers_of, kill, lives};
use crate::netns::Namespace;

/// Timeout for every wait. It is generous because the machine may be busy.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Poll interval for conditions that have no notification.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Most conditions start a process, so a long wait checks them less often, up to this interval.
const LOOK_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// Waits until `condition` returns `Some`.
pub(crate) fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    poll(WAIT_MAX, LOOK_INTERVAL_MAX, condition).unwrap_or_else(|| panic!("timed out waiting for: {what}"))
}

/// Waits until `condition` returns `Some` or the timeout expires.
pub(crate) fn within<T>(longest: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    poll(longest, LOOK_INTERVAL, condition)
}

fn poll<T>(longest: Duration, interval_max: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        if let Some(found) = condition() {
            return Some(found);
        }
        if began.elapsed() >= longest {
            return None;
        }
        std::thread::sleep((began.elapsed() / 4).clamp(LOOK_INTERVAL, interval_max));
    }
}

/// Asserts that a condition holds for the whole of `time`.
pub(crate) fn stays(what: &str, time: Duration, mut so: impl FnMut() -> bool) {
    let broken = within(time, || (!so()).then_some(()));
    assert!(broken.is_none(), "stopped being true: {what}");
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Answer {
    pub(crate) fn of(command: &mut Command) -> Self {
        Self::from(&command.stdin(Stdio::null()).output().expect("the binary starts"))
    }

    fn from(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        // A command killed by a signal has no exit code; no test expects -1.
        let code = output.status.code().unwrap_or(-1);
        Self { code, stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Runs a command that reads `input`.
    fn fed(command: &mut Command, input: &str) -> Self {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let mut pipe = child.stdin.take().expect("a pipe");
        std::thread::scope(|scope| {
            // The command may fail or write output before it has read all its input.
            scope.spawn(move || drop(pipe.write_all(input.as_bytes())));
            Self::from(&child.wait_with_output().expect("it ends"))
        })
    }

    /// Asserts success and returns standard output.
    #[track_caller]
    pub(crate) fn done(self) -> String {
        assert_eq!(self.code, 0, "{}{}", self.stdout, self.stderr);
        self.stdout
    }

    /// Asserts that the command exited with `code`, left standard output empty, and wrote every fragment in `told` to
    /// standard error. Returns standard error.
    #[track_caller]
    pub(crate) fn refused(self, code: i32, told: &[&str]) -> String {
        assert_eq!(self.code, code, "{self:?}");
        assert_eq!(self.stdout, "", "a failed command must not write to stdout: {self:?}");
        for words in told {
            assert!(self.stderr.contains(words), "`{words}` is not in stderr: {}", self.stderr);
        }
        assert!(!self.stderr.contains("panicked"), "{}", self.stderr);
        self.stderr
    }
}

/// Runs the binary without any node in its environment.
pub(crate) fn narun<S: AsRef<OsStr>>(words: &[S]) -> Answer {
    Answer::of(bare_for(words).args(words))
}

/// Runs a command against the node of this data directory.
pub(crate) fn narun_at<S: AsRef<OsStr>>(data_dir: &Path, words: &[S]) -> Answer {
    Answer::of(bare_for(words).env("NARUN_DATA_DIR", data_dir).args(words))
}

/// Runs a command that can find a node only through these environment variables.
pub(crate) fn narun_by<S: AsRef<OsStr>>(env: &[(&str, &str)], words: &[S]) -> Answer {
    Answer::of(bare_for(words).envs(env.iter().copied()).env("NARUN_DATA_DIR", "/nonexistent").args(words))
}

/// Returns a command without narun's environment variables, for the binary that is to run these words.
pub(crate) fn bare_for<S: AsRef<OsStr>>(words: &[S]) -> Command {
    bare_of(&client_for(words).unwrap_or_else(exe))
}

/// The client without a node that `NARUN_TEST_CLIENT` names, unless the words need the whole binary.
fn client_for<S: AsRef<OsStr>>(words: &[S]) -> Option<PathBuf> {
    const OF_NODES: [&str; 9] = ["start", "join", "stop", "keeper", "dev", "ledger", "compat", "backup", "restore"];
    let is_among = |word: &S, all: &[&str]| all.iter().any(|it| word.as_ref() == *it);
    let needs_node = words.first().is_some_and(|word| is_among(word, &OF_NODES))
        || words.iter().any(|word| is_among(word, &["run-local", "extract"]));
    std::env::var_os("NARUN_TEST_CLIENT").filter(|_| !needs_node).map(PathBuf::from)
}

fn bare_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in ["NARUN_API", "NARUN_DATA_DIR", "NARUN_TOKEN", "NARUN_LOG"] {
        command.env_remove(name);
    }
    // No test may contact a public CA.
    command.env("NARUN_ACME_LOOPBACK_ONLY", "1");
    // Nor may it reach a cluster of the developer.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// One host.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) layout: Layout,
    /// Extra options for founding or joining a cluster.
    pub(crate) options: Vec<&'static str>,
    /// Extra environment variables of the node.
    pub(crate) env: Vec<(&'static str, PathBuf)>,
    process: Option<Child>,
    /// The initial listen address.
    listen: String,
    /// The node's network namespace, if it is not the machine's.
    network: Option<Namespace>,
    /// The `narun` that this host has installed.
    program: PathBuf,
}

impl Node {
    /// Creates a host with an empty data directory under `dir`, without starting a node.
    pub(crate) fn new(dir: &Path, name: &str) -> Self {
        let data = dir.join(name).join("data");
        fs::create_dir_all(&data).expect("a folder in a temporary directory");
        let listen = "127.0.0.1:0".to_owned();
        Self {
            name: name.to_owned(),
            options: Vec::new(),
            env: Vec::new(),
            layout: Layout::new(data),
            process: None,
            listen,
            network: None,
            program: exe(),
        }
    }

    /// Installs another version on the host. Running processes are not affected.
    pub(crate) fn install(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Moves the host to another network namespace, where it listens on `listen`.
    pub(crate) fn put_on(&mut self, network: Namespace, listen: String) {
        self.network = Some(network);
        self.listen = listen;
    }

    /// The options of the first start. Nodes must not compete for the default HTTPS port; 0.4.0 has no such port.
    fn first_options(&self) -> Vec<&'static str> {
        let has_default_port = !self.options.contains(&"--http") && !self.program.ends_with("narun-47d9444");
        let http: &[&str] = if has_default_port { &["--http", "off"] } else { &[] };
        [&self.options, http].concat()
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.layout.root()
    }

    fn beside(&self, file: &str) -> PathBuf {
        self.data_dir().parent().expect("a folder below the temporary one").join(file)
    }

    /// What the node wrote to standard error since it was last started.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.beside("log")).unwrap_or_default()
    }

    /// What the node printed since it was last started.
    pub(crate) fn printed(&self) -> String {
        fs::read_to_string(self.beside("out")).unwrap_or_default()
    }

    /// Returns the ticket from the `narun join` line that a founder prints.
    pub(crate) fn first_ticket(&self) -> String {
        let printed = self.printed();
        let ticket = printed.lines().find_map(|line| line.strip_prefix("narun join "));
        ticket.unwrap_or_else(|| panic!("no join line: {printed:?}")).to_owned()
    }

    /// Starts `narun WORDS` as this host's node and waits until it serves requests.
    pub(crate) fn launch(&mut self, words: &[&str]) {
        self.spawn(words);
        self.serves();
    }

    /// Starts `narun WORDS` as this host's node.
    pub(crate) fn spawn(&mut self, words: &[&str]) {
        assert!(self.process.is_none(), "node {} is already running", self.name);
        let file = |name| File::create(self.beside(name)).expect("a file in a temporary directory");
        let mut command = bare_of(&self.program);
        command.args(words).arg("--data-dir").arg(self.data_dir());
        // This variable must never reach an instance.
        command.env("ONLY_THE_NODE_KNOWS", "this").envs(self.env.iter().cloned());
        // A separate process group shields the node from signals to the tests, such as Ctrl-C. Each test stops its own
        // nodes.
        command.process_group(0).stdin(Stdio::null()).stdout(file("out")).stderr(file("log"));
        if let Some(network) = &self.network {
            network.enter(&mut command);
        }
        self.process = Some(command.spawn().expect("the binary starts"));
    }

    /// Waits until the node serves requests.
    pub(crate) fn serves(&mut self) {
        let name = self.name.clone();
        eventually(&format!("node {name} to serve"), || {
            let child = self.process.as_mut().expect("a node that was started");
            if let Some(status) = child.try_wait().expect("the node is this test's child") {
                panic!("node {name} exited, {status}: {}", self.log());
            }
            (self.log().contains("serving") && self.run(&["node", "list"]).code == 0).then_some(())
        });
    }

    /// Founds a cluster.
    pub(crate) fn found(&mut self) {
        let name = self.name.clone();
        let listen = self.listen.clone();
        self.launch(&[&["start", "--name", &name, "--listen", &listen], &self.first_options()[..]].concat());
    }

    /// Founds a cluster and immediately closes the read end of the node's log pipe.
    pub(crate) fn found_unread(&mut self) {
        let mut command = self.command(&["start", "--name", &self.name, "--listen", &self.listen]);
        command.args(self.first_options());
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        drop(child.stderr.take());
        self.process = Some(child);
        eventually("a node without a reader to serve", || (self.run(&["node", "list"]).code == 0).then_some(()));
    }

    /// Joins a cluster with a ticket.
    pub(crate) fn join(&mut self, ticket: &str) {
        let name = self.name.clone();
        let listen = self.listen.clone();
        self.launch(&[&["join", ticket, "--name", &name, "--listen", &listen], &self.first_options()[..]].concat());
    }

    /// Restarts the node as a user would.
    pub(crate) fn start(&mut self) {
        self.launch(&["start"]);
    }

    /// Runs `narun WORDS` as a node that is expected to fail at startup, and returns its output.
    pub(crate) fn fails(&mut self, words: &[&str]) -> Answer {
        self.spawn(words);
        let child = self.process.as_mut().expect("it was just started");
        let status = eventually("a node to exit", || child.try_wait().expect("the node is this test's child"));
        self.process = None;
        Answer { code: status.code().unwrap_or(-1), stdout: self.printed(), stderr: self.log() }
    }

    /// Waits until the node exits successfully.
    pub(crate) fn ends(&mut self) {
        self.ends_with(0);
    }

    /// Waits until the node exits with `code`.
    pub(crate) fn ends_with(&mut self, code: i32) {
        let child = self.process.as_mut().expect("a node that was started");
        let status = eventually("the node to exit", || child.try_wait().expect("the node is this test's child"));
        self.process = None;
        assert_eq!(status.code(), Some(code), "{status}: {}", self.log());
    }

    /// Sends a signal to the node process.
    pub(crate) fn signal(&self, signal: i32) {
        let child = self.process.as_ref().expect("a node that was started");
        // SAFETY: the process is this test's child and has not been reaped.
        unsafe { libc::kill(child.id().cast_signed(), signal) };
    }

    /// Sends SIGKILL to the node process only.
    pub(crate) fn crash(&mut self) {
        if let Some(mut child) = self.process.take() {
            child.kill().expect("the node is this test's child");
            child.wait().expect("the node is this test's child");
        }
    }

    /// Simulates a host failure: kills the node, the keeper and the instances.
    pub(crate) fn die(&mut self) {
        self.crash();
        keepers_of(self.data_dir()).into_iter().for_each(kill);
        let swept = within(WAIT_MAX, || keeper::sweep_leftovers(self.data_dir()).ok());
        assert!(swept.is_some() || std::thread::panicking(), "cannot clean up {}", self.data_dir().display());
    }

    /// Whether the node process is running.
    pub(crate) fn is_up(&mut self) -> bool {
        let child = self.process.as_mut().expect("a node that was started");
        child.try_wait().expect("the node is this test's child").is_none()
    }

    /// Returns the node's PID.
    pub(crate) fn pid(&self) -> i32 {
        self.process.as_ref().expect("a node that was started").id().cast_signed()
    }

    /// Returns the first keeper's PID, if a keeper is running.
    pub(crate) fn keeper_pid(&self) -> Option<i32> {
        keepers_of(self.data_dir()).first().copied()
    }

    /// Returns a command that targets this node.
    pub(crate) fn command<S: AsRef<OsStr>>(&self, words: &[S]) -> Command {
        let mut command = if self.program == exe() { bare_for(words) } else { bare_of(&self.program) };
        command.env("NARUN_DATA_DIR", self.data_dir()).args(words);
        command
    }

    /// Runs a command against this node.
    pub(crate) fn run<S: AsRef<OsStr>>(&self, words: &[S]) -> Answer {
        Answer::of(&mut self.command(words))
    }

    /// Runs a command that reads `input`.
    pub(crate) fn feed<S: AsRef<OsStr>>(&self, words: &[S], input: &str) -> Answer {
        Answer::fed(&mut self.command(words), input)
    }

    /// Runs a command against this node, subject to file permissions even if the tests run as root.
    pub(crate) fn run_bound_by_modes<S: AsRef<OsStr>>(&self, words: &[S]) -> Answer {
        let mut plain = self.command(words);
        if !is_root() {
            return Answer::of(&mut plain);
        }
        let mut bound = Command::new("setpriv");
        bound.args(["--bounding-set=-dac_override,-dac_read_search", "--"]);
        bound.arg(plain.get_program()).args(plain.get_args());
        for (name, value) in plain.get_envs() {
            match value {
                Some(value) => bound.env(name, value),
                None => bound.env_remove(name),
            };
        }
        Answer::of(&mut bound)
    }

    /// Runs a command that must succeed and returns its output.
    #[track_caller]
    pub(crate) fn ok<S: AsRef<OsStr>>(&self, words: &[S]) -> String {
        self.run(words).done()
    }

    /// Runs a command and parses its JSON output.
    #[track_caller]
    pub(crate) fn json(&self, words: &[&str]) -> Value {
        let text = self.ok(&[words, &["-o", "json"]].concat());
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Members as this node sees them: name and status.
    pub(crate) fn members(&self) -> Vec<(String, String)> {
        let list = self.json(&["node", "list"]);
        let mut members: Vec<_> =
            list.as_array().expect("a list").iter().map(|node| (text(&node["name"]), text(&node["status"]))).collect();
        members.sort();
        members
    }

    /// Waits until this node sees exactly these members, all alive and with a known platform. No work is placed on a
    /// member before it reports its platform, which a busy disk can delay.
    pub(crate) fn sees(&self, names: &[&str]) {
        let mut last = Vec::new();
        let seen = within(WAIT_MAX, || {
            let list = self.json(&["node", "list"]);
            last = list.as_array().expect("a list").clone();
            last.sort_by_key(|node| text(&node["name"]));
            let named = last.iter().map(|node| text(&node["name"])).eq(names.iter().copied());
            let known = last.iter().all(|node| node["status"] == "alive" && node["platform"].is_string());
            (named && known).then_some(())
        });
        assert!(seen.is_some(), "{} sees {last:?} instead of {names:?}: {}", self.name, self.log());
    }

    /// Returns the instances of a service, sorted by name and node. Empty if the service does not exist.
    pub(crate) fn instances(&self, service: &str) -> Vec<Instance> {
        let answer = self.run(&["service", "info", service, "-o", "json"]);
        let Ok(info) = serde_json::from_str::<Value>(&answer.stdout) else { return Vec::new() };
        let list = info["instances"].as_array().expect("a list of instances");
        let mut instances: Vec<_> = list.iter().map(Instance::read).collect();
        instances.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
        instances
    }

    /// Waits until a service has exactly `count` instances, all running, wanted and current.
    pub(crate) fn running(&self, service: &str, count: usize) -> Vec<Instance> {
        let mut last = Vec::new();
        let found = within(WAIT_MAX, || {
            last = self.instances(service);
            let all_run = last.iter().all(|instance| instance.runs() && instance.wanted && instance.current);
            (last.len() == count && all_run).then(|| last.clone())
        });
        found.unwrap_or_else(|| panic!("{service} does not have {count} running instances: {last:#?}\n{}", self.log()))
    }

    /// Returns the log messages that the arguments select.
    pub(crate) fn messages(&self, words: &[&str]) -> Vec<String> {
        let raw = self.ok(&[&["logs", "--raw"], words].concat());
        raw.lines()
            .map(|line| text(&serde_json::from_str::<Value>(line).expect("JSON on each line")["message"]))
            .collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let end: Vec<_> = log.lines().rev().take(40).collect();
            let end: Vec<_> = end.into_iter().rev().collect();
            eprintln!("--- the end of the log of {}:\n{}", self.name, end.join("\n"));
        }
        self.die();
    }
}

/// One instance, as `service info` shows it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Instance {
    pub(crate) name: String,
    pub(crate) node: String,
    pub(crate) state: String,
    pub(crate) ready: bool,
    pub(crate) revision: u64,
    pub(crate) current: bool,
    pub(crate) wanted: bool,
    pub(crate) pid: Option<i32>,
    pub(crate) run: String,
    pub(crate) restarts: u64,
    pub(crate) exit: Value,
    pub(crate) error: String,
}

impl Instance {
    fn read(value: &Value) -> Self {
        let yes = |key: &str| value[key].as_bool().expect("yes or no");
        Self {
            name: text(&value["instance"]),
            node: text(&value["node"]),
            state: text(&value["state"]),
            ready: yes("ready"),
            revision: value["revision"].as_u64().expect("a number"),
            current: yes("current"),
            wanted: yes("wanted"),
            pid: value["pid"].as_i64().map(|pid| pid.try_into().expect("a PID")),
            run: text(&value["run"]),
            restarts: value["restarts"].as_u64().expect("a number"),
            exit: value["exit"].clone(),
            error: text(&value["error"]),
        }
    }

    /// Whether the instance is running, according to both the node and the kernel.
    pub(crate) fn runs(&self) -> bool {
        self.state == "running" && self.pid.is_some_and(lives)
    }

    pub(crate) fn pid(&self) -> i32 {
        self.pid.unwrap_or_else(|| panic!("an instance without a process: {self:?}"))
    }
}

/// Returns a JSON string, or an empty string for any other value.
pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// A set of nodes and a directory for the test's files.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    /// Removed last.
    dir: TempDir,
    next_file: AtomicU32,
}

impl Cluster {
    /// Starts `count` members, named n1 and so on, and waits until they all see one another.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    /// Like `start`, with these options for each node.
    pub(crate) fn start_with(count: usize, options: &[&'static str]) -> Self {
        let mut cluster = Self::empty();
        for number in 1..=count {
            let mut node = cluster.host(&format!("n{number}"));
            node.options = options.to_vec();
            cluster.admit(node);
        }
        cluster.settled();
        // Until there are three voters, losing the founder would lose the ledger.
        if count >= 3 {
            let quorum = || cluster[0].json(&["status"])["ledger"]["quorum"].as_u64();
            eventually("three voters", || (quorum() >= Some(2)).then_some(()));
        }
        cluster
    }

    /// Creates a cluster without nodes.
    pub(crate) fn empty() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Self { nodes: Vec::new(), dir, next_file: AtomicU32::new(0) }
    }

    /// Adds a member. The first member founds the cluster.
    pub(crate) fn add(&mut self) {
        self.admit(self.host(&format!("n{}", self.nodes.len() + 1)));
    }

    /// Makes `node` a member. The first member founds the cluster.
    pub(crate) fn admit(&mut self, mut node: Node) {
        let ticket = self.nodes.first().map(Node::first_ticket);
        match ticket {
            None => node.found(),
            Some(ticket) => node.join(&ticket),
        }
        self.nodes.push(node);
    }

    /// Creates a host with its own data directory, without starting a node.
    pub(crate) fn host(&self, name: &str) -> Node {
        let number = self.next_file.fetch_add(1, Ordering::Relaxed);
        Node::new(&self.dir.path().join(format!("host{number}")), name)
    }

    /// Waits until all members see one another.
    pub(crate) fn settled(&self) {
        let names: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        for node in &self.nodes {
            node.sees(&names);
        }
    }

    /// The member with this name.
    pub(crate) fn named(&mut self, name: &str) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.name == name).expect("a member of that name")
    }

    /// Creates a file and returns its path.
    pub(crate) fn file(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let number = self.next_file.fetch_add(1, Ordering::Relaxed);
        let folder = self.dir.path().join("files").join(number.to_string());
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&folder)).expect("a folder in a temporary directory");
        fs::write(&path, content).expect("a file in a temporary directory");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("its mode");
        path.into_os_string().into_string().expect("a path that is text")
    }

    /// Creates an executable shell script.
    pub(crate) fn script(&self, name: &str, content: &str) -> String {
        self.file(name, format!("#!/bin/sh\n{content}\n"))
    }

    /// Creates a program that only sleeps.
    pub(crate) fn sleeper(&self) -> String {
        self.script("sleeper", "exec sleep 600")
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl std::ops::Index<usize> for Cluster {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        &self.nodes[at]
    }
}

impl std::ops::IndexMut<usize> for Cluster {
    fn index_mut(&mut self, at: usize) -> &mut Node {
        &mut self.nodes[at]
    }
}

/// Looks up a program in `PATH`.
pub(crate) fn program(name: &str) -> Option<String> {
    let folders = std::env::var_os("PATH")?;
    let found = std::env::split_paths(&folders).map(|folder| folder.join(name)).find(|path| path.is_file())?;
    found.into_os_string().into_string().ok()
}

/// Returns a loopback port that stays free until this test uses it, and while it restarts the server.
///
/// The kernel assigns ports from 32768 on, also to outgoing connections, and nodes from 20000 on. Tests reserve lower
/// ones against each other with an abstract socket, which ends with its process.
pub(crate) fn free_port() -> u16 {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    const PORTS: std::ops::Range<u16> = 13_000..20_000;
    // The ports of a test that has just ended may still have connections in TIME_WAIT, which keep a program without
    // SO_REUSEADDR from binding them.
    let table = |name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    let sockets = table("tcp") + &table("tcp6");
    let is_free = |port: &u16| !sockets.contains(&format!(":{port:04X} "));
    let reserve = |port: &u16| {
        let name = SocketAddr::from_abstract_name(format!("narun-test/port/{port}")).expect("a short name");
        UnixDatagram::bind_addr(&name).map(std::mem::forget).is_ok() && !narun_sys::inet::is_in_use(*port)
    };
    let first = std::process::id() as usize * 16 % PORTS.len();
    PORTS.cycle().skip(first).take(PORTS.len()).filter(is_free).find(reserve).expect("a free port")
}

/// Returns the body of an HTTP response, if a server responds with 200.
pub(crate) fn http_get(port: u16, path: &str) -> Option<String> {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.lines().next()?.contains(" 200 ").then(|| body.to_owned())
}
