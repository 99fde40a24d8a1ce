//! The cgroups of one data directory: a base cgroup in each hierarchy, plus one under each `cgroupParent` that a
//! specification names. Shell.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use narun_core::confinement::Limits;
use narun_core::plan::LaunchPlan;

use super::above::Above;
use super::delegation::{self, Delegated};
use super::error::GroupError;
use super::files::{read, remove_tree};
use super::group::Group;
use super::hierarchy::{Controller, Hierarchies, Hierarchy, Version};
use super::sweep::Record;
use super::{base_name, run_name};

/// The base cgroups of one data directory.
#[derive(Debug)]
pub(crate) struct BaseGroup {
    name: String,
    hierarchies: Hierarchies,
    own: Rc<Base>,
    /// The base cgroups under parents named by specifications, keyed by parent.
    named: RefCell<BTreeMap<String, Rc<Base>>>,
    record: RefCell<Record>,
}

/// One base cgroup, across all hierarchies.
#[derive(Debug)]
pub(super) struct Base {
    /// The v2 cgroup, used for membership, killing, and controllers that no v1 hierarchy has.
    pub(super) unified: PathBuf,
    /// The controllers that could not be enabled, with the reasons.
    lacking: BTreeMap<Controller, String>,
    /// The v1 cgroups, created when the first instance needs them.
    legacy: BTreeMap<Controller, PathBuf>,
    pub(super) above: Rc<Above>,
    /// Ancestors that had to be created, topmost first. They are removed at shutdown unless still in use.
    pub(super) made: RefCell<Vec<PathBuf>>,
}

impl Base {
    fn new(
        delegated: Delegated,
        unified: &Hierarchy,
        legacy: BTreeMap<Controller, PathBuf>,
        made: Vec<PathBuf>,
    ) -> Rc<Self> {
        let Delegated { base, lacking } = delegated;
        let above = Above::of(&base, unified.top());
        Rc::new(Self { unified: base, lacking, legacy, above, made: RefCell::new(made) })
    }

    /// The directory under which cgroups have the controller's files.
    pub(super) fn of(&self, controller: Controller) -> Result<(Version, &Path), GroupError> {
        if let Some(path) = self.legacy.get(&controller) {
            return Ok((Version::One, path));
        }
        match self.lacking.get(&controller) {
            Some(reason) => Err(GroupError::NoController { controller, reason: reason.clone() }),
            None => Ok((Version::Two, &self.unified)),
        }
    }

    fn folders(&self) -> impl Iterator<Item = &Path> {
        std::iter::once(&self.unified).chain(self.legacy.values()).map(PathBuf::as_path)
    }
}

impl BaseGroup {
    /// Creates and records the cgroup for `data_dir` under this process's cgroup. Fails if no v2 hierarchy is mounted
    /// or writable. Only [`Group::enter`] reveals whether processes can be moved.
    pub(crate) fn make(data_dir: &Path) -> Result<Self, GroupError> {
        let hierarchies = super::hierarchies()?;
        let unified = hierarchies.unified.as_ref().ok_or(GroupError::NotMounted)?;
        let name = base_name(data_dir);
        let offered = Offered::by(unified, &hierarchies);
        let mut delegated = delegation::make_base(unified, &name, &offered.wanted)?;
        if !delegated.base.join("cgroup.kill").exists() {
            let _ = fs::remove_dir(&delegated.base);
            return Err(GroupError::NoKill(delegated.base));
        }
        delegated.lacking.extend(offered.nowhere);
        for (controller, reason) in &delegated.lacking {
            tracing::info!(controller = controller.name(), reason, "cgroup controller is unavailable");
        }
        let legacy = legacy_bases(&hierarchies, &name, |hierarchy| Some(hierarchy.own_folder()));
        let own = Base::new(delegated, unified, legacy, Vec::new());
        let mut record = Record::new(data_dir);
        // Cleanup checks the default location anyway, so a full disk need not disable cgroups.
        if let Err(error) = record.add(own.folders()) {
            tracing::warn!(%error, "cannot record the cgroups");
        }
        Ok(Self { name, hierarchies, own, named: RefCell::default(), record: RefCell::new(record) })
    }

    /// Creates the cgroup for one run of an instance and applies its limits. A requested limit that cannot be applied
    /// is an error, unless the plan is best-effort; then [`Group::missing`] reports it.
    pub(crate) fn instance(&self, plan: &LaunchPlan) -> Result<Group, GroupError> {
        let (limits, best_effort) = (&plan.confinement.limits, plan.confinement.best_effort);
        let mut missing = Vec::new();
        let base = match &limits.cgroup_parent {
            None => self.own.clone(),
            Some(parent) => match self.beneath(parent) {
                Ok(base) => base,
                Err(error) if best_effort => {
                    missing.push(error.to_string());
                    self.own.clone()
                }
                Err(error) => return Err(error),
            },
        };
        let name = run_name(&plan.instance, &plan.run);
        let mut group = Group::make(base.unified.join(&name))?;
        group.watch_memory(&base);
        for controller in Controller::ALL {
            match group.limit(controller, &base, &name, limits) {
                Ok(()) => {}
                // Default limits are best-effort.
                Err(_) if !controller.is_asked(limits) => {}
                Err(error) if best_effort => missing.push(error.to_string()),
                Err(error) => {
                    // The cgroups are useless without the limit.
                    if let Err(error) = group.remove() {
                        tracing::warn!(%error, "cannot remove a cgroup");
                    }
                    return Err(error);
                }
            }
        }
        group.missing.extend(missing);
        Ok(group)
    }

    /// Creates a cgroup with the given name and no limits.
    pub(crate) fn child(&self, name: &str) -> Result<Group, GroupError> {
        Group::make(self.own.unified.join(name))
    }

    /// Removes all base cgroups and their record. Call this once all their children are gone.
    pub(crate) fn remove(&self, data_dir: &Path) -> Result<(), GroupError> {
        let named = self.named.borrow();
        for base in named.values().chain([&self.own]) {
            base.folders().try_for_each(remove_tree)?;
            for folder in base.made.borrow().iter().rev() {
                // Fails if something else has started using the cgroup.
                let _ = fs::remove_dir(folder);
            }
        }
        Record::remove(data_dir);
        Ok(())
    }

    /// Returns the base cgroup under a parent named by a specification.
    fn beneath(&self, parent: &str) -> Result<Rc<Base>, GroupError> {
        // The parent's owner may have removed it, together with an idle base cgroup.
        if let Some(base) = self.named.borrow().get(parent).filter(|base| base.unified.exists()) {
            return Ok(base.clone());
        }
        let refused = |reason: String| GroupError::NoParent { parent: parent.to_owned(), reason };
        let outside = || refused("the path is outside the cgroup hierarchy".to_owned());
        let unified = self.hierarchies.unified.as_ref().ok_or(GroupError::NotMounted)?;
        let folder = unified.named(parent).ok_or_else(outside)?;
        let legacy = legacy_bases(&self.hierarchies, &self.name, |hierarchy| hierarchy.named(parent));
        // Record the paths before creating anything, so that cleanup can always find them.
        self.record
            .borrow_mut()
            .add(legacy.values().map(PathBuf::as_path).chain([folder.join(&self.name).as_path()]))?;
        let offered = Offered::by(unified, &self.hierarchies);
        let (mut delegated, made) = delegation::make_base_in(unified, &folder, &self.name, &offered.wanted)
            .map_err(|error| refused(error.to_string()))?;
        delegated.lacking.extend(offered.nowhere);
        let base = Base::new(delegated, unified, legacy, made);
        self.named.borrow_mut().insert(parent.to_owned(), base.clone());
        Ok(base)
    }
}

/// The controllers that no v1 hierarchy has, split by whether v2 offers them.
struct Offered {
    wanted: Vec<Controller>,
    nowhere: BTreeMap<Controller, String>,
}

impl Offered {
    fn by(unified: &Hierarchy, hierarchies: &Hierarchies) -> Self {
        let listed = read(&unified.top().join("cgroup.controllers")).unwrap_or_default();
        let left = Controller::ALL.into_iter().filter(|controller| hierarchies.legacy(*controller).is_none());
        let (wanted, nowhere): (Vec<_>, Vec<_>) =
            left.partition(|controller| listed.split_whitespace().any(|word| word == controller.name()));
        let reason = |controller: Controller| {
            (controller, format!("no mounted cgroup hierarchy has the controller `{}`", controller.name()))
        };
        Self { wanted, nowhere: nowhere.into_iter().map(reason).collect() }
    }
}

fn legacy_bases(
    hierarchies: &Hierarchies,
    name: &str,
    folder: impl Fn(&Hierarchy) -> Option<PathBuf>,
) -> BTreeMap<Controller, PathBuf> {
    let base = |controller| Some((controller, folder(hierarchies.legacy(controller)?)?.join(name)));
    Controller::ALL.into_iter().filter_map(base).collect()
}

/// Reports the limits that cannot be enforced when cgroups are unavailable: as an error for the first requested limit,
/// or as a list of warnings if the plan is best-effort.
pub(crate) fn without_groups(plan: &LaunchPlan, why: &str) -> Result<Vec<String>, GroupError> {
    let limits: &Limits = &plan.confinement.limits;
    let mut missing: Vec<GroupError> = Controller::ALL
        .into_iter()
        .filter(|controller| controller.is_asked(limits))
        .map(|controller| GroupError::NoController { controller, reason: why.to_owned() })
        .collect();
    if let Some(parent) = &limits.cgroup_parent {
        missing.push(GroupError::NoParent { parent: parent.clone(), reason: why.to_owned() });
    }
    if plan.confinement.best_effort || missing.is_empty() {
        return Ok(missing.iter().map(GroupError::to_string).collect());
    }
    Err(GroupError::NotDelegated(Box::new(missing.swap_remove(0))))
}
