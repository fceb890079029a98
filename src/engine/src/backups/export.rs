//! Exports a table to a bucket, in AWS's layout. Every attempt writes the same files, and the manifests last.
//!
//! Source: Amazon DynamoDB Developer Guide, "DynamoDB table export output format".

mod lines;

use std::io::Write;

use base16ct::HexDisplay;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use md5::{Digest, Md5};
use serde_json::{Value, json};
use watertable_core::{
    archive::Share,
    catalog::archive::{Export, Failure, FileFormat, JobProgress, Piece, RecordId},
    stream::{label_of, table_arn},
};
use xxhash_rust::xxh3::xxh3_128;

pub(crate) use self::lines::Selection;
use watertable_archive::{Increment, Reading};
use watertable_objects::{Bucket, Location, ServerEncryption, Store};

use self::lines::{Line, Lines};
use super::run::Run;

/// A data file ends once it has about this many bytes, compressed.
const FILE_BYTES: usize = 16 << 20;
/// How many changed items are written at once.
const BATCH_CHANGES: usize = 1000;

/// The folder of all exports below a prefix.
pub(super) const FOLDER: &str = "AWSDynamoDB";

fn join(folder: &str, name: &str) -> String {
    [folder, name].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// The folder of an export's files, within its bucket.
pub(crate) fn root(export: &Export) -> String {
    join(export.prefix.as_deref().unwrap_or_default().trim_matches('/'), FOLDER)
}

/// The encryption that a request asks for.
fn requested_encryption(echo: &str) -> Option<ServerEncryption> {
    let request: Value = serde_json::from_str(echo).unwrap_or_default();
    match (request["S3SseAlgorithm"].as_str(), request["S3SseKmsKeyId"].as_str()) {
        (Some("KMS"), key) | (None, key @ Some(_)) => Some(ServerEncryption::Kms(key.map(str::to_owned))),
        (Some(_), _) => Some(ServerEncryption::Aes256),
        (None, None) => None,
    }
}

/// The key of an export's summary.
pub(crate) fn manifest_key(id: RecordId, export: &Export) -> String {
    format!("{}/{id}/manifest-summary.json", root(export))
}

struct Exporter<'a> {
    run: &'a Run<'a>,
    export: &'a Export,
    bucket: Bucket,
    /// The bucket's objects, with the encryption that was requested.
    target: Store,
    lines: Lines,
    /// The data file that is being written, and its number of items.
    file: Option<(GzEncoder<Vec<u8>>, u64)>,
    /// A line of `manifest-files.json` for each data file.
    files: Vec<String>,
}

pub(super) async fn run(run: &Run<'_>, export: &Export, echo: &str) -> Result<(), Failure> {
    let Some((recipe, time_ms)) = export.cut.recipe.as_ref().zip(export.cut.time_ms) else { return Ok(()) };
    let (bucket, store) = (run.bucket(&export.bucket)?, run.store()?);
    let reading = Reading { store: &store, environment: run.node.environment(), recipe };
    let encryption = requested_encryption(echo);
    let target = bucket.encrypting(encryption.as_ref()).map_err(Failure::internal)?;
    let mut exporter =
        Exporter { run, export, bucket, target, lines: Lines::new(export)?, file: None, files: Vec::new() };
    run.advance(|progress| *progress = JobProgress::default());
    let folder = format!("{}/{}", root(export), run.id);
    exporter.put(&format!("{folder}/_started"), Bytes::new()).await?;
    for piece in &recipe.pieces {
        exporter.write(Vec::new()).await?; // a piece without items has a file, too
        match export.cut.since_ms {
            Some(since_ms) => exporter.write_changes(reading, piece, (since_ms, time_ms)).await?,
            None => exporter.write_items(reading, piece, time_ms).await?,
        }
        exporter.end_file().await?;
    }
    let files = std::mem::take(&mut exporter.files).concat();
    for (name, content) in
        [("manifest-files", files), ("manifest-summary", exporter.summary(&folder, encryption).to_string())]
    {
        // AWS's guide has the first name, and its exports the second.
        for extension in ["checksum", "md5"] {
            exporter
                .put(&format!("{folder}/{name}.{extension}"), STANDARD.encode(Md5::digest(&content)).into())
                .await?;
        }
        exporter.put(&format!("{folder}/{name}.json"), content.into()).await?;
    }
    Ok(())
}

impl Exporter<'_> {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Failure> {
        self.run.in_bucket(&self.export.bucket, || self.target.put(path, content.clone())).await
    }

    /// The bucket and the key that a path has for those who read the store directly, as they read the manifests.
    fn locate(&self, path: &str) -> (&str, String) {
        match &self.bucket.location {
            Location::S3(bucket, prefix) => (bucket, join(prefix, path)),
            Location::Directory(_) => (&self.export.bucket, path.to_owned()),
        }
    }

    async fn write_items(
        &mut self,
        reading: Reading<'_>,
        piece: &Piece,
        time_ms: u64,
    ) -> Result<(), Failure> {
        let share = Share::all(self.run.seed());
        let mut snapshot = self.run.in_archive(|| reading.snapshot(piece, time_ms, share)).await?;
        while let Some(items) = self.run.next_items(&mut snapshot).await? {
            self.write(items.into_iter().map(|(_, item)| Line::Item(item)).collect()).await?;
        }
        Ok(())
    }

    async fn write_changes(
        &mut self,
        reading: Reading<'_>,
        piece: &Piece,
        period: (u64, u64),
    ) -> Result<(), Failure> {
        let mut shares = vec![Share::all(self.run.seed())];
        while let Some(share) = shares.pop() {
            let Increment { share, mut changes, later, .. } =
                self.run.in_archive(|| Increment::read(reading, piece, period, share)).await?;
            shares.extend(later);
            // The conditions look at old images, too: an item may have been deleted.
            if (self.export.shows_old || self.export.select.is_some()) && !changes.is_empty() {
                let mut snapshot = self.run.in_archive(|| reading.snapshot(piece, period.0, share)).await?;
                while let Some(items) = self.run.next_items(&mut snapshot).await? {
                    let changed = |(key, old): (Bytes, Bytes)| {
                        Some(Line::Change(changes.remove(&share.digest(&key)?)?, Some(old)))
                    };
                    let lines = items.into_iter().filter_map(changed).collect();
                    self.write(lines).await?;
                }
            }
            while !changes.is_empty() {
                let batch = std::iter::from_fn(|| changes.pop_first()).take(BATCH_CHANGES);
                let lines = batch.map(|(_, change)| Line::Change(change, None)).collect();
                self.write(lines).await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self, batch: Vec<Line>) -> Result<(), Failure> {
        let (mut file, count) =
            self.file.take().unwrap_or_else(|| (GzEncoder::new(Vec::new(), Compression::fast()), 0));
        let lines = self.lines.clone();
        let written = self.run.node.environment().blocking(move || {
            let (mut items, mut bytes, mut text) = (0, 0, Vec::new());
            for line in batch {
                text.clear();
                if let Some(size) = lines.write(&line, &mut text).map_err(std::io::Error::other)? {
                    file.write_all(&text)?;
                    (items, bytes) = (items + 1, bytes + size as u64);
                }
            }
            Ok((file, items, bytes))
        });
        let (file, items, bytes) =
            written.await.flatten().map_err(|error| Failure::internal(error.to_string()))?;
        self.run.advance(|progress| {
            (progress.items, progress.bytes) = (progress.items + items, progress.bytes + bytes)
        });
        let is_full = file.get_ref().len() >= FILE_BYTES;
        self.file = Some((file, count + items));
        if is_full { self.end_file().await } else { Ok(()) }
    }

    async fn end_file(&mut self) -> Result<(), Failure> {
        let Some((file, count)) = self.file.take() else { return Ok(()) };
        let finished =
            self.run.node.environment().blocking(move || file.finish().map(|it| (Md5::digest(&it), it)));
        let (md5, content) =
            finished.await.flatten().map_err(|error| Failure::internal(error.to_string()))?;
        let etag = format!("{:x}", HexDisplay(&md5));
        // With the checksum in its name, a file of a former leader cannot replace one with other content.
        let name = xxh3_128(format!("{} {} {etag}", self.run.id, self.files.len()).as_bytes());
        let own = if self.export.period_ms.is_some() { String::new() } else { format!("/{}", self.run.id) };
        let extension = if self.export.format == FileFormat::Ion { "ion" } else { "json" };
        let key = format!("{}{own}/data/{name:032x}.{extension}.gz", root(self.export));
        self.put(&key, content.into()).await?;
        let line = json!({"itemCount": count, "md5Checksum": STANDARD.encode(md5), "etag": etag, "dataFileS3Key": self.locate(&key).1});
        self.files.push(format!("{line}\n"));
        Ok(())
    }

    fn summary(&self, folder: &str, requested: Option<ServerEncryption>) -> Value {
        let (export, progress, time) = (self.export, self.run.progress(), |ms| format!("{}Z", label_of(ms)));
        let (algorithm, kms_key) = match self.bucket.encryption(requested) {
            Some(ServerEncryption::Aes256) => (Some("AES256"), None),
            Some(ServerEncryption::Kms(key)) => (Some("KMS"), key),
            None => (None, None),
        };
        let (bucket, prefix) = self.locate(export.prefix.as_deref().unwrap_or_default());
        let mut summary = json!({
            "version": "2020-06-30",
            "exportArn": self.run.id.arn(&export.source.name, "export"),
            "startTime": time(self.run.id.ms),
            "endTime": time(self.run.node.now_ms()),
            "tableArn": table_arn(&export.source.name),
            "tableId": export.source.uuid,
            "s3Bucket": bucket,
            "s3Prefix": Some(prefix).filter(|prefix| !prefix.is_empty()),
            "s3SseAlgorithm": algorithm,
            "s3SseKmsKeyId": kms_key,
            "manifestFilesS3Key": self.locate(&format!("{folder}/manifest-files.json")).1,
            "billedSizeBytes": progress.bytes,
            "itemCount": progress.items,
            "outputFormat": if export.format == FileFormat::Ion { "ION" } else { "DYNAMODB_JSON" },
        });
        let Some((from_ms, to_ms)) = export.period_ms else {
            summary["exportTime"] = export.cut.time_ms.map(time).into();
            return summary;
        };
        summary["version"] = "2023-08-01".into();
        summary["exportType"] = "INCREMENTAL_EXPORT".into();
        summary["exportFromTime"] = time(from_ms).into();
        summary["exportToTime"] = time(to_ms).into();
        summary["outputView"] = if export.shows_old { "NEW_AND_OLD_IMAGES" } else { "NEW_IMAGE" }.into();
        summary
    }
}
