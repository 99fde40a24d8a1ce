//! Serves the web UI's files unmodified. Wiring.
//!
//! The web UI uses only the API and has no rights of its own, so its files require no token.

use std::io::Write;
use std::sync::OnceLock;

use axum::extract::Path;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH,
    REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;

use narun_core::refusal::Refusal;

use crate::server::error::ApiError;

/// The web UI may run only its own scripts and contact only its own node, so program output cannot become code. Text is
/// inserted only as text, which browsers with Trusted Types enforce.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

struct File {
    name: &'static str,
    kind: &'static str,
    content: &'static [u8],
    /// Computed on first use.
    packed: OnceLock<Packed>,
}

struct Packed {
    tag: String,
    gzip: Vec<u8>,
}

macro_rules! files {
    ($($name:literal $kind:ident,)+) => {
        static FILES: [File; [$($name),+].len()] =
            [$(File { name: $name, kind: $kind, content: include_bytes!(concat!("../ui/", $name)), packed: OnceLock::new() }),+];
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

files![
    "index.html" HTML,
    "access.js" JS,
    "ansi.js" JS,
    "api.js" JS,
    "app.js" JS,
    "apps.js" JS,
    "backups.js" JS,
    "chart.js" JS,
    "command.js" JS,
    "compare.js" JS,
    "deploy.js" JS,
    "dialogs.js" JS,
    "dom.js" JS,
    "events.js" JS,
    "failure.js" JS,
    "files.js" JS,
    "forms.js" JS,
    "glance.js" JS,
    "history.js" JS,
    "icon.svg" SVG,
    "hosts.js" JS,
    "jobs.js" JS,
    "live.js" JS,
    "main.js" JS,
    "modules.js" JS,
    "nodes.js" JS,
    "notifications.js" JS,
    "now.js" JS,
    "output.js" JS,
    "palette.js" JS,
    "parts.js" JS,
    "problems.js" JS,
    "rebalance.js" JS,
    "traffic.js" JS,
    "transfers.js" JS,
    "snapshots.js" JS,
    "revisions.js" JS,
    "rollout.js" JS,
    "routes.js" JS,
    "run.js" JS,
    "schedule.js" JS,
    "schedules.js" JS,
    "secrets.js" JS,
    "service.js" JS,
    "services.js" JS,
    "settings.js" JS,
    "start.js" JS,
    "states.js" JS,
    "status.js" JS,
    "style.css" CSS,
    "targets.js" JS,
    "terminal.js" JS,
    "upgrade.js" JS,
    "words.js" JS,
    "workflows.js" JS,
];

impl File {
    fn packed(&self) -> &Packed {
        self.packed.get_or_init(|| {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
            let packed = gzip.write_all(self.content).and_then(|()| gzip.finish());
            let tag = format!("\"{}\"", &blake3::hash(self.content).to_hex()[..16]);
            Packed { tag, gzip: packed.expect("packing into memory cannot fail") }
        })
    }

    fn answer(&'static self, asked: &HeaderMap) -> Response {
        let Packed { tag, gzip } = self.packed();
        let has = |name, text: &str| {
            asked.get_all(name).iter().any(|value| value.to_str().is_ok_and(|value| value.contains(text)))
        };
        let headers = [
            (CONTENT_TYPE, self.kind),
            (ETAG, tag.as_str()),
            // Revalidate on every use, so that files of different versions are never mixed after an upgrade.
            (CACHE_CONTROL, "no-cache"),
            (VARY, "accept-encoding"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (REFERRER_POLICY, "no-referrer"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        if has(IF_NONE_MATCH, tag) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        match has(ACCEPT_ENCODING, "gzip") {
            true => (headers, [(CONTENT_ENCODING, "gzip")], gzip.as_slice()).into_response(),
            false => (headers, self.content).into_response(),
        }
    }
}

/// `GET /`
pub(crate) async fn page(asked: HeaderMap) -> Response {
    FILES[0].answer(&asked)
}

/// `GET /ui/{file}`
pub(crate) async fn file(Path(name): Path<String>, asked: HeaderMap) -> Result<Response, ApiError> {
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => Ok(file.answer(&asked)),
        None => Err(Refusal::not_found(format!("the web UI has no file `{name}`")).into()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Size budget of the compressed web UI, in bytes.
    const SIZE_MAX: usize = 140_000;

    /// Size budget of the compressed modules that the start page waits for, in bytes.
    const START_SIZE_MAX: usize = 38_000;

    /// A module that is imported but not preloaded costs a round trip, and one that is only preloaded costs its bytes.
    #[test]
    fn the_start_page_preloads_exactly_the_modules_that_it_imports() {
        let file = |name: &str| FILES.iter().find(|file| file.name == name).unwrap();
        let modules_after = |name: &str, prefix: &'static str| {
            let rests = std::str::from_utf8(file(name).content).unwrap().split(prefix).skip(1);
            rests.filter_map(|rest| rest.split('"').next()).filter(|name| name.ends_with(".js"))
        };
        let (mut imported, mut next) = (BTreeSet::new(), vec!["main.js"]);
        while let Some(name) = next.pop() {
            if imported.insert(name) {
                next.extend(modules_after(name, " from \"./"));
            }
        }
        assert_eq!(modules_after("index.html", "\"ui/").collect::<BTreeSet<_>>(), imported);
        let size: usize = imported.iter().map(|name| file(name).packed().gzip.len()).sum();
        assert!(size < START_SIZE_MAX, "{size} bytes");
    }

    #[test]
    fn the_whole_page_is_there_and_small() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../ui");
        let mut there: Vec<String> =
            folder.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        there.retain(|name| !name.ends_with(".json") && !name.ends_with(".d.ts"));
        there.sort();
        let mut served: Vec<&str> = FILES.iter().map(|file| file.name).collect();
        served.sort_unstable();
        assert_eq!(there, served);
        let size: usize = FILES.iter().map(|file| file.packed().gzip.len()).sum();
        assert!(size < SIZE_MAX, "{size} bytes");
    }

    #[test]
    fn a_file_is_sent_once_and_packed_for_those_who_can_unpack_it() {
        let asked = |pairs: &[(&'static str, &str)]| {
            pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect::<HeaderMap>()
        };
        let packed = FILES[0].answer(&asked(&[("accept-encoding", "gzip, br")]));
        assert_eq!(packed.headers()["content-encoding"], "gzip");
        assert!(packed.headers()["content-security-policy"].to_str().unwrap().contains("default-src 'none'"));
        let plain = FILES[0].answer(&asked(&[]));
        assert!(plain.status().is_success() && !plain.headers().contains_key("content-encoding"));
        let tag = plain.headers()["etag"].to_str().unwrap().to_owned();
        assert_eq!(FILES[0].answer(&asked(&[("if-none-match", &tag)])).status(), StatusCode::NOT_MODIFIED);
    }
}
