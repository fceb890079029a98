//! Adds to the cryptography of TLS what libpq supports and ring does not: the curve P-521, and SHA-512 on P-256 and P-384.
//!
//! The arithmetic is that of the libraries `p256`, `p384` and `p521`. This file only fits them to the interfaces of rustls.

use std::sync::{Arc, LazyLock};

use p521::{
    PublicKey, SecretKey,
    ecdh::EphemeralSecret,
    ecdsa::{
        self, DerSignature,
        signature::{Signer as _, hazmat::PrehashVerifier},
    },
    elliptic_curve::{Generate, sec1::ToSec1Point},
    pkcs8::DecodePrivateKey,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tokio_rustls::rustls::{
    Error, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme,
    crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms},
    pki_types::{
        AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, alg_id,
    },
    sign::{Signer, SigningKey},
};
use watertable_wire::rpc::tls_provider;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;
/// The first byte of an uncompressed point, which is the only form that TLS allows.
const UNCOMPRESSED: u8 = 4;

/// The process's cryptography, with P-521 as its last choice.
pub(super) fn provider() -> Arc<CryptoProvider> {
    // rustls wants its lists of algorithms to live for ever, so they are made only once.
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = CryptoProvider::clone(&tls_provider());
        provider.kx_groups.push(&KeyExchangeGroup);
        provider.signature_verification_algorithms =
            with_added_verifiers(provider.signature_verification_algorithms);
        provider.into()
    });
    PROVIDER.clone()
}

fn with_added_verifiers(algorithms: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    type Algorithm = &'static dyn SignatureVerificationAlgorithm;
    // An authority may sign with any of these hashes. OpenSSL's default is SHA-256 on every curve.
    let of_certificates: [Algorithm; 5] = [
        &Verifier::P521Sha256,
        &Verifier::P521Sha384,
        &Verifier::P521Sha512,
        &Verifier::P384Sha512,
        &Verifier::P256Sha512,
    ];
    let mut mapping = Vec::new();
    for (scheme, known) in algorithms.mapping {
        // In TLS 1.2, a scheme names only the hash, and allows every curve. TLS 1.3 uses only a scheme's first algorithm.
        let added: Option<Algorithm> = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => Some(&Verifier::P521Sha256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => Some(&Verifier::P521Sha384),
            _ => None,
        };
        let of_scheme: Vec<Algorithm> = known.iter().copied().chain(added).collect();
        mapping.push((*scheme, &*of_scheme.leak()));
    }
    mapping.push((SCHEME, &[&Verifier::P521Sha512, &Verifier::P384Sha512, &Verifier::P256Sha512]));
    WebPkiSupportedAlgorithms {
        all: [algorithms.all, &of_certificates].concat().leak(),
        mapping: mapping.leak(),
    }
}

/// Verifies signatures by a key on one curve over one kind of hash.
#[derive(Debug)]
enum Verifier {
    P256Sha512,
    P384Sha512,
    P521Sha256,
    P521Sha384,
    P521Sha512,
}

impl Verifier {
    fn verify_hash(&self, key: &[u8], hash: &[u8], der: &[u8]) -> Result<(), ecdsa::Error> {
        match self {
            Self::P256Sha512 => {
                let signature = p256::ecdsa::Signature::from_der(der)?;
                p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
            }
            Self::P384Sha512 => {
                let signature = p384::ecdsa::Signature::from_der(der)?;
                p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
            }
            Self::P521Sha256 | Self::P521Sha384 | Self::P521Sha512 => {
                let signature = ecdsa::Signature::from_der(der)?;
                ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
            }
        }
    }
}

impl SignatureVerificationAlgorithm for Verifier {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self {
            Self::P521Sha256 => Sha256::digest(message).to_vec(),
            Self::P521Sha384 => Sha384::digest(message).to_vec(),
            Self::P256Sha512 | Self::P384Sha512 | Self::P521Sha512 => Sha512::digest(message).to_vec(),
        };
        self.verify_hash(key, &hash, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P256Sha512 => alg_id::ECDSA_P256,
            Self::P384Sha512 => alg_id::ECDSA_P384,
            Self::P521Sha256 | Self::P521Sha384 | Self::P521Sha512 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P521Sha256 => alg_id::ECDSA_SHA256,
            Self::P521Sha384 => alg_id::ECDSA_SHA384,
            Self::P256Sha512 | Self::P384Sha512 | Self::P521Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

/// A server with `ssl_ecdh_curve = secp521r1` needs this group. In TLS 1.2, so does every server whose key is on P-521.
#[derive(Debug)]
struct KeyExchangeGroup;

struct KeyExchange {
    secret: EphemeralSecret,
    public_key: Vec<u8>,
}

impl SupportedKxGroup for KeyExchangeGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = EphemeralSecret::try_generate().map_err(|_| Error::FailedToGetRandomBytes)?;
        let public_key = secret.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(KeyExchange { secret, public_key }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for KeyExchange {
    fn complete(self: Box<Self>, peer_key: &[u8]) -> Result<SharedSecret, Error> {
        if peer_key.first() != Some(&UNCOMPRESSED) {
            return Err(PeerMisbehaved::InvalidKeyShare.into());
        }
        // This also checks that the point lies on the curve.
        let peer_key = PublicKey::from_sec1_bytes(peer_key).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        let shared = self.secret.diffie_hellman(&peer_key);
        Ok(SharedSecret::from(&shared.raw_secret_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public_key
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// The key of a client certificate. `None`: the key is not on P-521.
pub(super) fn p521_signing_key(der: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let secret = match der {
        PrivateKeyDer::Pkcs8(der) => SecretKey::from_pkcs8_der(der.secret_pkcs8_der()).ok()?,
        PrivateKeyDer::Sec1(der) => SecretKey::from_sec1_der(der.secret_sec1_der()).ok()?,
        _ => return None,
    };
    Some(Arc::new(ClientKey(secret.into())))
}

#[derive(Clone, Debug)]
struct ClientKey(ecdsa::SigningKey);

impl SigningKey for ClientKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for ClientKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: DerSignature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
