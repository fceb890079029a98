//! Keeps a node's credentials current: the secret of its cluster, and its certificate for clients. Warns of certificates
//! that expire.

use std::{collections::BTreeMap, io, time::Duration};

use watertable_core::{
    catalog::{AccessCommand, Command, Rotation},
    model::id::TriggerId,
};
use watertable_net::tls::{Certificate, CertificateSource, OutOfDate, Tls, Validity, new_authority};
use watertable_runtime::write_bytes;
use watertable_wire::rpc::host_of;

use crate::node::{Error, Node};

/// How often the certificate's files are read, and the pause after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After how long a node issues itself a new certificate, ms.
const RENEW_MS: u64 = 60 * 60 * 1000;
/// How long a call that carries the old secret may be in flight.
const IN_FLIGHT: Duration = Duration::from_secs(1);
/// How often the client certificates of triggers are checked.
const TRIGGER_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often a warning about a certificate is repeated, ms.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// How long before an expiry the warnings begin, ms. The alert in `deploy/alerts.yaml` has the same threshold.
const EXPIRY_WARNING_MS: u64 = 14 * DAY_MS;

/// Takes part in rotations of the secret until the node stops.
pub(super) async fn rotate_secret(node: Node) {
    let mut catalog = node.watch_catalog();
    loop {
        let awaited = catalog.wait_for(|catalog| catalog.nodes_pending_rotation().contains(&node.id())).await;
        let Some(rotation) = awaited.ok().and_then(|catalog| catalog.rotation.clone()) else { return };
        if let Err(error) = advance_rotation(&node, rotation).await {
            tracing::debug!(%error, "could not advance the secret rotation; retrying");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn advance_rotation(node: &Node, Rotation { secret, step, .. }: Rotation) -> Result<(), Error> {
    let new = secret.0.parse().map_err(|error| Error::internal("the new secret is invalid", &error))?;
    let secrets = node.secrets().borrow().clone().after(step, new);
    node.store_secrets(secrets)
        .await
        .map_err(|error| Error::internal("the new secret cannot be stored", &error))?;
    tokio::time::sleep(IN_FLIGHT).await;
    node.command(Command::Access(AccessCommand::Rotated(node.id(), step))).await.map(drop)
}

/// Renews the certificate for clients, and warns of certificates that need an operator, until the node stops.
pub(super) async fn renew_certificate(node: Node) {
    tokio::join!(maintain_own_certificate(&node), watch_trigger_certificates(&node));
}

/// Reloads or renews the certificate for clients. After a failure, the previous one stays in use.
async fn maintain_own_certificate(node: &Node) {
    let Some(tls) = node.tls() else { return };
    let mut issued_ms = None;
    let mut last_error = None;
    let mut warnings = ExpiryWarnings::default();
    loop {
        let failure = refresh(node, tls, &mut issued_ms).await.err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != last_error) {
            tracing::warn!(error, "the certificate for clients is not renewed");
        }
        last_error = failure;
        match tls.certificate_validity().and_then(|validity| warnings.next(validity, node.machine_ms())) {
            Some(ExpiryWarning::ExpiresSoon(validity)) => {
                let expiry = validity.expiry_date();
                tracing::warn!(expiry, "the certificate for clients expires soon: replace the file of --tls");
            }
            Some(ExpiryWarning::OutOfDate(error)) => {
                tracing::error!(%error, "clients cannot connect: replace the file of --tls, or check the clock");
            }
            None => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Warns of the client certificates of triggers that expire.
async fn watch_trigger_certificates(node: &Node) {
    let mut warnings: BTreeMap<TriggerId, ExpiryWarnings> = BTreeMap::new();
    loop {
        tokio::time::sleep(TRIGGER_POLL_INTERVAL).await;
        let catalog = node.catalog();
        warnings.retain(|trigger, _| catalog.triggers.contains_key(trigger));
        for trigger in catalog.triggers.values() {
            let pem = trigger.settings.client_certificate.as_ref();
            let Some(validity) = pem.and_then(|pem| Validity::of_pem(&pem.0)) else { continue };
            match warnings.entry(trigger.id).or_default().next(validity, node.machine_ms()) {
                Some(ExpiryWarning::ExpiresSoon(validity)) => tracing::warn!(
                    trigger = %trigger.id,
                    expiry = validity.expiry_date(),
                    "a trigger's client certificate expires soon: replace it with `trigger update --client-cert`"
                ),
                Some(ExpiryWarning::OutOfDate(error)) => tracing::warn!(
                    trigger = %trigger.id,
                    %error,
                    "a trigger's client certificate is not valid: replace it with `trigger update --client-cert`"
                ),
                None => {}
            }
        }
    }
}

/// What is wrong with the dates of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiryWarning {
    ExpiresSoon(Validity),
    OutOfDate(OutOfDate),
}

/// Decides when to warn of one certificate: when the warning changes, and then once a day.
#[derive(Default)]
struct ExpiryWarnings {
    last: Option<ExpiryWarning>,
    /// When `last` was logged, ms since 1970.
    logged_ms: u64,
}

impl ExpiryWarnings {
    /// The warning to log now, if any.
    fn next(&mut self, validity: Validity, now_ms: u64) -> Option<ExpiryWarning> {
        let warning = match validity.check(now_ms) {
            Err(error) => Some(ExpiryWarning::OutOfDate(error)),
            Ok(()) if validity.expires_ms - now_ms < EXPIRY_WARNING_MS => {
                Some(ExpiryWarning::ExpiresSoon(validity))
            }
            Ok(()) => None,
        };
        if warning == self.last && now_ms.abs_diff(self.logged_ms) < DAY_MS {
            return None;
        }
        self.last = warning;
        self.logged_ms = now_ms;
        warning
    }
}

async fn refresh(node: &Node, tls: &Tls, issued_ms: &mut Option<u64>) -> io::Result<()> {
    let now_ms = node.machine_ms();
    match tls.source.clone() {
        CertificateSource::Files { chain, key } => {
            let read = node.environment().blocking(move || Certificate::read(&chain, &key)).await?;
            let certificate = read.map_err(io::Error::other)?;
            if tls.replace(certificate, now_ms).map_err(io::Error::other)? {
                tracing::info!("loaded the certificate for clients");
            }
        }
        CertificateSource::Own if issued_ms.is_some_and(|ms| ms.abs_diff(now_ms) < RENEW_MS) => {}
        CertificateSource::Own => {
            node.ready().await;
            if node.catalog().authority.is_none() {
                let new = new_authority(format!("Watertable {:08x}", node.random() >> 32))
                    .map_err(io::Error::other)?;
                node.command(Command::Access(AccessCommand::Authority(new)))
                    .await
                    .map_err(io::Error::other)?;
            }
            let Some(authority) = node.catalog().authority.clone() else { return Ok(()) };
            tls.show(
                Certificate::issue(&authority, host_of(node.address()), now_ms).map_err(io::Error::other)?,
            );
            let (files, data) = (node.environment().files.clone(), node.data_dir().to_owned());
            let write = move || write_bytes(&*files, &data, "ca.pem", authority.certificate.as_bytes());
            node.environment().blocking(write).await??;
            *issued_ms = Some(now_ms);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALIDITY: Validity = Validity { begins_ms: 10 * DAY_MS, expires_ms: 100 * DAY_MS };

    #[test]
    fn warnings_begin_two_weeks_before_the_expiry_and_are_repeated_daily() {
        let mut warnings = ExpiryWarnings::default();
        let soon = Some(ExpiryWarning::ExpiresSoon(VALIDITY));
        assert_eq!(warnings.next(VALIDITY, 86 * DAY_MS), None);
        assert_eq!(warnings.next(VALIDITY, 86 * DAY_MS + 1), soon);
        assert_eq!(warnings.next(VALIDITY, 87 * DAY_MS), None);
        assert_eq!(warnings.next(VALIDITY, 87 * DAY_MS + 1), soon);
    }

    #[test]
    fn an_expiry_is_logged_at_once_and_a_renewal_ends_the_warnings() {
        let mut warnings = ExpiryWarnings::default();
        assert_eq!(warnings.next(VALIDITY, 100 * DAY_MS), Some(ExpiryWarning::ExpiresSoon(VALIDITY)));
        let expired = OutOfDate::Expired { at_ms: 100 * DAY_MS };
        assert_eq!(warnings.next(VALIDITY, 100 * DAY_MS + 1), Some(ExpiryWarning::OutOfDate(expired)));
        let renewed = Validity { expires_ms: 200 * DAY_MS, ..VALIDITY };
        assert_eq!(warnings.next(renewed, 102 * DAY_MS), None);
    }
}
