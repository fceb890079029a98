//! Keeps a node's credentials current: the secret of its cluster, and its certificate for clients.

use std::{io, time::Duration};

use watertable_core::{
    catalog::{AccessCommand, Command, Rotation},
    model::format,
};
use watertable_net::tls::{Certificate, CertificateSource, Tls, new_authority};
use watertable_runtime::write_bytes;
use watertable_wire::rpc::host_of;

use crate::node::{Error, Node};

/// How often the certificate's files are read, and the pause after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After how long a node issues itself a new certificate, ms.
const RENEW_MS: u64 = 60 * 60 * 1000;
/// How long a call that carries the old secret may be in flight.
const IN_FLIGHT: Duration = Duration::from_secs(1);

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

/// Reloads or renews the certificate for clients until the node stops. After a failure, the previous one stays in use.
pub(super) async fn renew_certificate(node: Node) {
    let Some(tls) = node.tls() else { return };
    let (mut issued_ms, mut last_error) = (None, None);
    loop {
        let failure = refresh(&node, tls, &mut issued_ms).await.err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != last_error) {
            tracing::warn!(error, "the certificate for clients is not renewed");
        }
        last_error = failure;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn refresh(node: &Node, tls: &Tls, issued_ms: &mut Option<u64>) -> io::Result<()> {
    let now_ms = node.machine_ms();
    match tls.source.clone() {
        CertificateSource::Files { chain, key } => {
            let read = node.environment().blocking(move || Certificate::read(&chain, &key)).await?;
            if tls.show(read.map_err(io::Error::other)?) {
                tracing::info!("loaded the certificate for clients");
            }
        }
        CertificateSource::Own if issued_ms.is_some_and(|ms| ms.abs_diff(now_ms) < RENEW_MS) => {}
        CertificateSource::Own => {
            node.watch_catalog()
                .wait_for(|catalog| catalog.format >= format::ACCESS)
                .await
                .map_err(io::Error::other)?;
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
