//! Reads how a registry wants a client to authenticate (RFC 9110, section 11.6.1). Pure.

use http_auth::{ChallengeRef, parse_challenges};
use reqwest::Url;

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Challenge {
    Basic,
    /// This URL grants a token.
    Token(Url),
}

impl Challenge {
    /// `offers` are the values of `WWW-Authenticate`. A token is preferred, because it also works without an account.
    pub(super) fn select<'a>(offers: impl Iterator<Item = &'a str>, repository: &str) -> Option<Self> {
        let all: Vec<ChallengeRef<'_>> = offers.flat_map(parse_challenges).flatten().collect();
        let named = |scheme: &str| all.iter().find(|offer| offer.scheme.eq_ignore_ascii_case(scheme));
        let token = named("bearer").and_then(|offer| token_url(offer, repository));
        token.map(Self::Token).or_else(|| named("basic").map(|_| Self::Basic))
    }
}

fn token_url(offer: &ChallengeRef<'_>, repository: &str) -> Option<Url> {
    let parameter = |name: &str| {
        offer.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_unescaped())
    };
    let mut url = Url::parse(&parameter("realm")?).ok()?;
    // A proxy may know the repository under another name than the client does.
    let scopes =
        parameter("scope").filter(|it| !it.is_empty()).unwrap_or_else(|| format!("repository:{repository}:pull"));
    url.query_pairs_mut()
        .extend_pairs(parameter("service").map(|service| ("service", service)))
        .extend_pairs(scopes.split(' ').map(|scope| ("scope", scope)));
    Some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_requested_for_the_scope_of_the_challenge_or_else_for_the_repository() {
        let token = |query: &str| Some(Challenge::Token(format!("https://a.test/t?{query}").parse().unwrap()));
        for (offers, expected) in [
            (
                &[r#"Bearer realm="https://a.test/t",service="a b""#][..],
                token("service=a+b&scope=repository%3Aapp%3Apull"),
            ),
            (
                &["Basic realm=x", r#"bearer Realm="https://a.test/t?k=v", scope="a,b c""#],
                token("k=v&scope=a%2Cb&scope=c"),
            ),
            (&[r#"Bearer realm="none", Basic realm="x""#], Some(Challenge::Basic)),
            (&["Negotiate", "\""], None),
        ] {
            assert_eq!(Challenge::select(offers.iter().copied(), "app"), expected, "{offers:?}");
        }
    }
}
