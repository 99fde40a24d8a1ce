//! `narun volume snapshot` and `narun volume snapshots`. Wiring, plus pure text formatting.

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::{Args, Subcommand};
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::snapshots::{
    CheckedSnapshot, NewSnapshots, Snapshot as Row, SnapshotAttempt, SnapshotsDeleted, WhichSnapshot,
};

use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::table::table;
use crate::console::words;

/// The polling interval while a snapshot is taken.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long an update from the volume's node may take to reach the node that the command talks to.
const HEARD_WITHIN: Duration = Duration::from_secs(90);

const NO_BACKUP: &str = "this is no backup: only the volume's own node has the snapshot; add a node or a backup target";

/// Take a snapshot of volumes
///
/// The volumes of one instance are read at the same instant, with the commands and the consistency of their `backup`
/// field. The snapshot is kept until you delete it. It is still taken if this command is interrupted. JSON keys: those
/// of `narun volume snapshots list`.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun volume snapshot db-0
  narun volume snapshot db-0/data --to offsite --consistency stop")]
pub(crate) struct Take {
    /// A service, an instance, or a volume of an instance
    #[arg(value_name = "SERVICE|INSTANCE[/VOLUME]")]
    pub(crate) instance: String,
    /// Only volumes on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Store it on other `nodes` or in this backup target; can be repeated [default: as in the specification]
    #[arg(long, value_name = "TARGET", value_delimiter = ',')]
    to: Vec<String>,
    /// How the program is kept from writing during the last pass [default: as in the specification]
    #[arg(long, value_name = "MODE", value_parser = ["freeze", "stop", "none"])]
    consistency: Option<String>,
    /// Store all data again, and share none with earlier snapshots
    #[arg(long)]
    full: bool,
}

/// List, check and delete snapshots of volumes
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, after_long_help = "Example:\n  narun volume snapshots db")]
pub(crate) struct Snapshots {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: List,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List snapshots, oldest first
    ///
    /// SIZE is that of the files, and ADDED is what the snapshot has added to each copy. JSON keys: id, volume,
    /// instance, service, origin, node, taken_at, cause, files, size, added, paused_ms, holders, targets, local,
    /// volume_lost, readable, verified_at, omitted, omitted_count.
    #[command(after_long_help = "Example:\n  narun volume snapshots list db-0")]
    List(List),
    /// Read every copy of snapshots back, and verify it
    ///
    /// Fails if a copy is damaged or cannot be reached. JSON keys: id, volume, instance, copy, error.
    #[command(
        after_long_help = "Examples:\n  narun volume snapshots check db-0\n  narun volume snapshots check 3f9a61c07be2"
    )]
    Check(List),
    Delete(Delete),
}

#[derive(Args, Debug)]
struct List {
    /// Only the snapshots of this service, instance or volume, or with this ID
    #[arg(value_name = "SERVICE|INSTANCE[/VOLUME]|ID")]
    which: Option<String>,
}

/// Delete snapshots
///
/// This cannot be undone. Other snapshots keep the data that they share with the deleted ones. JSON keys: deleted.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun volume snapshots delete 3f9a61c07be2
  narun volume snapshots delete db               all snapshots of the service db")]
struct Delete {
    /// The ID of a snapshot, or a service, an instance or a volume for all of its snapshots
    #[arg(value_name = "ID|SERVICE|INSTANCE[/VOLUME]", required = true)]
    which: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

fn split(argument: &str) -> (&str, Option<&str>) {
    argument.split_once('/').map_or((argument, None), |(owner, volume)| (owner, Some(volume)))
}

impl Take {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { instance, node, to, consistency, full } = self;
        let ((owner, volume), volumes) = (split(&instance), client.volumes().await?);
        let is_service = volumes.iter().any(|row| row.service == owner);
        let of_instance = volumes.iter().find(|row| row.instance == owner && !is_service);
        let index = of_instance.and_then(|row| row.instance.rsplit_once('-')?.1.parse().ok());
        let service = of_instance.map_or(owner, |row| &row.service);
        let new = NewSnapshots { index, volume: volume.map(str::to_owned), node, to, consistency, full };
        let (mut rows, mut errors) = (Vec::new(), Vec::new());
        for attempt in client.take_snapshots(service, &new).await? {
            match wait_for(client, service, &attempt).await? {
                Ok(taken) => rows.extend(taken),
                Err(error) => errors.push(format!("the snapshot of `{}` failed: {error}", attempt.instance)),
            }
        }
        if !rows.is_empty() {
            output.answer(&rows, || rows.iter().map(taken_text).collect())?;
        }
        rows.iter().for_each(warn_of_omitted);
        if rows.iter().any(|row| row.local) {
            note(NO_BACKUP);
        }
        if errors.is_empty() { Ok(()) } else { Err(Failure::failed(errors.join("\n"))) }
    }
}

pub(crate) fn warn_of_omitted(Row { instance, volume, omitted, omitted_count, .. }: &Row) {
    let more = omitted_count.saturating_sub(omitted.len() as u64);
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    if *omitted_count > 0 {
        note(format!("warning: the snapshot of `{instance}/{volume}` omits {}{more}", omitted.join(", ")));
    }
}

/// Follows an attempt, and returns its snapshots or its error.
pub(crate) async fn wait_for(
    client: &Client,
    service: &str,
    ordered: &SnapshotAttempt,
) -> Result<Result<Vec<Row>, String>, Failure> {
    let progress = Progress::open_ended(&ordered.instance);
    let (mut shown, mut heard_at) = (0, Instant::now());
    let outcome = loop {
        match client.snapshot_attempts(Some(service)).await?.into_iter().find(|it| it.id == ordered.id) {
            Some(SnapshotAttempt { error: Some(error), .. }) => break Err(error),
            Some(attempt) if attempt.state == "complete" => {
                let mut rows = client.snapshots(Some(service)).await?;
                rows.retain(|row| row.id == ordered.id && row.readable);
                if rows.len() == ordered.volumes.len() {
                    break Ok(rows);
                }
            }
            Some(attempt) => {
                progress.sent(usize::try_from(attempt.bytes.saturating_sub(shown)).unwrap_or(usize::MAX));
                (shown, heard_at) = (attempt.bytes, Instant::now());
            }
            None => {}
        }
        if heard_at.elapsed() > HEARD_WITHIN {
            break Err(format!("node `{}` has not responded", ordered.node));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    progress.done();
    Ok(outcome)
}

impl Snapshots {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let all = client.snapshots(None).await?;
        let mut command = self.command.unwrap_or(Command::List(self.list));
        if let Command::List(List { which: Some(name) }) | Command::Check(List { which: Some(name) }) = &mut command {
            crate::apps::names::in_volume(client, name).await?;
        }
        match command {
            Command::List(List { which }) => {
                let rows = select(&all, which.as_slice());
                if rows.is_empty() {
                    note("no snapshots: `narun volume snapshot` takes one, and the field `backup` schedules them");
                } else if rows.iter().any(|row| row.local) {
                    note("snapshots that are marked `local` are no backup: only the volume's own node has them");
                }
                output.answer(&rows, || list_text(&rows, Utc::now()))
            }
            Command::Check(List { which }) => check(client, &existing(&all, which.as_slice())?, output).await,
            Command::Delete(Delete { which, yes }) => {
                let (rows, mut deleted) = (existing(&all, &which)?, 0);
                if confirmed(&format!("Delete {} permanently?", words::count(rows.len(), "snapshot")), yes)? {
                    for row in rows {
                        deleted += client.delete_snapshot(&row.id, &only(row)).await?.deleted;
                    }
                }
                output.answer(&SnapshotsDeleted { deleted }, || {
                    format!("deleted {}\n", words::count(deleted, "snapshot"))
                })
            }
        }
    }
}

async fn check(client: &Client, rows: &[&Row], output: &mut Output) -> Result<(), Failure> {
    let mut all = Vec::new();
    for row in rows {
        let copies = match client.check_snapshot(&row.id, &only(row)).await {
            // Retention has deleted it in the meantime.
            Err(error) if error.is_not_found() => continue,
            copies => copies?,
        };
        if !output.json {
            output.answer(&copies, || copies.iter().map(checked_text).collect())?;
            output.flush()?;
        }
        all.extend(copies);
    }
    output.answer(&all, String::new)?;
    match all.iter().filter(|copy| copy.error.is_some()).count() {
        0 => Ok(()),
        failed => Err(Failure::failed(format!("{failed} of {} copies cannot be read", all.len()))
            .hint("if a copy is damaged, `narun volume snapshot --full` takes a snapshot that shares no data with it")),
    }
}

fn only(row: &Row) -> WhichSnapshot {
    WhichSnapshot { volume: Some(row.volume.clone()) }
}

/// The snapshots that any of the arguments names, or all without arguments.
fn select<'a>(all: &'a [Row], arguments: &[String]) -> Vec<&'a Row> {
    let names = |row: &Row, argument: &String| {
        let (owner, volume) = split(argument);
        (row.service == owner || row.instance == owner || row.id.eq_ignore_ascii_case(owner))
            && volume.is_none_or(|volume| volume == row.volume)
    };
    all.iter().filter(|row| arguments.is_empty() || arguments.iter().any(|argument| names(row, argument))).collect()
}

/// Like [`select`], but every argument must name a snapshot.
fn existing<'a>(all: &'a [Row], arguments: &[String]) -> Result<Vec<&'a Row>, Failure> {
    match arguments.chunks(1).find(|argument| select(all, argument).is_empty()) {
        Some(unknown) => Err(Failure::failed(format!("no snapshots for `{}`", unknown[0]))
            .hint("`narun volume snapshots list` lists the snapshots")),
        None => Ok(select(all, arguments)),
    }
}

fn copies(row: &Row) -> String {
    let names: Vec<&str> = row.holders.iter().chain(&row.targets).map(String::as_str).collect();
    let mark = match (row.readable, row.local) {
        _ if names.is_empty() => "lost",
        (false, _) => " (down)",
        (true, true) => " (local)",
        (true, false) => "",
    };
    names.join(",") + mark
}

fn taken_text(row: &Row) -> String {
    let Row { id, instance, volume, .. } = row;
    let [size, added] = [row.size, row.added].map(words::size);
    let paused = words::span(Duration::from_millis(row.paused_ms));
    format!(
        "{instance}/{volume}: snapshot {id} of {size}, {added} added, paused for {paused}; copies: {}\n",
        copies(row)
    )
}

fn checked_text(CheckedSnapshot { id, volume, instance, copy, error }: &CheckedSnapshot) -> String {
    let copy = copy.as_ref().map_or_else(String::new, |copy| format!(" on {copy}"));
    format!("{instance}/{volume}: snapshot {id}{copy}: {}\n", error.as_deref().unwrap_or("ok"))
}

fn list_text(rows: &[&Row], now: DateTime<Utc>) -> String {
    let row = |row: &&Row| {
        [
            row.id.clone(),
            format!("{}/{}", row.instance, row.volume),
            words::seconds(&row.taken_at),
            words::age(words::since(&row.taken_at, now)),
            words::size(row.size),
            words::size(row.added),
            row.cause.clone(),
            copies(row),
            row.verified_at.as_deref().map(words::seconds).unwrap_or_default(),
        ]
    };
    table(["ID", "VOLUME", "TAKEN_AT", "AGE", "SIZE", "ADDED", "CAUSE", "COPIES", "VERIFIED"], rows.iter().map(row))
}
