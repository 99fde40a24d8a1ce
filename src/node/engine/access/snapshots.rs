//! What a request for a snapshot does beyond that which the service's deployer has declared. Pure.

use std::cmp::Ordering;

use narun_crdt::access::Action;

use crate::ClusterState;
use crate::snapshots::Take;

impl ClusterState {
    /// The actions, other than `volume.snapshot`, that the overrides of a request amount to.
    pub(super) fn actions_of_snapshot(&self, take: &Take) -> Vec<Action> {
        let service = self.services.get(&take.which.service);
        let volumes = service.into_iter().flat_map(|service| &service.current.spec.volumes);
        let volumes = volumes.filter(|volume| take.which.name.as_ref().is_none_or(|name| *name == volume.name));
        let backups: Vec<_> = volumes.map(|volume| volume.backup.clone().unwrap_or_default()).collect();
        let mut actions = Vec::new();
        let declared = backups.iter().map(|backup| backup.consistency).max();
        match take.consistency.zip(declared).map(|(given, declared)| given.cmp(&declared)) {
            Some(Ordering::Greater) => actions.push(Action::ServiceControl),
            // A restore selects the newest snapshot, from which the program may not recover.
            Some(Ordering::Less) => actions.push(Action::VolumeWrite),
            Some(Ordering::Equal) | None => {}
        }
        if backups.iter().any(|backup| take.to.iter().any(|name| !backup.to.words().contains(&name.as_str()))) {
            // A deploy could declare the target.
            actions.push(Action::ServiceDeploy);
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use narun_crdt::access::{Grant, Right};
    use narun_crdt::snapshot::Cause;
    use narun_spec::backup::Consistency;

    use super::*;
    use crate::access::tests::World;
    use crate::input::{Request, WhichVolumes};
    use crate::snapshots;
    use crate::solo_cluster::name;

    #[test]
    fn overriding_the_specification_takes_the_action_that_it_amounts_to() {
        let mut world = World::new();
        world.deploy(None, "db", "volumes: [{name: data, path: data}]").unwrap();
        let (narrow, operator) = (Some(3), Some(0));
        world.add_token(3, Grant { allow: ["volume.snapshot".to_owned()].into(), ..Grant::of(Right::Operate) });
        for (by, consistency, to, lacking) in [
            (narrow, None, None, None),
            (narrow, Some(Consistency::Freeze), Some("nodes"), None),
            (narrow, Some(Consistency::Stop), None, Some("`service.control`")),
            (narrow, Some(Consistency::None), None, Some("`volume.write`")),
            (narrow, None, Some("offsite"), Some("`service.deploy`")),
            (operator, Some(Consistency::Stop), None, None),
            (operator, None, Some("offsite"), Some("this token does not allow")),
        ] {
            let which = WhichVolumes { service: name("db"), index: None, name: None, node: None, unused: false };
            let to = to.into_iter().map(|target: &str| target.parse().unwrap()).collect();
            let take = Take { which, to, consistency, is_full: false, cause: Cause::Request };
            let answer = world.ask(by, Request::Snapshots(snapshots::Request::Take(Box::new(take))));
            let refusal = answer.err().filter(|refusal| refusal.code == RefusalCode::NotAllowed);
            assert_eq!(refusal.is_some(), lacking.is_some(), "{by:?} {consistency:?}: {refusal:?}");
            assert!(refusal.zip(lacking).is_none_or(|(refusal, word)| refusal.message.contains(word)));
        }
    }
}
