"""`load` and `export`."""

import gzip
import json
import pathlib
import uuid

import pytest
import zstandard

PLAIN = [{"id": "1", "n": 1.5, "text": 'a, "b"\n}ü', "zip": "01067"}, {"id": "2", "ok": True, "zip": "10115"}]
TYPED = [
    {"id": {"S": "1"}, "n": {"N": "1.5"}, "text": {"S": 'a, "b"\n}ü'}, "zip": {"S": "01067"}},
    {"id": {"S": "2"}, "ok": {"BOOL": True}, "zip": {"S": "10115"}},
]
GONE = {"id": {"S": "3"}}
WHEN = {"Metadata": {"WriteTimestampMicros": {"N": "1680109764000000"}}}
REQUESTS = [*({"PutRequest": {"Item": item}} for item in [GONE, *TYPED]), {"DeleteRequest": {"Key": GONE}}]
INCREMENTS = [{**WHEN, "Keys": {"id": item["id"]}, "NewImage": item} for item in TYPED] + [{**WHEN, "Keys": GONE}]


def lines(values):
    return "".join(json.dumps(value) + "\n" for value in values).encode()


def pretty(value):
    return json.dumps(value, indent=4).encode()


def rows(d):
    return f'id{d}n{d}text{d}ok{d}zip\r\n1{d}1.5{d}"a, ""b""\n}}ü"{d}{d}01067\r\n2{d}{d}{d}TRUE{d}10115'.encode()


FILES = {
    "plain lines": lines(PLAIN), "typed lines": lines(TYPED), "both": lines([PLAIN[0], TYPED[1]]),
    "array": pretty(PLAIN), "array on one line": lines([TYPED]), "objects over many lines": b"\n".join(map(pretty, PLAIN)),
    "export": gzip.compress(lines({"Item": item} for item in TYPED)), "incremental export": lines([GONE, *INCREMENTS]),
    "scan": pretty({"Items": TYPED, "Count": 2, "ScannedCount": 2, "ConsumedCapacity": None}),
    "batch": pretty({"Forum": REQUESTS}), "whole batch request": pretty({"RequestItems": {"Forum": REQUESTS}}),
    "csv": rows(","), "semicolons": rows(";"), "tabs": rows("\t"),
    "marked csv": b"\xef\xbb\xbf" + rows(","), "marked json": gzip.compress(b"\xef\xbb\xbf" + lines(PLAIN)),
    "two gzip members": b"".join(gzip.compress(lines([item])) for item in PLAIN),
    "two zstd frames": b"".join(zstandard.ZstdCompressor(write_checksum=True).compress(lines([item])) for item in PLAIN),
}


class Table:
    def __init__(self, node):
        self.node, self.name = node, uuid.uuid4().hex

    def load(self, content, *flags, file="file", **options):
        pathlib.Path("file").write_bytes(content)
        return self.node.run("load", file, "--table", self.name, "--key", "id:S", *flags, **options)

    def items(self):
        return sorted(self.node.db.scan(TableName=self.name)["Items"], key=lambda item: item["id"]["S"])


@pytest.fixture
def table(node):
    return Table(node)


@pytest.mark.parametrize("kind", FILES)
def test_a_file_is_known_by_its_content(table, kind):
    table.load(FILES[kind])
    assert table.items() == TYPED


def test_the_later_of_two_rows_wins_only_on_request(table):
    repeated = lines([{"id": "1", "n": n} for n in range(60)] + PLAIN)
    assert "--last-wins" in table.load(repeated, code=2)
    table.load(repeated, "--last-wins")
    assert table.items() == TYPED


def test_standard_input(table):
    table.load(b"", file="-", stdin=FILES["export"])
    assert table.items() == TYPED


def test_a_full_export_and_an_incremental_one(table):
    for export, data, values in [("01-full", "01-full/data/z.json.gz", [{"Item": GONE}]), ("02-more", "data/a.json.gz", INCREMENTS)]:
        for name, content in {
            data: gzip.compress(lines(values)), f"{export}/manifest-files.json": lines([{"dataFileS3Key": f"x/AWSDynamoDB/{data}"}]),
            f"{export}/manifest-summary.json": b"{}", f"{export}/manifest-files.md5": b"00", f"{export}/_started": b"",
        }.items():
            (path := pathlib.Path("AWSDynamoDB", name)).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    assert "1 deleted" in table.load(b"", file="AWSDynamoDB")
    assert table.items() == TYPED
    pathlib.Path("AWSDynamoDB/data/a.json.gz").unlink()
    assert "data/a.json.gz is missing" in table.load(b"", file="AWSDynamoDB", code=2)


def test_an_item_that_looks_like_a_wrapper_stays_whole(table):
    table.load(lines([{"Items": [{"id": "inner"}], "id": "order"}]))
    assert table.items() == [{"Items": {"L": [{"M": {"id": {"S": "inner"}}}]}, "id": {"S": "order"}}]


def test_types_of_columns_are_told(table):
    assert "no column A" in table.load(b"id,a\n1,7", "--type", "A:S", code=2)
    table.load(b"id,a,b,c,d\n1,7,3q0=,[1],8", "--type", "a:S", "--type", "b:B", "--type", "c:JSON", "--index", "by-d=d:S")
    assert table.items() == [{"id": {"S": "1"}, "a": {"S": "7"}, "b": {"B": b"\xde\xad"}, "c": {"L": [{"N": "1"}]}, "d": {"S": "8"}}]


@pytest.mark.parametrize("content, said", [
    (b'\n {"id" 1}', "file: line 2, column 8: not JSON: expected `:`"),
    (pretty({"Items": [{"Id": {"S": "a"}}]}), "file: line 3, column 9: the key id is missing; the item has Id"),
    (b"id,a\r\n\r\n1,2,3\r\n", "file: line 3, column 3: the header has 2 fields, and this row 3; "
                                 "--column 3=NAME names it, and --column 3= leaves it out"),
    (b'id,a\n1,"x\n2,"y\n', "file: line 2, column 2: the quotation mark at its start has none at its end"),
    (pretty({"one": REQUESTS, "two": REQUESTS}), "file: it has items of several tables: --table must be one of one, two"),
], ids=range(5))
def test_a_bad_start_creates_no_table(table, content, said):
    assert table.load(content, code=2) == f"error: {said}\n"
    assert table.name not in table.node.run("table", "list")


@pytest.mark.parametrize("kind", ["export", "two zstd frames", "array", "scan"])
def test_a_file_that_is_cut_off_is_noticed(table, kind):
    assert "error: file: " in table.load(FILES[kind][:-2], code=2)


def test_bad_items_are_set_aside(table):
    bad = [b'{"id": "cut",\n', b'{"id": 7}\n', b'{"id": "only the cluster objects", "zip": 1}\n']
    said = table.load(bad[0] + lines(PLAIN) + bad[1] + bad[2], "--skip-bad", "bad", "--index", "by-zip=zip:S")
    assert all(text in said for text in ["2 items into", "3 skipped", "line 1,", "line 4,", "line 5,"]), said
    assert (table.items(), pathlib.Path("bad").read_bytes()) == (TYPED, b"".join(bad))
    assert "needs a new file" in table.load(b"", "--skip-bad", "file", code=2)
    table.load(b"id;n\n4;4\n5;five\n", "--type", "n:N", "--skip-bad", "bad.csv")
    assert pathlib.Path("bad.csv").read_text() == "id;n\n5;five\n"
    assert "exists with the key id:S, not id:S at:N" in table.load(b"", "--sort", "at:N", code=2)


def test_an_export_has_everything_and_loads(node, table):
    kinds = {"b": {"B": "3q0="}, "set": {"NS": ["1", 38 * "9"]}, "map": {"M": {"S": {"NULL": True}}}, "text": {"S": 30_000 * "x"}}
    written = [{"Item": {"id": {"S": f"{n:03}"}, **kinds}} for n in range(100)]  # several pages
    table.load(lines(written))
    node.run("export", "all.json.gz", "--table", table.name)
    assert sorted(map(json.loads, gzip.open("all.json.gz")), key=lambda line: line["Item"]["id"]["S"]) == written
    (copy := Table(node)).load(b"", file="all.json.gz")
    assert node.run("export", "--table", copy.name) == gzip.open("all.json.gz", "rt").read()
