//! The secret by which the nodes of a cluster authenticate to each other.

use std::{fmt, hint::black_box, str::FromStr};

use serde::{Deserialize, Serialize};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::Interceptor,
};
use watertable_core::catalog::Rotation;

/// The secret of a cluster. Every call from node to node carries it. It is stored in files and never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Secret(MetadataValue<Ascii>);

/// Why a text is not a valid secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the secret of a cluster has 16 to 256 characters: letters, digits and signs of ASCII, no spaces")]
pub struct SecretError;

impl Secret {
    /// The header that carries it.
    pub const HEADER: &str = "watertable-cluster-secret";

    /// Makes a secret from random numbers.
    pub fn of(random: [u64; 4]) -> Self {
        let [a, b, c, d] = random;
        let text = format!("{a:016x}{b:016x}{c:016x}{d:016x}");
        text.parse().expect("these are digits")
    }

    /// Whether `given` is this secret. The time it takes does not depend on how much of it is right.
    pub fn is(&self, given: &[u8]) -> bool {
        let own = self.0.as_bytes();
        let differing = own.iter().zip(given).fold(0, |all, (own, given)| black_box(all | (own ^ given)));
        own.len() == given.len() && differing == 0
    }

    /// Adds the secret to a call.
    pub fn add_to<T>(&self, request: &mut Request<T>) {
        request.metadata_mut().insert(Self::HEADER, self.0.clone());
    }

    /// The secret as text.
    pub fn reveal(&self) -> &str {
        self.0.to_str().expect("it is made of ASCII")
    }
}

impl FromStr for Secret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let is_good = (16..=256).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        let mut value: MetadataValue<Ascii> =
            if is_good { text.parse().map_err(|_| SecretError)? } else { return Err(SecretError) };
        value.set_sensitive(true);
        Ok(Self(value))
    }
}

impl TryFrom<String> for Secret {
    type Error = SecretError;

    fn try_from(text: String) -> Result<Self, SecretError> {
        text.parse()
    }
}

impl From<Secret> for String {
    fn from(secret: Secret) -> Self {
        secret.reveal().to_owned()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The secrets that a node accepts: one, or two during a rotation (`catalog::Rotation`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The one that it presents.
    pub current: Secret,
    /// The next one, or the one before.
    pub other: Option<Secret>,
    /// The last step of a rotation that it has taken; 0: there was no rotation.
    pub step: u64,
}

impl From<Secret> for Secrets {
    fn from(current: Secret) -> Self {
        Self { current, other: None, step: 0 }
    }
}

impl Secrets {
    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.other)
    }

    /// Whether `given` is one of them.
    pub fn accept(&self, given: &[u8]) -> bool {
        self.all().any(|secret| secret.is(given))
    }

    /// The secrets after a step of the rotation to `new`. A step that was taken already changes nothing.
    pub fn after(self, step: u64, new: Secret) -> Self {
        match step % Rotation::STEPS {
            _ if step <= self.step => self,
            1 => Self { current: self.current, other: Some(new), step },
            2 => Self { current: new, other: Some(self.current), step },
            _ => Self { current: new, other: None, step },
        }
    }
}

/// Adds the secret, if there is one, to every call.
#[derive(Clone, Debug)]
pub struct Presenting(pub Option<Secret>);

impl Interceptor for Presenting {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(secret) = &self.0 {
            secret.add_to(&mut request);
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_one_step_apart_accept_each_other() {
        let (old, new) = (Secret::of([1; 4]), Secret::of([2; 4]));
        let accepts = |secrets: &Secrets, secret: &Secret| secrets.accept(secret.reveal().as_bytes());
        let mut behind = Secrets::from(old.clone());
        for step in 1..=Rotation::STEPS {
            let ahead = behind.clone().after(step, new.clone());
            assert!(accepts(&ahead, &behind.current) && accepts(&behind, &ahead.current), "step {step}");
            assert_eq!(ahead.clone().after(step, new.clone()), ahead);
            behind = ahead;
        }
        assert!(!accepts(&behind, &old));
    }

    #[test]
    fn a_secret_is_only_itself_and_not_shown() {
        let secret: Secret = "0123456789abcdef".parse().expect("long enough");
        assert!(secret.is(b"0123456789abcdef"));
        for other in ["", "0123456789abcde", "0123456789abcdeF", "0123456789abcdef0"] {
            assert!(!secret.is(other.as_bytes()), "{other}");
        }
        assert_eq!(format!("{secret:?}"), "(secret)");
        assert!("too short".parse::<Secret>().is_err() && "sixteen and spaces".parse::<Secret>().is_err());
        assert_ne!(Secret::of([1, 2, 3, 4]), Secret::of([1, 2, 3, 5]));
    }
}
