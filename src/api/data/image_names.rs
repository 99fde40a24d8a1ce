//! Resolves user-supplied names to stored programs. Pure.

use std::collections::BTreeMap;

use narun_client::wire::{Image, ImageRef};
use narun_core::ids::BlobHash;
use narun_core::oci;
use narun_core::platform::Platform;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::blobs::names::{self, DIGEST, DIGITS_MIN, StoredProgram};
use narun_engine::blobs::references::{Reference, Referred};

pub use narun_engine::blobs::names::NOT_STORED;

/// Resolves a name to a program's images for all platforms, by the same rule as for a workflow step.
pub fn named(images: Vec<Image>, name: &str) -> Result<Vec<ImageRef>, String> {
    let is_its_container =
        |image: &&Image| image.digest.starts_with("sha256:") && image.used_by.iter().any(|service| service == name);
    let container = images.iter().filter(is_its_container).max_by_key(|image| &image.modified);
    let container = container.map(|image| format!("`{name}` runs the container image `{}`", image.object_name));
    let program = |Image { object_name, size, modified, os, arch, digest, used_by, .. }: Image| {
        let hash = digest.strip_prefix(DIGEST)?.parse().ok()?;
        let image = narun_core::image::Image {
            platform: Platform::new(&os, &arch),
            hash,
            size,
            file_name: String::new(),
            release: None,
            container: None,
        };
        Some(StoredProgram { image, object_name, used_by, modified })
    };
    let found = names::named(&images.into_iter().filter_map(program).collect::<Vec<_>>(), name);
    let found = found.map_err(|error| container.unwrap_or(error))?;
    Ok(found.iter().map(crate::image_ref).collect())
}

/// Resolves a name to blobs. The name is an image (with or without its platform), a container image with its prefix, a
/// shared file, a service, or a unique digest prefix.
pub(crate) fn blobs_named(
    mut blobs: BTreeMap<BlobHash, Referred>,
    name: &str,
) -> Result<BTreeMap<BlobHash, Referred>, Refusal> {
    let container =
        oci::Reference::prefixed(name).transpose().map_err(|why| Refusal::new(RefusalCode::Invalid, why))?;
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
        0 => Err(Refusal::new(RefusalCode::NotFound, format!("no image is named `{name}`")).hint(format!(
            "`narun image list --all` lists the images; a digest needs at least {DIGITS_MIN} digits, and a container \
                 image is written `docker://NAME`"
        ))),
        1 => Ok(blobs),
        several => Err(Refusal::new(RefusalCode::Invalid, format!("{several} digests start with `{digits}`"))
            .hint("give more digits")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(service: &str, tag: &str, arch: &str, modified: &str, digit: &str) -> Image {
        Image {
            object_name: format!("{service}-{tag}-linux-{arch}"),
            size: 1,
            modified: modified.to_owned(),
            tag: tag.to_owned(),
            os: "linux".to_owned(),
            arch: arch.to_owned(),
            digest: format!("blake3:{}", digit.repeat(64)),
            nodes: vec![],
            copies_wanted: 1,
            used_by: vec![service.to_owned()],
        }
    }

    #[test]
    fn a_program_has_several_names() {
        let all = || {
            vec![
                image("web", "v1", "amd64", "2026-01-01", "a"),
                image("web", "v2", "amd64", "2026-01-02", "b"),
                image("web", "v2", "arm64", "2026-01-02", "c"),
            ]
        };
        let digits = |name: &str| {
            let found = named(all(), name).unwrap();
            found.iter().map(|image| image.hash[..1].to_owned()).collect::<String>()
        };
        assert_eq!(digits("web"), "bc");
        assert_eq!(digits("web-v1-linux-amd64"), "a");
        assert_eq!(digits("web:v1"), "a");
        assert_eq!(digits("web-v2"), "bc");
        assert_eq!(digits("blake3:CCCCCC"), "c");
        assert!(named(all(), "db").unwrap_err().contains("`db`"));
    }
}
