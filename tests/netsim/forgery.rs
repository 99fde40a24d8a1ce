//! A malicious member that tampers with the records it relays. Pure.

use narun_core::ids::NodeKey;
use narun_crdt::admission::Signed;
use narun_crdt::roster::Record;
use narun_gossip::message::{Message, Update};

/// Alters every record in the message that is not the `forger`'s own, keeping the original signature. Returns `None`
/// for messages with nothing to alter.
pub(crate) fn altered(forger: &NodeKey, bytes: &[u8]) -> Option<Vec<u8>> {
    let message = match Message::decode(bytes)? {
        Message::Update { news, acknowledge } => match minicbor::decode::<Update>(&news).ok()? {
            Update::Record(signed) => {
                Message::Update { news: Update::Record(altered_record(forger, &signed)?).encode(), acknowledge }
            }
            Update::Document(_) => return None,
        },
        Message::Relay { news, stretch } => match minicbor::decode::<Update>(&news).ok()? {
            Update::Record(signed) => {
                Message::Relay { news: Update::Record(altered_record(forger, &signed)?).encode(), stretch }
            }
            Update::Document(_) => return None,
        },
        Message::Repair { documents, mut records, more } => {
            for signed in &mut records {
                if let Some(forged) = altered_record(forger, signed) {
                    *signed = forged;
                }
            }
            Message::Repair { documents, records, more }
        }
        _ => return None,
    };
    Some(message.encode())
}

/// Empties the record and raises its version far enough to override the owner's updates for a long time.
fn altered_record(forger: &NodeKey, signed: &Signed) -> Option<Signed> {
    let mut record: Record = minicbor::decode(&signed.body).ok()?;
    if record.node == *forger {
        return None;
    }
    record.stamp.version += 1_000_000;
    record.content.clear();
    let body = minicbor::to_vec(&record).expect("encoding into memory cannot fail");
    Some(Signed { body, signature: signed.signature.clone() })
}
