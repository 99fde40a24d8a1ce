//! Resolves user-supplied names to stored blobs. Pure.

use std::collections::BTreeMap;

use narun_core::ids::BlobHash;
use narun_core::oci;
use narun_core::refusal::Refusal;
use narun_core::stored_program::{DIGEST, DIGITS_MIN};
use narun_engine::blobs::references::{Reference, Referred};

/// Resolves a name to blobs. The name is an image (with or without its platform), a container image with its prefix, a
/// shared file, a service, or a unique digest prefix.
pub(crate) fn blobs_named(
    mut blobs: BTreeMap<BlobHash, Referred>,
    name: &str,
) -> Result<BTreeMap<BlobHash, Referred>, Refusal> {
    let container = oci::Reference::prefixed(name).transpose().map_err(Refusal::invalid)?;
    let container = container.map(|reference| format!("{}{reference}", oci::PREFIX));
    let wanted = container.as_deref().unwrap_or(name.trim());
    let tagged = wanted.replacen(':', "-", 1);
    let is_of_service = |one: &Reference| matches!(one, Reference::Revision(service, ..) if service.as_str() == wanted);
    let means: [&dyn Fn(&Referred) -> bool; 2] = [
        &|blob| {
            blob.images.contains(wanted) || blob.files.contains(wanted) || blob.references.iter().any(is_of_service)
        },
        &|blob| blob.images.iter().any(|name| name.rsplitn(3, '-').last() == Some(&tagged)),
    ];
    if let Some(means) = means.into_iter().find(|means| blobs.values().any(means)) {
        blobs.retain(|_, blob| means(blob));
        return Ok(blobs);
    }
    let digest = wanted.to_ascii_lowercase();
    let digits = digest.strip_prefix(DIGEST).unwrap_or(&digest);
    blobs.retain(|hash, _| digits.len() >= DIGITS_MIN && hash.to_string().starts_with(digits));
    match blobs.len() {
        0 => Err(Refusal::not_found(format!("no image is named `{name}`")).hint(format!(
            "`narun image list --all` lists the images; a digest needs at least {DIGITS_MIN} digits, and a container \
                 image is written `docker://NAME`"
        ))),
        1 => Ok(blobs),
        several => Err(Refusal::invalid(format!("{several} digests start with `{digits}`")).hint("give more digits")),
    }
}
