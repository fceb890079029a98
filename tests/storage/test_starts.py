"""A node that starts on files that a crash, a copy or a bad disk has left behind."""

import json
import os
import struct

import pytest
from damage import (
    PAGE_BYTES,
    BadDisk,
    fill,
    find_in_log,
    flip_bit,
    item_file,
    lose_last_sector,
    put_all,
    quarantined,
    random_items,
    remove_parity,
    stop,
    stopped,
    store_flags,
    wait_for_copies,
    wait_for_witness,
    wait_until_well,
)
from harness.nodes import until
from harness.served import STREAM, Served, cluster, run

WRITTEN = random_items(20)


def stopped_node(folder, *flags):
    """A single node with WRITTEN in the table `orders`. Its log still has all writes."""
    with Served(folder, *flags) as node:
        node.create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        stop(node)
    return node


def refusal(node):
    """What the node says when it refuses to start."""
    node.log_file.unlink()
    node.start()
    try:
        until("the node ends or is ready", lambda: node.process.poll() is not None or node.is_ready())
        assert node.process.poll() == 1, "the node has started"
    finally:
        node.kill()
    return node.log()


@pytest.mark.parametrize(("store", "directory"), [("plain", "catalog"), ("sled", "items")])
def test_an_unfinished_snapshot_of_sled_is_removed(tmp_path, store, directory):
    node = stopped_node(tmp_path, *store_flags(store, tmp_path))
    # sled writes this file whenever it opens. A full disk or a power loss leaves it empty.
    unfinished = node.data / directory / "sled/snap.00000000FFFFFFFF.generating"
    unfinished.touch()
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
    assert not unfinished.exists()
    assert not quarantined(node)


def test_a_first_start_that_was_cut_off_is_repeated(tmp_path):
    node = Served(tmp_path)
    # These are the first files that fjall creates.
    (node.data / "items/fjall/keyspaces").mkdir(parents=True)
    (node.data / "items/fjall/lock").touch()
    (node.data / "items/fjall/0.jnl").touch()
    with node:
        assert node.scan(node.create(WRITTEN), ConsistentRead=True) == WRITTEN


def test_snapshots_that_were_cut_short_are_deleted(tmp_path):
    node = stopped_node(tmp_path)
    leftover = node.data / "snapshots/1-4711"
    leftover.parent.mkdir(exist_ok=True)
    leftover.write_bytes(os.urandom(100_000))
    with node:
        assert not leftover.exists()
        assert node.scan("orders", ConsistentRead=True) == WRITTEN


@pytest.mark.parametrize("file", ["0.jnl", "lock"])
def test_a_copy_without_the_empty_files_of_fjall_keeps_later_writes(tmp_path, file):
    node = stopped_node(tmp_path)
    # Each stop adds a table. This one has a higher sequence number than the first that fjall gives without a journal.
    with node:
        put_all(node, "orders", WRITTEN)
        stop(node)
    (node.data / "items/fjall" / file).unlink()
    newer = random_items(len(WRITTEN))
    with node:
        put_all(node, "orders", newer)
        stop(node)
    with node:
        assert node.scan("orders", ConsistentRead=True) == newer
    assert not quarantined(node)


@pytest.mark.parametrize("wrong_bytes", [1, 2])
def test_flipped_bits_in_the_list_of_tables_bring_back_no_old_items(tmp_path, wrong_bytes):
    node = stopped_node(tmp_path)
    newer = random_items(len(WRITTEN))
    with node:
        put_all(node, "orders", newer)
        stop(node)
    remove_parity(node)
    keyspace = node.data / "items/fjall/keyspaces/1"
    [version] = struct.unpack_from("<Q", (keyspace / "current").read_bytes())
    listing = keyspace / f"v{version}"
    older = min(int(file.name) for file in keyspace.glob("tables/*"))
    # A run of one table is listed with its count and its id, a checksum of 17 bytes, and then a sequence number.
    run_start = struct.pack("<IQ", 1, older)
    sequence_number = listing.read_bytes().index(run_start) + len(run_start) + 17
    # With 256 or more added, the items of the older table count as the newer ones.
    for offset in range(1, 1 + wrong_bytes):
        flip_bit(listing, sequence_number + offset)
    with node:
        assert node.scan("orders", ConsistentRead=True) == newer
    if wrong_bytes == 1:
        assert not quarantined(node)
        assert "corrected a wrong byte" in node.log()
    else:
        assert quarantined(node)
        assert f"{listing.name} does not match its checksum" in node.log()


def first_entries_offset(content):
    """An offset in the payload of a segment's first frame with entries. See segment.rs and frame.rs of the log."""
    [checkpoint_bytes] = struct.unpack_from("<I", content, 44)
    start = 64 + checkpoint_bytes
    while True:
        start += -start % 8
        if content[start + 52] == 1:
            return start + 60
        start += struct.unpack_from("<I", content, start)[0]


@pytest.mark.parametrize("lane", ["plain", "stream"])
def test_a_node_starts_on_a_flipped_bit_in_the_first_entry_of_a_group(tmp_path, lane):
    node = stopped_node(tmp_path)
    [segment] = node.data.glob(f"log/{lane}/*.segment")
    flip_bit(segment, first_entries_offset(segment.read_bytes()))
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
        put_all(node, "orders", WRITTEN)


@pytest.mark.parametrize("pattern", ["version", "keyspaces/1/current", "keyspaces/1/v*", "keyspaces/*/tables/*"])
def test_a_sector_that_a_start_cannot_read_is_restored(tmp_path, pattern):
    node = stopped_node(tmp_path)
    file = max(node.data.glob(f"items/fjall/{pattern}"))
    # In a table, this byte is in the trailer.
    BadDisk(node).spoil_sector(file, max(0, file.stat().st_size - 20))
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
        node.run("cluster", "scrub")
    assert not quarantined(node)
    assert "restored a" in node.log()


@pytest.mark.parametrize("block", [0, 1], ids=["seals", "header"])
def test_a_sector_that_an_encrypted_start_cannot_read_is_restored(tmp_path, block):
    node = stopped_node(tmp_path, *store_flags("encrypted", tmp_path))
    BadDisk(node).spoil_sector(item_file(node), block * PAGE_BYTES + 20)
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
        node.run("cluster", "scrub")
    assert not quarantined(node)
    assert "restored a sector" in node.log()


@pytest.mark.parametrize("store", ["plain", "encrypted"])
def test_a_store_that_has_no_room_for_its_restoration_is_not_quarantined(tmp_path, store):
    node = stopped_node(tmp_path, *store_flags(store, tmp_path))
    file = item_file(node)
    disk = BadDisk(node)
    # The trailer of a table, or the header of the encrypted store.
    disk.spoil_sector(file, file.stat().st_size - 20 if store == "plain" else PAGE_BYTES)
    disk.leave_no_room(free_bytes=0)
    assert "MiB of free disk space" in refusal(node)
    assert not quarantined(node)
    disk.make_room()
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN


def test_a_sector_that_the_disk_replaces_is_restored_without_a_copy_of_its_file(tmp_path):
    node = stopped_node(tmp_path)
    file = item_file(node)
    intact = file.read_bytes()
    same_file = tmp_path / "same-file"
    same_file.hardlink_to(file)
    lose_last_sector(file)
    leftover = node.data / "items/fjall/replacement"
    leftover.write_bytes(intact)
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
    assert same_file.read_bytes() == intact
    assert not leftover.exists()


@pytest.mark.parametrize("block", [0, 1], ids=["seals", "header"])
def test_a_sector_that_goes_bad_before_an_encrypted_nodes_last_flush_is_restored(tmp_path, block):
    node = stopped_node(tmp_path, *store_flags("encrypted", tmp_path))
    disk = BadDisk(node)
    with node:
        put_all(node, "orders", WRITTEN)
        disk.spoil_sector(item_file(node), block * PAGE_BYTES + 20)
        with stopped(node):
            pass
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
    assert not quarantined(node)


def test_three_encrypted_nodes_that_each_lose_a_block_of_their_start_keep_their_items(tmp_path):
    with cluster(tmp_path / "nodes", *store_flags("encrypted", tmp_path)) as nodes:
        written = fill(nodes, "orders")
        with stopped(*nodes):
            # The first block has the seals of 128 pages, and the second is the header.
            for node, block in zip(nodes, [0, 1, 1], strict=True):
                with item_file(node).open("r+b") as file:
                    os.pwrite(file.fileno(), bytes(PAGE_BYTES), block * PAGE_BYTES)
        for node in nodes:
            assert not quarantined(node)
        wait_until_well(nodes[0])
        nodes[0].run("cluster", "scrub")
        wait_for_copies(nodes, "orders", written)


def test_a_store_with_an_empty_table_file_is_quarantined(tmp_path):
    node = stopped_node(tmp_path)
    file = item_file(node)
    # The repair of a file system often leaves this.
    os.truncate(file, 0)
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
    assert quarantined(node)
    assert f"tables/{file.name} is empty" in node.log()


@pytest.mark.parametrize("name", ["generation.json", "generation.spare.json", "unconfirmed.json"])
def test_a_node_starts_on_a_damaged_note_of_its_own(tmp_path, name):
    with cluster(tmp_path / "nodes") as nodes:
        nodes[0].create(WRITTEN, TableName="orders")
        node = nodes[-1]
        file = node.data / name
        # The other nodes keep running, and would refuse a generation that has gone back.
        for _ in range(2):
            with stopped(node):
                file.write_text("x")
            wait_until_well(node)
            until("the file is written again", lambda: file.read_text() != "x")
        assert f"{name} is damaged" in node.log()
        assert node.scan("orders", ConsistentRead=True) == WRITTEN


def test_a_generation_that_damage_has_lowered_is_not_taken_for_an_old_copy(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        node = nodes[-1]
        file = node.data / "generation.json"
        # A node that is ready has told the others the generation that it started with.
        for generation in [1, 2]:
            until("the generation rises", lambda least=generation: file.exists() and int(file.read_text()) >= least)
            with stopped(node):
                pass
        with stopped(node):
            file.write_text("0")
        wait_until_well(node)


def test_a_node_with_a_wrong_secret_names_its_file(tmp_path):
    with cluster(tmp_path / "nodes") as nodes:
        node = nodes[-1]
        stop(node)
        file = node.data / "node.json"
        identity = json.loads(file.read_text())
        file.write_text(json.dumps(identity | {"secret": identity["secret"][::-1]}))
        node.start()
        until("the node names the file", lambda: "the secret in its node.json" in node.log())
        node.kill()
        node.again("--cluster-secret", identity["secret"])
        node.restart()
        wait_until_well(node)


def killed_node(folder):
    """Like `stopped_node`, but the items are only in the log."""
    with Served(folder) as node:
        node.create(WRITTEN, TableName="orders", StreamSpecification=STREAM)
        wait_for_witness(node, WRITTEN[-1])
    return node


@pytest.mark.parametrize("ends_with_a_page", [False, True])
def test_a_log_that_has_lost_acknowledged_writes_is_refused(tmp_path, ends_with_a_page):
    node = killed_node(tmp_path)
    segment, offset = find_in_log(node, WRITTEN[10])
    os.truncate(segment, offset - offset % PAGE_BYTES if ends_with_a_page else offset | 1)
    # A refusal must not destroy the evidence, because a service manager starts the node again.
    for _ in range(2):
        said = refusal(node)
        assert segment.name in said
        assert "Do not start this node on it" in said


def test_a_single_node_gives_up_a_damaged_last_write_only_on_request(tmp_path):
    node = killed_node(tmp_path)
    flip_bit(*find_in_log(node, WRITTEN[-1]))
    for _ in range(2):
        assert "run `watertable recover`" in refusal(node)
    run("recover", "--data", node.data, "--yes")
    with node:
        assert node.scan("orders", ConsistentRead=True) == WRITTEN[:-1]
        node.db.put_item(TableName="orders", Item=WRITTEN[-1])
        assert node.scan("orders", ConsistentRead=True) == WRITTEN
