//! Builds the router, and serves it on a local socket. Wiring.

use std::future::Future;
use std::io;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router, middleware};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use narun_core::refusal::Refusal;

use crate::access::gate::Gate;
use crate::server::error::ApiError;
use crate::server::peer::{Caller, SocketListener};
use crate::server::routes;
use crate::state::{ApiState, Ending, LAST_ANSWERS_WITHIN};
use crate::{access, jobs, server};

/// Serves the API until `shutdown` completes, then briefly waits for responses in flight. After this returns, no client
/// can connect, which `narun stop` takes to mean that the node has stopped.
pub async fn serve(
    listener: SocketListener,
    state: ApiState,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let last = Ending(CancellationToken::new());
    let service = router(state, &last).into_make_service_with_connect_info::<Caller>();
    let (ending, ended) = oneshot::channel::<()>();
    let shutdown = async move {
        shutdown.await;
        // Fails only if the server has already stopped.
        let _ = ending.send(());
    };
    let out_of_time = async {
        // An error means that the server stopped by itself. Its result must win the `select!`.
        if ended.await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(LAST_ANSWERS_WITHIN).await;
    };
    let _last = last.0.drop_guard();
    tokio::select! {
        served = axum::serve(listener, service).with_graceful_shutdown(shutdown) => served,
        () = out_of_time => Ok(()),
    }
}

pub(crate) fn router(state: ApiState, ending: &Ending) -> Router {
    let (table, rules) = routes::table();
    let gate = Arc::new(Gate::new(rules.clone(), state.clone(), ending));
    let routed = table
        .fallback(no_such_resource)
        .method_not_allowed_fallback(no_such_method)
        .layer(middleware::from_fn_with_state(gate, access::guard))
        .layer(middleware::from_fn_with_state(state, jobs::legacy::in_form))
        .layer(middleware::from_fn(server::complete::to_completion))
        .layer(Extension(ending.clone()))
        .layer(Extension(Arc::new(rules)));
    // The layers of a router run after it has chosen the route.
    Router::new().fallback_service(routed).layer(middleware::map_request(crate::states::protocol::translate))
}

async fn no_such_resource(request: Request) -> ApiError {
    Refusal::not_found(format!("no resource `{}`", request.uri().path())).into()
}

async fn no_such_method(request: Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let refusal = Refusal::invalid(format!("`{method}` cannot be used on `{path}`"));
    let mut response = ApiError::from(refusal).into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}
