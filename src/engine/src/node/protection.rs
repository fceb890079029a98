//! Encryption that was asked for is there, or the request fails.

use watertable_core::catalog::Encryption;

use super::{Error, Node};

const WAYS: &str = "Start each node with --encryption-key or --memory, or declare its volume encrypted with --encrypted-volume. \
                    A shared archive also needs --archive-key";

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
            Some(node) => Err(Error::Invalid(format!(
                "the table asks for encryption, but node {node} stores its data in the clear. {WAYS}"
            ))),
            None => Ok(()),
        }
    }

    /// Why a node that stores its data in the clear may not join through this one; `None`: it may.
    pub(super) fn refusal_of_unprotected(&self) -> Option<String> {
        let catalog = self.catalog();
        let mut tables = catalog.tables.values().filter(|table| table.deleted_ms.is_none());
        let is_asked = tables.any(|table| matches!(table.options.encryption, Some(Encryption::Kms { .. })));
        (self.is_encrypted() || (is_asked && self.is_protected())).then(|| {
            format!("this cluster's data is encrypted, but the new node would store it in the clear. {WAYS}")
        })
    }
}
