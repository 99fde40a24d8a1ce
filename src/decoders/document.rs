//! Merges the changes of a document, and uses the result as a node would. Pure.

use narun_core::ids::{NodeKey, ServiceName};
use narun_crdt::catalog::{Catalog, DocDelta, DocKey};
use narun_crdt::document::Actor;
use ring::digest::{SHA256, digest};

/// Corrects the checksums first, so that a mutated change reaches the code behind that check.
pub(crate) fn understands(bytes: &[u8]) -> bool {
    let key = DocKey::service(&ServiceName::new("web").expect("a valid name"));
    let mut written = Catalog::default();
    let (_, first) = written.put_revision(&key, actor(2), |_| b"a revision".to_vec());
    let mut delta = DocDelta { changes: bytes.to_vec(), ..first };
    let mut chunks = &mut delta.changes[..];
    while let Some(rest) = correct_checksum(chunks) {
        chunks = rest;
    }
    merges(Catalog::default(), &delta) | merges(written, &delta)
}

fn actor(node: u8) -> Actor {
    Actor { key: NodeKey([node; 32]), boot: 1 }
}

/// Corrects the first chunk, and returns the others. A chunk has a magic number and a checksum of four bytes each, a
/// type, a length and its data.
fn correct_checksum(chunks: &mut [u8]) -> Option<&mut [u8]> {
    let mut data = chunks.get(9..)?;
    let len = usize::try_from(leb128::read::unsigned(&mut data).ok()?).ok()?;
    let end = chunks.len() - data.get(len..)?.len();
    let hash = digest(&SHA256, &chunks[8..end]);
    chunks[4..8].copy_from_slice(&hash.as_ref()[..4]);
    Some(&mut chunks[end..])
}

fn merges(mut catalog: Catalog, delta: &DocDelta) -> bool {
    let (key, before) = (&delta.key, catalog.row(&delta.key));
    catalog.contains(delta);
    catalog.merged_content(delta);
    if catalog.merge(delta).is_err() {
        assert_eq!(catalog.row(key), before, "a refused update changes nothing");
    }
    let Some(row) = catalog.row(key).filter(|row| Some(row) != before.as_ref()) else { return false };
    Catalog::default().restore(key.as_bytes(), &row).expect("a node can restart with what it has stored");
    let state = catalog.state(key);
    catalog.put_revision(key, actor(9), |_| b"a later revision".to_vec());
    catalog.since(&state);
    catalog.history_len(key);
    catalog.compact(key);
    true
}
