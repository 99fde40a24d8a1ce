//! `narun compat k1s`: the client and the server of k1s. Wiring.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{ArgAction, Parser, ValueEnum};
use serde_json::{Value, json};

use narun_compat::k1s::{self, NewJob, PORT};
use narun_compat::origin::Origin;

use super::{Listener, only_user};
use crate::connection::Connection;
use crate::console::escape;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::local::input_file::{self, shown};

/// The size limit of a configuration file, which holds one number.
const CONFIG_LEN_MAX: u64 = 64 << 10;

/// Send a command of k1s, and print the response
///
/// Without --host and --port, the command goes to narun's node, and needs no listener. `narun compat k1s server` runs
/// a listener.
#[derive(Parser, Debug)]
#[command(name = "k1s", bin_name = "narun compat k1s", disable_help_flag = true)]
pub(super) struct K1s {
    /// Host of a listener
    #[arg(short = 'h', long)]
    host: Option<String>,
    /// Port of a listener [default with --host: 4567]
    #[arg(short = 'p', long)]
    port: Option<u16>,
    /// Command to send
    #[arg(short = 'c', long)]
    command: Command,
    /// ID of the job
    #[arg(short = 'i', long)]
    #[arg(required_if_eq_any = ["get-job-by-id", "create-job", "kill-job", "delete-job"].map(|it| ("command", it)))]
    id: Option<String>,
    /// User to run the job as [default: the token's user, or the node's]
    #[arg(short = 'u', long = "asUser", value_name = "USER")]
    as_user: Option<String>,
    /// Type of the job
    #[arg(short = 't', long = "type", value_parser = ["one-time", "periodic", "continuous"])]
    #[arg(value_name = "TYPE", required_if_eq("command", "create-job"))]
    kind: Option<String>,
    /// Program to run
    #[arg(short = 'x', long, value_name = "PATH", required_if_eq("command", "create-job"))]
    executable: Option<String>,
    /// Arguments, separated by spaces
    #[arg(short = 'a', long, value_name = "TEXT", allow_hyphen_values = true)]
    arguments: Option<String>,
    /// Working directory
    #[arg(short = 'w', long = "workingDirectory", value_name = "PATH")]
    working_directory: Option<String>,
    /// Environment variables, separated by commas; can be repeated
    #[arg(short = 'e', long, value_name = "NAME=VALUE", value_delimiter = ',', value_parser = super::pair)]
    environment: Vec<(String, String)>,
    /// Interval of a periodic job, in seconds
    #[arg(short = 'r', long, value_name = "SECONDS", required_if_eq("kind", "periodic"))]
    period: Option<u64>,
    /// Restarts of a continuous job after consecutive failures; -1 means no limit [default: 5]
    #[arg(short = 'm', long = "maxRetry", value_name = "N", allow_hyphen_values = true)]
    max_retry: Option<i64>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Command {
    GetAllJobs,
    GetJobById,
    CreateJob,
    KillJob,
    DeleteJob,
}

impl K1s {
    pub(super) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (host, port) = (self.host.clone(), self.port);
        let request = self.request();
        let response = if host.is_some() || port.is_some() {
            let (host, port) = (host.as_deref().unwrap_or("127.0.0.1"), port.unwrap_or(PORT));
            let response = k1s::send(host, port, &request).await;
            response.map_err(|error| Failure::failed(format!("no response from {host}:{port}: {error}")))?
        } else {
            let client = connection.client()?;
            let user = only_user(&client).await?;
            k1s::K1s::new(client, Origin::CommandLine, user).respond(&request).await
        };
        output.bytes(escape::json(&response).as_bytes())
    }

    fn request(self) -> Value {
        let command = match self.command {
            Command::GetAllJobs => "getAllJobs",
            Command::GetJobById => "getJobById",
            Command::KillJob => "killJob",
            Command::DeleteJob => "deleteJob",
            Command::CreateJob => {
                let job = NewJob {
                    id: self.id,
                    as_user: self.as_user,
                    kind: self.kind,
                    executable: self.executable,
                    arguments: self.arguments.map(|text| text.split_whitespace().map(str::to_owned).collect()),
                    working_directory: self.working_directory,
                    environment: Some(BTreeMap::from_iter(self.environment)),
                    period_in_seconds: self.period,
                    max_retry: self.max_retry,
                };
                return json!({ "command": "createJob", "job": job });
            }
        };
        json!({ "command": command, "jobId": self.id })
    }
}

/// Serve the protocol of k1s, without authentication
#[derive(Parser, Debug)]
#[command(name = "server", bin_name = "narun compat k1s server")]
pub(super) struct Server {
    /// TOML file with `port` in the table `server` [default port: 4567]
    #[arg(short = 'c', long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind: IpAddr,
}

impl Server {
    pub(super) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        let port = self.config.as_deref().map(|file| {
            let port = input_file::read(file, CONFIG_LEN_MAX).and_then(|text| k1s::port_in(&text));
            port.map_err(|cause| Failure::usage(format!("cannot use configuration {}: {cause}", shown(file))))
        });
        let address = SocketAddr::new(self.bind, port.transpose()?.flatten().unwrap_or(PORT)).to_string();
        let Listener { socket, client, origin, user } = Listener::open(connection, &address, "k1s-*", true).await?;
        k1s::serve(socket, k1s::K1s::new(client, origin, Some(user))).await;
        Ok(())
    }
}
