//! Master keys from a service with the API of AWS KMS. The data directory keeps its key in an [`Envelope`], which only the
//! service can open.
//!
//! If the configured name no longer opens the envelope, it is an alias that was moved. The envelope is then opened without a
//! name, since it says itself which key made it, and replaced by one of the alias's new key.

use std::{io, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use watertable_encryption::MasterKey;
use watertable_sdk::{
    Client, CredentialSource, Fault, Network, Operation, Protocol, Provider, Settings, endpoints,
};

use super::{Envelope, Environment, MasterKeys, master_key::Failure};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GenerateDataKey<'a> {
    key_id: &'a str,
    key_spec: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Generated {
    ciphertext_blob: String,
}

impl Operation for GenerateDataKey<'_> {
    const PROTOCOL: Protocol = Protocol::KMS;
    const NAME: &'static str = "GenerateDataKey";
    type Response = Generated;
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Decrypt<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key_id: Option<&'a str>,
    ciphertext_blob: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Decrypted {
    key_id: Option<String>,
    plaintext: String,
}

impl Operation for Decrypt<'_> {
    const PROTOCOL: Protocol = Protocol::KMS;
    const NAME: &'static str = "Decrypt";
    type Response = Decrypted;
}

/// A key of a service.
pub(super) struct Kms<'a> {
    client: Client,
    /// Its id, its ARN, or an alias.
    key_id: &'a str,
}

impl<'a> Kms<'a> {
    pub(super) fn new(
        url: &str,
        key_id: &'a str,
        source: &CredentialSource,
        environment: &Environment,
    ) -> io::Result<Self> {
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(io::Error::other("the URL must begin with https:// or http://"));
        }
        let settings = Settings::of_process();
        let profile = if let CredentialSource::Profile(name) = source { Some(name.as_str()) } else { None };
        let region = match endpoints::region_in(url) {
            Some(region) => Some(region.to_owned()),
            None => settings.region(profile).map_err(io::Error::other)?,
        };
        let region = region.ok_or_else(|| io::Error::other("the variable AWS_REGION is not set"))?;
        let network = Network::new(environment.connector.clone(), &settings).map_err(io::Error::other)?;
        let credentials =
            Provider::of_source(source, &settings, &network, &region).map_err(io::Error::other)?;
        // The caller repeats what fails, and says so meanwhile.
        let client = Client::new(network, &[url.to_owned()], Some(credentials), region, Duration::ZERO)
            .map_err(io::Error::other)?;
        Ok(Self { client, key_id })
    }

    /// The master key in the `stored` envelope if that is of this key; otherwise a new one. `has_former`: the operator has
    /// named another source for the key of the data directory.
    pub(crate) async fn keys(
        &self,
        stored: Option<&Envelope>,
        has_former: bool,
    ) -> Result<MasterKeys, Failure> {
        let Some(stored) = stored else { return self.generate().await };
        let unchanged = |current| MasterKeys {
            current,
            former: None,
            envelope: Some(Envelope { key_id: self.key_id.to_owned(), ..stored.clone() }),
        };
        let refusal = match self.decrypt(stored).await {
            Ok(key) => return Ok(unchanged(key)),
            Err(Failure::Permanent(refusal)) => refusal,
            Err(transient) => return Err(transient),
        };
        if stored.key_id != self.key_id {
            return self.generate().await;
        }
        let former = match self.decrypt_by_any_key(stored).await {
            Ok(former) => former,
            Err(Failure::Permanent(_)) if has_former => return self.generate().await,
            Err(Failure::Permanent(error)) => {
                return Err(
                    io::Error::other(format!("{refusal}; without the name of the key, {error}")).into()
                );
            }
            Err(transient) => return Err(transient),
        };
        match self.generate().await {
            Ok(keys) => Ok(MasterKeys { former: Some(former), ..keys }),
            Err(error) => {
                tracing::warn!(%error, key = self.key_id, "could not change to the alias's new key: the former one is still needed");
                Ok(unchanged(former))
            }
        }
    }

    /// The master key in an envelope, if that is of this key or was made under this name.
    pub(crate) async fn former(&self, stored: &Envelope) -> Result<Option<MasterKey>, Failure> {
        match self.decrypt(stored).await {
            Err(Failure::Permanent(_)) if stored.key_id == self.key_id => {
                self.decrypt_by_any_key(stored).await.map(Some)
            }
            Err(Failure::Permanent(error)) => {
                tracing::warn!(%error, key = self.key_id, "the former key does not open the data directory");
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    async fn generate(&self) -> Result<MasterKeys, Failure> {
        let ciphertext =
            self.call(&GenerateDataKey { key_id: self.key_id, key_spec: "AES_256" }).await?.ciphertext_blob;
        let envelope = Envelope { key_id: self.key_id.to_owned(), ciphertext };
        // A node that may make keys but not decrypt them would find out at its next start, when it is too late.
        Ok(MasterKeys { current: self.decrypt(&envelope).await?, former: None, envelope: Some(envelope) })
    }

    async fn decrypt(&self, envelope: &Envelope) -> Result<MasterKey, Failure> {
        let response =
            self.call(&Decrypt { key_id: Some(self.key_id), ciphertext_blob: &envelope.ciphertext }).await?;
        // A service that does not say which key it has used may have ignored the name.
        if envelope.key_id != self.key_id && response.key_id.is_none() {
            return Err(io::Error::other(format!(
                "the data directory is encrypted with {}",
                envelope.key_id
            ))
            .into());
        }
        Ok(response.key()?)
    }

    async fn decrypt_by_any_key(&self, envelope: &Envelope) -> Result<MasterKey, Failure> {
        Ok(self.call(&Decrypt { key_id: None, ciphertext_blob: &envelope.ciphertext }).await?.key()?)
    }

    async fn call<O: Operation>(&self, request: &O) -> Result<O::Response, Failure> {
        self.client.call(request).await.map_err(|fault| {
            let error = io::Error::other(format!("{} has failed: {fault}", O::NAME));
            if let Fault::Refused { .. } = fault {
                Failure::Permanent(error)
            } else {
                Failure::Transient(error)
            }
        })
    }
}

impl Decrypted {
    fn key(&self) -> io::Result<MasterKey> {
        let key = STANDARD.decode(&self.plaintext).ok().and_then(|key| key.try_into().ok());
        key.map(MasterKey).ok_or_else(|| io::Error::other("the response to Decrypt has no key of 32 bytes"))
    }
}
