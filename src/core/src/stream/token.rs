//! Values as text for clients, signed with a secret of the cluster, so that they cannot be forged.
//!
//! The text is `1|<base64 of the value and its signature>`. The number names the form of the value. A new form gets a new
//! number, issued once the cluster uses a format (`model::format`) whose nodes all read it.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Serialize, de::DeserializeOwned};
use sha2::Sha256;

use crate::model::id::Timeline;

const SIGNATURE_BYTES: usize = 16;
const PREFIX: &str = "1|";

/// Writes a value as text. `purpose`: what the text is for; it is of no use for anything else.
pub fn seal(value: &impl Serialize, purpose: &str, secret: &[u8]) -> String {
    let mut bytes = postcard::to_vec(value).expect("plain values serialize");
    let signature = mac(purpose, secret, &bytes).finalize().into_bytes();
    bytes.extend_from_slice(&signature[..SIGNATURE_BYTES]);
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// Writes a position with the history that it belongs to: its timeline and its [marks](super::Mark). They come last, where older
/// versions ignore them.
pub fn seal_in(
    timeline: Timeline,
    marks: &impl Serialize,
    position: &impl Serialize,
    purpose: &str,
    secret: &[u8],
) -> String {
    seal(&(position, timeline, marks), purpose, secret)
}

/// Writes a position from before the first era, which needs no marks.
pub fn seal_unmarked(timeline: Timeline, position: &impl Serialize, purpose: &str, secret: &[u8]) -> String {
    if timeline.is_first() {
        seal(position, purpose, secret)
    } else {
        seal(&(position, timeline), purpose, secret)
    }
}

/// What [`seal_in`] has written.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened<T, M> {
    /// The position.
    pub value: T,
    /// The timeline in which it was issued.
    pub timeline: Timeline,
    /// Absent in a token of version 0.5 or earlier.
    pub marks: Option<M>,
}

/// Reads the text; `None` if this cluster did not write it for this purpose.
pub fn open<T: DeserializeOwned>(text: &str, purpose: &str, secret: &[u8]) -> Option<T> {
    open_in::<T, ()>(text, purpose, secret).map(|opened| opened.value)
}

/// Reads what [`seal_in`] has written.
pub fn open_in<T: DeserializeOwned, M: DeserializeOwned>(
    text: &str,
    purpose: &str,
    secret: &[u8],
) -> Option<Opened<T, M>> {
    let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
    let (body, signature) = bytes.split_at_checked(bytes.len().checked_sub(SIGNATURE_BYTES)?)?;
    mac(purpose, secret, body).verify_truncated_left(signature).ok()?;
    let (value, rest) = postcard::take_from_bytes(body).ok()?;
    let (timeline, rest) =
        if rest.is_empty() { (Timeline::FIRST, rest) } else { postcard::take_from_bytes(rest).ok()? };
    let marks = if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).ok()?) };
    Some(Opened { value, timeline, marks })
}

fn mac(purpose: &str, secret: &[u8], body: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of any length");
    mac.update(purpose.as_bytes());
    mac.update(b"|");
    mac.update(body);
    mac
}
