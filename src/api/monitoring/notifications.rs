//! The targets of notifications: listing, adding, testing and deleting. Wiring.
//!
//! A URL is encrypted here as soon as it arrives, so the engine and the database never see it.

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::operations::{
    NewNotificationTarget, NotificationTarget, NotificationTargetAdded, NotificationTargetDeleted, NotificationTested,
};
use narun_core::ids::TargetName;
use narun_core::refusal::Refusal;
use narun_crdt::notification::{Format, Kind, Target};
use narun_engine::notifications::Request;
use narun_engine::notifications::view::TargetView;
use narun_notify::{Address, Given, signing_secret};

use crate::access::caller::Subject;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// The default interval of a heartbeat, in seconds: the shortest that common monitors expect.
const HEARTBEAT_SECONDS: u64 = 60;

/// `GET /v1/notification-targets`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<NotificationTarget>> {
    let view = state.node.view();
    let told = |TargetView { name, target, since, queued, delivered_at, error }: &TargetView| NotificationTarget {
        name: name.to_string(),
        format: target.format.word().to_owned(),
        origin: target.origin.clone(),
        kinds: target.kinds.iter().map(|kind| kind.word().to_owned()).collect(),
        names: target.names.iter().cloned().collect(),
        every_seconds: target.every_seconds,
        changed_at: since.to_string(),
        queued: *queued as u64,
        delivered_at: delivered_at.map(|at| at.to_string()),
        error: error.clone(),
        sender: view.notifications.sender.as_ref().map(ToString::to_string),
    };
    Json(view.notifications.targets.iter().map(told).collect())
}

/// `POST /v1/notification-targets`
pub(crate) async fn add(
    State(state): State<ApiState>,
    Body(asked): Body<NewNotificationTarget>,
) -> Result<(Extension<Subject>, Json<NotificationTargetAdded>), ApiError> {
    let name = target_name(&asked.name)?;
    let format = asked.format.as_ref().map(|text| one_of("format", text, &Format::ALL, Format::word)).transpose()?;
    let kinds =
        asked.kinds.iter().map(|text| one_of("kind", text, &Kind::ALL, Kind::word)).collect::<Result<_, _>>()?;
    let given = Given {
        url: &asked.url,
        format: format.or(asked.every_seconds.map(|_| Format::Heartbeat)),
        signing_secret: asked.signing_secret.as_deref(),
        from: asked.from.as_deref(),
        to: &asked.to,
        roots: asked.root.as_deref(),
    };
    let mut key = [0; 32];
    getrandom::fill(&mut key)
        .map_err(|error| Refusal::unavailable(format!("cannot generate random bytes: {error}")))?;
    let (address, format) = Address::parse(&given, key).map_err(Refusal::invalid)?;
    let target = Target {
        format,
        origin: address.origin(),
        kinds,
        names: asked.names.iter().map(|name| name.trim().to_owned()).collect(),
        every_seconds: asked.every_seconds.or((format == Format::Heartbeat).then_some(HEARTBEAT_SECONDS)),
    };
    let sealed = Box::new(state.node.seal_internal(Request::secret_of(&name), address.encode()).await?);
    state.node.put_notification_target(name.clone(), target, sealed, asked.replace).await?;
    let signing_secret = (format == Format::Webhook && asked.signing_secret.is_none()).then(|| signing_secret(&key));
    let added = NotificationTargetAdded { name: name.to_string(), format: format.word().to_owned(), signing_secret };
    Ok((Extension(Subject(Some(name.to_string()))), Json(added)))
}

/// `DELETE /v1/notification-targets/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<NotificationTargetDeleted>, ApiError> {
    let existed = state.node.delete_notification_target(target_name(&name)?).await?;
    Ok(Json(NotificationTargetDeleted { name, existed }))
}

/// `POST /v1/notification-targets/{name}/test`: the responding node sends a message, and waits for the receiver
pub(crate) async fn test(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<NotificationTested>, ApiError> {
    let delivery = state.node.test_message(target_name(&name)?).await?;
    let (id, node) = (delivery.message.id.clone(), delivery.message.sender.clone());
    match narun_notify::send(&state.vault, delivery).await {
        Ok(()) => Ok(Json(NotificationTested { name, id, node })),
        Err(error) => {
            let text = format!("node `{node}` cannot send to `{name}`: {}", error.message);
            Err(Refusal::unavailable(text).into())
        }
    }
}

/// A user may have given the URL in place of the name, so the text is not repeated.
fn target_name(text: &str) -> Result<TargetName, Refusal> {
    let expected = "invalid name of a target: expected up to 63 lower-case letters, digits, `.`, `_` and `-`";
    TargetName::new(text).map_err(|_| Refusal::invalid(expected))
}

fn one_of<T: Copy>(what: &str, text: &str, all: &[T], word: fn(T) -> &'static str) -> Result<T, Refusal> {
    all.iter().copied().find(|one| word(*one).eq_ignore_ascii_case(text.trim())).ok_or_else(|| {
        let words: Vec<&str> = all.iter().copied().map(word).collect();
        Refusal::invalid(format!("unknown {what} `{}`", text.escape_debug()))
            .hint(format!("the {what}s are {}", words.join(", ")))
    })
}
