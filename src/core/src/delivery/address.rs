//! Keeps the tokens in a function's address secret.
//!
//! Many webhooks are protected only by their address: by a value in its query, or by a long random part of its path. Whoever
//! may list triggers or read the node's log must not learn these.

use xxhash_rust::xxh3::xxh3_64;

use super::InvokeProtocol;

/// What stands for a secret part. A short fingerprint follows, so that two addresses can still be told apart.
const MARKER: &str = "~hidden~";
/// The fewest letters and digits in a row that may be a token.
const TOKEN_LEN_MIN: usize = 16;
/// A run of this many lower-case letters is taken for a token, too.
const WORD_LEN_MAX: usize = 20;
/// Shorter secrets are not looked for in other texts, where they would match by chance.
const SEARCHED_LEN_MIN: usize = 6;

/// The scheme, host and port of an address. Only this is logged.
pub fn origin_of(url: &str) -> &str {
    let host_start = url.find("://").map_or(0, |scheme_end| scheme_end + "://".len());
    let host_len = url[host_start..].find(['/', '?']).unwrap_or(url.len() - host_start);
    &url[..host_start + host_len]
}

/// The address as clients see it: without the values in its query, and without the parts of its path that look like tokens.
pub fn shown_address(url: &str) -> String {
    map_secrets(url, |secret| format!("{MARKER}{:04x}", xxh3_64(secret.as_bytes()) & 0xffff))
}

/// Whether an address was copied from what clients see, so that its secrets are missing.
pub fn has_hidden_parts(url: &str) -> bool {
    url.contains(MARKER)
}

/// Removes the secrets of an address from a text, such as an error page that repeats the address.
pub fn hide_secrets_of(url: &str, text: &str) -> String {
    let mut text = text.to_owned();
    map_secrets(url, |secret| {
        if secret.len() >= SEARCHED_LEN_MIN {
            text = text.replace(secret, MARKER);
        }
        String::new()
    });
    text
}

/// Replaces each secret part of an address.
fn map_secrets(url: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let origin = origin_of(url);
    let rest = &url[origin.len()..];
    // An address with a user and a password is refused, but the refusal repeats the address.
    let origin = match origin
        .split_once("://")
        .and_then(|(scheme, authority)| Some((scheme, authority.rsplit_once('@')?)))
    {
        Some((scheme, (user, host))) => format!("{scheme}://{}@{host}", replace(user)),
        None => origin.to_owned(),
    };
    let (path, query) = rest.split_once('?').map_or((rest, None), |(path, query)| (path, Some(query)));
    // The path of the Invoke API names a function, and `Qualifier` names its version.
    let is_lambda = InvokeProtocol::of(url) == InvokeProtocol::Lambda;

    let segments = path.split('/').map(|segment| {
        if !is_lambda && looks_like_token(segment) { replace(segment) } else { segment.to_owned() }
    });
    let path = segments.collect::<Vec<_>>().join("/");
    let Some(query) = query else { return format!("{origin}{path}") };

    let parameters = query.split('&').map(|parameter| match parameter.split_once('=') {
        Some(("Qualifier", _)) if is_lambda => parameter.to_owned(),
        Some((name, value)) if !looks_like_token(name) && !value.is_empty() => {
            format!("{name}={}", replace(value))
        }
        Some(_) | None => replace(parameter),
    });
    format!("{origin}{path}?{}", parameters.collect::<Vec<_>>().join("&"))
}

/// Whether a part of an address is a UUID, or has a long run of characters that is no word.
fn looks_like_token(part: &str) -> bool {
    let runs = || part.split(|character: char| !character.is_ascii_alphanumeric());
    let is_random = |run: &str| {
        let has_digit = run.bytes().any(|byte| byte.is_ascii_digit());
        let capitals = run.bytes().filter(u8::is_ascii_uppercase).count();
        run.len() >= WORD_LEN_MAX && capitals == 0
            || run.len() >= TOKEN_LEN_MIN && (has_digit || 4 * capitals >= run.len())
    };
    // In base64 for URLs, `-` and `_` interrupt the runs.
    let count = |class: fn(&u8) -> bool| part.bytes().filter(class).count();
    let (capitals, digits) = (count(u8::is_ascii_uppercase), count(u8::is_ascii_digit));
    let is_mixed =
        count(u8::is_ascii_lowercase) > 0 && (5 * capitals >= part.len() || (capitals > 1 && digits > 0));
    if part.len() >= WORD_LEN_MAX && is_mixed {
        return true;
    }
    let lengths: Vec<usize> = runs().map(str::len).collect();
    runs().any(is_random) || lengths.windows(5).any(|lengths| lengths == [8, 4, 4, 4, 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ordinary_address_is_shown_as_it_is() {
        for url in [
            "http://localhost:8080",
            "https://example.com/api/v2/process-user-signups-2026",
            "https://example.com/processUserSignupEvents",
            "http://[::1]:9000/2015-03-31/functions/Stack1Handler9F2A77C01/invocations?Qualifier=live",
        ] {
            assert_eq!(shown_address(url), url);
        }
    }

    #[test]
    fn tokens_are_hidden_in_the_address_and_in_texts_that_repeat_it() {
        for (url, secret) in [
            ("https://example.com/hook?code=opensesame&v=2", "opensesame"),
            ("https://example.com?opensesame", "opensesame"),
            ("https://example.com/services/T01/B02/qT7xw0LmZp4RkV9sYb2NcE8u", "qT7xw0LmZp4RkV9sYb2NcE8u"),
            ("https://example.com/qTxwLmZpRkVsYbNcEuAh/send", "qTxwLmZpRkVsYbNcEuAh"),
            ("https://example.com/in/3f2b8c1e-77aa-4c0d-9e21-5b6d7e8f9a0b", "5b6d7e8f9a0b"),
            ("https://example.com/h/kq3Zt-x9Lm_2wRvB7ns-Qa", "2wRvB7ns"),
            ("https://example.com/h/qwzkfjdhsmxncbvlapoeirut", "qwzkfjdh"),
        ] {
            let shown = shown_address(url);
            assert!(shown.starts_with("https://example.com") && has_hidden_parts(&shown), "{shown}");
            assert!(!shown.contains(secret), "{shown}");
            assert!(!hide_secrets_of(url, &format!("Cannot POST {url}")).contains(secret), "{url}");
            assert_eq!(origin_of(url), "https://example.com");
        }
    }

    #[test]
    fn addresses_with_different_tokens_are_shown_differently() {
        assert_ne!(shown_address("http://host/?code=one"), shown_address("http://host/?code=two"));
    }
}
