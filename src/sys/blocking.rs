//! Blocking work within asynchronous code. Shell.

/// Runs blocking work in a thread. The work starts immediately and continues if the caller is cancelled.
pub fn blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(work: F) -> impl Future<Output = T> {
    let working = tokio::task::spawn_blocking(work);
    async {
        match working.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(done) => done,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and drops the caller next.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}
