//! Secrets: listing, storing, rotating, deleting. Wiring.
//!
//! Values are encrypted here as soon as they arrive, so the engine and the database never see them.

pub(crate) mod export;
pub(crate) mod sent;

use std::sync::Arc;

use axum::extract::Path;
use axum::{Extension, Json};
use data_encoding::BASE64;

use narun_client::wire::{NewSecret, Part, Secret, SecretDeleted, SecretDeletion, SecretRenewed, SecretStored};
use narun_core::ids::{NodeName, SecretName, ServiceName};
use narun_core::oci::login::{self, LoginName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::secret_value::{SecretValue, VALUE_LEN_MAX};
use narun_engine::input::{self};
use narun_engine::view::{SecretView, ServiceView, View};
use narun_spec::{OnChange, RunMode};

use crate::access::caller::{Access, Subject};
use crate::server::error::{ApiError, Body, Params};
use crate::server::pagination::{Next, part};
use crate::state::{ApiState, State};

/// Maximum attempts to store a value when another client writes the same secret concurrently.
const TRIES_MAX: usize = 5;

/// `GET /v1/secrets`: never includes values
pub(crate) async fn list(State(state): State<ApiState>, Params(asked): Params<Part>) -> (Next, Json<Vec<Secret>>) {
    let view = state.node.view();
    let (part, next) = part(&asked, &view.secrets, |secret| secret.name.as_str());
    (next, Json(part.into_iter().map(|secret| told(&view, secret, &state.access)).collect()))
}

/// `POST /v1/secrets`: creates a secret, or changes its value or settings
pub(crate) async fn set(
    State(state): State<ApiState>,
    Body(asked): Body<NewSecret>,
) -> Result<(Extension<Subject>, Json<SecretStored>), ApiError> {
    Ok((Extension(Subject(Some(asked.name.clone()))), Json(store(&state, &asked).await?)))
}

pub(crate) async fn store(state: &ApiState, asked: &NewSecret) -> Result<SecretStored, Refusal> {
    let new = new_secret(asked)?;
    let has_settings = new.description.is_some() || new.services.is_some() || new.nodes.is_some();
    let Some(value) = value_of(asked)? else {
        return match has_settings {
            true => change(state, new).await,
            false => Err(Refusal::invalid("expected `value` or `value_base64`")),
        };
    };
    let mut tries = 0;
    loop {
        tries += 1;
        let mut to_seal = state.node.seal_for(new.clone()).await?;
        // Scripts may set the same value at each run, which must not restart services.
        let same = to_seal.current.take().filter(|(version, sealed)| {
            state.vault.open(new.name.as_str(), *version, sealed).is_ok_and(|there| there == value)
        });
        if let Some((version, _)) = same {
            return match has_settings {
                true => change(state, new).await,
                false => Ok(stored(state, &new.name, version, false)),
            };
        }
        crate::certificates::check_value(&state.node.view(), &new.name, &value)?;
        let sealed = to_seal.seal(new.clone(), value.clone()).await?;
        match state.node.put_secret(sealed).await {
            Ok(version) => return Ok(stored(state, &new.name, version, true)),
            Err(refusal) if refusal.code == RefusalCode::Conflict && tries < TRIES_MAX => {}
            Err(refusal) => return Err(refusal),
        }
    }
}

async fn change(state: &ApiState, new: input::NewSecret) -> Result<SecretStored, Refusal> {
    let name = new.name.clone();
    let version = state.node.change_secret(new).await?;
    Ok(stored(state, &name, version, false))
}

fn stored(state: &ApiState, name: &SecretName, version: u32, changed: bool) -> SecretStored {
    let view = state.node.view();
    let runs_on = |service: &&Arc<ServiceView>| {
        let spec = &service.current.spec;
        spec.secrets().contains(name) && spec.on_change == OnChange::Ignore && spec.mode == RunMode::Service
    };
    let until_restart = view.services.iter().filter(|_| changed).filter(runs_on);
    let until_restart = until_restart.map(|service| service.name.to_string()).collect();
    SecretStored { name: name.to_string(), version, changed, until_restart }
}

/// `POST /v1/secrets/{name}/rotate`
pub(crate) async fn rotate(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<SecretRenewed>, ApiError> {
    let secret = SecretName::new(&name).map_err(Refusal::invalid)?;
    let sealing = state.node.renew_secret(secret).await?;
    Ok(Json(SecretRenewed { name, sealing }))
}

/// `DELETE /v1/secrets/{name}`
pub(crate) async fn delete(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Params(SecretDeletion { force }): Params<SecretDeletion>,
) -> Result<Json<SecretDeleted>, ApiError> {
    let secret = SecretName::new(&name).map_err(Refusal::invalid)?;
    let existed = state.node.delete_secret(secret, force).await?;
    Ok(Json(SecretDeleted { name, existed }))
}

/// The value of the request, if it has one.
fn value_of(asked: &NewSecret) -> Result<Option<SecretValue>, Refusal> {
    let refused = |text: String| Refusal::invalid(text);
    let value = match (&asked.value, &asked.value_base64) {
        (Some(text), None) => SecretValue::new(text.expose().as_bytes().to_vec()),
        (None, Some(text)) => match BASE64.decode(text.expose().as_bytes()) {
            Ok(bytes) => SecretValue::new(bytes),
            Err(_) => return Err(refused("`value_base64` is not valid base64".to_owned())),
        },
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(refused("expected `value` or `value_base64`, not both".to_owned())),
    };
    match value.expose().len() {
        0 => Err(refused(format!("the value of `{}` is empty", asked.name))),
        1..=VALUE_LEN_MAX => Ok(Some(value)),
        len => {
            let text = format!("the value of `{}` is {len} bytes long: the limit is {VALUE_LEN_MAX}", asked.name);
            Err(Refusal::limit(text).hint("`narun files add` stores large content that is not secret"))
        }
    }
}

fn new_secret(asked: &NewSecret) -> Result<input::NewSecret, Refusal> {
    let services = |names: &Vec<String>| names.iter().map(|name| ServiceName::new(name)).collect::<Result<_, _>>();
    let nodes = |names: &Vec<String>| names.iter().map(|name| NodeName::new(name)).collect::<Result<_, _>>();
    Ok(input::NewSecret {
        name: SecretName::new(&asked.name).map_err(Refusal::invalid)?,
        description: asked.description.clone(),
        services: asked.services.as_ref().map(services).transpose().map_err(Refusal::invalid)?,
        nodes: asked.nodes.as_ref().map(nodes).transpose().map_err(Refusal::invalid)?,
    })
}

fn told(view: &View, secret: &SecretView, access: &Access) -> Secret {
    let routed: Vec<_> = crate::certificates::using(view, &secret.name).flat_map(|host| &host.services).collect();
    let is_login = LoginName::of_secret(secret.name.as_str()).is_some();
    let pulls_with_it = |service: &ServiceView| {
        let (all, image) =
            (view.secrets.iter().map(|it| (&it.name, &it.services)), &service.current.spec.container.image);
        image.as_ref().and_then(|image| login::select(all, image, Some(&service.name))) == Some(&secret.name)
    };
    let has_it = |it: &&Arc<ServiceView>| {
        let mut passwords = it.current.spec.traffic.routes.iter().filter_map(|route| route.options.basic_auth.as_ref());
        let is_routed = routed.contains(&&it.name) || passwords.any(|name| *name == secret.name);
        it.current.spec.uses_secret(&secret.name) || is_routed || (is_login && pulls_with_it(it))
    };
    Secret {
        name: secret.name.to_string(),
        description: secret.description.clone(),
        created: secret.created.to_string(),
        updated: secret.updated.to_string(),
        version: secret.version,
        used_by: crate::access::visibility::users(view, has_it, |outline| outline.secrets.contains_key(&secret.name)),
        services: crate::access::visibility::visible(access, &secret.services),
        nodes: secret.nodes.iter().map(ToString::to_string).collect(),
        readable_by: secret.readers.iter().map(ToString::to_string).collect(),
        known_to: secret.known_to.iter().map(ToString::to_string).collect(),
        sealing: secret.sealing,
    }
}
