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
        self, AnyRef, Decode, Encode, Tag,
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

pub(super) struct Certificate(x509_cert::Certificate);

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
        x509_cert::Certificate::from_der(der).map(Self).map_err(malformed)
    }

    fn extension<'a, T: Decode<'a, Error = der::Error> + AssociatedOid>(
        &'a self,
    ) -> Result<Option<T>, Fault> {
        Ok(self.0.tbs_certificate().get_extension().map_err(malformed)?.map(|(_, extension)| extension))
    }

    /// Whether rustls's verifier refuses it for its kind alone.
    pub(super) fn is_unfit_for_the_web(&self) -> bool {
        let constraints = self.extension::<BasicConstraints>().ok().flatten();
        self.0.tbs_certificate().version() != Version::V3
            || constraints.is_some_and(|constraints| constraints.ca)
    }

    pub(super) fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Fault> {
        Ok(self.0.tbs_certificate().subject_public_key_info().to_der().map_err(malformed)?.into())
    }

    /// Checks that this certificate's key has signed a message.
    pub(super) fn verify_signed(
        &self,
        algorithms: &[&'static dyn SignatureVerificationAlgorithm],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Fault> {
        verify_signature(self.0.tbs_certificate().subject_public_key_info(), algorithms, message, signature)
    }

    fn is_signed_by(
        &self,
        key: &SubjectPublicKeyInfoOwned,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<bool, Fault> {
        let kind = contents(self.0.signature_algorithm())?;
        let mut fitting = algorithms.all.to_vec();
        fitting.retain(|algorithm| algorithm.signature_alg_id().as_ref() == kind);
        let signed = self.0.tbs_certificate().to_der().map_err(malformed)?;
        Ok(verify_signature(key, &fitting, &signed, self.0.signature().raw_bytes()).is_ok())
    }

    fn is_signed_by_root(
        &self,
        roots: &[TrustAnchor<'_>],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<bool, Fault> {
        let issuer = contents(self.0.tbs_certificate().issuer())?;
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
        let signed = self.0.tbs_certificate();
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
            let signed = candidate.0.tbs_certificate();
            if signed.subject() == self.0.tbs_certificate().issuer()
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
        let mut attributes = self.0.tbs_certificate().subject().iter();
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
    use super::*;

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
