//! The blobs that nodes store, the reasons, and their removal. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::Path;
use axum::{Extension, Json};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use narun_blobs::inventory::{Cleanup, Item, Reason};
use narun_blobs::plan::Sweep;
use narun_client::wire::stores::{
    BlobCopy, BlobFetch, BlobReference, Cleaned, CleanedStore, Collection, ImageDeletion, Store, StoredBlob,
};
use narun_core::ids::BlobHash;
use narun_core::refusal::Refusal;
use narun_core::shell_error::ShellError;
use narun_core::{oci, temporary};
use narun_crdt::access::Named;
use narun_engine::blobs::references::{Reference, Referred, Release};
use narun_engine::view::{NodeStatus, NodeView};
use narun_node::stores::StoreReport;

use super::image_names::blobs_named;
use crate::access::caller::Subject;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};

/// How long and how often to retry a node that still keeps a deleted blob. The request may arrive before the catalog
/// update.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// `GET /v1/stores`: how much each node stores
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Store>> {
    let told = |(node, answer): (String, Result<StoreReport, ShellError>)| match answer {
        Ok(StoreReport { inventory, partial, abandoned, traffic, .. }) => Store {
            node,
            error: None,
            blobs: inventory.items.len(),
            size: inventory.size(),
            limit: inventory.limit,
            partial,
            reclaimable: inventory.reclaimable() + abandoned,
            sent: traffic.sent,
            received: traffic.received,
        },
        Err(error) => Store { node, error: Some(error.to_string()), ..Store::default() },
    };
    Json(reports(&state).await.into_iter().map(told).collect())
}

/// `GET /v1/blobs`: all blobs in the cluster, and why they are kept
pub(crate) async fn blobs(State(state): State<ApiState>) -> Result<Json<Vec<StoredBlob>>, ApiError> {
    Ok(Json(described(&state, known(&state).await?).await))
}

/// `GET /v1/images/{name}`: the blobs that match a digest, or the name of an image, service or shared file
pub(crate) async fn info(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<StoredBlob>>, ApiError> {
    Ok(Json(described(&state, blobs_named(known(&state).await?, &name)?).await))
}

/// `DELETE /v1/images/{name}`: removes the matching blobs from all nodes, unless one of them is needed
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(ImageDeletion { force, dry_run }): Params<ImageDeletion>,
) -> Result<(Extension<Subject>, Json<Cleaned>), ApiError> {
    let (which, mut named) = match oci::Reference::prefixed(&name).transpose().map_err(Refusal::invalid)? {
        Some(image) => (Release::Image(image), BTreeSet::new()),
        None => {
            let named: BTreeSet<BlobHash> = blobs_named(known(&state).await?, &name)?.into_keys().collect();
            (Release::Of(named.clone()), named)
        }
    };
    if !force {
        // Deleting a container image by its name is meant to delete that name.
        let is_lost = |one: &&BlobReference| one.revision.is_some() || matches!(which, Release::Of(_));
        if let Some(reference) = release(&state, which.clone(), true).await?.0.iter().find(is_lost) {
            let text = format!("`{name}` is kept for {}; nothing was deleted", reference.text);
            return Err(Refusal::conflict(text).hint("`--force` deletes it anyway").into());
        }
    }
    let (released, freed) = release(&state, which, dry_run).await?;
    named.extend(freed);
    let nodes = clean(&state, &Cleanup { named, ..Cleanup::default() }, dry_run).await;
    Ok((Extension(Subject((!dry_run).then_some(name))), Json(Cleaned { released, nodes })))
}

/// `POST /v1/stores/gc`: makes all nodes remove the blobs that they do not need
pub(crate) async fn collect(
    State(state): State<ApiState>,
    Body(Collection { keep, dry_run }): Body<Collection>,
) -> Result<(Extension<Subject>, Json<Cleaned>), ApiError> {
    let (released, named) = match keep {
        Some(keep) => release(&state, Release::AllBut(keep), dry_run).await?,
        None => Default::default(),
    };
    let spared = short_of_copies(&state).await;
    let nodes = clean(&state, &Cleanup { all: true, named, spared }, dry_run).await;
    let subject = keep.map(|keep| format!("keep {keep}")).unwrap_or_default();
    Ok((Extension(Subject((!dry_run).then_some(subject))), Json(Cleaned { released, nodes })))
}

/// The blobs that a node regards as only cached although too few other nodes keep them. That node's view may be stale.
async fn short_of_copies(state: &ApiState) -> BTreeSet<BlobHash> {
    let reports = reports(state).await.into_iter().filter_map(|(_, answer)| answer.ok());
    let (mut cached, mut kept) = (BTreeSet::new(), BTreeMap::<BlobHash, u32>::new());
    for item in reports.flat_map(|report| report.inventory.items) {
        match item.reason {
            Reason::Cached => drop(cached.insert(item.hash)),
            _ => *kept.entry(item.hash).or_default() += 1,
        }
    }
    let wanted = state.node.view().copies.wanted;
    cached.retain(|hash| kept.get(hash).is_none_or(|count| *count < wanted));
    cached
}

/// All blobs that are referenced, or stored on some node.
async fn known(state: &ApiState) -> Result<BTreeMap<BlobHash, Referred>, Refusal> {
    let mut known = state.node.references().await?;
    if let Some(scope) = state.access.scope() {
        let view = state.node.view();
        let images: BTreeSet<String> = super::images::images(&view).into_iter().map(|it| it.object_name).collect();
        let revisions = view.services.iter().flat_map(|service| &service.history).flat_map(|it| &it.images);
        let containers = revisions.filter_map(|image| image.container.as_deref());
        let containers: BTreeSet<String> = containers.map(|it| format!("{}{}", oci::PREFIX, it.reference)).collect();
        for blob in known.values_mut() {
            blob.references.retain(|one| match one {
                Reference::Revision(name, ..) => scope.covers(Named::Service, name.as_str()),
                Reference::File(name) => scope.covers(Named::Input, name.as_str()),
                other => reference(other).name.is_some_and(|name| scope.covers(Named::Other, &name)),
            });
            blob.images.retain(|name| images.contains(name) || containers.contains(name));
            blob.files.retain(|name| scope.covers(Named::Input, name));
        }
        known.retain(|_, blob| !blob.references.is_empty());
        return Ok(known);
    }
    for hash in state.node.view().copies.blobs() {
        known.entry(*hash).or_default();
    }
    Ok(known)
}

async fn described(state: &ApiState, blobs: BTreeMap<BlobHash, Referred>) -> Vec<StoredBlob> {
    let view = state.node.view();
    let mut copies: BTreeMap<BlobHash, (Option<u64>, Vec<BlobCopy>)> = BTreeMap::new();
    let mut fetches: BTreeMap<BlobHash, Vec<BlobFetch>> = BTreeMap::new();
    for (node, answer) in reports(state).await {
        for (hash, percent) in answer.iter().flat_map(|report| &report.fetching) {
            fetches.entry(*hash).or_default().push(BlobFetch { node: node.clone(), percent: *percent });
        }
        let mut add = |hash, size: Option<u64>, reason: Reason| {
            let (known, nodes) = copies.entry(hash).or_default();
            *known = known.or(size);
            nodes.push(BlobCopy { node: node.clone(), state: reason.word().into() });
        };
        let had = |hash: &&BlobHash| view.copies.of(hash).iter().any(|holder| holder.as_str() == node);
        match answer {
            Ok(report) => report.inventory.items.iter().for_each(|item| add(item.hash, Some(item.size), item.reason)),
            Err(_) => blobs.keys().filter(had).for_each(|hash| add(*hash, None, Reason::Unknown)),
        }
    }
    let told = |(hash, Referred { size, images, files, references })| {
        let (stored_size, nodes) = copies.remove(&hash).unwrap_or_default();
        StoredBlob {
            digest: format!("blake3:{hash}"),
            size: if references.is_empty() { stored_size } else { Some(size) },
            names: images.into_iter().chain(files).collect(),
            kept_for: references.iter().map(reference).collect(),
            nodes,
            fetching: fetches.remove(&hash).unwrap_or_default(),
        }
    };
    let mut blobs: Vec<StoredBlob> = blobs.into_iter().map(told).collect();
    // The view may lag behind a removal.
    blobs.retain(|blob| !blob.kept_for.is_empty() || !blob.nodes.is_empty());
    blobs.sort_by_cached_key(|blob| blob.kept_for.first().map(|first| (first.name.clone(), first.revision)));
    blobs
}

fn reference(reference: &Reference) -> BlobReference {
    let (name, revision) = match reference {
        Reference::Revision(name, id, _) => (Some(name.to_string()), Some(id.number)),
        Reference::File(name) => (Some(name.to_string()), None),
        Reference::Workflow(name) => (Some(name.to_string()), None),
        Reference::State(name) => (Some(name.to_string()), None),
        Reference::Job | Reference::Image(_) | Reference::Upgrade => (None, None),
    };
    BlobReference { kind: reference.word().to_owned(), name, revision, text: reference.to_string() }
}

async fn release(
    state: &ApiState,
    which: Release,
    dry_run: bool,
) -> Result<(Vec<BlobReference>, BTreeSet<BlobHash>), Refusal> {
    let (references, blobs) = state.node.release(which, dry_run).await?;
    Ok((references.iter().map(reference).collect(), blobs))
}

async fn clean(state: &ApiState, cleanup: &Cleanup, dry_run: bool) -> Vec<CleanedStore> {
    if !dry_run {
        return join_all(state.node.view().nodes.iter().map(|node| clean_node(state, node, cleanup))).await;
    }
    let freed_of = |item: &Item| match cleanup.named.contains(&item.hash) {
        true => Some(item.freed_by(Sweep::Blob)),
        false => item
            .dispensable()
            .filter(|_| cleanup.all && !cleanup.spared.contains(&item.hash))
            .map(|what| item.freed_by(what)),
    };
    let freed = |report: &StoreReport| {
        report.inventory.items.iter().filter_map(freed_of).chain(cleanup.all.then_some(report.abandoned)).sum()
    };
    let reports = reports(state).await.into_iter();
    reports
        .map(|(node, answer)| CleanedStore {
            node,
            freed: answer.as_ref().map_or(0, freed),
            error: answer.err().map(|error| error.to_string()),
        })
        .collect()
}

async fn clean_node(state: &ApiState, node: &NodeView, cleanup: &Cleanup) -> CleanedStore {
    let (deadline, mut freed) = (Instant::now() + HEARD_WITHIN, 0);
    let error = loop {
        let report = match ask(state, node, cleanup.clone()).await {
            Ok(report) => report,
            Err(error) => break Some(error.to_string()),
        };
        freed += report.freed;
        let is_left =
            |item: &&Item| cleanup.named.contains(&item.hash) || (cleanup.all && item.reason == Reason::Unknown);
        match report.inventory.items.iter().find(is_left) {
            None => break None,
            Some(_) if Instant::now() < deadline => sleep(ASK_EVERY).await,
            Some(Item { reason: Reason::Unknown, .. }) => {
                break Some("it does not know yet what services and jobs need".to_owned());
            }
            Some(item) => break Some(format!("it still keeps `blake3:{}`: {}", item.hash.short(), item.reason.word())),
        }
    };
    CleanedStore { node: node.name.to_string(), freed, error }
}

/// Each node's store report, by node name.
async fn reports(state: &ApiState) -> Vec<(String, Result<StoreReport, ShellError>)> {
    let view = state.node.view();
    let answers = join_all(view.nodes.iter().map(|node| ask(state, node, Cleanup::default()))).await;
    view.nodes.iter().map(|node| node.name.to_string()).zip(answers).collect()
}

async fn ask(state: &ApiState, node: &NodeView, cleanup: Cleanup) -> Result<StoreReport, ShellError> {
    if node.status == NodeStatus::Down {
        return Err(temporary!("it is down"));
    }
    state.blobs.clean(node.key, cleanup).await
}
