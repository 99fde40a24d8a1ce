//! Random events for the state machine.

use proptest::prelude::*;
use proptest::sample::{Index as Pick, select};

use super::{CRON_JOBS, NODES};
use crate::run::{OnNodeLoss, Overlap, RunStatus};

/// The next event. Its numbers select among the existing objects.
#[derive(Clone, Debug)]
pub(super) enum Act {
    Open { who: u8, is_new_boot: bool },
    Close { who: u8 },
    Grant { cron_job: usize, who: u8, is_revoked: bool },
    Release { who: u8, cron_job: usize },
    GrantSingleton { who: u8 },
    ReleaseSingleton { who: u8 },
    Listen { who: u8 },
    Decide { who: u8, cron_job: usize, is_informed: bool, gap: u64, claim: Option<(Overlap, OnNodeLoss, u32)> },
    ClaimAsked { who: u8, cron_job: usize, overlap: Overlap },
    Ask { cron_job: usize, request: u8 },
    Started { cron_job: usize, run: Pick, is_stale: bool },
    Ended { cron_job: usize, run: Pick, is_stale: bool, status: RunStatus, again: bool },
    Attempt { who: u8, cron_job: usize, run: Pick, is_stale: bool },
    Retire { cron_job: usize },
    Forget { cron_job: usize },
    Pass { span_ms: u64 },
    Reload,
}

pub(super) fn act() -> impl Strategy<Value = Act> {
    let (who, cron_job) = (1..=NODES, 0..CRON_JOBS);
    let overlap = select(vec![Overlap::Allow, Overlap::Skip, Overlap::Replace]);
    let loss = select(vec![OnNodeLoss::Fail, OnNodeLoss::Rerun]);
    let status = select(vec![RunStatus::Success, RunStatus::Failure, RunStatus::Timeout]);
    let claim = proptest::option::weighted(0.8, (overlap.clone(), loss, 1..4_u32));
    let is_stale = || proptest::bool::weighted(0.2);
    prop_oneof![
        6 => (who.clone(), proptest::bool::weighted(0.3))
            .prop_map(|(who, is_new_boot)| Act::Open { who, is_new_boot }),
        2 => who.clone().prop_map(|who| Act::Close { who }),
        8 => (cron_job.clone(), who.clone(), proptest::bool::weighted(0.1))
            .prop_map(|(cron_job, who, is_revoked)| Act::Grant { cron_job, who, is_revoked }),
        1 => (who.clone(), cron_job.clone()).prop_map(|(who, cron_job)| Act::Release { who, cron_job }),
        2 => who.clone().prop_map(|who| Act::GrantSingleton { who }),
        1 => who.clone().prop_map(|who| Act::ReleaseSingleton { who }),
        6 => who.clone().prop_map(|who| Act::Listen { who }),
        14 => (who.clone(), cron_job.clone(), proptest::bool::weighted(0.8), 0..4_u64, claim).prop_map(
            |(who, cron_job, is_informed, gap, claim)| Act::Decide { who, cron_job, is_informed, gap, claim }
        ),
        2 => (who.clone(), cron_job.clone(), overlap)
            .prop_map(|(who, cron_job, overlap)| Act::ClaimAsked { who, cron_job, overlap }),
        2 => (cron_job.clone(), 0..4_u8).prop_map(|(cron_job, request)| Act::Ask { cron_job, request }),
        8 => (cron_job.clone(), any::<Pick>(), is_stale())
            .prop_map(|(cron_job, run, is_stale)| Act::Started { cron_job, run, is_stale }),
        8 => (cron_job.clone(), any::<Pick>(), is_stale(), status, any::<bool>()).prop_map(
            |(cron_job, run, is_stale, status, again)| Act::Ended { cron_job, run, is_stale, status, again }
        ),
        5 => (who, cron_job.clone(), any::<Pick>(), is_stale())
            .prop_map(|(who, cron_job, run, is_stale)| Act::Attempt { who, cron_job, run, is_stale }),
        1 => cron_job.clone().prop_map(|cron_job| Act::Retire { cron_job }),
        1 => cron_job.prop_map(|cron_job| Act::Forget { cron_job }),
        4 => select(vec![1, 900, 6_000, 11_000, 25 * 3_600_000])
            .prop_map(|span_ms| Act::Pass { span_ms }),
        2 => Just(Act::Reload),
    ]
}
