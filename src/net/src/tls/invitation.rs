//! Tokens with which nodes join a cluster: `wt1-`, then in URL-safe base64:
//!
//! | bytes | field |
//! |---|---|
//! | 8 | when it expires, ms since 1970, big-endian |
//! | 32 | the public key of the cluster's authority: the new node shows the token to nobody else |
//! | 32 | HMAC-SHA-256 of `invitation` and the first field, under the cluster's secret |

use std::{fmt, str::FromStr, sync::Arc};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::hmac;
use serde::{Deserialize, Serialize};
use watertable_wire::rpc::{Connector, Secret, Secrets, SecureConnector};

use super::nodes::{PublicKey, connector_to, mac_key};

const PREFIX: &str = "wt1-";

/// A token with which nodes may join for a while. It is never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Invitation {
    expires_ms: u64,
    authority: PublicKey,
    proof: [u8; 32],
}

/// Why a token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvitationError {
    /// It does not parse.
    #[error("this is not a whole token of `watertable cluster invite`")]
    Malformed,
    /// It was made with another secret.
    #[error("the token is of another cluster, or older than the last rotation of this cluster's secret")]
    Foreign,
    /// Its time is over.
    #[error("the token has expired: make another with `watertable cluster invite`")]
    Expired,
}

fn signed_text(expires_ms: u64) -> Vec<u8> {
    [&b"invitation"[..], &expires_ms.to_be_bytes()].concat()
}

impl Invitation {
    /// The header that carries it.
    pub const HEADER: &str = "watertable-invitation";

    /// An invitation to the cluster with this secret; `expires_ms`: since 1970.
    pub fn new(secret: &Secret, expires_ms: u64) -> Self {
        let proof = hmac::sign(&mac_key(secret), &signed_text(expires_ms));
        let proof = proof.as_ref().try_into().expect("SHA-256 has 32 bytes");
        Self { expires_ms, authority: PublicKey::of(secret), proof }
    }

    /// Checks that it is valid in the cluster with these secrets.
    pub fn verify(&self, secrets: &Secrets, now_ms: u64) -> Result<(), InvitationError> {
        let text = signed_text(self.expires_ms);
        if !secrets.all().any(|secret| hmac::verify(&mac_key(secret), &text, &self.proof).is_ok()) {
            return Err(InvitationError::Foreign);
        }
        if now_ms < self.expires_ms { Ok(()) } else { Err(InvitationError::Expired) }
    }

    /// Connects to nodes of the cluster that has made it, and to nobody else.
    pub fn connector(&self, below: Arc<dyn Connector>) -> SecureConnector {
        connector_to(self.authority, below)
    }
}

impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let parse = || {
            let bytes = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
            let (expires_ms, rest) = bytes.split_first_chunk()?;
            let (authority, proof) = rest.split_first_chunk()?;
            let expires_ms = u64::from_be_bytes(*expires_ms);
            Some(Self { expires_ms, authority: PublicKey(*authority), proof: proof.try_into().ok()? })
        };
        parse().ok_or(InvitationError::Malformed)
    }
}

impl TryFrom<String> for Invitation {
    type Error = InvitationError;

    fn try_from(text: String) -> Result<Self, InvitationError> {
        text.parse()
    }
}

impl From<Invitation> for String {
    fn from(Invitation { expires_ms, authority, proof }: Invitation) -> Self {
        let bytes = [&expires_ms.to_be_bytes()[..], &authority.0, &proof].concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(token)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_is_valid_in_one_cluster_until_it_expires() {
        let secrets = Secrets::from(Secret::of([1; 4]));
        let text = String::from(Invitation::new(&secrets.current, 1000));
        let invitation: Invitation = text.parse().unwrap();
        assert_eq!(invitation.verify(&secrets, 999), Ok(()));
        assert_eq!(invitation.verify(&secrets, 1000), Err(InvitationError::Expired));
        assert_eq!(invitation.verify(&Secret::of([2; 4]).into(), 0), Err(InvitationError::Foreign));
        assert_eq!(
            Invitation { expires_ms: 2000, ..invitation }.verify(&secrets, 0),
            Err(InvitationError::Foreign)
        );
        assert_eq!(text[..text.len() - 4].parse::<Invitation>(), Err(InvitationError::Malformed));
    }
}
