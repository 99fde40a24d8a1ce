//! Stores a job's body as its differences from another body. Pure.
//!
//! The steps of a matrix differ in a few values. Without patches, a script would be stored once for each combination.

use std::collections::BTreeMap;

use crate::job::{BODY_LEN_MAX, JobBody};

/// The shortest sequence of bytes that is looked up in the base.
const BLOCK: usize = 32;

/// New bytes, followed by a range of the base.
#[derive(Default, minicbor::Encode, minicbor::Decode)]
struct Piece {
    #[cbor(n(0), with = "minicbor::bytes")]
    new: Vec<u8>,
    #[n(1)]
    from: usize,
    #[n(2)]
    len: usize,
}

/// The patch that turns `base` into `body`.
pub fn diff(JobBody(base): &JobBody, JobBody(body): &JobBody) -> JobBody {
    // Reversed, so that the first of equal blocks wins, which has the longest continuation.
    let blocks = base.chunks_exact(BLOCK).enumerate().rev();
    let blocks: BTreeMap<&[u8], usize> = blocks.map(|(number, block)| (block, number * BLOCK)).collect();
    let (mut pieces, mut new, mut rest) = (Vec::new(), Vec::new(), &body[..]);
    while let Some(first) = rest.first() {
        match rest.get(..BLOCK).and_then(|block| blocks.get(block)) {
            Some(&from) => {
                let len = rest.iter().zip(&base[from..]).take_while(|(ours, theirs)| ours == theirs).count();
                pieces.push(Piece { new: std::mem::take(&mut new), from, len });
                rest = &rest[len..];
            }
            None => {
                new.push(*first);
                rest = &rest[1..];
            }
        }
    }
    pieces.push(Piece { new, ..Piece::default() });
    JobBody(minicbor::to_vec(pieces).expect("encoding into memory cannot fail"))
}

/// Applies a patch. `None` if it does not fit the base.
pub fn apply(JobBody(base): &JobBody, JobBody(patch): &JobBody) -> Option<JobBody> {
    let mut body = Vec::new();
    for Piece { new, from, len } in minicbor::decode::<Vec<Piece>>(patch).ok()? {
        body.extend(new);
        body.extend_from_slice(base.get(from..from.checked_add(len)?)?);
        if body.len() > BODY_LEN_MAX {
            return None;
        }
    }
    Some(JobBody(body))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_patch_is_about_as_long_as_the_differences() {
        let script: String = (0..1_000).map(|line| format!("echo this is line {line}\n")).collect();
        let body = |value: &str| JobBody(format!("name {value} {script} matrix {value} {}", "x".repeat(900)).into());
        let patch = diff(&body("a"), &body("longer"));
        assert!(patch.0.len() < 200, "{patch:?}");
        assert_eq!(apply(&body("a"), &patch), Some(body("longer")));
    }

    proptest! {
        #[test]
        fn a_patch_restores_its_body(base in "[ab]{0,300}", body in "[ab]{0,100}", cut in 0..300usize) {
            let body = JobBody([&base[cut.min(base.len())..], &body, &base].concat().into());
            let base = JobBody(base.into());
            prop_assert_eq!(apply(&base, &diff(&base, &body)), Some(body));
        }

        #[test]
        fn a_damaged_patch_causes_no_panic(patch in prop::collection::vec(any::<u8>(), 0..40)) {
            prop_assert!(apply(&JobBody(vec![0; 64]), &JobBody(patch)).is_none_or(|body| body.0.len() <= BODY_LEN_MAX));
        }
    }
}
