//! A record of user requests and their responses. It alone determines what the cluster must retain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

use narun_core::ids::{BlobHash, NodeKey, ServiceName};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::effect::Response;
use narun_engine::view::View;
use narun_spec::ServiceSpec;

use crate::trace::Trace;

/// The journal of one world; cheap to clone.
#[derive(Clone)]
pub(crate) struct Journal {
    inner: Arc<Mutex<Inner>>,
    trace: Trace,
}

#[derive(Default)]
struct Inner {
    entries: Vec<Entry>,
    admitted: BTreeSet<NodeKey>,
    removed: BTreeSet<NodeKey>,
    parts: BTreeSet<ServiceName>,
}

/// A request to change a service.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) service: ServiceName,
    pub(crate) effect: Effect,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Effect {
    Deploy(Deployed),
    Delete,
    /// Any other new revision.
    Revise,
}

/// What a deploy asks for. Its tag identifies it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Deployed {
    pub(crate) tag: String,
    args: Vec<String>,
    binaries: Vec<BlobHash>,
}

impl Deployed {
    pub(crate) fn of(spec: &ServiceSpec, images: &[Image]) -> Self {
        Self { tag: spec.tag.clone(), args: spec.args.clone(), binaries: images.iter().map(|it| it.hash).collect() }
    }
}

impl Effect {
    pub(crate) fn of(spec: &ServiceSpec, images: &[Image]) -> Self {
        Self::Deploy(Deployed::of(spec, images))
    }
}

/// One request.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The host that received the request.
    pub(crate) host: usize,
    pub(crate) write: Write,
    pub(crate) begun: Instant,
    /// The marks of this service's deploys that the node knew at the time.
    pub(crate) saw: BTreeSet<String>,
    /// The outcome and its time.
    pub(crate) done: Option<(Instant, Outcome)>,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Outcome {
    /// The operation was applied and is durable.
    Acknowledged(Response),
    /// Nothing was changed.
    Refused(Refusal),
    /// The node exited or timed out, so the operation may have been applied.
    Unknown,
}

impl Entry {
    /// Whether the user received a success response.
    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.done, Some((_, Outcome::Acknowledged(_))))
    }

    /// Whether the request certainly changed nothing.
    fn is_void(&self) -> bool {
        matches!(self.done, Some((_, Outcome::Refused(_))))
    }

    /// Whether the same node received both requests, and this one finished before `later` started.
    fn precedes(&self, later: &Entry) -> bool {
        self.host == later.host && self.done.as_ref().is_some_and(|(at, _)| *at <= later.begun)
    }

    fn deployment(&self) -> Option<&Deployed> {
        match &self.write.effect {
            Effect::Deploy(deployment) => Some(deployment),
            _ => None,
        }
    }
}

impl Journal {
    pub(crate) fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), trace }
    }

    /// Records that a node left or was removed.
    pub(crate) fn strike(&self, key: NodeKey) {
        self.lock().removed.insert(key);
    }

    /// The nodes that left or were removed.
    pub(crate) fn removed(&self) -> BTreeSet<NodeKey> {
        self.lock().removed.clone()
    }

    /// Records that a node was, or may have been, admitted.
    pub(crate) fn admit(&self, key: NodeKey) {
        self.lock().admitted.insert(key);
    }

    /// The nodes that were, or may have been, admitted.
    pub(crate) fn admitted(&self) -> BTreeSet<NodeKey> {
        self.lock().admitted.clone()
    }

    /// Records that these services may be parts of an app, whose deploys are not in the journal.
    pub(crate) fn add_parts(&self, services: impl Iterator<Item = ServiceName>) {
        self.lock().parts.extend(services);
    }

    pub(crate) fn was_part(&self, service: &ServiceName) -> bool {
        self.lock().parts.contains(service)
    }

    /// Records a request to a node that shows `view`. Returns the entry's index.
    pub(crate) fn begin(&self, host: usize, write: Write, view: &View) -> usize {
        let service = view.services.iter().find(|service| service.name == write.service);
        let history = service.map(|service| service.history.as_slice()).unwrap_or_default();
        let saw = history.iter().map(|revision| revision.spec.tag.clone()).collect();
        let mut inner = self.lock();
        inner.entries.push(Entry { host, write, begun: Instant::now(), saw, done: None });
        inner.entries.len() - 1
    }

    /// Records the response; `None` means that the client gave up.
    pub(crate) fn end(&self, number: usize, answer: Option<Result<Response, Refusal>>) {
        let outcome = match answer {
            Some(Ok(response)) => Outcome::Acknowledged(response),
            // A stopping node cannot report the outcome. A node that timed out has the write on its own disk.
            None | Some(Err(Refusal { code: RefusalCode::Unavailable | RefusalCode::TimedOut, .. })) => {
                Outcome::Unknown
            }
            Some(Err(refusal)) => Outcome::Refused(refusal),
        };
        let mut inner = self.lock();
        let entry = &mut inner.entries[number];
        let text = match &outcome {
            Outcome::Acknowledged(response) => format!("{response:?}"),
            Outcome::Refused(refusal) => format!("refused: {refusal}"),
            Outcome::Unknown => "no answer".to_owned(),
        };
        self.trace.record(&format!("n{}", entry.host), &format!("{}: {text}", entry.write.service), &[]);
        entry.done = Some((Instant::now(), outcome));
    }

    /// All requests, oldest first.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.lock().entries.clone()
    }

    /// The number of acknowledged requests.
    pub(crate) fn acknowledged(&self) -> usize {
        self.lock().entries.iter().filter(|entry| entry.is_acknowledged()).count()
    }

    /// All requested deploys, by service and tag.
    pub(crate) fn deployments(&self) -> BTreeMap<(ServiceName, String), Deployed> {
        let entries = self.entries();
        let deployments = entries.iter().filter_map(|entry| Some((&entry.write.service, entry.deployment()?)));
        deployments.map(|(service, it)| ((service.clone(), it.tag.clone()), it.clone())).collect()
    }

    /// The deploys that must survive: those acknowledged by the hosts `at`, for services that cannot have been deleted
    /// since.
    pub(crate) fn owed(&self, at: &[usize]) -> Vec<(ServiceName, String)> {
        let entries = self.entries();
        let mut owed = Vec::new();
        for entry in entries.iter().filter(|entry| entry.is_acknowledged() && at.contains(&entry.host)) {
            let Some(deployment) = entry.deployment() else { continue };
            let spoilt = entries.iter().any(|other| {
                let deletes = other.write.effect == Effect::Delete && other.write.service == entry.write.service;
                deletes && !other.is_void() && !other.precedes(entry)
            });
            if !spoilt {
                owed.push((entry.write.service.clone(), deployment.tag.clone()));
            }
        }
        owed
    }

    /// The services that must be absent: those whose deletion was acknowledged by one of the hosts `at` that knew every
    /// write to them.
    pub(crate) fn buried(&self, at: &[usize]) -> BTreeSet<ServiceName> {
        let entries = self.entries();
        let mut buried = BTreeSet::new();
        for entry in entries.iter().filter(|entry| entry.is_acknowledged() && at.contains(&entry.host)) {
            let Write { service, effect: Effect::Delete } = &entry.write else { continue };
            let writes =
                entries.iter().filter(|other| other.write.service == *service && other.write.effect != Effect::Delete);
            let knew = |write: &Entry| {
                let seen = write.deployment().is_some_and(|deployment| entry.saw.contains(&deployment.tag));
                write.is_void() || write.precedes(entry) || seen
            };
            if writes.into_iter().all(knew) {
                buried.insert(service.clone());
            }
        }
        buried
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

mod tests {
    use std::time::Duration;

    use super::*;
    use crate::operations::{Deployment, Operation, anywhere, service_name};

    /// Records a request and its immediate response, one second after the previous request.
    async fn done(journal: &Journal, host: usize, operation: Operation, answer: Option<Response>) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let number = journal.begin(host, operation.write(), &View::default());
        journal.end(number, answer.map(Ok));
    }

    fn deploy(mark: &str) -> Operation {
        Operation::Deploy(Deployment::new("web", mark, anywhere(1)))
    }

    fn revised() -> Option<Response> {
        Some(Response::Revised { revision: 1, changed: true })
    }

    fn deleted() -> Option<Response> {
        Some(Response::Deleted { existed: true })
    }

    fn owed(journal: &Journal) -> Vec<String> {
        journal.owed(&[0, 1]).into_iter().map(|(_, mark)| mark).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_acknowledged_is_owed_and_what_was_not_is_not() {
        let journal = Journal::new(Trace::new());
        done(&journal, 0, deploy("a"), revised()).await;
        done(&journal, 1, deploy("b"), None).await;
        done(&journal, 1, deploy("c"), revised()).await;
        assert_eq!(owed(&journal), ["a", "c"]);
        assert_eq!(journal.owed(&[1]).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deletion_that_may_have_come_later_excuses_and_an_earlier_one_at_the_same_node_does_not() {
        let journal = Journal::new(Trace::new());
        done(&journal, 0, deploy("a"), revised()).await;
        done(&journal, 0, Operation::Delete(service_name("web")), deleted()).await;
        assert!(owed(&journal).is_empty());
        assert_eq!(journal.buried(&[0, 1]).len(), 1);
        done(&journal, 0, deploy("b"), revised()).await;
        assert_eq!(owed(&journal), ["b"]);
        assert!(journal.buried(&[0, 1]).is_empty(), "it was deployed again");
        done(&journal, 1, Operation::Delete(service_name("web")), None).await;
        assert!(owed(&journal).is_empty(), "nobody knows whether that was carried out");
    }

    #[tokio::test(start_paused = true)]
    async fn a_deletion_at_a_node_that_did_not_know_all_buries_nothing() {
        let journal = Journal::new(Trace::new());
        done(&journal, 0, deploy("a"), revised()).await;
        done(&journal, 1, Operation::Delete(service_name("web")), deleted()).await;
        assert!(journal.buried(&[0, 1]).is_empty());
    }
}
