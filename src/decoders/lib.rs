//! All decoders of untrusted bytes, by name, for the fuzz targets in `fuzz/` and the replay of their corpus. Pure,
//! except for the blob request, which is read from a stream, and `layer`.
//!
//! Only decoders listed here are fuzzed. None may panic on any input. Each fuzz target is a single call of
//! [`understands`].

mod compose;
mod document;
mod layer;

use narun_blobs::inventory::Cleanup;
use narun_blobs::manifest::Manifest;
use narun_blobs::swarm;
use narun_core::ids::NodeKey;
use narun_core::time::{Mono, Wall};
use narun_crdt::access::Bearer;
use narun_crdt::admission::{Signatures, Signed, Welcome};
use narun_crdt::catalog::Catalog;
use narun_crdt::roster::{Roster, Taken};
use narun_crdt::ticket::Ticket;
use narun_crdt::trust::Trust;
use narun_exec::logs::frame::{Frame, Parsed};
use narun_gossip::membership::Membership;
use narun_gossip::message::{Message, Update, is_of_later_version};
use narun_gossip::{join, transport};
use narun_ledger::command::{Command, Stamped};
use narun_ledger::machine::Machine;
use narun_ledger::{question, raft};
use narun_node::logs::wire;
use narun_node::sessions;
use narun_node::stores::StoreReport;
use narun_node::usage::wire as usage_wire;

/// Decodes bytes and returns whether they were valid.
type Decoder = fn(&[u8]) -> bool;

/// Each decoder has a corpus directory and a fuzz target of the same name.
pub const ALL: [(&str, Decoder); 26] = [
    ("message", message),
    ("swim", swim),
    ("news", news),
    ("document", document::understands),
    ("record", record),
    ("welcome", welcome),
    ("join", join::understands),
    ("greeting", transport::understands_greeting),
    ("ticket", ticket),
    ("token", token),
    ("logs", logs),
    ("usage", usage),
    ("sessions", session),
    ("blobs", narun_blobs::understands_request),
    ("pieces", pieces),
    ("segment", segment),
    ("ledger", ledger),
    ("commands", commands),
    ("snapshot", snapshot),
    ("raft", raft::understands),
    ("dns", narun_node::dns::understands),
    ("tunnel", narun_proxy::understands_tunnel),
    ("packs", narun_snapshots::understands),
    ("layer", layer::understands),
    ("compose", compose::understands),
    ("compat", compat),
];

/// The keeper's messages, which come from another process of the same user.
pub const KEEPER: (&str, Decoder) = ("keeper", narun_exec::keeper::understands);

/// Passes the bytes to the named decoder and returns whether they were valid.
///
/// # Panics
/// If there is no such decoder, or the decoder has a bug.
pub fn understands(name: &str, bytes: &[u8]) -> bool {
    let mut all = ALL.iter().chain([&KEEPER]);
    let (_, decoder) = all.find(|(of, _)| *of == name).unwrap_or_else(|| panic!("no decoder `{name}`"));
    decoder(bytes)
}

/// Accepts every signature, so that fuzzing reaches the code behind the check.
struct Gullible;

impl Signatures for Gullible {
    fn key(&self) -> NodeKey {
        NodeKey([1; 32])
    }

    fn sign(&self, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn verify(&self, _: &NodeKey, _: &[u8], _: &[u8]) -> bool {
        true
    }
}

fn message(bytes: &[u8]) -> bool {
    is_of_later_version::<Message>(bytes) || Message::decode(bytes).is_some()
}

/// A SWIM packet from another member.
fn swim(bytes: &[u8]) -> bool {
    let (now, other) = (Mono::default(), NodeKey([2; 32]));
    let mut membership = Membership::new(NodeKey([1; 32]), 1, 1);
    membership.set_members(now, [other].into());
    membership.receive(now, other, bytes)
}

/// Merges a document update twice: into an empty catalog, and then into the result.
fn news(bytes: &[u8]) -> bool {
    match minicbor::decode::<Update>(bytes) {
        Ok(Update::Document(delta)) => {
            let mut catalog = Catalog::default();
            catalog.merge(&delta).is_ok() && catalog.merge(&delta).is_ok()
        }
        Ok(Update::Record(signed)) => matches!(Roster::default().take(&Gullible, &signed), Taken::New(_)),
        Err(_) => false,
    }
}

fn record(bytes: &[u8]) -> bool {
    let Ok(signed) = minicbor::decode::<Signed>(bytes) else { return false };
    matches!(Roster::default().take(&Gullible, &signed), Taken::New(_))
}

fn welcome(bytes: &[u8]) -> bool {
    let Ok(welcome) = minicbor::decode::<Welcome>(bytes) else { return false };
    let mut trust = Trust::new(&welcome.founding);
    let statements = welcome.admissions.iter().chain(&welcome.removals);
    let taken = statements.filter(|signed| trust.take(&Gullible, signed)).count();
    trust.verdict().members.contains_key(&welcome.founding.founder) && taken > 0
}

fn ticket(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| text.parse::<Ticket>().is_ok())
}

/// An API bearer token.
fn token(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok_and(|text| text.parse::<Bearer>().is_ok())
}

fn logs(bytes: &[u8]) -> bool {
    use narun_node::logs::copies::wire::{Listed, Reply, Step};
    wire::decode::<wire::Question>(bytes).is_ok()
        | wire::decode::<wire::Frame>(bytes).is_ok()
        | wire::decode::<Step>(bytes).is_ok()
        | wire::decode::<Reply>(bytes).is_ok()
        | wire::decode::<Vec<Listed>>(bytes).is_ok()
}

fn usage(bytes: &[u8]) -> bool {
    wire::decode::<usage_wire::Question>(bytes).is_ok() | wire::decode::<usage_wire::Answer>(bytes).is_ok()
}

/// Manifests, swarm messages, and requests and responses about blob stores.
fn pieces(bytes: &[u8]) -> bool {
    let request = wire::decode(bytes).is_ok_and(|request| match request {
        swarm::Request::Get { portion, .. } => portion.checked_len(1 << 20).is_some(),
        _ => true,
    });
    request
        | Manifest::decode(bytes).is_some()
        | wire::decode::<swarm::Reply>(bytes).is_ok()
        | wire::decode::<Cleanup>(bytes).is_ok()
        | wire::decode::<StoreReport>(bytes).is_ok()
}

/// Session requests, input and responses.
fn session(bytes: &[u8]) -> bool {
    wire::decode::<sessions::Question>(bytes).is_ok()
        | wire::decode::<sessions::Typed>(bytes).is_ok()
        | wire::decode::<sessions::Answer>(bytes).is_ok()
}

/// Ledger requests and responses.
fn ledger(bytes: &[u8]) -> bool {
    minicbor::decode::<question::Question>(bytes).is_ok() | minicbor::decode::<question::Answer>(bytes).is_ok()
}

/// Applies a log, and checks that the resulting state survives a snapshot round trip.
fn commands(bytes: &[u8]) -> bool {
    let Ok(log) = minicbor::decode::<Vec<Stamped>>(bytes) else { return false };
    let mut machine = Machine::default();
    for (before, stamped) in (0..).zip(&log) {
        machine.apply(before + 1, stamped);
    }
    Machine::decode(&machine.freeze().encode()).is_ok_and(|read| read == machine) && !log.is_empty()
}

/// Restores the ledger's state machine from a snapshot and applies more commands to it.
fn snapshot(bytes: &[u8]) -> bool {
    let Ok(mut machine) = Machine::decode(bytes) else { return false };
    let (node, Some(index)) = (NodeKey([1; 32]), machine.applied().checked_add(2)) else { return false };
    for (index, boot_id) in [(index - 1, 1), (index, 2)] {
        let (at, command) = (machine.time(), Command::Open { node, boot_id, attempts: Vec::new() });
        machine.apply(index, &Stamped { at, command, wall: Wall::default() });
    }
    machine.update_for(&node, 0).is_whole
}

/// The requests of airunner's and k1s's clients, and the configuration of k1s.
fn compat(bytes: &[u8]) -> bool {
    use narun_compat::{airunner, k1s};
    airunner::understands(bytes)
        | k1s::understands(bytes)
        | str::from_utf8(bytes).is_ok_and(|text| k1s::port_in(text).is_ok_and(|port| port.is_some()))
}

/// All frames of a segment, in order.
fn segment(mut bytes: &[u8]) -> bool {
    let mut frames = 0;
    loop {
        match Frame::parse(bytes) {
            Parsed::Frame(_, length) | Parsed::Unknown(length) => {
                bytes = &bytes[length..];
                frames += 1;
            }
            Parsed::Partial | Parsed::Bad => return frames > 0,
        }
    }
}

#[cfg(test)]
mod tests;
