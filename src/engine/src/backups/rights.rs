//! What an import may read: the objects that its key's policy allows, and only exports of tables that the key may scan.

use std::collections::BTreeSet;

use serde_json::Value;
use watertable_core::{
    catalog::archive::{Failure, Import, RecordId, Task},
    model::TableName,
    stream::table_in_arn,
};
use watertable_objects::{Error, Store};

use super::{export::FOLDER, run::Run};
use crate::node::buckets::{authorize_import_of_export, authorize_import_of_object};

/// The checks of one import.
pub(super) struct Rights<'a> {
    run: &'a Run<'a>,
    import: &'a Import,
    bucket: &'a Store,
    /// The folders of the exports that were found readable.
    readable: BTreeSet<String>,
}

/// The folder of the export, if a path is that of a data file of Watertable's. Those of AWS have other names.
fn export_of(path: &str) -> Option<&str> {
    let (folder, name) = path.rsplit_once("/data/")?;
    let digits = name.strip_suffix(".json.gz").or(name.strip_suffix(".ion.gz"))?;
    let is_ours = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_ours && folder.rsplit('/').take(2).any(|part| part == FOLDER)).then_some(folder)
}

impl<'a> Rights<'a> {
    pub(super) fn new(run: &'a Run<'a>, import: &'a Import, bucket: &'a Store) -> Self {
        Self { run, import, bucket, readable: BTreeSet::new() }
    }

    /// Errors: the object must not be read.
    pub(super) async fn check(&mut self, path: &str) -> Result<(), Failure> {
        let Some(importer) = &self.import.importer else { return Ok(()) };
        let denied = |why| Failure::new(Failure::DENIED, why);
        authorize_import_of_object(self.run.node, importer, &self.import.bucket, path).map_err(denied)?;
        if let Some(folder) = export_of(path).filter(|folder| !self.readable.contains(*folder)) {
            let table = self.table_of(folder).await?;
            authorize_import_of_export(self.run.node, importer, table.as_ref()).map_err(denied)?;
            self.readable.insert(folder.to_owned());
        }
        Ok(())
    }

    /// `None`: it may be any. The files of all incremental exports are in one folder, and a failed export has no summary.
    async fn table_of(&self, folder: &str) -> Result<Option<TableName>, Failure> {
        let id = folder.rsplit('/').next().and_then(|id| id.parse::<RecordId>().ok());
        let catalog = self.run.node.catalog();
        if let Some(Task::Export(export)) =
            id.and_then(|id| catalog.archive.jobs.get(&id)).map(|job| &job.task)
        {
            return Ok(Some(export.source.name.clone()));
        }
        let path = format!("{folder}/manifest-summary.json");
        let read = async || match self.bucket.get(&path, None).await {
            Err(Error::Missing(_)) => Ok(None),
            content => content.map(Some),
        };
        let content = self.run.in_bucket(&self.import.bucket, read).await?;
        let summary: Value = content.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        Ok(summary["tableArn"].as_str().and_then(table_in_arn).and_then(|name| TableName::parse(name).ok()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_data_files_count_as_exports() {
        let name = format!("{}.json.gz", "0a".repeat(16));
        assert_eq!(export_of(&format!("p/AWSDynamoDB/1-2/data/{name}")), Some("p/AWSDynamoDB/1-2"));
        assert_eq!(export_of(&format!("AWSDynamoDB/data/{name}")), Some("AWSDynamoDB"));
        assert_eq!(export_of(&format!("mine/data/{name}")), None);
        assert_eq!(export_of("AWSDynamoDB/1-2/data/ka2sswm5ha4uejfqcmcjcbr6ru.json.gz"), None);
    }
}
