//! `GET /v1/identity`: this node's proof of membership (see `narun_client::proof`). Wiring.

use axum::Json;
use axum::extract::connect_info::ConnectInfo;

use narun_client::proof;
use narun_client::wire::access::{Identity, Nonce};
use narun_core::refusal::Refusal;

use crate::backends::OwnIdentity;
use crate::server::error::{ApiError, Params};
use crate::server::peer::{Caller, Origin};
use crate::state::{ApiState, State};

/// Maximum nonce length, in bytes.
const NONCE_LEN_MAX: usize = 64;

/// `GET /v1/identity`
pub(crate) async fn identity(
    State(state): State<ApiState>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    Params(Nonce { nonce }): Params<Nonce>,
) -> Result<Json<Identity>, ApiError> {
    if nonce.len() > NONCE_LEN_MAX {
        return Err(
            Refusal::invalid(format!("the nonce is {} bytes long: the limit is {NONCE_LEN_MAX}", nonce.len())).into()
        );
    }
    let statements = state.node.own_membership_proof().await?;
    let certificate = match caller.origin {
        Origin::Elsewhere(connection) => connection.certificate,
        Origin::Host(_) | Origin::Step => None,
    };
    let OwnIdentity { signatures, founding } = &*state.identity;
    let me = state.node.view().me.clone();
    Ok(Json(Identity {
        node: me.name.as_ref().map(ToString::to_string),
        key: me.key.to_string(),
        cluster: me.cluster.to_string(),
        proof: proof::create(&**signatures, founding, statements, certificate, nonce),
    }))
}
