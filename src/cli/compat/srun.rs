//! `narun compat srun`: srun's HTTP API without a token. Wiring.

use std::net::{IpAddr, SocketAddr};

use clap::Parser;

use narun_compat::http::Hostnames;

use super::Listener;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::note;

/// Serve srun's HTTP API, without authentication
#[derive(Parser, Debug)]
#[command(name = "srun", bin_name = "narun compat srun", version)]
pub(super) struct Srun {
    /// Port to listen on
    #[arg(long, env = "SRUN_PORT", default_value_t = 8000)]
    port: u16,
    /// Address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind: IpAddr,
    /// Name under which browsers reach the listener, or the origin of a page that may use it; can be repeated
    #[arg(long, value_name = "NAME")]
    hostname: Vec<String>,
    /// Where commands run: `local` (the node in NARUN_API), `any` or a node name
    #[arg(long, default_value = "local")]
    node: String,
    /// Ignored: the cluster stores the jobs
    #[arg(long, value_name = "FILE")]
    db: Option<String>,
    /// Ignored: the listener does not use the addresses of clients
    #[arg(long, value_name = "LIST")]
    trusted_proxies: Option<String>,
}

impl Srun {
    pub(super) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        for (name, _) in [("db", self.db), ("trusted-proxies", self.trusted_proxies)].iter().filter(|it| it.1.is_some())
        {
            note(format!("note: `-{name}` is ignored"));
        }
        let address = SocketAddr::new(self.bind, self.port).to_string();
        let Listener { socket, client, origin, .. } = Listener::open(connection, &address, "command", true).await?;
        narun_compat::srun::serve(socket, Hostnames(self.hostname), client, origin, self.node).await;
        Ok(())
    }
}

/// srun's long options have one dash.
pub(super) fn with_double_dashes(words: &[&str]) -> Vec<String> {
    let doubled = |word: &&str| match word.len() > 2 && word.starts_with('-') && !word.starts_with("--") {
        true => format!("-{word}"),
        false => (*word).to_owned(),
    };
    words.iter().map(doubled).collect()
}
