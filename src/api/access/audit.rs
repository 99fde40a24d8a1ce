//! The cluster-wide audit log. Wiring.

use axum::Json;
use axum::extract::State;

use narun_client::wire::access::{Audit, AuditEntry};
use narun_core::refusal::{Refusal, RefusalCode};

use crate::ApiState;
use crate::server::error::{ApiError, Params};

/// Default number of entries returned.
const TOLD_DEFAULT: usize = 1_000;

/// `GET /v1/audit`: oldest first
pub(crate) async fn list(
    State(state): State<ApiState>,
    Params(wanted): Params<Audit>,
) -> Result<Json<Vec<AuditEntry>>, ApiError> {
    let (journal, since_ns) = (state.journal, wanted.since_ms.unwrap_or_default().saturating_mul(1_000_000));
    let read = tokio::task::spawn_blocking(move || journal.audit_entries(since_ns)).await;
    let failed = |error: &dyn std::fmt::Display| {
        Refusal::new(RefusalCode::Unavailable, format!("cannot read the audit log: {error}"))
    };
    let mut audit_entries = read.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
    audit_entries.drain(..audit_entries.len().saturating_sub(wanted.limit.unwrap_or(TOLD_DEFAULT)));
    Ok(Json(audit_entries))
}
