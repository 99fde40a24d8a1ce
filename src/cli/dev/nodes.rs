//! The nodes of `narun dev`, as child processes. Shell.

use std::fs::{File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use narun_client::Client;
use narun_core::layout::Layout;
use narun_core::plan::{STEP_SOCKET_VARIABLE, STEP_TOKEN_VARIABLE};

use crate::connection::TIMEOUT_DEFAULT;
use crate::console::failure::Failure;
use crate::console::output::note;

/// The kernel chooses the port.
const LOOPBACK: &str = "127.0.0.1:0";

/// The polling interval while a node starts, which takes about 100 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The variables that would point a command at another cluster, or a node at a service manager.
const FOREIGN: [&str; 5] = ["NARUN_API", "NARUN_TOKEN", "NOTIFY_SOCKET", STEP_SOCKET_VARIABLE, STEP_TOKEN_VARIABLE];

pub(super) struct Nodes {
    exe: PathBuf,
    root: TempDir,
    children: Vec<Child>,
}

impl Nodes {
    pub(super) fn new() -> Result<Self, Failure> {
        let failed = |error| Failure::failed(format!("cannot create a directory for the cluster: {error}"));
        let root = tempfile::Builder::new().prefix("narun-dev-").tempdir().map_err(failed)?;
        // A service with `user` must reach its working directory.
        std::fs::set_permissions(root.path(), Permissions::from_mode(0o711)).map_err(failed)?;
        Ok(Self { exe: std::env::current_exe().map_err(Failure::failed)?, root, children: Vec::new() })
    }

    pub(super) fn data_dir(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("n{number}"))
    }

    /// A command of narun for one node. It is killed if the caller stops waiting for it.
    pub(super) fn command(&self, number: u8, words: &[&str]) -> Command {
        let mut command = Command::new(&self.exe);
        command.args(words).env("NARUN_DATA_DIR", self.data_dir(number)).stdin(Stdio::null()).kill_on_drop(true);
        for variable in FOREIGN {
            command.env_remove(variable);
        }
        command
    }

    pub(super) async fn start(&mut self, count: u8, ingress: SocketAddr) -> Result<(), Failure> {
        let ingress = ingress.to_string();
        let start = ["start", "--http", LOOPBACK, "--ingress-http", &ingress, "--ingress-https", "off"];
        self.launch(1, self.command(1, &start)).await?;
        for number in 2..=count {
            let created = self.command(1, &["ticket", "create"]).output().await.map_err(Failure::failed)?;
            // Other users can read a command line.
            let mut join = self.command(number, &["join", "127.0.0.1", "--http", "off"]);
            join.env("NARUN_TOKEN", String::from_utf8_lossy(&created.stdout).trim());
            self.launch(number, join).await?;
        }
        Ok(())
    }

    /// Starts a node, and waits until it serves.
    async fn launch(&mut self, number: u8, mut command: Command) -> Result<(), Failure> {
        let (name, log) = (format!("n{number}"), self.data_dir(number).with_extension("log"));
        let failed = |cause: &dyn std::fmt::Display| Failure::failed(format!("cannot start node `{name}`: {cause}"));
        let file = File::options().create_new(true).write(true).mode(0o600).open(&log).map_err(|it| failed(&it))?;
        command.args(["--name", &name, "--listen", LOOPBACK, "--stop-with-parent"]);
        // In a process group of its own, the node does not get the terminal's signals.
        command.stdout(Stdio::null()).stderr(file).process_group(0).kill_on_drop(false);
        let client = Client::new(Layout::new(self.data_dir(number)).api_socket(), TIMEOUT_DEFAULT);
        let child = self.children.push_mut(command.spawn().map_err(|error| failed(&error))?);
        while client.version().await.is_err() {
            if let Ok(Some(_)) = child.try_wait() {
                return Err(failed(&std::fs::read_to_string(&log).unwrap_or_default().trim_end()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the nodes with their instances, and deletes their data.
    pub(super) async fn stop(mut self) {
        for pid in self.children.iter().filter_map(|child| child.id()?.try_into().ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        for child in &mut self.children {
            let _ = child.wait().await;
        }
        // A node that has crashed has left its keeper.
        for number in (1..).take(self.children.len()) {
            let _ = self.command(number, &["stop"]).output().await;
        }
        let root = self.root.keep();
        if let Err(error) = narun_folders::remove::remove(&root) {
            note(format!("warning: cannot delete `{}`: {error}", root.display()));
        }
    }
}
