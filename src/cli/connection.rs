//! The options that select a node and how to connect to it. Shell.
//!
//! The node is the first of: a step's socket, `--api` or `--context`, `--data-dir`, `NARUN_API`, `NARUN_DATA_DIR`, the
//! app file's `context`, the current context, this host's node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};

use narun_client::{Client, Remote};
use narun_core::ids::ClusterId;
use narun_core::layout::Layout;
use narun_core::plan::{STEP_SOCKET_VARIABLE, STEP_TOKEN_VARIABLE};

use crate::apps::file::context_in_folder;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::{target, words};
use crate::contexts::store::{Context, Contexts, LOCAL};
use crate::local::home;
use crate::ssh::SYSTEM_DATA_DIR;
use crate::ssh::destination::SCHEME;
use crate::ssh::process::Prompts;
use crate::ssh::relay::Ssh;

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

/// What selects the node if no option or variable does.
#[derive(Clone, Debug, Default)]
enum Fallback {
    /// The `context` of the app file in the working directory, or else the current context.
    #[default]
    Folder,
    /// The `context` of the app file that the command has read, or else the current context.
    App(Option<String>),
    /// No stored context.
    OwnNode,
}

/// How the selected node is reached.
enum Target {
    Step(String, String),
    Socket(PathBuf),
    /// A stored context with its name, or a URL.
    Remote(Option<String>, Context),
}

/// Options common to all commands.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Connection {
    /// Node to connect to: `ssh://USER@HOST`, `https://HOST:PORT` or `unix:PATH` [env: NARUN_API]
    ///
    /// By default, narun uses the current context, or else this host's node.
    #[arg(long, global = true, value_name = "URL", help_heading = "Common options")]
    api: Option<String>,
    /// Cluster to connect to, from `narun context list`
    #[arg(long, global = true, value_name = "NAME", help_heading = "Common options")]
    context: Option<String>,
    #[arg(skip)]
    fallback: Fallback,
    #[arg(skip)]
    prompts: Prompts,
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
            note("note: `--nats` is ignored: narun has no broker, and selects its node with `--context` or `--api`");
        }
    }

    /// Refuses a deletion if `--nats` names another host, and nothing selects a cluster in its place.
    pub(crate) fn check_broker(&self) -> Result<(), Failure> {
        let without_scheme =
            self.nats.iter().flat_map(|it| it.split(',')).filter_map(|it| it.trim().rsplit("://").next());
        let hosts = without_scheme.filter_map(|it| url::Url::parse(&format!("nats://{it}")).ok());
        let is_selected = self.api.is_some() || self.context.is_some() || from_env("NARUN_API").is_some();
        match hosts.filter_map(|url| url.host_str().map(str::to_owned)).find(|host| !is_loopback(host)) {
            Some(host) if !is_selected && !self.names_data_dir() => Err(Failure::usage(format!(
                "nothing was deleted: `--nats` names `{host}`, which narun does not contact"
            ))
            .hint("select the cluster with `--context` or `--api`, or omit `--nats`")),
            _ => Ok(()),
        }
    }

    /// For a command that has read an app file with this `context`.
    pub(crate) fn for_app(&self, context: Option<String>) -> Self {
        Self { fallback: Fallback::App(context), ..self.clone() }
    }

    /// For a command that is about one host, which a context does not identify.
    pub(crate) fn for_own_node(&self, command: &str) -> Result<Self, Failure> {
        if self.context.as_ref().is_some_and(|name| name != LOCAL) {
            return Err(Failure::usage(format!("`narun {command}` acts on one host, so `--context` does not apply"))
                .hint("run it on that host; `stop` and `leave` also accept `--api ssh://USER@HOST`"));
        }
        Ok(Self { fallback: Fallback::OwnNode, ..self.clone() })
    }

    /// For a command that must neither prompt nor print.
    pub(crate) fn silent(&self) -> Self {
        Self { prompts: Prompts::Never, ..self.clone() }
    }

    /// The value of `--context`.
    pub(crate) fn context(&self) -> Option<&str> {
        self.context.as_deref()
    }

    /// Warns if commands in this shell and folder will not use the current context, `name`.
    pub(crate) fn warn_if_overridden(&self, name: &str) {
        let variable = ["NARUN_API", "NARUN_DATA_DIR"].into_iter().find(|it| from_env(it).is_some());
        match (variable, context_in_folder().ok().flatten().filter(|it| it != name)) {
            (Some(variable), _) => note(format!("warning: {variable} is set, and takes precedence; unset it")),
            (None, Some(other)) => note(format!("warning: in this folder, the app file selects `{other}`")),
            (None, None) => {}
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
        Ok(self.client_and_relay()?.0)
    }

    /// Like [`client`](Self::client). Also returns the connection that it uses for `ssh://`.
    pub(crate) fn client_and_relay(&self) -> Result<(Client, Option<Arc<Ssh>>), Failure> {
        self.client_with(self.target()?, |context, url| self.remote(context, url))
    }

    /// A client for the routes that need no token. A remote node must be a member of `cluster`, or have a trusted
    /// certificate.
    pub(crate) fn client_without_token(&self, cluster: Option<ClusterId>) -> Result<Client, Failure> {
        let remote = |context: &Context, url: &str| {
            let cluster = cluster.or_else(|| context.cluster.as_ref()?.parse().ok());
            Remote::without_token(url, cluster).map_err(Failure::usage)
        };
        Ok(self.client_with(self.target()?, remote)?.0)
    }

    /// A client for a context, whatever the options select.
    pub(crate) fn client_of(&self, context: &Context) -> Result<Client, Failure> {
        Ok(self.client_with(Target::Remote(None, context.clone()), |context, url| self.remote(context, url))?.0)
    }

    fn target(&self) -> Result<Target, Failure> {
        if let Some((socket, token)) = step() {
            return Ok(Target::Step(socket, token));
        }
        if self.context.is_some() && (self.api.is_some() || self.is_data_dir_option) {
            return Err(Failure::usage("`--context` cannot be combined with `--api` or `--data-dir`"));
        }
        let exported = from_env("NARUN_API").filter(|api| !self.is_data_dir_option || self.is_own_socket(api));
        let name = match (self.api.clone().or(exported), &self.fallback) {
            _ if self.context.is_some() => self.context.clone(),
            (Some(url), _) if url.contains("://") && !url.starts_with("unix:") => {
                return Ok(Target::Remote(None, Context { urls: vec![url], cluster: None, token: None }));
            }
            (Some(text), _) => return Ok(Target::Socket(socket_of(&text)?)),
            (None, Fallback::OwnNode) => Some(LOCAL.to_owned()),
            (None, _) if self.names_data_dir() => Some(LOCAL.to_owned()),
            (None, Fallback::App(name)) => name.clone(),
            (None, Fallback::Folder) => context_in_folder()?,
        };
        let all = if name.as_deref() == Some(LOCAL) { Contexts::default() } else { Contexts::read()? };
        match name.or_else(|| all.current.clone()).filter(|name| name != LOCAL) {
            Some(name) => all.get(&name).cloned().map(|context| Target::Remote(Some(name), context)),
            None => Ok(Target::Socket(Layout::new(self.data_dir()?).api_socket())),
        }
    }

    fn client_with(
        &self,
        target: Target,
        remote: impl FnOnce(&Context, &str) -> Result<Remote, Failure>,
    ) -> Result<(Client, Option<Arc<Ssh>>), Failure> {
        let timeout = self.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let (name, context) = match target {
            Target::Step(socket, token) => return Ok((self.for_user(Client::of_step(socket, token, timeout)), None)),
            Target::Socket(socket) => return Ok((self.for_user(Client::new(socket, timeout)), None)),
            Target::Remote(name, context) => (name, context),
        };
        let url = context.urls.first().ok_or_else(|| Failure::usage("the context has no URL"))?;
        let (client, relay) = if url.starts_with(SCHEME) {
            if self.token.is_some() {
                return Err(Failure::usage("`--token` cannot limit an SSH login, which may do everything")
                    .hint("use the token with `--api https://HOST:PORT`"));
            }
            let hosts = context.urls.iter().map(|url| url.parse()).collect::<Result<_, _>>().map_err(Failure::usage)?;
            let relay = Arc::new(Ssh::new(hosts, context.cluster.clone(), self.prompts));
            (Client::relayed(relay.clone(), timeout), Some(relay))
        } else {
            (Client::remote(remote(&context, url)?, timeout), None)
        };
        let host = url::Url::parse(url).ok().and_then(|url| url.host_str().map(str::to_owned));
        let others =
            if context.urls.len() > 1 { format!(" and {} more", context.urls.len() - 1) } else { String::new() };
        match (name, host) {
            (Some(name), _) => target::set(format!("{name} ({url}{others})")),
            (None, Some(host)) if relay.is_some() || !is_loopback(&host) => target::set(host),
            (None, _) => {}
        }
        Ok((self.for_user(client).announcing(target::announce), relay))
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
        let is_overridden = step().is_some() || self.api.is_some() || self.context.is_some() || self.is_data_dir_option;
        from_env("NARUN_API").filter(|api| !is_overridden && !self.is_own_socket(api))
    }

    /// Whether the data directory selects the node, so that a command may also use the directory itself.
    pub(crate) fn selects_data_dir(&self) -> bool {
        self.api.is_none() && self.api_variable().is_none()
    }

    /// Whether `api` is a socket of the data directory's node, which `narun start --api` may have put anywhere.
    fn is_own_socket(&self, api: &str) -> bool {
        let (Ok(socket), Ok(dir)) = (socket_of(api), self.data_dir()) else { return false };
        socket == Layout::new(&dir).api_socket() || node_pid(&dir).is_some_and(|pid| server_pid(&socket) == Some(pid))
    }

    fn remote(&self, context: &Context, url: &str) -> Result<Remote, Failure> {
        let token = self.token(Some(context), url)?.parse().map_err(Failure::usage)?;
        Remote::new(url, token).map_err(Failure::usage)
    }

    /// The token for a URL. `NARUN_TOKEN` may be meant for another cluster than that of a context.
    pub(crate) fn token(&self, context: Option<&Context>, url: &str) -> Result<String, Failure> {
        let stored = context.and_then(|it| it.token.as_ref()).map(|token| token.expose().to_owned());
        self.token.clone().or(stored).or_else(|| from_env("NARUN_TOKEN")).ok_or_else(|| {
            Failure::usage(format!("`{url}` requires a token: set NARUN_TOKEN or pass `--token`"))
                .hint("run `narun token create` on any node to create one")
        })
    }

    /// The socket for a starting node to listen on, if `--api` gives one. `NARUN_API` is ignored here: it selects the
    /// node that commands connect to, and a new node on that socket would take over the other node's clients.
    #[cfg(node)]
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
            return Ok(SYSTEM_DATA_DIR.into());
        }
        home::base_dir("XDG_DATA_HOME", ".local/share").map(|data| data.join("narun")).ok_or_else(|| {
            Failure::usage("no data directory: neither XDG_DATA_HOME nor HOME is set")
                .hint("specify one with `--data-dir`")
        })
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// The process that listens on a socket.
#[cfg(target_os = "linux")]
fn server_pid(socket: &Path) -> Option<i32> {
    use nix::sys::socket::{getsockopt, sockopt};
    Some(getsockopt(&std::os::unix::net::UnixStream::connect(socket).ok()?, sockopt::PeerCredentials).ok()?.pid())
}

#[cfg(not(target_os = "linux"))]
fn server_pid(_: &Path) -> Option<i32> {
    None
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
    let wrong = |message: String| {
        Err(Failure::usage(message).hint("expected `ssh://USER@HOST`, `https://HOST:PORT` or `unix:PATH`"))
    };
    match text.split_once(':') {
        Some(("unix", "")) => wrong("`--api unix:` is missing the socket path".to_owned()),
        Some(("unix", path)) => Ok(home::expanded(path.strip_prefix("//").unwrap_or(path).into())),
        Some(("https" | "http" | "ssh", _)) => {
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
