//! Requests about backup targets and the keys of snapshots. Pure.

use std::ops::RangeInclusive;

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, SecretName, ServiceName, TargetName};
use narun_core::refusal::Refusal;
use narun_crdt::access::{Grant, Right};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::certificate::{Issued, current};
use narun_crdt::configuration::Item;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::target::{Backup, KEY_AREA, Location, RecoveryKey, Target, Timing, secret_of};
use narun_ledger_core::survey::Survey;
use narun_spec::backup::NODES;
use narun_spec::schedule::{Schedule, Zone};

use super::TargetView;
use super::outcomes::mark_pre_deployed;
use super::runs::back_up_now;
use crate::ClusterState;
use crate::backups::history::record_backup;
use crate::certificates::restore_certificate;
use crate::input::{NewSecret, SealedSecret};
use crate::out::Out;
use crate::secrets::{Readability, change_secret, delete_secret, put_secret};

/// The maximum number of targets. Every node stores their keys.
const TARGETS_MAX: usize = 16;

/// How many backups of the cluster are kept by default: a week of daily ones.
const KEEP_DEFAULT: u32 = 7;

/// The limits of `keep`. Every node knows each snapshot of each backup.
const KEEP: RangeInclusive<u32> = 1..=100;

#[derive(Clone, Debug)]
pub enum Request {
    /// Store a target, or its new keys and address. Without `sealed`, only check that the name is acceptable.
    Put {
        name: TargetName,
        may_replace: bool,
        sealed: Option<Box<NewTarget>>,
    },
    /// Change when the cluster is backed up. `None` keeps a value, and an empty expression ends the schedule.
    Schedule {
        name: TargetName,
        expression: Option<String>,
        timezone: Option<String>,
        keep: Option<u32>,
    },
    /// Replace the patterns of the names for which tokens may use a target.
    Limit {
        name: TargetName,
        users: Vec<String>,
    },
    Delete {
        name: TargetName,
        force: bool,
    },
    /// Return the sealed keys of a target.
    Open(TargetName),
    /// Return the sealed keys of snapshots, oldest first.
    Keys,
    /// List what a backup has, or names, beside the export.
    Configuration,
    /// Record that the `preDeploy` of a restored service has succeeded for these content hashes.
    MarkPreDeployed(ServiceName, Vec<BlobHash>),
    /// Store the certificate of a host with its key, unless the host has one.
    PutCertificate(Box<(String, Issued, SealedSecret)>),
    /// Start a backup of the cluster.
    BackUp(TargetName),
    /// Record the backups that the bucket has now.
    Report {
        name: TargetName,
        backups: Vec<Backup>,
    },
}

#[derive(Clone, Debug)]
pub struct NewTarget {
    pub location: Location,
    pub key_name: String,
    pub recovery: Option<RecoveryKey>,
    pub sealed: SealedSecret,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    Done,
    Deleted {
        existed: bool,
    },
    Started(SnapshotId),
    Configuration(Vec<Item>),
    /// What this node can decrypt, and whether other nodes are about to give it more.
    Sealed {
        readable: Vec<Sealed>,
        is_more_coming: bool,
    },
}

pub(crate) fn backup_target_request(
    cluster: &ClusterState,
    request: Request,
    out: &mut Out,
) -> Result<Response, Refusal> {
    match request {
        Request::Put { name, may_replace, sealed } => {
            cluster.check_backup_target(&name, may_replace)?;
            sealed.map_or(Ok(()), |new| put_backup_target(cluster, &name, *new, out))?;
        }
        Request::Schedule { name, expression, timezone, keep } => {
            let old = cluster.backup_target(&name)?.target.clone();
            let schedule = cluster.timing(&name, old.schedule.clone(), expression, timezone)?;
            let keep = Some(keep.unwrap_or(old.keep)).filter(|keep| KEEP.contains(keep));
            let keep = keep.ok_or_else(|| Refusal::invalid(format!("`keep` must be between 1 and {}", KEEP.end())))?;
            change_target(cluster, &name, &Target { schedule, keep, ..old }, out)?;
        }
        Request::Limit { name, users } => {
            cluster.all_know("`--for`", Feature::TokenLimits)?;
            let as_scope = Grant { scope: users.into_iter().collect(), ..Grant::of(Right::Read) };
            as_scope.check().map_err(|(message, hint)| Refusal { hint, ..Refusal::invalid(message) })?;
            let (users, old) = (as_scope.scope.into_iter().collect(), cluster.backup_target(&name)?.target.clone());
            change_target(cluster, &name, &Target { users, ..old }, out)?;
        }
        Request::Delete { name, force } => return delete_backup_target(cluster, &name, force, out),
        Request::Open(name) => {
            return cluster.backup_target(&name).map(|_| cluster.sealed_keys([&secret_of(&name)]));
        }
        Request::Keys => {
            let mut keys: Vec<_> = cluster.secrets.internal(KEY_AREA).map(|(name, key)| (key.created, name)).collect();
            // The caller creates the first key. An old member that joins later must not block existing backups.
            if keys.is_empty() {
                cluster.all_know("snapshots", Feature::Snapshots)?;
            }
            keys.sort();
            return Ok(cluster.sealed_keys(keys.into_iter().map(|(_, name)| name)));
        }
        Request::Configuration => return Ok(Response::Configuration(cluster.configuration().0)),
        Request::MarkPreDeployed(service, contents) => mark_pre_deployed(cluster, &service, &contents, out),
        Request::PutCertificate(certificate) => {
            let (host, issued, key) = *certificate;
            restore_certificate(cluster, host, issued, key, out)?;
        }
        Request::BackUp(name) => return back_up_now(cluster, &name, out).map(Response::Started),
        Request::Report { name, backups } => record_backup(cluster, &name, None, Some(backups), out)?,
    }
    Ok(Response::Done)
}

fn change_target(cluster: &ClusterState, name: &TargetName, target: &Target, out: &mut Out) -> Result<(), Refusal> {
    let description = Some(target.to_description());
    change_secret(cluster, NewSecret { name: secret_of(name), description, services: None, nodes: None }, out).map(drop)
}

fn put_backup_target(
    cluster: &ClusterState,
    name: &TargetName,
    NewTarget { location, key_name, recovery, mut sealed }: NewTarget,
    out: &mut Out,
) -> Result<(), Refusal> {
    let old = cluster.targets.all.get(name).map(|known| &known.target);
    // The records of snapshots name the target, so it must continue to have them.
    if old.is_some_and(|old| old.key_name != key_name) {
        let text = format!("`{location}` does not have the backups of the target `{name}`");
        return Err(Refusal::conflict(text).hint("delete the target first, or choose another name"));
    }
    // Each name would apply its own retention to the same backups.
    let is_twin = |(other, known): &(&TargetName, &TargetView)| *other != name && known.target.key_name == key_name;
    if let Some((other, _)) = cluster.targets.all.iter().find(is_twin) {
        return Err(Refusal::conflict(format!("`{location}` already is the target `{other}`")));
    }
    let (schedule, keep) = old.map_or((None, KEEP_DEFAULT), |old| (old.schedule.clone(), old.keep));
    let users = old.map(|old| old.users.clone()).unwrap_or_default();
    sealed.new.description = Some(Target { location, key_name, schedule, keep, recovery, users }.to_description());
    put_secret(cluster, sealed, out).map(drop)
}

/// Deletes a target and the records of the snapshots that only it has. The bucket keeps its content.
fn delete_backup_target(
    cluster: &ClusterState,
    name: &TargetName,
    force: bool,
    out: &mut Out,
) -> Result<Response, Refusal> {
    if !cluster.targets.all.contains_key(name) {
        return Ok(Response::Deleted { existed: false });
    }
    let users = cluster.services.iter().filter(|service| {
        let mut backups = service.current.spec.volumes.iter().filter_map(|volume| volume.backup.as_ref());
        backups.any(|backup| backup.to.buckets.contains(name))
    });
    let users: Vec<String> = users.map(|service| format!("`{}`", service.name)).collect();
    let only_here = cluster.snapshots.complete().filter(|it| !it.on_nodes && it.buckets == std::slice::from_ref(name));
    let only_here: Vec<_> = only_here.map(|it| (it.id, it.volume.name.clone())).collect();
    if !force && !users.is_empty() {
        let text = format!("the backups of {} go to `{name}`", users.join(", "));
        return Err(
            Refusal::conflict(text).hint("remove it from `backup.to` first, or use `--force`; those backups then fail")
        );
    }
    if !force && !only_here.is_empty() {
        let text = format!("{} of the cluster's snapshots are stored only in `{name}`", only_here.len());
        return Err(Refusal::conflict(text).hint("with `--force`, the cluster forgets them; they stay in the bucket"));
    }
    delete_secret(cluster, &secret_of(name), true, &Survey::default(), out)?;
    let key = DocKey::backups(name);
    out.delete_document(&key);
    // A released document would make its node delete the snapshot from a target that is added again. A snapshot
    // that a restore is reading stays, and is reported as lost.
    let is_dropped = |it: Snapshot| !cluster.transfers.uses(&it.id) && only_here.contains(&(it.id, it.volume.name));
    let documents = cluster.catalog.iter().filter(|(key, _)| key.kind() == DocKind::Snapshot);
    let dropped = documents.filter(|(_, entry)| current(entry.content()).is_some_and(is_dropped));
    for key in dropped.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        out.delete_document(&key);
    }
    Ok(Response::Deleted { existed: true })
}

impl ClusterState {
    pub(crate) fn backup_target(&self, name: &TargetName) -> Result<&TargetView, Refusal> {
        self.targets.all.get(name).ok_or_else(|| {
            Refusal::not_found(format!("no backup target is named `{name}`"))
                .hint("`narun backup-target list` lists the targets, and `narun backup-target add` adds one")
        })
    }

    fn check_backup_target(&self, name: &TargetName, may_replace: bool) -> Result<(), Refusal> {
        self.all_know("backup targets", Feature::Snapshots)?;
        match self.targets.all.contains_key(name) {
            _ if name.as_str() == NODES => {
                Err(Refusal::invalid(format!("the name `{NODES}` is reserved for the cluster's nodes")))
            }
            true if !may_replace => Err(Refusal::conflict(format!("the backup target `{name}` already exists"))
                .hint("`--replace` changes its keys or its address")),
            false if self.targets.all.len() >= TARGETS_MAX => {
                Err(Refusal::limit(format!("too many backup targets: the limit is {TARGETS_MAX}")))
            }
            _ => Ok(()),
        }
    }

    fn sealed_keys<'a>(&self, names: impl IntoIterator<Item = &'a SecretName>) -> Response {
        let (mut readable, mut is_more_coming) = (Vec::new(), false);
        for name in names {
            match self.readability(name) {
                Readability::Readable(sealed) => readable.push(sealed),
                Readability::Coming => is_more_coming = true,
                Readability::Missing => {}
            }
        }
        Response::Sealed { readable, is_more_coming }
    }

    fn timing(
        &self,
        name: &TargetName,
        old: Option<Timing>,
        expression: Option<String>,
        timezone: Option<String>,
    ) -> Result<Option<Timing>, Refusal> {
        let expression = expression.or(old.as_ref().map(|old| old.expression.clone())).unwrap_or_default();
        let timezone = timezone.or(old.as_ref().map(|old| old.timezone.clone())).unwrap_or("UTC".to_owned());
        let (expression, zone) = (expression.trim(), Zone::parse(timezone.trim()).map_err(Refusal::invalid)?);
        if expression.is_empty() {
            return Ok(None);
        }
        Schedule::parse(expression, zone, name.as_str()).map_err(Refusal::invalid)?;
        let new = Timing { expression: expression.to_owned(), timezone: zone.name().to_owned(), since: self.now.wall };
        Ok(old.filter(|old| (&old.expression, &old.timezone) == (&new.expression, &new.timezone)).or(Some(new)))
    }
}
