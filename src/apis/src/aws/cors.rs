//! Which web pages may use a node without access keys.
//!
//! Such a node accepts any signature from its own machine, but a browser there runs pages of the whole internet. Two
//! headers reveal a foreign page. `Origin`: browsers add it to requests to another address, and pages cannot change it.
//! `Host`: it has the attacker's name if a page lets its own name resolve to this machine (DNS rebinding).
//!
//! Allowed are pages from this machine, including the console, and pages whose origin is listed in `--cors`. With
//! access keys there is no such check: a page without a key cannot do anything.
//!
//! Sources: Fetch Standard, "CORS protocol"; Fetch Metadata Request Headers.

use axum::http::{HeaderMap, HeaderName, header};
use watertable_engine::node::Node;

/// The value of `--cors` that allows every page.
const ANY: &str = "*";
static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Whether a request may use this node as far as web pages are concerned. If there are access keys, they alone decide.
pub(crate) fn allows(node: &Node, headers: &HeaderMap) -> bool {
    !node.catalog().access_keys.is_empty() || is_allowed(headers, node.address(), node.cors())
}

/// Whether a request comes from an allowed web page or from none. `own`: this node's address; `allowed`: origins.
fn is_allowed(headers: &HeaderMap, own: &str, allowed: &[String]) -> bool {
    let text = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text(&header::HOST).unwrap_or_default();
    if allowed.iter().any(|allowed| allowed == ANY) {
        return true;
    }
    match text(&header::ORIGIN) {
        Some(origin) if allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin)) => true,
        _ if !is_near(host, own) => false,
        Some(origin) => {
            let authority = origin.split_once("://").map(|(_, authority)| authority);
            authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host) || is_loopback(authority))
        }
        // If a page does not want to read the response, its request may have no `Origin`.
        None => text(&FETCH_SITE) != Some("cross-site"),
    }
}

/// The name or address in "host:port".
fn name(authority: &str) -> &str {
    match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => authority.rsplit_once(':').map_or(authority, |(name, _)| name),
    }
}

fn is_loopback(authority: &str) -> bool {
    let name = name(authority).to_ascii_lowercase();
    let address = name.parse::<std::net::IpAddr>();
    name == "localhost" || name.ends_with(".localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// Whether no foreign page can have this host name: it is an IP address, this node's own name, or a name without a dot,
/// as machines have in a private network.
fn is_near(host: &str, own: &str) -> bool {
    let found = name(host);
    found.eq_ignore_ascii_case(name(own))
        || !found.contains('.')
        || found.parse::<std::net::IpAddr>().is_ok()
        || is_loopback(host)
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    #[test]
    fn foreign_pages_are_recognized_by_origin_and_host() {
        let is_allowed = |host: &str, more: &[(&'static str, &str)], allowed: &str| {
            let all = [&[("host", host)], more].concat();
            let pairs = all.into_iter().map(|(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a header"))
            });
            super::is_allowed(&pairs.collect(), "db.example:8000", &[allowed.to_owned()])
        };
        for (host, origin, expected) in [
            ("127.0.0.1:8000", None, true),
            ("localhost:8000", Some("http://localhost:3000"), true),
            ("[::1]:8000", Some("http://[::1]:8000"), true),
            ("10.0.0.1:8000", Some("http://10.0.0.1:8000"), true),
            ("db.example:8000", Some("http://db.example:8000"), true),
            ("dynamodb:8000", None, true),
            ("127.0.0.1:8000", Some("https://evil.example"), false),
            ("127.0.0.1:8000", Some("http://10.0.0.9"), false),
            ("127.0.0.1:8000", Some("null"), false),
            ("127.0.0.1:8000", Some("http://localhost.evil.example"), false),
            ("evil.example:8000", Some("http://evil.example:8000"), false),
            ("evil.example:8000", None, false),
            ("127.0.0.1.evil.example", None, false),
            ("127.0.0.1:8000", Some("https://app.example"), true),
        ] {
            let more: Vec<_> = origin.map(|origin| ("origin", origin)).into_iter().collect();
            assert_eq!(is_allowed(host, &more, "https://app.example"), expected, "{host} {origin:?}");
        }
        let without_origin = [("sec-fetch-site", "cross-site")];
        assert!(!is_allowed("127.0.0.1:8000", &without_origin, "https://app.example"));
        assert!(is_allowed("evil.example", &[("origin", "https://evil.example")], "*"));
    }
}
