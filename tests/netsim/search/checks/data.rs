//! Programs find the rows that they have written.
//!
//! Every instance with volumes writes a row each second. A *store* is what its user thinks of as the instance's data:
//! one path of one instance, whatever the volume and the service are called by now.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{ServiceName, VolumeId};
use narun_core::plan::GivenVolume;
use narun_crdt::notification::{Format, State};
use narun_engine::cluster::BOOT_GRACE;
use narun_engine::view::{InstanceView, View, VolumeState, VolumeView};
use narun_spec::Placement;
use narun_spec::image_volumes::is_of_image;

use super::{Verdicts, verdict};
use crate::invariants::Check;
use crate::program::mark_in;
use crate::search::faults::Fault;
use crate::search::history::{History, Release};
use crate::search::operations::Kind;
use crate::search::runs::{Run, Runs};
use crate::volumes::Rows;
use crate::world::World;

/// The role, the index and the path, and the host if several hosts have an instance with that index.
type StoreKey = (String, u32, String, Option<usize>);

struct Store {
    /// The rows that the last start found, and those written since.
    rows: Rows,
    volume: VolumeId,
    /// The copies on which instances have started, in order: each a host, and the volume's installation there.
    copies: Vec<(usize, u64)>,
    /// A host that created the volume at about the same time, unknown to the host that these rows were written on.
    rival: Option<usize>,
    /// The mark of the release that last started on it.
    mark: String,
    /// The ID of that release's first revision there. The other side of a partition may have deployed it too.
    revision: Option<String>,
    /// The hosts that have listed the last copy, or that release and the instance on its host.
    known_to: BTreeSet<usize>,
    /// Whether the last copy replaces one that has left with its node. The revision still names that node.
    is_unplanned: bool,
}

impl Store {
    /// Whether the host of the last copy has left, or may have.
    fn was_left(&self, world: &World, history: &History) -> bool {
        self.copies.last().is_some_and(|(host, _)| history.departing.contains(host) || !world.is_member(*host))
    }
}

#[derive(Default)]
pub(in crate::search) struct Data {
    stores: BTreeMap<StoreKey, Store>,
    next_row: u64,
    /// The services of which a failover has dropped rows, each with whether that was reported.
    dropped: BTreeMap<ServiceName, bool>,
    /// The services for which a failover was shown since their last start. A move may replace it before the next one.
    failed_over: BTreeSet<ServiceName>,
    split: BTreeMap<VolumeId, Split>,
}

/// A volume that two hosts have created unknown to each other.
struct Split {
    hosts: [usize; 2],
    /// Whether both have run at the same time, so that they could report it. The volume of an image also needs rows.
    counts: bool,
    is_reported: bool,
}

fn key(run: &Run, release: &Release, GivenVolume { id, path, is_shared, .. }: &GivenVolume) -> StoreKey {
    if *is_shared {
        // Each part has its own data for a `VOLUME` of its image.
        let part = if is_of_image(&id.name) { release.role.as_str() } else { "" };
        return (format!("{} {part}", id.instance.service), 0, path.clone(), None);
    }
    let has_one_home = match &release.spec.placement {
        Placement::Cluster { .. } => true,
        Placement::Named(places) => places.len() == 1,
        Placement::EachNode { .. } => false,
    };
    (release.role.clone(), run.plan.instance.index, path.to_owned(), (!has_one_home).then_some(run.host))
}

impl Data {
    /// Compares what a new instance finds in its volumes with what was written.
    pub(in crate::search) fn started(&mut self, world: &World, history: &History, run: &Run, release: &Release) {
        for given in &run.plan.volumes {
            let found = world.hosts[run.host].keeper.with_volumes(|volumes| {
                volumes.present.get(&given.id).map(|volume| (volume.rows.clone(), volume.installation))
            });
            // A host that has not heard of its removal continues with its own copy.
            let found = found.filter(|(_, installation)| world.is_member(run.host) || *installation > 0);
            let Some((rows, installation)) = found else { continue };
            let (key, copy) = (key(run, release, given), (run.host, installation));
            let (before, mut copies) = (self.stores.remove(&key), Vec::new());
            let is_new = rows.is_empty() && installation == 0;
            let is_same = |store: &&Store| store.copies.last() == Some(&copy) && (store.volume == given.id || !is_new);
            let known_to = before.as_ref().filter(is_same).map(|store| store.known_to.clone()).unwrap_or_default();
            let is_unplanned = before.as_ref().is_some_and(|store| match is_same(&store) {
                true => store.is_unplanned,
                false => is_new && store.was_left(world, history),
            });
            // A second volume of the same name is empty, or has the rows of a part that was renamed on this host.
            let is_second = |it: &&Store| it.volume == given.id && installation == 0 && it.rows.is_disjoint(&rows);
            let unknown = before.as_ref().filter(is_second).and_then(|it| rival_of(run, it));
            let at_other_path = (is_new && before.is_none()).then(|| self.note_rival(&key, run, &given.id)).flatten();
            let split = |other| Split { hosts: [other, run.host], counts: false, is_reported: false };
            self.split.extend(unknown.or(at_other_path).map(|other| (given.id.clone(), split(other))));
            let is_split = unknown.is_some() || before.as_ref().is_some_and(|store| store.rival == Some(run.host));
            let rival = match &before {
                Some(store) if is_split => store.copies.last().map(|(host, _)| *host),
                before => before.as_ref().map_or(at_other_path, |store| store.rival),
            };
            if let Some(store) = before.filter(|store| !store.rows.is_empty() && !is_split) {
                if is_new {
                    world
                        .trace
                        .verdict(Check::NoEmptyVolume, judge_empty(world, history, run, release, &store, &given.id));
                } else if store.volume == given.id || !store.rows.is_disjoint(&rows) {
                    self.judge_rows(world, history, run, &store, &rows);
                    judge_copy(world, history, run, &store, copy);
                    copies = store.copies;
                }
            }
            copies.push(copy);
            let (mark, revision) = (run.mark(), first_revision(world, run));
            let volume = given.id.clone();
            self.stores.insert(key, Store { rows, volume, copies, rival, mark, revision, known_to, is_unplanned });
        }
        self.failed_over.remove(run.service());
    }

    /// Records a new volume as the rival of an unknown copy that another revision mounts at another path. Returns the
    /// host of that copy.
    fn note_rival(&mut self, (role, index, _, host): &StoreKey, run: &Run, id: &VolumeId) -> Option<usize> {
        let is_same = |other: &StoreKey| (&other.0, &other.1, &other.3) == (role, index, host);
        let (_, store) = self.stores.iter_mut().find(|(other, store)| is_same(other) && store.volume == *id)?;
        rival_of(run, store).inspect(|_| store.rival = Some(run.host))
    }

    fn judge_rows(&mut self, world: &World, history: &History, run: &Run, store: &Store, rows: &Rows) {
        let (service, missing) = (run.service(), store.rows.difference(rows).count());
        let was_asked = |it: &ServiceName| history.rewound.contains(it) || history.has(it, &[Kind::DeleteVolumes]);
        if was_asked(service) || was_asked(&store.volume.instance.service) || was_undeleted(history, run) {
            return;
        }
        let is_disturbed = !history.faults.is_empty() || history.has_any(&[Kind::End]) || history.had_departure();
        if missing > 0 && is_disturbed && history.releases_of(service).any(|it| it.spec.failover.is_some()) {
            self.dropped.insert(service.clone(), self.failed_over.contains(service));
            return;
        }
        let what = || format!("{} on n{} lacks {missing} rows{}", store.volume, run.host, cause(history, run, store));
        world.trace.check(Check::RowsSurvive, missing == 0, what);
    }

    /// Lets every instance write a row, and looks for lost volumes and for reports of dropped rows.
    pub(in crate::search) fn each_second(&mut self, world: &World, history: &History, runs: &Runs) {
        for run in runs.0.values().filter(|run| run.is_instance() && run.program.serves()) {
            let Some(release) = history.release(run.service(), &run.plan.args) else { continue };
            for given in run.plan.volumes.iter().filter(|given| !given.is_read_only) {
                self.next_row += 1;
                let write = |rows: &mut Rows| rows.insert(self.next_row);
                world.hosts[run.host]
                    .keeper
                    .with_volumes(|it| it.present.get_mut(&given.id).map(|it| write(&mut it.rows)));
                let store = self.stores.get_mut(&key(run, release, given));
                let is_here = |store: &&mut Store| store.copies.last().is_some_and(|(host, _)| *host == run.host);
                store.filter(|store| store.volume == given.id).filter(is_here).map(|store| write(&mut store.rows));
            }
        }
        for Store { volume, copies, mark, revision, known_to, is_unplanned, .. } in self.stores.values_mut() {
            let home = copies.last().map(|(host, _)| world.hosts[*host].key);
            let is_last = |it: &VolumeView| it.id == *volume && Some(it.node_key) == home;
            let is_there = |it: &InstanceView| it.index == volume.instance.index && Some(it.node_key) == home;
            known_to.extend(world.up().into_iter().filter(|host| {
                let view = world.view(*host);

                if is_of_image(&volume.name) {
                    return view.volumes.iter().any(|it| is_last(it) && it.is_marked);
                }
                let service = &volume.instance.service;
                let mut revisions = view.service(service.as_str()).into_iter().flat_map(|it| it.history.iter());
                let is_shown =
                    |it: &InstanceView| it.run.is_some() || !(*is_unplanned || lacks_place(&view, service, it.index));
                view.volumes.iter().any(is_last)
                    || (view.instances_of(service).iter().any(|it| is_there(it) && is_shown(it))
                        && revisions.any(|it| {
                            revision.as_ref().map_or_else(|| mark_in(&it.spec.args) == *mark, |id| it.id == *id)
                        }))
            }));
        }
        for (id, Split { hosts, counts, is_reported }) in &mut self.split {
            let has_rows = |host: &usize| {
                world.hosts[*host].keeper.with_volumes(|it| it.present.get(id).is_some_and(|it| !it.rows.is_empty()))
            };
            *counts |= hosts.iter().all(|host| world.runs(*host) && (!is_of_image(&id.name) || has_rows(host)));
            *is_reported |= world.up().into_iter().any(|host| is_split_reported(world, host, id, *hosts));
        }
        for host in &world.hosts {
            for id in host.keeper.with_volumes(|volumes| std::mem::take(&mut volumes.destroyed)) {
                let what = || format!("{} has removed {id} within a day", host.name);
                world.trace.check(Check::LastCopiesStay, history.purged.contains(&id.instance.service), what);
            }
        }
        for view in world.up().into_iter().map(|host| world.view(host)) {
            self.failed_over.extend(view.snapshots.failovers.iter().map(|it| it.instance.service.clone()));
        }
        for (service, is_reported) in self.dropped.iter_mut().filter(|(_, is_reported)| !**is_reported) {
            *is_reported = is_loss_reported(world, service);
        }
    }

    /// While a partition lasts, no node can know of a volume that both sides have created.
    pub(in crate::search) fn verdicts(&self, history: &History, is_partitioned: bool) -> Verdicts {
        let judge = |(service, is_reported): (&ServiceName, &bool)| {
            let what = || format!("a failover has dropped rows of {service}");
            verdict(Check::LossesAreReported, *is_reported || history.has(service, &[Kind::Delete]), what)
        };
        let split = self.split.iter().filter(|(_, it)| it.counts && !is_partitioned).map(
            |(id, Split { hosts, is_reported, .. })| {
                let was_changed =
                    history.has(&id.instance.service, &[Kind::Delete, Kind::DeleteApp, Kind::DeleteVolumes]);
                let what = || format!("the hosts {hosts:?} have each created {id}");
                verdict(Check::LossesAreReported, *is_reported || was_changed || history.had_departure(), what)
            },
        );
        self.dropped.iter().map(judge).chain(split).collect()
    }
}

/// Whether a service's revision is from a node that had just started, and so names no node for an instance. A view
/// then lists an unreported instance where its own node would place it.
fn lacks_place(view: &View, service: &ServiceName, index: u32) -> bool {
    view.service(service.as_str()).is_some_and(|service| {
        let (author, at) = (&service.current.author, service.current.at);
        let started = view.nodes.iter().find(|node| node.name.as_str() == author).and_then(|node| node.started_at);
        matches!(service.current.spec.placement, Placement::Cluster { .. })
            && !service.current.placed.contains(&index)
            && started.is_some_and(|started| started <= at && at.since(started) < BOOT_GRACE)
    })
}

/// The ID of the oldest revision with the release of a run, among those of its node. `None` if the node is down.
fn first_revision(world: &World, run: &Run) -> Option<String> {
    let view = world.runs(run.host).then(|| world.view(run.host))?;
    let mut oldest_first = view.service(run.service().as_str())?.history.iter().rev();
    oldest_first.find(|it| mark_in(&it.spec.args) == run.mark()).map(|it| it.id.clone())
}

fn judge_empty(
    world: &World,
    history: &History,
    run: &Run,
    release: &Release,
    store: &Store,
    id: &VolumeId,
) -> Result<(), String> {
    let services = [run.service(), &store.volume.instance.service];
    let asks = [Kind::Delete, Kind::DeleteApp, Kind::DeleteVolumes];
    let was_asked = services.iter().any(|it| history.has(it, &asks) || history.rewound.contains(*it));
    let is_warning = |note: &String| note.contains(&format!("volume `{}`", store.volume.name));
    let warns = |it: &Release| it.notes.iter().any(is_warning);
    let rollback_warns = history.rollback_notes.get(services[1]).is_some_and(|notes| notes.iter().any(is_warning));
    // The deploy that has warned of a replacement may have been superseded before it started. A part may have
    // dropped the volume before it was renamed.
    let is_replaced = (&id.instance.service, &id.name) != (&store.volume.instance.service, &store.volume.name);
    let was_warned = warns(release)
        || (is_replaced
            && (rollback_warns || history.releases.values().any(|it| it.role == release.role && warns(it))));
    // A departure lists the volumes that stay behind.
    let has_snapshot = || world.view(run.host).snapshots.all.iter().any(|it| it.source.snapshot.volume == store.volume);
    let was_left = store.was_left(world, history);
    // The data is still mounted, at another path.
    let has_moved = run.plan.volumes.iter().any(|it| it.id == store.volume && it.id != *id);
    let was_dropped = history.releases_of(run.service()).any(|it| it.spec.volumes.iter().all(|it| it.name != id.name));
    // A volume that is declared again is a new one, for which nothing fails over.
    let fails_over = release.spec.failover.is_some() && !was_dropped && world.runs(run.host) && has_snapshot();
    // A host that has missed a rename still runs the part under its former name.
    let is_unaware = services[0] != services[1]
        && !store.known_to.contains(&run.host)
        && world.runs(run.host)
        && world.view(run.host).service(services[1].as_str()).is_none();
    if was_asked || has_moved || was_warned || is_unaware || (was_left && !fails_over) {
        return Ok(());
    }
    let has_vanished = history.had_fault(|fault| matches!(fault, Fault::VolumesVanish(_)));
    let is_new_here = store.copies.iter().all(|(host, _)| *host != run.host);
    let cause = match () {
        () if id.instance.service != store.volume.instance.service => format!(", after {} was renamed", services[1]),
        () if id.name != store.volume.name => format!(", in place of the volume `{}`", store.volume.name),
        () if was_left && !has_vanished => ", although it has a snapshot of the node that left".to_owned(),
        () if is_new_here && !has_vanished && was_dropped => ", after a revision without it has moved".to_owned(),
        () => cause(history, run, store),
    };
    Err(format!("{id} on n{} is empty{cause}", run.host))
}

/// The other host of a store, if neither a report nor a revision has shown the host of `run` that copy. Only a deploy
/// that waited for a majority could prevent a second one.
fn rival_of(run: &Run, store: &Store) -> Option<usize> {
    let is_unknown = store.copies.iter().all(|copy| *copy == store.copies[0]) && !store.known_to.contains(&run.host);
    store.copies.last().map(|(host, _)| *host).filter(|host| *host != run.host && is_unknown)
}

/// Whether a host has a problem for the two copies of a volume, unless one was set aside or neither is declared.
fn is_split_reported(world: &World, host: usize, id: &VolumeId, hosts: [usize; 2]) -> bool {
    let view = world.view(host);
    let is_problem = view.problems.iter().any(|it| it.code.words().0 == "volume-split" && it.subject == id.to_string());
    let is_declared =
        |it: &narun_engine::view::ServiceView| it.current.spec.volumes.iter().any(|it| it.name == id.name);
    let is_given_up = |it: &VolumeView| {
        it.id == *id
            && it.state == VolumeState::Deleted
            && hosts.iter().any(|host| world.hosts[*host].key == it.node_key)
    };
    is_problem
        || view.volumes.iter().any(is_given_up)
        || !view.service(id.instance.service.as_str()).is_some_and(is_declared)
}

/// What has happened to the hosts of a store.
fn cause(history: &History, run: &Run, store: &Store) -> String {
    let hosts: BTreeSet<usize> = store.copies.iter().map(|(host, _)| *host).collect();
    match history.had_fault(|fault| matches!(fault, Fault::VolumesVanish(host) if hosts.contains(host))) {
        true => ", after its directory has vanished".to_owned(),

        false if hosts.contains(&run.host) && hosts.len() == 1 => String::new(),
        false => format!(", and was on the hosts {hosts:?} before"),
    }
}

/// A singleton never returns to a copy of its data that it has left, unless users ask for that.
fn judge_copy(world: &World, history: &History, run: &Run, store: &Store, copy: (usize, u64)) {
    let service = run.service();
    let is_guarded = history.releases_of(service).all(|release| release.spec.singleton)
        && !history.has(service, &[Kind::DeleteVolumes])
        && !was_undeleted(history, run);
    if is_guarded && store.copies.last() != Some(&copy) {
        let what = || format!("{service} runs on {copy:?} after {:?}", store.copies);
        world.trace.check(Check::NoReturn, !store.copies.contains(&copy), what);
    }
}

/// Whether a user has brought back a deleted copy of a program's volumes, under any name of its service.
fn was_undeleted(history: &History, run: &Run) -> bool {
    let role = history.release(run.service(), &run.plan.args).map(|release| &release.role);
    let mut releases = history.releases.values().filter(|release| Some(&release.role) == role);
    releases.any(|release| history.has(&release.spec.name, &[Kind::UndeleteVolumes]))
}

/// Whether a problem, an event or a notification reports data that a service has lost.
fn is_loss_reported(world: &World, service: &ServiceName) -> bool {
    let is_about = |name: &str| name.starts_with(service.as_str());
    let is_in_status = world.up().into_iter().any(|host| {
        let view = world.view(host);
        view.problems.iter().any(|it| is_about(&it.subject) && it.code.words().0 == "volume-kept-aside")
            || view.snapshots.failovers.iter().any(|it| it.instance.service == *service)
    });
    let mut notices =
        world.hosts.iter().flat_map(|host| host.receiver.received(Format::Webhook)).flat_map(|it| it.message.notices);
    is_in_status || notices.any(|notice| notice.state == State::Occurred && is_about(notice.about.name()))
}
