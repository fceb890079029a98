//! The dates of certificates.

use std::time::{Duration, UNIX_EPOCH};

use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_cert::{der::Decode, time::Time};

/// The time in which all certificates of a chain are valid. Both ends are included (RFC 5280, 4.1.2.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The latest `notBefore` of the chain, ms since 1970.
    pub begins_ms: u64,
    /// The earliest `notAfter` of the chain, ms since 1970.
    pub expires_ms: u64,
}

/// Why a chain is not valid now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutOfDate {
    /// One of its certificates has expired.
    #[error("the certificate, or one in its chain, expired on {}", date(*at_ms))]
    Expired {
        /// When, ms since 1970.
        at_ms: u64,
    },
    /// One of its certificates is valid only later.
    #[error("the certificate, or one in its chain, is not valid before {}", date(*from_ms))]
    NotYetValid {
        /// From when, ms since 1970.
        from_ms: u64,
    },
}

impl Validity {
    /// The validity of the certificates in a PEM text; `None` if no certificate has dates that can be read.
    pub fn of_pem(pem: &str) -> Option<Self> {
        let pem = pem.replace('\u{feff}', "");
        let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
        Self::of_chain(&chain)
    }

    /// Skips certificates that cannot be parsed: the parser is stricter than many clients are.
    pub(super) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        chain.iter().filter_map(Self::of_certificate).reduce(Self::intersect)
    }

    fn of_certificate(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = x509_cert::Certificate::from_der(der).ok()?;
        let dates = certificate.tbs_certificate().validity();
        let to_ms = |time: Time| time.to_unix_duration().as_secs() * 1000;
        Some(Self { begins_ms: to_ms(dates.not_before), expires_ms: to_ms(dates.not_after) })
    }

    fn intersect(self, other: Self) -> Self {
        Self {
            begins_ms: self.begins_ms.max(other.begins_ms),
            expires_ms: self.expires_ms.min(other.expires_ms),
        }
    }

    /// The expiry, for people.
    pub fn expiry_date(self) -> String {
        date(self.expires_ms)
    }

    /// Checks that the chain is valid at `now_ms`, ms since 1970.
    pub fn check(self, now_ms: u64) -> Result<(), OutOfDate> {
        if now_ms > self.expires_ms {
            return Err(OutOfDate::Expired { at_ms: self.expires_ms });
        }
        if now_ms < self.begins_ms {
            return Err(OutOfDate::NotYetValid { from_ms: self.begins_ms });
        }
        Ok(())
    }
}

/// Formats a date of a certificate. Its year has four digits, as `httpdate` requires.
fn date(ms: u64) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms))
}

/// Refuses a new chain that is out of date, while the current one is valid. Otherwise there is nothing to lose.
pub(super) fn check_replacement(
    current: Option<Validity>,
    new: Option<Validity>,
    now_ms: u64,
) -> Result<(), OutOfDate> {
    match (current, new) {
        (Some(current), Some(new)) if current.check(now_ms).is_ok() => new.check(now_ms),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn days(begins: u64, expires: u64) -> Validity {
        Validity { begins_ms: begins * DAY_MS, expires_ms: expires * DAY_MS }
    }

    fn pem(validity: Validity) -> String {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let mut certificate = CertificateParams::default();
        certificate.not_before = epoch + Duration::from_millis(validity.begins_ms);
        certificate.not_after = epoch + Duration::from_millis(validity.expires_ms);
        certificate.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn a_chain_is_valid_while_all_its_certificates_are() {
        // From 2050 on, dates have another encoding.
        let leaf = pem(days(20_000, 40_000));
        let intermediate = pem(days(19_000, 20_030));
        assert_eq!(Validity::of_pem(&leaf), Some(days(20_000, 40_000)));
        assert_eq!(Validity::of_pem(&(leaf + &intermediate)), Some(days(20_000, 20_030)));
    }

    #[test]
    fn keys_and_unreadable_certificates_are_skipped() {
        let key = KeyPair::generate().unwrap().serialize_pem();
        let unreadable = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        assert_eq!(Validity::of_pem(&format!("{key}{unreadable}")), None);
        let readable = pem(days(1, 2));
        assert_eq!(Validity::of_pem(&format!("{key}{unreadable}{readable}")), Some(days(1, 2)));
    }

    #[test]
    fn both_ends_of_a_validity_are_included() {
        let validity = Validity { begins_ms: 1000, expires_ms: 2000 };
        assert_eq!(validity.check(999), Err(OutOfDate::NotYetValid { from_ms: 1000 }));
        assert_eq!(validity.check(1000), Ok(()));
        assert_eq!(validity.check(2000), Ok(()));
        assert_eq!(validity.check(2001), Err(OutOfDate::Expired { at_ms: 2000 }));
    }

    #[test]
    fn only_a_valid_chain_replaces_a_valid_one() {
        let check = |current, new| check_replacement(current, new, 10 * DAY_MS);
        let valid = Some(days(5, 15));
        let expired = Some(days(1, 9));
        let early = Some(days(11, 20));
        assert_eq!(check(valid, expired), Err(OutOfDate::Expired { at_ms: 9 * DAY_MS }));
        assert_eq!(check(valid, early), Err(OutOfDate::NotYetValid { from_ms: 11 * DAY_MS }));
        assert_eq!(check(valid, Some(days(9, 11))), Ok(()), "the new one may expire sooner");
        assert_eq!(check(None, expired), Ok(()), "a node starts with what it has");
        assert_eq!(check(expired, early), Ok(()));
    }
}
