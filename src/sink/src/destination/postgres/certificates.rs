//! Verifies the server certificates that libpq accepts, and that the rules of the web do not allow.
//!
//! PostgreSQL's manual has its readers make two such kinds: certificates of X.509 version 1, and self-signed ones that call
//! themselves an authority. Both name their host only in the subject's common name. All other certificates go to rustls's verifier.
//!
//! The checks here are stricter than OpenSSL's: a chain with a constraint on names, or with an unknown critical extension, is refused.

use std::net::IpAddr;

use tokio_rustls::rustls::{
    CertificateError as Fault,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{
        CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor,
        UnixTime,
    },
};
use x509_cert::{
    Version,
    der::{
        self, AnyRef, Decode, Encode, Reader, SliceReader, Tag,
        oid::{
            AssociatedOid,
            db::{rfc4519::CN, rfc5280::ID_KP_SERVER_AUTH},
        },
    },
    ext::pkix::{
        BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName, name::GeneralName,
    },
    spki::SubjectPublicKeyInfoOwned,
};

/// How many authorities may lie between a certificate and its root.
const INTERMEDIATES_MAX: u8 = 4;

pub(super) struct Certificate {
    parsed: x509_cert::Certificate,
    /// The part that the issuer has signed, as it was sent. Encoding `parsed` again would rewrite unusual dates.
    signed: Vec<u8>,
}

fn malformed(_: der::Error) -> Fault {
    Fault::BadEncoding
}

/// The encoding of a sequence without its tag and length, which is how rustls keeps names and algorithms.
fn contents(sequence: &impl Encode) -> Result<Vec<u8>, Fault> {
    let whole = sequence.to_der().map_err(malformed)?;
    Ok(AnyRef::from_der(&whole).map_err(malformed)?.value().to_vec())
}

/// Checks a signature with the first of some algorithms that fits the key.
fn verify_signature(
    key: &SubjectPublicKeyInfoOwned,
    algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> Result<(), Fault> {
    let kind = contents(&key.algorithm)?;
    let algorithm = algorithms.iter().find(|algorithm| algorithm.public_key_alg_id().as_ref() == kind);
    let verified = algorithm
        .map(|algorithm| algorithm.verify_signature(key.subject_public_key.raw_bytes(), message, signature));
    if matches!(verified, Some(Ok(()))) { Ok(()) } else { Err(Fault::BadSignature) }
}

impl Certificate {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Result<Self, Fault> {
        let parsed = x509_cert::Certificate::from_der(der).map_err(malformed)?;
        let parts = AnyRef::from_der(der).map_err(malformed)?.value();
        let signed = SliceReader::new(parts).and_then(|mut parts| parts.tlv_bytes()).map_err(malformed)?;
        Ok(Self { parsed, signed: signed.to_vec() })
    }

    fn extension<'a, T: Decode<'a, Error = der::Error> + AssociatedOid>(
        &'a self,
    ) -> Result<Option<T>, Fault> {
        Ok(self.parsed.tbs_certificate().get_extension().map_err(malformed)?.map(|(_, extension)| extension))
    }

    /// Whether rustls's verifier refuses it for its kind alone.
    pub(super) fn is_unfit_for_the_web(&self) -> bool {
        let constraints = self.extension::<BasicConstraints>().ok().flatten();
        self.parsed.tbs_certificate().version() != Version::V3
            || constraints.is_some_and(|constraints| constraints.ca)
    }

    pub(super) fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Fault> {
        Ok(self.parsed.tbs_certificate().subject_public_key_info().to_der().map_err(malformed)?.into())
    }

    /// Checks that this certificate's key has signed a message.
    pub(super) fn verify_signed(
        &self,
        algorithms: &[&'static dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Fault> {
        verify_signature(
            self.parsed.tbs_certificate().subject_public_key_info(),
            algorithms,
            message,
            signature,
        )
    }

    fn is_signed_by(
        &self,
        key: &SubjectPublicKeyInfoOwned,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<bool, Fault> {
        let kind = contents(self.parsed.signature_algorithm())?;
        let mut fitting = algorithms.all.to_vec();
        fitting.retain(|algorithm| algorithm.signature_alg_id().as_ref() == kind);
        Ok(verify_signature(key, &fitting, &self.signed, self.parsed.signature().raw_bytes()).is_ok())
    }

    fn is_signed_by_root(
        &self,
        roots: &[TrustAnchor<'_>],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<bool, Fault> {
        let issuer = contents(self.parsed.tbs_certificate().issuer())?;
        for root in roots.iter().filter(|root| *root.subject == issuer && root.name_constraints.is_none()) {
            let key = AnyRef::new(Tag::Sequence, &root.subject_public_key_info).and_then(AnyRef::decode_as);
            if self.is_signed_by(&key.map_err(malformed)?, algorithms)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks what holds for every certificate of a chain.
    fn check_alone(&self, now: UnixTime) -> Result<(), Fault> {
        const UNDERSTOOD: [der::oid::ObjectIdentifier; 4] =
            [BasicConstraints::OID, KeyUsage::OID, ExtendedKeyUsage::OID, SubjectAltName::OID];
        let signed = self.parsed.tbs_certificate();
        if now.as_secs() < signed.validity().not_before.to_unix_duration().as_secs() {
            return Err(Fault::NotValidYet);
        }
        if now.as_secs() > signed.validity().not_after.to_unix_duration().as_secs() {
            return Err(Fault::Expired);
        }
        for extension in signed.extensions().into_iter().flatten() {
            let is_unknown = extension.critical && !UNDERSTOOD.contains(&extension.extn_id);
            if is_unknown || extension.extn_id == NameConstraints::OID {
                return Err(Fault::UnhandledCriticalExtension);
            }
        }
        if self.extension::<ExtendedKeyUsage>()?.is_some_and(|usage| !usage.0.contains(&ID_KP_SERVER_AUTH)) {
            return Err(Fault::InvalidPurpose);
        }
        Ok(())
    }

    /// Whether it may sign a certificate, if so many other authorities lie between it and the server's.
    fn may_sign(&self, authorities_below: u8) -> Result<bool, Fault> {
        let is_authority = self.extension::<BasicConstraints>()?.is_some_and(|constraints| {
            constraints.ca && constraints.path_len_constraint.is_none_or(|length| authorities_below <= length)
        });
        Ok(is_authority && self.extension::<KeyUsage>()?.is_none_or(|usage| usage.key_cert_sign()))
    }

    /// Checks that one of the roots has signed it, directly or through the intermediates. A self-signed certificate must be a root.
    pub(super) fn verify_chain(
        &self,
        intermediates: &[CertificateDer<'_>],
        roots: &[TrustAnchor<'_>],
        now: UnixTime,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<(), Fault> {
        let intermediates = intermediates.iter().map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        let mut current = self;
        for authorities_below in 0..=INTERMEDIATES_MAX {
            current.check_alone(now)?;
            if current.is_signed_by_root(roots, algorithms)? {
                return Ok(());
            }
            current = current.issuer_among(&intermediates, authorities_below, algorithms)?;
        }
        Err(Fault::UnknownIssuer)
    }

    fn issuer_among<'a>(
        &self,
        candidates: &'a [Self],
        authorities_below: u8,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<&'a Self, Fault> {
        for candidate in candidates {
            let signed = candidate.parsed.tbs_certificate();
            if signed.subject() == self.parsed.tbs_certificate().issuer()
                && candidate.may_sign(authorities_below)?
                && self.is_signed_by(signed.subject_public_key_info(), algorithms)?
            {
                return Ok(candidate);
            }
        }
        Err(Fault::UnknownIssuer)
    }

    /// Whether it is that of a host, by libpq's rules. The common name counts only if no alternative name is of the host's kind.
    pub(super) fn has_name(&self, host: &ServerName<'_>) -> bool {
        let Ok(alternatives) = self.extension::<SubjectAltName>() else { return false };
        let host = host.to_str();
        let address: Option<IpAddr> = host.parse().ok();
        let mut has_own_kind = false;
        for name in alternatives.iter().flat_map(|names| &names.0) {
            let (is_own_kind, matches) = match name {
                GeneralName::DnsName(pattern) => (address.is_none(), matches_host(pattern.as_str(), &host)),
                GeneralName::IpAddress(octets) => (
                    address.is_some(),
                    address.is_some_and(|address| octets_of(address) == octets.as_bytes()),
                ),
                _ => (false, false),
            };
            if matches {
                return true;
            }
            has_own_kind |= is_own_kind;
        }
        !has_own_kind && self.common_name().is_some_and(|pattern| matches_host(pattern, &host))
    }

    fn common_name(&self) -> Option<&str> {
        let mut attributes = self.parsed.tbs_certificate().subject().iter();
        str::from_utf8(attributes.find(|attribute| attribute.oid == CN)?.value.value()).ok()
    }
}

fn octets_of(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// A pattern that begins with `*.` stands for any one label there, but for no part of an address.
fn matches_host(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => {
            host.parse::<IpAddr>().is_err() && domain.eq_ignore_ascii_case(rest)
        }
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SigningKey};

    use super::*;

    #[test]
    fn a_signature_holds_for_a_date_before_2050_with_four_digits_for_its_year() {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2060, 1, 1);
        let mut der = params.self_signed(&key).unwrap().der().to_vec();
        let year_at = der.windows(8).position(|date| date == b"20600101").unwrap();
        der[year_at..year_at + 4].copy_from_slice(b"2040");
        let signature = key.sign(&Certificate::parse(&der.as_slice().into()).unwrap().signed).unwrap();
        let signature_at = der.len() - signature.len();
        der[signature_at..].copy_from_slice(&signature);

        let certificate = Certificate::parse(&der.as_slice().into()).unwrap();
        assert!(certificate.signed.windows(8).any(|date| date == b"20400101"));
        let own_key = certificate.parsed.tbs_certificate().subject_public_key_info();
        let algorithms = watertable_wire::rpc::tls_provider().signature_verification_algorithms;
        assert!(certificate.is_signed_by(own_key, algorithms).unwrap());
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(matches_host("*.Example.com", "db.example.com") && matches_host("DB", "db"));
        for (pattern, host) in [
            ("*.example.com", "a.db.example.com"),
            ("*.example.com", "example.com"),
            ("*.0.0.1", "127.0.0.1"),
        ] {
            assert!(!matches_host(pattern, host), "{pattern} {host}");
        }
    }
}
