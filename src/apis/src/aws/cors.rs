//! Which web pages may use a node.
//!
//! A browser runs pages of the whole internet, also next to a node that has no access keys, or only one that is easy to guess. Two
//! headers reveal a foreign page. `Origin`: browsers add it to requests to another address, and pages cannot change it.
//! `Host`: it has the attacker's name if a page lets its own name resolve to this machine (DNS rebinding).
//!
//! Allowed are the node's own pages, those of the browser's machine, and those whose origin is listed in `--cors`. With access keys
//! `Host` is not checked, because clients reach the node by names that it does not know.
//!
//! Sources: Fetch Standard, "CORS protocol"; Fetch Metadata Request Headers.

use axum::http::{HeaderMap, HeaderName, header};
use watertable_engine::node::Node;

/// The value of `--cors` that allows every page.
const ANY: &str = "*";
static FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Whether a request may use this node as far as web pages are concerned.
pub(crate) fn allows(node: &Node, headers: &HeaderMap) -> bool {
    let own = node.catalog().access_keys.is_empty().then(|| node.address());
    is_allowed(headers, own, node.cors())
}

/// Whether a request comes from an allowed web page or from none. `own`: this node's address, if `Host` is to be checked.
fn is_allowed(headers: &HeaderMap, own: Option<&str>, allowed: &[String]) -> bool {
    let text = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text(&header::HOST).unwrap_or_default();
    if allowed.iter().any(|allowed| allowed == ANY) {
        return true;
    }
    match text(&header::ORIGIN) {
        Some(origin) if allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin)) => true,
        _ if own.is_some_and(|own| !is_near(host, own)) => false,
        // A proxy may have changed `Host`, but no page can set this header.
        _ if text(&FETCH_SITE) == Some("same-origin") => true,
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
    fn with_access_keys_any_host_is_allowed_but_no_foreign_origin() {
        let is_allowed = |pairs: &[(&'static str, &'static str)]| {
            let pairs = pairs
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            super::is_allowed(&pairs.collect(), None, &[])
        };
        let host = ("host", "db.example.com");
        assert!(is_allowed(&[host]) && is_allowed(&[host, ("origin", "https://db.example.com")]));
        assert!(is_allowed(&[
            host,
            ("origin", "https://proxy.example.com"),
            ("sec-fetch-site", "same-origin")
        ]));
        assert!(!is_allowed(&[host, ("origin", "https://page.example"), ("sec-fetch-site", "cross-site")]));
    }

    #[test]
    fn foreign_pages_are_recognized_by_origin_and_host() {
        let is_allowed = |host: &str, more: &[(&'static str, &str)], allowed: &str| {
            let all = [&[("host", host)], more].concat();
            let pairs = all.into_iter().map(|(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a header"))
            });
            super::is_allowed(&pairs.collect(), Some("db.example:8000"), &[allowed.to_owned()])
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
