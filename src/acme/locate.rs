//! Finds out where a host name leads. Shell.

use std::time::Duration;

use hyper::Request;
use tokio::time::timeout;

use narun_core::traffic::PROOF_PATH;
use narun_crdt::certificate::task::Location;

use crate::http::{Connections, is_loopback_only};

/// The time for the lookup, and for the request.
const STEP_WITHIN: Duration = Duration::from_millis(2_500);

/// More than a proof has. The response of any other server is not read.
const RESPONSE_LEN_MAX: usize = 256;

pub(crate) async fn locate(connections: &Connections, host: &str, proof: &str) -> Location {
    if is_loopback_only() {
        return Location::default();
    }
    let found = timeout(STEP_WITHIN, tokio::net::lookup_host((host, 80))).await;
    let mut addresses: Vec<_> = found.into_iter().flatten().flatten().map(|address| address.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    let fetch = async {
        let request = Request::get(format!("http://{host}{PROOF_PATH}")).body(Vec::new()).ok()?;
        connections.web().await?.request(request, RESPONSE_LEN_MAX).await.ok()
    };
    let response = if addresses.is_empty() { None } else { timeout(STEP_WITHIN, fetch).await.ok().flatten() };
    Location { addresses, is_here: response.is_some_and(|response| response.body() == proof) }
}
