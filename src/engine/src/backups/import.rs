//! Imports the objects below a prefix into a new table. Another leader begins again.

use tokio::sync::mpsc;
use watertable_core::catalog::archive::{Failure, Import, JobProgress};
use watertable_import::StrictReader;
use watertable_objects::{Object, PAGE_OBJECTS, Store};

use super::{OBJECT_BYTES, fill::Filler, rights::Rights, run::Run};

/// How many bad entries of an import are logged.
const LOGGED_MAX: u64 = 20;

/// The failure of an import that has left out entries. The text is DynamoDB's, but for where the details are.
pub(super) fn bad_items() -> Failure {
    let message = "Some of the items failed validation checks and were not imported. Please check the log of the catalog's \
                   leader for more details.";
    Failure::new(Failure::BAD_ITEMS, message)
}

pub(super) async fn run(run: &Run<'_>, import: &Import) -> Result<(), Failure> {
    let (bucket, prefix) = (run.bucket(&import.bucket)?.store, import.prefix.as_str());
    let Some(filler) = Filler::new(run, &import.target) else { return Ok(()) };
    run.advance(|progress| *progress = JobProgress::default());
    let mut after = String::new();
    let mut rights = Rights::new(run, import, &bucket);
    loop {
        let objects = run.in_bucket(&import.bucket, || bucket.list_by_prefix(prefix, &after)).await?;
        for object in objects.iter().filter(|object| object.bytes > 0) {
            rights.check(&object.path).await?;
            import_object(run, import, &bucket, &filler, object).await?;
        }
        let Some(last) = objects.last().filter(|_| objects.len() >= PAGE_OBJECTS) else { return Ok(()) };
        after.clone_from(&last.path);
    }
}

async fn import_object(
    run: &Run<'_>,
    import: &Import,
    bucket: &Store,
    filler: &Filler<'_>,
    object: &Object,
) -> Result<(), Failure> {
    let ((pieces, input), (output, mut batches)) = (mpsc::channel(1), mpsc::channel(1));
    let download = async move {
        for start in (0..object.bytes).step_by(OBJECT_BYTES) {
            let range = start..object.bytes.min(start + OBJECT_BYTES as u64);
            let piece =
                run.in_bucket(&import.bucket, || bucket.get(&object.path, Some(range.clone()))).await?;
            run.advance(|progress| progress.bytes += piece.len() as u64);
            if pieces.send(piece).await.is_err() {
                break; // the rest of a broken file is not read
            }
        }
        Ok(())
    };
    let reader = StrictReader::new(import.clone(), output);
    let parse = async {
        run.node
            .environment()
            .blocking(move || reader.read(input))
            .await
            .map_err(|it| Failure::internal(it.to_string()))
    };
    let write = async {
        while let Some(batch) = batches.recv().await {
            for (number, why) in batch.errors {
                if run.progress().errors < LOGGED_MAX {
                    // The reason may quote the item.
                    let why = if run.node.is_encrypted() { "it is not valid" } else { &why };
                    tracing::warn!(job = %run.id, object = ?object.path, entry = number, ?why, "an import leaves out an entry");
                }
                run.advance(|progress| progress.errors += 1);
            }
            filler.write(batch.items).await?;
        }
        Ok(())
    };
    tokio::try_join!(download, parse, write).map(drop)
}
