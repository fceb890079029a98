"""Requests that meet the locks of a transaction whose commit waits for a slow disk."""

import concurrent.futures
import time

from damage import BadDisk, without_retries
from harness.nodes import until
from harness.served import STREAM, Served, items

[KEY] = items("account")


def test_a_read_transaction_is_retried_for_a_second_before_it_reports_a_conflict(tmp_path):
    node = Served(tmp_path)
    disk = BadDisk(node)
    with node, concurrent.futures.ThreadPoolExecutor(1) as thread:
        # The transaction locks the item of the second table, and then commits in the log of the first.
        tables = [node.create(StreamSpecification=STREAM), node.create()]
        client = without_retries(node)

        def read():
            return client.transact_get_items(TransactItems=[{"Get": {"TableName": tables[1], "Key": KEY}}])

        def seconds_until_conflict():
            started = time.monotonic()
            try:
                read()
            except client.exceptions.TransactionCanceledException as error:
                [reason] = error.response["CancellationReasons"]
                return {"code": reason["Code"], "seconds": time.monotonic() - started}
            return None

        with disk.holding_syncs("/log/stream/"):
            puts = [{"Put": {"TableName": table, "Item": KEY}} for table in tables]
            transaction = thread.submit(node.db.transact_write_items, TransactItems=puts)
            conflict = until("the item is locked", seconds_until_conflict)
        assert conflict["code"] == "TransactionConflict"
        assert conflict["seconds"] >= 1
        transaction.result()
        assert read()["Responses"] == [{"Item": KEY}]
