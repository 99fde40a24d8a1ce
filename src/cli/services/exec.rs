//! `narun exec`. Wiring.

use std::collections::BTreeMap;

use clap::{ArgAction, Args};

use narun_client::Client;
use narun_client::wire::sessions::NewExec;
use narun_client::wire::states::{InstanceState, NodeStatus};
use narun_core::logs::parse_instance;

use crate::apps::names;
use crate::connection::Connection;
use crate::console::attach::{self, AttachOptions, End};
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::own_terminal;
use crate::jobs::run::own_failure;

/// Run a command in the environment of an instance or a job
///
/// The command runs on the instance's node, with the instance's working directory, environment, user, limits and
/// sandbox. If you are on a terminal, the command gets one too, so shells and editors work; otherwise input and output
/// are piped. The command stops when you disconnect or the instance is replaced.
/// Use `narun run` for work that must keep running.
///
/// Exits with the command's exit code, with 128 plus the signal number if a signal killed it, or with 125 if it could
/// not be run.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun exec web -- sh
  narun exec db-0 -- pg_dump shop > shop.sql
  tar c site | narun exec web-1 -- tar x -C public
  narun exec 3fa9c1 -- ps aux                      in a running job")]
pub(crate) struct Exec {
    /// Instance, such as `web-0`, or a job ID or prefix. For a service, one of its ready instances is chosen; for an
    /// app, one of its part `web`. In the folder of an app, `--` can take its place
    #[arg(value_name = "INSTANCE")]
    instance: String,
    /// Command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    /// Node of the instance, if several nodes have an instance with that name
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// User to run as, instead of the instance's
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Environment variable; can be repeated
    #[arg(short, long, value_name = "NAME=VALUE", action = ArgAction::Append)]
    env: Vec<String>,
    /// Do not allocate a terminal, even if this command has one
    #[arg(short = 'T', long, conflicts_with = "tty")]
    no_tty: bool,
    /// Allocate a terminal, even if this command has none
    #[arg(short, long, visible_alias = "terminal")]
    tty: bool,
    /// Accepted for compatibility with other tools; input is always forwarded
    #[arg(short, long, hide = true)]
    interactive: bool,
}

impl Exec {
    pub(crate) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        let is_unnamed = names::follows_dashes(&self.instance, &self.command);
        let app = is_unnamed.then(names::in_folder).flatten();
        if self.command.is_empty() && app.is_none() {
            return Err(Failure::usage("no command was given").hint("use `narun exec INSTANCE -- COMMAND`"));
        }
        let mut env = variables(&self.env)?;
        let has_terminal = self.tty || (!self.no_tty && own_terminal::is_there());
        let terminal = has_terminal.then(|| terminal_size(&mut env));
        let mut new =
            NewExec { instance: self.instance, node: self.node, command: self.command, env, terminal, screen: false };
        let attach_options =
            AttachOptions { has_terminal, takes_input: true, awaits_end: true, ..AttachOptions::default() };
        let done = async {
            let client = connection.client()?;
            if let Some(app) = app
                && (new.command.is_empty() || !is_instance_or_job(&client, &new.instance).await?)
            {
                new.command.insert(0, std::mem::replace(&mut new.instance, app));
            }
            choose_instance(&client, &mut new).await?;
            let line = client.exec_as(new, self.user).await?;
            attach::stay_attached(line, attach_options).await
        };
        match done.await {
            Ok(End::Command(Some(0), None)) | Ok(End::Left | End::Job(_)) => Ok(()),
            Ok(End::Interrupted) => Err(Failure::Ended(attach::exit_code(None, Some(libc::SIGINT)))),
            Ok(End::Command(code, signal)) => {
                let code = attach::exit_code(code, signal);
                if [libc::SIGTERM, libc::SIGKILL].iter().any(|signal| attach::exit_code(None, Some(*signal)) == code) {
                    note("note: a command is stopped with its instance, as in a deploy; one of `narun run` is not");
                }
                Err(Failure::Ended(code))
            }
            Err(failure) => Err(own_failure(failure)),
        }
    }
}

/// Reads the values of `--env`.
pub(crate) fn variables(given: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let read = |text: &String| {
        let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = pair.ok_or_else(|| Failure::usage(format!("`--env`: `{text}` must be NAME=VALUE")))?;
        Ok((name.to_owned(), value.to_owned()))
    };
    given.iter().map(read).collect()
}

/// The size for a program's terminal. Adds the kind of the local terminal to its variables.
pub(crate) fn terminal_size(env: &mut BTreeMap<String, String>) -> String {
    if let Ok(kind) = std::env::var("TERM") {
        env.entry("TERM".to_owned()).or_insert(kind);
    }
    own_terminal::size().unwrap_or_default().to_string()
}

async fn is_instance_or_job(client: &Client, name: &str) -> Result<bool, Failure> {
    match parse_instance(name) {
        Some(instance) if names::find_service(client, instance.service.as_str()).await?.is_some() => Ok(true),
        _ => Ok(client.job(name).await.is_ok()),
    }
}

/// Replaces the name of a service, an app or a part with that of an instance. The node judges every other name.
async fn choose_instance(client: &Client, new: &mut NewExec) -> Result<(), Failure> {
    let name = new.instance.clone();
    if let Some(instance) = parse_instance(&name) {
        let service = names::service(client, instance.service.to_string()).await?;
        if names::find_service(client, &service).await?.is_some() {
            new.instance = format!("{service}-{}", instance.index);
            return Ok(());
        }
    }
    let service = names::main_service(client, name.clone()).await?;
    // A key such as `db` can also be the prefix of a job's ID.
    let is_hex = name.chars().all(|it| it.is_ascii_hexdigit());
    if service != name && is_hex && client.job(&name).await.is_ok() {
        return Ok(());
    }
    let Some(found) = names::find_service(client, &service).await? else { return Ok(()) };
    let running = found.instances.into_iter().filter(|it| it.state == InstanceState::Running);
    let here = running.filter(|it| new.node.as_ref().is_none_or(|node| *node == it.node));
    let is_alive = |status: &NodeStatus| *status == NodeStatus::Alive;
    let best =
        here.min_by_key(|it| (!is_alive(&it.node_status), !it.ready, !it.current, it.index)).ok_or_else(|| {
            Failure::failed(format!("`{service}` has no running instance"))
                .hint(format!("`narun why {service}` shows the cause"))
        })?;
    (new.instance, new.node) = (best.instance, Some(best.node));
    Ok(())
}
