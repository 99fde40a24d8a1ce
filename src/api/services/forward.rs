//! Connections to a port of a service, over WebSockets. Wiring.

use axum::Extension;
use axum::extract::Path;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use futures::{SinkExt, StreamExt};
use tokio::time::interval;

use narun_client::wire::sessions::ForwardWanted;
use narun_core::feature::Feature;
use narun_core::ids::{InstanceId, ServiceName};
use narun_core::refusal::Refusal;
use narun_core::traffic::Port;
use narun_engine::access::Intent;
use narun_engine::endpoints;
use narun_engine::view::{InstanceState, InstanceView};
use narun_node::sessions::{Question, Session};
use narun_spec::{RunMode, ServiceSpec};

use crate::access::caller::Detail;
use crate::jobs::screen::Drawn;
use crate::jobs::sessions::{carry, grant_for_peer, say_why, upgraded};
use crate::names::service_name;
use crate::server::error::{ApiError, Params};
use crate::server::stream::ALIVE_EVERY;
use crate::state::{ApiState, Ending, State};

/// `GET /v1/services/{name}/forward`: a WebSocket
pub(crate) async fn forward(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(name): Path<String>,
    Params(wanted): Params<ForwardWanted>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let name = service_name(&name)?;
    state.authorize(Intent::Enter(name.clone())).await?;
    let spec = state.node.view().service(name.as_str()).map(|service| service.current.spec.clone());
    let spec = spec.ok_or_else(|| {
        Refusal::not_found(format!("no service `{name}`")).hint("`narun service list` shows the services")
    })?;
    let (port, upgrade) = (port_of(&spec, wanted.port.as_deref())?, upgraded(upgrade)?);
    let (session, detail) = match wanted.watch {
        true => (None, format!("port {port}: listening")),
        false => {
            open(&state, &name, &port).await.map(|(session, to)| (Some(session), format!("port {port} of {to}")))?
        }
    };
    let response = upgrade.on_upgrade(async move |socket| {
        let (mut out, mut told) = socket.split();
        let relay = async {
            if let Some(Session { answers, keys }) = session {
                let last = carry((answers, keys, Drawn::new(false)), &mut out, &mut told).await;
                // The client may have disconnected.
                if let Some(last) = last {
                    let _ = out.send(last).await;
                }
                return drop(out.close().await);
            }
            let mut alive = interval(ALIVE_EVERY);
            loop {
                tokio::select! {
                    _ = alive.tick() => drop(out.send(Message::Ping(bytes::Bytes::new())).await),
                    said = told.next() => if !matches!(said, Some(Ok(_))) { return },
                }
            }
        };
        tokio::select! {
            () = relay => return,
            () = ending.cancelled() => {}
        }
        say_why(&state, out).await;
    });
    Ok((Extension(Detail(detail)), response).into_response())
}

fn port_of(spec: &ServiceSpec, written: Option<&str>) -> Result<Port, Refusal> {
    let name = &spec.name;
    if spec.mode != RunMode::Service {
        return Err(Refusal::invalid(format!("`{name}` is a schedule, which has no port to forward")));
    }
    let asked = written.map(|text| text.parse().map_or_else(|_| Port::Named(text.to_owned()), Port::Number));
    asked.or_else(|| spec.default_port()).filter(|port| spec.has_port(port)).ok_or_else(|| {
        let known: Vec<String> = spec.tcp_ports().map(|port| format!("`{port}`")).collect();
        let refusal = Refusal::invalid(match written {
            Some(text) => format!("`{name}` has no TCP port `{}`", text.escape_debug()),
            None => format!("`{name}` declares no TCP port"),
        });
        refusal.hint(match known.is_empty() {
            false => format!("its ports are {}", known.join(", ")),
            true if spec.wants_own_network() => "give the number on which its program listens".to_owned(),
            true => "declare it in `ports`".to_owned(),
        })
    })
}

/// Opens a session to a running instance, preferably a ready one. Also returns the instance's name.
async fn open(state: &ApiState, name: &ServiceName, port: &Port) -> Result<(Session, InstanceId), Refusal> {
    let view = state.node.view();
    let one = endpoints::forwarded(&view, name).ok_or_else(|| {
        let is_outdated = |one: &InstanceView| one.state == InstanceState::Running && one.superseded;
        let text = match view.instances_of(name).iter().any(is_outdated) {
            true => format!("`{name}` runs only on data that a restore or move has replaced"),
            false => format!("`{name}` has no running instance"),
        };
        Refusal::unavailable(text).hint(format!("`narun why {name}` shows the cause"))
    })?;
    let version = view.nodes.iter().find(|node| node.key == one.node_key).and_then(|node| node.version.as_ref());
    if !version.is_some_and(|version| Feature::OneOffs.is_in(version)) {
        let text = format!("node `{}` cannot forward ports", one.node);
        return Err(Refusal::conflict(text).hint("upgrade it to 0.14 or later"));
    }
    let instance = InstanceId { service: name.clone(), index: one.index };
    let question = Question::Forward { instance: instance.clone(), port: port.clone(), grant: grant_for_peer(state) };
    let session = Session::ask(&*state.sessions, one.node_key, &question).await;
    Ok((session.map_err(|why| Refusal::unavailable(format!("cannot reach node `{}`: {why}", one.node)))?, instance))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use narun_engine::view::View;

    use super::*;
    use crate::testing::{instance, view};

    #[test]
    fn a_port_is_forwarded_to_an_instance_that_is_not_ready_but_never_to_replaced_data() {
        let unready = InstanceView { ready: false, ..instance(0, "n1", InstanceState::Running) };
        let name = unready.service.clone();
        let is_chosen = |one| endpoints::forwarded(&View { instances: Arc::new(vec![one]), ..view() }, &name).is_some();
        assert!(is_chosen(unready.clone()));
        assert!(!is_chosen(InstanceView { superseded: true, ..unready }));
    }
}
