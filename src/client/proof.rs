//! How a node proves its membership before a client sends its token. Pure.
//!
//! A self-signed certificate proves nothing. The node therefore signs the certificate of the connection with its member
//! key, and adds the statements that make it a member. A token names its cluster, so its holder can check both.

use data_encoding::BASE64;
use ring::signature::{ED25519, UnparsedPublicKey};

use narun_core::ids::{ClusterId, NodeKey};
use narun_crdt_core::admission::{Founding, Signatures, Signed};
use narun_crdt_core::trust::Trust;

use crate::wire::access::Identity;

/// The domain separator of these signatures.
const DOMAIN: &str = "narun/https/1";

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

/// Verifies the signatures of nodes, and has no key of its own.
pub(crate) struct Verifier;

impl Signatures for Verifier {
    fn key(&self) -> NodeKey {
        NodeKey([0; 32])
    }

    fn sign(&self, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn verify(&self, key: &NodeKey, bytes: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, key.0).verify(bytes, signature).is_ok()
    }
}

/// Checks that a member of `cluster` signed this certificate and nonce. The error is a message for users.
pub fn check(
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

/// Creates the value of [`Identity::proof`]. `certificate` is the BLAKE3 hash of the connection's certificate.
pub fn create(
    signatures: &dyn Signatures,
    founding: &Founding,
    statements: Vec<Signed>,
    certificate: Option<[u8; 32]>,
    nonce: String,
) -> String {
    let word = Signed::new(signatures, DOMAIN, &Word { certificate, nonce });
    let proof = minicbor::to_vec(Proof { word, founding: founding.clone(), statements });
    BASE64.encode(&proof.expect("encoding into memory cannot fail"))
}

#[cfg(test)]
mod tests {
    use narun_core::ids::NodeName;
    use narun_core::time::Wall;
    use narun_identity::Identity as Keys;

    use super::*;

    #[test]
    fn only_a_member_can_vouch_for_a_certificate() {
        let (own, outsider) = (Keys::generate(), Keys::generate());
        let founding = Founding { founder: own.key(), name: NodeName::new("n1").unwrap(), at: Wall(1), nonce: [1; 16] };
        let cluster = founding.cluster();
        let told = |by: &Keys, certificate: [u8; 32]| {
            let proof = create(by, &founding, Vec::new(), Some(certificate), "once".into());
            Identity { node: None, key: by.key().to_string(), cluster: cluster.to_string(), proof }
        };
        let check = |told: &Identity, cluster, nonce| check(&Verifier, told, (cluster, [7; 32], nonce));
        assert_eq!(check(&told(&own, [7; 32]), cluster, "once"), Ok(own.key()));
        assert!(check(&told(&own, [7; 32]), cluster, "again").unwrap_err().contains("between"));
        assert!(check(&told(&own, [8; 32]), cluster, "once").unwrap_err().contains("between"));
        assert!(check(&told(&outsider, [7; 32]), cluster, "once").unwrap_err().contains("not a member"));
        assert!(check(&told(&own, [7; 32]), ClusterId([0; 32]), "once").unwrap_err().contains("another cluster"));
    }
}
