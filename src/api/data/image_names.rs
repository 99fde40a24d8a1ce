//! Resolves user-supplied names to stored programs. Pure.

use std::collections::BTreeMap;

use narun_client::wire::{Image, ImageRef};
use narun_core::ids::BlobHash;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_engine::blobs::references::{Reference, Referred};

/// The hint for a name that matches nothing.
pub const NOT_STORED: &str =
    "`narun list-images` lists the stored programs; programs installed on hosts are not stored";

/// The prefix of a digest.
const DIGEST: &str = "blake3:";

/// Minimum number of digits in a digest prefix. Shorter strings are often names.
const DIGITS_MIN: usize = 6;

/// Resolves a name to a program's images for all platforms. The name is a service (its newest program), or an image
/// name or digest from `narun list-images`, with or without the platform.
pub fn named(images: Vec<Image>, name: &str) -> Result<Vec<ImageRef>, String> {
    let wanted = name.trim();
    let means: [&dyn Fn(&Image) -> bool; 3] = [
        &|image| image.object_name == wanted,
        &|image| image.used_by.iter().any(|service| service == wanted),
        &|image| {
            let platform = format!("-{}-{}", image.os, image.arch);
            let digits = wanted.strip_prefix(DIGEST).unwrap_or(wanted);
            image.object_name.strip_suffix(&platform) == Some(&wanted.replacen(':', "-", 1))
                || digits.len() >= DIGITS_MIN && image.digest[DIGEST.len()..].starts_with(&digits.to_lowercase())
        },
    ];
    let Some(means) = means.into_iter().find(|means| images.iter().any(means)) else {
        return Err(format!("no stored program is named `{name}`"));
    };
    let mut newest: BTreeMap<(String, String), Image> = BTreeMap::new();
    for image in images.into_iter().filter(|image| means(image)) {
        let platform = (image.os.clone(), image.arch.clone());
        if newest.get(&platform).is_none_or(|known| known.modified < image.modified) {
            newest.insert(platform, image);
        }
    }
    let image_of = |image: Image| ImageRef {
        hash: image.digest[DIGEST.len()..].to_owned(),
        size: image.size,
        file_name: image.used_by.into_iter().next().unwrap_or(image.object_name),
        os: image.os,
        arch: image.arch,
    };
    Ok(newest.into_values().map(image_of).collect())
}

/// Resolves a name to blobs. The name is an image (with or without its platform), a shared file, a service, or a unique
/// digest prefix.
pub(crate) fn blobs_named(
    mut blobs: BTreeMap<BlobHash, Referred>,
    name: &str,
) -> Result<BTreeMap<BlobHash, Referred>, Refusal> {
    let wanted = name.trim();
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
        0 => Err(Refusal::new(RefusalCode::NotFound, format!("no image is named `{name}`"))
            .hint(format!("`narun image list --all` lists the images; a digest needs at least {DIGITS_MIN} digits"))),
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
