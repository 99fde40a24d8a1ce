//! What all listeners share: the limits on their token and on their connections. A shell.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use narun_client::wire::access::Session;

/// Maximum number of connections. Each also takes a connection to the node, and both fit in the usual 1,024 files.
const CONNECTIONS_MAX: usize = 256;

/// Pause after a failed accept, which may mean that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client may take to send a request.
pub(crate) const REQUEST_WITHIN: Duration = Duration::from_secs(30);

/// Maximum size of a request. The largest job that a node accepts is smaller.
pub(crate) const REQUEST_LEN_MAX: usize = 256 << 10;

/// A place among [`CONNECTIONS_MAX`], released when its last copy is dropped.
pub(crate) type Permit = Arc<OwnedSemaphorePermit>;

/// Returns the user that a listener runs programs as, or what its token lacks. `is_open` says that the listener's
/// clients do not authenticate.
pub fn user_of(session: &Session, is_open: bool) -> Result<String, &'static str> {
    match &session.run_as[..] {
        _ if session.id.is_none() => Err("it needs a token of its own"),
        _ if session.role != "operate" => Err("its token must have the role `operate`"),
        _ if is_open && session.scope.is_empty() => Err("its token must have a scope"),
        [user] if !narun_core::user::is_root(user) => Ok(user.clone()),
        _ => Err("its token must allow exactly one user, who is not root"),
    }
}

/// Serves each connection in a task. At the limit, further clients wait in the socket's queue.
pub(crate) async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, Permit) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = places.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let permit = Arc::new(permit);
                let served = serve(stream, permit.clone());
                tokio::spawn(async move {
                    served.await;
                    drop(permit);
                });
            }
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_listener_needs_a_token_for_one_ordinary_user() {
        let session = |id: Option<&str>, role: &str, run_as: &[&str], scope: &[&str]| -> Session {
            let fields = json!({ "id": id, "holder": "h", "role": role, "run_as": run_as, "scope": scope });
            serde_json::from_value(fields).unwrap()
        };
        let unscoped = session(Some("1"), "operate", &["app"], &[]);
        assert_eq!(user_of(&unscoped, false).unwrap(), "app");
        assert_eq!(user_of(&session(Some("1"), "operate", &["app"], &["k1s-*"]), true).unwrap(), "app");
        for wrong in [
            unscoped,
            session(None, "admin", &[], &[]),
            session(Some("1"), "admin", &["app"], &["a"]),
            session(Some("1"), "operate", &["root"], &["a"]),
            session(Some("1"), "operate", &["00"], &["a"]),
            session(Some("1"), "operate", &["a", "b"], &["a"]),
            session(Some("1"), "operate", &[], &["a"]),
        ] {
            assert!(user_of(&wrong, true).is_err(), "{wrong:?}");
        }
    }
}
