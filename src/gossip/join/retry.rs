//! Repeats a join request while its issuer is slow. Wiring.
//!
//! The issuer recognizes a key that it has admitted, so a repeated request consumes no further use of the ticket.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use narun_core::ids::NodeName;
use narun_core::refusal::RefusalCode;
use narun_crdt::admission::Welcome;
use narun_crdt::ticket::Ticket;
use narun_identity::Identity;

use super::{JoinError, request_join};

/// No attempt starts after this time. It outlasts a restart of the issuer or a burst of load, and a user is still
/// there.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// The delay between attempts, within which the issuer's rate limit admits further requests.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A join that takes longer than this reports that it is waiting.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// Like [`request_join`], but retries failures that may pass, and reports each to `progress`.
pub async fn join_patiently(
    identity: &Identity,
    ticket: &Ticket,
    (name, addresses): (&NodeName, &[String]),
    progress: impl Fn(&str),
) -> Result<(Welcome, Vec<String>), JoinError> {
    let began = Instant::now();
    let mut first = pin!(request_join(identity, ticket, name, addresses));
    let mut result = match timeout(REPORT_AFTER, &mut first).await {
        Ok(result) => result,
        Err(_) => {
            progress(&format!("waiting for the node at {}", ticket.addresses.join(" or ")));
            first.await
        }
    };
    let mut is_first = true;
    while let Some(error) = result.as_ref().err().filter(|error| may_pass(error, is_first)) {
        let Some(left) = RETRY_FOR.checked_sub(began.elapsed() + RETRY_AFTER) else { break };
        let text = error.to_string();
        let (cause, hint) = text.split_at(text.find('\n').unwrap_or(text.len()));
        let hint = if is_first && matches!(error, JoinError::Silent(_) | JoinError::TimedOut) { hint } else { "" };
        progress(&format!("{cause}; retrying for up to {} s{hint}", left.as_secs() + 1));
        is_first = false;
        sleep(RETRY_AFTER).await;
        result = request_join(identity, ticket, name, addresses).await;
    }
    result
}

/// Whether another attempt may succeed.
fn may_pass(error: &JoinError, is_first: bool) -> bool {
    match error {
        JoinError::Silent(_) | JoinError::TimedOut | JoinError::Closed(_) => true,
        JoinError::Refused { code, .. } => code == RefusalCode::Unavailable.word(),
        // At first, the address is probably wrong. Later, the issuer may be restarting after it has admitted this node.
        JoinError::Unreachable(_) | JoinError::NoJoinServer => !is_first,
        JoinError::Network(_)
        | JoinError::WrongNode { .. }
        | JoinError::Garbled(_)
        | JoinError::OtherCluster { .. }
        | JoinError::NotAdmitted => false,
    }
}
