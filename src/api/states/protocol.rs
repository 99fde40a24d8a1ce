//! The parts of the `http` backend's protocol that the API's own routes do not have. Wiring.

use axum::extract::Request;
use axum::http::{HeaderMap, Method, Uri};
use md5::{Digest, Md5};

use narun_core::refusal::Refusal;

/// The tools send this header with every body, and narun's client never does.
const CHECKSUM: &str = "content-md5";

pub(super) fn is_from_tool(headers: &HeaderMap) -> bool {
    headers.contains_key(CHECKSUM)
}

pub(super) fn verify_checksum(headers: &HeaderMap, body: &[u8]) -> Result<(), Refusal> {
    match headers.get(CHECKSUM) {
        Some(given) if *given != data_encoding::BASE64.encode(&Md5::digest(body)) => {
            Err(Refusal::invalid("the state does not match its `Content-MD5`"))
        }
        _ => Ok(()),
    }
}

/// Turns a request with one of the protocol's default methods into the API's request for the same operation.
pub(crate) async fn translate(mut request: Request) -> Request {
    if let Some((method, uri)) = translated(request.method(), request.uri()) {
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
    }
    request
}

fn translated(method: &Method, uri: &Uri) -> Option<(Method, Uri)> {
    let (name, part) = uri.path().strip_prefix("/v1/states/")?.split_once('/')?;
    let (method, part) = match (method.as_str(), part) {
        ("LOCK", "content" | "lock") => (Method::POST, "/lock"),
        ("UNLOCK", "content" | "lock") => (Method::DELETE, "/lock"),
        ("DELETE", "content") => (Method::DELETE, ""),
        _ => return None,
    };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = format!("/v1/states/{name}{part}{query}").parse().ok();
    Some((method, Uri::from_parts(parts).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_methods_of_states_are_translated() {
        let translate = |method: &str, uri: &str| {
            translated(&method.parse().unwrap(), &uri.parse().unwrap()).map(|(method, uri)| format!("{method} {uri}"))
        };
        assert_eq!(translate("LOCK", "https://n1/v1/states/a/content").unwrap(), "POST https://n1/v1/states/a/lock");
        assert_eq!(translate("UNLOCK", "/v1/states/a/lock").unwrap(), "DELETE /v1/states/a/lock");
        assert_eq!(translate("DELETE", "/v1/states/a/content?ID=1").unwrap(), "DELETE /v1/states/a?ID=1");
        assert_eq!([translate("DELETE", "/v1/states/a/lock"), translate("LOCK", "/v1/files/a/content")], [None, None]);
    }

    #[test]
    fn a_checksum_is_optional_but_must_match() {
        let headers = HeaderMap::from_iter([(CHECKSUM.parse().unwrap(), "kAFQmDzST7DWlj99KOF/cg==".parse().unwrap())]);
        assert!(verify_checksum(&headers, b"abc").is_ok() && verify_checksum(&HeaderMap::new(), b"abd").is_ok());
        assert!(verify_checksum(&headers, b"abd").is_err());
    }
}
