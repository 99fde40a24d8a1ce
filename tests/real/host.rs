//! A data directory with a real keeper. The test acts as the node.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, InstanceId, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::plan::{Ended, Kept, LaunchPlan, ProcessEvent};
use narun_engine::input::Input;
use narun_exec::keeper;
use narun_exec::keeper::client::KeeperClient;
use narun_exec::logs::{LogLine, LogReader, Stream};
use narun_node::shells::Processes;
use narun_secrets::vault::Vault;

use crate::skip::skip;

/// Timeout for every wait. It is generous because the machine may be busy.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The timeout on an emulated machine, which starts processes fifty times more slowly.
const WAIT_MAX_SLOW: Duration = Duration::from_secs(240);

/// Set on an emulated machine.
const SLOW_VARIABLE: &str = "NARUN_TEST_SLOW";

pub(crate) fn is_emulated() -> bool {
    std::env::var_os(SLOW_VARIABLE).is_some()
}

/// Returns the timeout for this machine.
pub(crate) fn wait_max() -> Duration {
    if is_emulated() { WAIT_MAX_SLOW } else { WAIT_MAX }
}

/// Poll interval for conditions that have no notification.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// A keeper's data directory. Processes that the test leaves running are killed on drop.
pub(crate) struct Host {
    pub(crate) layout: Layout,
    /// Removed last.
    _dir: Option<TempDir>,
    next_run: u16,
}

impl Host {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::new(dir.path());
        Self { layout, _dir: Some(dir), next_run: 0 }
    }

    /// Creates the data directory at `path` under a temporary directory.
    pub(crate) fn beneath(path: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let root = dir.path().join(path);
        fs::create_dir_all(&root).expect("folders in a temporary directory");
        Self { layout: Layout::new(root), _dir: Some(dir), next_run: 0 }
    }

    /// Connects as the node does.
    pub(crate) async fn node(&self) -> Node {
        let (inputs, events) = mpsc::channel(1000);
        let exe = exe();
        let (client, task) = KeeperClient::connect_or_start(&self.layout, exe, Vault::generate().into(), inputs)
            .await
            .expect("a keeper");
        let mut node = Node { client, task, events, seen: Vec::new(), held: Vec::new() };
        node.held = node
            .when(|event| match event {
                ProcessEvent::Holding(kept) => Some(kept.clone()),
                _ => None,
            })
            .await;
        node
    }

    /// Starts a keeper directly, with options that the node never passes.
    pub(crate) fn start_keeper(&self, options: &[&str]) -> Child {
        self.keeper(options).spawn().expect("the binary starts")
    }

    /// Starts a keeper with an extra environment variable.
    pub(crate) fn start_keeper_with(&self, (name, value): (&str, &str)) -> Child {
        self.keeper(&[]).env(name, value).spawn().expect("the binary starts")
    }

    /// Starts a keeper with this soft limit on open files.
    pub(crate) fn start_keeper_with_open_files(&self, soft: u64) -> Child {
        use std::os::unix::process::CommandExt;
        let mut command = self.keeper(&[]);
        // SAFETY: two system calls, which allocate nothing and take no lock.
        unsafe {
            command.pre_exec(move || {
                let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
                Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?)
            })
        };
        command.spawn().expect("the binary starts")
    }

    /// Starts a keeper under a seccomp filter that fails the system call `number` with `ENOSYS`.
    pub(crate) fn start_keeper_without(&self, number: libc::c_long) -> Child {
        use std::os::unix::process::CommandExt;
        let number = u32::try_from(number).expect("system calls have small numbers");
        // The system call number is the first field of the filter's input; see seccomp(2).
        let step = |code: u32, jt, jf, k| libc::sock_filter { code: code as u16, jt, jf, k };
        let unknown = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs();
        let mut steps = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
            step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, number),
            step(libc::BPF_RET | libc::BPF_K, 0, 0, unknown),
            step(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let mut command = self.keeper(&[]);
        // SAFETY: two system calls, which allocate nothing and take no lock; the program lives in the closure.
        unsafe {
            command.pre_exec(move || {
                let program = libc::sock_fprog { len: 4, filter: steps.as_mut_ptr() };
                let own = libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
                match own | libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            })
        };
        command.spawn().expect("the binary starts")
    }

    /// Starts a keeper in its own mount namespace, after running `script` there. Requires root.
    pub(crate) fn start_keeper_among_mounts(&self, script: &str) -> Child {
        let keeper = self.keeper(&[]);
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c"]).arg(format!(r#"{script} && exec "$@""#)).arg("sh");
        command.arg(keeper.get_program()).args(keeper.get_args());
        command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("unshare starts")
    }

    fn keeper(&self, options: &[&str]) -> Command {
        let log = fs::File::options().create(true).append(true).open(self.layout.keeper_log()).expect("the log");
        let mut command = Command::new(exe());
        command.arg("keeper").arg("--data-dir").arg(self.layout.root()).args(options);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        command
    }

    /// Starts a keeper with a small private file system over its log directory. Also returns the path to that file
    /// system from outside. Requires root.
    pub(crate) fn start_keeper_with_small_disk(&self, size: &str) -> (Child, PathBuf) {
        let script = r#"mount -t tmpfs -o "size=$1" none "$2" && exec "$3" keeper --data-dir "$4""#;
        let logs = self.layout.logs();
        fs::create_dir_all(&logs).expect("a folder in a temporary directory");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh", size]).arg(&logs).arg(exe()).arg(self.layout.root());
        let keeper = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("unshare starts");
        let beneath = logs.strip_prefix("/").expect("an absolute path");
        let seen = PathBuf::from(format!("/proc/{}/root", keeper.id())).join(beneath);
        (keeper, seen)
    }

    /// A plan that runs a shell script.
    pub(crate) fn script(&mut self, service: &str, script: &str) -> LaunchPlan {
        let binary = self.file(service, &format!("#!/bin/sh\n{script}\n"));
        self.plan(service, binary)
    }

    /// Creates an executable file.
    pub(crate) fn file(&mut self, name: &str, content: &str) -> PathBuf {
        let path = self.layout.root().join(format!("{name}-{}.program", self.next_run));
        fs::write(&path, content).expect("a file in a temporary directory");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o555)).expect("its mode");
        path
    }

    pub(crate) fn plan(&mut self, service: &str, binary: impl Into<PathBuf>) -> LaunchPlan {
        self.next_run = self.next_run.wrapping_add(1);
        let instance = InstanceId { service: ServiceName::new(service).expect("a good name"), index: 0 };
        LaunchPlan {
            launch_hash: BlobHash::of(b"plan"),
            env: vec![("PATH".to_owned(), "/usr/local/bin:/usr/bin:/bin".to_owned())],
            revision: 1,
            ..LaunchPlan::new(
                instance.clone(),
                RunId(std::array::from_fn(|at| self.next_run.to_be_bytes()[at % 2])),
                binary.into(),
                (self.layout.work_dir(&instance, 0), self.layout.log_dir(&instance)),
            )
        }
    }

    /// Returns the keeper's PID.
    pub(crate) fn keeper_pid(&self) -> Option<i32> {
        fs::read_to_string(self.layout.root().join(keeper::LOCK_NAME)).ok()?.parse().ok()
    }

    /// All complete lines of an instance's log so far.
    pub(crate) fn log(&self, plan: &LaunchPlan) -> Vec<LogLine> {
        LogReader::open(&plan.log_dir).read_all().expect("a readable log")
    }

    /// The lines of one stream as text.
    pub(crate) fn text(&self, plan: &LaunchPlan, stream: Stream) -> Vec<String> {
        let lines = self.log(plan).into_iter().filter(|line| line.stream == stream && line.run == plan.run);
        lines.map(|line| String::from_utf8_lossy(&line.bytes).into_owned()).collect()
    }

    /// Connects to the keeper in place of the node, then disconnects.
    pub(crate) fn interrupt(&self) {
        self.connect().expect("the keeper listens");
    }

    pub(crate) fn connect(&self) -> nix::Result<OwnedFd> {
        let fd = socket::socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None)?;
        socket::connect(fd.as_raw_fd(), &UnixAddr::new(&self.layout.keeper_socket())?)?;
        Ok(fd)
    }

    /// Waits until the keeper listens. Its socket file appears slightly earlier.
    pub(crate) async fn listens(&self) {
        eventually("the keeper to listen", || self.connect().ok()).await;
    }

    /// Kills all keepers that are running.
    pub(crate) fn kill_keeper(&self) {
        keepers_of(self.layout.root()).into_iter().for_each(kill);
    }

    /// Waits until the keeper's lock is free and its leftovers are removed. A process forked by another test may hold
    /// the lock briefly.
    pub(crate) async fn is_swept(&self) {
        eventually("the keeper to be gone", || keeper::sweep_leftovers(self.layout.root()).ok()).await;
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_keeper();
        let deadline = Instant::now() + wait_max();
        while let Err(error) = keeper::sweep_leftovers(self.layout.root()) {
            if Instant::now() > deadline {
                assert!(std::thread::panicking(), "cannot clean up: {error}");
                break;
            }
            std::thread::sleep(LOOK_INTERVAL);
        }
    }
}

/// The node's end of the keeper connection.
pub(crate) struct Node {
    pub(crate) client: KeeperClient,
    pub(crate) task: JoinHandle<()>,
    events: mpsc::Receiver<Input>,
    seen: Vec<ProcessEvent>,
    /// The runs that the keeper held at connection time.
    pub(crate) held: Vec<Kept>,
}

impl Node {
    /// Returns the first `Some` that `wanted` yields for a past or future event.
    pub(crate) async fn when<T>(&mut self, mut wanted: impl FnMut(&ProcessEvent) -> Option<T>) -> T {
        if let Some(found) = self.seen.iter().find_map(&mut wanted) {
            return found;
        }
        loop {
            let event = tokio::time::timeout(wait_max(), self.events.recv()).await;
            let Ok(Some(Input::Process(event))) = event else {
                panic!("the event did not come; seen: {:#?}", self.seen)
            };
            let found = wanted(&event);
            self.seen.push(event);
            if let Some(found) = found {
                return found;
            }
        }
    }

    /// Launches a program, waits until it runs, and returns its PID.
    pub(crate) async fn launch(&mut self, plan: &LaunchPlan) -> i32 {
        self.client.launch(plan.clone());
        let run = plan.run;
        let launched = self.when(|event| match event {
            ProcessEvent::Launched { run: of, pid, .. } if *of == run => Some(Ok(*pid)),
            ProcessEvent::LaunchFailed { run: of, error } if *of == run => Some(Err(error.clone())),
            _ => None,
        });
        launched.await.expect("the launch succeeds").cast_signed()
    }

    /// Returns the confinement that is enforced for a launched run.
    pub(crate) async fn enforced(&mut self, plan: &LaunchPlan) -> Enforced {
        let run = plan.run;
        let launched = self.when(|event| match event {
            ProcessEvent::Launched { run: of, enforced, .. } if *of == run => Some(enforced.clone()),
            _ => None,
        });
        launched.await
    }

    /// Launches a program that cannot start and returns the error.
    pub(crate) async fn launch_failing(&mut self, plan: &LaunchPlan) -> String {
        self.client.launch(plan.clone());
        let run = plan.run;
        let launched = self.when(|event| match event {
            ProcessEvent::Launched { run: of, pid, .. } if *of == run => Some(Err(*pid)),
            ProcessEvent::LaunchFailed { run: of, error } if *of == run => Some(Ok(error.clone())),
            _ => None,
        });
        launched.await.expect("the launch fails")
    }

    /// Launches a program and waits until it exits. Returns an error if the launch fails.
    pub(crate) async fn try_run(&mut self, plan: &LaunchPlan) -> Result<Ended, String> {
        self.client.launch(plan.clone());
        let run = plan.run;
        let over = self.when(|event| match event {
            ProcessEvent::Exited { run: of, ended } if *of == run => Some(Ok(*ended)),
            ProcessEvent::LaunchFailed { run: of, error } if *of == run => Some(Err(error.clone())),
            _ => None,
        });
        over.await
    }

    /// Waits until a run exits.
    pub(crate) async fn exit(&mut self, plan: &LaunchPlan) -> Ended {
        let run = plan.run;
        let exit = self.when(|event| match event {
            ProcessEvent::Exited { run: of, ended } if *of == run => Some(*ended),
            _ => None,
        });
        exit.await
    }

    /// Launches a program and waits until it exits.
    pub(crate) async fn run(&mut self, plan: &LaunchPlan) -> (Option<i32>, Option<i32>) {
        self.launch(plan).await;
        let ended = self.exit(plan).await;
        (ended.code, ended.signal)
    }

    /// Counts the matching events seen so far.
    pub(crate) fn count(&self, matching: impl Fn(&ProcessEvent) -> bool) -> usize {
        self.seen.iter().filter(|event| matching(event)).count()
    }

    /// Stops receiving events.
    pub(crate) fn deaf(self) -> KeeperClient {
        self.client
    }

    /// Disconnects abruptly, like a killed node.
    pub(crate) async fn vanish(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

/// Waits until `condition` returns `Some`.
pub(crate) async fn eventually<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + wait_max();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// The PIDs of a data directory's running keepers, in the order of their numbers.
pub(crate) fn keepers_of(data_dir: &Path) -> Vec<i32> {
    let root = data_dir.to_str().expect("a path that is text");
    // A PID may have been reused, so check that it is a keeper of this directory.
    let is_keeper = |pid: &i32| {
        let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        ["keeper", root].iter().all(|wanted| command.split('\0').any(|word| word == *wanted)) && lives(*pid)
    };
    keeper::KeeperDir::all(data_dir).iter().filter_map(|dir| dir.pid().ok()).filter(is_keeper).collect()
}

/// Sends SIGKILL to a process that the test has started, directly or through a node.
pub(crate) fn kill(pid: i32) {
    // SAFETY: takes no pointers.
    unsafe { libc::kill(pid, libc::SIGKILL) };
}

/// Makes such a process hang. The signal takes effect when the process next runs.
pub(crate) fn hang(pid: i32) {
    // SAFETY: takes no pointers.
    unsafe { libc::kill(pid, libc::SIGSTOP) };
}

/// Whether a process is running. A zombie is not.
pub(crate) fn lives(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().next());
    state.is_some_and(|state| state != "Z" && state != "X")
}

/// Set when tests are rerun as an unprivileged user: a path to the binary that this user can access.
pub(crate) const EXE_VARIABLE: &str = "NARUN_TEST_EXE";

/// Set when tests are rerun in a cgroup that is delegated to this user.
const GROUPED_VARIABLE: &str = "NARUN_TEST_GROUPED";

/// Whether the keeper is expected to have cgroups.
pub(crate) fn has_groups() -> bool {
    !is_unprivileged() || std::env::var_os(GROUPED_VARIABLE).is_some()
}

/// The binary to test.
pub(crate) fn exe() -> PathBuf {
    std::env::var_os(EXE_VARIABLE).map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_narun")), PathBuf::from)
}

/// Whether the tests are being rerun as an unprivileged user.
pub(crate) fn is_unprivileged() -> bool {
    std::env::var_os(EXE_VARIABLE).is_some()
}

/// The user that tests are rerun as.
const NOBODY: u32 = 65534;

/// A command that reruns tests of this binary as an ordinary user.
pub(crate) struct Again {
    pub(crate) command: Command,
    /// Holds copies of the binaries. Removed last.
    _dir: TempDir,
}

/// Prepares a rerun of the tests that match `filter`, in the cgroup `group` if given. Returns `None` if an ordinary
/// user cannot create namespaces.
pub(crate) fn again_as_nobody(filter: &str, group: Option<&Path>) -> Option<Again> {
    let nobody = |command: &Path| {
        let mut setpriv = Command::new("setpriv");
        setpriv.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
        setpriv.args(["--clear-groups", "--"]).arg(command);
        setpriv
    };
    let mut try_it = nobody(Path::new("unshare"));
    if !try_it.args(["--user", "--pid", "--fork", "true"]).status().is_ok_and(|status| status.success()) {
        return None;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o1777)).expect("its mode");
    let (tests, narun) = (dir.path().join("tests"), dir.path().join("narun"));
    // Other users may not have access to the build directory. Copy in a subprocess: a child forked by another test
    // could inherit a file that this process has open for writing, and the file could then not be executed.
    for (from, to) in [(std::env::current_exe().expect("the test binary"), &tests), (exe(), &narun)] {
        assert!(Command::new("cp").arg(from).arg(to).status().expect("cp starts").success());
    }
    let mut command = nobody(&tests);
    if let Some(group) = group {
        let mut inside = Command::new("sh");
        inside.args(["-c", r#"echo 0 > "$1/cgroup.procs"; shift; exec "$@""#, "sh"]).arg(group);
        inside.arg(command.get_program()).args(command.get_args());
        command = inside;
    }
    // An emulated machine needs two CPU seconds to start a keeper, and runs two of these commands at once.
    let threads = if is_emulated() { "--test-threads=1" } else { "--test-threads=2" };
    command.args([filter, threads]).env("TMPDIR", dir.path()).env(EXE_VARIABLE, &narun);
    if group.is_some() {
        command.env(GROUPED_VARIABLE, "1");
    }
    // Tests that this user has to skip already ran as root, and the file of skipped tests belongs to root.
    command.env_remove("CI").env_remove("NARUN_TEST_SKIPS").current_dir("/");
    Some(Again { command, _dir: dir })
}

/// Reruns the tests whose names start with `filter` as a user without a writable cgroup. `one_of_them` must be among
/// the tests that pass.
pub(crate) fn again_unprivileged(filter: &str, one_of_them: &str) {
    if is_unprivileged() {
        return;
    }
    let this = format!("{filter} as an unprivileged user");
    if !is_root() {
        return skip(&this, "only root can become another user; the other tests ran as this one");
    }
    let Some(mut again) = again_as_nobody(filter, None) else {
        return skip(&this, "unprivileged user namespaces, setpriv or unshare are not available");
    };
    let output = again.command.output().expect("the tests start");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains(&format!("test {one_of_them} ... ok")), "{text}");
}

impl Again {
    /// Runs the tests as root of a user namespace, after `script` and with `variable` set.
    pub(crate) fn beneath_a_root(mut self, script: &str, variable: &str) -> Self {
        let mut inside = Command::new("unshare");
        inside.args(["--user", "--map-root-user", "sh", "-c"]).arg(format!(r#"{script} && exec "$@""#)).arg("sh");
        // `setpriv` changes the user before `unshare` runs.
        let words: Vec<_> = self.command.get_args().map(ToOwned::to_owned).collect();
        let program = words.iter().position(|word| word == "--").expect("setpriv's options end") + 1;
        let mut command = Command::new(self.command.get_program());
        command.args(&words[..program]).arg(inside.get_program()).args(inside.get_args()).args(&words[program..]);
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.env(variable, "1").current_dir("/");
        self.command = command;
        self
    }
}

/// A cgroup delegated to an ordinary user. It is removed on drop with its descendants, whose processes must have
/// exited.
pub(crate) struct DelegatedGroup(PathBuf);

impl DelegatedGroup {
    /// Creates the cgroup under this process's cgroup. Returns `None` if there is no writable cgroup v2 hierarchy.
    pub(crate) fn new() -> Option<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let mount = mounts.lines().find(|line| line.contains(" - cgroup2 "))?.split(' ').nth(4)?;
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
        let path = Path::new(mount).join(own).join(format!("delegated-{}", std::process::id()));
        fs::create_dir(&path).ok()?;
        let group = Self(path);
        for file in [".", "cgroup.procs", "cgroup.subtree_control", "cgroup.threads"] {
            std::os::unix::fs::chown(group.0.join(file), Some(NOBODY), Some(NOBODY)).ok()?;
        }
        // With the `cpu` controller, all its processes together would get only as much time as one process beside it.
        let weight = group.0.join("cpu.weight");
        if weight.exists() {
            fs::write(weight, "300").expect("the weight of a new cgroup");
        }
        Some(group)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for DelegatedGroup {
    fn drop(&mut self) {
        fn remove(path: &Path) {
            for entry in fs::read_dir(path).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    remove(&entry.path());
                }
            }
            let deadline = Instant::now() + wait_max();
            // The last processes may still be exiting.
            while fs::remove_dir(path).is_err_and(|e| e.kind() != std::io::ErrorKind::NotFound) {
                if Instant::now() > deadline {
                    assert!(std::thread::panicking(), "`{}` cannot be removed", path.display());
                    return;
                }
                std::thread::sleep(LOOK_INTERVAL);
            }
        }
        remove(&self.0);
    }
}

/// Filters out the isolation between instances that an older Landlock lacks, because no specification requested it.
pub(crate) fn asked_for(missing: Vec<String>) -> Vec<String> {
    missing.into_iter().filter(|line| !line.contains("needs Landlock ABI 6")).collect()
}

/// Whether the tests run as root.
pub(crate) fn is_root() -> bool {
    // SAFETY: `geteuid` has no preconditions.
    unsafe { libc::geteuid() == 0 }
}

/// Returns this host's capacity, as a node reports it.
pub(crate) fn capacity() -> narun_core::capacity::Capacity {
    narun_node::host::capacity()
}

/// The spawner among the children of a keeper. Its own children have the same command line until their exec, but not
/// the keeper's session.
pub(crate) fn spawner_of(keeper: i32) -> Option<i32> {
    let children = fs::read_to_string(format!("/proc/{keeper}/task/{keeper}/children")).unwrap_or_default();
    let session = |pid| nix::unistd::getsid(Some(nix::unistd::Pid::from_raw(pid)));
    let is_spawner = |pid: &i32| {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.contains(narun_exec::keeper::SPAWNER_COMMAND) && session(*pid) == session(keeper)
    };
    children.split_whitespace().filter_map(|child| child.parse().ok()).find(is_spawner)
}
