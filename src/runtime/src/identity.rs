//! The identity of a node, kept as `node.json` in its data directory. Before it has one, `join.json` holds the number
//! that identifies its request to join. Other small files of the data directory are read and written here, too.

use std::{io, path::Path};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use watertable_core::model::id::NodeId;
use watertable_log::Files;
use watertable_wire::rpc::{Secret, Secrets};

use super::Environment;

/// A node's identity. Written when the node founds or joins a cluster, and when its secret changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The cluster it belongs to.
    pub cluster_id: String,
    /// Its id there.
    pub node: NodeId,
    /// The secret by which the nodes of a cluster recognise each other; absent in files of version 0.1, which
    /// refuses the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// All its secrets, once the cluster has begun to rotate them. `secret` is the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Secrets>,
}

const FILE: &str = "node.json";
const JOINING: &str = "join.json";

impl Identity {
    /// The identity of a node with these secrets.
    pub fn new(cluster_id: String, node: NodeId, secrets: Secrets) -> Self {
        Self {
            cluster_id,
            node,
            secret: Some(secrets.current.clone()),
            rotated: (secrets.step > 0).then_some(secrets),
        }
    }

    /// Whether a directory is that of a node.
    pub fn exists(environment: &Environment, data: &Path) -> bool {
        environment.files.open(&data.join(FILE)).is_ok()
    }

    /// The identity of a data directory, if it has one.
    pub fn load(environment: &Environment, data: &Path) -> io::Result<Option<Self>> {
        let (files, path) = (&*environment.files, data.join(FILE));
        let Some(encryption) = &environment.encryption else { return read(files, &path) };
        let Some(sealed) = read::<String>(files, &path)? else { return Ok(None) };
        let plain =
            encryption.open_text(FILE, &sealed).ok_or_else(|| io::Error::other("it does not decrypt"))?;
        Ok(serde_json::from_slice(&plain)?)
    }

    /// Writes the identity, durably and whole or not at all. It is encrypted if the data are: a stolen disk must not open
    /// the running cluster.
    pub fn save(&self, environment: &Environment, data: &Path) -> io::Result<()> {
        let files = &*environment.files;
        match &environment.encryption {
            Some(encryption) => {
                write(files, data, FILE, &encryption.seal_text(FILE, &serde_json::to_vec(self)?))
            }
            None => write(files, data, FILE, self),
        }
    }
}

/// The number that marks all requests to join from this data directory as the same one: a node that dies before it gets
/// the answer does not join twice. `fresh` is stored and returned if there is none yet.
pub fn nonce(files: &dyn Files, data: &Path, fresh: u64) -> io::Result<u64> {
    if let Some(nonce) = read(files, &data.join(JOINING))? {
        return Ok(nonce);
    }
    write(files, data, JOINING, &fresh)?;
    Ok(fresh)
}

/// Reads a file of JSON; `None` if it does not exist.
pub fn read<T: DeserializeOwned>(files: &dyn Files, path: &Path) -> io::Result<Option<T>> {
    let file = match files.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let length = usize::try_from(file.length()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_at(0, &mut bytes)?;
    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display())))
}

/// Whether an error of [`read`] means that the content of the file is lost, so that another try would not help.
pub fn is_damaged_file(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || watertable_platform::is_bad_sector(error)
}

/// Writes a value as JSON, as [`write_bytes`] does.
pub fn write(files: &dyn Files, data: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    write_bytes(files, data, name, &serde_json::to_vec_pretty(value)?)
}

/// Writes a small file, durably and whole or not at all.
pub fn write_bytes(files: &dyn Files, data: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let fresh = data.join(format!("{name}.new"));
    if files.open(&fresh).is_ok() {
        files.remove(&fresh)?;
    }
    let file = files.create(&fresh)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    files.rename(&fresh, &data.join(name))?;
    files.sync_dir(data)
}

#[cfg(test)]
mod tests {
    use watertable_log::{Crash, MemoryFiles};

    use super::*;

    #[test]
    fn a_node_that_dies_while_it_joins_asks_by_the_same_number_again() {
        let (files, data) = (MemoryFiles::new(), Path::new("/data"));
        files.create_dir(data).expect("created");
        assert_eq!(nonce(&files, data, 7).expect("written"), 7);
        files.crash(Crash::Everything);
        assert_eq!(nonce(&files, data, 8).expect("read"), 7);
    }
}
