//! The command-line interface: arguments, tables and exit codes. Wiring; the pure parts are in separate files.
//!
//! Commands are grouped by subject, with one file per noun. Each command builds a request, sends it to a node and
//! prints the response. Arguments are validated before any node is contacted. Only results go to standard output;
//! everything else goes to standard error. Pure functions format tables and JSON from the API's wire types. That output
//! is a contract: columns and keys may be added, but never renamed.
//!
//! Exit codes: 0 success, 1 refused or failed, 2 usage error, 3 no node reachable.

pub(crate) mod access;
mod apps;
mod backups;
mod blobs;
mod certificates;
pub(crate) mod cluster;
#[cfg(node)]
mod compat;
mod connection;
pub(crate) mod console;
mod contexts;
mod convert;
mod cron;
mod deploy;
#[cfg(node)]
mod dev;
mod files;
mod init;
mod jobs;
pub(crate) mod local;
pub(crate) mod monitoring;
mod secrets;
mod services;
mod setup;
mod snapshots;
mod ssh;
mod states;
pub(crate) mod syntax;
mod traffic;
mod transfers;
mod volumes;
mod workflows;

#[cfg(test)]
mod tests;

use std::process::ExitCode;

use clap::{FromArgMatches, Parser, Subcommand};
use futures::future::LocalBoxFuture;

use access::{audit, token, ui};
use backups::{export, import};
#[cfg(node)]
use cluster::{keeper, ledger, start};
use cluster::{node, remove, stop, ticket};
use connection::Connection;
use console::failure::Failure;
use console::output::Output;
use deploy::spec;
use jobs::queue;
use monitoring::{events, status, why};
use services::{exec, logs};
use syntax::{complete, completion, dashes, help, man, mistyped};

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

Most groups of commands accept `ls`, `rm` and `show`. `narun COMMAND --help` has examples.";

/// The whole command line.
#[derive(Parser, Debug)]
#[command(name = "narun", version = narun_core::version::own(), about = ABOUT, after_long_help = AFTER_LONG_HELP, propagate_version = true)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Setup(setup::Setup),
    Init(init::Init),
    /// Name your clusters, and choose the current one
    #[command(subcommand, alias = "contexts")]
    Context(contexts::Command),
    #[cfg(node)]
    Start(start::Start),
    #[cfg(node)]
    Join(start::Join),
    Stop(stop::Stop),
    Leave(remove::Leave),
    Upgrade(cluster::upgrade::Upgrade),
    #[cfg(node)]
    Dev(dev::Dev),
    Backup(backups::Backup),
    Restore(backups::Restore),
    /// Manage the S3 buckets that hold snapshots and backups
    #[command(subcommand, alias = "backup-targets")]
    BackupTarget(backups::target::BackupTarget),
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
    /// Show and change the settings of the cluster and its nodes
    #[command(subcommand, alias = "setting")]
    Settings(cluster::settings::Settings),
    /// Manage the targets of notifications
    #[command(subcommand)]
    Notify(monitoring::notify::Notify),
    Ui(ui::Ui),
    Status(status::Status),
    Why(why::Why),
    Up(apps::up::Up),
    Down(apps::Down),
    /// List, inspect and roll back apps
    #[command(subcommand, alias = "apps")]
    App(apps::App),
    Deploy(Box<deploy::Deploy>),
    /// List, inspect, scale, restart and delete services
    #[command(subcommand)]
    Service(services::Service),
    Rebalance(services::rebalance::Rebalance),
    /// List the routes from host names to services
    #[command(subcommand, alias = "routes")]
    Route(traffic::Route),
    /// List and renew the certificates of routes, and choose their CA
    #[command(subcommand, alias = "certificates")]
    Certificate(certificates::Certificate),
    /// Manage schedules: due times, runs and history
    #[command(subcommand)]
    Cron(cron::Cron),
    /// Run and manage one-off jobs
    #[command(subcommand, alias = "jobs")]
    Job(jobs::Job),
    /// Manage job queues
    #[command(subcommand, alias = "queues")]
    Queue(queue::Queue),
    /// Manage workflows: multi-step pipelines with approvals
    #[command(subcommand, alias = "workflows")]
    Workflow(Box<workflows::Workflow>),
    /// Recover the ledger, the consensus log of cron runs and jobs
    #[command(subcommand)]
    #[cfg(node)]
    Ledger(ledger::Ledger),
    #[command(name = "list-images")]
    ListImages(blobs::List),
    /// Manage the logins for registries of container images
    #[command(subcommand, alias = "registries")]
    Registry(blobs::registry::Registry),
    /// Load, inspect and clean up stored binaries and container images
    #[command(subcommand, alias = "images")]
    Image(blobs::Image),
    /// Manage shared files and directories for programs
    #[command(subcommand, alias = "file")]
    Files(files::Files),
    /// Manage the states of OpenTofu and Terraform
    #[command(subcommand, alias = "states", after_help = states::BACKEND_HELP)]
    State(states::State),
    /// Manage secrets, such as passwords, keys and certificates
    #[command(subcommand, alias = "secrets")]
    Secret(secrets::Secret),
    /// Manage volumes, the persistent directories of instances
    #[command(subcommand, alias = "volumes")]
    Volume(volumes::Volume),
    Logs(Box<logs::Logs>),
    Exec(exec::Exec),
    Run(apps::run::Run),
    Forward(apps::forward::Forward),
    #[command(alias = "event")]
    Events(events::Events),
    Audit(audit::Audit),
    /// Check specification files
    #[command(subcommand)]
    Spec(spec::Spec),
    Convert(convert::Convert),
    #[cfg(node)]
    Compat(compat::Compat),
    Completion(completion::Completion),
    Man(man::Man),
    /// Print shell completion candidates
    #[command(hide = true)]
    Complete(complete::Complete),
    /// Run a node's keeper
    #[command(hide = true)]
    #[cfg(node)]
    Keeper(keeper::Keeper),
    #[cfg(node)]
    #[command(hide = true)]
    Relay(ssh::serve::Serve),
    #[cfg(node)]
    #[command(hide = true)]
    Probe(setup::probe::Probe),
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let words: Vec<std::ffi::OsString> = std::env::args_os().collect();
    #[cfg(node)]
    if let Some(code) = run_helper(&words) {
        return code;
    }
    #[cfg(node)]
    let words = compat::by_program_name(words);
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
            #[cfg(node)]
            narun_workflow::tell_cause(&failure.message());
            // What is missing may be on another cluster.
            if matches!(failure, Failure::Said { code: 1, .. }) {
                console::target::announce();
            }
            failure.report()
        }
    }
}

/// Runs a workflow step, the proxy or a keeper's spawner, if that is the command. They skip clap to start faster.
#[cfg(node)]
fn run_helper(words: &[std::ffi::OsString]) -> Option<ExitCode> {
    match words {
        [_, command, rest @ ..] if command == narun_spec::workflow::STEP_COMMAND => {
            Some(ExitCode::from(narun_workflow::run_step(rest)))
        }
        [_, command, key, socket] if command == narun_core::traffic::PROXY_COMMAND => {
            Some(narun_proxy::main(&key.to_string_lossy(), socket.as_ref()))
        }
        [_, command] if command == narun_exec::keeper::SPAWNER_COMMAND => Some(narun_exec::keeper::run_spawner()),
        _ => None,
    }
}

/// Parses a command line. Help and version output are returned as failures with exit code 0.
fn parse(words: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>) -> Result<Cli, Failure> {
    let mut words: Vec<std::ffi::OsString> = words.into_iter().map(Into::into).collect();
    let mut matches = help::command().try_get_matches_from(&words);
    if matches.as_ref().is_err_and(clap::Error::use_stderr) {
        let mut command = help::command();
        command.build();
        if let Some(doubled) = dashes::doubled(&command, &words) {
            matches = help::command().try_get_matches_from(&doubled);
            words = doubled;
        }
    }
    let (mut cli, matches) = matches
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)))
        .map_err(|error| mistyped::explained(&help::command(), error, &words))?;
    cli.connection.note_sources(&matches);
    cli.connection.ignore_broker();
    Ok(cli)
}

impl Cli {
    fn run(self, output: &mut Output) -> Result<(), Failure> {
        // These commands do not use the client's async runtime. The keeper must be single-threaded, and a node creates
        // its own runtime.
        match self.command {
            #[cfg(node)]
            Command::Keeper(keeper) => return keeper.run(&self.connection),
            #[cfg(node)]
            Command::Start(start) => return start.run(&self.connection.for_own_node("start")?),
            #[cfg(node)]
            Command::Join(join) => return join.run(&self.connection.for_own_node("join")?),
            Command::Completion(completion) => return completion.run(output),
            Command::Init(init) => return init.run(&self.connection, output),
            Command::Man(man) => return man.run(output),
            Command::Spec(spec) => return spec.run(output),
            Command::Convert(convert) => return convert.run(output),
            #[cfg(node)]
            Command::Ledger(ledger) => return ledger.run(&self.connection, output),
            Command::Restore(restore) if restore.is_local() => return restore.run_local(&self.connection, output),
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
        let connection = match self.command {
            Command::Stop(_) => self.connection.for_own_node("stop")?,
            Command::Leave(_) => self.connection.for_own_node("leave")?,
            _ => self.connection,
        };
        Self::future(self.command, &connection, output).await
    }

    /// Without optimization, an `async` function would keep the futures of all commands on its stack.
    fn future<'a>(
        command: Command,
        connection: &'a Connection,
        output: &'a mut Output,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        match command {
            Command::Setup(setup) => Box::pin(setup.run(connection, output)),
            Command::Context(context) => Box::pin(context.run(connection, output)),
            #[cfg(node)]
            Command::Relay(relay) => Box::pin(relay.run(connection, output)),
            #[cfg(node)]
            Command::Probe(probe) => Box::pin(probe.run(connection, output)),
            Command::Stop(stop) => Box::pin(stop.run(connection, output)),
            Command::Upgrade(upgrade) => Box::pin(upgrade.run(connection, output)),
            #[cfg(node)]
            Command::Dev(dev) => Box::pin(dev.run(connection)),
            Command::Leave(leave) => Box::pin(leave.run(connection, output)),
            Command::Backup(backup) => Box::pin(backup.run(connection, output)),
            Command::Restore(restore) => Box::pin(restore.run(connection, output)),
            Command::BackupTarget(target) => Box::pin(target.run(connection, output)),
            Command::Export(export) => Box::pin(export.run(connection, output)),
            Command::Import(import) => Box::pin(import.run(connection, output)),
            Command::Ticket(ticket) => Box::pin(ticket.run(connection, output)),
            Command::Token(token) => Box::pin(token.run(connection, output)),
            Command::Events(events) => Box::pin(events.run(connection, output)),
            Command::Audit(audit) => Box::pin(audit.run(connection, output)),
            Command::Node(node) => Box::pin(node.run(connection, output)),
            Command::Ui(ui) => Box::pin(ui.run(connection, output)),
            Command::Status(status) => Box::pin(status.run(connection, output)),
            Command::Why(why) => Box::pin(why.run(connection, output)),
            Command::Up(up) => Box::pin(up.run(connection, output)),
            Command::Down(down) => Box::pin(down.run(connection, output)),
            Command::App(app) => Box::pin(app.run(connection, output)),
            Command::Deploy(deploy) => Box::pin(deploy.run(connection, output)),
            Command::Service(service) => Box::pin(service.run(connection, output)),
            Command::Rebalance(rebalance) => Box::pin(rebalance.run(connection, output)),
            Command::Route(route) => Box::pin(route.run(connection, output)),
            Command::Certificate(certificate) => Box::pin(certificate.run(connection, output)),
            Command::Settings(settings) => Box::pin(settings.run(connection, output)),
            Command::Notify(notify) => Box::pin(notify.run(connection, output)),
            Command::State(state) => Box::pin(state.run(connection, output)),
            Command::Cron(cron) => Box::pin(cron.run(connection, output)),
            Command::Job(job) => Box::pin(job.run(connection, output)),
            Command::Queue(queue) => Box::pin(queue.run(connection, output)),
            Command::Workflow(workflow) => Box::pin(workflow.run(connection, output)),
            Command::ListImages(list) => Box::pin(blobs::Image::List(list).run(connection, output)),
            Command::Image(image) => Box::pin(image.run(connection, output)),
            Command::Registry(registry) => Box::pin(registry.run(connection, output)),
            Command::Files(files) => Box::pin(files.run(connection, output)),
            Command::Secret(secret) => Box::pin(secret.run(connection, output)),
            Command::Volume(volume) => Box::pin(volume.run(connection, output)),
            Command::Logs(logs) => Box::pin(logs.run(connection, output)),
            Command::Exec(exec) => Box::pin(exec.run(connection)),
            Command::Run(run) => Box::pin(run.run(connection, output)),
            Command::Forward(forward) => Box::pin(forward.run(connection, output)),
            #[cfg(node)]
            Command::Compat(compat) => Box::pin(compat.run(connection, output)),
            Command::Complete(complete) => Box::pin(complete.run(connection, output)),
            #[cfg(node)]
            Command::Keeper(_) | Command::Start(_) | Command::Join(_) | Command::Ledger(_) => {
                unreachable!("handled in `run`")
            }
            Command::Init(_) | Command::Completion(_) | Command::Man(_) | Command::Convert(_) | Command::Spec(_) => {
                unreachable!("handled in `run`")
            }
        }
    }
}
