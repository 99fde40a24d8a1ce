//! Proposes commands to the ledger, and converts its unexpected responses to refusals. A shell.

use std::time::Duration;

use tokio::time::Instant;

use narun_core::refusal::Refusal;
use narun_ledger::command::{Command, CommandError, Reply};
use narun_ledger::question::{Answer, Question};

use crate::backends::LedgerBackend;
use crate::cluster::ledger::ledger;
use crate::state::ApiState;

/// Maximum attempts of a command whose outcome is unknown. The ledger applies it only once.
const TURNS: usize = 3;

/// No attempt of a run request starts after this time: each takes up to the ledger's `ASK_WITHIN`, and the client's
/// timeout is 15 s.
const RUN_AGAIN_WITHIN: Duration = Duration::from_secs(5);

/// How long to wait for a node to take the lease of a newly deployed spec, and the polling interval.
const LEASED_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for an imminent upgrade of the ledger. That takes a second, or an election.
const UPGRADED_WITHIN: Duration = Duration::from_secs(4);

pub(crate) const LEDGER_HINT: &str = "`narun status` shows the ledger's voters and which of them are down";

/// Whether the ledger has the rules of 0.13.0. Waits while that is about to change.
pub(crate) async fn is_upgraded(state: &ApiState) -> bool {
    let known = state.node.when(|view| (!view.awaits_upgrade).then_some(view.is_ledger_upgraded));
    // Without a response, all members are known to have those rules.
    tokio::time::timeout(UPGRADED_WITHIN, known).await.ok().flatten().unwrap_or(true)
}

/// Proposes an idempotent command that has no result. `failed` starts the message of a refusal.
pub(crate) async fn propose(state: &ApiState, command: Command, failed: &str) -> Result<(), Refusal> {
    // A client may take long to send the body of its request.
    state.access.ended().map_or(Ok(()), Err)?;
    match propose_until_known(&*state.ledger, command).await {
        // The last steps of a scheduled run are skipped if a former leader completed an overlapping run meanwhile.
        Answer::Applied { reply: Reply::Done | Reply::Skipped(_), .. } => Ok(()),
        answer => Err(refused(state, &answer, failed).await),
    }
}

/// Proposes an idempotent command, retrying while the outcome is unknown.
pub(crate) async fn propose_until_known(ledger: &dyn LedgerBackend, command: Command) -> Answer {
    let question = Question::Propose(command);
    for _ in 1..TURNS {
        let answer = ledger.ask(question.clone()).await;
        if answer != Answer::Unknown {
            return answer;
        }
    }
    ledger.ask(question).await
}

/// Proposes a [`Command::RequestRun`], retrying while the outcome is unknown or the cron job does not exist yet.
pub(crate) async fn propose_run_request(ledger: &dyn LedgerBackend, command: Command) -> Answer {
    let (again_until, leased_until) = (Instant::now() + RUN_AGAIN_WITHIN, Instant::now() + LEASED_WITHIN);
    let mut answer = Answer::Unknown;
    for _ in 0..TURNS {
        answer = ledger.ask(Question::Propose(command.clone())).await;
        // A newly deployed spec has a cron job only once a node holds its lease.
        while matches!(answer, Answer::Applied { reply: Reply::Refused(CommandError::NoCronJob), .. })
            && Instant::now() < leased_until
        {
            tokio::time::sleep(POLL_INTERVAL).await;
            answer = ledger.ask(Question::Propose(command.clone())).await;
        }
        if answer != Answer::Unknown || Instant::now() >= again_until {
            break;
        }
    }
    answer
}

/// Converts an unexpected response to a refusal. `failed` starts its message.
pub(crate) async fn refused(state: &ApiState, answer: &Answer, failed: &str) -> Refusal {
    match answer {
        Answer::Applied { reply: Reply::Refused(CommandError::Full), .. } => Refusal::limit(format!(
            "{failed}: the ledger has reached a limit on jobs or queues"
        ))
        .hint(match state.node.view().is_ledger_upgraded {
            true => "`narun status` names the limit; wait for queued jobs to finish, or cancel some",
            false => "`narun queue set --keep` sets how many finished jobs are kept",
        }),
        Answer::Applied { reply: Reply::Refused(error), .. } => Refusal::conflict(format!("{failed}: {error}")),
        answer => {
            let why = unanswered(state, answer).await;
            Refusal::unavailable(format!("{failed}: {why}")).hint(LEDGER_HINT)
        }
    }
}

/// Explains why a ledger request did not get the expected response.
pub(crate) async fn unanswered(state: &ApiState, answer: &Answer) -> String {
    match answer {
        Answer::NotLeader { .. } | Answer::Unknown => {
            let why = ledger(state).await.why;
            why.unwrap_or_else(|| "the ledger's voters do not respond to this node".to_owned())
        }
        // A new leader rejects every slot until it has compared the voters' clocks.
        Answer::Early { .. } => "the ledger's leader has not confirmed yet that the slot is due".to_owned(),
        Answer::Applied { reply: Reply::Refused(error), .. } => error.to_string(),
        other => {
            tracing::error!(?other, "unexpected response from the ledger");
            "unexpected response from the ledger; see this node's log".to_owned()
        }
    }
}

/// Generates the ID by which the ledger recognizes a repeated command. `what` names the ID in the error message.
pub(crate) fn random(what: &str) -> Result<[u8; 16], Refusal> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| Refusal::unavailable(format!("cannot generate a random {what}: {error}")))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::RefusalCode;
    use std::sync::Arc;

    use futures::future::BoxFuture;

    use narun_core::ids::RunId;
    use narun_core::time::Wall;
    use narun_ledger::question::LedgerStatus;

    use super::*;
    use crate::testing::{Api, revised, view};

    /// A ledger that gives the same response to every request.
    struct Fixed(Answer);

    impl LedgerBackend for Fixed {
        fn ask(&self, _: Question) -> BoxFuture<'_, Answer> {
            Box::pin(std::future::ready(self.0.clone()))
        }

        fn standing(&self) -> LedgerStatus {
            LedgerStatus::default()
        }
    }

    #[tokio::test]
    async fn responses_during_a_leader_change_are_expected() {
        let proposed = async |answer: Answer| {
            let api = Api::start_with(view(), revised, Arc::new(Fixed(answer))).await;
            propose(&api.state, Command::Tick, "failed").await
        };
        let early = proposed(Answer::Early { wall: Wall(1) }).await.unwrap_err();
        // With any other code, the slot would be recorded as a failed run instead of being retried.
        assert_eq!(early.code, RefusalCode::Unavailable);
        assert!(early.message.contains("that the slot is due"), "{early}");
        assert!(proposed(Answer::Applied { index: 1, reply: Reply::Skipped(RunId([1; 16])) }).await.is_ok());
    }
}
