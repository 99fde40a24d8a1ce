//! Which binary a data directory's node runs, as recorded in `versions/state`. Pure.
//!
//! The installed binary of every earlier version reads this record, so fields may only be added.

use std::path::PathBuf;

use narun_core::version::Version;
use narun_engine::upgrades::task::{Boot, Candidate, Failure, Trial};

/// How a process was started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Arrival {
    #[default]
    Ordinary,
    /// By the previous binary, for a trial.
    OnTrial,
    /// By the binary on trial, which has failed for this reason.
    TrialFailed(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct State {
    /// The last binary that has passed its trial.
    #[n(0)]
    pub(super) current: Option<Candidate>,
    /// The trial in progress, and the binary to return to.
    #[n(1)]
    pub(super) trial: Option<(Trial, PathBuf)>,
    #[n(2)]
    pub(super) failure: Option<Failure>,
}

impl State {
    /// The binary that runs instead of one of version `own`.
    pub(super) fn newer_than(&self, own: &Version) -> Option<&Candidate> {
        self.current.as_ref().filter(|current| current.version > *own)
    }

    /// Applies the start of a process. A trial that another process finds unfinished has failed.
    pub(super) fn start(&mut self, own: &Version, arrival: &Arrival) -> Boot {
        match (self.trial.take(), arrival) {
            (Some((trial, previous)), Arrival::OnTrial) => {
                self.trial = Some((trial.clone(), previous));
                return Boot::OnTrial(trial);
            }
            (Some((trial, _)), arrival) => {
                let reason = match arrival {
                    Arrival::TrialFailed(reason) => reason,
                    _ => "it was killed during its trial, or its host went down",
                };
                self.failure = Some(Failure { upgrade: trial.candidate.upgrade, reason: reason.to_owned() });
            }
            (None, _) => {}
        }
        // A trial keeps the confirmed binary, because a failure returns to it.
        self.current.take_if(|current| current.version < *own);
        self.failure.clone().map_or(Boot::Ordinary, Boot::AfterFailure)
    }

    pub(super) fn confirm(&mut self) {
        if let Some((trial, _)) = self.trial.take() {
            (self.current, self.failure) = (Some(trial.candidate), None);
        }
    }

    /// The versions whose binaries are needed.
    pub(super) fn versions(&self) -> impl Iterator<Item = Version> {
        let trial = self.trial.as_ref().map(|(trial, _)| trial);
        let candidates = self.current.iter().chain(trial.map(|trial| &trial.candidate));
        candidates.map(|it| it.version.clone()).chain(trial.and_then(|trial| trial.previous.parse().ok()))
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::BlobHash;

    use super::*;

    fn version(minor: u32) -> Version {
        format!("1.{minor}.0").parse().unwrap()
    }

    fn on_trial() -> State {
        let candidate = Candidate { upgrade: 7, version: version(2), hash: BlobHash([1; 32]) };
        let trial = Trial { candidate, previous: "1.1.0".into(), ready: [].into(), had_proxy_problem: false };
        State { trial: Some((trial, "/usr/bin/narun".into())), ..State::default() }
    }

    #[test]
    fn the_newer_of_the_installed_and_the_confirmed_binary_runs() {
        let mut state = on_trial();
        assert!(matches!(state.start(&version(2), &Arrival::OnTrial), Boot::OnTrial(_)));
        assert_eq!(state.newer_than(&version(1)), None, "not before its trial has succeeded");
        state.confirm();
        assert!(state.newer_than(&version(1)).is_some() && state.newer_than(&version(2)).is_none());
        assert_eq!((state.start(&version(3), &Arrival::Ordinary), state), (Boot::Ordinary, State::default()));
    }

    #[test]
    fn a_second_trial_keeps_the_confirmed_binary_and_returns_to_it() {
        let mut state = on_trial();
        state.confirm();
        state.trial = on_trial().trial;
        state.trial.as_mut().unwrap().0.candidate.version = version(3);

        assert!(matches!(state.start(&version(3), &Arrival::OnTrial), Boot::OnTrial(_)));
        assert_eq!(state.versions().collect::<Vec<_>>(), [version(2), version(3), version(1)]);
        assert_eq!(state.newer_than(&version(1)).unwrap().version, version(2), "after a kill during the trial");

        assert!(matches!(state.start(&version(2), &Arrival::TrialFailed("crashed".into())), Boot::AfterFailure(_)));
        assert_eq!(state.versions().collect::<Vec<_>>(), [version(2)]);
    }

    #[test]
    fn an_unfinished_trial_has_failed_also_after_further_starts() {
        let mut state = on_trial();
        for _ in 0..2 {
            let boot = state.start(&version(1), &Arrival::Ordinary);
            assert!(matches!(boot, Boot::AfterFailure(Failure { upgrade: 7, .. })), "{boot:?}");
            assert_eq!(state.versions().count(), 0);
        }
    }
}
