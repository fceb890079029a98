//! Compressed bodies of requests and responses.

use std::io::Read;

use axum::http::{HeaderMap, header, request::Parts};
use bytes::Bytes;
use flate2::{
    Compression,
    read::{GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder},
};
use watertable_core::model::limits::REQUEST_BYTES_MAX;
use watertable_engine::node::Reservation;

use super::error::Fault;

/// Whether the headers say that the body is compressed.
pub(crate) fn is_compressed(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_ENCODING).is_some_and(|name| !name.is_empty() && name != "identity")
}

/// Decompresses a body.
pub(crate) fn decompress(parts: &Parts, received: Bytes) -> Result<Bytes, Fault> {
    let encoding =
        parts.headers.get(header::CONTENT_ENCODING).map(|name| name.as_bytes().to_ascii_lowercase());
    let decompressed = match encoding.as_deref() {
        None | Some(b"identity" | b"") => return Ok(received),
        Some(b"gzip" | b"x-gzip") => read_bounded(MultiGzDecoder::new(&*received))?,
        Some(b"deflate") => read_bounded(ZlibDecoder::new(&*received))?,
        Some(_) => return Err(Fault::Encoding),
    };
    if let Some(share) = parts.extensions.get::<Reservation>() {
        share.grow(decompressed.len())?;
    }
    Ok(decompressed)
}

fn read_bounded(compressed: impl Read) -> Result<Bytes, Fault> {
    let mut decompressed = Vec::new();
    let read = compressed.take(REQUEST_BYTES_MAX as u64 + 1).read_to_end(&mut decompressed);
    read.map_err(|_| Fault::Encoding)?;
    match decompressed.len() {
        0 => Err(Fault::Encoding),
        bytes if bytes > REQUEST_BYTES_MAX => Err(Fault::TooLarge),
        _ => Ok(decompressed.into()),
    }
}

/// How a response is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Gzip,
    Deflate,
}

impl Encoding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    pub(crate) fn compress(self, body: &[u8]) -> Vec<u8> {
        let mut compressed = Vec::with_capacity(body.len() / 4);
        let level = Compression::fast();
        let read = match self {
            Self::Gzip => GzEncoder::new(body, level).read_to_end(&mut compressed),
            Self::Deflate => ZlibEncoder::new(body, level).read_to_end(&mut compressed),
        };
        read.expect("memory can be read");
        compressed
    }
}

/// The best compression a client accepts. Source: RFC 9110, 12.5.3.
pub(crate) fn accepted(headers: &HeaderMap) -> Option<Encoding> {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter();
    let values = values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    let mut best = None;
    for value in values {
        let (name, parameters) = value.split_once(';').unwrap_or((value, ""));
        let encoding = match name.trim().to_ascii_lowercase().as_str() {
            "gzip" | "x-gzip" | "*" => Encoding::Gzip,
            "deflate" => Encoding::Deflate,
            _ => continue,
        };
        let quality = parameters.split(';').find_map(|parameter| parameter.trim().strip_prefix("q="));
        let quality = quality.map_or(Some(1.0), |quality| quality.trim().parse().ok());
        let quality: f32 = quality.unwrap_or(0.0);
        if quality > 0.0 && best.is_none_or(|(known, _)| quality > known) {
            best = Some((quality, encoding));
        }
    }
    best.map(|(_, encoding)| encoding)
}

#[cfg(test)]
#[path = "compression_test.rs"]
mod tests;
