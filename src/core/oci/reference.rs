//! The names of container images, such as `postgres:16` or `ghcr.io/acme/app@sha256:...`. Pure.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use super::{Digest, DigestError};

/// Marks a container image where a bare name means a stored program.
pub const PREFIX: &str = "docker://";

/// The registry of a name that has none.
pub const DOCKER_HUB: &str = "docker.io";

/// Where Docker Hub keeps the repositories whose names have no owner.
const LIBRARY: &str = "library/";

const DEFAULT_TAG: &str = "latest";

/// The length limits of the distribution specification, in bytes.
const NAME_LEN_MAX: usize = 255;
const TAG_LEN_MAX: usize = 128;

/// A normalized reference: all spellings of one name are equal. It has a tag, a digest or both, and is displayed in its
/// shortest form with a tag.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// Text that is not a reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image `{}`: {why}", text.escape_debug())]
pub struct ReferenceError {
    text: String,
    why: &'static str,
}

impl Reference {
    /// The host, with its port if it has one.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The path in the registry, such as `library/postgres`.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// If there is a digest, it selects the image, and the tag is only a comment.
    pub fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// This name for the image with `digest`.
    #[must_use]
    pub fn with_digest(self, digest: Digest) -> Self {
        Self { digest: Some(digest), ..self }
    }

    /// Whether the name means the newest image, whichever that is.
    pub fn is_latest(&self) -> bool {
        self.digest.is_none() && self.tag() == Some(DEFAULT_TAG)
    }

    /// Whether the registry is on the node's own host.
    pub fn is_on_loopback(&self) -> bool {
        let host = split_port(&self.registry).0;
        host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
    }

    /// The reference that follows [`PREFIX`], if `text` starts with it.
    pub fn prefixed(text: &str) -> Option<Result<Self, ReferenceError>> {
        text.trim().starts_with(PREFIX).then(|| text.parse())
    }
}

/// Normalizes a registry as users and Docker's configuration write it: with a scheme and a path, or in upper case.
pub fn registry_name(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let rest = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or(&text);
    let registry = rest.split('/').next()?;
    let (host, port) = split_port(registry);
    let is_label = |label: &str| {
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !label.is_empty() && label.bytes().all(inner) && !label.starts_with('-') && !label.ends_with('-')
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.split('.').all(is_label),
    };
    let is_port = |port: &str| port.bytes().all(|digit| digit.is_ascii_digit()) && port.parse::<u16>().is_ok();
    let is_hub = matches!(registry, "index.docker.io" | "registry-1.docker.io");
    (is_host && port.is_none_or(is_port)).then(|| if is_hub { DOCKER_HUB } else { registry }.to_owned())
}

fn split_port(registry: &str) -> (&str, Option<&str>) {
    let split = registry.rsplit_once(':').filter(|_| !registry.ends_with(']'));
    split.map_or((registry, None), |(host, port)| (host, Some(port)))
}

/// Whether the first component of a name is a host rather than an owner on Docker Hub.
fn is_registry(first: &str) -> bool {
    first == "localhost" || first.contains(['.', ':'])
}

/// Lower-case letters and digits, separated by `.`, `_`, `__` or dashes.
fn is_component(text: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=TAG_LEN_MAX).contains(&text.len()) && text.bytes().all(is_allowed) && !text.starts_with(['.', '-'])
}

impl FromStr for Reference {
    type Err = ReferenceError;

    /// Accepts a reference with or without [`PREFIX`].
    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let invalid = |why| ReferenceError { text: text.chars().take(NAME_LEN_MAX).collect(), why };
        let rest = text.trim().strip_prefix(PREFIX).unwrap_or(text.trim());
        if rest.contains("://") {
            return Err(invalid("expected a name without a scheme, such as `ghcr.io/acme/app:1`"));
        }
        let (rest, digest) = rest.split_once('@').map_or((rest, None), |(rest, digest)| (rest, Some(digest)));
        let digest: Result<_, DigestError> = digest.map(str::parse).transpose();
        let digest = digest.map_err(|_| invalid("expected `sha256:` and 64 hexadecimal digits after `@`"))?;
        let tagged = rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (name, tag) = tagged.map_or((rest, None), |(name, tag)| (name, Some(tag)));
        if !tag.is_none_or(is_tag) {
            return Err(invalid(
                "a tag has 1 to 128 letters, digits, `_`, `.` and `-`, and starts with neither of the last two",
            ));
        }
        let (registry, path) =
            name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or((DOCKER_HUB, name));
        let registry =
            registry_name(registry).ok_or_else(|| invalid("expected a host or `HOST:PORT` as the registry"))?;
        if !path.split('/').all(is_component) {
            return Err(invalid("a name has lower-case letters and digits, separated by `/`, `.`, `_` or `-`"));
        }
        let library = if registry == DOCKER_HUB && !path.contains('/') { LIBRARY } else { "" };
        let repository = format!("{library}{path}");
        if registry.len() + 1 + repository.len() > NAME_LEN_MAX {
            return Err(invalid("the name is longer than 255 bytes"));
        }
        let tag = tag.or(digest.is_none().then_some(DEFAULT_TAG)).map(str::to_owned);
        Ok(Self { registry, repository, tag, digest })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { registry, repository, tag, digest } = self;
        let short = repository.strip_prefix(LIBRARY).filter(|rest| !rest.contains('/')).unwrap_or(repository);
        match registry == DOCKER_HUB && !short.split_once('/').is_some_and(|(first, _)| is_registry(first)) {
            true => f.write_str(short)?,
            false => write!(f, "{registry}/{repository}")?,
        }
        tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
        digest.iter().try_for_each(|digest| write!(f, "@{digest}"))
    }
}

impl<C> minicbor::Encode<C> for Reference {
    fn encode<W: minicbor::encode::Write>(
        &self,
        encoder: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        encoder.str(&self.to_string()).map(drop)
    }
}

impl<'b, C> minicbor::Decode<'b, C> for Reference {
    fn decode(decoder: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        let at = decoder.position();
        decoder.str()?.parse().map_err(|error: ReferenceError| minicbor::decode::Error::message(error).at(at))
    }
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn spellings_of_one_name_are_equal() {
        for (text, shown, registry, repository) in [
            ("postgres", "postgres:latest", "docker.io", "library/postgres"),
            (" docker://postgres:16\r\n", "postgres:16", "docker.io", "library/postgres"),
            ("index.docker.io/library/postgres:16", "postgres:16", "docker.io", "library/postgres"),
            ("docker.io/grafana/loki:V1.2_a", "grafana/loki:V1.2_a", "docker.io", "grafana/loki"),
            ("docker.io/a.b/c", "docker.io/a.b/c:latest", "docker.io", "a.b/c"),
            ("GHCR.io/a/b--c/d__e", "ghcr.io/a/b--c/d__e:latest", "ghcr.io", "a/b--c/d__e"),
            ("localhost/app", "localhost/app:latest", "localhost", "app"),
            ("[::1]:5000/app:1", "[::1]:5000/app:1", "[::1]:5000", "app"),
            ("host:5000", "host:5000", "docker.io", "library/host"),
        ] {
            let reference: Reference = text.parse().unwrap();
            assert_eq!(
                (&*reference.to_string(), reference.registry(), reference.repository()),
                (shown, registry, repository)
            );
        }
        let pinned: Reference = format!("app@{}", Digest([7; 32])).parse().unwrap();
        assert_eq!((pinned.tag(), pinned.digest(), pinned.is_latest()), (None, Some(Digest([7; 32])), false));
        assert_eq!(registry_name("https://index.docker.io/v1/").as_deref(), Some(DOCKER_HUB));
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in
            ["", "App", "a b", "a//b", "a/../b", "a:", "a:-1", "a@sha256:12", "https://a.io/b", "a.io:x/b", "a?b"]
        {
            assert!(text.parse::<Reference>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_own_host_counts_as_loopback() {
        for (registry, is_own) in
            [("localhost:1", true), ("127.0.0.2", true), ("[::1]", true), ("127.0.0.1.a.io", false)]
        {
            assert_eq!(format!("{registry}/a").parse::<Reference>().unwrap().is_on_loopback(), is_own, "{registry}");
        }
    }

    #[test]
    fn a_displayed_reference_parses_to_itself() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let pieces = ["a", "B", "1", ".", "/", "/", ":", "-", "_", "library", "docker.io", "localhost", "é"];
        for _ in 0..20_000 {
            let text: String = (0..rng.random_range(1..8)).map(|_| *pieces.choose(&mut rng).unwrap()).collect();
            if let Ok(reference) = text.parse::<Reference>() {
                assert_eq!(reference.to_string().parse(), Ok(reference), "{text}");
            }
        }
    }
}
