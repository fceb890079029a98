"""Several templates on one cluster, and templates with copies."""

import json

import boto3
import pytest
from harness.follower import Follower
from harness.nodes import until
from harness.served import KEY, STREAM, Served, items, new_name


def table(name, *indexes, **properties):
    keyed = [
        {
            "IndexName": index,
            "KeySchema": [{"AttributeName": index, "KeyType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
        for index in indexes
    ]
    types = KEY["AttributeDefinitions"] + [{"AttributeName": index, "AttributeType": "S"} for index in indexes]
    properties |= KEY | {"TableName": name, "BillingMode": "PAY_PER_REQUEST", "AttributeDefinitions": types}
    properties |= {"StreamSpecification": {"StreamViewType": "NEW_IMAGE"}}
    return {
        "Type": "AWS::DynamoDB::Table",
        "Properties": properties | ({"GlobalSecondaryIndexes": keyed} if keyed else {}),
    }


def trigger(function):
    stream = {"EventSourceArn": {"Fn::GetAtt": ["T", "StreamArn"]}, "StartingPosition": "TRIM_HORIZON"}
    return {"Type": "AWS::Lambda::EventSourceMapping", "Properties": stream | {"FunctionName": function}}


class Project:
    """A folder with a template."""

    def __init__(self, node, file):
        self.node, self.file = node, file
        file.parent.mkdir(exist_ok=True)

    def apply(self, *words, code=0, **resources):
        self.file.write_text(json.dumps({"Resources": resources}))
        words = ["apply", self.file, "--function-endpoint", f"http://{self.node.address}", *words]
        return self.node.run(*words, code=code) if code else self.node.json(*words)


@pytest.fixture
def projects(node, tmp_path):
    return lambda path: Project(node, tmp_path / path)


def indexes(node, name):
    return sorted(index["IndexName"] for index in node.describe(name).get("GlobalSecondaryIndexes", []))


def triggers(node, name):
    listed = boto3.client("lambda", endpoint_url=f"http://{node.address}").list_event_source_mappings()
    return [it for it in listed["EventSourceMappings"] if f"/{name}/" in it["EventSourceArn"]]


def expiry(node, name):
    return node.db.describe_time_to_live(TableName=name)["TimeToLiveDescription"].get("AttributeName")


@pytest.mark.parametrize("path", ["mail/template.json", "shop/other.json"])
def test_a_template_deletes_only_what_it_has_made(node, projects, path):
    shop, mail, orders, letters = projects("shop/template.json"), projects(path), new_name(), new_name()
    shop.apply(T=table(orders, "city"), Changes=trigger("ship"))
    mail.apply(T=table(letters), Changes=trigger("send"))
    assert [len(triggers(node, name)) for name in (orders, letters)] == [1, 1]
    assert "index city is not deleted" in mail.apply(T=table(orders))["warnings"][0]
    assert (indexes(node, orders), len(triggers(node, orders))) == (["city"], 1)
    assert len(triggers(node, letters)) == 1, "that may be another stage of the same file"
    shop.apply(T=table(orders))
    assert (indexes(node, orders), triggers(node, orders)) == ([], [])


def test_a_table_of_another_stack_is_changed_only_when_it_is_adopted(node, projects):
    project, name = projects("template.json"), new_name()
    project.apply("--stack", f"a{name}", T=table(name, "city"))
    refusal = project.apply("--stack", f"b{name}", T=table(name, "zip"), code=2)
    assert (f"was made by the stack a{name}" in refusal, indexes(node, name)) == (True, ["city"])
    project.apply("--stack", f"b{name}", "--adopt", T=table(name, "zip"))
    assert indexes(node, name) == ["zip"]
    assert projects("moved/it.json").apply("--stack", f"b{name}", T=table(name, "zip"))["warnings"] == []


def test_an_index_without_a_recorded_owner_stays(node, projects):
    project, name = projects("template.json"), new_name()
    node.create(**table(name, "city")["Properties"] | {"StreamSpecification": STREAM})
    project.apply(T=table(name, "city"))
    assert "index city is not deleted" in project.apply(T=table(name))["warnings"][0]
    assert indexes(node, name) == ["city"]


def test_a_namesake_does_not_weaken_a_table(node, projects):
    shop, mail, name = projects("shop/template.json"), projects("mail/template.json"), new_name()
    shop.apply(T=table(name, DeletionProtectionEnabled=True))
    assert "turn off its protection" in mail.apply(T=table(name, DeletionProtectionEnabled=False), code=2)
    assert node.describe(name)["DeletionProtectionEnabled"]


def test_a_stream_is_not_replaced_under_the_trigger_of_another(node, projects):
    project, name = projects("template.json"), new_name()
    project.apply(T=table(name))
    arn = node.describe(name)["LatestStreamArn"]
    other = trigger("send")
    other["Properties"]["EventSourceArn"] = arn
    projects("other.json").apply(Mails=other)
    changed = table(name)
    changed["Properties"]["StreamSpecification"] = {"StreamViewType": "KEYS_ONLY"}
    assert "trigger Mails" in project.apply(T=changed, code=2)
    assert node.describe(name)["LatestStreamArn"] == arn
    assert "gets no more records" in project.apply("--adopt", T=changed)["warnings"][0]


def test_a_trigger_that_follows_new_streams_does_not_keep_a_stream_from_being_replaced(node, projects):
    project, name = projects("template.json"), new_name()
    project.apply(T=table(name))
    node.run("trigger", "create", name, "http://127.0.0.1:9/hook")
    changed = table(name)
    changed["Properties"]["StreamSpecification"] = {"StreamViewType": "KEYS_ONLY"}
    assert project.apply(T=changed)["warnings"] == []
    assert node.describe(name)["StreamSpecification"]["StreamViewType"] == "KEYS_ONLY"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("source"), "--memory") as served:
        yield served


@pytest.mark.parametrize("is_first", [True, False])
def test_a_copy_gets_the_time_to_live_of_its_template_when_it_is_promoted(source, node, projects, tmp_path, is_first):
    project, expired = projects("template.json"), items("old")[0] | {"ends": {"N": "1790000000"}}
    name = source.create([expired], StreamSpecification=STREAM)
    resources = {
        "T": table(name, TimeToLiveSpecification={"AttributeName": "ends", "Enabled": True}),
        "M": trigger("f"),
    }
    if is_first:
        project.apply("--triggers", "none", **resources)
    with Follower(tmp_path, name, "--from", source.address, "--endpoint", node.address):
        node.run("follow", "status", name, "--wait")
        project.apply("--triggers", "none", **resources)
        assert (expiry(node, name), node.scan(name), triggers(node, name)) == (None, [expired], [])
        assert "is a copy" in project.apply("--dry-run", **resources)["warnings"][0]
        source.run("stream", "disable", "--yes", name)
        node.run("follow", "promote", name)
    assert expiry(node, name) == "ends"
    assert "was a copy" in project.apply("--dry-run", **resources)["warnings"][0]
    assert project.apply("--triggers", "latest", **resources)["steps"] == [f"create trigger M of {name}"]
    assert until("it has a trigger", lambda: triggers(node, name))[0]["StartingPosition"] == "LATEST"
