//! The faults that a script can contain, and their repairs.

use rand::RngExt;

use narun_core::ids::TargetName;

use super::names::{BUCKETS, TEAMS, domain_of};
use super::script::Area;
use crate::authority::Trouble;
use crate::buckets::Outage;
use crate::disk::Speed;
use crate::host::Rollback;
use crate::network::Weather;
use crate::node_process::Fuse;
use crate::random::{self, Stream};
use crate::world::World;

/// A fault or its repair. The numbers are those of hosts.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Fault {
    /// The node's process is killed; its instances stay.
    Crash(usize),
    /// The node's process exits at a crash point.
    CrashAt(usize, Fuse),
    PowerCut(usize),
    /// All hosts lose power at once.
    Blackout,
    /// The node is started, unless it is running.
    Start(usize),
    StartAll,
    /// The node's process is paused or resumed.
    Stall(usize, bool),
    /// These hosts are partitioned from the others.
    Partition(Vec<usize>),
    /// The link drops all traffic in this direction.
    Cut(usize, usize),
    /// All links are restored.
    Reconnect,
    Weather(Weather),
    /// The wall clock is stepped to this offset in milliseconds.
    Clock(usize, i64),
    Disk(usize, Speed),
    /// The next sync fails, which stops the node.
    DiskFails(usize),
    /// The keeper dies, and with it all instances.
    KeeperDies(usize),
    KeeperHangs(usize),
    ProxyDies(usize),
    /// The host starts or stops sending corrupt blob bytes.
    Corrupts(usize, bool),
    /// The node starts or stops tampering with the updates that it relays.
    Forges(usize, bool),
    /// The host loses power, and the directory of its volumes is empty afterwards.
    VolumesVanish(usize),
    CommandsHang(usize, bool),
    TunnelClosed(usize, bool),
    ReceiversUnreachable(bool),
    Bucket(TargetName, Option<Outage>),
    BucketEmptied(TargetName),
    Authority(Trouble, bool),
    /// The host's data directory is backed up, or replaced with that backup.
    BackUp(usize),
    PutBack(usize),
}

pub(super) struct FaultKind {
    pub(super) name: &'static str,
    /// The area without which the fault has no effect.
    pub(super) area: Option<Area>,
    /// Whether the fault can outlast the random phase.
    pub(super) can_stay: bool,
    /// Draws the fault and its repair, for one of the members.
    pub(super) draw: Draw,
}

type Draw = fn(&mut Stream, usize, &[usize]) -> (Fault, Option<Fault>);

const fn fault(name: &'static str, draw: Draw) -> FaultKind {
    FaultKind { name, area: None, can_stay: false, draw }
}

impl FaultKind {
    const fn of(self, area: Area) -> Self {
        Self { area: Some(area), ..self }
    }

    const fn can_stay(self) -> Self {
        Self { can_stay: true, ..self }
    }
}

pub(super) const FAULTS: &[FaultKind] = &[
    fault("crash", |_, host, _| (Fault::Crash(host), Some(Fault::Start(host)))).can_stay(),
    fault("crash point", |stream, host, _| (Fault::CrashAt(host, fuse(stream)), Some(Fault::Start(host)))),
    fault("power cut", |_, host, _| (Fault::PowerCut(host), Some(Fault::Start(host)))).can_stay(),
    fault("blackout", |_, _, _| (Fault::Blackout, Some(Fault::StartAll))),
    fault("stall", |_, host, _| switch(|on| Fault::Stall(host, on))),
    fault("isolation", |_, host, _| (Fault::Partition(vec![host]), Some(Fault::Reconnect))).can_stay(),
    fault("partition", |stream, _, members| {
        (Fault::Partition(members.iter().copied().filter(|_| stream.random()).collect()), Some(Fault::Reconnect))
    })
    .can_stay(),
    fault("one-way cut", |stream, host, all| (Fault::Cut(host, *random::pick(stream, all)), Some(Fault::Reconnect))),
    fault("packet loss", |_, _, _| (Fault::Weather(Weather::FOUL), Some(Fault::Weather(Weather::FAIR)))),
    fault("wrong clock", |stream, host, _| (Fault::Clock(host, stream.random_range(-600_000..600_000)), None)),
    fault("slow disk", |_, host, _| (Fault::Disk(host, Speed::Slow), Some(Fault::Disk(host, Speed::Ordinary)))),
    fault("disk error", |_, host, _| (Fault::DiskFails(host), Some(Fault::Start(host)))),
    fault("dead keeper", |_, host, _| (Fault::KeeperDies(host), None)),
    fault("hung keeper", |_, host, _| (Fault::KeeperHangs(host), None)),
    fault("corrupt blobs", |_, host, _| switch(|on| Fault::Corrupts(host, on))),
    fault("forged records", |_, host, _| switch(|on| Fault::Forges(host, on))),
    fault("dead proxy", |_, host, _| (Fault::ProxyDies(host), None)).of(Area::Traffic),
    fault("closed tunnel", |_, host, _| switch(|on| Fault::TunnelClosed(host, on))).of(Area::Traffic).can_stay(),
    fault("lost host", |_, host, _| (Fault::PowerCut(host), Some(Fault::Start(host)))).of(Area::Volumes).can_stay(),
    fault("vanished volumes", |_, host, _| (Fault::VolumesVanish(host), Some(Fault::Start(host)))).of(Area::Volumes),
    fault("hung commands", |_, host, _| switch(|on| Fault::CommandsHang(host, on))).of(Area::Volumes).can_stay(),
    fault("bucket outage", |stream, _, _| {
        let (bucket, outage) = (bucket(stream), *random::pick(stream, &[Outage::Refuses, Outage::Hangs]));
        switch(|on| Fault::Bucket(bucket.clone(), on.then_some(outage)))
    })
    .of(Area::Buckets)
    .can_stay(),
    fault("emptied bucket", |stream, _, _| (Fault::BucketEmptied(bucket(stream)), None)).of(Area::Buckets),
    fault("CA outage", |_, _, _| trouble(Trouble::Down)).of(Area::Certificates).can_stay(),
    fault("CA firewall", |_, host, _| trouble(Trouble::UnreachableFrom(format!("n{host}"))))
        .of(Area::Certificates)
        .can_stay(),
    fault("CA error", |stream, _, _| trouble(Trouble::FailsFor(domain(stream)))).of(Area::Certificates).can_stay(),
    fault("wrong DNS", |stream, _, _| trouble(Trouble::Misdirected(domain(stream)))).of(Area::Certificates).can_stay(),
    fault("receiver outage", |_, _, _| switch(Fault::ReceiversUnreachable)).of(Area::Settings).can_stay(),
    fault("restore", |_, host, _| (Fault::BackUp(host), Some(Fault::PutBack(host)))).of(Area::Restores),
];

fn switch(fault: impl Fn(bool) -> Fault) -> (Fault, Option<Fault>) {
    (fault(true), Some(fault(false)))
}

fn trouble(trouble: Trouble) -> (Fault, Option<Fault>) {
    switch(|on| Fault::Authority(trouble.clone(), on))
}

fn bucket(stream: &mut Stream) -> TargetName {
    let name = *random::pick(stream, &BUCKETS);
    TargetName::new(name).unwrap()
}

fn domain(stream: &mut Stream) -> String {
    let team = *random::pick(stream, &TEAMS);
    domain_of(team, stream.random())
}

fn fuse(stream: &mut Stream) -> Fuse {
    match stream.random_range(0..4) {
        0 => Fuse::NextCommit { survives: false },
        1 => Fuse::NextCommit { survives: true },
        2 => Fuse::NextConfirmation,
        _ => Fuse::Effects(stream.random_range(0..40)),
    }
}

/// Applies a fault to the world.
pub(super) async fn strike(world: &mut World, fault: Fault) {
    let key = |host: usize| world.hosts[host].key;
    match fault {
        Fault::Crash(host) => world.crash(host).await,
        Fault::CrashAt(host, fuse) => world.light(host, fuse),
        Fault::PowerCut(host) => world.kill(host).await,
        Fault::Blackout => {
            for host in 0..world.hosts.len() {
                world.kill(host).await;
            }
        }
        Fault::Start(host) => world.ensure_started(host).await,
        Fault::StartAll => {
            for host in 0..world.hosts.len() {
                world.ensure_started(host).await;
            }
        }
        Fault::Stall(host, is_stalled) => world.stall(host, is_stalled),
        Fault::Partition(side) => world.fabric.partition(&side.into_iter().map(key).collect::<Vec<_>>()),
        Fault::Cut(from, to) if from != to => world.fabric.cut(key(from), key(to)),
        Fault::Cut(..) => {}
        Fault::Reconnect => world.fabric.heal_all(),
        Fault::Weather(weather) => world.fabric.set_weather(weather),
        Fault::Clock(host, skew_ms) => world.hosts[host].clock.set_skew(skew_ms),
        Fault::Disk(host, speed) => world.hosts[host].platter().set_speed(speed),
        Fault::DiskFails(host) => {
            world.hosts[host].platter().fail_next();
            world.hosts[host].ledger_disk.iter().for_each(|disk| disk.fail_next());
        }
        Fault::KeeperDies(host) => {
            world.hosts[host].keeper.die(true);
            world.calm.disturb(host);
        }
        Fault::KeeperHangs(host) => world.hosts[host].keeper.hang(),
        Fault::ProxyDies(host) => world.hosts[host].keeper.kill_proxy(),
        Fault::Corrupts(host, corrupts) => world.hosts[host].shelf.set_corrupts(corrupts),
        Fault::Forges(host, forges) => world.forge(host, forges),
        Fault::VolumesVanish(host) => {
            world.kill(host).await;
            world.hosts[host].keeper.with_volumes(|volumes| volumes.vanish());
        }
        Fault::CommandsHang(host, do_hang) => world.hosts[host].keeper.set_commands_hang(do_hang),
        Fault::TunnelClosed(host, is_closed) => world.hosts[host].is_tunnel_closed = is_closed,
        Fault::ReceiversUnreachable(is) => world.hosts.iter().for_each(|host| host.receiver.set_unreachable(is)),
        Fault::Bucket(bucket, outage) => world.buckets.set_outage(bucket, outage),
        Fault::BucketEmptied(bucket) => world.buckets.empty(&bucket),
        Fault::Authority(trouble, is_present) => world.authority.set(trouble, is_present),
        Fault::BackUp(host) => world.hosts[host].backup = Some(world.hosts[host].picture()),
        Fault::PutBack(host) => {
            let Some(backup) = world.hosts[host].backup.take() else { return };
            world.kill(host).await;
            world.hosts[host].put_back(&backup, Rollback::OfDirectory);
            world.start(host).await;
        }
    }
}
