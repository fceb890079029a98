"""ExportTableToPointInTime and ImportTable, with a directory for a bucket."""

import base64
import gzip
import hashlib
import json
import time

import pytest
import zstandard
from harness.nodes import until
from harness.served import KEY, fails, items, moment, new_name

INVALID = "ValidationException"
EVERY_TYPE = {
    "id": {"S": 'quote" \\ \n é 🙂'},
    "n": {"N": "-12345678901234567890.123456789012345678"},
    "large": {"N": "1" + "0" * 100},
    "b": {"B": b"\x00\xff"},
    "yes": {"BOOL": True},
    "null": {"NULL": True},
    "sets": {"L": [{"SS": ["a"]}, {"NS": ["1.5"]}, {"BS": [b"\x01"]}, {"L": []}, {"S": ""}]},
    "odd name'": {"M": {"true": {"M": {}}, "$1": {"N": "0"}}},
}


def ended(describe, kind):
    return until(f"the {kind} has ended", lambda: (it := describe())[f"{kind}Status"] != "IN_PROGRESS" and it)


def export(node, name, **members):
    members = {"TableArn": node.describe(name)["TableArn"], "S3Bucket": "files", "S3Prefix": name} | members
    begun = node.db.export_table_to_point_in_time(**members)["ExportDescription"]
    return ended(lambda: node.db.describe_export(ExportArn=begun["ExportArn"])["ExportDescription"], "Export")


def import_table(node, prefix, format="DYNAMODB_JSON", bucket="files", **members):
    table = {"TableName": new_name(), "BillingMode": "PAY_PER_REQUEST"} | KEY
    source = {"S3Bucket": bucket, "S3KeyPrefix": prefix}
    members = {"S3BucketSource": source, "InputFormat": format, "TableCreationParameters": table} | members
    arn = node.db.import_table(**members)["ImportTableDescription"]["ImportArn"]
    done = ended(lambda: node.db.describe_import(ImportArn=arn)["ImportTableDescription"], "Import")
    return done["TableCreationParameters"]["TableName"], done


def md5(path):
    return base64.b64encode(hashlib.md5(path.read_bytes()).digest()).decode()


def lines_of(bucket, exported):
    """Follows the manifests, and checks their sums and counts."""
    path = bucket / exported["ExportManifest"]
    summary, lines = json.loads(path.read_text()), []
    for manifest in path, bucket / summary["manifestFilesS3Key"]:
        assert [manifest.with_suffix(it).read_text() for it in (".checksum", ".md5")] == [md5(manifest)] * 2
    for file in map(json.loads, (bucket / summary["manifestFilesS3Key"]).read_text().splitlines()):
        data = bucket / file["dataFileS3Key"]
        found = gzip.decompress(data.read_bytes()).splitlines()
        assert (file["md5Checksum"], file["itemCount"]) == (md5(data), len(found))
        lines += found
    assert summary["itemCount"] == exported["ItemCount"] == len(lines)
    assert (path.parent / "_started").exists()
    return lines


@pytest.mark.parametrize("format", ["DYNAMODB_JSON", "ION"])
def test_an_export_loads_again_with_the_same_items(node, bucket, format):
    name = node.create([EVERY_TYPE, *items(*"abcdef")], recovery=True)
    at, expected = moment(), node.scan(name)
    node.db.put_item(TableName=name, Item=items("later")[0])
    exported = export(node, name, ExportFormat=format, ExportTime=at)
    assert (exported["ExportStatus"], len(lines_of(bucket, exported))) == ("COMPLETED", 7)
    folder = exported["ExportManifest"].removesuffix("manifest-summary.json")
    imported, done = import_table(node, f"{folder}data/", format, InputCompressionType="GZIP")
    assert (done["ImportStatus"], done["ImportedItemCount"], done["ErrorCount"]) == ("COMPLETED", 7, 0)
    assert node.scan(imported) == expected
    node.run("load", bucket / folder, "--table", f"{name}_loaded", "--key", "id:S")
    assert node.scan(f"{name}_loaded") == expected


def test_an_incremental_export_has_the_last_state_of_each_changed_item(node, bucket):
    name = node.create(items("changed", "deleted", "same", v="1"), recovery=True)
    start = moment()
    export(node, name, ExportTime=start)
    for item in items("changed", v="2") + items("changed", "created", "passing", v="3"):
        node.db.put_item(TableName=name, Item=item)
    for key in items("deleted", "passing"):
        node.db.delete_item(TableName=name, Key=key)

    def increment(**members):
        specification = {"ExportFromTime": start} | members
        return export(node, name, ExportType="INCREMENTAL_EXPORT", IncrementalExportSpecification=specification)

    with fails("InvalidExportTimeException", "less than 15 minutes"):
        increment(ExportToTime=start + 0.001)
    until("the period has 30 intervals", lambda: time.time() > start + 3.1)
    lines = [json.loads(line) for line in lines_of(bucket, increment())]
    images = {
        it["Keys"]["id"]["S"]: [it[k]["v"]["S"] if k in it else None for k in ("OldImage", "NewImage")] for it in lines
    }
    assert images == {"changed": ["1", "3"], "created": [None, "3"], "deleted": ["1", None], "passing": [None, None]}
    assert all(int(it["Metadata"]["WriteTimestampMicros"]["N"]) >= start * 1e6 for it in lines)
    node.run("load", bucket / name / "AWSDynamoDB", "--table", f"{name}_loaded", "--key", "id:S")
    assert node.scan(f"{name}_loaded") == node.scan(name)
    assert not any(b"OldImage" in line for line in lines_of(bucket, increment(ExportViewType="NEW_IMAGE")))


def test_an_export_is_filtered(node, bucket):
    name = node.create(items("a", v="1", w="x") + items("b", v="2"), recovery=True)
    chosen = {
        "FilterExpression": "v = :v",
        "ProjectionExpression": "id",
        "ExpressionAttributeValues": {":v": {"S": "1"}},
    }
    [line] = lines_of(bucket, export(node, name, FilterSpecification=chosen))
    assert json.loads(line) == {"Item": items("a")[0]}


def test_a_token_begins_one_export(node):
    name = node.create(recovery=True)
    first, second = (export(node, name, ClientToken=token) for token in (name, f"{name}2"))
    assert export(node, name, ClientToken=name) == first
    with fails("ExportConflictException"):
        export(node, name, ClientToken=name, ExportFormat="ION")
    page = node.db.list_exports(TableArn=first["TableArn"], MaxResults=1)
    rest = node.db.list_exports(TableArn=first["TableArn"], NextToken=page["NextToken"])
    listed = [it["ExportArn"] for it in page["ExportSummaries"] + rest["ExportSummaries"]]
    assert listed == [second["ExportArn"], first["ExportArn"]]


def test_wrong_requests_for_exports(node):
    name = node.create(recovery=True)
    for members, code, words in [
        ({"TableArn": name}, INVALID, "tableArn is not a valid ARN"),
        ({"TableArn": node.describe(name)["TableArn"] + "x"}, "TableNotFoundException", "arn:"),
        ({"TableArn": node.describe(node.create())["TableArn"]}, "PointInTimeRecoveryUnavailableException", ""),
        ({"ExportTime": 1000}, "InvalidExportTimeException", "Export Time is invalid"),
        ({"ExportType": "INCREMENTAL_EXPORT"}, INVALID, "ExportFromTime must be provided"),
        ({"IncrementalExportSpecification": {"ExportFromTime": 1}}, INVALID, "expected to be Incremental Export"),
    ]:
        with fails(code, words):
            export(node, name, **members)
    failed = export(node, name, S3Bucket="other")
    assert (failed["ExportStatus"], failed["FailureCode"]) == ("FAILED", "S3NoSuchBucket")
    with fails("ExportNotFoundException"):
        node.db.describe_export(ExportArn=failed["ExportArn"][:-23] + "00000000000001-00000000")
    with fails(INVALID, "Invalid Export ARN"):
        node.db.describe_export(ExportArn=failed["ExportArn"].replace("/export/", "/import/"))


@pytest.mark.parametrize("prefix", ["../out", "a/../../out", "a//b", "a/./b"])
def test_a_prefix_does_not_lead_out_of_its_bucket(node, bucket, prefix):
    with fails(INVALID):
        export(node, node.create(recovery=True), S3Prefix=prefix)
    with fails(INVALID):
        import_table(node, prefix)
    assert not (bucket.parent / "out").exists()


def test_csv_is_imported_without_guessing_types(node, bucket):
    (bucket / "csv").mkdir()
    (bucket / "csv" / "one").write_text('id,n,text\n7,1.50,"a,b"\n8,,true\n')
    (bucket / "csv.zst").write_bytes(zstandard.compress(b"9;x\n"))
    name, _ = import_table(node, "csv/", "CSV")
    assert node.scan(name) == items("7", n="1.50", text="a,b") + items("8", text="true")
    options = {"Csv": {"Delimiter": ";", "HeaderList": ["id", "v"]}}
    name, _ = import_table(node, "csv.z", "CSV", InputFormatOptions=options, InputCompressionType="ZSTD")
    assert node.scan(name) == items("9", v="x")
    with fails(INVALID, "Unsupported InputFormatOptions for the given input format: DYNAMODB_JSON"):
        import_table(node, "csv/", InputFormatOptions=options)


def test_bad_lines_fail_an_import_and_its_good_items_stay(node, bucket):
    good = [json.dumps({"Item": item}) for item in items("a", "b", "c")]
    (bucket / "bad").write_text("\n".join([good[0], '{"Item":{"other":{"S":"x"}}}', good[1], "{broken", good[2]]))
    name, done = import_table(node, "bad")
    assert (done["ImportStatus"], done["FailureCode"]) == ("FAILED", "ItemValidationError")
    assert (done["ProcessedItemCount"], done["ImportedItemCount"], done["ErrorCount"]) == (4, 2, 2)
    assert node.scan(name) == items("a", "b")
    assert import_table(node, "bad", InputCompressionType="GZIP")[1]["FailureCode"] == "ItemValidationError"


def test_imports_of_nothing_and_into_tables_that_exist(node):
    name, done = import_table(node, "nothing", ClientToken="once")
    assert (done["ImportStatus"], node.scan(name)) == ("COMPLETED", [])
    [summary] = node.db.list_imports(TableArn=done["TableArn"])["ImportSummaryList"]
    assert summary["ImportArn"] == done["ImportArn"]
    with fails("ImportConflictException"):
        import_table(node, "nothing", ClientToken="once")
    with fails("ResourceInUseException", f"Table already exists: {name}"):
        import_table(node, "nothing", TableCreationParameters=done["TableCreationParameters"])
    name, done = import_table(node, "nothing", bucket="other")
    assert (done["FailureCode"], node.exists(name)) == ("S3NoSuchBucket", False)
