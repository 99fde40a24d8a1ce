//! `narun run`. Wiring.

use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use clap::{ArgAction, Args};

use narun_client::Client;
use narun_client::wire::jobs::NewServiceJob;
use narun_spec::ServiceSpec;

use super::names;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::own_terminal;
use crate::jobs::run::{Input, follow, own_failure};
use crate::services::exec::{terminal_size, variables};

/// Run a command with the release and the settings of a part of an app
///
/// The command is a job with the part's current release or image, variables, secrets, user, limits and connections,
/// but without its volumes. Deploys do not affect it. If you are on a terminal, the command gets one too; press Ctrl-]
/// three times to detach, and return with `narun job attach`. Otherwise its input and output are piped, and Ctrl-C
/// cancels it.
///
/// Exits with the command's exit code, with 128 plus the signal number if a signal killed it, with 124 if it timed out,
/// or with 125 if it could not be run.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun run web -- python manage.py shell
  narun run -d worker -- bin/backfill --all        prints the job's ID
  narun run shop-web -- bin/import < users.csv
  narun run -- sh                                  in the app's folder: its part `web`")]
pub(crate) struct Run {
    /// Part, service or schedule; for an app, its part `web`
    #[arg(value_name = "PART")]
    part: String,
    /// Command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
    /// Print the job's ID, and do not wait for it
    #[arg(short, long)]
    detach: bool,
    /// Environment variable; can be repeated
    #[arg(short, long, value_name = "NAME=VALUE", action = ArgAction::Append)]
    env: Vec<String>,
    /// Node to run on [default: any on which the part may run]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Stop the command after this many seconds [default: no limit]
    #[arg(long, value_name = "SECONDS")]
    timeout_seconds: Option<u64>,
    /// Do not allocate a terminal, even if this command has one
    #[arg(short = 'T', long, conflicts_with = "tty")]
    no_tty: bool,
    /// Allocate a terminal, even if this command has none or detaches
    #[arg(short, long, visible_alias = "terminal")]
    tty: bool,
    /// Accepted for compatibility with other tools; input is always forwarded
    #[arg(short, long, hide = true)]
    interactive: bool,
}

impl Run {
    pub(crate) async fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        if names::follows_dashes(&self.part, &self.command) {
            let app = names::app_or_own(None).map_err(|failure| failure.hint(FORMS))?;
            self.command.insert(0, std::mem::replace(&mut self.part, app));
        }
        if self.command.is_empty() {
            return Err(Failure::usage("no command was given").hint(FORMS));
        }
        if let [line] = &self.command[..]
            && line.contains(char::is_whitespace)
            && !line.starts_with(['/', '.'])
        {
            return Err(
                Failure::usage("the command is one word with spaces").hint("for a shell, use `-- sh -c 'LINE'`")
            );
        }
        let input = match () {
            () if self.tty || (!self.no_tty && !self.detach && own_terminal::is_there()) => Input::Terminal,
            () if !self.detach && has_input() => Input::Pipe,
            () => Input::None,
        };
        let mut env = variables(&self.env)?;
        let new = NewServiceJob {
            command: self.command,
            terminal: (input == Input::Terminal).then(|| terminal_size(&mut env)),
            env,
            input: input == Input::Pipe,
            node: self.node,
            timeout_seconds: self.timeout_seconds.unwrap_or(0),
        };
        let client = connection.client().map_err(own_failure)?;
        let submitted = async {
            let service = names::main_service(&client, self.part).await?;
            describe(&client, &service).await?;
            Ok(client.submit_service_job(&service, &new).await?)
        };
        let submitted = submitted.await.map_err(own_failure)?;
        match self.detach {
            true => output.answer(&submitted, || format!("{}\n", submitted.job_id)),
            false => follow(&client, submitted.job_id, (input, true), output).await,
        }
    }
}

const FORMS: &str = "use `narun run PART -- COMMAND`; `narun job run` runs a program without an app";

/// Whether standard input may have data. `/dev/null` has none, and a job in the background must not read a terminal.
fn has_input() -> bool {
    let input = std::io::stdin().as_fd().try_clone_to_owned().map(std::fs::File::from);
    input.and_then(|file| file.metadata()).is_ok_and(|it| !it.file_type().is_char_device()) || own_terminal::is_ours()
}

/// Names the volumes that the command might expect.
async fn describe(client: &Client, service: &str) -> Result<(), Failure> {
    let found = names::find_service(client, service).await?;
    let Some(spec) = found.and_then(|found| ServiceSpec::from_yaml(&found.revision.spec).ok()) else { return Ok(()) };
    let shared = spec.shared_volumes.iter().map(|it| &it.path);
    let external = spec.container.external_volumes.iter().map(|it| &it.path);
    let paths: Vec<String> = spec.volumes.iter().map(|it| &it.path).chain(shared).chain(external).cloned().collect();
    if !paths.is_empty() {
        note(format!("note: the job lacks the volumes of `{service}` ({}); `narun exec` has them", paths.join(", ")));
    }
    Ok(())
}
