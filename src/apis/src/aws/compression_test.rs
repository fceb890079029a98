//! Tests of the encodings of bodies.

use axum::http::HeaderValue;

use super::*;

fn accepts(value: &str) -> Option<Encoding> {
    let mut headers = HeaderMap::new();
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_str(value).expect("a header"));
    accepted(&headers)
}

#[test]
fn the_best_accepted_encoding_is_chosen() {
    for (value, encoding) in [
        ("identity", None),
        ("gzip", Some(Encoding::Gzip)),
        ("deflate", Some(Encoding::Deflate)),
        ("gzip;q=0", None),
        ("gzip;q=0.2, deflate;q=0.9", Some(Encoding::Deflate)),
        ("br, gzip;q=0.5", Some(Encoding::Gzip)),
        ("*", Some(Encoding::Gzip)),
        ("gzip;q=nonsense", None),
        ("", None),
    ] {
        assert_eq!(accepts(value), encoding, "{value}");
    }
    assert_eq!(accepted(&HeaderMap::new()), None);
}

#[test]
fn bodies_are_decompressed_within_bounds() {
    let body = b"{\"TableName\": \"airports\"}".repeat(1000);
    for encoding in [Encoding::Gzip, Encoding::Deflate] {
        let compressed = encoding.compress(&body);
        assert!(compressed.len() < body.len() / 10);
        let decompressed = match encoding {
            Encoding::Gzip => read_bounded(MultiGzDecoder::new(&*compressed)),
            Encoding::Deflate => read_bounded(ZlibDecoder::new(&*compressed)),
        };
        assert_eq!(decompressed.expect("it is sound"), body);
        assert!(matches!(
            read_bounded(MultiGzDecoder::new(&compressed[..compressed.len() / 2])),
            Err(Fault::Encoding)
        ));
    }
    let members = [Encoding::Gzip.compress(b"{"), Encoding::Gzip.compress(b"}")].concat();
    assert_eq!(read_bounded(MultiGzDecoder::new(&*members)).expect("two members"), &b"{}"[..]);
    let bomb = Encoding::Gzip.compress(&vec![b' '; REQUEST_BYTES_MAX + 1]);
    assert!(bomb.len() < REQUEST_BYTES_MAX / 100);
    assert!(matches!(read_bounded(MultiGzDecoder::new(&*bomb)), Err(Fault::TooLarge)));
    assert!(matches!(read_bounded(MultiGzDecoder::new(&b""[..])), Err(Fault::Encoding)));
}
