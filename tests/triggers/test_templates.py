"""A template that replaces a trigger does not cut its function off from the records that are still due."""

import json

import pytest
from harness.nodes import until
from harness.served import KEY, new_name


class Project:
    def __init__(self, node, hook, file):
        self.node, self.hook, self.file, self.table = node, hook, file, new_name()

    def apply(self, *words, view="NEW_IMAGE", code=0, pattern=None, **paths):
        """`paths`: the path of each trigger's function, by the trigger's id."""
        stream = {"StreamSpecification": {"StreamViewType": view}}
        properties = KEY | stream | {"TableName": self.table, "BillingMode": "PAY_PER_REQUEST"}
        resources = {"T": {"Type": "AWS::DynamoDB::Table", "Properties": properties}}
        source = {"EventSourceArn": {"Fn::GetAtt": ["T", "StreamArn"]}, "StartingPosition": "LATEST"}
        for id, path in paths.items():
            function = {"FunctionName": self.hook.origin + path}
            if pattern:
                function["FilterCriteria"] = {"Filters": [{"Pattern": pattern}]}
            resources[id] = {"Type": "AWS::Lambda::EventSourceMapping", "Properties": source | function}
        self.file.write_text(json.dumps({"Resources": resources}))
        return self.node.run("apply", self.file, "--stack", self.table, *words, code=code)

    def put(self, *keys):
        for key in keys:
            self.node.db.put_item(TableName=self.table, Item={"id": {"S": key}})


@pytest.fixture
def project(node, hook, tmp_path):
    """An applied template whose trigger has two records that its function has refused."""
    project = Project(node, hook, tmp_path / "template.json")
    project.apply(Mails="/mails")
    hook.respond_with(503)
    project.put("a", "b")
    until("the function is called", hook.refused)
    return project


@pytest.mark.parametrize(
    "change",
    [{"Letters": "/mails"}, {"Letters": "/letters"}, {"Mails": "/mails", "view": "KEYS_ONLY"}],
    ids=["id", "id and function", "view type"],
)
def test_the_successor_gets_what_was_due(project, hook, change):
    project.apply(**change)
    project.put("c")
    hook.respond_with(200)
    hook.wait_for("a", "b", "c")
    assert "nothing" in project.apply(**change).lower()


def test_a_trigger_with_unread_records_is_deleted_only_with_consent(node, project):
    assert "has 2 unread records" in project.apply(code=1)
    assert len(node.json("trigger", "list", project.table)) == 1
    project.apply("--yes")
    assert node.json("trigger", "list", project.table) == []


def test_a_successor_with_a_narrower_filter_needs_consent(project, hook):
    assert "has 2 unread records" in project.apply(Cleanup="/cleanup", pattern='{"eventName": ["REMOVE"]}', code=1)
    hook.respond_with(200)
    hook.wait_for("a", "b")
