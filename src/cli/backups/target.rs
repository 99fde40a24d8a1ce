//! `narun backup-target`. Wiring.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use futures::TryStreamExt;

use narun_client::Client;
use narun_client::wire::Hidden;
use narun_client::wire::targets::{self as wire, BackupSchedule, NewBackupTarget, StoredSnapshot, TargetPruned};

use super::bucket::Access;
use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::progress::Progress;
use crate::console::table::table;
use crate::console::words;

#[derive(Subcommand, Debug)]
pub(crate) enum BackupTarget {
    Add(Add),
    /// List the backup targets
    ///
    /// Columns: NAME URL ENDPOINT SCHEDULE BACKUPS LAST_RUN VERIFIED. JSON keys: name, url, endpoint, region,
    /// schedule, timezone, keep, next_at, backups, last_run, for.
    #[command(alias = "ls", after_long_help = "Example:\n  narun backup-target list")]
    List,
    /// List the snapshots and backups in a target
    ///
    /// Reads the bucket, so it also shows what other clusters have stored. Columns: ID TAKEN OF NODE SIZE CLUSTER.
    /// JSON keys: id, taken_at, volume, node, size, key, cluster, backup, origin.
    #[command(after_long_help = "Example:\n  narun backup-target snapshots offsite")]
    Snapshots {
        /// Name of the target
        name: String,
    },
    /// Read everything in a target back and verify it
    ///
    /// Exits with 1 if anything is damaged, or if the bucket lacks something that the cluster has stored there. Damaged
    /// packs are marked, so that later snapshots do not depend on them. JSON is an array of objects with the keys
    /// id, of and damage.
    #[command(after_long_help = "Example:\n  narun backup-target check offsite")]
    Check {
        /// Name of the target
        name: String,
    },
    /// Make a snapshot of another cluster available to `narun volume restore`
    ///
    /// It then counts as a snapshot of the volume with its name, also for a restore without `--snapshot` and for a
    /// failover. Retention does not apply to it, and only `forget` deletes it from the bucket. JSON: as for
    /// `snapshots`.
    #[command(after_long_help = "Example:\n  narun backup-target adopt offsite 3f9c2a71b0de")]
    Adopt {
        /// Name of the target
        name: String,
        /// ID of the snapshot
        id: String,
    },
    /// Delete a backup, or a snapshot of another cluster, from a target
    ///
    /// JSON keys: freed, deferred.
    #[command(after_long_help = "Example:\n  narun backup-target forget offsite 3f9c2a71b0de")]
    Forget {
        /// Name of the target
        name: String,
        /// ID of the backup or snapshot
        id: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Delete the data that no snapshot in a target uses
    ///
    /// Retention does this by itself. Use this command to free the space of a failed upload. It is safe while snapshots
    /// are being taken. JSON keys: freed, deferred.
    #[command(after_long_help = "Example:\n  narun backup-target prune offsite")]
    Prune {
        /// Name of the target
        name: String,
    },
    /// Limit the services and apps for which tokens may use a target
    ///
    /// A token without the role `admin` can then name the target in `backup.to` and `--to` only for these. What is
    /// deployed already keeps its backups. JSON keys: as for `list`.
    #[command(after_long_help = "Example:\n  narun backup-target limit offsite --for 'shop,shop-*'")]
    Limit {
        /// Name of the target
        name: String,
        /// Names, in which `*` stands for any text, comma-separated; '' for all
        #[arg(long = "for", value_name = "NAMES", value_delimiter = ',', required = true)]
        users: Vec<String>,
    },
    #[cfg(node)]
    Extract(super::extract::Extract),
    /// Remove a target from the cluster
    ///
    /// The bucket keeps its content. JSON keys: name, existed.
    #[command(alias = "rm", after_long_help = "Example:\n  narun backup-target delete offsite")]
    Delete {
        /// Name of the target
        name: String,
        /// Remove it even if services name it, or snapshots are stored only there
        #[arg(short, long)]
        force: bool,
    },
}

/// Add an S3 bucket as a target for snapshots and backups
///
/// The bucket must exist. If it has no backups, the passphrase becomes the one that protects them; otherwise it must be
/// that passphrase. narun does not store it: keep it and the bucket's keys outside the cluster, because a restore on
/// new hosts needs them. JSON keys: name, initialized.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun backup-target add offsite s3://backups/narun --region eu-central-1
  narun backup-target add nas s3://backups --endpoint https://nas.lan:9000 --passphrase-file /root/backup.key")]
pub(crate) struct Add {
    /// Name for `backup.to` and `--target`
    name: String,
    #[command(flatten)]
    access: Access,
    /// Change the keys or the address of an existing target
    #[arg(long)]
    replace: bool,
    /// Services and apps for which tokens may use the target, as for `limit` [default: unchanged; all for a new target]
    #[arg(long = "for", value_name = "NAMES", value_delimiter = ',')]
    users: Option<Vec<String>>,
}

impl BackupTarget {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = || connection.client();
        match self {
            Self::Add(add) => add.run(&client()?, output).await,
            Self::List => list(&client()?, output).await,
            Self::Snapshots { name } => print_stored(&client()?.stored_snapshots(&name).await?, output),
            Self::Check { name } => check(&client()?, &name, output).await,
            Self::Adopt { name, id } => print_stored(&client()?.adopt_snapshot(&name, &id).await?, output),
            Self::Forget { name, id, yes } => {
                describe_forgotten(&id, &client()?.stored_snapshots(&name).await.unwrap_or_default());
                if !confirmed(&format!("Delete `{id}` from `{name}`? This cannot be undone."), yes)? {
                    note("nothing was changed");
                    return Ok(());
                }
                print_pruned(&client()?.forget_snapshot(&name, &id).await?, output)
            }
            Self::Prune { name } => print_pruned(&client()?.prune_backup_target(&name).await?, output),
            Self::Limit { name, users } => {
                let target = limit(&client()?, &name, users).await?;
                let users = if target.users.is_empty() { "all names".to_owned() } else { target.users.join(", ") };
                output.answer(&target, || format!("tokens may use the target `{name}` for {users}\n"))
            }
            #[cfg(node)]
            Self::Extract(extract) => extract.run(output).await,
            Self::Delete { name, force } => {
                let answer = client()?.delete_backup_target(&name, force).await?;
                output.answer(&answer, || match answer.existed {
                    true => format!("removed the target `{name}`; the bucket keeps its content\n"),
                    false => format!("there is no target `{name}`\n"),
                })
            }
        }
    }
}

impl Add {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { name, access, replace, users } = self;
        let location = access.location()?;
        let ((access_key, secret_key), passphrase) = (access.keys()?, access.passphrase(!replace)?);
        let (url, passphrase) = (location.to_string(), Hidden::new(passphrase.to_string()));
        let (endpoint, region) = (location.endpoint.clone(), Some(location.region.clone()));
        let new = NewBackupTarget { name, url, endpoint, region, access_key, secret_key, passphrase, replace };
        let answer = client.add_backup_target(&new).await?;
        if let Some(users) = users {
            limit(client, &answer.name, users).await?;
        }
        if answer.initialized {
            note("note: keep the passphrase outside the cluster; without it, nothing can be restored on new hosts");
        }
        let state = if answer.initialized { "is ready for backups" } else { "has backups, which the passphrase opens" };
        output.answer(&answer, || format!("added the target `{}`: `{location}` {state}\n", answer.name))
    }
}

async fn limit(client: &Client, name: &str, users: Vec<String>) -> Result<wire::BackupTarget, Failure> {
    Ok(client.limit_backup_target(name, &wire::BackupTargetLimit { users: crate::secrets::given(users) }).await?)
}

async fn list(client: &Client, output: &mut Output) -> Result<(), Failure> {
    let targets = client.backup_targets().await?;
    if targets.is_empty() {
        note("no backup targets; `narun backup-target add` adds one");
    }
    let row = |it: &wire::BackupTarget| {
        let last = it.last_run.as_ref().map(|run| {
            let error = run.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
            format!("{} {}{error}", words::seconds(&run.started_at), run.state)
        });
        let (endpoint, schedule) = (it.endpoint.clone().unwrap_or_default(), it.schedule.clone().unwrap_or_default());
        let verified = it.backups.iter().rev().find_map(|backup| backup.verified_at.as_deref()).map(words::seconds);
        let (count, verified) = (it.backups.len().to_string(), verified.unwrap_or_default());
        [it.name.clone(), it.url.clone(), endpoint, schedule, count, last.unwrap_or_default(), verified]
    };
    let head = ["NAME", "URL", "ENDPOINT", "SCHEDULE", "BACKUPS", "LAST_RUN", "VERIFIED"];
    output.answer(&targets, || table(head, targets.iter().map(row)))
}

/// Changes when the cluster is backed up to a target.
pub(super) async fn schedule(
    client: &Client,
    name: &str,
    change: &BackupSchedule,
    output: &mut Output,
) -> Result<(), Failure> {
    let target = client.schedule_backups(name, change).await?;
    output.answer(&target, || {
        let when = match &target.next_at {
            Some(next) => format!("the next backup to `{name}` is at {}", words::seconds(next)),
            None => format!("backups to `{name}` have no schedule"),
        };
        format!("{when}; the last {} are kept\n", target.keep)
    })
}

pub(super) fn print_stored(all: &[StoredSnapshot], output: &mut Output) -> Result<(), Failure> {
    if all.is_empty() {
        note("the bucket has no snapshots");
    }
    for id in all.iter().flat_map(|it| &it.damaged_peers).collect::<BTreeSet<_>>() {
        note(format!("warning: `{}` is not listed, because its description is damaged", one_line(id)));
    }
    let row = |it: &StoredSnapshot| {
        let is_partial = it.backup.as_ref().is_some_and(|backup| !backup.incomplete.is_empty());
        let remark = if is_partial { " (incomplete)" } else { "" };
        let cluster = it.cluster.as_ref().map(|id| format!("cluster {}{remark}", words::short(id)));
        let (of, node) = (cluster.or(it.volume.clone()).unwrap_or_default(), it.node.clone().unwrap_or_default());
        [it.id.clone(), words::seconds(&it.taken_at), of, node, words::size(it.size), origin_of(it)]
    };
    output.answer(&all, || table(["ID", "TAKEN", "OF", "NODE", "SIZE", "CLUSTER"], all.iter().map(row)))
}

/// The short ID of the cluster that has stored something, if it is known.
pub(super) fn origin_of(stored: &StoredSnapshot) -> String {
    words::short(stored.cluster.as_deref().or(stored.origin.as_deref()).unwrap_or_default()).to_string()
}

/// Prints what `forget` deletes, and the backups that need it.
fn describe_forgotten(id: &str, all: &[StoredSnapshot]) {
    let is_meant = |other: &String| other.eq_ignore_ascii_case(id.trim());
    for one in all.iter().filter(|one| is_meant(&one.id)) {
        let what = one.volume.as_ref().map_or("a backup".to_owned(), |volume| format!("a snapshot of `{volume}`"));
        let origin = Some(origin_of(one)).filter(|id| !id.is_empty()).map(|id| format!(" from cluster {id}"));
        note(format!("{} is {what}{}, taken at {}", one.id, origin.unwrap_or_default(), words::seconds(&one.taken_at)));
    }
    for one in all.iter().filter(|one| one.backup.as_ref().is_some_and(|it| it.snapshots.iter().any(is_meant))) {
        note(format!("warning: backup {} of cluster {} needs it", one.id, origin_of(one)));
    }
}

fn print_pruned(pruned: &TargetPruned, output: &mut Output) -> Result<(), Failure> {
    if pruned.deferred > 0 {
        note(format!("note: skipped {} with an upload in progress", words::count(pruned.deferred, "volume")));
    }
    output.answer(pruned, || format!("freed {}\n", words::size(pruned.freed)))
}

async fn check(client: &Client, name: &str, output: &mut Output) -> Result<(), Failure> {
    let (mut events, progress) = (client.check_backup_target(name).await?, Progress::open_ended(name));
    let (mut done, mut results) = (0, Vec::new());
    while let Some(event) = events.try_next().await? {
        progress.sent(event.done.saturating_sub(std::mem::replace(&mut done, event.done)) as usize);
        results = event.snapshots.unwrap_or_default();
    }
    progress.done();
    let damaged =
        results.iter().filter_map(|it| Some([it.id.clone(), it.of.clone().unwrap_or_default(), it.damage.clone()?]));
    let (damaged, all) = (damaged.collect::<Vec<_>>(), words::count(results.len(), "snapshot"));
    let count = damaged.len();
    output.answer(&results, || match count {
        0 => format!("checked {all} ({}): no damage\n", words::size(done)),
        _ => table(["ID", "OF", "DAMAGE"], damaged),
    })?;
    match count {
        0 => Ok(()),
        _ => Err(Failure::failed(format!("{count} of {all} in `{name}` cannot be restored completely"))
            .hint("take new snapshots now; they do not depend on the damaged packs")),
    }
}
