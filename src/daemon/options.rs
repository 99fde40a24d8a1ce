//! The node's start options, persisted so that a plain `narun start` reuses them. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use narun_blobs::limits::Limits;
use narun_engine::Stored;
use narun_engine::effect::{Change, Table};
use narun_node::config::{Dns, HTTP_DEFAULT, Http, LISTEN_DEFAULT, StartOptions};

use crate::proxy_options::KeptProxy;

/// The database row of the options.
const ROW: &[u8] = b"options";

/// The options that persist across restarts.
#[derive(Clone, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(crate) struct Options {
    /// The `HOST:PORT` to listen on. It is stored unresolved, because a name's address may change.
    #[n(0)]
    pub(crate) listen: String,
    /// The addresses to advertise. Empty means that the node detects them.
    #[n(1)]
    pub(crate) advertise: Vec<String>,
    #[n(2)]
    pub(crate) labels: BTreeMap<String, String>,
    /// The address of the DNS server, if it is enabled.
    #[n(3)]
    pub(crate) dns: Option<SocketAddr>,
    /// The maximum number of concurrent jobs. `None` means one per CPU, but at least [`SLOTS_MIN`].
    #[n(4)]
    slots: Option<u32>,
    /// The settings of the HTTPS listener.
    #[n(5)]
    #[cbor(default)]
    pub(crate) http: KeptHttp,
    /// The disk and bandwidth limits for blobs.
    #[n(6)]
    #[cbor(default)]
    pub(crate) limits: Limits,
    #[n(7)]
    #[cbor(default)]
    pub(crate) proxy: KeptProxy,
}

/// See [`Http`].
#[derive(Clone, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(crate) struct KeptHttp {
    /// `None` disables the listener.
    #[n(0)]
    pub(crate) address: Option<SocketAddr>,
    /// Whether a user chose the address, in which case a bind failure is an error.
    #[n(1)]
    pub(crate) is_chosen: bool,
    #[n(2)]
    pub(crate) allows_plain: bool,
    #[n(3)]
    pub(crate) certificate: Option<String>,
    #[n(4)]
    pub(crate) key: Option<String>,
    #[n(5)]
    pub(crate) proxies: Vec<String>,
}

impl Default for KeptHttp {
    fn default() -> Self {
        let (is_chosen, allows_plain, certificate, key) = (false, false, None, None);
        Self { address: Some(HTTP_DEFAULT), is_chosen, allows_plain, certificate, key, proxies: Vec::new() }
    }
}

impl KeptHttp {
    fn with(self, said: &Http) -> Self {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        // A key belongs to its certificate.
        let (certificate, key) = match &said.certificate {
            Some(path) if path.as_os_str().is_empty() => (None, None),
            Some(path) => (Some(text(path)), said.key.as_ref().map(text)),
            None => (self.certificate, self.key),
        };
        let (address, is_chosen) = match said.at {
            Some(Dns::At(address)) => (Some(address), true),
            Some(Dns::Off) => (None, true),
            None => (self.address, self.is_chosen),
        };
        let proxies = if said.proxies.is_empty() { self.proxies } else { said.proxies.clone() };
        Self {
            address,
            is_chosen,
            allows_plain: said.allows_plain.unwrap_or(self.allows_plain),
            certificate,
            key,
            proxies,
        }
    }
}

/// The minimum default number of concurrent jobs. Jobs often wait for a disk or a server, so even one CPU can serve
/// several.
pub const SLOTS_MIN: u32 = 4;

impl Options {
    /// Overlays the given options on the stored ones. Fails with the row's name if the row is corrupt.
    pub(crate) fn merge(stored: &Stored, said: &StartOptions) -> Result<Self, &'static str> {
        let before: Option<Self> = match stored.get(&(Table::Meta, ROW.to_vec())) {
            Some(row) => Some(minicbor::decode(row).map_err(|_| "the row `options` is corrupt")?),
            None => None,
        };
        let new = || {
            let (listen, labels) = (LISTEN_DEFAULT.to_owned(), BTreeMap::new());
            Self {
                listen,
                advertise: Vec::new(),
                labels,
                dns: None,
                slots: None,
                http: KeptHttp::default(),
                limits: Limits::default(),
                proxy: KeptProxy::default(),
            }
        };
        let Self { listen, advertise, labels, dns, slots, http, limits, proxy } = before.unwrap_or_else(new);
        Ok(Self {
            listen: said.listen.clone().unwrap_or(listen),
            advertise: if said.advertise.is_empty() { advertise } else { said.advertise.clone() },
            labels: if said.labels.is_empty() { labels } else { said.labels.clone() },
            dns: match said.dns {
                Some(Dns::At(address)) => Some(address),
                Some(Dns::Off) => None,
                None => dns,
            },
            slots: said.slots.or(slots),
            http: http.with(&said.http),
            limits: said.limits.or(limits),
            proxy: proxy.with(&said.proxy),
        })
    }

    /// The maximum number of concurrent jobs on a host with `cores` CPUs.
    pub(crate) fn slots(&self, cores: u32) -> u32 {
        self.slots.unwrap_or(cores.max(SLOTS_MIN))
    }

    /// Whether the node has run before.
    pub(crate) fn are_in(stored: &Stored) -> bool {
        stored.contains_key(&(Table::Meta, ROW.to_vec()))
    }

    /// Stores the bound port, which the system may have chosen, because other nodes remember it.
    pub(crate) fn set_port(&mut self, port: u16) {
        if let Some((host, _)) = self.listen.rsplit_once(':') {
            self.listen = format!("{host}:{port}");
        }
    }

    /// The port for other nodes.
    pub(crate) fn listen_port(&self) -> u16 {
        self.listen.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default()
    }

    /// Encodes the database row.
    pub(crate) fn row(&self) -> Change {
        let value = minicbor::to_vec(self).expect("encoding into memory cannot fail");
        Change { table: Table::Meta, key: ROW.to_vec(), value: Some(value) }
    }
}
