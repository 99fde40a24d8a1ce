//! narun's promises, as checks of what the world has seen.
//!
//! Some checks watch the world at every step. The others judge a [`Scene`] once the faults have ended or have become
//! permanent: what can work must work, and what does not work must be a problem in `status`.

pub(super) mod access;
pub(super) mod backups;
pub(super) mod data;
pub(super) mod rollouts;
pub(super) mod schedules;
pub(super) mod services;
pub(super) mod traffic;
pub(super) mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_engine::services::placement::Withheld;
use narun_engine::view::{Problem, ProblemCode, ServiceView, View};
use narun_spec::Source;

use super::faults::Fault;
use super::history::{History, Release};
use super::operations::Kind;
use super::runs::Runs;
use crate::calm::is_drained;
use crate::invariants::Check;
use crate::world::World;

/// The results of the checks that had something to check.
pub(super) type Verdicts = Vec<(Check, Result<(), String>)>;

pub(super) fn verdict(check: Check, holds: bool, what: impl FnOnce() -> String) -> (Check, Result<(), String>) {
    (check, if holds { Ok(()) } else { Err(what()) })
}

/// A world that nothing changes any more.
pub(super) struct Scene<'a> {
    pub(super) world: &'a World,
    pub(super) history: &'a History,
    pub(super) runs: &'a Runs,
    /// The largest group of members that run and reach each other.
    pub(super) well: &'a BTreeSet<usize>,
    /// Whether that group has all members, and whether it has a majority of the voters.
    pub(super) is_whole: bool,
    pub(super) has_majority: bool,
    /// Whether users have put right what they and the faults had broken.
    pub(super) is_repaired: bool,
    /// What one node of the group lists, and its `narun status`.
    pub(super) view: Arc<View>,
    pub(super) problems: &'a [Problem],
}

impl Scene<'_> {
    /// The deploy that a service's current revision comes from.
    fn release(&self, service: &ServiceView) -> &Release {
        let release = self.history.release(&service.name, &service.current.spec.args);
        release.unwrap_or_else(|| panic!("nobody has deployed {:?}", service.current.spec))
    }

    /// The hosts of the group that take new work.
    fn open_hosts(&self) -> impl Iterator<Item = usize> {
        self.well.iter().copied().filter(|host| !is_drained(self.world, *host))
    }

    /// Whether the group has all that a service's release needs on any host. If in doubt, it has not.
    fn has_means_for(&self, service: &ServiceView) -> bool {
        let (release, spec) = (self.release(service), &service.current.spec);
        let is_held = |hash| self.well.iter().any(|host| self.world.hosts[*host].shelf.holds(&hash));
        let mut blobs = service.current.images.iter().flat_map(|image| image.blobs());
        let files = spec.mounts.iter().filter_map(|mount| match &mount.source {
            Source::Secret(_) => None,
            Source::File(name) => Some(name.as_str()),
        });
        let used: Vec<&str> = spec.secrets().into_iter().map(|name| name.as_str()).chain(files).collect();
        let are_intact = self.is_whole && used.iter().all(|name| !self.history.disturbed.contains(*name));
        let is_undisturbed = (used.is_empty() || are_intact) && !self.history.has_any(&[Kind::Settings]);
        let is_lost =
            |it: &Problem| it.code.words().0 == "volume-missing" && it.subject.starts_with(service.name.as_str());
        // A failover takes only the volumes of its revision.
        let leaves_volume = |it: &Release| {
            it.spec.failover.is_some()
                && spec.volumes.iter().any(|own| it.spec.volumes.iter().all(|other| other.name != own.name))
        };
        let lacks_data = self.problems.iter().any(is_lost)
            && (self.history.had_fault(|fault| matches!(fault, Fault::VolumesVanish(_)))
                || self.history.releases_of(&service.name).any(leaves_volume));
        release.is_plain
            && !lacks_data
            && (is_undisturbed || self.is_repaired)
            && blobs.all(|blob| is_held(blob.hash))
            && self.open_hosts().next().is_some()
    }

    fn has_problem(&self, code: &str) -> bool {
        self.problems.iter().any(|problem| problem.code.words().0 == code)
    }

    /// Whether a problem names a service, one of its instances, or its app.
    fn is_reported(&self, service: &ServiceName) -> bool {
        let app = self.view.apps.owners.get(service).map(|of| of.app.as_str());
        let shares = self.view.service(service.as_str()).is_some_and(|it| it.current.spec.shares_volumes());
        let owner = app.filter(|_| shares).map(|app| format!("{app}-shared"));
        let is_about = |subject: &str| {
            owner.iter().map(String::as_str).chain([service.as_str()]).any(|it| subject.starts_with(it))
        };
        self.problems.iter().any(|it| is_about(&it.subject) || Some(it.subject.as_str()) == app)
    }

    /// Whether `status` reports a service whose instance is held by a drain or a missing volume, until a user acts.
    fn is_held(&self, service: &ServiceName) -> bool {
        let drained = Some(Withheld::Drained.to_string());
        self.view.instances_of(service).iter().any(|one| {
            let subject = format!("{service}-{}", one.index);
            let is_missing =
                self.problems.iter().any(|it| it.code == ProblemCode::VolumeMissing && it.subject == subject);
            is_missing || (one.error == drained && self.is_reported(service))
        })
    }

    /// The problems, for a message.
    fn status(&self) -> String {
        let problems = self.problems.iter().map(|problem| format!("{} {}", problem.code.words().0, problem.subject));
        format!("status has [{}]", problems.collect::<Vec<_>>().join(", "))
    }

    /// The checks that apply whichever faults remain.
    pub(super) fn verdicts(&self) -> Verdicts {
        let mut verdicts = Verdicts::new();
        for service in self.view.services.iter().filter(|service| !service.current.stopped) {
            services::judge(self, service, &mut verdicts);
            schedules::judge(self, service, &mut verdicts);
            traffic::judge(self, service, &mut verdicts);
            backups::judge(self, service, &mut verdicts);
        }
        backups::judge_listed(self, &mut verdicts);
        verdicts
    }

    /// Whether a problem can rightly remain for some minutes after the repairs.
    fn has_cause(&self, problem: &Problem) -> bool {
        match problem.code.words().0 {
            // The slots that a fast clock has fired do not fire again, so the last run stays the last for a while.
            "clock-set-back" | "run-failed" | "workflow-failed" | "backup-failed" => self.history.had_wrong_clock(),
            // The first is shown for a day, and the second is retried every 15 minutes.
            "invalid-messages" => self.history.had_fault(|fault| matches!(fault, Fault::Forges(..))),
            "backup-prune-failed" => self.history.had_fault(|fault| matches!(fault, Fault::Bucket(..))),
            // They last until retention has replaced what was lost.
            "backup-damaged" | "cluster-backup-damaged" => {
                self.history.had_fault(|fault| matches!(fault, Fault::BucketEmptied(_)))
            }
            "no-ingress" => !self.well.iter().any(|host| self.world.hosts[*host].has_ingress),
            _ => false,
        }
    }

    /// The checks of a cluster without faults.
    pub(super) fn verdicts_at_rest(&self) -> Verdicts {
        let mut verdicts = self.verdicts();
        services::judge_at_rest(self, &mut verdicts);
        if self.is_repaired {
            traffic::judge_tables(self, &mut verdicts);
            let remaining = self.problems.iter().filter(|problem| !self.has_cause(problem));
            let describe = |it: &Problem| format!("{} {}: {}", it.code.words().0, it.subject, it.message);
            verdicts.extend(remaining.map(|problem| (Check::NoProblemRemains, Err(describe(problem)))));
            verdicts.push((Check::NoProblemRemains, Ok(())));
        }
        verdicts
    }
}
