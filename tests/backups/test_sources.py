"""Which cluster a restore or a drill takes its tables from."""

import json

import pytest
from harness.served import KEY, run
from service import names, rfc3339

USERS = names("user", 20)
ORDERS = names("order", 5)


@pytest.fixture
def template(tmp_path):
    """The flags that make a cluster create the empty tables `users` and `orders` when it starts."""
    recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
    resources = {
        name.title(): {
            "Type": "AWS::DynamoDB::Table",
            "Properties": {"TableName": name, "BillingMode": "PAY_PER_REQUEST"} | KEY | recovery,
        }
        for name in ("users", "orders")
    }
    path = tmp_path / "template.json"
    path.write_text(json.dumps({"Resources": resources}))
    return ["--apply", path]


@pytest.fixture
def lost_cluster(new_site, template):
    """The id of a cluster that had users and orders."""
    site = new_site(*template)
    site.sign_up(USERS)
    site.sign_up(ORDERS, table="orders")
    cluster = site.cluster_id()
    site.destroy()
    return cluster


def drill(archive, scratch, *flags):
    """The cluster that a drill has tested, and the number of items in each table."""
    report = json.loads(run("backup", "drill", "--archive", archive, "--scratch", scratch, *flags, "--output", "json"))
    return report["cluster"], {table["tableName"]: table["items"] for table in report["tables"]}


def test_the_empty_tables_of_a_template_are_not_taken_for_the_lost_ones(lost_cluster, new_site, template):
    new = new_site(*template)
    new.wait_until_archived()
    for words in ["--all"], ["--all", "--suffix", "_back"], ["users"], ["users", "--to", "users_back"]:
        refusal = new.run("restore", *words, code=1)
        assert f"--from {lost_cluster} has" in refusal
        assert f"--from {new.cluster_id()} (this one) has" in refusal
    assert new.db.list_tables()["TableNames"] == ["orders", "users"]

    new.run("restore", "--all", "--suffix", "_back", "--from", lost_cluster)
    assert (new.users("users_back"), new.users("orders_back")) == (USERS, ORDERS)


def test_the_source_is_still_in_doubt_after_clients_have_written_to_the_new_tables(lost_cluster, new_site, template):
    new = new_site(*template)
    new.sign_up(["eager"])
    new.wait_until_archived()
    assert f"--from {lost_cluster} has" in new.run("restore", "--all", "--suffix", "_back", code=1)


def test_the_lost_tables_can_replace_the_empty_ones(lost_cluster, new_site, template):
    new = new_site(*template)
    new.wait_until_archived()
    assert "exists, so nothing was restored" in new.run("restore", "--all", "--from", lost_cluster, code=1)
    for table in "users", "orders":
        new.run("table", "delete", table, "--yes")
    assert f"--from {lost_cluster} has" in new.run("restore", "--all", code=1)
    new.run("restore", "--all", "--from", lost_cluster)
    assert (new.users(), new.users("orders")) == (USERS, ORDERS)


def test_a_drill_tests_the_new_cluster_after_a_real_restore(lost_cluster, new_site, archive, tmp_path):
    assert drill(archive, tmp_path) == (lost_cluster, {"users": len(USERS), "orders": len(ORDERS)})
    new = new_site()
    new.run("restore", "--all")
    new.sign_up(["newcomer"])
    new.wait_until_archived()
    expected = {"users": len(USERS) + 1, "orders": len(ORDERS)}
    assert drill(archive, tmp_path, "--max-age", "5m") == (new.cluster_id(), expected)

    # A restore within the new cluster needs no --from either.
    new.run("restore", "users", "--suffix", "_copy")
    assert new.users("users_copy") == ["newcomer", *USERS]


def test_a_restore_of_all_tables_goes_on_where_an_earlier_run_has_stopped(lost_cluster, new_site):
    new = new_site()
    # The command begins one restore after another. This is what it leaves if it is interrupted after the first.
    time_ms = new.json("restore", "--all", "--dry-run")["restores"][0]["timeMs"]
    new.run("restore", "orders", "--with-settings", "--time", rfc3339(time_ms / 1000))
    new.wait_until_archived()

    report = new.json("restore", "--all")
    assert report["cluster"] == lost_cluster
    assert {table["tableName"]: table["earlier"] for table in report["restores"]} == {"orders": True, "users": False}
    assert (new.users(), new.users("orders")) == (USERS, ORDERS)
