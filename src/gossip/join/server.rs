//! The join server, which runs on the ticket's issuer. Shell: reads a request, queries the engine and writes the
//! response.

use std::future::Future;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use narun_core::ids::{ClusterId, NodeKey};
use narun_core::refusal::Refusal;

use super::{ANSWER_LEN_MAX, Answer, Asked, JOIN_MAX, REQUEST_LEN_MAX, Request};
use crate::event::Admit;
use crate::transport::{Bucket, Buckets, JoinFault, NON_MEMBERS_MAX, ORIGINS_MAX, Rate, Stream, Transport};

/// Rate limit on requests from all non-members together. A 256-bit secret cannot be guessed at any rate; the limit
/// protects the engine and its disk. The burst allows for a rack of hosts that are installed together.
pub const ATTEMPTS: Rate = Rate { per_second: 20, burst: 40 };

/// Rate limit per source address: half of the total, so that one client cannot saturate the join server.
pub const ATTEMPTS_FROM_ONE: Rate = Rate { per_second: 10, burst: 20 };

/// Maximum number of concurrent requests: all connected non-members, plus members that retry.
const UNDER_WAY_MAX: usize = 2 * NON_MEMBERS_MAX;

/// Serves join requests until the transport stops. `decide` must persist an admission before it returns a welcome.
pub async fn serve<A, F>(transport: &Transport, cluster: ClusterId, decide: A)
where
    A: Fn(Asked) -> F + Send + Sync + 'static,
    F: Future<Output = Result<Answer, Refusal>> + Send,
{
    let decide = Arc::new(decide);
    let mut server = transport.server();
    let mut attempts = Bucket::new(ATTEMPTS, Instant::now());
    let mut attempts_from = Buckets::new(ATTEMPTS_FROM_ONE, ORIGINS_MAX);
    let mut under_way = JoinSet::new();
    while let Some((from, stream)) = server.next().await {
        while under_way.try_join_next().is_some() {}
        let now = Instant::now();
        let refused = if stream.origin().is_some_and(|origin| !attempts_from.takes(origin, now)) {
            Some(JoinFault::Pestered)
        } else if under_way.len() >= UNDER_WAY_MAX || !attempts.takes(now) {
            Some(JoinFault::Hurried)
        } else {
            None
        };
        let (transport, decide) = (transport.clone(), decide.clone());
        under_way.spawn(async move {
            let attended = async {
                if let Some(fault) = refused {
                    transport.count_join_fault(fault);
                    return answer(stream, Err(busy())).await;
                }
                attend(&transport, from, stream, cluster, decide.as_ref()).await;
            };
            if timeout(JOIN_MAX, attended).await.is_err() {
                transport.count_join_fault(JoinFault::Slow);
            }
        });
    }
}

async fn attend<A, F>(transport: &Transport, from: NodeKey, mut stream: Stream, cluster: ClusterId, decide: &A)
where
    A: Fn(Asked) -> F,
    F: Future<Output = Result<Answer, Refusal>>,
{
    let request = match read_request(&mut stream, cluster).await {
        Ok(request) => request,
        Err((fault, refusal)) => {
            tracing::debug!(peer = %from.short(), ?fault, "rejected an invalid join request");
            transport.count_join_fault(fault);
            return answer(stream, Err(refusal)).await;
        }
    };
    let decision = match (request.secret, request.checked()) {
        (None, _) => decide(Asked::MembershipProof { key: from, shown: request.shown }).await,
        (Some(secret), Ok(name)) => {
            tracing::info!(peer = %from.short(), node = %name, version = request.version, "received a join request");
            let (addresses, version) = (request.addresses, request.version);
            decide(Asked::Admit(Admit { key: from, name, addresses, secret, version })).await
        }
        (Some(_), Err(message)) => Err(Refusal::invalid(message)),
    };
    answer(stream, decision).await;
}

async fn read_request(stream: &mut Stream, cluster: ClusterId) -> Result<Request, (JoinFault, Refusal)> {
    let garbled = || {
        let message = "cannot decode the join request: it was sent by a different version of narun";
        (JoinFault::Garbled, Refusal::invalid(message))
    };
    let length = stream.read_u32().await.map_err(|_| garbled())? as usize;
    if length > REQUEST_LEN_MAX {
        let message = format!("a request of {length} bytes is too long; the limit is {REQUEST_LEN_MAX}");
        return Err((JoinFault::Oversized, Refusal::invalid(message)));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await.map_err(|_| garbled())?;
    let request = minicbor::decode::<Request>(&bytes).map_err(|_| garbled())?;
    if request.cluster != cluster {
        let refusal = Refusal::not_allowed("this ticket is for another cluster");
        return Err((JoinFault::OtherCluster, refusal));
    }
    Ok(request)
}

/// A client that has disconnected is not an error: its use of the ticket is recorded, and it may retry.
async fn answer(mut stream: Stream, decision: Result<Answer, Refusal>) {
    let answer = decision.unwrap_or_else(|refusal| Answer::Refused(refusal.into()));
    let mut bytes = minicbor::to_vec(&answer).expect("encoding into memory cannot fail");
    if bytes.len() > ANSWER_LEN_MAX {
        tracing::error!(length = bytes.len(), "the cluster is too large for a join response");
        let refusal = Refusal::limit("this cluster has too many members to fit in a join response");
        bytes = minicbor::to_vec(Answer::Refused(refusal.into())).expect("encoding into memory cannot fail");
    }
    let length = u32::try_from(bytes.len()).expect("bounded by ANSWER_LEN_MAX");
    let written = async {
        stream.write_u32(length).await?;
        stream.write_all(&bytes).await?;
        stream.shutdown().await?;
        // Wait until the client has read everything and disconnects: closing first could discard the response.
        stream.read(&mut [0]).await
    };
    if let Err(error) = written.await {
        tracing::debug!(%error, "a joining node disconnected before the response was sent");
    }
}

fn busy() -> Refusal {
    Refusal::unavailable("too many nodes are joining at the same time").hint("try again in a few seconds")
}
