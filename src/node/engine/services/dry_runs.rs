//! Dry runs: the nodes that would run a specification report whether it could start there. Pure.
//!
//! The node that receives the request determines those nodes and sends each a [`Message::Try`]. They run the same check
//! as before replacing an instance, although for a binary that is not uploaded yet they have at most a script's first
//! line. A node that does not respond in time, or is too old to respond, raises no obstacle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, InstanceId, NodeKey, RunId};
use narun_core::plan::ProcessEvent;
use narun_core::time::Mono;
use narun_crdt::document::RevisionId;
use narun_crdt::revision::Revision;
use narun_gossip_core::message::Message;
use narun_spec::{CronScope, Placement, RunMode, ServiceSpec};

use super::eligibility::Fit;
use super::placement::Drain;
use super::{Rev, Service, programs};
use crate::ClusterState;
use crate::blobs::prefetch::Prefetches;
use crate::components::Component;
use crate::effect::{Effect, Obstacle, Response};
use crate::instances::launch::{Program, Start, program_for};
use crate::out::Out;
use crate::view::RevisionStatus;

/// How long to wait for the nodes. A check takes milliseconds, or longer if it looks up a user in a directory service.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The maximum number of concurrent checks for other members. Each briefly uses a process.
const FOR_MEMBERS_MAX: usize = 32;

/// The maximum length of a script's first line: as much as the kernel reads (execve(2)).
const FIRST_LINE_MAX: usize = 256;

/// The dry runs that are waiting for responses, and the checks running on this node.
#[derive(Debug, Default)]
pub(crate) struct DryRuns {
    pending: BTreeMap<u64, DryRun>,
    here: BTreeMap<RunId, Asker>,
    pub(crate) prefetches: Prefetches,
}

/// What a deploy would do, apart from starting instances.
#[derive(Debug)]
pub(crate) struct Preview {
    pub(crate) changed: bool,
    pub(crate) spec: Box<ServiceSpec>,
    pub(crate) notes: Vec<String>,
}

#[derive(Debug)]
struct DryRun {
    revision: u32,
    preview: Preview,
    waits_for: BTreeSet<NodeKey>,
    obstacles: Vec<Obstacle>,
    /// If any one of several nodes may run the service, their number. Obstacles are reported only if all of them have
    /// one.
    any_of: Option<usize>,
    deadline: Mono,
}

/// The requester of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asker {
    /// A request to this node.
    Request(u64),
    /// Another member's request with this ID.
    Member(NodeKey, u64),
}

impl DryRuns {
    /// Records a node's response.
    fn answered(&mut self, request: u64, node: &NodeKey, obstacle: Option<Obstacle>) {
        if let Some(asked) = self.pending.get_mut(&request)
            && asked.waits_for.remove(node)
        {
            asked.obstacles.extend(obstacle);
        }
    }
}

impl Component for DryRuns {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        let is_over = |_: &u64, asked: &mut DryRun| asked.waits_for.is_empty() || asked.deadline <= now;
        for (request, asked) in self.pending.extract_if(.., is_over) {
            let DryRun { revision, preview: Preview { changed, spec, notes }, mut obstacles, any_of, .. } = asked;
            if any_of.is_some_and(|nodes| obstacles.len() < nodes) {
                obstacles.clear();
            }
            obstacles.sort();
            out.answer(request, Ok(Response::Checked { revision, changed, obstacles, spec, notes }));
        }
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.pending.values().map(|asked| asked.deadline).min()
    }
}

impl DryRuns {
    /// Asks the nodes that would run a revision whether it could start. The response is sent once they have answered,
    /// and includes the preview.
    pub(crate) fn try_out(
        &mut self,
        cluster: &ClusterState,
        request: u64,
        revision: Revision,
        preview: Preview,
        first_lines: BTreeMap<BlobHash, String>,
        out: &mut Out,
    ) {
        let mut dry_run = DryRun {
            revision: revision.number,
            preview,
            waits_for: BTreeSet::new(),
            obstacles: Vec::new(),
            any_of: None,
            deadline: cluster.now.mono + ANSWER_WITHIN,
        };
        if let Some(service) = service_of(&revision) {
            let (nodes, any_will_do) = cluster.would_run(&service);
            dry_run.any_of = any_will_do.then_some(nodes.len());
            self.prefetches.expect(cluster, &revision.images, &nodes);
            for node in nodes {
                if node == cluster.me {
                    let run = check_here(cluster, &service.current, &first_lines, out);
                    dry_run.waits_for.extend(run.map(|_| node));
                    self.here.extend(run.map(|run| (run, Asker::Request(request))));
                } else if cluster.can_try(&node) {
                    let (revision, first_lines) = (revision.clone(), first_lines.clone());
                    out.send(node, &Message::Try { id: request, revision: Box::new(revision), first_lines });
                    dry_run.waits_for.insert(node);
                }
            }
        }
        self.pending.insert(request, dry_run);
    }

    /// Handles a member's request to check a revision on this node.
    pub(crate) fn receive_try(
        &mut self,
        cluster: &ClusterState,
        from: NodeKey,
        id: u64,
        revision: &Revision,
        first_lines: &BTreeMap<BlobHash, String>,
        out: &mut Out,
    ) {
        let for_members = self.here.values().filter(|asker| matches!(asker, Asker::Member(..))).count();
        let Some(service) = service_of(revision).filter(|_| for_members < FOR_MEMBERS_MAX) else { return };
        let run = check_here(cluster, &service.current, first_lines, out);
        self.here.extend(run.map(|run| (run, Asker::Member(from, id))));
    }

    /// Handles a member's response to a check.
    pub(crate) fn receive_tried(&mut self, cluster: &ClusterState, from: NodeKey, id: u64, error: Option<String>) {
        let obstacle = error.map(|reason| cluster.obstacle(&from, reason));
        self.answered(id, &from, obstacle);
    }

    /// Applies keeper events that concern dry runs, and returns any other event.
    pub(crate) fn apply_dry_run(
        &mut self,
        cluster: &ClusterState,
        event: ProcessEvent,
        out: &mut Out,
    ) -> Option<ProcessEvent> {
        match event {
            ProcessEvent::Checked { run, error } => match self.here.remove(&run) {
                Some(Asker::Request(request)) => {
                    let me = cluster.me;
                    let obstacle = error.map(|reason| cluster.obstacle(&me, reason));
                    self.answered(request, &me, obstacle);
                    None
                }
                Some(Asker::Member(node, id)) => {
                    out.send(node, &Message::Tried { id, error });
                    None
                }
                None => Some(ProcessEvent::Checked { run, error }),
            },
            ProcessEvent::KeeperLost => {
                // The requesters continue without a response after their timeout.
                self.here.clear();
                Some(ProcessEvent::KeeperLost)
            }
            other => Some(other),
        }
    }
}

/// Starts a check. Returns `None` if there is no program to check or the keeper has not reported yet.
fn check_here(
    cluster: &ClusterState,
    rev: &Rev,
    first_lines: &BTreeMap<BlobHash, String>,
    out: &mut Out,
) -> Option<RunId> {
    let program = program_for(rev, &cluster.config).filter(|_| cluster.instances.is_known())?;
    let is_line = |line: &&String| line.starts_with("#!") && line.len() <= FIRST_LINE_MAX && !line.contains('\n');
    let placeholder = match program {
        Program::Image(image) if !image.executables().all(|(blob, _)| cluster.copies.is_executable(&blob.hash)) => {
            Some(first_lines.get(&image.hash).filter(is_line).cloned().unwrap_or_default())
        }
        // A host program never gets a stand-in.
        Program::Image(_) | Program::Host(_) => None,
    };
    let id = InstanceId { service: rev.spec.name.clone(), index: 0 };
    let name = RunId(out.rng.random());
    let start = Start { rev, program, id: &id, name, run: None, lease: None, secrets: Vec::new() };
    out.act(Effect::Check(Box::new(start.check(&cluster.config, placeholder))));
    Some(name)
}

impl ClusterState {
    /// The nodes that would run a service if this were its current revision. If that depends on which host programs
    /// they find, returns the possible nodes and true.
    fn would_run(&self, service: &Service) -> (BTreeSet<NodeKey>, bool) {
        let Rev { spec, revision, .. } = &service.current;
        let is_named = matches!(spec.placement, Placement::Named(_));
        if programs::of_host(spec, &revision.images).is_some() && !is_named {
            let may =
                |key: &&NodeKey| self.drain_of(key) == Drain::No && !matches!(self.fit(service, key), Fit::Unfit(_));
            return (self.nodes.members().keys().filter(may).copied().collect(), true);
        }
        let nodes = match &service.current.spec.mode {
            RunMode::Cron(cron) if cron.scope == CronScope::Node => self.eligible(service).collect(),
            RunMode::Service if !service.current.spec.singleton => {
                let assignments =
                    self.assignments_of(service).into_iter().filter(|assignment| assignment.withheld.is_none());
                assignments.filter_map(|assignment| assignment.node).collect()
            }
            _ => self.eligible(service).take(1).collect(),
        };
        (nodes, false)
    }

    fn can_try(&self, node: &NodeKey) -> bool {
        let is_new = self.reports.facts(node).is_some_and(|facts| Feature::RemoteChecks.is_in(&facts.version));
        is_new && self.nodes.reachable().contains(node)
    }

    fn obstacle(&self, node: &NodeKey, reason: String) -> Obstacle {
        Obstacle { node: self.name_of(node).map(ToString::to_string).unwrap_or_default(), reason }
    }
}

/// A service with only this revision, or `None` if its specification cannot be read.
fn service_of(revision: &Revision) -> Option<Service> {
    let spec = ServiceSpec::from_stored(&revision.spec).ok()?;
    let current = Rev {
        is_released: false,
        has_other_hashes: false,
        owner: None,
        id: RevisionId { number: revision.number, hash: [0; 4] },
        launch_hash: revision.launch_hash(&spec, &revision.files, &[]),
        content_hash: revision.content_hash(&spec, &revision.files),
        files: revision.files.clone(),
        revision: revision.clone(),
        spec: spec.into(),
        status: RevisionStatus::Current,
    };
    Some(Service { name: current.spec.name.clone(), history: vec![current.clone()], current, outlived: None })
}

#[cfg(test)]
mod tests {
    use narun_core::image::Image;
    use narun_core::platform::Platform;

    use super::*;
    use crate::input::{Deploy, Input, Request};
    use crate::tests::{BINARY, Node, exchange, two_nodes};

    /// Asks whether a script could run on the second node.
    fn ask(node: &mut Node, id: u64) {
        let image = Image {
            platform: Platform::any(),
            hash: BINARY,
            size: 100,
            file_name: "run.sh".into(),
            release: None,
            container: None,
        };
        let deploy = Deploy {
            spec: ServiceSpec::parse("{name: web, tag: v1, nodes: [{name: n2, replicas: 1}]}").unwrap(),
            images: vec![image],
            acks: 1,
            acks_timeout: Duration::from_secs(1),
            dry_run: true,
            first_lines: [(BINARY, "#!/opt/python".to_owned())].into(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        };
        node.input(Input::Request { id, request: Request::Deploy(Box::new(deploy)) });
    }

    fn obstacles(node: &mut Node, id: u64) -> Option<Vec<Obstacle>> {
        let answers = node.take(|effect| match effect {
            Effect::Reply { id: of, response: Ok(Response::Checked { obstacles, .. }) } if *of == id => {
                Some(obstacles.clone())
            }
            _ => None,
        });
        answers.into_iter().next()
    }

    #[test]
    fn the_node_that_would_run_it_says_whether_it_could() {
        let (mut a, mut b) = two_nodes();
        ask(&mut a, 900);
        exchange(&mut a, &mut b);
        let plans = b.take(|effect| match effect {
            Effect::Check(plan) => Some(plan.clone()),
            _ => None,
        });
        let [plan] = &plans[..] else { panic!("{plans:?}") };
        let placeholder = plan.check.as_ref().and_then(|check| check.placeholder.as_deref());
        assert_eq!(placeholder, Some("#!/opt/python"), "its binary was not uploaded yet");
        assert_eq!(obstacles(&mut a, 900), None, "the answer waits for that node's");
        let error = Some("no such file".to_owned());
        b.input(Input::Process(ProcessEvent::Checked { run: plan.run, error }));
        exchange(&mut a, &mut b);
        let expected = Obstacle { node: "n2".into(), reason: "no such file".into() };
        assert_eq!(obstacles(&mut a, 900), Some(vec![expected]));
        assert!(a.engine.view().services.is_empty(), "nothing was stored");
    }

    #[test]
    fn a_node_that_does_not_answer_is_not_waited_for_long() {
        let (mut a, _) = two_nodes();
        ask(&mut a, 900);
        assert_eq!(obstacles(&mut a, 900), None);
        a.wait(ANSWER_WITHIN);
        assert_eq!(obstacles(&mut a, 900), Some(Vec::new()));
    }
}
