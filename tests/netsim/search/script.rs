//! What a seed decides before its world runs: the cluster, the areas of the product, and the steps. Pure.
//!
//! Each seed enables only some areas, operations and faults, because a few operations that repeat reach states that
//! an even mix of all would undo (Groce et al., "Swarm Testing", 2012). A step draws its details when it runs, from a
//! stream of its own, so it stays much the same if other steps are left out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::faults::{FAULTS, FaultKind};
use super::operations::{OPERATIONS, Operation};
use crate::network::Mode;
use crate::random::{self, Stream};
use crate::world::Plan;

/// When the first step runs. The ledger has its voters by then.
const OPENS_AT: Duration = Duration::from_secs(6);

/// The interval between the opening steps, and the quiet time after them.
const OPENING_EVERY: Duration = Duration::from_millis(400);
const OPENING_SETTLES: Duration = Duration::from_secs(8);

/// The numbers of founding members, each with its weight. Above 16, nodes use another failure detector.
const SIZES: [(usize, u32); 9] = [(1, 8), (2, 4), (3, 44), (4, 20), (5, 16), (6, 4), (7, 2), (17, 1), (20, 1)];

/// A part of the product. The order is that in which the areas open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Area {
    Tokens,
    Secrets,
    Images,
    Settings,
    Buckets,
    Certificates,
    Workers,
    Traffic,
    Volumes,
    Schedules,
    Apps,
    /// What applies to services of any kind.
    Services,
    Work,
    States,
    Nodes,
    Members,
    Upgrades,
    /// The data directory of a cluster's only node is restored from a backup.
    Restores,
}

impl Area {
    /// Each area that a seed can choose, with its probability and the areas that it needs.
    const CHOICES: [(Self, f64, &[Self]); 16] = [
        (Self::Tokens, 0.2, &[]),
        (Self::Secrets, 0.3, &[]),
        (Self::Images, 0.2, &[]),
        (Self::Settings, 0.25, &[]),
        (Self::Buckets, 0.15, &[Self::Volumes, Self::Services]),
        (Self::Certificates, 0.12, &[Self::Traffic, Self::Services]),
        (Self::Workers, 0.25, &[Self::Services]),
        (Self::Traffic, 0.15, &[Self::Services]),
        (Self::Volumes, 0.15, &[Self::Services]),
        (Self::Schedules, 0.2, &[Self::Services]),
        (Self::Apps, 0.25, &[Self::Services]),
        (Self::Work, 0.2, &[]),
        (Self::States, 0.1, &[]),
        (Self::Nodes, 0.3, &[]),
        (Self::Members, 0.2, &[]),
        (Self::Upgrades, 0.08, &[]),
    ];

    /// The operations that give the others something to work on.
    fn opening(self) -> &'static [&'static str] {
        match self {
            Self::Tokens => &["tokens::create"; 2],
            Self::Secrets => &["secrets::set", "secrets::set", "secrets::add_file", "secrets::add_file"],
            Self::Settings => &["settings::add_target"],
            Self::Buckets => &["backups::add_bucket"; 2],
            Self::Certificates => &["traffic::change_acme", "traffic::set_certificate", "traffic::set_certificate"],
            Self::Workers => &["services::deploy_worker"; 2],
            Self::Traffic => &["services::deploy_web"; 2],
            Self::Volumes => &["services::deploy_database"; 3],
            Self::Schedules => &["services::deploy_schedule"; 4],
            Self::Apps => &["apps::up"],
            Self::Work => &["work::deploy_workflow"; 4],
            Self::States => &["states::apply"],
            Self::Images | Self::Services | Self::Nodes | Self::Members | Self::Upgrades | Self::Restores => &[],
        }
    }
}

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) plan: Plan,
    /// The first hosts are members from the start. The others can join.
    pub(super) founders: usize,
    pub(super) areas: BTreeSet<Area>,
    /// The factor by which steps are further apart, and faults last longer, than usual.
    pub(super) stretch: u32,
    /// Whether users edit their files, or deploy only templates.
    pub(super) has_edits: bool,
    /// When the random phase ends.
    pub(super) ends_at: Duration,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    /// An operation without mistakes. The number says how often the same one has come before.
    Open(&'static Operation, usize),
    Operate(&'static Operation),
    Break(&'static FaultKind),
}

#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) number: usize,
    pub(super) at: Duration,
    pub(super) action: Action,
    /// The number of the step whose random choices this one makes. A command that is given twice has that of the first.
    pub(super) like: usize,
}

#[derive(Clone)]
pub(super) struct Script {
    pub(super) setup: Arc<Setup>,
    pub(super) steps: Vec<Step>,
}

impl Action {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Open(operation, _) | Self::Operate(operation) => operation.name,
            Self::Break(fault) => fault.name,
        }
    }
}

impl Setup {
    fn of(seed: u64, stream: &mut Stream) -> Self {
        let mut founders = SIZES.choose_weighted(stream, |(_, weight)| *weight).expect("the weights are positive").0;
        let mut areas = BTreeSet::new();
        if founders == 1 && stream.random_bool(0.4) {
            areas = [Area::Work, Area::Restores].into();
        }
        while !areas.contains(&Area::Services) && !areas.contains(&Area::Work) && !areas.contains(&Area::States) {
            for (area, _, needs) in Area::CHOICES.iter().filter(|(_, chance, _)| stream.random_bool(*chance)) {
                areas.extend(needs.iter().chain([area]));
            }
        }
        if areas.contains(&Area::Members) {
            founders = founders.max(2);
        }
        let hosts = founders + if areas.contains(&Area::Members) { stream.random_range(1..=3) } else { 0 };
        let mode = if stream.random_bool(0.8) { Mode::Streams } else { Mode::Datagrams };
        let stretch = if founders <= 5 && stream.random_bool(0.03) { 6 } else { 1 };
        let ends_at = Duration::from_secs(25) + random::millis(stream, 20_000, 70_000) * stretch;
        let plan = Plan { seed, hosts, mode, skew_minutes: 0, has_ledger: true };
        Self { plan, founders, areas, stretch, has_edits: !seed.is_multiple_of(3), ends_at }
    }

    pub(super) fn has(&self, area: Area) -> bool {
        self.areas.contains(&area)
    }
}

impl Script {
    pub(super) fn of(seed: u64) -> Self {
        Self::draw(seed, None)
    }

    /// A script for the same cluster in which every step after the opening is one of these operations and faults.
    pub(super) fn focused(&self, names: &[&str]) -> Self {
        Self::draw(self.seed(), Some(names))
    }

    fn draw(seed: u64, focus: Option<&[&str]>) -> Self {
        let has_focus = |name| focus.map(|names| names.contains(&name));
        let stream = &mut random::stream(seed, "script");
        let setup = Setup::of(seed, stream);
        let mut actions = Vec::new();
        let mut at = OPENS_AT;
        for names in setup.areas.iter().map(|area| area.opening()) {
            for (place, name) in names.iter().enumerate() {
                let before = names[..place].iter().filter(|other| *other == name).count();
                actions.push((at, Action::Open(Operation::named(name), before), false));
                at += OPENING_EVERY;
            }
        }
        let start = at + OPENING_SETTLES;
        let times = |stream: &mut Stream, pause_ms_max| {
            let pauses = std::iter::repeat_with(|| random::millis(stream, 50, pause_ms_max) * setup.stretch);
            let times = pauses.scan(start, |at, pause| {
                *at += pause;
                Some(*at)
            });
            times.take_while(|at| *at < setup.ends_at).collect::<Vec<_>>()
        };

        let share = *random::pick(stream, &[0.25, 0.5, 0.8]);
        let mut operations: Vec<&Operation> = OPERATIONS.iter().filter(|it| setup.has(it.area)).collect();
        let chance = |operation: &Operation| if operation.weight >= 10 { 0.85 } else { share };
        operations.retain(|it| has_focus(it.name).unwrap_or_else(|| stream.random_bool(chance(it))));
        let pause_ms_max = *random::pick(stream, &[1_500, 3_000, 8_000]);
        for at in times(stream, pause_ms_max) {
            let Ok(operation) = operations.choose_weighted(stream, |it| it.weight) else { break };
            actions.push((at, Action::Operate(operation), false));
            if stream.random_bool(0.12) {
                actions.push((at, Action::Operate(operation), true));
            }
        }

        let share = *random::pick(stream, &[0.0, 0.1, 0.1, 0.25, 0.25, 0.6]);
        let is_chosen = |stream: &mut Stream, fault: &FaultKind| match fault.area {
            // After a restore, only the clock tells the node which slots may have run.
            None => stream.random_bool(share) && !(setup.has(Area::Restores) && fault.name == "wrong clock"),
            Some(area) => setup.has(area) && stream.random_bool(if area == Area::Restores { 1.0 } else { 0.3 }),
        };
        let faults: Vec<&FaultKind> =
            FAULTS.iter().filter(|fault| has_focus(fault.name).unwrap_or_else(|| is_chosen(stream, fault))).collect();
        let pause_ms_max = *random::pick(stream, &[9_000, 20_000]);
        for at in times(stream, pause_ms_max) {
            actions.extend(faults.choose(stream).map(|fault| (at, Action::Break(fault), false)));
        }

        actions.sort_by_key(|(at, ..)| *at);
        let step = |(number, (at, action, is_twin))| Step { number, at, action, like: number - usize::from(is_twin) };
        Self { setup: Arc::new(setup), steps: actions.into_iter().enumerate().map(step).collect() }
    }

    pub(super) fn seed(&self) -> u64 {
        self.setup.plan.seed
    }

    /// The script without some of its steps.
    pub(super) fn with(&self, is_kept: impl FnMut(&Step) -> bool) -> Self {
        Self { setup: self.setup.clone(), steps: self.steps.iter().copied().filter(is_kept).collect() }
    }

    /// Whether there is a step for each of these operations and faults.
    pub(super) fn has_all(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.steps.iter().any(|step| step.action.name() == *name))
    }
}
