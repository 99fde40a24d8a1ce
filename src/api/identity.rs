//! How a node proves its identity to a client before the client sends a token. Pure, except for the request to the
//! engine.
//!
//! A self-signed certificate proves nothing. The node therefore signs the connection's certificate with its own key,
//! and attaches its membership proof. A client can verify both from the cluster ID, which every token contains.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use data_encoding::BASE64;

use crate::crdt::admission::{Founding, Signatures, Signed};
use crate::crdt::trust::Trust;
use crate::ids::{ClusterId, NodeKey};
use crate::node::engine::effect::Response;
use crate::node::engine::input::Request;

use super::ApiState;
use super::error::{ApiError, Params, invalid};
use super::peer::{Caller, Origin};
use super::services::unexpected;
use super::wire::access::{Identity, Nonce};

/// The domain separator of these signatures.
const DOMAIN: &str = "narun/https/1";

/// Maximum nonce length, in bytes.
const NONCE_LEN_MAX: usize = 64;

/// What a node needs to prove its membership.
pub struct OwnIdentity {
    /// Signs with the node's key.
    pub signatures: Arc<dyn Signatures>,
    /// The cluster's founding record.
    pub founding: Founding,
}

/// The signed statement.
#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Word {
    /// BLAKE3 of the certificate; `None` with plain HTTP.
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    certificate: Option<[u8; 32]>,
    #[n(1)]
    nonce: String,
}

#[derive(minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Proof {
    /// A [`Word`].
    #[n(0)]
    word: Signed,
    #[n(1)]
    founding: Founding,
    #[n(2)]
    statements: Vec<Signed>,
}

/// `GET /v1/identity`
pub(super) async fn identity(
    State(state): State<ApiState>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    Params(Nonce { nonce }): Params<Nonce>,
) -> Result<Json<Identity>, ApiError> {
    if nonce.len() > NONCE_LEN_MAX {
        return Err(invalid(format!("the nonce is {} bytes long: the limit is {NONCE_LEN_MAX}", nonce.len())).into());
    }
    let statements = match state.node.request(Request::Prove).await? {
        Response::Standing(statements) => statements,
        other => return Err(unexpected(&other).into()),
    };
    let certificate = match caller.origin {
        Origin::Elsewhere(connection) => connection.certificate,
        Origin::Host(_) => None,
    };
    let OwnIdentity { signatures, founding } = &*state.identity;
    let word = Signed::new(&**signatures, DOMAIN, &Word { certificate, nonce });
    let proof = minicbor::to_vec(Proof { word, founding: founding.clone(), statements });
    let me = state.node.view().me.clone();
    Ok(Json(Identity {
        node: me.name.as_ref().map(ToString::to_string),
        key: me.key.to_string(),
        cluster: me.cluster.to_string(),
        proof: BASE64.encode(&proof.expect("encoding into memory cannot fail")),
    }))
}

/// Checks that a member of `cluster` signed this certificate and nonce. The error is a message for users.
pub(super) fn check(
    signatures: &dyn Signatures,
    told: &Identity,
    (cluster, certificate, nonce): (ClusterId, [u8; 32], &str),
) -> Result<NodeKey, String> {
    let unreadable = || "its identity proof is malformed".to_owned();
    let proof = BASE64.decode(told.proof.as_bytes()).ok().and_then(|proof| minicbor::decode::<Proof>(&proof).ok());
    let Proof { word, founding, statements } = proof.ok_or_else(unreadable)?;
    let key: NodeKey = told.key.parse().map_err(|_| unreadable())?;
    if founding.cluster() != cluster {
        return Err("it belongs to another cluster".to_owned());
    }
    let said: Word = minicbor::decode(&word.body).map_err(|_| unreadable())?;
    if !word.is_by(signatures, DOMAIN, &key) || said.certificate != Some(certificate) || said.nonce != nonce {
        return Err(
            "the connection is intercepted between you and the node, so a third party could read your requests"
                .to_owned(),
        );
    }
    let mut trust = Trust::new(&founding);
    for statement in &statements {
        trust.take(signatures, statement);
    }
    match trust.verdict().members.contains_key(&key) {
        true => Ok(key),
        false => {
            Err(trust.verdict().gone.get(&key).map_or_else(|| "it is not a member".to_owned(), ToString::to_string))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeName;
    use crate::node::identity::Identity as Keys;
    use crate::time::Wall;

    #[test]
    fn only_a_member_can_vouch_for_a_certificate() {
        let (own, stranger) = (Keys::generate(), Keys::generate());
        let founding = Founding { founder: own.key(), name: NodeName::new("n1").unwrap(), at: Wall(1), nonce: [1; 16] };
        let cluster = founding.cluster();
        let told = |by: &Keys, certificate: [u8; 32]| {
            let word = Signed::new(by, DOMAIN, &Word { certificate: Some(certificate), nonce: "once".into() });
            let proof = Proof { word, founding: founding.clone(), statements: Vec::new() };
            let proof = BASE64.encode(&minicbor::to_vec(proof).unwrap());
            Identity { node: None, key: by.key().to_string(), cluster: cluster.to_string(), proof }
        };
        let check = |told: &Identity, cluster, nonce| check(&stranger, told, (cluster, [7; 32], nonce));
        assert_eq!(check(&told(&own, [7; 32]), cluster, "once"), Ok(own.key()));
        assert!(check(&told(&own, [7; 32]), cluster, "again").unwrap_err().contains("between"));
        assert!(check(&told(&own, [8; 32]), cluster, "once").unwrap_err().contains("between"));
        assert!(check(&told(&stranger, [7; 32]), cluster, "once").unwrap_err().contains("not a member"));
        assert!(check(&told(&own, [7; 32]), ClusterId([0; 32]), "once").unwrap_err().contains("another cluster"));
    }
}
