//! Removes unknown query keys on the routes of release 0.4.0, which ignored such keys. Pure.
//!
//! The query types reject unknown keys. A request that makes a change keeps a key that resembles a known key, so that
//! the request is still rejected: ignoring `keepdata=true` would delete data.

use axum::extract::Query;
use axum::http::{Method, Uri};
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

/// The paths of release 0.4.0.
const PATHS: &[&str] = &[
    "/v1/version",
    "/v1/status",
    "/v1/stop",
    "/v1/nodes",
    "/v1/nodes/{name}",
    "/v1/leave",
    "/v1/nodes/{name}/labels",
    "/v1/nodes/{name}/drain",
    "/v1/nodes/{name}/uncordon",
    "/v1/nodes/{name}/wait",
    "/v1/services",
    "/v1/services/{name}",
    "/v1/services/{name}/history",
    "/v1/services/{name}/wait",
    "/v1/services/{name}/usage",
    "/v1/services/{name}/scale",
    "/v1/services/{name}/stop",
    "/v1/services/{name}/start",
    "/v1/services/{name}/restart",
    "/v1/cron/{name}/history",
    "/v1/cron/{name}/run",
    "/v1/cron/{name}/pause",
    "/v1/cron/{name}/resume",
    "/v1/ledger",
    "/v1/images",
    "/v1/blobs",
    "/v1/blobs/{hash}",
    "/v1/tickets",
    "/v1/tickets/{id}",
    "/v1/logs",
];

/// A URI with the query to decode as `T`, or `None` if the query must be decoded unchanged. `route` is the path in the
/// route table.
pub(super) fn without_unknown_keys<T: DeserializeOwned>(method: &Method, route: &str, uri: &Uri) -> Option<Uri> {
    let query = uri.query().filter(|_| PATHS.contains(&route))?;
    let known = keys_of::<T>()?;
    let is_kept =
        |key: &str| known.contains(&key) || (!method.is_safe() && known.iter().any(|one| resembles(key, one)));
    let Query(decoded) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).zip(&decoded);
    let kept: Vec<&str> = pairs.filter(|(_, (key, _))| is_kept(key)).map(|(pair, _)| pair).collect();
    format!("/?{}", kept.join("&")).parse().ok()
}

/// The keys of a query that `T` does not have.
pub(crate) fn unknown_keys<T: DeserializeOwned>(uri: &Uri) -> Vec<String> {
    let (Some(known), Ok(Query(pairs))) = (keys_of::<T>(), Query::<Vec<(String, String)>>::try_from_uri(uri)) else {
        return Vec::new();
    };
    pairs.into_iter().map(|(key, _)| key).filter(|key| !known.contains(&key.as_str())).collect()
}

/// Whether `key` differs from `known` only in letter case, separators and a few typos.
fn resembles(key: &str, known: &str) -> bool {
    let letters = |text: &str| text.to_lowercase().replace(['_', '-'], "");
    strsim::osa_distance(&letters(key), &letters(known)) <= known.len() / 3
}

/// The field names of a struct, or `None` if `T` is not decoded as a struct.
fn keys_of<T: DeserializeOwned>() -> Option<&'static [&'static str]> {
    let mut keys = None;
    // Decoding always fails, after it has recorded the names.
    drop(T::deserialize(KeyRecorder(&mut keys)));
    keys
}

struct KeyRecorder<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for KeyRecorder<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some(fields);
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use narun_core::refusal::Refusal;

    use super::PATHS;
    use crate::server::routes::routes;
    use crate::testing::{Api, view};

    #[test]
    fn every_route_of_0_4_0_still_exists() {
        let routes = routes();
        for path in PATHS {
            assert!(routes.iter().any(|route| route.path == *path), "{path}");
        }
    }

    #[test]
    fn unknown_keys_are_listed() {
        let uri = "/v1/logs?service=web&%61pp=web".parse().unwrap();
        assert_eq!(super::unknown_keys::<narun_client::wire::Logs>(&uri), ["service"]);
    }

    #[tokio::test]
    async fn routes_of_0_4_0_ignore_unknown_query_keys() {
        let api = Api::start(view(), |_| Err(Refusal::not_found("nothing is there"))).await;
        let status = async |request: &str| api.raw(&format!("{request} HTTP/1.0\r\nhost: n\r\n\r\n")).await.0;
        assert_eq!(status("GET /v1/logs?_=1&&%61pp=web&x&grep=a%26b").await, 200);
        let query = api.queries.lock().remove(0);
        assert_eq!((query.service.unwrap().as_str(), query.grep.as_deref()), ("web", Some("a&b")));
        for request in [
            "GET /v1/logs?tial=1",
            "GET /v1/nodes?x=1",
            "GET /v1/services?x=1",
            "GET /v1/nodes/n9/wait?timeout_ms=1&x=1",
            "GET /v1/services/none/wait?revision=1&timeout_ms=1&x=1",
            "GET /v1/cron/none/history?x=1",
            "DELETE /v1/services/web?x=1",
            "DELETE /v1/nodes/n2?x=1",
            "POST /v1/leave?x=1",
        ] {
            assert_ne!(status(request).await, 400, "{request}");
        }
        for request in ["DELETE /v1/services/web?keepData=true", "POST /v1/leave?froce=true", "GET /v1/jobs?x=1"] {
            assert_eq!(status(request).await, 400, "{request}");
        }
    }
}
