"""No two changes share an event id or a batch name, in whichever cluster they happen."""

import shutil

from harness.nodes import until
from harness.served import QUICK, STREAM, Served, items, run
from readers import Function, id_of, tail

USERS = [f"user{number}" for number in range(10)]


def create_users(node, function):
    node.create(TableName="users", StreamSpecification=STREAM, recovery=True)
    node.run("trigger", "create", "users", function.url, "--name", "verify", "--batch-size", 1)


def sign_up(node, function, ids):
    for item in items(*ids):
        node.db.put_item(TableName="users", Item=item)
    function.wait_for(*ids)


def event_ids(node, table="users"):
    return [record["eventId"] for record in tail(node, table)]


def assert_no_label_is_shared(function):
    """A change may be delivered twice, but neither its id nor the name of its batch may stand for another change."""
    keys_by_label = {}
    for batch_name, record in function.deliveries:
        for label in (f"batch {batch_name}", f"event {record['eventID']}"):
            keys_by_label.setdefault(label, set()).add(id_of(record))
    assert {label: keys for label, keys in keys_by_label.items() if len(keys) > 1} == {}


def archive_everything(node):
    """Returns once a restore on another cluster has all changes so far."""
    node.db.put_item(TableName="users", Item=items("last")[0])
    newest_seconds = tail(node, "users")[-1]["createdMs"] / 1000

    def is_archived():
        described = node.db.describe_continuous_backups(TableName="users")["ContinuousBackupsDescription"]
        return described["PointInTimeRecoveryDescription"]["LatestRestorableDateTime"].timestamp() > newest_seconds

    until("the changes are archived", is_archived)
    node.back_up("users")


def test_two_clusters_with_the_same_writes(tmp_path):
    functions = []
    for name in ("first", "second"):
        with Served(tmp_path / name) as node, Function() as function:
            create_users(node, function)
            sign_up(node, function, USERS)
            functions.append(function)
    first, second = functions
    assert first.event_ids().isdisjoint(second.event_ids())
    assert first.batch_names().isdisjoint(second.batch_names())


def test_two_restores_of_a_lost_cluster(tmp_path):
    """A rehearsal and the real restore log their changes at the same places, and their triggers have the same id."""
    flags = [*QUICK, "--archive", tmp_path / "archive"]
    with Function() as function:
        with Served(tmp_path / "lost", *flags) as lost:
            create_users(lost, function)
            sign_up(lost, function, USERS)
            archive_everything(lost)
            function.wait_for("last")
        [lost_prefix] = (tmp_path / "archive").iterdir()
        for name in ("rehearsal", "real"):
            with Served(tmp_path / name, *flags) as node:
                node.run("restore", "--all", "--with-triggers", "--from", lost_prefix.name)
                node.run("trigger", "resume", "verify")
                sign_up(node, function, [f"{name}-{user}" for user in USERS])
    assert_no_label_is_shared(function)


def test_two_recoveries_of_the_same_data(tmp_path):
    """The first survivor of a cluster is lost, too, and another node continues from the same point."""
    with Function() as function:
        with Served(tmp_path / "first") as node:
            create_users(node, function)
            sign_up(node, function, ["before"])
            node.stop()
        shutil.copytree(tmp_path / "first", tmp_path / "second")
        for name in ("first", "second"):
            run("recover", "--data", tmp_path / name / "data", "--yes")
            with Served(tmp_path / name) as node:
                sign_up(node, function, [f"{name}-{user}" for user in USERS])
    assert_no_label_is_shared(function)


def test_records_keep_their_ids_over_restarts(tmp_path):
    with Served(tmp_path) as node, Function() as function:
        create_users(node, function)
        sign_up(node, function, USERS)
        before = event_ids(node)
        node.restart()
        sign_up(node, function, ["later"])
        after = event_ids(node)
    assert after[:-1] == before
    assert function.event_ids() == set(after)
    assert len(set(after)) == len(USERS) + 1


def test_records_keep_their_ids_in_the_archive(tmp_path):
    flags = [*QUICK, "--local-retention", "1s", "--log", "info,watertable::node::shards=debug"]
    with Served(tmp_path, *flags) as node, Function() as function:
        node.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE", "--retention", "30d")
        node.run("trigger", "create", "users", function.url)
        sign_up(node, function, USERS)

        def is_read_from_archive():
            assert set(event_ids(node)) == function.event_ids()
            return "from the archive" in node.log()

        until("the records are read from the archive", is_read_from_archive)
