//! Runs that are prepared ahead of their slot: sandboxed and forked, but waiting before the exec. Pure.
//!
//! A prepared run is only an optimization. The node sends the complete plan of every run once its claim is committed,
//! and the keeper uses a prepared process only if [`LaunchPlan::is_prepared_by`] holds.

use crate::confinement::{Namespaces, Network};
use crate::plan::LaunchPlan;
use crate::trace::TRACEPARENT;

/// The maximum number of prepared runs on a node. Each is a process with a mount namespace and about 0.5 MiB of memory.
pub const PREPARED_MAX: usize = 1_024;

/// The variables whose values are known only after the claim. No launch step before the exec reads them.
const RUN_VARIABLES: [&str; 6] = [
    "NARUN_RUN_ID",
    "NARUN_FENCE",
    "NARUN_JOB_ATTEMPT",
    "NARUN_JOB_ATTEMPT_NUMBER",
    "NARUN_JOB_SCHEDULED_TIME",
    TRACEPARENT,
];

impl LaunchPlan {
    /// Whether the launch steps before the exec may happen for a run that is not claimed yet.
    pub fn can_be_prepared(&self) -> bool {
        self.is_ledger_run
            && self.check.is_none()
            && self.lease_until.is_none()
            // These run commands before the program, or in its place.
            && self.before.is_empty()
            && self.instead.is_empty()
            && !self.is_step()
            && !self.may_deploy
            // These occupy something that other runs, snapshots or moves may need.
            && self.volumes.is_empty()
            && self.ports.is_empty()
            && self.sockets.is_empty()
            && self.network.is_none()
            && self.release.is_none()
            && self.root.is_none()
            // The keeper serves these from the fork on.
            && self.notify.is_none()
            && self.terminal.is_none()
            && self.confinement.network == Network::Host
            // The filter is installed with the network, which a prepared run does not request.
            && !self.teams.need_filter()
            // Private mounts would miss what the host mounts before the slot.
            && self.confinement.namespaces == Namespaces::default()
    }

    /// Whether this plan equals `prepared`, except for the run ID, `start_by` and the values of
    /// [`Self::run_variables`].
    pub fn is_prepared_by(&self, prepared: &Self) -> bool {
        let mut expected = Self { run: self.run, start_by: self.start_by, ..prepared.clone() };
        expected.set_run_variables(self.run_variables());
        expected == *self
    }

    /// The variables that differ between the runs of one revision.
    pub fn run_variables(&self) -> Vec<(String, String)> {
        self.env.iter().filter(|(name, _)| RUN_VARIABLES.contains(&name.as_str())).cloned().collect()
    }

    /// Replaces the values of variables that the plan has.
    pub fn set_run_variables(&mut self, variables: Vec<(String, String)>) {
        for (name, value) in variables {
            if let Some((_, old)) = self.env.iter_mut().find(|(known, _)| *known == name) {
                *old = value;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RunId;

    fn plan(run: u8, env: &[(&str, &str)]) -> LaunchPlan {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        LaunchPlan { run: RunId([run; 16]), env, ..crate::testing::plan("/bin/true".as_ref()) }
    }

    #[test]
    fn a_run_whose_connections_are_filtered_is_not_prepared() {
        let mut plan = LaunchPlan { is_ledger_run: true, ..plan(0, &[]) };
        plan.teams.is_on_host = true;
        assert!(plan.can_be_prepared());
        plan.teams.ids.insert(1);
        assert!(!plan.can_be_prepared());
    }

    #[test]
    fn only_the_run_and_its_variables_may_differ() {
        let prepared = plan(0, &[("NARUN_FENCE", "0"), ("PATH", "/bin")]);
        let claimed = plan(1, &[("NARUN_FENCE", "7"), ("PATH", "/bin")]);
        assert!(claimed.is_prepared_by(&prepared));
        for other in [
            plan(1, &[("NARUN_FENCE", "7"), ("PATH", "/usr/bin")]),
            plan(1, &[("NARUN_FENCE", "7"), ("PATH", "/bin"), (TRACEPARENT, "00")]),
            plan(1, &[("PATH", "/bin")]),
            LaunchPlan { args: vec!["new".to_owned()], ..claimed },
        ] {
            assert!(!other.is_prepared_by(&prepared), "{other:?}");
        }
    }
}
