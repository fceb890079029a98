//! The cluster's authority, and mutual TLS between its nodes.

use std::sync::Arc;

use rcgen::{CertificateParams, Issuer, KeyPair, PKCS_ED25519, PublicKeyData, SignatureAlgorithm};
use ring::hmac;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier,
    version::TLS13,
};
use watertable_wire::rpc::{Connector, Secret, Secrets, SecureConnector, tls_client_builder, tls_provider};

use super::clients::authority_named;

/// The name in the certificates of all nodes. No machine has it (RFC 6761).
pub(super) const NAME: &str = "node.watertable.invalid";
const AUTHORITY: &str = "Watertable nodes";
/// Shortest secret of a cluster with TLS: anyone can test guesses against a certificate.
pub const SECRET_LEN_MIN: usize = 32;
/// What precedes the seed of an Ed25519 key in PKCS #8. Source: RFC 8410, 10.3.
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const SOUND: &str = "certificates are made of constants and fresh keys";

/// The public key of a cluster's authority.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PublicKey(pub [u8; 32]);

impl PublicKey {
    pub(crate) fn of(secret: &Secret) -> Self {
        Self(authority_key(secret).public_key_raw().try_into().expect("a key of Ed25519 has 32 bytes"))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// The secret as a key from which others are derived.
pub(super) fn mac_key(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret.reveal().as_bytes())
}

fn authority_key(secret: &Secret) -> KeyPair {
    let seed = hmac::sign(&mac_key(secret), b"authority");
    let document = [&PKCS8_PREFIX, seed.as_ref()].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&document.into(), &PKCS_ED25519).expect("any 32 bytes are a seed")
}

/// Trusts the authorities with these keys. Of a trust anchor only name and key count, not who has signed it.
fn roots(keys: impl Iterator<Item = PublicKey>) -> Arc<RootCertStore> {
    let anyone = Issuer::new(authority_named(AUTHORITY), KeyPair::generate_for(&PKCS_ED25519).expect(SOUND));
    let mut roots = RootCertStore::empty();
    for key in keys {
        roots.add(authority_named(AUTHORITY).signed_by(&key, &anyone).expect(SOUND).into()).expect(SOUND);
    }
    Arc::new(roots)
}

/// Both sides of TLS for a node with these secrets.
#[derive(Clone)]
pub(super) struct Mutual {
    pub secrets: Secrets,
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
}

impl Mutual {
    pub(crate) fn of(secrets: Secrets) -> Self {
        let roots = roots(secrets.all().map(PublicKey::of));
        let issuer = Issuer::new(authority_named(AUTHORITY), authority_key(&secrets.current));
        let key = KeyPair::generate_for(&PKCS_ED25519).expect(SOUND);
        let mut own = CertificateParams::new([NAME.to_owned()]).expect(SOUND);
        own.not_before = rcgen::date_time_ymd(1970, 1, 1);
        let chain = vec![own.signed_by(&key, &issuer).expect(SOUND).into()];
        let key = || PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let client = tls_client_builder().with_root_certificates(roots.clone());
        let client = client.with_client_auth_cert(chain.clone(), key()).expect(SOUND);
        // A node that joins has no certificate yet. Without one it may only ask to join (`server::access`).
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, tls_provider());
        let verifier = verifier.allow_unauthenticated().build().expect(SOUND);
        let server = ServerConfig::builder_with_provider(tls_provider());
        let server = server.with_protocol_versions(&[&TLS13]).expect(SOUND);
        let server = server.with_client_cert_verifier(verifier);
        let server = server.with_single_cert(chain, key()).expect(SOUND);
        Self { secrets, client: Arc::new(client), server: Arc::new(server) }
    }
}

/// Connects to the nodes of the cluster with this secret, as one of them.
pub fn connector_with(secret: Secret, below: Arc<dyn Connector>) -> SecureConnector {
    SecureConnector { below, config: Mutual::of(secret.into()).client, name: Some(NAME) }
}

/// Connects to the nodes of the cluster with this authority, without a certificate.
pub(super) fn connector_to(authority: PublicKey, below: Arc<dyn Connector>) -> SecureConnector {
    let config =
        tls_client_builder().with_root_certificates(roots([authority].into_iter())).with_no_client_auth();
    SecureConnector { below, config: Arc::new(config), name: Some(NAME) }
}
