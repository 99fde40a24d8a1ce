//! `narun state`: the states of OpenTofu and Terraform. Wiring, plus pure text formatting.

pub(crate) mod exported;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::Client;
use narun_client::wire::terraform::{
    StateLocked, StateWanted, StateWrite, TerraformLock, TerraformState, TerraformVersion,
};
use narun_crdt::state::STATE_LEN_MAX;

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use crate::local::input_file;

/// How to use a state from outside the cluster.
pub(crate) const BACKEND_HELP: &str = "\
To use the state `prod` from any host, add `backend \"http\" {}` to the module's `terraform` block, and set:
  TF_HTTP_ADDRESS=https://HOST:PORT/v1/states/prod/content
  TF_HTTP_LOCK_ADDRESS=https://HOST:PORT/v1/states/prod/lock    TF_HTTP_LOCK_METHOD=POST
  TF_HTTP_UNLOCK_ADDRESS=https://HOST:PORT/v1/states/prod/lock  TF_HTTP_UNLOCK_METHOD=DELETE
  TF_HTTP_USERNAME=narun TF_HTTP_PASSWORD=TOKEN";

#[derive(Subcommand, Debug)]
pub(crate) enum State {
    List(List),
    #[command(alias = "info")]
    Show(Show),
    Pull(Pull),
    Push(Push),
    Unlock(Unlock),
    Delete(Delete),
}

/// List all states
///
/// JSON keys: name, status, lock, interrupted, versions (the current one), unsaved, copies.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun state list")]
pub(crate) struct List {}

/// Show the lock and the versions of a state
///
/// JSON keys: name, status, lock, interrupted, versions, unsaved, copies.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun state show prod")]
pub(crate) struct Show {
    /// Name of the state
    name: String,
}

/// Print a state file, which may contain secrets
#[derive(Args, Debug)]
#[command(
    disable_version_flag = true,
    after_long_help = "\
Examples:
  narun state pull prod > prod.tfstate
  narun state pull prod --version 4"
)]
pub(crate) struct Pull {
    /// Name of the state
    name: String,
    /// Version to print, from `narun state show` [default: the current one]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u64>,
    /// Print the version that a step could not save
    #[arg(long, conflicts_with = "version")]
    unsaved: bool,
}

/// Store a state file as the current version
///
/// The file must continue the current version: it needs the same lineage and a higher serial. If a step has left an
/// unsaved version, only that version is accepted without `--force`. A push does not remove the mark of an interrupted
/// apply; `narun state unlock` does. JSON keys: name, version, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun state push prod terraform.tfstate
  narun state pull prod --version 4 | narun state push prod - --force")]
pub(crate) struct Push {
    /// Name of the state
    name: String,
    /// State file; `-` is standard input
    file: PathBuf,
    /// Accept another lineage or a serial that is not higher, and discard the unsaved versions unless the file is one
    #[arg(long)]
    force: bool,
}

/// Release the lock of a client that has stopped
///
/// A client that is still running can no longer save its changes. The lock of a step needs no release, because it ends
/// with the step. After an interrupted apply or a restore, this command confirms that the state is complete.
/// JSON keys: name, locked.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun state unlock prod")]
pub(crate) struct Unlock {
    /// Name of the state
    name: String,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Delete a state with all its versions, permanently
///
/// The resources that the state describes are not destroyed. JSON keys: name, deleted.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun state delete review-42")]
pub(crate) struct Delete {
    /// Name of the state
    name: String,
    /// Delete the state even if it still describes resources or has unsaved versions
    #[arg(long)]
    force: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl State {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List {}) => {
                let states = client.states().await?;
                output.answer(&states, || list_text(&states))
            }
            Self::Show(Show { name }) => {
                let state = client.state(&name).await?;
                output.answer(&state, || show_text(&state))
            }
            Self::Pull(Pull { name, version, unsaved }) => {
                output.bytes(client.pull_state(&name, &StateWanted { version, unsaved }).await?)
            }
            Self::Push(Push { name, file, force }) => {
                let unreadable = |why| Failure::failed(format!("cannot read `{}`: {why}", input_file::shown(&file)));
                let text = input_file::read(&file, STATE_LEN_MAX as u64).map_err(unreadable)?;
                let written = client.push_state(&name, text.into_bytes(), &StateWrite { lock: None, force }).await?;
                let verb = if written.changed { "stored as" } else { "unchanged at" };
                output.answer(&written, || format!("{name}: {verb} version {}\n", written.version))
            }
            Self::Unlock(unlock) => unlock.run(&client, output).await,
            Self::Delete(Delete { name, force, yes }) => {
                let deleted = confirmed(&format!("Delete the state `{name}` and all its versions permanently?"), yes)?;
                if deleted {
                    client.delete_state(&name, &StateWrite { lock: None, force }).await?;
                } else {
                    note("nothing was deleted");
                }
                let text = || if deleted { format!("{name}: deleted\n") } else { String::new() };
                output.answer(&json!({ "name": name, "deleted": deleted }), text)
            }
        }
    }
}

impl Unlock {
    /// Releases only the lock that the user has seen.
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { name, yes } = self;
        let state = client.state(&name).await?;
        let result = match state.lock {
            Some(lock) if confirmed(&format!("`{name}` is {}. Release the lock?", lock_text(&lock)), yes)? => {
                client.unlock_state(&name, lock.id).await?
            }
            None if state.interrupted.is_some() => {
                let question = format!("`{name}` may lack resources. Mark the state as complete?");
                if confirmed(&question, yes)? {
                    let result =
                        client.unlock_state(&name, state.interrupted.map(|lock| lock.id).unwrap_or_default()).await?;
                    note(format!("`{name}` is marked as complete"));
                    result
                } else {
                    StateLocked { name, locked: false }
                }
            }
            None if state.status == "unknown" => {
                return Err(
                    Failure::failed("cannot read the lock: the ledger does not respond").hint("see `narun status`")
                );
            }
            lock => StateLocked { name, locked: lock.is_some() },
        };
        output.answer(&result, || format!("{}: {}\n", result.name, if result.locked { "locked" } else { "not locked" }))
    }
}

fn lock_text(TerraformLock { operation, locked_by, locked_at, .. }: &TerraformLock) -> String {
    let purpose = if operation.is_empty() { String::new() } else { format!(" for {operation}") };
    format!("locked by {locked_by}{purpose} since {locked_at}")
}

fn incomplete_text(state: &TerraformState) -> &'static str {
    if state.interrupted.is_some() { ", may be incomplete" } else { "" }
}

fn version_cells(version: &TerraformVersion) -> [String; 6] {
    let TerraformVersion { version, serial, resources, size, written_by, written_at, .. } = version.clone();
    let resources = resources.map(|count| count.to_string()).unwrap_or_default();
    [version.to_string(), serial.to_string(), resources, words::size(size), written_at, written_by]
}

fn list_text(states: &[TerraformState]) -> String {
    let row = |state: &TerraformState| {
        let [version, serial, resources, size, at, by] = state.versions.first().map(version_cells).unwrap_or_default();
        let unsaved = if state.unsaved.is_empty() { "" } else { ", has an unsaved version" };
        let status = format!("{}{unsaved}{}", state.status, incomplete_text(state));
        [state.name.clone(), version, serial, resources, size, at, by, status]
    };
    table(
        ["NAME", "VERSION", "SERIAL", "RESOURCES", "SIZE", "WRITTEN_AT", "WRITTEN_BY", "STATUS"],
        states.iter().map(row),
    )
}

fn show_text(state: &TerraformState) -> String {
    let status = state.lock.as_ref().map_or_else(|| state.status.clone(), lock_text) + incomplete_text(state);
    let current = state.versions.first().map(|version| {
        format!("lineage: {}\ncopies:  {}\n", version.lineage, words::count(state.copies as usize, "node"))
    });
    let unsaved = state.unsaved.iter().map(version_cells).map(|mut cells| {
        "unsaved".clone_into(&mut cells[0]);
        cells
    });
    let rows = unsaved.chain(state.versions.iter().map(version_cells));
    let versions = table(["VERSION", "SERIAL", "RESOURCES", "SIZE", "WRITTEN_AT", "WRITTEN_BY"], rows);
    format!("state:   {}\nstatus:  {status}\n{}\n{versions}", state.name, current.unwrap_or_default())
}
