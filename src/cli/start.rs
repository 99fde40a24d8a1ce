//! `narun start` and `narun join`: running this host's node. Wiring.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, fmt, registry};

use crate::api::door::proxies::Proxy;
use crate::blobs::limits::{Limit, Limits};
use crate::crdt::node_settings::is_address;
use crate::crdt::ticket::Ticket;
use crate::ids::{NAME_LEN_MAX, NodeName};
use crate::node::config::{Dns, Http, JoinOptions, Origin, Ready, StartOptions};
use crate::node::host;
use crate::node::own_log::OwnLog;
use crate::node::run::{self, RunError};
use crate::spec::{NodeFile, SLOTS_MAX, check_label};

use super::confirm::ask;
use super::failure::Failure;
use super::home;
use super::output::note;
use super::reach::Reach;
use super::service_manager;
use super::spec::indented;
use super::written_file::{self, shown};

/// Longest configuration file: some labels and addresses.
const CONFIG_LEN_MAX: u64 = 64 * 1024;

/// What a node logs where `NARUN_LOG` does not say. Raft speaks of each vote, and warns ten times a second of a voter that is away: what
/// matters of that the ledger says itself.
const LOG_DEFAULT: &str = "info,openraft=error";

/// Run this host's node
///
/// In an empty data directory, starts a new cluster and prints the command that lets another host join. Otherwise
/// resumes as a member of its cluster. Runs until `narun stop` or Ctrl-C, which also end its instances, or SIGTERM,
/// which leaves them running.
///
/// If a node has lived in this directory and it is empty now, its disk is probably not mounted, and the start is
/// refused. To notice that, a node leaves the file `.NAME.narun` beside its data directory.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun start
  narun start --name n1 --listen 10.0.0.1:7470 --label zone=a --label disk=ssd
  narun start --config /etc/narun/node.yaml

The file of --config has the keys name, listen, advertise (a list), labels (a map), dns, slots, http, http_plain, http_certificate, http_key,
http_proxies (a list), store_limit, upload_limit, repair_limit and data_dir; options win over it.")]
pub(crate) struct Start {
    /// Start a new cluster although a node has lived here
    #[arg(long)]
    new_cluster: bool,
    #[command(flatten)]
    host: Host,
}

/// Join a cluster and run this host's node
///
/// Takes the ticket that `narun start` or `narun ticket create` printed on a member. Or takes that member's address,
/// with the ticket in --token or NARUN_TOKEN, or typed in. Afterwards plain `narun start` runs the node.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun join narun1abc...
  narun join 10.0.0.1:7470 --token narun1abc...
  narun join narun1abc... --no-start && systemctl enable --now narun
  NARUN_TOKEN=narun1abc... narun join 10.0.0.1:7470 --name n2")]
pub(crate) struct Join {
    /// The ticket, or the address of the member that made it
    #[arg(value_name = "TICKET | PEER")]
    target: String,
    /// The ticket, if TARGET is an address
    #[arg(long, value_name = "TICKET", env = "NARUN_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Exit once this host is a member: `narun start` or its service runs the node
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    host: Host,
}

/// What is said about this host's node.
#[derive(Args, Debug, Default)]
struct Host {
    /// The node's name [default: this host's name]
    #[arg(long)]
    name: Option<String>,
    /// Where to listen for other nodes, HOST:PORT [default: as before, at first [::]:7470]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Where others reach this node, HOST:PORT; can be repeated [default: detected]
    #[arg(long, value_name = "ADDR")]
    advertise: Vec<String>,
    /// Answer DNS for `SERVICE.narun` here, such as 127.0.0.1:5300; `off` ends that [default: as before, at first off]
    #[arg(long, value_name = "ADDR")]
    dns: Option<String>,
    /// How many jobs to run at the same time; 0 takes none [default: as before, at first one for each processor, at least 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=SLOTS_MAX as i64))]
    slots: Option<u32>,
    /// How much room binaries and files may take, such as 20GiB, or `off` [default: as before, at first off]
    #[arg(long, value_name = "SIZE")]
    store_limit: Option<String>,
    /// How fast to send them to other nodes, such as 100Mbit/s, or `off` [default: as before, at first off]
    #[arg(long, value_name = "RATE")]
    upload_limit: Option<String>,
    /// How fast to replace copies that were lost with another node, or `off` [default: as before, at first 10MiB/s]
    #[arg(long, value_name = "RATE")]
    repair_limit: Option<String>,
    /// Where to answer the API by HTTPS, such as 0.0.0.0:7471; `off` ends that [default: as before, at first 127.0.0.1:7471]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Answer other hosts by plain HTTP, too: everybody on the way can read tokens then [default: as before, at first false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    http_plain: Option<bool>,
    /// The certificate for HTTPS with those that vouch for it, PEM; '' is the node's own [default: as before, at first the node's own]
    #[arg(long, value_name = "FILE")]
    http_certificate: Option<PathBuf>,
    /// The key of that certificate, if it stands in a file of its own
    #[arg(long, value_name = "FILE", requires = "http_certificate")]
    http_key: Option<PathBuf>,
    /// A proxy, or a network of them, that says who has asked it: X-Forwarded-For; can be repeated [default: as before, at first none]
    #[arg(long, value_name = "ADDR")]
    http_proxy: Vec<String>,
    /// A label of this node, for placement; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// A file with these settings, YAML or JSON; `-` is standard input
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Start {
    pub(crate) fn run(self, reach: &Reach) -> Result<(), Failure> {
        let options = StartOptions { begins_cluster: self.new_cluster, ..self.host.options(reach)? };
        run_node(Node::Start(options))
    }
}

impl Join {
    pub(crate) fn run(self, reach: &Reach) -> Result<(), Failure> {
        let ticket = self.ticket()?;
        let mut start = self.host.options(reach)?;
        if self.no_start {
            start.announce = Box::new(|ready| {
                announce(ready);
                // Its keeper ends too: the next one belongs to the service.
                let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGINT);
            });
        }
        run_node(Node::Join(JoinOptions { start, ticket }))
    }

    fn ticket(&self) -> Result<Ticket, Failure> {
        if !self.target.contains(':') {
            return self.target.parse().map_err(|error| {
                Failure::usage(error).hint("give a ticket, or a member's address as HOST:PORT with `--token TICKET`")
            });
        }
        let peer = address("join", &self.target)?;
        let token = match &self.token {
            Some(token) => token.clone(),
            None if io::stdin().is_terminal() => {
                ask(&mut io::stdin().lock(), &mut io::stderr(), &format!("The ticket of {peer}: "))?
            }
            None => {
                return Err(Failure::usage(format!("`narun join {peer}` needs the ticket of that member"))
                    .hint("`narun ticket create` makes one there; give it with --token or NARUN_TOKEN"));
            }
        };
        let mut ticket: Ticket = token.parse().map_err(Failure::usage)?;
        // What the user says is tried first: the ticket may name addresses that cannot be reached from here.
        ticket.addresses.retain(|known| *known != peer);
        ticket.addresses.insert(0, peer);
        Ok(ticket)
    }
}

impl Host {
    fn options(self, reach: &Reach) -> Result<StartOptions, Failure> {
        if reach.timeout().is_some() {
            return Err(Failure::usage(
                "`--timeout` is for commands that wait for an answer; a node runs until it is stopped",
            ));
        }
        if reach.wants_json() {
            return Err(Failure::usage("`--output json` is for commands that print results; a node writes a log"));
        }
        let file = self.config.as_deref().map(read_config).transpose()?.unwrap_or_default();
        let name = match self.name.or(file.name) {
            Some(text) => Some(NodeName::new(&text).map_err(|error| Failure::usage(format!("`--name`: {error}")))?),
            None => None,
        };
        let listen = self.listen.or(file.listen).map(|text| address("--listen", &text)).transpose()?;
        let advertise = if self.advertise.is_empty() { file.advertise } else { self.advertise };
        let mut labels = file.labels;
        for (key, value) in &labels {
            check_label(key, value)
                .map_err(|wrong| Failure::usage(format!("`labels` of the configuration: {wrong}")))?;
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
            proxy.parse::<Proxy>().map_err(|wrong| Failure::usage(format!("`--http-proxy`: {wrong}")))?;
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
            // A file that one names speaks louder than the default, and lower than the command line and the environment.
            data_dir: match file.data_dir {
                Some(dir) if !reach.names_data_dir() => home::expanded(dir.into()),
                _ => reach.data_dir()?,
            },
            name,
            name_default: host_name()?,
            listen,
            advertise: advertise.iter().map(|text| address("--advertise", text)).collect::<Result<_, _>>()?,
            labels,
            dns: self.dns.or(file.dns).as_deref().map(|text| answer_at("--dns", text)).transpose()?,
            http,
            slots: self.slots.or(file.slots),
            limits: Limits {
                store: limit("store", self.store_limit, file.store_limit, Limit::size)?,
                upload: limit("upload", self.upload_limit, file.upload_limit, Limit::rate)?,
                repair: limit("repair", self.repair_limit, file.repair_limit, Limit::rate)?,
            },
            begins_cluster: false,
            api_socket: reach.own_socket()?,
            // In a thread: a terminal that was stopped (Ctrl-S) holds up whoever writes to it.
            announce: Box::new(|ready| {
                service_manager::tell_ready();
                let ready = ready.clone();
                drop(std::thread::spawn(move || announce(&ready)));
            }),
            log: OwnLog::on_standard_error(),
        })
    }
}

/// `HOST:PORT`, checked as far as can be without looking a name up.
fn address(option: &str, text: &str) -> Result<String, Failure> {
    let wrong = || {
        Failure::usage(format!("`{option}`: `{text}` is no address; write it as HOST:PORT, such as `10.0.0.1:7470`"))
    };
    if is_address(text) { Ok(text.to_owned()) } else { Err(wrong()) }
}

fn limit(
    name: &str,
    given: Option<String>,
    configured: Option<String>,
    parse: fn(&str) -> Result<Limit, String>,
) -> Result<Option<Limit>, Failure> {
    let place =
        if given.is_some() { format!("`--{name}-limit`") } else { format!("`{name}_limit` of the configuration") };
    given.or(configured).as_deref().map(parse).transpose().map_err(|wrong| Failure::usage(format!("{place}: {wrong}")))
}

fn answer_at(option: &str, text: &str) -> Result<Dns, Failure> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(Dns::Off);
    }
    text.parse().map(Dns::At).map_err(|_| {
        Failure::usage(format!(
            "`{option}`: `{text}` is no address with a port; give one such as `127.0.0.1:5300`, or `off`"
        ))
    })
}

/// The node remembers it, and may be started elsewhere.
fn absolute(path: PathBuf) -> Result<PathBuf, Failure> {
    if path.as_os_str().is_empty() {
        return Ok(path);
    }
    let path = home::expanded(path);
    std::path::absolute(&path).map_err(|error| Failure::usage(format!("cannot use `{}`: {error}", path.display())))
}

fn label(text: &str) -> Result<(String, String), Failure> {
    let Some((key, value)) = text.split_once('=') else {
        return Err(Failure::usage(format!("`--label`: `{text}` is no label; write it as KEY=VALUE")));
    };
    check_label(key, value).map_err(|wrong| Failure::usage(format!("`--label`: {wrong}")))?;
    Ok((key.to_owned(), value.to_owned()))
}

fn read_config(file: &Path) -> Result<NodeFile, Failure> {
    let cannot = |cause: String| Failure::usage(format!("cannot use configuration {}: {cause}", shown(file)));
    let text = written_file::read(file, CONFIG_LEN_MAX).map_err(cannot)?;
    NodeFile::parse(&text).map_err(|mistakes| match mistakes.iter().count() {
        1 => cannot(mistakes.to_string()),
        _ => cannot(format!("\n{}", indented(&mistakes))),
    })
}

/// This host's name, made a node's name: what stands before the first dot, in small letters, `-` for all that a name cannot hold.
fn host_name() -> Result<NodeName, Failure> {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    name_of_host(&host).ok_or_else(|| {
        Failure::usage(format!("this host's name, `{host}`, cannot name a node")).hint("give one with `--name`")
    })
}

fn name_of_host(host: &str) -> Option<NodeName> {
    let first = host.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let fit = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '-' };
    let name: String = first.chars().map(fit).take(NAME_LEN_MAX).collect();
    NodeName::new(name.trim_matches(['-', '_'])).ok()
}

/// Says that the node serves: the join line is a result, the rest is for the eye.
fn announce(ready: &Ready) {
    let Ready { name, listen, api_socket, http, origin } = ready;
    let and = http.map(|address| format!(" and at https://{address}")).unwrap_or_default();
    note(format!("node `{name}` listens at {listen}; its API answers at {}{and}", api_socket.display()));
    match origin {
        Origin::Founded(ticket) => {
            note("a new cluster begins here; on another host, join it with:");
            let mut output = super::output::Output::standard();
            // Nobody need read it: `narun ticket create` makes another.
            let _ = output.bytes(format!("narun join {ticket}\n")).and_then(|()| output.flush());
        }
        Origin::Joined => note("this node is a member of the cluster now; from here on, plain `narun start` runs it"),
        Origin::Resumed => {}
    }
}

/// A node to run.
enum Node {
    Start(StartOptions),
    Join(JoinOptions),
}

impl Node {
    fn log(&self) -> &OwnLog {
        match self {
            Self::Start(options) | Self::Join(JoinOptions { start: options, .. }) => &options.log,
        }
    }
}

fn run_node(node: Node) -> Result<(), Failure> {
    let said = std::env::var("NARUN_LOG").ok().filter(|said| !said.trim().is_empty());
    let filter = said.as_deref().map_or(Ok(None), |said| log_filter(said).map(Some));
    let shown = match &filter {
        Ok(Some(filter)) => filter.clone(),
        _ => log_filter(LOG_DEFAULT).expect("the default is a filter"),
    };
    let ansi = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let log = node.log().clone();
    // A second subscriber can only be there in tests.
    let _ = registry().with(fmt::layer().with_writer(log.clone()).with_ansi(ansi).with_filter(shown)).try_init();
    if let Err(wrong) = filter {
        tracing::warn!("NARUN_LOG: {wrong}; the log shows what it does without it");
    }
    if let Err(error) = host::prepare_process() {
        tracing::warn!(%error, "cannot set up the process: the limit of open files may be low");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let ended = runtime.block_on(wired(node)).map_err(Failure::failed);
    log.flush();
    ended
}

/// What `NARUN_LOG` says: a level, or levels of parts of the program (`info,openraft=debug`).
fn log_filter(text: &str) -> Result<Targets, String> {
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty() && !word.contains('=')) {
        // A level that nobody knows would be taken for a part of the program.
        if word.parse::<LevelFilter>().is_err() {
            return Err(format!("`{word}` is no level; it is error, warn, info, debug or trace"));
        }
    }
    text.parse().map_err(|error| format!("`{text}`: {error}"))
}

/// The one place where the command line hands over to the node.
async fn wired(node: Node) -> Result<(), RunError> {
    match node {
        Node::Start(options) => run::start(options).await,
        Node::Join(options) => run::join(options).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_names_its_node() {
        for (host, name) in [
            ("vm", Some("vm")),
            ("Web-01.example.org", Some("web-01")),
            ("höst", Some("h-st")),
            ("-x-", Some("x")),
            ("", None),
            ("...", None),
            ("local", None),
        ] {
            assert_eq!(name_of_host(host).map(|name| name.to_string()).as_deref(), name, "{host}");
        }
        assert_eq!(name_of_host(&"x".repeat(300)).unwrap().as_str().len(), NAME_LEN_MAX);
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
    fn a_log_level_is_known_or_refused() {
        for known in ["info", "DEBUG", "warn,openraft=error", LOG_DEFAULT] {
            assert!(log_filter(known).is_ok(), "{known}");
        }
        assert!(log_filter("info").unwrap().would_enable("narun", &tracing::Level::INFO));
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
        let told = host(&["zone=a", "zone=b"]).options(&Reach::default()).unwrap_err().text();
        assert!(told.contains("`zone` is given twice"), "{told}");
        let labels = host(&["zone=a", "rack=1"]).options(&Reach::default()).unwrap().labels;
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
