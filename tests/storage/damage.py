"""Ways to damage a node's files, and to see what the cluster does about it."""

import contextlib
import json
import os
import pathlib
import secrets
import shutil
import struct
import subprocess

import boto3
import botocore.config
from harness.nodes import until
from harness.served import items
from test_storage import metric

PAGE_BYTES = 4096
BATCH_ITEMS_MAX = 25
# Enough for writes, but less than a repair in place leaves free beside its copy of the store.
NO_ROOM_BYTES = 400 << 20


# Tables


def store_flags(store, folder):
    """The flags of nodes whose items are in fjall (`plain`), in redb (`encrypted`) or in `sled`."""
    if store == "encrypted":
        (folder / "key").write_text(secrets.token_hex(32))
        return ["--encryption-key", f"file:{folder}/key"]
    return {"plain": [], "sled": ["--engine", "sled"]}[store]


def random_items(count):
    """Items of 1 KB in the order of `Served.scan`. No compression shortens their texts, or hides them in a file."""
    return [items(f"{number:04}", text=secrets.token_urlsafe(750))[0] for number in range(count)]


def put_all(node, table, written):
    for first in range(0, len(written), BATCH_ITEMS_MAX):
        requests = [{"PutRequest": {"Item": item}} for item in written[first : first + BATCH_ITEMS_MAX]]
        unprocessed = {table: requests}
        while unprocessed:
            unprocessed = node.db.batch_write_item(RequestItems=unprocessed)["UnprocessedItems"]


def create_brief(node, table):
    """Creates a table whose log is soon trimmed."""
    node.run("table", "create", table, "--key", "id:S", "--stream", "new-image", "--retention", "2s")
    use_local_reads([node], table)


def use_local_reads(nodes, table):
    """Has each node read its own replica of a table, so that a test can look at that copy."""

    def have_local_reads():
        return all(node.json("table", "describe", table)["localReads"] for node in nodes)

    if not have_local_reads():
        nodes[0].run("table", "local-reads", table, "on")
        until("the nodes have local reads", have_local_reads)


def replicas(node, *tables):
    """The replicas of the tables on the running nodes. Each has the `address` of its node."""
    status = json.loads(node.status("--output", "json"))
    addresses = {member["node"]: member["address"] for member in status["nodes"]}
    return [
        replica | {"address": addresses[answer["node"]]}
        for answer in status["answers"]
        for replica in answer.get("replicas", [])
        if replica["tableName"] in tables
    ]


def wait_for_cuts(node, *tables):
    """Until no running node has the entries so far in its log, but for the last two of each table."""
    ends = {replica["group"]: replica["lastIndex"] for replica in replicas(node, *tables)}

    def is_cut(replica):
        return replica["floorIndex"] >= max(1, ends[replica["group"]] - 2)

    until("the logs are cut", lambda: all(map(is_cut, replicas(node, *tables))))


def wait_until_applied(nodes, table):
    """Until the nodes have applied all writes so far."""

    def ends_of_all():
        # A node that is busy with a repair may miss the answers of the others, and its own log may be the shortest.
        ends = {replica["address"]: replica["lastIndex"] for replica in replicas(nodes[0], table)}
        return all(node.address in ends for node in nodes) and ends

    end = max(until("the status has all nodes", ends_of_all).values())

    def have_applied():
        applied = {replica["address"]: replica["appliedIndex"] for replica in replicas(nodes[0], table)}
        return all(applied.get(node.address, 0) >= end for node in nodes)

    until("the nodes have applied the writes", have_applied)


def wait_for_copies(nodes, table, written):
    """Until the nodes have applied all writes so far, and return these items from their own replicas."""
    use_local_reads(nodes, table)
    wait_until_applied(nodes, table)
    for node in nodes:
        scanned = node.scan(table)
        assert scanned == written, (node.name, [item["id"] for item in scanned], replicas(node, table))


def read_until_damage_is_met(node, table, written):
    """A node that has just started may pass reads on to the leader, so one scan is not always enough."""

    def has_met_damage():
        assert node.scan(table) == written
        return metric(node, "storage_damaged") or metric(node, "storage_repairs_total")

    node.wait(has_met_damage)


def fill(nodes, table, count=300):
    """Creates a table with one partition, whose items are then only in the item stores. Returns the items."""
    written = random_items(count)
    create_brief(nodes[0], table)
    put_all(nodes[0], table, written)
    # This comes first: each trim adds an entry after the last write, and such entries are not cut.
    wait_for_cuts(nodes[0], table)
    wait_for_copies(nodes, table, written)
    return written


def without_retries(node, service="dynamodb"):
    """A client that shows every error of the node."""
    config = botocore.config.Config(retries={"total_max_attempts": 1})
    return boto3.client(service, endpoint_url=node.url, config=config)


# Clusters


def leader_of(nodes, table):
    """The node that leads the table's only partition, or `None` during an election."""
    leaders = [replica["address"] for replica in replicas(nodes[0], table) if replica["role"] == "leader"]
    return next((node for node in nodes if [node.address] == leaders), None)


def preferred_leader(nodes, table):
    """The node to which the leadership of the table's only partition returns after each restart."""
    nodes[0].run("cluster", "plan", "--wait")
    return until("the table has a leader", lambda: leader_of(nodes, table))


def wait_until_well(node):
    node.run("cluster", "status", "--wait", "--nodes", "3")


def stop(node):
    """Flushes the store. The node would wait some seconds for connections that are open."""
    node.db.close()
    node.streams.close()
    assert node.stop() == 0


@contextlib.contextmanager
def stopped(*nodes):
    """Stops the nodes, so that all items are in their files. Afterwards they are started, and awaited."""
    for node in nodes:
        stop(node)
    yield
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait(node.is_ready)


def findings(node):
    """The texts in the cluster's status, by severity. The exit code of the command depends on them."""
    status = json.loads(node.attempt("cluster", "status", "--output", "json").stdout)
    texts = {"critical": "", "warning": "", "note": ""}
    for finding in status["health"]["findings"]:
        texts[finding["severity"]] += finding["text"] + "\n"
    return texts


def wait_for_repair(node):
    """Until the running node has repaired its item store in place, and has deleted the damaged files."""
    node.wait(lambda: metric(node, "storage_repairs_total") and not metric(node, "storage_damaged"))
    node.wait(lambda: not list(node.data.glob("items/*.replaced-*")))
    assert not quarantined(node)


def quarantined(node):
    return list(node.data.glob("items/*.quarantined-*"))


# Files


def flip_bit(file, offset):
    with file.open("r+b") as opened:
        [byte] = os.pread(opened.fileno(), 1, offset)
        os.pwrite(opened.fileno(), bytes([byte ^ 1]), offset)


def lose_last_sector(file):
    """Overwrites the last 4,096 bytes of a file with zeros."""
    content = file.read_bytes()
    file.write_bytes(content[:-PAGE_BYTES].ljust(len(content), b"\0"))


def remove_parity(node):
    """Makes damage last. Parity covers all of a test's small files, but only the ends of large ones."""
    for record in node.data.glob("items/fjall/parity/*"):
        record.unlink()
    # An encrypted store has spare blocks instead.
    (node.data / "items/redb/spare").unlink(missing_ok=True)


def item_file(node):
    """The largest file with items."""
    patterns = ["items/fjall/keyspaces/1/tables/*", "items/redb/db", "items/sled/db"]
    files = [file for pattern in patterns for file in node.data.glob(pattern)]
    return max(files, key=lambda file: file.stat().st_size)


def offset_among_items(file, fraction):
    """The middle of a page at this fraction of those that are in use. redb's file has many that are not."""
    content = file.read_bytes()
    used = [at for at in range(0, len(content), PAGE_BYTES) if any(content[at : at + PAGE_BYTES])]
    return used[int(fraction * len(used))] + PAGE_BYTES // 2


def damage_items(node, fraction=0.5):
    """Flips one bit in the item store of a stopped node."""
    file = item_file(node)
    flip_bit(file, offset_among_items(file, fraction))
    remove_parity(node)


def damage_item(node, item):
    """Flips one bit in the text of one of the `random_items`, in the table of fjall that has it on a stopped node."""
    part = item["text"]["S"][500:520].encode()
    [file] = (file for file in node.data.glob("items/fjall/keyspaces/1/tables/*") if part in file.read_bytes())
    flip_bit(file, file.read_bytes().index(part))
    remove_parity(node)


def stream_segments(node):
    """The files of the log that have the entries of tables with streams, oldest first."""
    return sorted(node.data.glob("log/stream/*.segment"))


def find_in_log(node, item):
    """The segment with the text of one of the `random_items`, and an offset in the middle of that text."""
    part = item["text"]["S"][500:520].encode()
    for segment in stream_segments(node):
        if (offset := segment.read_bytes().find(part)) >= 0:
            return segment, offset
    raise AssertionError(f"{node.name} does not have {item['id']} in its log")


def wait_for_witness(node, item):
    """Until the node has noted that it has synced the write of an item. Before that, its loss passes for a crash."""
    segment, offset = find_in_log(node, item)

    def is_witnessed():
        # src/log/src/witness.rs has the layout. The record of the stream lane follows that of the plain lane.
        witness = node.data / "log/witness"
        content = witness.read_bytes() if witness.exists() else b""
        if not content:
            return False
        lane = struct.Struct("<QQQI")
        *_, groups_bytes = lane.unpack_from(content, 8)
        sequence, _, end, _ = lane.unpack_from(content, 8 + lane.size + groups_bytes)
        return (sequence, end) > (int(segment.stem), offset)

    node.wait(is_witnessed)


def crc32c(content):
    crc = 0xFFFFFFFF
    for byte in content:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def falsify(node, item, letter):
    """Changes one letter of an item on a stopped node, as a fault of its memory would: all checksums are right.

    The item's entry is changed in the log, and the node applies it again to an empty store. src/log/src/segment.rs and
    frame.rs have the layouts.
    """
    segment, offset = find_in_log(node, item)
    content = bytearray(segment.read_bytes())
    [checkpoint_bytes] = struct.unpack_from("<I", content, 44)
    end = 64 + checkpoint_bytes
    while end <= offset:
        start = end + -end % 8
        end = start + struct.unpack_from("<I", content, start)[0]
    content[offset] = ord(letter)
    sequence = content[16:24]
    struct.pack_into("<I", content, start + 4, crc32c(sequence + content[start + 8 : end]))
    segment.write_bytes(content)
    shutil.rmtree(node.data / "items")


class BadDisk:
    """The faults of a node's disk, from its next start on. They can be changed while it runs. See bad_disk.c."""

    def __init__(self, node):
        self.folder = node.folder / "disk"
        self.folder.mkdir()
        library = self.folder / "bad_disk.so"
        source = pathlib.Path(__file__).with_name("bad_disk.c")
        subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library, "-ldl"], check=True)
        node.variables = {"LD_PRELOAD": str(library), "BAD_DISK": str(self.folder)}

    def spoil_sector(self, file, offset):
        # The link keeps the inode in use, so that no new file gets its number, and its bad sector with that.
        (self.folder / "spoiled").hardlink_to(file)
        (self.folder / "sector").write_text(f"{file.stat().st_ino} {offset}")

    def leave_no_room(self, free_bytes=NO_ROOM_BYTES):
        (self.folder / "free").write_text(str(free_bytes))

    def make_room(self):
        (self.folder / "free").unlink()

    @contextlib.contextmanager
    def holding_syncs(self, path):
        """Meanwhile, the files that have this in their paths cannot be synced."""
        (self.folder / "hold").write_text(path)
        yield
        (self.folder / "hold").unlink()

    def holding_repairs(self, engine="fjall"):
        """Meanwhile, the new files of a repair cannot be synced, so the store stays damaged."""
        return self.holding_syncs(f"/items/{engine}.1")
