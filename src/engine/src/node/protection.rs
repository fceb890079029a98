//! Encryption that was asked for is there, or the request fails.

use watertable_core::catalog::{Catalog, Encryption};
use watertable_runtime::{self as runtime, Environment};

use super::{Error, Node, Settings, StartError, start::io_error};

/// An empty file in the data directory: the node has run with its volume declared encrypted.
const DECLARED: &str = "encrypted-volume";

const WAYS: &str = "Start each node with --encryption-key or --memory, or declare its volume encrypted with --encrypted-volume. \
                    A shared archive also needs --archive-key";

/// Why a table that asks for encryption is refused while this node stores its data in the clear.
pub fn refusal_of_encryption(node: u64) -> String {
    format!("the table asks for encryption, but node {node} stores its data in the clear. {WAYS}")
}

fn asks_for_encryption(catalog: &Catalog) -> bool {
    let mut tables = catalog.tables.values().filter(|table| table.deleted_ms.is_none());
    tables.any(|table| matches!(table.options.encryption, Some(Encryption::Kms { .. })))
}

/// Refuses a start that takes back the declaration on which a table relies. A node that has never made one starts, because
/// stored tables may have asked for encryption without a check.
pub(super) fn keep_declaration(
    settings: &Settings,
    environment: &Environment,
    catalog: &Catalog,
) -> Result<(), StartError> {
    let files = &*environment.files;
    let was_declared = files.open(&settings.data.join(DECLARED)).is_ok();
    let is_protected = settings.is_volume_protected || environment.encryption.is_some();
    if was_declared && !is_protected && asks_for_encryption(catalog) {
        return Err(StartError::Incompatible(format!(
            "a table asks for encryption, but this node would now store it in the clear. {WAYS}"
        )));
    }
    if settings.is_volume_protected && !was_declared {
        let written = runtime::write_bytes(files, &settings.data, DECLARED, &[]);
        written.map_err(io_error("the data directory cannot be written"))?;
    }
    Ok(())
}

impl Node {
    /// Whether it stores nothing in the clear, as far as it can know.
    pub(super) fn is_protected(&self) -> bool {
        self.is_encrypted() || self.shared.is_volume_protected
    }

    /// Errors: `Invalid` if a table asks for encryption, and a node that responds would store its items in the clear.
    pub(crate) async fn require_encryption(&self, asked: Option<&Encryption>) -> Result<(), Error> {
        if !matches!(asked, Some(Encryption::Kms { .. })) {
            return Ok(());
        }
        match self.unprotected_nodes().await.first() {
            Some(node) => Err(Error::Invalid(refusal_of_encryption(node.0))),
            None => Ok(()),
        }
    }

    /// Why a node that stores its data in the clear may not join through this one; `None`: it may.
    pub(super) fn refusal_of_unprotected(&self) -> Option<String> {
        let is_asked = asks_for_encryption(&self.catalog());
        (self.is_encrypted() || (is_asked && self.is_protected())).then(|| {
            format!("this cluster's data is encrypted, but the new node would store it in the clear. {WAYS}")
        })
    }
}
