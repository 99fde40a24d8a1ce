//! Decides whether the claims of an OIDC token satisfy a token rule. Pure: the API verifies the signature.

use std::net::IpAddr;

use serde_json::{Map, Value};

use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::access::{TokenRule, matches};

/// The claims of a JSON Web Token (RFC 7519).
pub type Claims = Map<String, Value>;

/// How far the clocks of the issuer and this node may differ, in seconds.
const CLOCKS_DIFFER_MAX: f64 = 60.0;

/// The maximum number of conditions of a rule, and the maximum length of each of its texts in bytes.
const CLAIMS_MAX: usize = 32;
const TEXT_LEN_MAX: usize = 512;

/// Claims that any user of a public CI service can have in the same form, so that they identify no project.
const ANYBODY_HAS: [&str; 20] = [
    "iss",
    "aud",
    "exp",
    "iat",
    "nbf",
    "ref",
    "ref_path",
    "ref_type",
    "ref_protected",
    "base_ref",
    "head_ref",
    "environment",
    "environment_protected",
    "deployment_tier",
    "event_name",
    "pipeline_source",
    "workflow",
    "runner_environment",
    "repository_visibility",
    "project_visibility",
];

/// Checks the issuer, the audience and the conditions of a new rule.
pub(crate) fn check_rule(rule: &TokenRule) -> Result<(), Refusal> {
    let invalid = |text: String| Refusal::invalid(text);
    if !is_trusted_url(&rule.issuer) || rule.issuer.contains(['?', '#']) {
        return Err(invalid(format!("invalid issuer `{}`: expected an `https://` URL", rule.issuer.escape_debug()))
            .hint("GitHub Actions is `https://token.actions.githubusercontent.com`; GitLab is the URL of its server"));
    }
    let texts = rule.claims.iter().flat_map(|(name, value)| [name, value]).chain([&rule.issuer, &rule.audience]);
    let mut texts = texts.filter(|it| it.is_empty() || it.len() > TEXT_LEN_MAX || it.contains(char::is_control));
    if texts.next().is_some() || rule.claims.len() > CLAIMS_MAX {
        return Err(invalid(format!(
            "a rule has up to {CLAIMS_MAX} claims, and each of its texts is one line of 1 to {TEXT_LEN_MAX} bytes"
        )));
    }
    // `repo:*` and `*/app` match the projects of every user, and `repo:acme*` those of a user with a similar name.
    let names_an_owner = |pattern: &str| match pattern.split_once('*') {
        Some((start, _)) => start.contains('/'),
        None => true,
    };
    if !rule.claims.iter().any(|(name, pattern)| !ANYBODY_HAS.contains(&name.as_str()) && names_an_owner(pattern)) {
        let text = "the rule needs a claim that identifies your project, or it would accept every user of the issuer";
        return Err(invalid(text.to_owned())
            .hint("add `--claim repository_id=ID` for GitHub Actions, or `--claim project_id=ID` for GitLab"));
    }
    Ok(())
}

/// Whether keys may be fetched from a URL: over HTTPS, or from this host.
pub fn is_trusted_url(url: &str) -> bool {
    let is_local = |rest: &str| {
        let authority = rest.split('/').next().unwrap_or(rest);
        let host = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let host = host.map_or(authority, |(host, _)| host);
        host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    };
    let is_secure = url.strip_prefix("https://").is_some_and(|rest| !rest.is_empty());
    !url.contains([' ', '@']) && (is_secure || url.strip_prefix("http://").is_some_and(is_local))
}

/// Whether a token claims to come from a rule's issuer. Users often write an issuer with or without a final `/`.
pub fn is_from(issuer: &str, claims: &Claims) -> bool {
    claims
        .get("iss")
        .and_then(Value::as_str)
        .is_some_and(|iss| iss.trim_end_matches('/') == issuer.trim_end_matches('/'))
}

/// Checks that a token is valid now. The error is a message for its sender.
pub fn check_time(claims: &Claims, now: Wall) -> Result<(), String> {
    let (time, now) = (|name: &str| claims.get(name).and_then(Value::as_f64), now.0 as f64 / 1e3);
    match time("exp") {
        None => Err("the OIDC token has no expiry time".to_owned()),
        Some(expires) if expires + CLOCKS_DIFFER_MAX <= now => Err("the OIDC token has expired".to_owned()),
        _ if time("nbf").is_some_and(|from| from - CLOCKS_DIFFER_MAX > now) => {
            Err("the OIDC token is not valid yet: compare the clocks of the node and the issuer".to_owned())
        }
        _ => Ok(()),
    }
}

/// The name of the first claim that does not satisfy a rule.
pub fn unmet<'a>(rule: &'a TokenRule, claims: &Claims) -> Option<&'a str> {
    if !is_from(&rule.issuer, claims) {
        return Some("iss");
    }
    if !values(claims, "aud").contains(&rule.audience) {
        return Some("aud");
    }
    let is_met = |name: &str, pattern: &str| values(claims, name).iter().any(|value| matches(pattern, value));
    rule.claims.iter().find(|(name, pattern)| !is_met(name, pattern)).map(|(name, _)| name.as_str())
}

/// The values of a claim as text. A list has several. `a/b` names the member `b` of an object `a`.
pub fn values(claims: &Claims, name: &str) -> Vec<String> {
    let nested = || {
        let (outer, inner) = name.split_once('/')?;
        claims.get(outer)?.pointer(&format!("/{inner}"))
    };
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match claims.get(name).or_else(nested) {
        Some(Value::Array(list)) => list.iter().filter_map(text).collect(),
        value => value.and_then(text).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use narun_crdt::access::{Grant, Right};

    use super::*;

    fn rule(issuer: &str, claims: &[(&str, &str)]) -> TokenRule {
        TokenRule {
            issuer: issuer.to_owned(),
            audience: "prod".to_owned(),
            claims: claims.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            grant: Grant::of(Right::Read),
            ttl_seconds: 60,
            created: Wall(0),
        }
    }

    #[test]
    fn a_rule_must_identify_a_project() {
        let is_valid = |claims: &[(&str, &str)]| check_rule(&rule("https://ci.example", claims)).is_ok();
        for claims in [[("repository_id", "7")], [("sub", "repo:acme/*")], [("repository", "acme/app")]] {
            assert!(is_valid(&claims), "{claims:?}");
        }
        assert!(!is_valid(&[]));
        for claims in [[("sub", "*")], [("sub", "repo:*")], [("sub", "repo:acme*")], [("ref", "refs/heads/main")]] {
            assert!(!is_valid(&claims), "{claims:?}");
        }
    }

    #[test]
    fn keys_come_only_over_https_or_from_this_host() {
        for url in ["https://ci.example/a", "http://127.0.0.1:80", "http://localhost/a", "http://[::1]:9"] {
            assert!(is_trusted_url(url), "{url}");
        }
        for url in ["http://ci.example", "http://localhost.example", "http://localhost:1@ci.example", "ci.example"] {
            assert!(!is_trusted_url(url), "{url}");
        }
    }

    #[test]
    fn every_condition_must_hold() {
        let rule =
            rule("https://ci.example/", &[("id", "7"), ("ref", "refs/tags/*"), ("k.io/ns", "a"), ("groups", "b")]);
        let good = json!({"iss": "https://ci.example", "aud": ["x", "prod"], "id": 7, "ref": "refs/tags/v1",
            "k.io": {"ns": "a"}, "groups": ["a", "b"]});
        let good = good.as_object().unwrap();
        assert_eq!(unmet(&rule, good), None);
        for (name, expected) in [("iss", "iss"), ("aud", "aud"), ("id", "id"), ("ref", "ref"), ("k.io", "k.io/ns")] {
            for wrong in [json!("other"), json!(null), json!([]), json!({})] {
                let mut claims = good.clone();
                claims.insert(name.to_owned(), wrong);
                assert_eq!(unmet(&rule, &claims), Some(expected));
            }
        }
    }

    #[test]
    fn a_token_is_valid_for_its_time_and_a_minute() {
        let is_valid = |claims: Value| check_time(claims.as_object().unwrap(), Wall(1_000_000)).is_ok();
        assert!(is_valid(json!({"exp": 950, "nbf": 1_050})));
        assert!(!is_valid(json!({"exp": 940})) && !is_valid(json!({"exp": 2_000, "nbf": 1_061})));
        assert!(!is_valid(json!({})) && !is_valid(json!({"exp": "2000"})));
    }
}
