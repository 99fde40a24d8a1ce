//! Run-time settings: listing, setting and unsetting. Wiring.

use axum::extract::Path;
use axum::{Extension, Json};

use narun_client::wire::operations::{self as wire, NewSetting, SettingChanged, SettingScope, SettingValue};
use narun_core::ids::NodeName;
use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_describe::words::nearest;
use narun_engine::settings::{Assigned, Fallback, Row, Scope, Setting};
use narun_engine::view::View;
use narun_sys::blocking;

use crate::access::caller::Detail;
use crate::names::member;
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};

type Changed = Result<(Extension<Detail>, Json<SettingChanged>), ApiError>;

/// `GET /v1/settings`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<wire::Setting>> {
    let view = state.node.view();
    let mut all: Vec<_> = Setting::ALL.iter().map(|setting| told(&view, *setting)).collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Json(all)
}

/// `GET /v1/settings/{name}`
pub(crate) async fn info(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<wire::Setting>, ApiError> {
    Ok(Json(told(&state.node.view(), find(&name)?)))
}

/// `POST /v1/settings/{name}`
pub(crate) async fn set(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<NewSetting>,
) -> Changed {
    let (setting, node) = (find(&name)?, asked.node.map(|node| member(&state, &node)).transpose()?);
    let Some(secret) = setting.secret().filter(|_| node.is_none()) else {
        let (detail, value) = (asked.value.trim().to_owned(), Some(asked.value));
        let changed = state.node.change_setting(setting, node.clone(), value).await?;
        let (audited, Json(changed)) = respond(setting, node, changed, detail.clone());
        return Ok((audited, Json(SettingChanged { warning: warning(setting, detail).await, ..changed })));
    };
    let value =
        setting.parse(&asked.value).map_err(|why| Refusal::invalid(format!("invalid value for `{name}`: {why}")))?;
    let sealed = state.node.seal_internal(secret, SecretValue::new(value.text.into_bytes())).await?;
    state.node.put_secret_setting(sealed).await?;
    Ok(respond(setting, None, true, "a secret value".to_owned()))
}

/// `DELETE /v1/settings/{name}`
pub(crate) async fn unset(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(asked): Params<SettingScope>,
) -> Changed {
    let (setting, node) = (find(&name)?, asked.node.map(|node| member(&state, &node)).transpose()?);
    let changed = state.node.change_setting(setting, node.clone(), None).await?;
    Ok(respond(setting, node, changed, "unset".to_owned()))
}

fn respond(
    setting: Setting,
    node: Option<NodeName>,
    changed: bool,
    detail: String,
) -> (Extension<Detail>, Json<SettingChanged>) {
    let node = node.map(|node| node.to_string());
    let detail = node.as_ref().map(|node| format!("{detail} on {node}")).unwrap_or(detail);
    (Extension(Detail(detail)), Json(SettingChanged { name: setting.name().to_owned(), node, changed, warning: None }))
}

/// A user that this host lacks is accepted, because the hosts that run programs may have it.
async fn warning(setting: Setting, value: String) -> Option<String> {
    if setting != Setting::DefaultUser {
        return None;
    }
    let why = blocking(move || narun_exec::check_user(&value)).await.err()?;
    Some(format!("{why}; `narun status` lists the nodes that lack it"))
}

fn find(name: &str) -> Result<Setting, Refusal> {
    Setting::named(name).ok_or_else(|| {
        let refusal = Refusal::not_found(format!("there is no setting `{}`", name.escape_debug()));
        let names = || Setting::ALL.iter().map(|setting| setting.name());
        match names().find(|known| known.ends_with(&format!(".{name}"))).or_else(|| nearest(name, names())) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun settings list` shows all settings"),
        }
    })
}

fn told(view: &View, setting: Setting) -> wire::Setting {
    let Row { name, scope, kind, default, purpose } = setting.row();
    let value = |node| {
        let Assigned { value, at, by } = view.settings.assigned.get(&(setting, node))?.clone();
        Some(SettingValue { value: value.map(|value| value.text), changed_at: at.to_string(), changed_by: by })
    };
    wire::Setting {
        name: name.to_owned(),
        purpose: purpose.to_owned(),
        expected: kind.expected(),
        is_per_node: scope == Scope::Node,
        is_secret: setting.secret().is_some(),
        default: if let Fallback::Fixed(text) = default { Some(text.to_owned()) } else { None },
        start_option: if let Fallback::StartOption(option) = default { Some(option.to_owned()) } else { None },
        cluster: value(None),
        nodes: view.nodes.iter().filter_map(|node| Some((node.name.to_string(), value(Some(node.key))?))).collect(),
    }
}
