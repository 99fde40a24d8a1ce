//! `narun volume move`, `transfers` and `cancel`, and the wait for a transfer. Wiring, plus pure formatting.

pub(crate) mod restore;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use narun_client::wire::apps::App;
use narun_client::wire::impact::Consequence;
use narun_client::wire::states::{ConsequenceKind, Fate, TransferState, VolumeState};
use narun_client::wire::transfers::{Transfer, VolumeMove};
use narun_client::{Client, ClientError};
use narun_spec::ServiceSpec;
use narun_spec::app::owner_name;

use crate::connection::Connection;
use crate::console::confirm::ask;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;

/// The polling interval while a transfer runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often an unchanged state is printed again.
const REPEAT_EVERY: Duration = Duration::from_secs(15);

/// Move an instance and its volumes to another node
///
/// Copies the volumes while the instance runs, stops it, copies what has changed, and starts it on the other node. No
/// write is lost. If the move fails, the instance continues on its node. That node keeps the old data for a day. If
/// `nodes` names the node, a new revision names the other one. The move continues if the command is interrupted. JSON
/// keys: as for `narun volume transfers`.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun volume move db-0\n  narun volume move db-0 --node n2")]
pub(crate) struct Move {
    /// An instance, or a service that has only one
    pub(crate) instance: String,
    /// The destination [default: a node that can run the instance]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The instance's node, if several nodes have an instance of that name
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Do not wait until the move has finished
    #[arg(long)]
    no_wait: bool,
    /// Only check the move, and print its destination
    #[arg(long)]
    dry_run: bool,
}

/// List the latest restore, move or failover of each instance
///
/// Columns: INSTANCE KIND STATE FROM TO STARTED ERROR. States: `copying` (the instance runs), `stopping`, `loading`,
/// `switching`, `done`, `failed`, `cancelled`. JSON keys: id, instance, service, kind, state, generation, from, to,
/// started_at, volumes, emptied, error, warning.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun volume transfers")]
pub(crate) struct Transfers {}

/// Cancel a restore, move or failover
///
/// The instance continues with the volumes that it had. For a transfer that has failed, this dismisses the problem, and
/// lets an instance without volumes start with empty ones. Succeeds if there is nothing to cancel. JSON keys:
/// cancelled.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun volume cancel db-0")]
pub(crate) struct Cancel {
    /// An instance, or a service that has only one
    instance: String,
}

impl Move {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (Self { instance, node, from, no_wait, dry_run }, client) = (self, connection.client()?);
        let instance = instance_named(&client, &instance).await?;
        let mut transfer = client.move_volumes(&instance, &VolumeMove { node, from, dry_run }).await?;
        if dry_run {
            return output.answer(&transfer, || format!("`{instance}` would move {}\n", route(&transfer)));
        }
        if !no_wait {
            transfer = finished(&client, transfer, connection.timeout()).await?;
        }
        let verb = if no_wait { "is moving" } else { "has moved" };
        output.answer(&transfer, || format!("`{instance}` {verb} {}\n", route(&transfer)))
    }
}

impl Transfers {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let transfers = client.transfers().await?;
        if transfers.is_empty() {
            note("no volumes were restored or moved");
        }
        let row = |it: &Transfer| {
            let (from, error) =
                (it.from.clone().unwrap_or_default(), one_line(it.error.as_deref().unwrap_or_default()));
            let started = words::seconds(&it.started_at);
            [it.instance.clone(), it.kind.to_string(), it.state.to_string(), from, it.to.clone(), started, error]
        };
        let head = ["INSTANCE", "KIND", "STATE", "FROM", "TO", "STARTED", "ERROR"];
        output.answer(&transfers, || table(head, transfers.iter().map(row)))
    }
}

impl Cancel {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let instance = instance_named(client, &self.instance).await?;
        let answer = client.cancel_transfer(&instance).await?;
        output.answer(&answer, || match answer.cancelled {
            true => format!("the transfer of `{instance}` is cancelled\n"),
            false => format!("`{instance}` has no transfer to cancel\n"),
        })
    }
}

/// The instance that an argument names. A service stands for its only instance.
pub(super) async fn instance_named(client: &Client, name: &str) -> Result<String, Failure> {
    let has_index = name.rsplit_once('-').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
    match client.service(name).await {
        Ok(service) if service.instances.iter().any(|one| one.index > 0) => {
            Err(Failure::failed(format!("`{name}` has several instances"))
                .hint(format!("name one, such as `{name}-0`")))
        }
        Err(ClientError::Refused(_)) if has_index => Ok(name.to_owned()),
        Ok(_) | Err(ClientError::Refused(_)) => Ok(format!("{name}-0")),
        Err(error) => Err(error.into()),
    }
}

fn route(transfer: &Transfer) -> String {
    let from = transfer.from.as_ref().map(|from| format!("from `{from}` ")).unwrap_or_default();
    format!("{from}to `{}`", transfer.to)
}

/// Waits until a transfer is done, and reports its progress.
pub(super) async fn finished(
    client: &Client,
    started: Transfer,
    within: Option<Duration>,
) -> Result<Transfer, Failure> {
    let Transfer { id, instance, kind, .. } = &started;
    let (began, mut said) = (Instant::now(), None);
    loop {
        let found = client.transfers().await?.into_iter().find(|one| one.id == *id);
        let gone = || Failure::failed(format!("the {kind} of `{instance}` was superseded, or the service was deleted"));
        let now = found.ok_or_else(|| gone().hint("see `narun volume transfers`"))?;
        let error = one_line(now.error.as_deref().unwrap_or_default());
        match now.state {
            TransferState::Done => return Ok(now),
            TransferState::Failed | TransferState::Cancelled => {
                let text = format!("the {kind} of `{instance}` did not finish: {error}");
                return Err(Failure::failed(text).hint("its volumes are unchanged"));
            }
            _ if within.is_some_and(|within| began.elapsed() >= within) => {
                let text =
                    format!("the {kind} of `{instance}` is still {} after {}", now.state, words::age(began.elapsed()));
                return Err(
                    Failure::failed(text).hint(format!("it continues; `narun volume cancel {instance}` cancels it"))
                );
            }
            _ => {}
        }
        if said.as_ref().is_none_or(|(state, at): &(_, Instant)| *state != now.state || at.elapsed() >= REPEAT_EVERY) {
            let size = now.volumes.iter().map(|volume| volume.size).sum::<Option<u64>>();
            let size = size.map(|size| format!("{}, ", words::size(size))).unwrap_or_default();
            let error = if error.is_empty() { error } else { format!(": {error}") };
            note(format!("`{instance}`: {} ({size}after {} s){error}", now.state, began.elapsed().as_secs()));
            said = Some((now.state, Instant::now()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The moves that take the volumes off a node before it is drained or leaves.
#[derive(Default)]
pub(crate) struct Evacuation {
    moves: Vec<Transfer>,
    /// The services that follow the shared volumes which move.
    sharers: Vec<String>,
}

impl Evacuation {
    /// Plans the moves if `is_wanted`, and otherwise offers them: with a question if `may_ask`, or else in a note.
    pub(crate) async fn offer(client: &Client, node: &str, is_wanted: bool, may_ask: bool) -> Result<Self, Failure> {
        let mut volumes = match client.volumes().await {
            // An earlier version has no volumes, and a token may not be allowed to list them.
            Err(ClientError::Refused(_)) if !is_wanted => Vec::new(),
            volumes => volumes?,
        };
        volumes.retain(|row| row.node == node && matches!(row.state, VolumeState::Used | VolumeState::Idle));
        let wanted = VolumeMove { node: None, from: Some(node.to_owned()), dry_run: true };
        let mut moves = Vec::new();
        for instance in volumes.iter().map(|row| &row.instance).collect::<BTreeSet<_>>() {
            match client.move_volumes(instance, &wanted).await {
                Err(ClientError::Refused(_)) if !is_wanted => {}
                planned => moves.push(planned?),
            }
        }
        if is_wanted || moves.is_empty() {
            return Ok(Self::of(client, moves).await);
        }
        let names = moves.iter().map(|it| format!("`{}`", it.instance)).collect::<Vec<_>>().join(", ");
        if !may_ask || !io::stdin().is_terminal() {
            note(format!("note: --move-volumes first moves {names} to other nodes, with the volumes"));
            return Ok(Self::default());
        }
        let question = format!("First move {names} to other nodes, with the volumes? Type `yes` or `no`: ");
        let answer = ask(&mut io::stdin().lock(), &mut io::stderr(), &question)?.to_lowercase();
        Ok(if matches!(answer.as_str(), "yes" | "y") { Self::of(client, moves).await } else { Self::default() })
    }

    async fn of(client: &Client, moves: Vec<Transfer>) -> Self {
        let is_moved = |app: &&App| {
            let owner = app.app.parse().ok().and_then(|app| owner_name(&app));
            owner.is_some_and(|owner| moves.iter().any(|it| it.service == owner.as_str()))
        };
        let apps = if moves.is_empty() { Vec::new() } else { client.apps().await.unwrap_or_default() };
        let parts: Vec<_> = apps.iter().filter(is_moved).flat_map(|app| &app.parts).map(|part| &part.service).collect();
        let mut services = if parts.is_empty() { Vec::new() } else { client.services().await.unwrap_or_default() };
        services.retain(|it| {
            parts.contains(&&it.service)
                && ServiceSpec::from_yaml(&it.revision.spec).is_ok_and(|spec| spec.shares_volumes())
        });
        Self { moves, sharers: services.into_iter().map(|it| it.service).collect() }
    }

    /// Replaces the consequences that the moves avoid.
    pub(crate) fn adjust(&self, consequences: &mut Vec<Consequence>) {
        consequences.retain(|one| {
            let service = match one.kind {
                ConsequenceKind::Instance => one.subject.rsplit_once('-').map(|(service, _)| service),
                ConsequenceKind::Schedule => Some(one.subject.as_str()),
                _ => None,
            };
            !self.sharers.iter().any(|sharer| Some(sharer.as_str()) == service)
        });
        for transfer @ Transfer { instance, service, volumes, .. } in &self.moves {
            let is_avoided = |one: &Consequence| match one.kind {
                ConsequenceKind::Instance => one.subject == *instance,
                ConsequenceKind::Schedule => one.subject == *service,
                ConsequenceKind::Volume => volumes.iter().any(|it| one.subject == format!("{instance}/{}", it.volume)),
                _ => false,
            };
            consequences.retain(|one| !is_avoided(one));
            let message = format!("`{instance}` moves {} with its volumes", route(transfer));
            let (fate, kind, subject) = (Fate::Moves, ConsequenceKind::Volume, instance.clone());
            consequences.push(Consequence { fate, kind, subject, message, needs_force: false });
        }
    }

    /// Moves one instance at a time, so that a service loses only one.
    pub(crate) async fn run(self, client: &Client, within: Option<Duration>) -> Result<(), Failure> {
        for Transfer { instance, from, .. } in self.moves {
            let started = client.move_volumes(&instance, &VolumeMove { node: None, from, dry_run: false }).await?;
            note(format!("`{instance}` has moved {}", route(&finished(client, started, within).await?)));
        }
        Ok(())
    }
}
