//! The command-line interface: arguments, tables and exit codes. Wiring; the pure parts are in separate files.
//!
//! Commands are grouped by subject, with one file per noun. Each command builds a request, sends it to a node and
//! prints the response. Arguments are validated before any node is contacted. Only results go to standard output;
//! everything else goes to standard error. Pure functions format tables and JSON from the API's wire types. That output
//! is a contract: columns and keys may be added, but never renamed.
//!
//! Exit codes: 0 success, 1 refused or failed, 2 usage error, 3 no node reachable.

pub(crate) mod access;
mod app;
pub(crate) mod cluster;
mod connection;
pub(crate) mod console;
mod convert;
mod cron;
pub(crate) mod data;
mod deploy;
mod job;
pub(crate) mod local;
pub(crate) mod monitoring;
mod route;
mod service;
pub(crate) mod syntax;
mod workflow;

#[cfg(test)]
mod tests;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use narun_core::traffic::PROXY_COMMAND;
use narun_spec::workflow::STEP_COMMAND;
use narun_workflow::run_step;

use access::{audit, token, ui};
use cluster::{keeper, ledger, node, remove, start, stop, ticket};
use connection::Connection;
use console::failure::Failure;
use console::output::Output;
use data::{backup, certificate, export, files, image, import, secret, volume};
use deploy::spec;
use job::queue;
use monitoring::{events, status, why};
use service::{exec, logs};
use syntax::{complete, completion, dashes, man, mistyped};

const ABOUT: &str = "Run services and scheduled jobs on your own machines, without a broker or a control plane";

const AFTER_LONG_HELP: &str = "\
Exit codes:
  0  success
  1  the request was refused or failed
  2  invalid command line
  3  no node is reachable

Environment:
  NARUN_API       the node to connect to (same as --api)
  NARUN_TOKEN     the token for that node (same as --token)
  NARUN_DATA_DIR  the data directory (same as --data-dir)
  NARUN_LOG       the log level of `start` and `join`: error, warn, info (default), debug, trace
  NO_COLOR        disables coloured output

Examples:
  narun start                                      start a single-node cluster on this host
  narun join narun1abc...                          join the cluster from another host
  narun deploy --name web --tag v1 ./web           run a program
  narun up                                         deploy the app in this folder
  narun service list                               list services and where they run
  narun logs web -f                                follow a service's output from all nodes";

/// The whole command line.
#[derive(Parser, Debug)]
#[command(name = "narun", version, about = ABOUT, after_long_help = AFTER_LONG_HELP, propagate_version = true)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Start(start::Start),
    Join(start::Join),
    Stop(stop::Stop),
    Leave(remove::Leave),
    Backup(backup::Backup),
    Restore(backup::Restore),
    Export(export::Export),
    Import(import::Import),
    /// Manage tickets, which let new nodes join
    #[command(subcommand)]
    Ticket(ticket::Ticket),
    /// Manage API tokens for remote access
    #[command(subcommand, alias = "tokens")]
    Token(token::Token),
    /// Manage the nodes of the cluster
    #[command(subcommand)]
    Node(node::Node),
    Ui(ui::Ui),
    Status(status::Status),
    Why(why::Why),
    Up(app::up::Up),
    Down(app::Down),
    /// List, inspect and roll back apps
    #[command(subcommand, alias = "apps")]
    App(app::App),
    Deploy(Box<deploy::Deploy>),
    /// List, inspect, scale, restart and delete services
    #[command(subcommand)]
    Service(service::Service),
    Rebalance(service::rebalance::Rebalance),
    /// List the routes from host names to services
    #[command(subcommand, alias = "routes")]
    Route(route::Route),
    /// List and renew the certificates of routes, and choose their CA
    #[command(subcommand, alias = "certificates")]
    Certificate(certificate::Certificate),
    /// Manage schedules: due times, runs and history
    #[command(subcommand)]
    Cron(cron::Cron),
    /// Run and manage one-off jobs
    #[command(subcommand, alias = "jobs")]
    Job(job::Job),
    /// Manage job queues
    #[command(subcommand, alias = "queues")]
    Queue(queue::Queue),
    /// Manage workflows: multi-step pipelines with approvals
    #[command(subcommand, alias = "workflows")]
    Workflow(Box<workflow::Workflow>),
    /// Recover the ledger, the consensus log of cron runs and jobs
    #[command(subcommand)]
    Ledger(ledger::Ledger),
    #[command(name = "list-images")]
    ListImages(image::List),
    /// Manage the logins for registries of container images
    #[command(subcommand, alias = "registries")]
    Registry(data::registry::Registry),
    /// Load, inspect and clean up stored binaries and container images
    #[command(subcommand, alias = "images")]
    Image(image::Image),
    /// Manage shared files and directories for programs
    #[command(subcommand, alias = "file")]
    Files(files::Files),
    /// Manage secrets, such as passwords, keys and certificates
    #[command(subcommand, alias = "secrets")]
    Secret(secret::Secret),
    /// Manage volumes, the persistent directories of instances
    #[command(subcommand, alias = "volumes")]
    Volume(volume::Volume),
    Logs(Box<logs::Logs>),
    Exec(exec::Exec),
    #[command(alias = "event")]
    Events(events::Events),
    Audit(audit::Audit),
    /// Check specification files
    #[command(subcommand)]
    Spec(spec::Spec),
    Convert(convert::Convert),
    Completion(completion::Completion),
    Man(man::Man),
    /// Print shell completion candidates
    #[command(hide = true)]
    Complete(complete::Complete),
    /// Run a node's keeper
    #[command(hide = true)]
    Keeper(keeper::Keeper),
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let words: Vec<std::ffi::OsString> = std::env::args_os().collect();
    // This runs for every workflow step, so skip clap to start faster. Only `run_step` parses the remaining arguments.
    if words.get(1).is_some_and(|word| word == STEP_COMMAND) {
        return ExitCode::from(run_step(&words[2..]));
    }
    if let [_, command, key, socket] = &words[..]
        && command == PROXY_COMMAND
    {
        return narun_proxy::main(&key.to_string_lossy(), socket.as_ref());
    }
    let mut output = Output::standard();
    let done = match parse(words) {
        Ok(cli) => {
            output.json = cli.connection.wants_json();
            cli.run(&mut output)
        }
        Err(failure) => Err(failure),
    };
    let done = done.and_then(|()| output.flush());
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            narun_workflow::tell_cause(&failure.message());
            failure.report()
        }
    }
}

/// Parses a command line. Help and version output are returned as failures with exit code 0.
fn parse(words: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>) -> Result<Cli, Failure> {
    let mut words: Vec<std::ffi::OsString> = words.into_iter().map(Into::into).collect();
    let mut matches = Cli::command().try_get_matches_from(&words);
    if matches.as_ref().is_err_and(clap::Error::use_stderr) {
        let mut command = Cli::command();
        command.build();
        if let Some(doubled) = dashes::doubled(&command, &words) {
            matches = Cli::command().try_get_matches_from(&doubled);
            words = doubled;
        }
    }
    let cli = matches
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .map_err(|error| mistyped::explained(&Cli::command(), error, &words))?;
    cli.connection.ignore_broker();
    Ok(cli)
}

impl Cli {
    fn run(self, output: &mut Output) -> Result<(), Failure> {
        // These commands do not use the client's async runtime. The keeper must be single-threaded, and a node creates
        // its own runtime.
        match self.command {
            Command::Keeper(keeper) => return keeper.run(&self.connection),
            Command::Start(start) => return start.run(&self.connection),
            Command::Join(join) => return join.run(&self.connection),
            Command::Completion(completion) => return completion.run(output),
            Command::Man(man) => return man.run(output),
            Command::Spec(spec) => return spec.run(output),
            Command::Convert(convert) => return convert.run(output),
            Command::Ledger(ledger) => return ledger.run(&self.connection, output),
            Command::Restore(restore) => return restore.run(&self.connection, output),
            Command::Workflow(workflow) if workflow.is_local() => return workflow.run_local(output),
            _ => {}
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
        runtime.block_on(self.ask(output))
    }

    /// Runs a command that talks to a node.
    async fn ask(self, output: &mut Output) -> Result<(), Failure> {
        let connection = &self.connection;
        match self.command {
            Command::Stop(stop) => stop.run(connection, output).await,
            Command::Leave(leave) => leave.run(connection, output).await,
            Command::Backup(backup) => backup.run(connection, output).await,
            Command::Export(export) => export.run(connection, output).await,
            Command::Import(import) => import.run(connection, output).await,
            Command::Ticket(ticket) => ticket.run(connection, output).await,
            Command::Token(token) => token.run(connection, output).await,
            Command::Events(events) => events.run(connection, output).await,
            Command::Audit(audit) => audit.run(connection, output).await,
            Command::Node(node) => node.run(connection, output).await,
            Command::Ui(ui) => ui.run(connection, output).await,
            Command::Status(status) => status.run(connection, output).await,
            Command::Why(why) => why.run(connection, output).await,
            Command::Up(up) => up.run(connection, output).await,
            Command::Down(down) => down.run(connection, output).await,
            Command::App(app) => app.run(connection, output).await,
            Command::Deploy(deploy) => deploy.run(connection, output).await,
            Command::Service(service) => service.run(connection, output).await,
            Command::Rebalance(rebalance) => rebalance.run(connection, output).await,
            Command::Route(route) => route.run(connection, output).await,
            Command::Certificate(certificate) => certificate.run(connection, output).await,
            Command::Cron(cron) => cron.run(connection, output).await,
            Command::Job(job) => job.run(connection, output).await,
            Command::Queue(queue) => queue.run(connection, output).await,
            Command::Workflow(workflow) => workflow.run(connection, output).await,
            Command::ListImages(list) => image::Image::List(list).run(connection, output).await,
            Command::Image(image) => image.run(connection, output).await,
            Command::Registry(registry) => registry.run(connection, output).await,
            Command::Files(files) => files.run(connection, output).await,
            Command::Secret(secret) => secret.run(connection, output).await,
            Command::Volume(volume) => volume.run(connection, output).await,
            Command::Logs(logs) => logs.run(connection, output).await,
            Command::Exec(exec) => exec.run(connection).await,
            Command::Complete(complete) => complete.run(connection, output).await,
            Command::Keeper(_)
            | Command::Start(_)
            | Command::Join(_)
            | Command::Completion(_)
            | Command::Man(_)
            | Command::Convert(_)
            | Command::Ledger(_)
            | Command::Restore(_)
            | Command::Spec(_) => unreachable!("handled in `run`"),
        }
    }
}
