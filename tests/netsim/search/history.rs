//! What users have asked for and were told, and which faults have struck. The checks judge the world by this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use narun_core::ids::{ServiceName, WorkflowRunId};
use narun_core::time::Wall;
use narun_crdt::access::Grant;
use narun_crdt::admission::Welcome;
use narun_crdt::document::RevisionId;
use narun_crdt::state::StateContent;
use narun_spec::ServiceSpec;

use super::faults::Fault;
use super::files::{AppFile, SpecFile, Template};
use super::names::team_of;
use super::operations::Kind;
use crate::invariants::work::SlotRuns;
use crate::program::{Program, mark_in};

/// The history of one world; cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Shared(Arc<Mutex<History>>);

impl Shared {
    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub(super) struct History {
    /// Makes marks and names unique.
    serial: u64,
    /// The files as users have last deployed them.
    pub(super) files: BTreeMap<ServiceName, SpecFile>,
    pub(super) app_files: BTreeMap<&'static str, AppFile>,
    /// Everything that users have tried to deploy, by service and mark.
    pub(super) releases: BTreeMap<(ServiceName, String), Release>,
    /// The number of requests that were not refused, by the name of their subject and their kind.
    asked: BTreeMap<(String, Kind), u32>,
    /// The objects that users have broken or changed in ways that the checks do not follow.
    pub(super) disturbed: BTreeSet<String>,
    /// The services whose data users have asked to replace, and to delete at once.
    pub(super) rewound: BTreeSet<ServiceName>,
    pub(super) purged: BTreeSet<ServiceName>,
    /// The clock of the node that took a service's first deploy, at the request and at the response.
    pub(super) first_deployed: BTreeMap<ServiceName, (Wall, Wall)>,
    pub(super) faults: Vec<Fault>,
    pub(super) tokens: Vec<Token>,
    /// The deleted services that each host has acknowledged, as they were.
    pub(super) deleted: BTreeMap<(usize, ServiceName), Arc<ServiceSpec>>,
    /// What ran before the last `up` of each app, unless users have done more to the app since.
    pub(super) before_up: BTreeMap<&'static str, (RevisionId, Running)>,
    /// What the rollbacks of apps have told users about each part.
    pub(super) rollback_notes: BTreeMap<ServiceName, Vec<String>>,
    /// The acknowledged writes of the Terraform state, in order.
    pub(super) states: Vec<StateContent>,
    pub(super) slot_runs: SlotRuns,
    /// The runs that users have started afresh.
    pub(super) started: BTreeSet<WorkflowRunId>,
    /// The last retry of each run.
    pub(super) retried: BTreeMap<WorkflowRunId, WorkflowRunId>,
    /// Whether users have approved or rejected a run.
    pub(super) decided: BTreeMap<WorkflowRunId, bool>,
    /// The hosts that have asked to join, and those whose departure has no known outcome.
    pub(super) joining: BTreeSet<usize>,
    pub(super) departing: BTreeSet<usize>,
    /// The hosts that users have asked to leave, or that have taken long to shut down.
    pub(super) leavers: BTreeSet<usize>,
    /// Whether any departure has started.
    pub(super) has_tried_departure: bool,
    /// Whether the current one is a removal by another node.
    pub(super) is_removing: bool,
    /// The nodes that were down when each upgrade was requested. It does not wait for their earlier trials.
    pub(super) skipped_by_upgrade: BTreeMap<u64, BTreeSet<usize>>,
    /// What users have to do on the hosts themselves.
    pub(super) chores: Vec<Chore>,
}

/// The mark, the secret values and the number of the revision of each part that ran steadily.
pub(super) type Running = BTreeMap<ServiceName, (String, Vec<String>, u32)>;

/// One deploy of one service.
#[derive(Clone)]
pub(super) struct Release {
    pub(super) spec: Arc<ServiceSpec>,
    pub(super) template: Template,
    pub(super) program: Program,
    /// Whether the file is a template without edits, which any healthy cluster can run.
    pub(super) is_plain: bool,
    /// The name under which users think of its data. It stays when a part is renamed.
    pub(super) role: String,
    /// Whether it is a part of an app, and whether that app has a `preDeploy` command.
    pub(super) is_part: bool,
    pub(super) follows_pre_deploy: bool,
    /// The token that deployed it.
    pub(super) grant: Option<Grant>,
    /// What the dry run told its user.
    pub(super) notes: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Token {
    pub(super) id: String,
    pub(super) team: &'static str,
    pub(super) grant: Grant,
    /// The hosts that have acknowledged its revocation.
    pub(super) revoked_at: BTreeSet<usize>,
}

pub(super) enum Chore {
    /// Start the node of a host that was admitted.
    Start(usize, Box<Welcome>),
    /// Power a host off, and on again later.
    Reboot(usize),
}

impl History {
    pub(super) fn next(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// The release that has these arguments.
    pub(super) fn release(&self, service: &ServiceName, args: &[String]) -> Option<&Release> {
        self.releases.get(&(service.clone(), mark_in(args)))
    }

    pub(super) fn releases_of<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a Release> {
        let from = self.releases.range((service.clone(), String::new())..);
        from.take_while(move |((of, _), _)| of == service).map(|(_, release)| release)
    }

    pub(super) fn count(&mut self, subject: &str, kind: Kind, change: i32) {
        let count = self.asked.entry((subject.to_owned(), kind)).or_default();
        *count = count.saturating_add_signed(change);
    }

    /// The number of changes of a team's objects.
    pub(super) fn changes_of(&self, team: &str) -> u32 {
        self.asked.iter().filter(|((subject, _), _)| subject.starts_with(team)).map(|(_, count)| count).sum()
    }

    /// Whether a request of one of these kinds may have had an effect on anything.
    pub(super) fn has_any(&self, kinds: &[Kind]) -> bool {
        self.asked.iter().any(|((_, kind), count)| *count > 0 && kinds.contains(kind))
    }

    /// Like [`History::has_any`], for one subject.
    pub(super) fn has_for(&self, subject: &str, kind: Kind) -> bool {
        self.asked.get(&(subject.to_owned(), kind)).is_some_and(|count| *count > 0)
    }

    /// Like [`History::has_any`], for a service or its app.
    pub(super) fn has(&self, service: &ServiceName, kinds: &[Kind]) -> bool {
        let app = team_of(service.as_str()).filter(|_| self.releases_of(service).any(|release| release.is_part));
        // What happens to shared volumes happens to the parts that mount them.
        let shares = self.releases_of(service).any(|release| release.spec.shares_volumes());
        let owner = app.filter(|_| shares).map(|app| format!("{app}-shared"));
        let subjects: Vec<&str> = [service.as_str()].into_iter().chain(app).chain(owner.as_deref()).collect();
        kinds.iter().any(|kind| subjects.iter().any(|subject| self.has_for(subject, *kind)))
    }

    /// Whether all releases of a service are plain, and users have not disturbed it.
    pub(super) fn was_always_plain(&self, service: &ServiceName) -> bool {
        !self.disturbed.contains(service.as_str()) && self.releases_of(service).all(|release| release.is_plain)
    }

    pub(super) fn had_fault(&self, is_it: impl Fn(&Fault) -> bool) -> bool {
        self.faults.iter().any(is_it)
    }

    pub(super) fn had_wrong_clock(&self) -> bool {
        self.had_fault(|fault| matches!(fault, Fault::Clock(..)))
    }

    pub(super) fn had_departure(&self) -> bool {
        self.has_any(&[Kind::Leave, Kind::RemoveNode])
    }
}
