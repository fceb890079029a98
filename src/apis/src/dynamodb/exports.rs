//! Exports and imports in the DynamoDB protocol.

use serde_json::{Map as Members, Value as Json};
use watertable_core::{
    catalog::{
        Billing, Options,
        archive::{Compression, Export, FileFormat, Job, RecordId, Task},
    },
    model::{self, Corrupt, json::Object},
    stream::table_arn,
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::{
        exports::{self, Echo, NewExport, NewImport, manifest_key, table_of},
        parameters::Parameters,
    },
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    backups::time_ms,
    indexes,
    items::{Response, names, respond, small, values},
    json::{List, Map, Text, Timestamp, Value},
    options::{billing, check_maximum, encryption, maximum},
    requests::{
        AttributeDefinition, GlobalSecondaryIndex, OnDemandThroughput, ProvisionedThroughput,
        SSESpecification,
    },
    shape::{
        Shaped,
        constraints::{
            BillingMode, CsvDelimiter, CsvHeaderList, ExportFormat, ExportType, ExportViewType,
            InputCompressionType, InputFormat, JobArn, JobsLimit, KeySchema, S3Bucket, S3Prefix,
            S3SseAlgorithm, S3SseKmsKeyId, TableArn, TableName,
        },
        given, optional_word, structure,
        violations::invalid,
    },
    vector_indexes::{self, VectorIndex},
};
use crate::aws::error::Fault;

/// The catalog keeps a request for 90 days.
const REQUEST_BYTES_MAX: usize = 32 * 1024;
/// AWS's model has this many hexadecimal digits at least for the token of the next page.
const TOKEN_DIGITS: usize = 112;

structure! { ExportTable {
    table_arn: "TableArn" required Shaped<TableArn>,
    time: "ExportTime" optional Timestamp,
    token: "ClientToken" optional Text,
    bucket: "S3Bucket" required Shaped<S3Bucket>,
    prefix: "S3Prefix" optional Shaped<S3Prefix>,
    algorithm: "S3SseAlgorithm" optional Shaped<S3SseAlgorithm>,
    key: "S3SseKmsKeyId" optional Shaped<S3SseKmsKeyId>,
    owner: "S3BucketOwner" optional Text,
    format: "ExportFormat" optional Shaped<ExportFormat>,
    kind: "ExportType" optional Shaped<ExportType>,
    increment: "IncrementalExportSpecification" optional IncrementalExportSpecification,
    filter: "FilterSpecification" optional FilterSpecification,
}}

structure! { IncrementalExportSpecification {
    from: "ExportFromTime" optional Timestamp,
    to: "ExportToTime" optional Timestamp,
    view_type: "ExportViewType" optional Shaped<ExportViewType>,
}}

structure! { FilterSpecification {
    filter: "FilterExpression" optional Text,
    projection: "ProjectionExpression" optional Text,
    key_condition: "KeyConditionExpression" optional Text,
    names: "ExpressionAttributeNames" optional Map<Text>,
    values: "ExpressionAttributeValues" optional Map<Value>,
}}

structure! { ImportTable {
    token: "ClientToken" optional Text,
    source: "S3BucketSource" required S3BucketSource,
    format: "InputFormat" required Shaped<InputFormat>,
    options: "InputFormatOptions" optional InputFormatOptions,
    compression: "InputCompressionType" optional Shaped<InputCompressionType>,
    table: "TableCreationParameters" required TableCreationParameters,
}}

structure! { S3BucketSource {
    bucket: "S3Bucket" required Shaped<S3Bucket>,
    prefix: "S3KeyPrefix" optional Shaped<S3Prefix>,
    owner: "S3BucketOwner" optional Text,
}}

structure! { InputFormatOptions {
    csv: "Csv" optional CsvOptions,
}}

structure! { CsvOptions {
    delimiter: "Delimiter" optional Shaped<CsvDelimiter>,
    header: "HeaderList" optional Shaped<CsvHeaderList>,
}}

structure! { TableCreationParameters {
    table_name: "TableName" required Shaped<TableName>,
    attribute_definitions: "AttributeDefinitions" required List<AttributeDefinition>,
    key_schema: "KeySchema" required Shaped<KeySchema>,
    billing_mode: "BillingMode" optional Shaped<BillingMode>,
    throughput: "ProvisionedThroughput" optional ProvisionedThroughput,
    on_demand_throughput: "OnDemandThroughput" optional OnDemandThroughput,
    encryption: "SSESpecification" optional SSESpecification,
    global_indexes: "GlobalSecondaryIndexes" optional List<GlobalSecondaryIndex>,
    vector_indexes: "VectorIndexes" optional List<VectorIndex>,
}}

structure! { DescribeExport {
    arn: "ExportArn" required Shaped<JobArn>,
}}

structure! { DescribeImport {
    arn: "ImportArn" required Shaped<JobArn>,
}}

structure! {
    /// The request of `ListExports` and `ListImports`, which differ in the name of their limit.
    ListJobs {
    table_arn: "TableArn" optional Shaped<TableArn>,
    results: "MaxResults" optional Shaped<JobsLimit>,
    size: "PageSize" optional Shaped<JobsLimit>,
    next: "NextToken" optional Text,
}}

/// Keeps the members of a request that its descriptions repeat.
fn echo(body: &[u8], token: Option<Text>, repeated: &[&str]) -> Result<Echo, Error> {
    if body.len() > REQUEST_BYTES_MAX {
        return Err(invalid(format!("Invalid Request: The request has more than {REQUEST_BYTES_MAX} bytes")));
    }
    let mut members: Members<String, Json> =
        serde_json::from_slice(body).map_err(|error| invalid(error.to_string()))?;
    members.sort_keys();
    let digest = xxh3_64(Json::from(members.clone()).to_string().as_bytes());
    members.retain(|name, value| {
        !value.is_null() && (name == "ClientToken" || repeated.contains(&name.as_str()))
    });
    Ok(Echo { token: token.map(|token| (token.0, digest)), members: Json::from(members).to_string() })
}

pub(super) async fn export(caller: &Guarded, request: ExportTable, body: &[u8]) -> Response {
    let repeated = [
        "S3Bucket",
        "S3BucketOwner",
        "S3Prefix",
        "S3SseAlgorithm",
        "S3SseKmsKeyId",
        "ExportFormat",
        "ExportType",
        "FilterSpecification",
    ];
    let increment = match (optional_word(&request.kind) == Some("INCREMENTAL_EXPORT"), request.increment) {
        (false, None) => IncrementalExportSpecification { to: request.time, ..Default::default() },
        (true, Some(increment @ IncrementalExportSpecification { from: Some(_), .. })) => increment,
        (true, _) => {
            return Err(invalid(
                "Invalid Request: ExportFromTime must be provided in IncrementalExportSpecification",
            )
            .into());
        }
        (false, Some(_)) => {
            let why = "Export Type expected to be Incremental Export when incremental export specification is provided";
            return Err(invalid(format!("Invalid Request: {why}")).into());
        }
    };
    let parameters = request.filter.map(|given| {
        let [filter, projection, key_condition] =
            [given.filter, given.projection, given.key_condition].map(|it| it.map(|it| it.0));
        let (names, values) = (names(given.names), values(given.values)?);
        Ok::<_, Fault>(Box::new(Parameters {
            filter,
            projection,
            key_condition,
            names,
            values,
            ..Parameters::default()
        }))
    });
    let new = NewExport {
        table_arn: given(request.table_arn).0.0,
        bucket: given(request.bucket).0.0,
        prefix: request.prefix.map(|prefix| prefix.0.0),
        format: if optional_word(&request.format) == Some("ION") {
            FileFormat::Ion
        } else {
            FileFormat::Json
        },
        shows_old: increment.from.is_some() && optional_word(&increment.view_type) != Some("NEW_IMAGE"),
        time_ms: increment.to.map(time_ms),
        from_ms: increment.from.map(time_ms),
        parameters: parameters.transpose()?,
    };
    described(exports::export(caller, new, echo(body, request.token, &repeated)?).await?)
}

pub(super) async fn import(caller: &Guarded, request: ImportTable, body: &[u8]) -> Response {
    let repeated = [
        "S3BucketSource",
        "InputFormat",
        "InputFormatOptions",
        "InputCompressionType",
        "TableCreationParameters",
    ];
    let (source, table) = (given(request.source), given(request.table));
    let format = match (given(request.format).0.0.as_str(), request.options.and_then(|options| options.csv)) {
        ("CSV", csv) => {
            let CsvOptions { delimiter, header } = csv.unwrap_or_default();
            let header = header.map(|names| names.0.0.into_iter().map(|name| name.0).collect());
            FileFormat::Csv { delimiter: optional_word(&delimiter).unwrap_or(",").as_bytes()[0], header }
        }
        (format, Some(_)) => {
            let why = format!(
                "Invalid Request: Unsupported InputFormatOptions for the given input format: {format}."
            );
            return Err(invalid(why).into());
        }
        ("ION", None) => FileFormat::Ion,
        (_, None) => FileFormat::Json,
    };
    let billing = billing(optional_word(&table.billing_mode), table.throughput)?;
    let (keys, is_provisioned) = (table.key_schema.map(|schema| schema.0.0), billing != Billing::OnDemand);
    let vectors = vector_indexes::specs(table.vector_indexes);
    let (key_schema, indexes, vector_indexes) = indexes::of_new_table(
        table.attribute_definitions,
        keys,
        None,
        table.global_indexes,
        vectors,
        is_provisioned,
    )?;
    let new = NewImport {
        bucket: given(source.bucket).0.0,
        prefix: source.prefix.map(|prefix| prefix.0.0).unwrap_or_default(),
        format,
        compression: match optional_word(&request.compression) {
            Some("GZIP") => Compression::Gzip,
            Some("ZSTD") => Compression::Zstd,
            _ => Compression::None,
        },
        name: model::TableName::parse(&given(table.table_name).0.0)?,
        key_schema,
        indexes,
        vector_indexes,
        options: Options {
            billing,
            on_demand_throughput: maximum(table.on_demand_throughput).map(check_maximum).transpose()?,
            encryption: table.encryption.map(encryption).transpose()?,
            ..Options::default()
        },
    };
    described(exports::import(caller, new, echo(body, request.token, &repeated)?).await?)
}

pub(super) async fn describe_export(caller: &Guarded, request: DescribeExport) -> Response {
    described(exports::find(caller, &given(request.arn).0.0, "export").await?)
}

pub(super) async fn describe_import(caller: &Guarded, request: DescribeImport) -> Response {
    described(exports::find(caller, &given(request.arn).0.0, "import").await?)
}

/// Writes the ARN and the status of a job, and those members of its request of which `is_shown`.
fn summary_out(object: &mut Object<'_>, id: RecordId, job: &Job, is_shown: impl Fn(&str) -> bool) {
    let (kind, title) = if job.is_export() { ("export", "Export") } else { ("import", "Import") };
    table_of(job, kind).inspect(|table| object.text(&format!("{title}Arn"), &id.arn(&table.name, kind)));
    let status = job
        .end
        .as_ref()
        .map_or("IN_PROGRESS", |end| if end.failure.is_some() { "FAILED" } else { "COMPLETED" });
    object.text(&format!("{title}Status"), status);
    let mut members: Members<String, Json> = serde_json::from_str(&job.echo).unwrap_or_default();
    let defaults = if job.is_export() {
        &[("ExportFormat", "DYNAMODB_JSON"), ("S3SseAlgorithm", "AES256")][..]
    } else {
        &[("InputCompressionType", "NONE")]
    };
    for (name, value) in defaults {
        members.entry(*name).or_insert((*value).into());
    }
    for (name, value) in members.iter().filter(|(name, _)| is_shown(name)) {
        object.raw(name, |out| out.extend(value.to_string().bytes()));
    }
}

fn times_out(object: &mut Object<'_>, id: RecordId, job: &Job) {
    object.time("StartTime", id.ms);
    job.end.as_ref().inspect(|end| object.time("EndTime", end.at_ms));
}

fn described((id, job): (RecordId, Job)) -> Response {
    let (member, kind) =
        if job.is_export() { ("ExportDescription", "export") } else { ("ImportTableDescription", "import") };
    respond(|object| {
        object.object(member, |object| {
            summary_out(object, id, &job, |_| true);
            times_out(object, id, &job);
            if let Some(table) = table_of(&job, kind) {
                object.text("TableArn", &table_arn(&table.name));
                object.text("TableId", &table.uuid);
            }
            if let Some(failure) = job.failure() {
                object.text("FailureCode", &failure.code);
                object.text("FailureMessage", &failure.message);
            }
            if let Task::Export(export) = &job.task {
                return export_out(object, id, &job, export);
            }
            object.unsigned("ErrorCount", job.progress.errors);
            object.unsigned("ProcessedSizeBytes", job.progress.bytes);
            object.unsigned("ProcessedItemCount", job.progress.items + job.progress.errors);
            object.unsigned("ImportedItemCount", job.progress.items);
            Ok(())
        })
    })
}

fn export_out(object: &mut Object<'_>, id: RecordId, job: &Job, export: &Export) -> Result<(), Corrupt> {
    object.text("DestinationType", "S3");
    if job.end.is_some() && job.failure().is_none() {
        object.text("ExportManifest", &manifest_key(id, export));
        object.unsigned("BilledSizeBytes", job.progress.bytes);
        object.unsigned("ItemCount", job.progress.items);
    }
    let Some((from_ms, to_ms)) = export.period_ms else {
        object.time("ExportTime", export.cut.time_ms.unwrap_or(id.ms));
        return Ok(());
    };
    object.object("IncrementalExportSpecification", |object| {
        object.time("ExportFromTime", from_ms);
        object.time("ExportToTime", to_ms);
        object.text("ExportViewType", if export.shows_old { "NEW_AND_OLD_IMAGES" } else { "NEW_IMAGE" });
        Ok(())
    })
}

async fn list(
    caller: &Guarded,
    request: ListJobs,
    kind: &str,
    member: &str,
    write: fn(&mut Object<'_>, RecordId, &Job),
) -> Response {
    let parse = |Text(token)| {
        let number = u128::from_str_radix(&token, 16)
            .map_err(|_| invalid("Invalid Request: NextToken is not valid"))?;
        Ok::<_, Error>(RecordId { ms: (number >> 32) as u64, nonce: number as u32 })
    };
    let (before, limit) =
        (request.next.map(parse).transpose()?, small(&request.results).or(small(&request.size)));
    let (jobs, last) = exports::list(caller, kind, optional_word(&request.table_arn), before, limit).await?;
    respond(|object| {
        object.objects(member, &jobs, |object, (id, job)| {
            write(object, *id, job);
            Ok(())
        })?;
        last.inspect(|id| {
            object.text(
                "NextToken",
                &format!("{:0TOKEN_DIGITS$x}", u128::from(id.ms) << 32 | u128::from(id.nonce)),
            )
        });
        Ok(())
    })
}

pub(super) async fn list_exports(caller: &Guarded, request: ListJobs) -> Response {
    list(caller, request, "export", "ExportSummaries", |object, id, job| {
        summary_out(object, id, job, |_| false);
        let is_incremental = job.task.cut().is_some_and(|cut| cut.since_ms.is_some());
        object.text("ExportType", if is_incremental { "INCREMENTAL_EXPORT" } else { "FULL_EXPORT" });
    })
    .await
}

pub(super) async fn list_imports(caller: &Guarded, request: ListJobs) -> Response {
    list(caller, request, "import", "ImportSummaryList", |object, id, job| {
        summary_out(object, id, job, |name| ["S3BucketSource", "InputFormat"].contains(&name));
        times_out(object, id, job);
        table_of(job, "import").inspect(|table| object.text("TableArn", &table_arn(&table.name)));
    })
    .await
}
