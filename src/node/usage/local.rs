//! The resource usage of this node's instances and volumes. Shell.

use narun_core::ids::{InstanceId, RunId, ServiceName, VolumeId};
use narun_engine::view::View;
use narun_exec::cgroup::Reader;
use narun_exec::usage::Usage;
use narun_sys::blocking;

use super::disk::DiskItem;
use super::wire::{Answer, INSTANCES_MAX, Question, VOLUMES_MAX};
use super::{InstanceUsage, KnownUsage, VolumeUsage};

/// This node's response to a question.
pub(super) async fn answer(view: &View, question: &Question, known: &KnownUsage) -> Answer {
    if let Some(host) = question.host {
        return Answer { host: Some(known.host.read(host.with_past)), ..Answer::default() };
    }
    if !question.is_for_routes {
        return own(view, &question.service, known).await;
    }
    let mut routes = known.proxy.statistics().await;
    routes.retain(|route| route.service.as_ref() == Some(&question.service));
    Answer { routes, requests: known.proxy.last_hour(&question.service), ..Answer::default() }
}

/// Reads the usage of a service's instances and volumes on this node. Fails if none can be read.
async fn own(view: &View, service: &ServiceName, known: &KnownUsage) -> Answer {
    let disk = &known.disk;
    let running = running(view, service);
    let volumes = volumes(view, service);
    if running.is_empty() && volumes.is_empty() {
        return Answer::default();
    }
    let origin = view.service(service.as_str()).map_or(0, |service| service.current.origin);
    let items = running.iter().map(|(instance, ..)| DiskItem::Instance(instance.clone(), origin));
    let space = disk.of(items.chain(volumes.iter().cloned().map(DiskItem::Volume)).collect());
    // Reads a few small files per instance, so keep it off the async threads.
    let read = blocking(move || {
        if running.is_empty() {
            return Vec::new();
        }
        let reader = Reader::discover();
        let usage = |(instance, run, pid): (InstanceId, RunId, u32)| InstanceUsage {
            index: instance.index,
            run,
            usage: reader.usage(pid, &instance, &run),
            disk: None,
        };
        running.into_iter().map(usage).collect()
    });
    let (read, space) = tokio::join!(read, space);
    let mut instances: Vec<InstanceUsage> = read;
    for one in &mut instances {
        let id = InstanceId { service: service.clone(), index: one.index };
        one.disk = space.get(&DiskItem::Instance(id, origin)).copied();
    }
    let volume = |id: VolumeId| {
        // The kernel tracks the usage of a volume with a quota.
        let quota = disk.quota(&id);
        let used = quota.map(|quota| quota.used).or_else(|| space.get(&DiskItem::Volume(id.clone())).copied());
        VolumeUsage { id, used, limit: quota.map(|quota| quota.limit) }
    };
    let volumes = volumes.into_iter().map(volume).collect();
    Answer { instances, volumes, past: known.past.of(service), ..Answer::default() }
}

fn volumes(view: &View, service: &ServiceName) -> Vec<VolumeId> {
    let own = view.nodes.iter().find(|node| node.is_me).map(|node| node.key);
    let here = view.volumes.iter().filter(|one| one.id.instance.service == *service && Some(one.node_key) == own);
    here.map(|one| one.id.clone()).take(VOLUMES_MAX).collect()
}

fn running(view: &View, service: &ServiceName) -> Vec<(InstanceId, RunId, u32)> {
    let own = view.nodes.iter().find(|node| node.is_me).map(|node| node.key);
    let here = view.instances.iter().filter(|one| one.service == *service && Some(one.node_key) == own);
    let running = here.filter_map(|one| {
        let instance = InstanceId { service: one.service.clone(), index: one.index };
        Some((instance, one.run?, one.pid?))
    });
    running.take(INSTANCES_MAX).collect()
}

/// The usage of all instances on this node, except disk usage. Unreadable instances are omitted.
pub(super) async fn all(view: &View) -> Vec<(InstanceId, Usage)> {
    let own = view.instances.iter().filter(|one| one.node_key == view.me.key);
    let running = own.filter_map(|one| {
        let instance = InstanceId { service: one.service.clone(), index: one.index };
        Some((instance, one.run?, one.pid?))
    });
    let running: Vec<(InstanceId, RunId, u32)> = running.collect();
    if running.is_empty() {
        return Vec::new();
    }
    let read = tokio::task::spawn_blocking(move || {
        let reader = Reader::discover();
        let usage = |(instance, run, pid): (InstanceId, RunId, u32)| {
            let usage = reader.usage(pid, &instance, &run)?;
            Some((instance, usage))
        };
        running.into_iter().filter_map(usage).collect()
    });
    read.await.unwrap_or_default()
}
