//! Completes requests for changes even if their clients disconnect. Wiring.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

/// Runs the handler of a change in a task of its own. The server drops the future of a request whose client has gone,
/// which would leave a change with several steps half done, or done without its audit entry.
pub(crate) async fn to_completion(request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }
    match tokio::spawn(next.run(request)).await {
        Ok(response) => response,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and takes this connection with it.
        Err(_) => std::future::pending().await,
    }
}
