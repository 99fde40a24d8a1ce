//! The mirrors of registries. Pure.

use narun_core::oci::{DOCKER_HUB, Reference, registry_name};
use narun_core::refusal::Refusal;

use super::{Setting, Values};

pub(super) fn check(text: &str) -> Result<(), Refusal> {
    text.split(',').try_for_each(|entry| parse(entry).map(drop))
}

/// The names under which the mirrors have an image, in the order in which they are tried.
pub fn of(values: &Values, image: &Reference) -> Vec<Reference> {
    in_mirrors(values.text(Setting::ImageMirrors).unwrap_or_default(), image)
}

fn in_mirrors(setting: &str, image: &Reference) -> Vec<Reference> {
    let tag = image.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
    let digest = image.digest().map(|digest| format!("@{digest}")).unwrap_or_default();
    let mirrors = setting.split(',').flat_map(parse).filter(|(registry, _)| registry == image.registry());
    mirrors.filter_map(|(_, mirror)| format!("{mirror}/{}{tag}{digest}", image.repository()).parse().ok()).collect()
}

/// A registry, and the host and path that replace it. As in Docker, a mirror alone is one of Docker Hub.
fn parse(entry: &str) -> Result<(String, &str), Refusal> {
    let (registry, mirror) = entry.split_once('=').unwrap_or((DOCKER_HUB, entry));
    let mirror = mirror.trim().trim_start_matches("https://").trim_end_matches('/');
    if mirror.starts_with("http://") {
        return Err(Refusal::invalid("expected a mirror without `http://`")
            .hint("`narun registry login HOST --plain-http` allows unencrypted connections to it"));
    }
    let has_host = |name: Reference| Some(name.registry()) == registry_name(mirror).as_deref();
    let is_valid = format!("{mirror}/name").parse().is_ok_and(has_host);
    let expected = "expected `REGISTRY=HOST[:PORT][/PATH]`, as in `docker.io=mirror.example.com`";
    Ok((registry_name(registry).filter(|_| is_valid).ok_or_else(|| Refusal::invalid(expected))?, mirror))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_replaces_the_registry_and_keeps_the_rest_of_a_name() {
        let setting = "https://a.test/, ghcr.io = b.test:5000/ghcr,index.docker.io=c.test/hub";
        assert!(check(setting).is_ok());
        let found =
            |image: &str| Vec::from_iter(in_mirrors(setting, &image.parse().unwrap()).iter().map(ToString::to_string));
        assert_eq!(found("redis:7"), ["a.test/library/redis:7", "c.test/hub/library/redis:7"]);
        let digest = format!("@sha256:{}", "0".repeat(64));
        assert_eq!(found(&format!("ghcr.io/a/b{digest}")), [format!("b.test:5000/ghcr/a/b{digest}")]);
        assert_eq!(found("quay.io/a/b"), [""; 0]);
        for invalid in ["mirror", "http://a.test", "=a.test", "ghcr.io=", "a.test/b:1", "a.test,,b.test", "u:p@a.test"]
        {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }
}
