//! Resolves the value of `--image` to a stored program. Pure.

use narun_client::wire::{Image, ImageRef};
use narun_core::platform::Platform;
use narun_core::stored_program::{self, DIGEST, StoredProgram};
use narun_describe::images::image_ref;

/// Resolves a name to a program's images for all platforms, by the same rule as for a workflow step.
pub(super) fn named(images: Vec<Image>, name: &str) -> Result<Vec<ImageRef>, String> {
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
    let found = stored_program::named(&images.into_iter().filter_map(program).collect::<Vec<_>>(), name);
    let found = found.map_err(|error| container.unwrap_or(error.message))?;
    Ok(found.iter().map(image_ref).collect())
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
