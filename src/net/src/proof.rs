//! Makes another node prove that it knows the cluster's secret, before a connection without TLS carries that secret.
//!
//! Otherwise whatever listens at the address of a dead member would be sent the secret. A connection begins with:
//!
//! | From | Bytes |
//! |---|---|
//! | the node that dials | [`CHALLENGE_MARK`]; 32 random bytes; the length of its cluster's id, in one byte; that id |
//! | the other | the number of its secrets, in one byte; for each, the HMAC-SHA256 of the random bytes |
//!
//! This does not stop a listener that passes the challenge on to a live node, or that reads the network. TLS does.
//!
//! The id tells a node that the members of another cluster expect one of theirs at its address. A node that joins sends none.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use ring::hmac;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::watch,
};
use watertable_wire::rpc::{Connector, Io, Secret, Secrets};

/// The first byte of a challenge. No request of HTTP, handshake of TLS or link begins with it.
pub const CHALLENGE_MARK: u8 = 0xf8;
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;
/// Keeps a proof apart from all other uses of the secret.
const PURPOSE: &[u8] = b"proof of a peer|";

/// Random numbers.
pub type Random = Arc<dyn Fn() -> u64 + Send + Sync>;

/// What the node that dials sends.
pub struct Challenge {
    nonce: [u8; NONCE_BYTES],
    /// The id of the cluster that it says it is in. Anybody can say so.
    pub cluster_id: String,
}

impl Challenge {
    fn new(cluster_id: &str, random: &Random) -> Self {
        let mut nonce = [0; NONCE_BYTES];
        nonce.as_chunks_mut().0.iter_mut().for_each(|word| *word = random().to_le_bytes());
        let cluster_id = cluster_id[..cluster_id.floor_char_boundary(u8::MAX.into())].to_owned();
        Self { nonce, cluster_id }
    }

    /// Reads it, from its mark on. The caller limits the time.
    pub async fn read(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let _mark = io.read_u8().await?;
        let mut nonce = [0; NONCE_BYTES];
        io.read_exact(&mut nonce).await?;
        let mut cluster_id = vec![0; io.read_u8().await?.into()];
        io.read_exact(&mut cluster_id).await?;
        Ok(Self { nonce, cluster_id: String::from_utf8(cluster_id).map_err(io::Error::other)? })
    }

    /// Sends the proofs of these secrets.
    pub async fn answer(&self, io: &mut (impl AsyncWrite + Unpin), secrets: &[Secret]) -> io::Result<()> {
        let mut answer = vec![u8::try_from(secrets.len()).expect("a node has at most two secrets")];
        for secret in secrets {
            answer.extend_from_slice(hmac::sign(&key_of(secret), &self.signed()).as_ref());
        }
        io.write_all(&answer).await?;
        io.flush().await
    }

    async fn send(&self, io: &mut Io) -> io::Result<()> {
        let id = self.cluster_id.as_bytes();
        io.write_all(&[&[CHALLENGE_MARK], &self.nonce[..], &[id.len() as u8], id].concat()).await?;
        io.flush().await
    }

    /// Reads the answer. Returns whether it proves the knowledge of this secret.
    async fn is_met(&self, io: &mut Io, secret: &Secret) -> io::Result<bool> {
        let count = io.read_u8().await?;
        let mut is_met = false;
        // A server that knows no challenges may answer with an error of HTTP.
        for _ in 0..if count <= 2 { count } else { 0 } {
            let mut proof = [0; PROOF_BYTES];
            io.read_exact(&mut proof).await?;
            is_met |= hmac::verify(&key_of(secret), &self.signed(), &proof).is_ok();
        }
        Ok(is_met)
    }

    fn signed(&self) -> Vec<u8> {
        [PURPOSE, &self.nonce].concat()
    }
}

fn key_of(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret.reveal().as_bytes())
}

/// Whether an error says that the other end has not met a challenge.
pub fn is_unproven(error: &(dyn std::error::Error + 'static)) -> bool {
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| inner.is::<Unproven>())
}

#[derive(Debug, thiserror::Error)]
#[error("it does not prove that it knows the secret of this cluster, so it is not sent that")]
struct Unproven;

/// Connects only to nodes that know the cluster's secret.
#[derive(Clone)]
pub struct Challenger {
    /// Makes connections without TLS.
    pub plain: Arc<dyn Connector>,
    /// Makes them with TLS, which is a proof by itself.
    pub secure: Option<Arc<dyn Connector>>,
    /// Empty for a node that joins.
    pub cluster_id: String,
    /// Those of this node.
    pub secrets: watch::Receiver<Secrets>,
    /// Whether all nodes of the cluster know challenges.
    pub is_understood: Arc<dyn Fn() -> bool + Send + Sync>,
    /// For the challenges.
    pub random: Random,
}

impl Challenger {
    async fn dial(self, address: String) -> io::Result<Io> {
        let Some(secure) = &self.secure else {
            return if (self.is_understood)() {
                self.challenge(address).await
            } else {
                self.plain.connect(address).await
            };
        };
        let connected = secure.connect(address.clone()).await;
        let is_foreign = connected.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
        if is_foreign && (self.is_understood)() {
            // Only the id in the challenge matters here.
            drop(self.challenge(address).await);
        }
        connected
    }

    async fn challenge(&self, address: String) -> io::Result<Io> {
        let mut io = self.plain.connect(address).await?;
        let challenge = Challenge::new(&self.cluster_id, &self.random);
        challenge.send(&mut io).await?;
        // The secret that this node is about to send, and no other.
        let secret = self.secrets.borrow().current.clone();
        let is_met = challenge.is_met(&mut io, &secret).await?;
        if is_met { Ok(io) } else { Err(io::Error::new(io::ErrorKind::PermissionDenied, Unproven)) }
    }
}

impl Connector for Challenger {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        Box::pin(self.clone().dial(address))
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use tokio::io::DuplexStream;

    use super::*;

    /// Gives out one connection.
    struct Once(Mutex<Option<DuplexStream>>);

    impl Connector for Once {
        fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Io>> {
            let stream = self.0.lock().take().unwrap();
            Box::pin(async { Ok(Io::new(stream)) })
        }
    }

    #[tokio::test]
    async fn only_a_node_that_knows_the_secret_is_connected_to() {
        let [own, other] = [Secret::of([1; 4]), Secret::of([2; 4])];
        let connect = async |secrets: &[&Secret]| {
            let (near, mut far) = tokio::io::duplex(1024);
            let challenger = Challenger {
                plain: Arc::new(Once(Mutex::new(Some(near)))),
                secure: None,
                cluster_id: "ours".to_owned(),
                secrets: watch::channel(own.clone().into()).1,
                is_understood: Arc::new(|| true),
                random: Arc::new(|| 7),
            };
            let answer = async {
                let challenge = Challenge::read(&mut far).await.unwrap();
                assert_eq!(challenge.cluster_id, "ours");
                challenge.answer(&mut far, &Vec::from_iter(secrets.iter().copied().cloned())).await.unwrap();
            };
            tokio::join!(challenger.connect(String::new()), answer).0
        };
        assert!(connect(&[&own]).await.is_ok() && connect(&[&other, &own]).await.is_ok());
        assert!(is_unproven(&connect(&[&other]).await.unwrap_err()));
        assert!(is_unproven(&connect(&[]).await.unwrap_err()));
    }
}
