//! Serves the files of the page.

use std::{io::Write, sync::OnceLock};

use axum::{
    Router,
    body::Body,
    extract::Path,
    http::{HeaderMap, HeaderValue, Response, StatusCode, header},
    response::Redirect,
    routing::get,
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use xxhash_rust::xxh3::xxh3_64;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal,)*) => {
        const FILES: &[(&str, &str)] = &[$(($name, include_str!(concat!("assets/", $name))),)*];
    };
}

files! {
    "audit.js",
    "backlog.js",
    "backups.js",
    "chart.js",
    "cluster.js",
    "condition.js",
    "console.css",
    "consumers.js",
    "dialog.js",
    "dom.js",
    "example.js",
    "expiry.js",
    "explorer.js",
    "failures.js",
    "find.js",
    "grid.js",
    "history.js",
    "index.html",
    "indexes.js",
    "item.js",
    "items.js",
    "json.js",
    "lineage.js",
    "logo.svg",
    "main.js",
    "merge.js",
    "nearest.js",
    "node.js",
    "overview.js",
    "palette.js",
    "placement.js",
    "plan.js",
    "plot.js",
    "retention.js",
    "rewind.js",
    "scrubs.js",
    "search.js",
    "selection.js",
    "settings.js",
    "sign.js",
    "signin.js",
    "snippets.js",
    "statement.js",
    "stream.js",
    "streams.js",
    "streamswitch.js",
    "table.js",
    "tables.js",
    "tail.js",
    "timeline.js",
    "transfer.js",
    "trigger.js",
    "triggers.js",
    "undo.js",
    "value.js",
    "vectors.js",
    "version.js",
}

/// The routes of the console.
pub(crate) fn routes() -> Router {
    Router::new()
        .route("/console", get(async || Redirect::permanent("/console/")))
        .route("/console/", get(async |headers: HeaderMap| file("index.html", &headers)))
        .route(
            "/console/{name}",
            get(async |Path(name): Path<String>, headers: HeaderMap| file(&name, &headers)),
        )
}

/// The files compressed with gzip, each when it is first requested.
static PACKED: [OnceLock<Bytes>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];

fn pack(text: &str) -> Bytes {
    let mut packer = GzEncoder::new(Vec::new(), Compression::best());
    packer.write_all(text.as_bytes()).expect("memory takes everything");
    Bytes::from(packer.finish().expect("memory takes everything"))
}

/// Answers with a file, or 304 if the browser has it. Browsers ask each time: the program may have been updated.
fn file(name: &str, asked: &HeaderMap) -> Response<Body> {
    let Some(at) = FILES.iter().position(|(known, _)| *known == name) else {
        return answer(StatusCode::NOT_FOUND, "text/plain", "there is no such file\n");
    };
    let text = FILES[at].1;
    let kind = match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let says = |name, what: &str| {
        asked.get(name).and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains(what))
    };
    let tag = format!("\"{:016x}\"", xxh3_64(text.as_bytes()));
    let is_packed = says(header::ACCEPT_ENCODING, "gzip");
    let mut response = match (says(header::IF_NONE_MATCH, &tag), is_packed) {
        (true, _) => answer(StatusCode::NOT_MODIFIED, kind, ""),
        (false, true) => answer(StatusCode::OK, kind, PACKED[at].get_or_init(|| pack(text)).clone()),
        (false, false) => answer(StatusCode::OK, kind, text),
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::try_from(tag).expect("digits in quotes"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if is_packed {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

fn answer(status: StatusCode, kind: &'static str, text: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    #[test]
    fn every_file_is_served_and_small() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/console/assets");
        let there = fs::read_dir(folder).expect("the folder is there");
        let there = there.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned());
        let there: BTreeSet<String> = there.collect();
        let served: BTreeSet<String> = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(there, served);
        let bytes: usize = FILES.iter().map(|(_, text)| pack(text).len()).sum();
        assert!(bytes < 150 * 1024, "{bytes} compressed bytes are too many for all pages");
    }

    #[test]
    fn nothing_comes_from_elsewhere_or_becomes_markup() {
        for (name, text) in FILES {
            for forbidden in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "document.write", " style="]
            {
                assert!(!text.contains(forbidden), "{name} has {forbidden}");
            }
            assert!(
                !text.contains("src=\"http") && !text.contains("import \"http"),
                "{name} fetches from elsewhere"
            );
        }
    }

    #[test]
    fn a_browser_that_has_a_file_is_not_sent_it_again() {
        let first = file("dom.js", &HeaderMap::new());
        assert_eq!(first.status(), StatusCode::OK);
        let mut asked = HeaderMap::new();
        asked.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        assert_eq!(file("dom.js", &asked).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(file("missing.js", &asked).status(), StatusCode::NOT_FOUND);
        assert!(
            file("index.html", &HeaderMap::new()).headers().contains_key(header::CONTENT_SECURITY_POLICY)
        );
    }
}
