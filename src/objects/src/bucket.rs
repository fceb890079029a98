//! Opens stores at their locations.

use std::{fmt, sync::Arc};

use object_store::{path::Path, prefix::PrefixStore};
use watertable_wire::rpc::Connector;

use super::{
    Location, S3Settings, ServerEncryption, Store,
    directory::Directory,
    s3::{self, Access, Features},
    standard::{Client, Keys, Standard},
};

/// A store that the operator has named.
#[derive(Clone)]
pub struct Bucket {
    /// Its objects.
    pub store: Store,
    /// Where it is.
    pub location: Location,
    s3: S3Settings,
    connector: Arc<dyn Connector>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

fn open(
    location: &Location,
    s3: &S3Settings,
    connector: &Arc<dyn Connector>,
    encryption: Option<&ServerEncryption>,
) -> Result<Store, String> {
    match location {
        Location::Directory(path) => Ok(Arc::new(Directory { path: path.clone(), guards_folders: false })),
        Location::S3(bucket, prefix) => {
            let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
            let access = Access::new(s3, connector)?;
            let preferred = s3::open(bucket, s3, &access, Features::Preferred, encryption)?;
            let plain = s3::open(bucket, s3, &access, Features::Plain, encryption)?;
            let root = prefix.parts().map(|part| format!("{}/", part.as_ref())).collect();
            let keys = Keys { bucket: Arc::new(plain.clone()), root };
            let below_prefix = |bucket| -> Client { Arc::new(PrefixStore::new(bucket, prefix.clone())) };
            Ok(Arc::new(Standard::new(below_prefix(preferred), below_prefix(plain), Some(keys))))
        }
    }
}

/// Opens the store of an archive, without touching it. Errors: the settings are wrong.
pub fn open_archive(
    location: &Location,
    s3: &S3Settings,
    connector: &Arc<dyn Connector>,
) -> Result<Store, String> {
    match location {
        Location::Directory(path) => Ok(Arc::new(Directory { path: path.clone(), guards_folders: true })),
        Location::S3(..) => open(location, s3, connector, None),
    }
}

impl Bucket {
    /// Opens it, without touching it. Errors: the settings are wrong.
    pub fn open(location: Location, s3: S3Settings, connector: Arc<dyn Connector>) -> Result<Self, String> {
        Ok(Self { store: open(&location, &s3, &connector, None)?, location, s3, connector })
    }

    /// The encryption that objects get if this one is asked for. A directory has none, and AWS encrypts all.
    pub fn encryption(&self, requested: Option<ServerEncryption>) -> Option<ServerEncryption> {
        match self.location {
            Location::Directory(_) => None,
            Location::S3(..) => {
                let of_aws = self.s3.endpoint.is_none().then_some(ServerEncryption::Aes256);
                requested.or(self.s3.encryption.clone()).or(of_aws)
            }
        }
    }

    /// Its objects, with this encryption for those that are put. Errors: a header cannot hold the name of the key.
    pub fn encrypting(&self, encryption: Option<&ServerEncryption>) -> Result<Store, String> {
        match encryption {
            Some(_) => open(&self.location, &self.s3, &self.connector, encryption),
            None => Ok(self.store.clone()),
        }
    }
}
