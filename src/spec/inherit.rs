//! Settings that a deploy inherits when it does not specify them: those set by `service scale`, or by an earlier
//! deploy's options such as `--node`. Pure.
//!
//! The engine applies these rules for all clients, and a dry run returns the result. The CLI applies them itself only
//! if its node is older than 0.13.0.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{Placement, RunMode, ServiceSpec};

/// A revision in the history of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revision {
    pub number: u32,
    /// `None` if this version cannot parse the specification.
    pub spec: Option<Arc<ServiceSpec>>,
    pub is_current: bool,
    pub is_stopped: bool,
    /// Whether `service scale` created the revision, or set the count that the revision kept.
    pub is_scale: bool,
}

/// Which settings a deploy specifies explicitly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Given {
    /// The placement: `--node`, or `nodes` in a file.
    pub place: bool,
    /// The replica count: `--replicas`, or `replicas` or `nodes` in a file.
    pub replicas: bool,
    /// The run mode: `--run-mode` or `--cron-schedule`.
    pub mode: bool,
    /// The specification comes from a file. A file is complete: omitted fields take their defaults, unless the service
    /// has been scaled.
    pub by_file: bool,
}

impl Given {
    /// The settings that the text of a specification file specifies.
    pub fn in_file(text: &str) -> Self {
        let place = ServiceSpec::mentions(text, "nodes");
        Self { place, replicas: place || ServiceSpec::mentions(text, "replicas"), mode: true, by_file: true }
    }
}

/// Whether a new revision with this specification still has the count that `service scale` set. The revision records
/// this, because the history is limited.
pub fn stays_scaled(spec: &ServiceSpec, history: &[Revision]) -> bool {
    let has_count = |current: &&Revision| {
        current.spec.as_ref().is_some_and(|before| count(&before.placement) == count(&spec.placement))
    };
    let current = history.iter().find(|revision| revision.is_current);
    current.filter(has_count).is_some_and(|current| was_scaled(current, history))
}

/// Fills in the settings that `spec` inherits from the current revision. Returns notes on inherited or overridden
/// settings that the user might not expect.
pub fn inherit(spec: &mut ServiceSpec, given: Given, history: &[Revision]) -> Vec<String> {
    let Some(current) = history.iter().find(|revision| revision.is_current) else { return Vec::new() };
    let Some(before) = current.spec.as_deref().cloned() else { return Vec::new() };
    let mut notes = Vec::new();
    if !given.by_file {
        notes.extend(keep_schedule(spec, given, &before));
        notes.extend(dropped(spec, &before, current.number));
    }
    if let (RunMode::Cron(was), RunMode::Cron(is)) = (&before.mode, &spec.mode)
        && was.policy.suspend
        && !is.policy.suspend
    {
        notes.push(format!("`{}` was paused; this deploy resumes it", spec.name));
    }
    notes.extend(keep_places(spec, given, history, current, before));
    notes
}

/// A cron spec that becomes a service starts immediately and restarts forever, so that change must be explicit.
fn keep_schedule(spec: &mut ServiceSpec, given: Given, before: &ServiceSpec) -> Option<String> {
    if given.mode || !matches!((&before.mode, &spec.mode), (RunMode::Cron(_), RunMode::Service)) {
        return None;
    }
    spec.mode = before.mode.clone();
    if !given.place && !given.replicas {
        spec.placement = before.placement.clone();
    }
    Some(format!("`{}` keeps its schedule; use `--run-mode service` to turn it into a long-running service", spec.name))
}

/// Warns about the fields of the current specification that a deploy from options drops.
fn dropped(spec: &ServiceSpec, before: &ServiceSpec, revision: u32) -> Option<String> {
    let still: BTreeSet<String> = spec.given_fields().chain(PLACES.map(str::to_owned)).collect();
    let gone: Vec<String> =
        before.given_fields().filter(|field| !still.contains(field)).map(|field| format!("`{field}`")).collect();
    (!gone.is_empty()).then(|| {
        format!(
            "the options replace the whole specification: {} of revision {revision} no longer apply to `{}`",
            gone.join(", "),
            spec.name
        )
    })
}

/// The fields that [`keep_places`] handles.
const PLACES: [&str; 2] = ["nodes", "replicas"];

fn keep_places(
    spec: &mut ServiceSpec,
    given: Given,
    history: &[Revision],
    current: &Revision,
    before: ServiceSpec,
) -> Vec<String> {
    if !matches!((&before.mode, &spec.mode), (RunMode::Service, RunMode::Service)) || before.singleton || spec.singleton
    {
        return Vec::new();
    }
    if spec.shares_volumes() && !matches!(before.placement, Placement::Cluster { .. }) {
        return Vec::new();
    }
    let mut notes = Vec::new();
    if current.is_stopped {
        notes.push(format!("`{}` was stopped; this deploy starts it", spec.name));
    }
    let is_scaled = was_scaled(current, history);
    let (is, was) = (count(&spec.placement), count(&before.placement));
    let asked = spec.placement.clone();
    if !given.place && !given.replicas && (is_scaled || !given.by_file) {
        spec.placement = before.placement;
    } else if !given.place && !given.by_file {
        spec.placement = before.placement;
        set(&mut spec.placement, is);
    } else if given.place && !given.replicas && is_scaled && same_places(&spec.placement, &before.placement) {
        spec.placement = before.placement;
    }
    let name = &spec.name;
    if spec.placement != asked && is_scaled && count(&spec.placement) == was {
        notes.push(format!(
            "`{name}` keeps {was} instances, as set by `narun service scale`; set `replicas` to override"
        ));
    } else if is_scaled && is != was {
        notes.push(format!("`{name}` was scaled to {was} by `narun service scale`; this deploy sets {is}"));
    }
    notes
}

/// Whether the current replica count was set by `service scale`, even if later deploys inherited it.
fn was_scaled(current: &Revision, history: &[Revision]) -> bool {
    let counted = |one: &Revision| one.spec.as_ref().map(|spec| count(&spec.placement));
    let is = counted(current);
    let mut since: Vec<&Revision> = history.iter().filter(|one| one.number <= current.number).collect();
    since.sort_by_key(|one| std::cmp::Reverse(one.number));
    since.iter().take_while(|one| counted(one) == is).any(|one| one.is_scale)
}

/// The number of desired instances. For `EachNode`, the number per node.
fn count(placement: &Placement) -> u32 {
    match placement {
        Placement::Named(places) => places.iter().map(|place| place.replicas).sum(),
        Placement::Cluster { replicas } | Placement::EachNode { replicas } => *replicas,
    }
}

fn set(placement: &mut Placement, wanted: u32) {
    match placement {
        Placement::Named(places) => places.iter_mut().for_each(|place| place.replicas = wanted),
        Placement::Cluster { replicas } | Placement::EachNode { replicas } => *replicas = wanted,
    }
}

fn same_places(one: &Placement, other: &Placement) -> bool {
    match (one, other) {
        (Placement::Named(one), Placement::Named(other)) => {
            one.iter().map(|place| &place.node).eq(other.iter().map(|place| &place.node))
        }
        (Placement::Cluster { .. }, Placement::Cluster { .. })
        | (Placement::EachNode { .. }, Placement::EachNode { .. }) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: u32, cause: &str, spec: &str) -> Revision {
        let spec = ServiceSpec::from_yaml(spec).ok().map(Arc::new);
        Revision { number, spec, is_current: false, is_stopped: false, is_scale: cause == "scale" }
    }

    fn after(mut revisions: Vec<Revision>, spec: &str, given: Given) -> (Placement, usize) {
        revisions.last_mut().unwrap().is_current = true;
        let mut spec = ServiceSpec::parse(spec).unwrap();
        let notes = inherit(&mut spec, given, &revisions);
        (spec.placement, notes.len())
    }

    const FILE: Given = Given { place: false, replicas: false, mode: false, by_file: true };

    #[test]
    fn what_was_scaled_stays_scaled_where_the_deploy_says_nothing_of_it() {
        let scaled = || {
            vec![revision(1, "deploy", "{name: a, tag: v1}"), revision(2, "scale", "{name: a, tag: v1, replicas: 3}")]
        };
        assert_eq!(after(scaled(), "{name: a, tag: v2}", FILE), (Placement::Cluster { replicas: 3 }, 1));
        // The count also survives a second deploy.
        let mut kept = scaled();
        kept.push(revision(3, "deploy", "{name: a, tag: v2, replicas: 3}"));
        assert_eq!(after(kept, "{name: a, tag: v2}", FILE), (Placement::Cluster { replicas: 3 }, 1));
        let given = Given { replicas: true, ..FILE };
        assert_eq!(after(scaled(), "{name: a, tag: v2, replicas: 2}", given), (Placement::Cluster { replicas: 2 }, 1));
        // An earlier file's count is not inherited: the new file is the desired state.
        let deployed = vec![revision(1, "deploy", "{name: a, tag: v1, replicas: 3}")];
        assert_eq!(after(deployed, "{name: a, tag: v2}", FILE), (Placement::Cluster { replicas: 1 }, 0));
    }

    #[test]
    fn options_keep_a_schedule_and_tell_what_they_drop() {
        let mut there = revision(1, "deploy", "{name: a, tag: v1, cronSchedule: '@daily', env: [{name: A, value: b}]}");
        there.is_current = true;
        let kept = |given: Given| {
            let mut spec = ServiceSpec::parse("{name: a, tag: v2, nodes: [{name: local}]}").unwrap();
            let notes = inherit(&mut spec, Given { by_file: false, ..given }, std::slice::from_ref(&there));
            (
                matches!(spec.mode, RunMode::Cron(_)),
                spec.placement == Placement::Cluster { replicas: 1 },
                notes.join("; "),
            )
        };
        let (is_cron, is_anywhere, notes) = kept(FILE);
        assert!(
            is_cron && is_anywhere && notes.contains("keeps its schedule") && notes.contains(": `env` of revision 1")
        );
        let (is_cron, is_anywhere, notes) = kept(Given { mode: true, ..FILE });
        assert!(!is_cron && !is_anywhere && notes.contains("`cronSchedule`"), "{notes}");
    }

    #[test]
    fn options_without_a_node_move_nothing() {
        let there = || vec![revision(1, "deploy", "{name: a, tag: v1, nodes: [{name: n1, replicas: 2}]}")];
        let options = Given { by_file: false, ..FILE };
        let local = "{name: a, tag: v2, nodes: [{name: local, replicas: 1}]}";
        let stays = ServiceSpec::parse("{name: a, tag: v1, nodes: [{name: n1, replicas: 2}]}").unwrap().placement;
        assert_eq!(after(there(), local, options), (stays, 0));
        let one = ServiceSpec::parse("{name: a, tag: v1, nodes: [{name: n1, replicas: 1}]}").unwrap().placement;
        assert_eq!(after(there(), local, Given { replicas: true, ..options }).0, one);
    }

    #[test]
    fn nothing_is_inherited_without_a_readable_current_revision() {
        let scaled = revision(1, "scale", "{name: a, tag: v1, replicas: 3}");
        for (history, replicas, notes) in [
            (vec![], 1, 0),
            (vec![scaled.clone()], 1, 0),
            (vec![Revision { is_current: true, spec: None, ..scaled.clone() }], 1, 0),
            (vec![Revision { is_current: true, ..scaled.clone() }], 3, 1),
            (vec![Revision { is_current: true, is_stopped: true, ..scaled }], 3, 2),
        ] {
            let mut spec = ServiceSpec::parse("{name: a, tag: v2}").unwrap();
            assert_eq!(inherit(&mut spec, FILE, &history).len(), notes, "{history:?}");
            assert_eq!(spec.placement, Placement::Cluster { replicas }, "{history:?}");
        }
    }
}
