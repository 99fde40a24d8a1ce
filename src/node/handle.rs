//! The interface to the engine: typed requests in, a watched view out. Wiring.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use narun_core::refusal::Refusal;
use narun_crdt::access::Grant;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::View;

/// How many requests may be queued for the engine. It takes 256 inputs per turn and a turn lasts milliseconds, so a
/// full queue means that the node is overloaded; callers then wait.
pub const COMMANDS_MAX: usize = 256;

/// A request with the channel for its response.
#[derive(Debug)]
pub struct Command {
    pub request: Request,
    /// The caller may have dropped the receiver.
    pub reply: oneshot::Sender<Result<Response, Refusal>>,
}

/// A handle to a node's engine. Cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    commands: mpsc::Sender<Command>,
    view: watch::Receiver<Arc<View>>,
    /// The token on whose behalf the handle acts. Without one, it has all rights.
    token: Option<Arc<OnBehalf>>,
    /// The user who makes the requests.
    user: Option<String>,
}

/// A handle for the engine's own shells. It does not keep the engine running.
#[derive(Clone, Debug)]
pub struct WeakHandle(mpsc::WeakSender<Command>, watch::Receiver<Arc<View>>);

impl WeakHandle {
    /// A handle with all rights, or `None` if the node is stopping.
    pub fn upgrade(&self) -> Option<NodeHandle> {
        Some(NodeHandle::new(self.0.upgrade()?, self.1.clone()))
    }
}

#[derive(Debug)]
struct OnBehalf {
    id: String,
    grant: Arc<Grant>,
    /// The last view, and the part of it that is in the token's scope.
    seen: Mutex<Option<(Arc<View>, Arc<View>)>>,
}

impl NodeHandle {
    /// Creates a handle from the two channels that the runtime serves.
    pub fn new(commands: mpsc::Sender<Command>, view: watch::Receiver<Arc<View>>) -> Self {
        Self { commands, view, token: None, user: None }
    }

    pub fn downgrade(&self) -> WeakHandle {
        WeakHandle(self.commands.downgrade(), self.view.clone())
    }

    /// A handle that acts for a token: the engine authorizes its requests, and its views have only what is in scope.
    pub fn on_behalf_of(&self, id: String, grant: Arc<Grant>) -> Self {
        Self { token: Some(Arc::new(OnBehalf { id, grant, seen: Mutex::default() })), ..self.clone() }
    }

    /// The handle for what the node does itself while it serves a token.
    pub fn with_all_rights(&self) -> Self {
        Self { token: None, ..self.clone() }
    }

    /// The handle with the name that the revisions of its requests record.
    pub fn for_user(self, name: String) -> Self {
        Self { user: Some(name), ..self }
    }

    fn visible(&self, view: Arc<View>) -> Arc<View> {
        let Some(token) = self.token.as_ref().filter(|token| token.grant.is_scoped()) else { return view };
        let mut seen = token.seen.lock();
        seen.take_if(|(whole, _)| !Arc::ptr_eq(whole, &view));
        seen.get_or_insert_with(|| (view.clone(), Arc::new(view.within(&token.grant)))).1.clone()
    }

    /// Sends a request and waits for the response, which comes once any change is durable. Fails with `unavailable` if
    /// the node is stopping.
    ///
    /// Only the simulator needs this; `requests` has a typed method for each request.
    pub async fn request(&self, request: Request) -> Result<Response, Refusal> {
        let stopping = || Refusal::unavailable("this node is stopping");
        let request = match &self.token {
            Some(token) => Request::ByToken { id: token.id.clone(), request: Box::new(request) },
            None => request,
        };
        let request = match self.user.clone() {
            Some(name) => Request::ByUser { name, request: Box::new(request) },
            None => request,
        };
        let (reply, answer) = oneshot::channel();
        self.commands.send(Command { request, reply }).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }

    /// The newest view.
    pub fn view(&self) -> Arc<View> {
        let view = self.view.borrow().clone();
        self.visible(view)
    }

    /// A receiver for view updates, for the node's own tasks.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        assert!(self.token.is_none(), "a token sees only its scope");
        self.view.clone()
    }

    /// Waits until the engine has published its first view, or the node stops. The view is empty before the first turn.
    pub async fn shows(&self) {
        // Handles never mark a view as seen, so this returns immediately once there has been one.
        let _ = self.view.clone().changed().await;
    }

    /// Waits until `wanted` returns a value for a view. Returns `None` if the node stops first.
    pub async fn when<T>(&self, mut wanted: impl FnMut(&View) -> Option<T>) -> Option<T> {
        let mut view = self.view.clone();
        loop {
            let newest = view.borrow_and_update().clone();
            if let Some(found) = wanted(&self.visible(newest)) {
                return Some(found);
            }
            view.changed().await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn every_handle_waits_for_the_first_view() {
        let (commands, _asked) = mpsc::channel(1);
        let (show, view) = watch::channel(Arc::new(View::default()));
        let handle = NodeHandle::new(commands, view);
        assert_eq!(handle.shows().now_or_never(), None);
        show.send_replace(Arc::new(View::default()));
        assert_eq!(handle.shows().now_or_never(), Some(()));
        assert_eq!(handle.clone().shows().now_or_never(), Some(()), "also after an earlier wait");
    }

    #[test]
    fn a_node_that_ends_before_its_first_view_keeps_nobody_waiting() {
        let (commands, _asked) = mpsc::channel(1);
        let (show, view) = watch::channel(Arc::new(View::default()));
        let handle = NodeHandle::new(commands, view);
        drop(show);
        assert_eq!(handle.shows().now_or_never(), Some(()));
    }
}
