//! Prepares a submitted job for the ledger. Pure.

use std::collections::BTreeSet;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, RunId};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_crdt::revision::Revision;
use narun_crdt::shared_file::Pinned;
use narun_ledger_core::job::{BLOBS_MAX, BODY_LEN_MAX, JobBlob, JobBody, JobClass, NewJob, PLAIN_BLOBS_MAX};
use narun_ledger_core::run::OnNodeLoss;
use narun_spec::{OnNodeLoss as LossPolicy, QUEUE_DEFAULT, RunMode, ServiceSpec};

use crate::ClusterState;
use crate::effect::Response;
use crate::input::Submission;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::draft::Draft;
use crate::services::programs;

/// Validates a job and returns what the ledger needs to know about it.
pub(crate) fn prepare_submission(cluster: &ClusterState, submission: Submission, out: &mut Out) -> Answer {
    if cluster.departures.is_final(&cluster.me) && !(submission.images.is_empty() && submission.files.is_empty()) {
        let text = "this node is leaving the cluster and cannot store the job's files";
        return Err(Refusal::unavailable(text).hint("submit the job to another node"));
    }
    prepare_job(cluster, submission, false, out).map(|job| Response::JobPrepared(Box::new(job)))
}

/// Validates a job. `is_stored` says that the cluster keeps its programs already, so this node need not have them.
pub(crate) fn prepare_job(
    cluster: &ClusterState,
    submission: Submission,
    is_stored: bool,
    out: &mut Out,
) -> Result<NewJob, Refusal> {
    let Submission { mut spec, images, files: new } = submission;
    cluster.all_know("jobs", Feature::Jobs)?;
    let RunMode::Job(_) = spec.mode else {
        let text = format!("`{}` is not a job", spec.name);
        return Err(Refusal::invalid(text).hint("set `runMode: job`, or use `narun deploy` for services and schedules"));
    };
    if spec.uses_volumes() {
        let text = "jobs cannot have volumes: each job runs in a new directory, which is removed when it finishes";
        return Err(Refusal::invalid(text).hint("write to a host path or to a server instead"));
    }
    let files = cluster.check_deploy(&mut spec, &images, &new, 1, is_stored)?;
    let revision = cluster.revision(&spec, Draft::of_job(images, files), None);
    for_ledger(cluster, &spec, revision, out)
}

/// What the ledger needs to know about the revision of a job.
pub(super) fn for_ledger(
    cluster: &ClusterState,
    spec: &ServiceSpec,
    revision: Revision,
    out: &mut Out,
) -> Result<NewJob, Refusal> {
    let RunMode::Job(job) = spec.mode.clone() else { unreachable!("the callers pass a job") };
    let (blobs, class) = (blobs(&revision.images, &revision.files, cluster.me), class_of(spec, &revision));
    let has_many_blobs = spec.container.image.is_some() || revision.one_off.is_some();
    let body = JobBody(Revision { number: 1, origin: 0, ..revision }.encode());
    let limit = |text: String| Err(Refusal::limit(text).hint("pass long text as a file with `--file`"));
    if body.0.len() > BODY_LEN_MAX {
        return limit(format!("the job is {} bytes; the limit is {BODY_LEN_MAX}", body.0.len()));
    }
    let blobs_max = if has_many_blobs { BLOBS_MAX } else { PLAIN_BLOBS_MAX };
    if blobs.len() > blobs_max {
        return limit(format!("the job has {} files; the limit is {blobs_max}", blobs.len()));
    }
    let id = RunId(out.rng.random());
    Ok(NewJob {
        id,
        request: id.0,
        queue: job.queue,
        priority: i32::try_from(job.priority).unwrap_or(i32::MAX),
        body,
        class,
        attempts_max: job.max_retries.saturating_add(1),
        backoff_seconds: job.retry_backoff_seconds,
        timeout_seconds: job.timeout_seconds,
        on_node_loss: match job.on_node_loss {
            LossPolicy::Fail => OnNodeLoss::Fail,
            LossPolicy::Rerun => OnNodeLoss::Rerun,
        },
        blobs,
        at: cluster.now.wall,
        like: None,
        owner: String::new(),
        metadata: Default::default(),
        step: None,
        base: None,
        submitter: None,
    })
}

fn blobs(images: &[Image], files: &[Pinned], author: NodeKey) -> Vec<JobBlob> {
    // Layers and folders repeat, in one image and between platforms.
    let mut seen = BTreeSet::new();
    let images = images.iter().flat_map(Image::blobs).filter(|blob| seen.insert(blob.hash));
    let images = images.map(|blob| (blob.hash, blob.size));
    let files = files.iter().map(|file| (file.content.hash, file.content.size));
    images.chain(files).map(|(hash, size)| JobBlob { hash, size, author }).collect()
}

/// Hashes everything that determines where a job can run (see `eligibility`).
fn class_of(spec: &ServiceSpec, Revision { images, app, .. }: &Revision) -> JobClass {
    let mut hasher = blake3::Hasher::new();
    let mut add = |text: &str| {
        hasher.update(&(text.len() as u64).to_be_bytes()).update(text.as_bytes());
    };
    add(&spec.written_places());
    add(programs::of_host(spec, images).unwrap_or_default());
    images.iter().for_each(|image| add(&image.platform.to_string()));
    spec.container.image.iter().for_each(|_| add(&format!("image {:?}", spec.container.network)));
    app.iter().for_each(|_| add("part"));
    spec.secrets().into_iter().for_each(|secret| add(secret.as_str()));
    // A node can be limited to queues, but not for builds.
    match &spec.mode {
        _ if spec.is_build() => add("build"),
        RunMode::Job(job) if job.queue.as_str() != QUEUE_DEFAULT => add(&format!("queue {}", job.queue)),
        _ => {}
    }
    // A survey has one job of each class, by which a change of a secret is authorized.
    if spec.has_secrets() {
        add(&format!("{:?}", spec.privileges()));
    }
    let hash = hasher.finalize();
    JobClass(u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("eight of thirty-two")))
}
