//! `narun compat airunner`: the commands of airunner's client and server. Wiring.

mod list;
mod monitor;
mod server;
mod submit;

use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use narun_compat::airunner::{Calls, Cluster, Server, Status, issue_token};
use narun_compat::origin::Origin;
use narun_spec::queue_labels;
use narun_sys::clock;

use super::only_user;
use crate::connection::Connection;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::jobs::queue_limit;

/// Run a command of airunner
#[derive(Parser, Debug)]
#[command(name = "airunner", bin_name = "narun compat airunner", version)]
pub(super) struct Airunner {
    /// URL of a listener; without it, the command goes to narun's node
    #[arg(long, global = true, value_name = "URL")]
    server: Option<String>,
    /// JWT for the listener
    #[arg(long, global = true, env = "AIRUNNER_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Ignored
    #[arg(long, global = true, hide = true, aliases = ["dev", "verbose"], action = clap::ArgAction::Count)]
    debug: u8,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    #[command(flatten)]
    Call(Call),
    Token(Token),
    Worker(Worker),
    RpcServer(server::RpcServer),
}

#[derive(Subcommand, Debug)]
enum Call {
    Submit(Box<submit::Submit>),
    Monitor(monitor::Monitor),
    List(list::List),
}

impl Airunner {
    pub(super) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match (self.command, self.server) {
            (Command::Call(call), Some(url)) => call.run(&Server { url, token: self.token }, output).await,
            (Command::Call(call), None) => {
                let client = connection.client()?;
                let user = only_user(&client).await?;
                call.run(&Cluster { client, origin: Origin::CommandLine, user, checks_out: true }, output).await
            }
            (Command::Token(token), _) => token.run(output),
            (Command::Worker(worker), _) => worker.run(connection).await,
            (Command::RpcServer(server), _) => server.run(connection).await,
        }
    }
}

impl Call {
    async fn run(self, calls: &impl Calls, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Submit(submit) => submit.run(calls, output).await,
            Self::Monitor(monitor) => monitor.run(calls, output).await,
            Self::List(list) => list.run(calls, output).await,
        }
    }
}

/// Waits for a call.
async fn within<T>(longest: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    let late = |_| Failure::failed(format!("no response within {}", words::span(longest)));
    tokio::time::timeout(longest, call).await.map_err(late)?.map_err(failure)
}

fn failure(status: Status) -> Failure {
    Failure::failed(one_line(&status.message))
}

/// Print a JWT for a listener
#[derive(Args, Debug)]
struct Token {
    /// Who the token is for
    #[arg(long)]
    subject: String,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = words::duration)]
    ttl: Duration,
    /// P-256 private key, as text in PEM format
    #[arg(long, value_name = "PEM", env = "JWT_SIGNING_KEY", hide_env_values = true, allow_hyphen_values = true)]
    signing_key: String,
}

impl Token {
    fn run(self, output: &mut Output) -> Result<(), Failure> {
        let now = clock::since_epoch();
        let token = issue_token(&self.signing_key, &self.subject, now, self.ttl);
        output.bytes(token.map_err(|why| Failure::usage(format!("invalid signing key: {why}")))? + "\n")
    }
}

/// Make this host's node serve a queue, and wait until interrupted
///
/// The node runs the jobs, whether or not this command is running. A node serves all queues, unless `narun queue limit`
/// has limited it; this command then adds the queue to its list.
#[derive(Args, Debug)]
struct Worker {
    /// Name of the queue
    #[arg(long, default_value = "default")]
    queue: String,
    /// Ignored
    #[arg(long, hide = true)]
    client_timeout: Option<String>,
    /// Ignored
    #[arg(long, hide = true)]
    visibility_timeout: Option<String>,
}

impl Worker {
    async fn run(self, connection: &Connection) -> Result<(), Failure> {
        let client = connection.client()?;
        let node = client.nodes().await?.into_iter().find(|node| node.is_me);
        let node = node.ok_or_else(|| Failure::failed("the node is not a member of a cluster"))?;
        let mut queues: Vec<String> = queue_labels::queues(&node.labels).into_iter().map(str::to_owned).collect();
        if !queues.is_empty() && !queues.contains(&self.queue) {
            queues.push(self.queue.clone());
            queue_limit::limit(&client, &node.name, &queues).await?;
        }
        note(format!("node `{}` runs the jobs of the queue `{}`; this process is not needed", node.name, self.queue));
        // A process manager would treat an exit as a failure.
        std::future::pending().await
    }
}
