"""A program may use the ARNs that it has from AWS, or builds from its own region and account."""

from dynamo import VALIDATION, refused
from stream_reader import STREAM

KEY = {"p": {"S": "a"}}


def elsewhere(arn):
    return arn.replace("us-east-1:000000000000", "eu-west-1:111122223333")


def test_an_arn_of_another_region_and_account_names_the_table_and_its_stream(db, streams, tables):
    name = tables.create("p:S", StreamSpecification=STREAM).name
    table = db.describe_table(TableName=name)["Table"]
    arn = elsewhere(table["TableArn"])
    db.put_item(TableName=arn, Item=KEY)
    assert db.batch_get_item(RequestItems={arn: {"Keys": [KEY]}})["Responses"] == {arn: [KEY]}
    db.tag_resource(ResourceArn=arn, Tags=[{"Key": "team", "Value": "shop"}])
    assert db.list_tags_of_resource(ResourceArn=table["TableArn"])["Tags"] == [{"Key": "team", "Value": "shop"}]
    stream = streams.describe_stream(StreamArn=elsewhere(table["LatestStreamArn"]))
    assert stream["StreamDescription"]["TableName"] == name


def test_a_transaction_may_have_placeholders_without_an_expression(db, tables):
    action = {"TableName": tables.create("p:S").name, "ExpressionAttributeNames": {"#n": "n"}}
    db.transact_write_items(TransactItems=[{"Put": action | {"Item": KEY}}])
    assert db.transact_get_items(TransactItems=[{"Get": action | {"Key": KEY}}])["Responses"] == [{"Item": KEY}]


def test_a_batch_tells_of_a_doubled_key_before_a_missing_table(db):
    with refused(VALIDATION, "contains duplicates"):
        db.batch_get_item(RequestItems={"missing": {"Keys": [KEY, KEY]}})
