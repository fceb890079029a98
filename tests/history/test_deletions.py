"""A table is deleted while transactions that it has committed are not finished in another table."""

import concurrent.futures
import itertools
import threading

import boto3
import botocore.config
import botocore.exceptions
from harness.nodes import until
from harness.served import STREAM, Served
from readers import only_shard

WRITERS = 24
# Not every kill leaves a transaction between its commit and its end.
ROUNDS = 4


def write_until_killed(node, tables):
    """Each transaction puts one id into all tables. The first table decides."""
    config = botocore.config.Config(retries={"total_max_attempts": 1}, max_pool_connections=WRITERS)
    db = boto3.client("dynamodb", endpoint_url=node.url, config=config)
    ids, is_killed = itertools.count(), threading.Event()

    def write():
        while not is_killed.is_set():
            item = {"id": {"S": str(next(ids))}}
            try:
                db.transact_write_items(TransactItems=[{"Put": {"TableName": name, "Item": item}} for name in tables])
            except botocore.exceptions.BotoCoreError:
                assert is_killed.is_set()

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write) for _ in range(WRITERS)]
        until("the writers are busy", lambda: node.db.scan(TableName=tables[0], Select="COUNT")["Count"] > 3 * WRITERS)
        is_killed.set()
        node.kill()
    for writer in writers:
        writer.result()


def ids_in_closed(node, shard):
    ids = set()
    iterator = node.streams.get_shard_iterator(**shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]
    while iterator:
        page = node.streams.get_records(ShardIterator=iterator)
        ids |= {record["dynamodb"]["Keys"]["id"]["S"] for record in page["Records"]}
        iterator = page.get("NextShardIterator")
    return ids


def test_the_other_table_gets_every_transaction_that_is_in_the_stream_of_the_deleted_one(tmp_path):
    with Served(tmp_path) as node:
        for _ in range(ROUNDS):
            deleted, kept = node.create(StreamSpecification=STREAM), node.create()
            shard = only_shard(node, deleted)
            write_until_killed(node, [deleted, kept])
            node.restart()
            node.db.delete_table(TableName=deleted)

            until("no item is locked", lambda: "\nwatertable_transactions_locked_items 0" in node.get("/metrics")[1])
            assert {item["id"]["S"] for item in node.scan(kept, ConsistentRead=True)} == ids_in_closed(node, shard)
