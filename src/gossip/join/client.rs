//! The join client. Shell: dials once, sends one request and verifies the response.

use std::fmt;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use narun_core::ids::{ClusterId, NodeKey, NodeName};
use narun_crdt::admission::{Peer, Signed, Welcome};
use narun_crdt::ticket::Ticket;
use narun_crdt::trust::Trust;
use narun_identity::Identity;

use super::{ANSWER_LEN_MAX, Answer, JOIN_MAX, REQUEST_LEN_MAX, Request};
use crate::transport::{AddressFailure, HANDSHAKE_MAX, OpenError, Protocol, Stream, Transport, TransportError};

/// The hint for a timeout.
const FIREWALL: &str = "a firewall is the likely cause: allow TCP connections from this host to that node's port; \
    otherwise the node is overloaded, and the same command can be repeated";

/// Why this node did not become a member.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The transport could not be started.
    #[error(transparent)]
    Network(#[from] TransportError),
    /// None of the ticket's addresses responds.
    #[error("cannot reach the node that issued this ticket: {}{}", Failures(.0), hint(.0))]
    Unreachable(Vec<AddressFailure>),
    /// No address refuses the connection in time, and none completes a handshake.
    #[error("cannot reach the node that issued this ticket: {}\nhint: {FIREWALL}", Failures(.0))]
    Silent(Vec<AddressFailure>),
    /// A different node responds at one of the ticket's addresses. Nothing was sent to it.
    #[error("the node at `{address}` is not the one that issued this ticket{}", others(failures))]
    WrongNode {
        address: String,
        /// The failure at each address.
        failures: Vec<AddressFailure>,
    },
    /// The node runs no join server: it is not in a cluster yet, or speaks another version of the protocol.
    #[error(
        "the node that issued this ticket does not accept join requests: it is not in a cluster, or runs a different version of narun"
    )]
    NoJoinServer,
    /// The issuer closed the connection.
    #[error("the node that issued this ticket closed the connection: {0}\nhint: try again in a few seconds")]
    Closed(String),
    /// The join took longer than [`JOIN_MAX`].
    #[error("the node that issued this ticket did not respond within {} s\nhint: {FIREWALL}", JOIN_MAX.as_secs())]
    TimedOut,
    /// The issuer refused the request.
    #[error("refused: {message}{}", hint.as_deref().map(|hint| format!("\nhint: {hint}")).unwrap_or_default())]
    Refused {
        /// A stable error code.
        code: String,
        message: String,
        hint: Option<String>,
    },
    /// The response is malformed.
    #[error("invalid response from the node that issued this ticket: {0}")]
    Garbled(String),
    /// The welcome is for a different cluster than the ticket.
    #[error("the ticket is for cluster {wanted}, but the response is from cluster {found}")]
    OtherCluster { wanted: String, found: String },
    /// The welcome contains no valid admission of this node.
    #[error("the response does not admit this node: no chain of admissions leads to its key")]
    NotAdmitted,
}

struct Failures<'a>(&'a [AddressFailure]);

impl fmt::Display for Failures<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the ticket contains no address");
        }
        for (index, failure) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{failure}")?;
        }
        Ok(())
    }
}

/// A ticket whose issuer listens only on loopback is useless on another host, where those addresses refer to that host.
fn hint(failures: &[AddressFailure]) -> &'static str {
    let is_loopback = |failure: &AddressFailure| {
        failure.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    };
    if !failures.is_empty() && failures.iter().all(is_loopback) {
        "\nhint: the issuing node must be running, and this ticket works only on its host; to join from another host, start \
         that node with `--listen` on a network address, or pass its address here: `narun join HOST:PORT --token TICKET`"
    } else {
        ""
    }
}

fn others(failures: &[AddressFailure]) -> String {
    match failures {
        [_] => String::new(),
        all => format!(" (all addresses: {})", Failures(all)),
    }
}

/// Redeems `ticket`: asks its issuer to admit the node `identity` as `name`, reachable at `addresses`. The secret is
/// sent only to the issuer. Fails within [`JOIN_MAX`]. A failure after the request was sent may have consumed a use of
/// the ticket, but retrying with the same identity is safe. Returns the welcome and the address that reached the
/// issuer, both as given and, if different, as resolved.
pub async fn request_join(
    identity: &Identity,
    ticket: &Ticket,
    name: &NodeName,
    addresses: &[String],
) -> Result<(Welcome, Vec<String>), JoinError> {
    let transport = Transport::outward(identity).await?;
    // The issuer greets its new member before it sends the welcome, and would disconnect if the greeting were refused.
    let _links = transport.leave_ungreeted();
    let maker = Peer { key: ticket.maker, addresses: ticket.addresses.clone() };
    transport.set_members(vec![maker]);
    let request = Request {
        cluster: ticket.cluster,
        secret: Some(ticket.secret),
        name: name.to_string(),
        addresses: addresses.to_vec(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shown: Vec::new(),
    };
    let asking = async {
        let began = Instant::now();
        let stream = transport.open(ticket.maker, Protocol::Join).await.map_err(|error| match explain(error) {
            JoinError::Unreachable(failures) if began.elapsed() >= HANDSHAKE_MAX => JoinError::Silent(failures),
            other => other,
        })?;
        ask(stream, &request).await
    };
    let answer = timeout(JOIN_MAX, asking).await.unwrap_or(Err(JoinError::TimedOut));
    let worked = transport.notices().worked;
    transport.stop().await;
    match answer? {
        Answer::Welcome(welcome) => Ok((check(identity, ticket, *welcome)?, worked)),
        Answer::Refused(refused) => {
            Err(JoinError::Refused { code: refused.code, message: refused.message, hint: refused.hint })
        }
        Answer::MembershipProof(_) => Err(JoinError::Garbled("unexpected response type".to_owned())),
    }
}

/// Requests a membership proof from a member that treats this node as a non-member, and sends it the statements
/// `shown`. The returned statements are not verified here. Fails within [`JOIN_MAX`].
pub async fn request_membership_proof(
    transport: &Transport,
    cluster: ClusterId,
    member: NodeKey,
    shown: Vec<Signed>,
) -> Result<Vec<Signed>, JoinError> {
    let mut request = Request {
        cluster,
        secret: None,
        name: String::new(),
        addresses: Vec::new(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shown,
    };
    // A request holds a chain of about fifty admissions. A longer chain is left to gossip.
    if minicbor::to_vec(&request).is_ok_and(|bytes| bytes.len() > REQUEST_LEN_MAX) {
        request.shown.clear();
    }
    let asking = async {
        let stream = transport.open(member, Protocol::Join).await.map_err(explain)?;
        ask(stream, &request).await
    };
    match timeout(JOIN_MAX, asking).await.unwrap_or(Err(JoinError::TimedOut))? {
        Answer::MembershipProof(statements) => Ok(statements),
        Answer::Refused(refused) => {
            Err(JoinError::Refused { code: refused.code, message: refused.message, hint: refused.hint })
        }
        Answer::Welcome(_) => Err(JoinError::Garbled("unexpected response type".to_owned())),
    }
}

async fn ask(mut stream: Stream, request: &Request) -> Result<Answer, JoinError> {
    let closed = |error: std::io::Error| JoinError::Closed(error.to_string());
    let mut bytes = minicbor::to_vec(request).expect("encoding into memory cannot fail");
    let length = u32::try_from(bytes.len()).expect("a name and some addresses are short");
    stream.write_u32(length).await.map_err(closed)?;
    stream.write_all(&bytes).await.map_err(closed)?;
    stream.flush().await.map_err(closed)?;
    bytes.fill(0);

    let length = stream.read_u32().await.map_err(closed)? as usize;
    if length > ANSWER_LEN_MAX {
        return Err(JoinError::Garbled(format!("it is {length} bytes long; the limit is {ANSWER_LEN_MAX}")));
    }
    let mut bytes = Vec::new();
    (&mut stream).take(length as u64).read_to_end(&mut bytes).await.map_err(closed)?;
    if bytes.len() < length {
        return Err(JoinError::Closed(format!("the response ends after {} of {length} bytes", bytes.len())));
    }
    minicbor::decode(&bytes).map_err(|error| JoinError::Garbled(error.to_string()))
}

fn check(identity: &Identity, ticket: &Ticket, welcome: Welcome) -> Result<Welcome, JoinError> {
    let found = welcome.founding.cluster();
    if found != ticket.cluster {
        return Err(JoinError::OtherCluster { wanted: ticket.cluster.short(), found: found.short() });
    }
    let mut trust = Trust::new(&welcome.founding);
    for signed in welcome.admissions.iter().chain(&welcome.removals) {
        trust.take(identity, signed);
    }
    let members = &trust.verdict().members;
    let admitted = members.get(&identity.key()).is_some_and(|admission| admission.name == welcome.name);
    if admitted { Ok(welcome) } else { Err(JoinError::NotAdmitted) }
}

fn explain(error: OpenError) -> JoinError {
    match error {
        OpenError::Unreachable { failures, .. } => match failures.iter().find(|failure| failure.impostor) {
            Some(impostor) => JoinError::WrongNode { address: impostor.address.clone(), failures },
            None => JoinError::Unreachable(failures),
        },
        OpenError::Unsupported(_) | OpenError::Newer(_) => JoinError::NoJoinServer,
        OpenError::TimedOut => JoinError::TimedOut,
        // The issuer's key is not a valid public key, so no node can be reached with it.
        OpenError::NotMember(_) => JoinError::Unreachable(Vec::new()),
        other => JoinError::Closed(other.to_string()),
    }
}
