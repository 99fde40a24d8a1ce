//! `narun compat airunner rpc-server`. Wiring.

use std::path::PathBuf;

use clap::Args;

use narun_compat::airunner::{self, Cluster, PublicKey};
use narun_compat::http::{Hostnames, Tls};

use crate::compat::Listener;
use crate::connection::Connection;
use crate::console::failure::Failure;

/// Serve airunner's API for clients, by the Connect protocol and gRPC
#[derive(Args, Debug)]
pub(super) struct RpcServer {
    /// Address to listen on
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8993")]
    listen: String,
    /// Certificate chain, in PEM format [default: a self-signed certificate]
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Name under which clients reach the listener, or the origin of a page that may use it; can be repeated
    #[arg(long, value_name = "NAME")]
    hostname: Vec<String>,
    /// Require no JWT
    #[arg(long)]
    no_auth: bool,
    /// P-256 public key that JWTs are checked against, as text in PEM format
    #[arg(long, value_name = "PEM", env = "JWT_PUBLIC_KEY", hide_env_values = true, allow_hyphen_values = true)]
    #[arg(required_unless_present = "no_auth")]
    jwt_public_key: Option<String>,
    /// Check out a job's repository only if the request enables `git_clone`
    #[arg(long)]
    no_checkout: bool,
}

impl RpcServer {
    pub(super) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        let key = self.jwt_public_key.as_deref().filter(|_| !self.no_auth).map(PublicKey::from_pem).transpose();
        let key = key.map_err(|why| Failure::usage(format!("invalid JWT public key: {why}")))?;
        let tls = self.cert.zip(self.key).map_or_else(Tls::generate, |(chain, key)| Tls::read(&chain, &key));
        let tls = tls.map_err(Failure::failed)?;
        let Listener { socket, client, origin, user } =
            Listener::open(connection, &self.listen, "airunner", key.is_none()).await?;
        let cluster = Cluster { client, origin, user: Some(user), checks_out: !self.no_checkout };
        let hostnames = Hostnames([self.hostname, vec![self.listen]].concat());
        airunner::serve(socket, tls, hostnames, cluster, key).await;
        Ok(())
    }
}
