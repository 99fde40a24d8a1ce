//! Data from a later version of narun passes unchanged through nodes of this version.

use automerge::transaction::Transactable;
use automerge::{AutoCommit, ROOT, ReadDoc};

use narun_core::ids::NodeKey;
use narun_crdt::admission::Signed;
use narun_crdt::catalog::{DocDelta, DocKey};
use narun_crdt::document::{Actor, Document, Epoch, RevisionId};
use narun_crdt::revision::Revision;
use narun_crdt::roster::{RECORD_DOMAIN, Stamp};
use narun_engine::effect::Table;
use narun_gossip::message::{Message, Stretch, Update};

use super::*;
use crate::operations::anywhere;
use crate::signatures::SimSignatures;

/// A document's row, after its version byte.
#[derive(minicbor::Decode)]
#[cbor(map)]
struct Row {
    #[n(0)]
    epoch: Epoch,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    bytes: Vec<u8>,
}

/// A record with one field that this version does not know.
#[derive(minicbor::Encode)]
#[cbor(map)]
struct LaterRecord {
    #[n(0)]
    node: NodeKey,
    #[n(1)]
    subject: &'static str,
    #[n(2)]
    stamp: Stamp,
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    content: Vec<u8>,
    #[n(40)]
    mood: &'static str,
}

/// Appends a field to a CBOR map.
fn with_another_field(map: &[u8]) -> Vec<u8> {
    let (head, fields) = map.split_first().expect("a map has a head");
    assert!((0xa0..0xb7).contains(head), "a small map: {head:#x}");
    [&[head + 1], fields, &[0x18, 99, 0x63], b"new"].concat()
}

fn document(world: &World, host: usize, key: &DocKey) -> Option<(Epoch, Vec<u8>)> {
    let row = world.hosts[host].platter().table(Table::Catalog).remove(key.as_bytes())?;
    let row: Row = minicbor::decode(&row[1..]).expect("a row of a document");
    Some((row.epoch, row.bytes))
}

fn body(bytes: &[u8], epoch: Epoch, id: &RevisionId) -> Option<Vec<u8>> {
    Document::load(epoch, bytes).expect("a document").content().revisions.remove(id)
}

/// Wraps an update as a later version would send it, to be relayed to all nodes.
fn said(news: &Update) -> Vec<u8> {
    let everybody = Stretch { from: NodeKey([0; 32]), to: NodeKey([255; 32]) };
    Message::Relay { news: news.encode(), stretch: everybody }.encode()
}

#[test]
fn what_a_later_version_says_reaches_the_third_as_it_was_said() {
    scenario("what_a_later_version_says_reaches_the_third_as_it_was_said", 4, async |mut world| {
        let (later, ordinary, third, fourth) = (3, 1, 2, 0);
        deployed(&mut world, 0, Deployment::new("web", "a", anywhere(1))).await;
        at_rest(&mut world, &[]).await;
        let key = world.hosts[later].key;
        let actor = Actor { key, boot: 900 };

        // A service with an extra field in its revision and an extra key in its document.
        let web = DocKey::service(&service_name("web"));
        let (epoch, bytes) = document(&world, 0, &web).expect("web is there");
        let mut changed = Document::load(epoch, &bytes).expect("a document");
        let current = changed.content();
        let revision = &current.revisions[&current.current.expect("it has a current one")];
        let mut revision: Revision = minicbor::decode(revision).expect("a revision");
        let id = changed.put_revision(actor, |number| {
            revision.number = number;
            with_another_field(&revision.encode())
        });
        let revised = changed.content().revisions.remove(&id).expect("it was put there");
        let mut coloured = AutoCommit::load(&changed.save()).expect("a document");
        coloured.put(ROOT, "colour", "blue").expect("a scalar");
        let web_update = Update::Document(DocDelta { key: web.clone(), epoch, changes: coloured.save() });

        // A kind of document that this version does not know.
        let future = DocKey::checked("future/x").expect("a key of an unknown kind");
        let mut unheard = Document::default();
        let future_id = unheard.put_revision(actor, |_| b"in words to come".to_vec());
        let future_update =
            Update::Document(DocDelta { key: future.clone(), epoch: unheard.epoch(), changes: unheard.save() });

        // A record with a subject and a field that this version does not know.
        let stamp = Stamp { boot: 1, version: 900_000 };
        let record = LaterRecord { node: key, subject: "weather", stamp, content: vec![1, 2, 3], mood: "fair" };
        let signed = Signed::new(&SimSignatures(key), RECORD_DOMAIN, &record);
        let signed_row = minicbor::to_vec(&signed).expect("encoding into memory cannot fail");
        let record_key = [&key.0[..], b"weather"].concat();

        let holds = |world: &World, host: usize| -> Result<(), String> {
            let missing = |what: &str| format!("n{host} has not {what}");
            let roster = world.hosts[host].platter().table(Table::Roster);
            if roster.get(&record_key) != Some(&signed_row) {
                return Err(missing("the very record"));
            }
            let (epoch, bytes) = document(world, host, &future).ok_or_else(|| missing("the unknown document"))?;
            if body(&bytes, epoch, &future_id).as_deref() != Some(&b"in words to come"[..]) {
                return Err(missing("its content"));
            }
            let (epoch, bytes) = document(world, host, &web).ok_or_else(|| missing("web"))?;
            let coloured = AutoCommit::load(&bytes).expect("a document");
            let colour = coloured.get(ROOT, "colour").expect("it can be read");
            if colour.is_none_or(|(value, _)| value.as_str() != Some("blue")) {
                return Err(missing("the unknown key"));
            }
            let same = body(&bytes, epoch, &id).as_ref() == Some(&revised);
            if same { Ok(()) } else { Err(missing("the revision as it was written")) }
        };

        // `later` reaches only `ordinary`, which relays to `fourth` and reaches `third` only after a restart.
        let key_of = |world: &World, host: usize| world.hosts[host].key;
        for (a, b) in [(later, third), (later, fourth), (ordinary, third), (third, fourth)] {
            world.fabric.cut(key_of(&world, a), key_of(&world, b));
            world.fabric.cut(key_of(&world, b), key_of(&world, a));
        }
        world.run_for(Duration::from_secs(15)).await;
        for news in [&web_update, &future_update, &Update::Record(signed.clone())] {
            // Send twice, because the network may lose messages.
            for _ in 0..2 {
                world.send_as(later, ordinary, said(news));
            }
        }
        for host in [ordinary, fourth] {
            world.until(Duration::from_secs(20), "told", |world| holds(world, host)).await;
        }
        assert!(holds(&world, third).is_err(), "the third was cut off from both");
        world.kill(ordinary).await;
        world.kill(fourth).await;
        world.start(ordinary).await;
        world.fabric.heal(key_of(&world, ordinary), key_of(&world, third));
        world.fabric.heal(key_of(&world, third), key_of(&world, ordinary));
        world.until(Duration::from_secs(40), "given", |world| holds(world, third)).await;
        world.heal(&[]).await;
        at_rest(&mut world, &[]).await;
        for host in [ordinary, third, fourth] {
            holds(&world, host).unwrap_or_else(|complaint| panic!("{complaint}"));
        }
        // Recently cut links are still reported for a short time.
        world
            .until(Duration::from_secs(60), "nobody takes it for a mistake", |world| {
                let told = world.up().into_iter().flat_map(|host| world.view(host).problems.to_vec()).next();
                told.map_or(Ok(()), |problem| Err(format!("{problem:?}")))
            })
            .await;
    });
}
