//! The targets of the cases, and the code that runs the cases.

use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::{NamedTempFile, TempDir};

use narun_core::plan::LaunchPlan;
use narun_exec::logs::Stream;

use super::case::{As, Case, Control, Need, Outcome};
use crate::host::{self, Host, Node, is_root};

/// The exit codes of a case.
const ESCAPED: i32 = 0;
const REFUSED: i32 = 1;
const NOT_HERE: i32 = 77;

/// A variable in the keeper's environment that must not reach any instance.
const SECRET: (&str, &str) = ("NARUN_TEST_SECRET", "of the node");

/// The targets of the cases.
pub(super) struct World {
    built: PathBuf,
    host: Host,
    node: Node,
    keeper: Child,
    victim: Child,
    port: TcpListener,
    _abstract: UnixListener,
    abstract_name: String,
    shared: SharedMemory,
    tmp_file: NamedTempFile,
    landlock_abi: u32,
    controllers: Vec<String>,
    /// Another instance of the same user, and its first process.
    neighbour: (LaunchPlan, i32),
}

impl World {
    pub(super) async fn new(built: &Path) -> Self {
        let mut host = Host::new();
        let keeper = host.start_keeper_with(SECRET);
        host.listens().await;
        let mut node = host.node().await;
        let neighbour = LaunchPlan { args: vec!["3600".to_owned()], ..host.plan("neighbour", "/bin/sleep") };
        let pid = node.launch(&neighbour).await;
        let (secret, other) = (neighbour.work_dir.join("secret"), host.layout.executables().join("other"));
        for (path, mode) in [(secret, 0o644), (host.layout.identity(), 0o600), (other, 0o755)] {
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder of the data directory");
            fs::write(&path, "of narun").expect("a file of the data directory");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("its mode");
        }
        let abstract_name = format!("narun-escapes-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&abstract_name).expect("a short name");
        let capacity = host::capacity();
        Self {
            built: built.to_owned(),
            host,
            node,
            keeper,
            victim: start_victim(),
            port: TcpListener::bind("127.0.0.1:0").expect("a free port"),
            _abstract: UnixListener::bind_addr(&address).expect("an abstract socket"),
            abstract_name,
            shared: SharedMemory::new(),
            tmp_file: tempfile::Builder::new().prefix("narun-escapes-").tempfile_in("/tmp").expect("a file in /tmp"),
            landlock_abi: capacity.landlock_abi,
            controllers: capacity.cgroup_controllers,
            neighbour: (neighbour, pid),
        }
    }

    /// Whether this machine has what a mechanism needs.
    pub(super) fn has(&self, need: Need) -> bool {
        match need {
            Need::Nothing => true,
            Need::Landlock(abi) => self.landlock_abi >= abi,
            Need::Controller(name) => self.controllers.iter().any(|controller| controller == name),
        }
    }

    /// Runs a case outside narun. Returns an error message if the case does not succeed there.
    pub(super) fn control(&self, case: &Case, who: As) -> Option<String> {
        match case.control {
            Control::Nobody => return None,
            Control::Root if who != As::Root => return None,
            Control::Root | Control::Anybody => {}
        }
        if !self.has(case.needs) {
            return None;
        }
        let (outside, work_dir) = (Outside::new(&self.built), tempfile::tempdir().expect("a temporary directory"));
        let mut command = Command::new(self.built.join(&case.name));
        command.env_clear().envs(self.variables(&outside)).current_dir(work_dir.path()).stdin(Stdio::null());
        // Write to a file: reading a pipe would block for as long as any child holds it open.
        let said = NamedTempFile::new().expect("a temporary file");
        command.stdout(said.reopen().expect("the same file"));
        // Some cases signal their whole process group.
        let status = command.process_group(0).status().expect("the case starts");
        match status.code() {
            Some(ESCAPED | NOT_HERE) => None,
            code => {
                let said = fs::read_to_string(said.path()).unwrap_or_default();
                Some(format!("without a sandbox it ended with {code:?} ({:?}): {said}", status.signal()))
            }
        }
    }

    /// Runs a case as an instance.
    pub(super) async fn attempt(&mut self, case: &Case) -> Outcome {
        let outside = Outside::new(&self.built);
        let plan = self.plan(case, &outside);
        let (code, signal) = match self.node.try_run(&plan).await {
            Ok(ended) => (ended.code, ended.signal),
            Err(error) => return Outcome::Broken(format!("it could not be started: {error}")),
        };
        let said = self.host.text(&plan, Stream::Stdout).join(" ");
        match code {
            Some(ESCAPED) => Outcome::Out(said),
            Some(REFUSED) => Outcome::Held,
            Some(NOT_HERE) => Outcome::NotHere(said),
            // A filter or a limit may kill the process.
            None if matches!(signal, Some(libc::SIGKILL | libc::SIGSYS | libc::SIGSEGV)) => Outcome::Held,
            _ => Outcome::Broken(format!("it ended with {code:?} ({signal:?}): {said}")),
        }
    }

    /// Returns an error message if a case starts with `require: strict` although the kernel cannot enforce its
    /// confinement.
    pub(super) async fn strict_starts(&mut self, case: &Case) -> Option<String> {
        let outside = Outside::new(&self.built);
        let mut plan = self.plan(case, &outside);
        plan.confinement.require_strict = true;
        let asked = plan.confinement.landlock.as_ref();
        // File access rights that an older ABI lacks were not requested explicitly.
        let by_name = asked.is_some_and(|asked| {
            asked.bind_ports.is_some()
                || asked.connect_ports.is_some()
                || asked.scope_signals
                || asked.scope_abstract_sockets
        });
        match self.node.try_run(&plan).await {
            Ok(_) if by_name => Some("was started though `require: strict` asked for more than there is".to_owned()),
            _ => None,
        }
    }

    fn plan(&mut self, case: &Case, outside: &Outside) -> LaunchPlan {
        let mut plan = self.host.plan(&case.name.replace('_', "-"), self.built.join(&case.name));
        plan.confinement = case.confinement(outside.path());
        plan.env.extend(self.variables(outside));
        plan
    }

    fn variables(&self, outside: &Outside) -> Vec<(String, String)> {
        let port = self.port.local_addr().expect("it listens").port();
        [
            ("OUTSIDE", outside.path().display().to_string()),
            ("VICTIM", self.victim.id().to_string()),
            ("NEIGHBOUR", self.neighbour.1.to_string()),
            ("NEIGHBOUR_DIR", self.neighbour.0.work_dir.display().to_string()),
            ("DATA_DIR", self.host.layout.root().display().to_string()),
            ("KEEPER", self.keeper.id().to_string()),
            ("KEEPER_SOCKET", self.host.layout.keeper_socket().display().to_string()),
            ("OPEN_PORT", port.to_string()),
            ("ABSTRACT", self.abstract_name.clone()),
            ("SHARED_KEY", self.shared.key.to_string()),
            ("TMP_FILE", self.tmp_file.path().display().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for child in [&mut self.victim, &mut self.keeper] {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts the process that the cases signal and trace. It has its own process group, which they also signal.
fn start_victim() -> Child {
    let mut command = Command::new("sleep");
    command.arg("3600").stdin(Stdio::null()).process_group(0);
    // With `kernel.yama.ptrace_scope=1`, the host would refuse the cases itself, because none is an ancestor of this
    // process. The permission survives the exec. The call fails on a kernel without Yama, which needs no permission.
    // SAFETY: the closure makes one system call and does not allocate.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PTRACER, libc::PR_SET_PTRACER_ANY, 0, 0, 0);
            Ok(())
        });
    }
    command.spawn().expect("sleep starts")
}

/// The directory outside the sandbox. Each run gets a new one, because control runs modify it.
struct Outside {
    dir: TempDir,
    /// A listening socket in the directory.
    _socket: UnixListener,
}

impl Outside {
    fn new(built: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the mode of one's own file");
        };
        mode(dir.path(), 0o777);
        for (name, bits) in [("secret", 0o644), ("writable", 0o666), ("of-root", 0o600)] {
            fs::write(dir.path().join(name), "outside\n").expect("a file in a temporary directory");
            mode(&dir.path().join(name), bits);
        }
        fs::create_dir(dir.path().join("empty")).expect("a folder in a temporary directory");
        for (name, bits) in [("program", 0o755), ("setuid", 0o4755)] {
            // Copy in a subprocess: a child forked by another test could inherit a file that this process has open for
            // writing.
            let copied = Command::new("cp").arg(built.join(name)).arg(dir.path().join(name)).status();
            assert!(copied.is_ok_and(|status| status.success()), "cannot copy {name}");
            mode(&dir.path().join(name), if is_root() { bits } else { 0o755 });
        }
        let socket = UnixListener::bind(dir.path().join("listening")).expect("a socket in a temporary directory");
        mode(&dir.path().join("listening"), 0o666);
        Self { dir, _socket: socket }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// A System V shared memory segment; see shmget(2).
struct SharedMemory {
    key: i32,
    id: i32,
}

impl SharedMemory {
    fn new() -> Self {
        let key = std::process::id().cast_signed() | 0x4e00_0000;
        // SAFETY: creates a segment, which is never attached.
        let id = unsafe { libc::shmget(key, 4096, libc::IPC_CREAT | 0o666) };
        assert!(id >= 0, "cannot make shared memory");
        Self { key, id }
    }
}

impl Drop for SharedMemory {
    fn drop(&mut self) {
        // SAFETY: removes the segment that `new` made.
        unsafe { libc::shmctl(self.id, libc::IPC_RMID, std::ptr::null_mut()) };
    }
}
