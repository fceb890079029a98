//! The signature of a trigger's call: `t=<ms since 1970>,v1=<HMAC-SHA-256 of "t.body" in hex>`.

use base16ct::HexDisplay;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The header that has it.
pub const HEADER: &str = "x-watertable-signature";
/// By how much the time of a signature may differ from its receiver's clock, ms. So a recorded call is soon useless.
const AGE_MS_MAX: u64 = 5 * 60 * 1000;

/// The value of the header for a call.
pub fn sign(secret: &str, now_ms: u64, body: &[u8]) -> String {
    format!("t={now_ms},v1={:x}", HexDisplay(&mac_of_call(secret, now_ms, body).finalize().into_bytes()))
}

/// Errors: what is wrong with the value of the header.
pub fn verify(secret: &str, header: &str, now_ms: u64, body: &[u8]) -> Result<(), &'static str> {
    let (signed_ms, tag) = parse(header).ok_or("the signature is malformed")?;
    mac_of_call(secret, signed_ms, body)
        .verify_slice(&tag)
        .map_err(|_| "the call is signed with another secret")?;
    if signed_ms.abs_diff(now_ms) > AGE_MS_MAX {
        return Err("the time of the signature differs from this clock by more than 5 minutes");
    }
    Ok(())
}

/// A secret for one purpose, from which the original cannot be found.
pub fn derive(secret: &str, purpose: &str) -> String {
    format!("{:x}", HexDisplay(&mac(secret).chain_update(purpose).finalize().into_bytes()))
}

fn parse(header: &str) -> Option<(u64, Vec<u8>)> {
    let (time, tag) = header.strip_prefix("t=")?.split_once(",v1=")?;
    Some((time.parse().ok()?, base16ct::lower::decode_vec(tag).ok()?))
}

fn mac_of_call(secret: &str, signed_ms: u64, body: &[u8]) -> Hmac<Sha256> {
    mac(secret).chain_update(format!("{signed_ms}.")).chain_update(body)
}

fn mac(secret: &str) -> Hmac<Sha256> {
    Hmac::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_holds_for_its_secret_its_body_and_a_few_minutes() {
        let header = sign("secret", 1_000_000, b"{}");
        assert_eq!(verify("secret", &header, 1_000_000 + AGE_MS_MAX, b"{}"), Ok(()));
        assert!(verify("secret", &header, 1_000_001 + AGE_MS_MAX, b"{}").is_err());
        assert!(verify("other", &header, 1_000_000, b"{}").is_err());
        assert!(verify("secret", &header, 1_000_000, b"[]").is_err());
        assert!(verify("secret", &header.replace("t=1", "t=2"), 2_000_000, b"{}").is_err());
        assert!(verify("secret", "t=1000000,v1=", 1_000_000, b"{}").is_err());
    }
}
