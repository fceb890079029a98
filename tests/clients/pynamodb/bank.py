"""A bank with boto3 and one with PynamoDB: money moves between accounts by transactions, each with a receipt, while others
look at all accounts.

Nothing may be lost or done by half, also if nodes die: every transfer that was answered has its receipt, and the accounts
have what the receipts say."""

import concurrent.futures
import uuid

import session
from botocore.exceptions import BotoCoreError, ClientError
from pynamodb.attributes import NumberAttribute, UnicodeAttribute
from pynamodb.connection import Connection
from pynamodb.exceptions import PynamoDBException
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite

ACCOUNTS = [f"account-{number}" for number in range(6)]
OPENING, TRANSFERS, CLERKS = 100, 20, 4


class Boto:
    """Transactions as boto3 has them."""

    def __init__(self, table):
        self.db, self.table = session.client("dynamodb"), table

    def open(self):
        self.db.transact_write_items(TransactItems=[self.put(account, OPENING) for account in ACCOUNTS])

    def put(self, item, euros):
        return {"Put": {"TableName": self.table, "Item": {"id": {"S": item}, "euros": {"N": str(euros)}}}}

    def add(self, account, euros):
        return {"Update": {
            "TableName": self.table, "Key": {"id": {"S": account}}, "UpdateExpression": "ADD euros :n",
            "ExpressionAttributeValues": {":n": {"N": str(euros)}},
        }}

    def transfer(self, one, two, receipt):
        self.db.transact_write_items(TransactItems=[self.add(one, -1), self.add(two, 1), self.put(receipt, 1)])

    def balances(self):
        gets = [{"Get": {"TableName": self.table, "Key": {"id": {"S": account}}}} for account in ACCOUNTS]
        found = self.db.transact_get_items(TransactItems=gets)["Responses"]
        return [int(each["Item"]["euros"]["N"]) for each in found]


class Pynamo:
    """Transactions as PynamoDB has them."""

    def __init__(self, table):
        class Entry(Model):
            class Meta:
                table_name = table
                host = session.ENDPOINTS[0]
                region = "us-east-1"
                max_retry_attempts = 9

            id = UnicodeAttribute(hash_key=True)
            euros = NumberAttribute()

        self.entry = Entry
        self.connection = Connection(region="us-east-1", host=session.ENDPOINTS[0], max_retry_attempts=9)

    def open(self):
        with TransactWrite(connection=self.connection) as together:
            for account in ACCOUNTS:
                together.save(self.entry(account, euros=OPENING))

    def transfer(self, one, two, receipt):
        with TransactWrite(connection=self.connection) as together:
            together.update(self.entry(one), [self.entry.euros.add(-1)])
            together.update(self.entry(two), [self.entry.euros.add(1)])
            together.save(self.entry(receipt, euros=1))

    def balances(self):
        with TransactGet(connection=self.connection) as together:
            found = [together.get(self.entry, account) for account in ACCOUNTS]
        return [int(each.get().euros) for each in found]


def is_cancelled(error):
    """Whether nothing was done. Only conflicts may be the reason."""
    cause = getattr(error, "cause", error)
    if not isinstance(cause, ClientError) or session.code(cause) != "TransactionCanceledException":
        return False
    assert "TransactionConflict" in str(cause), cause
    return True


def clerk(way, number):
    """Makes transfers; gives those that were done, and those that may have been."""
    done, perhaps = [], []
    for at in range(TRANSFERS):
        one, two = (number + at) % len(ACCOUNTS), (number + at * 5 + 1) % len(ACCOUNTS)
        if one == two:
            continue
        receipt = f"receipt-{one}-{two}-{uuid.uuid4()}"
        try:
            way.transfer(ACCOUNTS[one], ACCOUNTS[two], receipt)
            done.append(receipt)
        except (ClientError, BotoCoreError, PynamoDBException) as error:
            if not is_cancelled(error):
                perhaps.append(receipt)
        try:
            seen = way.balances()
            assert sum(seen) == OPENING * len(ACCOUNTS), seen
        except (ClientError, BotoCoreError, PynamoDBException) as error:
            is_cancelled(error)  # or there is no leader for a while
    return done, perhaps


def run(kind):
    db, table = session.client("dynamodb"), session.new_name("bank")
    session.repeated(lambda: db.create_table(
        TableName=table, BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
    ), "ResourceInUseException")
    db.get_waiter("table_exists").wait(TableName=table)
    way = kind(table)
    way.open()
    with concurrent.futures.ThreadPoolExecutor(CLERKS) as clerks:
        worked = list(clerks.map(lambda number: clerk(way, number), range(CLERKS)))
    done = {receipt for some, _ in worked for receipt in some}
    perhaps = {receipt for _, some in worked for receipt in some}
    pages = db.get_paginator("scan").paginate(TableName=table, ConsistentRead=True)
    found = {item["id"]["S"] for page in pages for item in page["Items"]} - set(ACCOUNTS)
    assert done <= found <= done | perhaps, (done - found, found - done - perhaps)
    expected = [OPENING] * len(ACCOUNTS)
    for receipt in found:
        one, two = map(int, receipt.split("-")[1:3])
        expected[one] -= 1
        expected[two] += 1
    assert way.balances() == expected, expected
    assert len(done) > TRANSFERS, f"only {len(done)} transfers were done"
    session.delete_table(db, table)
    print(f"{kind.__name__}: {len(done)} transfers, {len(perhaps)} unclear")


if __name__ == "__main__":
    run(Boto)
    run(Pynamo)
