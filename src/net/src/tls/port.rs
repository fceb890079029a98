//! The TLS of a running node: accepts connections, and opens those to other nodes.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::watch,
};
use tokio_rustls::{LazyConfigAcceptor, rustls::server::Acceptor};
use watertable_wire::rpc::{Connector, Io, Remote, Secrets, SecureConnector};

use super::{
    Certificate, CertificateSource, OutOfDate, Validity,
    nodes::{Mutual, NAME},
    validity::check_replacement,
};

/// The first byte of a connection with TLS: the content type of a handshake. Source: RFC 8446, 5.1.
const HANDSHAKE: u8 = 22;
/// How much is read at once. By itself, rustls would make a system call for every 4 KiB.
const READ_BYTES: usize = 32 * 1024;

/// The TLS of a node. As a [`Connector`], it connects to the other nodes.
pub struct Tls {
    /// Where the certificate for clients comes from.
    pub source: CertificateSource,
    shown: watch::Sender<Option<Certificate>>,
    secrets: watch::Receiver<Secrets>,
    mutual: Mutex<Mutual>,
    below: Arc<dyn Connector>,
}

impl Tls {
    /// Follows the node's secrets. Clients wait until there is a certificate to [`show`](Self::show).
    pub fn new(
        source: CertificateSource,
        secrets: watch::Receiver<Secrets>,
        below: Arc<dyn Connector>,
    ) -> Self {
        let mutual = Mutex::new(Mutual::of(secrets.borrow().clone()));
        Self { source, shown: watch::Sender::new(None), secrets, mutual, below }
    }

    /// Shows this certificate to the clients that connect from now on. Returns whether it is a new one.
    pub fn show(&self, certificate: Certificate) -> bool {
        let is_new = self.shown.borrow().as_ref().is_none_or(|shown| shown.chain != certificate.chain);
        if is_new {
            self.shown.send_replace(Some(certificate));
        }
        is_new
    }

    /// Like [`show`](Self::show), but keeps a valid certificate in place of one that clients would refuse at `now_ms`.
    pub fn replace(&self, certificate: Certificate, now_ms: u64) -> Result<bool, OutOfDate> {
        check_replacement(self.certificate_validity(), certificate.validity, now_ms)?;
        Ok(self.show(certificate))
    }

    /// When the chain that clients see is valid. `None`: there is none yet, or its dates cannot be read.
    pub fn certificate_validity(&self) -> Option<Validity> {
        self.shown.borrow().as_ref()?.validity
    }

    /// The earliest expiry in the chain that clients see, ms since 1970. `None`: there is no chain yet, or its dates cannot
    /// be read.
    pub fn certificate_expires_ms(&self) -> Option<u64> {
        self.certificate_validity().map(|validity| validity.expires_ms)
    }

    fn mutual(&self) -> Mutual {
        let mut mutual = self.mutual.lock();
        let secrets = self.secrets.borrow().clone();
        if mutual.secrets != secrets {
            *mutual = Mutual::of(secrets);
        }
        mutual.clone()
    }

    /// Does the handshake of an accepted connection. The caller limits its time. A connection without TLS is returned as it
    /// is, so that its requests can be refused in their own protocol.
    pub fn accept(&self, io: Io) -> BoxFuture<'_, io::Result<Io>> {
        Box::pin(async move {
            let remote = io.remote();
            let mut io = BufReader::with_capacity(READ_BYTES, io);
            if io.fill_buf().await?.first() != Some(&HANDSHAKE) {
                return Ok(Io::from(io, remote));
            }
            let begun = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
            let config = match begun.client_hello().server_name() == Some(NAME) {
                true => self.mutual().server,
                false => {
                    let mut shown = self.shown.subscribe();
                    let shown = shown.wait_for(Option::is_some).await.map_err(io::Error::other)?;
                    shown.as_ref().expect("it was waited for").config.clone()
                }
            };
            let stream = begun.into_stream(config).await?;
            let is_certified = stream.get_ref().1.peer_certificates().is_some();
            Ok(Io::from(stream, Remote { is_secure: true, is_certified, ..remote }))
        })
    }
}

impl Connector for Tls {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        SecureConnector { below: self.below.clone(), config: self.mutual().client, name: Some(NAME) }
            .connect(address)
    }
}
