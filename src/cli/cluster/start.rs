//! `narun start` and `narun join`: run this host's node. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal, Write};
use std::net::Ipv6Addr;
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use clap::Args;
use nix::sys::signal::{Signal, raise};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt, registry};

use narun_blobs_core::limits::{Limit, Limits};
use narun_core::cidr::Cidr;
use narun_core::ids::NodeName;
use narun_core::shell_error::ShellError;
use narun_crdt::node_settings::is_address;
use narun_crdt::ticket::{PREFIX as TICKET_PREFIX, Ticket};
use narun_daemon::binary::{self, Arrival, Process, Successor};
use narun_daemon::{RunError, service_manager};
use narun_node::config::{Dns, Http, JoinOptions, LISTEN_DEFAULT, Origin, Ready, StartOptions};
use narun_node::host;
use narun_node::own_log::OwnLog;
use narun_spec::{NodeFile, SLOTS_MAX, check_label};

use super::host_name::name_of_host;
use super::ingress::address_or_off;
use super::start_traffic::Ingress;
use crate::connection::Connection;
use crate::console::confirm::ask;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::spec::indented;
use crate::local::home;
use crate::local::input_file::{self, shown};

/// The size limit of a configuration file, which holds only a few labels and addresses.
const CONFIG_LEN_MAX: u64 = 64 * 1024;

/// The longest part of a host name (RFC 1035). A ticket is longer.
const LABEL_LEN_MAX: usize = 63;

/// The log filter when `NARUN_LOG` is not set. openraft logs every vote and warns ten times per second about an
/// unreachable voter; the ledger logs the important events itself.
const LOG_DEFAULT: &str = "info,openraft=error";

/// Run this host's node
///
/// A member resumes in its cluster. Any other node, even one whose `narun join` was interrupted, creates a new cluster
/// and prints the command for other hosts to join it. `narun stop` and Ctrl-C stop the node and its instances; SIGTERM
/// stops the node and leaves the instances running.
///
/// If the data directory is empty but previously held a node, its disk is probably not mounted, and narun refuses to
/// start. To detect this, a node creates the marker file `.NAME.narun` next to its data directory.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun start
  narun start --name n1 --listen 10.0.0.1:7470 --label zone=a --label disk=ssd
  narun start --ingress
  narun start --config /etc/narun/node.yaml

The --config file accepts the keys name, listen, advertise (a list), labels (a map), dns, slots, http, http_plain,
http_certificate, http_key, http_proxies (a list), ingress, ingress_http, ingress_https, ingress_trust (a list),
ingress_connections, tunnel_port, store_limit, upload_limit, repair_limit and data_dir. Options override it.")]
pub(crate) struct Start {
    /// Create a new cluster even if this data directory previously held a node
    #[arg(long)]
    new_cluster: bool,
    /// Stop again as soon as the node serves
    #[arg(long, hide = true)]
    self_test: bool,
    /// Return to the previous binary unless the node becomes healthy
    #[arg(long, hide = true)]
    switched: bool,
    /// Why the binary on trial has returned to this one
    #[arg(long, value_name = "REASON", hide = true)]
    trial_failed: Option<String>,
    #[command(flatten)]
    host: Host,
}

/// Join a cluster and run this host's node
///
/// Pass the ticket that `narun start` or `narun ticket create` printed on a member. Alternatively, pass that member's
/// address, and provide the ticket with --token, in NARUN_TOKEN, or at the prompt. The port defaults to the one in the
/// ticket. While the member is slow, the request is repeated for a minute. After joining, use plain `narun start` to
/// run the node.
///
/// A node that was started alone can join once it is stopped, if nothing is deployed or stored on it.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun join narun1abc...
  narun join 10.0.0.1 --token narun1abc...
  narun join narun1abc... --no-start && systemctl enable --now narun
  NARUN_TOKEN=narun1abc... narun join 10.0.0.1:7470 --name n2")]
pub(crate) struct Join {
    /// Ticket, or the address of the member that created it
    #[arg(value_name = "TICKET | PEER")]
    target: String,
    /// Ticket to use when the argument is an address
    #[arg(long, value_name = "TICKET", env = "NARUN_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Exit after joining; run the node later with `narun start` or a service manager
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    host: Host,
}

/// Options for this host's node.
#[derive(Args, Debug, Default)]
struct Host {
    /// Name of the node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Address to listen on for other nodes, as HOST:PORT [default: the previous value, initially [::]:7470]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Address at which other nodes reach this node, as HOST:PORT; can be repeated [default: detected]
    #[arg(long, value_name = "ADDR")]
    advertise: Vec<String>,
    /// Address to serve DNS for `SERVICE.narun` on, such as 127.0.0.1:5300, or `off` [default: the previous value,
    /// initially off]
    #[arg(long, value_name = "ADDR")]
    dns: Option<String>,
    /// Maximum number of concurrent jobs; 0 accepts no jobs [default: the previous value, initially one per CPU and at
    /// least 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=SLOTS_MAX as i64))]
    slots: Option<u32>,
    /// Disk space limit for binaries and files, such as 20GiB, or `off` [default: the previous value, initially off]
    #[arg(long, value_name = "SIZE")]
    store_limit: Option<String>,
    /// Rate limit for sending binaries and files to other nodes, such as 100Mbit/s, or `off` [default: the previous
    /// value, initially off]
    #[arg(long, value_name = "RATE")]
    upload_limit: Option<String>,
    /// Rate limit for replacing copies that were lost with another node, or `off` [default: the previous value,
    /// initially 10MiB/s]
    #[arg(long, value_name = "RATE")]
    repair_limit: Option<String>,
    /// Address to serve the HTTPS API on, such as 0.0.0.0:7471, or `off` [default: the previous value, initially
    /// 127.0.0.1:7471]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Also accept plain HTTP from other hosts, which exposes tokens to anyone on the network path [default: the
    /// previous value, initially false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    http_plain: Option<bool>,
    /// HTTPS certificate chain, in PEM; '' selects the node's own certificate [default: the previous value, initially
    /// the node's own]
    #[arg(long, value_name = "FILE")]
    http_certificate: Option<PathBuf>,
    /// Private key of the certificate, if it is in a separate file
    #[arg(long, value_name = "FILE", requires = "http_certificate")]
    http_key: Option<PathBuf>,
    /// Address or network of a proxy whose X-Forwarded-For header is trusted; can be repeated [default: the previous
    /// value, initially none]
    #[arg(long, value_name = "ADDR")]
    http_proxy: Vec<String>,
    /// Label for this node, used for placement; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Configuration file with these settings, in YAML or JSON; `-` is standard input
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The text of that file, once it has been read
    #[arg(skip)]
    config_text: Option<String>,
    /// Stop the node and its instances when the parent process exits
    #[arg(long, hide = true)]
    stop_with_parent: bool,
    #[command(flatten)]
    ingress: Ingress,
}

impl Start {
    pub(crate) fn run(self, connection: &Connection) -> Result<(), Failure> {
        let mut options = StartOptions { begins_cluster: self.new_cluster, ..self.host.prepare(connection)? };
        if self.self_test {
            options.announce = Box::new(|_| stop_everything());
        }
        let arrival = if self.switched { Arrival::OnTrial } else { Arrival::Ordinary };
        run_node(Node::Start(options), self.trial_failed.map_or(arrival, Arrival::TrialFailed))
    }
}

impl Join {
    pub(crate) fn run(self, connection: &Connection) -> Result<(), Failure> {
        let ticket = self.ticket()?;
        let mut start = self.host.prepare(connection)?;
        if self.no_start {
            start.announce = Box::new(|ready| {
                announce(ready);
                // The next keeper must run under the service manager.
                stop_everything();
            });
        }
        run_node(Node::Join(JoinOptions { start, ticket, progress: |text| note(text) }), Arrival::Ordinary)
    }

    fn ticket(&self) -> Result<Ticket, Failure> {
        let target = &self.target;
        let invalid = match target.parse::<Ticket>() {
            Ok(ticket) => return Ok(ticket),
            Err(error) => Failure::usage(error).hint("pass a ticket, or a member's address with `--token TICKET`"),
        };
        let can_ask = io::stdin().is_terminal() && !target.starts_with(TICKET_PREFIX);
        // A single word may be a damaged ticket, which must not be looked up or shown.
        if !target.contains(['.', ':']) && (target.len() > LABEL_LEN_MAX || (self.token.is_none() && !can_ask)) {
            return Err(invalid);
        }
        peer_addresses(target, &[])?;
        let token = match &self.token {
            Some(token) => token.clone(),
            None if io::stdin().is_terminal() => {
                ask(&mut io::stdin().lock(), &mut io::stderr(), &format!("Ticket from {target}: "))?
            }
            None => {
                return Err(Failure::usage(format!("`narun join {target}` requires a ticket from that member"))
                    .hint("run `narun ticket create` there, and pass the ticket with --token or NARUN_TOKEN"));
            }
        };
        let mut ticket: Ticket = token.parse().map_err(Failure::usage)?;
        // Try the given address first: the ticket's addresses may be unreachable from this host.
        let given = peer_addresses(target, &ticket.addresses)?;
        ticket.addresses.retain(|known| !given.contains(known));
        ticket.addresses.splice(..0, given);
        Ok(ticket)
    }
}

/// The addresses that the argument of `join` stands for. Without a port, it has those of the member's `known`
/// addresses.
fn peer_addresses(peer: &str, known: &[String]) -> Result<Vec<String>, Failure> {
    let host = if peer.parse::<Ipv6Addr>().is_ok() { format!("[{peer}]") } else { peer.to_owned() };
    if !is_address(&format!("{host}:0")) {
        return Ok(vec![address("join", peer)?]);
    }
    let port_of = |address: &str| Some(address.rsplit_once(':')?.1.to_owned());
    let mut ports: BTreeSet<String> = known.iter().filter_map(|address| port_of(address)).collect();
    if ports.is_empty() {
        ports.extend(port_of(LISTEN_DEFAULT));
    }
    Ok(ports.iter().map(|port| format!("{host}:{port}")).collect())
}

/// Stops the node that runs in this process, and its keeper.
fn stop_everything() {
    let _ = raise(Signal::SIGINT);
}

impl Host {
    /// Returns the options, unless a newer binary in the data directory takes over this command.
    fn prepare(mut self, connection: &Connection) -> Result<StartOptions, Failure> {
        if self.stop_with_parent {
            nix::sys::prctl::set_pdeathsig(Signal::SIGINT).map_err(Failure::failed)?;
        }
        self.config_text = self.config.as_deref().map(config_text).transpose()?;
        let consumed = self.config_text.clone().filter(|_| self.config.as_deref() == Some(Path::new("-")));
        let options = self.options(connection)?;
        let newer = binary::newer(&options.data_dir);
        if let Err(why) = newer.and_then(|newer| newer.map_or(Ok(()), |newer| hand_over(&newer, consumed))) {
            note(format!("warning: {why}; running the installed version instead"));
        }
        Ok(options)
    }

    fn options(self, connection: &Connection) -> Result<StartOptions, Failure> {
        if connection.timeout().is_some() {
            return Err(Failure::usage("`--timeout` does not apply here: a node runs until it is stopped"));
        }
        if connection.wants_json() {
            return Err(Failure::usage("`--output json` does not apply here: a node prints a log, not results"));
        }
        let file = self.config.as_deref().zip(self.config_text.as_deref());
        let file = file.map(|(file, text)| parse_config(file, text)).transpose()?.unwrap_or_default();
        let proxy = self.ingress.options(&file)?;
        let name = match self.name.or(file.name) {
            Some(text) => Some(NodeName::new(&text).map_err(|error| Failure::usage(format!("`--name`: {error}")))?),
            None => None,
        };
        let listen = self.listen.or(file.listen).map(|text| address("--listen", &text)).transpose()?;
        let advertise = if self.advertise.is_empty() { file.advertise } else { self.advertise };
        let mut labels = file.labels;
        for (key, value) in &labels {
            check_label(key, value)
                .map_err(|wrong| Failure::usage(format!("`labels` in the configuration: {wrong}")))?;
        }
        let mut given = BTreeMap::new();
        for text in &self.label {
            let (key, value) = label(text)?;
            if given.insert(key.clone(), value).is_some() {
                return Err(Failure::usage(format!("`--label`: `{key}` is given twice")));
            }
        }
        labels.extend(given);
        let proxies = if self.http_proxy.is_empty() { file.http_proxies } else { self.http_proxy };
        for proxy in &proxies {
            proxy.parse::<Cidr>().map_err(|wrong| Failure::usage(format!("`--http-proxy`: {wrong}")))?;
        }
        let http = Http {
            at: self.http.or(file.http).as_deref().map(|text| answer_at("--http", text)).transpose()?,
            allows_plain: self.http_plain.or(file.http_plain),
            certificate: self
                .http_certificate
                .or(file.http_certificate.map(PathBuf::from))
                .map(absolute)
                .transpose()?,
            key: self.http_key.or(file.http_key.map(PathBuf::from)).map(absolute).transpose()?,
            proxies,
        };
        Ok(StartOptions {
            // The command line and the environment override the configuration file, which overrides the default.
            data_dir: match file.data_dir {
                Some(dir) if !connection.names_data_dir() => home::expanded(dir.into()),
                _ => connection.data_dir()?,
            },
            name,
            name_default: host_name()?,
            listen,
            advertise: advertise.iter().map(|text| address("--advertise", text)).collect::<Result<_, _>>()?,
            labels,
            dns: self.dns.or(file.dns).as_deref().map(|text| answer_at("--dns", text)).transpose()?,
            http,
            proxy,
            slots: self.slots.or(file.slots),
            limits: Limits {
                store: limit("store", self.store_limit, file.store_limit, Limit::size)?,
                upload: limit("upload", self.upload_limit, file.upload_limit, Limit::rate)?,
                repair: limit("repair", self.repair_limit, file.repair_limit, Limit::rate)?,
            },
            begins_cluster: false,
            api_socket: connection.own_socket()?,
            // Print from a thread, because a suspended terminal (Ctrl-S) blocks writers.
            announce: Box::new(|ready| {
                service_manager::tell_ready();
                let ready = ready.clone();
                drop(std::thread::spawn(move || announce(&ready)));
            }),
            log: OwnLog::on_standard_error(),
        })
    }
}

/// Validates `HOST:PORT` without resolving the name.
fn address(option: &str, text: &str) -> Result<String, Failure> {
    let wrong =
        || Failure::usage(format!("`{option}`: invalid address `{text}`: expected HOST:PORT, such as `10.0.0.1:7470`"));
    if is_address(text) { Ok(text.to_owned()) } else { Err(wrong()) }
}

fn limit(
    name: &str,
    given: Option<String>,
    configured: Option<String>,
    parse: fn(&str) -> Result<Limit, String>,
) -> Result<Option<Limit>, Failure> {
    let place =
        if given.is_some() { format!("`--{name}-limit`") } else { format!("`{name}_limit` in the configuration") };
    given.or(configured).as_deref().map(parse).transpose().map_err(|wrong| Failure::usage(format!("{place}: {wrong}")))
}

pub(super) fn answer_at(option: &str, text: &str) -> Result<Dns, Failure> {
    Ok(address_or_off(option, text)?.map_or(Dns::Off, Dns::At))
}

/// Makes a path absolute, because the node stores it and may later start in another directory.
fn absolute(path: PathBuf) -> Result<PathBuf, Failure> {
    if path.as_os_str().is_empty() {
        return Ok(path);
    }
    let path = home::expanded(path);
    std::path::absolute(&path).map_err(|error| Failure::usage(format!("cannot use `{}`: {error}", path.display())))
}

fn label(text: &str) -> Result<(String, String), Failure> {
    let Some((key, value)) = text.split_once('=') else {
        return Err(Failure::usage(format!("`--label`: invalid label `{text}`: expected KEY=VALUE")));
    };
    check_label(key, value).map_err(|wrong| Failure::usage(format!("`--label`: {wrong}")))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Executes another binary with this command line. `consumed` is what this process has read from standard input.
fn hand_over(binary: &Path, consumed: Option<String>) -> Result<(), ShellError> {
    let failed = |error: io::Error| narun_core::permanent!("cannot run `{}`: {error}", binary.display());
    let mut command = std::process::Command::new(binary);
    if let Some(text) = consumed {
        // A pipe holds `CONFIG_LEN_MAX` bytes.
        let (reader, mut writer) = io::pipe().map_err(failed)?;
        writer.write_all(text.as_bytes()).map_err(failed)?;
        command.stdin(reader);
    }
    Err(failed(command.args(std::env::args_os().skip(1)).exec()))
}

fn unusable_config(file: &Path, cause: &str) -> Failure {
    Failure::usage(format!("cannot use configuration {}: {cause}", shown(file)))
}

fn config_text(file: &Path) -> Result<String, Failure> {
    input_file::read(file, CONFIG_LEN_MAX).map_err(|cause| unusable_config(file, &cause))
}

fn parse_config(file: &Path, text: &str) -> Result<NodeFile, Failure> {
    let cannot = |cause: String| unusable_config(file, &cause);
    NodeFile::parse(text).map_err(|mistakes| match mistakes.iter().count() {
        1 => cannot(mistakes.to_string()),
        _ => cannot(format!("\n{}", indented(&mistakes))),
    })
}

fn host_name() -> Result<NodeName, Failure> {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    name_of_host(&host).ok_or_else(|| {
        Failure::usage(format!("the host name `{host}` is not a valid node name")).hint("choose a name with `--name`")
    })
}

/// Reports that the node is ready. The join command goes to standard output, the rest to standard error.
fn announce(ready: &Ready) {
    let Ready { name, listen, api_socket, http, proxy, origin } = ready;
    let and = http.map(|address| format!(" and https://{address}")).unwrap_or_default();
    note(format!("node `{name}` is listening on {listen}; API at {}{and}", api_socket.display()));
    let ingress = [proxy.http.map(|at| format!("http://{at}")), proxy.https.map(|at| format!("https://{at}"))];
    if proxy.is_ingress() {
        note(format!("starting the ingress at {}", ingress.into_iter().flatten().collect::<Vec<_>>().join(" and ")));
    }
    match origin {
        // A journal is kept for long, and more users can read it than may add a node.
        Origin::Founded(_) if service_manager::logs_standard_output() => {
            note("created a new cluster; `narun ticket create` lets another host join it");
        }
        Origin::Founded(ticket) => {
            note("created a new cluster; within an hour, up to ten hosts can join it with:");
            let mut output = crate::console::output::Output::standard();
            // Ignore write errors: `narun ticket create` can make another ticket.
            let _ = output.bytes(format!("narun join {ticket}\n")).and_then(|()| output.flush());
        }
        Origin::Joined => note("joined the cluster; from now on, run this node with plain `narun start`"),
        Origin::Resumed => {}
    }
}

/// A node to run.
enum Node {
    Start(StartOptions),
    Join(JoinOptions),
}

impl Node {
    fn options(&self) -> &StartOptions {
        match self {
            Self::Start(options) | Self::Join(JoinOptions { start: options, .. }) => options,
        }
    }
}

fn run_node(node: Node, arrival: Arrival) -> Result<(), Failure> {
    let StartOptions { data_dir, api_socket, .. } = node.options();
    let process = Process::new(data_dir, api_socket.clone(), arrival).map_err(Failure::failed)?;
    let said = std::env::var("NARUN_LOG").ok().filter(|said| !said.trim().is_empty());
    let filter = said.as_deref().map_or(Ok(None), |said| log_filter(said).map(Some));
    let shown = match &filter {
        Ok(Some(filter)) => filter.clone(),
        _ => log_filter(LOG_DEFAULT).expect("the default is a filter"),
    };
    let ansi = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let log = node.options().log.clone();
    // Initialization fails only in tests, where a subscriber may already be installed.
    let _ = registry()
        .with(
            fmt::layer()
                .with_writer(log.clone())
                .with_ansi(ansi)
                .with_filter(narun_node::log_level::replaceable(shown)),
        )
        .try_init();
    if let Err(wrong) = filter {
        tracing::warn!("NARUN_LOG: {wrong}; using the default log level");
    }
    if let Err(error) = host::prepare_process() {
        tracing::warn!(%error, "cannot set up the process: the open file limit may be low");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(wired(node, &process))));
    log.flush();
    let successor = match ended {
        Ok(Ok(None)) => return Ok(()),
        Ok(Ok(Some(successor))) => successor,
        Ok(Err(error)) if process.is_on_trial() => Successor::Previous { reason: error.to_string() },
        Ok(Err(error)) => return Err(Failure::failed(error)),
        Err(_) if process.is_on_trial() => Successor::Previous { reason: "it panicked".to_owned() },
        Err(panic) => resume_unwind(panic),
    };
    Err(Failure::failed(process.replace(&successor)))
}

/// Parses `NARUN_LOG`: a level, or per-module levels such as `info,openraft=debug`.
fn log_filter(text: &str) -> Result<Targets, String> {
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty() && !word.contains('=')) {
        // An unknown level would otherwise be parsed as a module name.
        if word.parse::<LevelFilter>().is_err() {
            return Err(format!("invalid log level `{word}`: expected error, warn, info, debug or trace"));
        }
    }
    // In 0.12.1, the crates were modules of `narun`.
    let targets = text.replace("narun::node::run", "narun_daemon").replace("narun::", "narun_");
    targets.parse().map_err(|error| format!("`{text}`: {error}"))
}

/// The one place where the command line hands over to the node.
async fn wired(node: Node, process: &Process) -> Result<Option<Successor>, RunError> {
    match node {
        Node::Start(options) => narun_daemon::start(options, process).await,
        Node::Join(options) => narun_daemon::join(options, process).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_config(file: &Path) -> Result<NodeFile, Failure> {
        parse_config(file, &config_text(file)?)
    }

    #[test]
    fn addresses_and_labels_are_checked_by_form() {
        for good in ["10.0.0.1:7470", "host.example:1", "[::1]:7470", "localhost:0"] {
            assert_eq!(address("--listen", good).unwrap(), good);
        }
        for wrong in ["10.0.0.1", "10.0.0.1:", ":7470", "::1:7470x", "::1:80", "host:70000", "a b:1", "http://h:1"] {
            let failure = address("--listen", wrong).unwrap_err();
            assert_eq!(failure.code(), 2);
            assert!(failure.text().contains(wrong) && failure.text().contains("HOST:PORT"));
        }
        assert_eq!(label("zone=eu/a-1").unwrap(), ("zone".into(), "eu/a-1".into()));
        for wrong in ["zone", "=a", "a b=c", "zone=a=b", "zone=a b"] {
            assert!(label(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_peer_without_a_port_has_that_of_its_ticket() {
        let known = ["10.0.0.1:7480".to_owned(), "[fd00::1]:7480".to_owned()];
        for (peer, expected) in [
            ("n1", "n1:7480"),
            ("n1.example", "n1.example:7480"),
            ("10.0.0.9", "10.0.0.9:7480"),
            ("fd00::1:80", "[fd00::1:80]:7480"),
            ("[::1]", "[::1]:7480"),
            ("[::1]:80", "[::1]:80"),
            ("n1:80", "n1:80"),
        ] {
            assert_eq!(peer_addresses(peer, &known).unwrap(), [expected]);
        }
        assert_eq!(peer_addresses("n1", &[]).unwrap(), ["n1:7470"]);
        for wrong in ["", "n1:", "n1:70000", "[n1]", "a b", "http://n1"] {
            assert_eq!(peer_addresses(wrong, &known).unwrap_err().code(), 2, "{wrong}");
        }
    }

    #[test]
    fn a_log_level_is_known_or_refused() {
        for known in ["info", "DEBUG", "warn,openraft=error", LOG_DEFAULT] {
            assert!(log_filter(known).is_ok(), "{known}");
        }
        assert!(log_filter("info").unwrap().would_enable("narun", &tracing::Level::INFO));
        assert!(log_filter("narun::gossip=debug").unwrap().would_enable("narun_gossip::join", &tracing::Level::DEBUG));
        for wrong in ["loud", "info,warning", "narun=loud"] {
            assert!(log_filter(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_configuration_has_known_keys_only() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.yaml");
        std::fs::write(&file, "name: n1\nlisten: 10.0.0.1:7470\nlabels: {zone: a}\n").unwrap();
        let config = read_config(&file).unwrap();
        assert_eq!((config.name.as_deref(), config.labels["zone"].as_str()), (Some("n1"), "a"));
        std::fs::write(&file, "nmae: n1\n").unwrap();
        let told = read_config(&file).unwrap_err().text();
        assert!(told.contains("`nmae`: unknown field; did you mean `name`?"), "{told}");
        std::fs::write(&file, "").unwrap();
        assert!(read_config(&file).unwrap_err().text().contains("it is empty"));
    }

    #[test]
    fn a_label_is_given_once() {
        let host = |label: &[&str]| Host { label: label.iter().map(ToString::to_string).collect(), ..Host::default() };
        let told = host(&["zone=a", "zone=b"]).options(&Connection::default()).unwrap_err().text();
        assert!(told.contains("`zone` is given twice"), "{told}");
        let labels = host(&["zone=a", "rack=1"]).options(&Connection::default()).unwrap().labels;
        assert_eq!((labels["zone"].as_str(), labels["rack"].as_str()), ("a", "1"));
    }

    #[test]
    fn a_configuration_is_read_as_specifications_are() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.yaml");
        std::fs::write(&file, "\u{feff}name: n1\r\nlabels: {rack: 012, gpu: }\r\ndata_dir: ~/narun\r\n---\r\n")
            .unwrap();
        let config = read_config(&file).unwrap();
        assert_eq!((config.name.as_deref(), config.data_dir.as_deref()), (Some("n1"), Some("~/narun")));
        assert_eq!((config.labels["rack"].as_str(), config.labels["gpu"].as_str()), ("012", ""));
        std::fs::write(&file, "name: n1\nlabels: {zone: a, zone: b}\nadvertise: 10.0.0.1:7470\n").unwrap();
        let told = read_config(&file).unwrap_err().text();
        assert!(told.contains("`labels.zone`: given twice") && told.contains("`advertise`: found text"), "{told}");
    }
}
