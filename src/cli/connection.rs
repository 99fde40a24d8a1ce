//! The options that select a node and how to connect to it. Shell.
//!
//! The node is the first of: a step's socket, `--api`, `--data-dir`, `NARUN_API`, `NARUN_DATA_DIR`, this host's node.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};
use nix::sys::socket::{getsockopt, sockopt};

use narun_client::{Client, Remote};
use narun_core::ids::ClusterId;
use narun_core::layout::Layout;
use narun_core::plan::{STEP_SOCKET_VARIABLE, STEP_TOKEN_VARIABLE};

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::words;
use crate::local::home;

/// The default request timeout. Even a busy node on a slow disk responds within about a second.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);

/// How long a waiting command tries to reach its node again: enough for a restart of the node or a short reboot.
const RECONNECT_DEFAULT: Duration = Duration::from_secs(60);

/// How long a node may take to fetch what a deploy names: a gigabyte at 15 Mbit/s.
const FETCH_DEFAULT: Duration = Duration::from_secs(600);

/// The output format.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Form {
    /// Human-readable text
    #[default]
    Table,
    /// Machine-readable JSON
    Json,
}

/// Options common to all commands.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Connection {
    /// Node to connect to: `https://HOST:PORT` or `unix:PATH` [env: NARUN_API]
    ///
    /// By default, narun connects to this host's node through `narun.sock` in the data directory.
    #[arg(long, global = true, value_name = "URL", help_heading = "Common options")]
    api: Option<String>,
    /// API token for an HTTPS connection; create one with `narun token create` [env: NARUN_TOKEN]
    ///
    /// Other users of this host can see this option in the process list. Prefer the environment variable, which they
    /// cannot read.
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Common options")]
    token: Option<String>,
    /// Data directory of this host's node
    ///
    /// The default is `/var/lib/narun` for root, and `$XDG_DATA_HOME/narun` (or `~/.local/share/narun`) for other
    /// users.
    #[arg(long, global = true, alias = "dataDir", value_name = "DIR", env = "NARUN_DATA_DIR", hide_env_values = true)]
    #[arg(help_heading = "Common options")]
    data_dir: Option<PathBuf>,
    /// Whether `data_dir` is from the command line, and not from the environment.
    #[arg(skip)]
    is_data_dir_option: bool,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORM", default_value = "table", help_heading = "Common options")]
    output: Form,
    /// How long to wait for a response, such as `15s` or `2m`
    #[arg(long, global = true, value_name = "TIME", value_parser = words::duration, help_heading = "Common options")]
    timeout: Option<Duration>,
    /// Ignored; the broker address and key file of the earlier narun
    #[arg(long, global = true, hide = true, alias = "nkey-file", num_args = 0..=1, default_missing_value = "")]
    nats: Vec<String>,
}

impl Connection {
    /// Records where the values came from, which parsing discards.
    pub(crate) fn note_sources(&mut self, matches: &ArgMatches) {
        self.is_data_dir_option =
            self.names_data_dir() && matches.value_source("data_dir") == Some(ValueSource::CommandLine);
    }

    /// Warns that `--nats` is ignored. It is accepted so that old command lines keep working.
    pub(crate) fn ignore_broker(&self) {
        if !self.nats.is_empty() {
            note("note: `--nats` is ignored: narun has no broker and connects to this host's node");
        }
    }

    pub(crate) fn wants_json(&self) -> bool {
        self.output == Form::Json
    }

    /// The value of `--timeout`, if given.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// A client for the selected node.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        self.client_with(|url| self.remote(url))
    }

    /// A client for the routes that need no token. A remote node must be a member of `cluster`, or have a trusted
    /// certificate.
    pub(crate) fn client_without_token(&self, cluster: Option<ClusterId>) -> Result<Client, Failure> {
        self.client_with(|url| Remote::without_token(url, cluster).map_err(Failure::usage))
    }

    fn client_with(&self, remote: impl FnOnce(&str) -> Result<Remote, Failure>) -> Result<Client, Failure> {
        let timeout = self.timeout.unwrap_or(TIMEOUT_DEFAULT);
        if let Some((socket, token)) = step() {
            return Ok(self.for_user(Client::of_step(socket, token, timeout)));
        }
        let exported = from_env("NARUN_API").filter(|api| !self.is_data_dir_option || self.is_own_socket(api));
        let api = self.api.clone().or(exported);
        let client = match api {
            Some(text) if text.contains("://") && !text.starts_with("unix:") => Client::remote(remote(&text)?, timeout),
            Some(text) => Client::new(socket_of(&text)?, timeout),
            None => Client::new(Layout::new(self.data_dir()?).api_socket(), timeout),
        };
        Ok(self.for_user(client))
    }

    fn for_user(&self, client: Client) -> Client {
        client.telling(|text| note(text)).following(self.timeout.unwrap_or(RECONNECT_DEFAULT), |text| note(text))
    }

    /// A client for the request that stores a revision, before which the node may have to fetch a build.
    pub(crate) fn patient(&self, client: &Client) -> Client {
        client.clone().with_timeout(self.timeout.unwrap_or(FETCH_DEFAULT))
    }

    /// `NARUN_API`, if it selects the node and may be another node than that of the data directory.
    pub(crate) fn api_variable(&self) -> Option<String> {
        let is_overridden = step().is_some() || self.api.is_some() || self.is_data_dir_option;
        from_env("NARUN_API").filter(|api| !is_overridden && !self.is_own_socket(api))
    }

    /// Whether the data directory selects the node, so that a command may also use the directory itself.
    pub(crate) fn selects_data_dir(&self) -> bool {
        self.api.is_none() && self.api_variable().is_none()
    }

    /// Whether `api` is a socket of the data directory's node, which `narun start --api` may have put anywhere.
    fn is_own_socket(&self, api: &str) -> bool {
        let (Ok(socket), Ok(dir)) = (socket_of(api), self.data_dir()) else { return false };
        let server = || Some(getsockopt(&UnixStream::connect(&socket).ok()?, sockopt::PeerCredentials).ok()?.pid());
        socket == Layout::new(&dir).api_socket() || node_pid(&dir).is_some_and(|pid| server() == Some(pid))
    }

    fn remote(&self, url: &str) -> Result<Remote, Failure> {
        let token = self.token.clone().or_else(|| from_env("NARUN_TOKEN")).ok_or_else(|| {
            Failure::usage(format!("`{url}` requires a token: set NARUN_TOKEN or pass `--token`"))
                .hint("run `narun token create` on any node to create one")
        })?;
        let token = token.parse().map_err(Failure::usage)?;
        Remote::new(url, token).map_err(Failure::usage)
    }

    /// The socket for a starting node to listen on, if `--api` gives one. `NARUN_API` is ignored here: it selects the
    /// node that commands connect to, and a new node on that socket would take over the other node's clients.
    pub(crate) fn own_socket(&self) -> Result<Option<PathBuf>, Failure> {
        self.api.as_deref().map(socket_of).transpose()
    }

    /// Whether the command line or the environment names the data directory.
    pub(crate) fn names_data_dir(&self) -> bool {
        self.data_dir.as_ref().is_some_and(|dir| !dir.as_os_str().is_empty())
    }

    pub(crate) fn data_dir(&self) -> Result<PathBuf, Failure> {
        if let Some(dir) = self.data_dir.clone().filter(|dir| !dir.as_os_str().is_empty()) {
            return Ok(home::expanded(dir));
        }
        if nix::unistd::geteuid().is_root() {
            return Ok("/var/lib/narun".into());
        }
        let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let data = absolute("XDG_DATA_HOME").or_else(|| Some(absolute("HOME")?.join(".local/share")));
        data.map(|data| data.join("narun")).ok_or_else(|| {
            Failure::usage("no data directory: neither XDG_DATA_HOME nor HOME is set")
                .hint("specify one with `--data-dir`")
        })
    }
}

/// The socket and the token of a `deploy` step.
fn step() -> Option<(String, String)> {
    from_env(STEP_SOCKET_VARIABLE).zip(from_env(STEP_TOKEN_VARIABLE))
}

/// The process ID of the node that has used a data directory last.
pub(crate) fn node_pid(dir: &Path) -> Option<i32> {
    std::fs::read_to_string(Layout::new(dir).lock()).ok()?.trim().parse().ok()
}

pub(crate) fn from_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.trim().is_empty())
}

/// The socket that `--api` names.
fn socket_of(text: &str) -> Result<PathBuf, Failure> {
    let wrong = |message: String| Err(Failure::usage(message).hint("expected `https://HOST:PORT` or `unix:PATH`"));
    match text.split_once(':') {
        Some(("unix", "")) => wrong("`--api unix:` is missing the socket path".to_owned()),
        Some(("unix", path)) => Ok(home::expanded(path.strip_prefix("//").unwrap_or(path).into())),
        Some(("https" | "http", _)) => {
            wrong(format!("`--api {text}`: a node that runs here needs a socket, not a URL"))
        }
        _ => wrong(format!("`--api {text}` is not a valid node address")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_is_named_by_its_path() {
        assert_eq!(socket_of("unix:/run/n.sock").unwrap(), PathBuf::from("/run/n.sock"));
        assert_eq!(socket_of("unix:///run/n.sock").unwrap(), PathBuf::from("/run/n.sock"));
        assert_eq!(socket_of("unix:n.sock").unwrap(), PathBuf::from("n.sock"));
        for (wrong, told) in [
            ("https://host:1", "runs here"),
            ("unix:", "is missing the socket path"),
            ("/run/n.sock", "is not a valid node address"),
            ("", "is not a valid node address"),
        ] {
            let failure = socket_of(wrong).unwrap_err();
            assert_eq!(failure.code(), 2, "{wrong}");
            assert!(failure.text().contains(told) && failure.text().contains("unix:PATH"), "{}", failure.text());
        }
    }
}
