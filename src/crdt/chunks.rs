//! The framing of Automerge's binary format: a sequence of chunks, each with a type and a length. Pure.

/// The length of the magic number and the checksum, which precede a chunk's type.
const PREFIX_LEN: usize = 8;

const BUNDLE_TYPE: u8 = 3;

/// Whether the bytes contain a bundle, a packed form of changes that no release of narun writes.
///
/// Automerge 0.12 decodes a bundle before it verifies the checksum, and panics if the bundle is damaged.
pub(crate) fn has_bundle(mut bytes: &[u8]) -> bool {
    std::iter::from_fn(|| take_chunk(&mut bytes)).any(|chunk_type| chunk_type == BUNDLE_TYPE)
}

/// Skips one chunk and returns its type. `None` if no whole chunk is left; Automerge stops there too.
fn take_chunk(bytes: &mut &[u8]) -> Option<u8> {
    let (chunk_type, mut rest) = bytes.get(PREFIX_LEN..)?.split_first()?;
    let len = leb128::read::unsigned(&mut rest).ok()?;
    *bytes = rest.get(usize::try_from(len).ok()?..)?;
    Some(*chunk_type)
}

#[cfg(test)]
mod tests {
    use automerge::transaction::Transactable;
    use automerge::{ActorId, AutoCommit, ROOT};

    use crate::document::{Document, DocumentError, Epoch};

    #[test]
    fn a_bundle_is_refused_wherever_it_stands() {
        let mut source = AutoCommit::new().with_actor(ActorId::from([1; 16]));
        // Long enough for a length of two bytes, and made of the bundle's type.
        source.put(ROOT, "key", vec![super::BUNDLE_TYPE; 200]).unwrap();
        let (whole, changes, heads) = (source.save(), source.save_after(&[]), source.get_heads());
        let bundle = source.bundle(heads).unwrap();
        for before in [Vec::new(), whole.clone(), [whole, changes].concat()] {
            let mut document = Document::load(Epoch::default(), &before).unwrap();
            let bytes = [&before, bundle.bytes()].concat();
            assert!(matches!(Document::load(Epoch::default(), &bytes), Err(DocumentError::Bundle)));
            assert!(matches!(document.apply(&bytes), Err(DocumentError::Bundle)));
        }
    }
}
