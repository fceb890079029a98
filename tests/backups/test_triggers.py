"""`restore --with-triggers`: a restored trigger delivers what was still due for its predecessor."""

import hashlib
import hmac
import json
import subprocess

import pytest
from harness.nodes import until
from harness.served import PROGRAM, items
from service import Function, by_user, event_ids, names, now, users_of

EARLY = names("early", 10)
WAITING = names("waiting", 10)
NEW = names("new", 10)


@pytest.fixture
def site(new_site, function):
    return with_waiting_users(new_site(), function)


def with_waiting_users(site, function):
    """The function has handled the users EARLY. The users WAITING have signed up since it went down."""
    site.create_users()
    site.create_trigger(function, "--on-failure", "table:failures")
    site.sign_up(EARLY)
    function.wait_for(EARLY)
    function.is_down = True
    site.sign_up(WAITING)
    # A trigger stores its position before each call, so the users EARLY are not due any more.
    until("the trigger has called in vain", lambda: any(WAITING[0].encode() in body for _, body in function.calls))
    return site


def discard_waiting_users(site, function):
    """Leaves the users WAITING in the failure table, and the users EARLY handled. The function then accepts all."""
    site.create_users()
    site.create_trigger(function, "--retries", "0", "--batch-size", "1", "--on-failure", "table:failures")
    function.rejected_users = set(WAITING)
    site.sign_up(WAITING + EARLY)
    function.wait_for(EARLY)
    function.rejected_users = set()
    until("the failure table has point-in-time recovery", lambda: site.json("backup", "list", "failures")["windows"])


def replace(site, new_site, function):
    """Loses a cluster, and restores a new one. The function is up again, and has had no call from the new cluster."""
    site.destroy()
    function.is_down = False
    function.forget_calls()
    new = new_site()
    new.run("restore", "--all", "--with-triggers")
    return new


def test_a_restored_trigger_calls_nothing_until_it_is_resumed(site, new_site, function):
    former = site.triggers()["verify"]
    new = replace(site, new_site, function)
    trigger = new.triggers()["verify"]
    assert not trigger["enabled"]
    for member in "triggerId", "target", "settings":
        assert trigger[member] == former[member]

    # Another trigger shows that the node has had its chance to deliver, also after a restart.
    new.restart()
    with Function() as witness:
        new.create_trigger(witness, name="witness")
        new.sign_up(NEW)
        witness.wait_for(NEW)
    assert function.calls == []

    new.run("trigger", "resume", "verify")
    function.wait_for(WAITING + NEW)
    assert users_of(function.received) == sorted(WAITING + NEW)


def test_the_status_names_a_restored_trigger_until_it_is_resumed(site, new_site, function):
    note = "Trigger verify of table users is paused, and changes wait for it."
    new = replace(site, new_site, function)
    until("the status names the trigger", lambda: note in new.run("cluster", "status"))
    new.run("trigger", "resume", "verify")
    until("the note is gone", lambda: note not in new.run("cluster", "status"))


def test_a_restored_trigger_has_its_secret_its_headers_and_its_filter(new_keyed_site, function):
    site = with_waiting_users(new_keyed_site(), function)
    only_first = json.dumps({"dynamodb": {"Keys": {"id": {"S": [WAITING[0], NEW[0]]}}}})
    secrets = ["--secret", "sesame", "--header", "X-Token: 42"]
    site.run("trigger", "update", "verify", *secrets, "--filter", only_first, "--yes")
    new = replace(site, new_keyed_site, function)
    new.sign_up(NEW)
    new.run("trigger", "resume", "verify")
    function.wait_for([WAITING[0], NEW[0]])
    assert users_of(function.received) == [NEW[0], WAITING[0]]
    for headers, body in function.calls:
        assert headers["X-Token"] == "42"
        signature = dict(part.split("=") for part in headers["X-Watertable-Signature"].split(","))
        assert signature["v1"] == hmac.new(b"sesame", f"{signature['t']}.".encode() + body, hashlib.sha256).hexdigest()


@pytest.mark.parametrize(("partitions", "lanes", "is_split"), [(1, 1, False), (3, 4, False), (2, 3, True)])
def test_due_changes_keep_their_event_ids_their_images_and_their_order(new_site, function, partitions, lanes, is_split):
    users = names("user", 12)
    old = new_site()
    old.create_users("--partitions", partitions)
    old.create_trigger(function, "--parallel", lanes, "--batch-size", "5")
    old.sign_up(users, version="1")
    function.wait_for(users)

    function.is_down = True
    old.sign_up(users, version="2")
    old.db.delete_item(TableName="users", Key=items(users[0])[0])
    if is_split:
        old.run("table", "split", "users")
    puts = [{"Put": {"TableName": "users", "Item": item}} for item in items(*users[1:], version="3")]
    old.db.transact_write_items(TransactItems=puts)
    old.sign_up(users, version="4")
    changes = old.stream()

    new = replace(old, new_site, function)
    new.sign_up(users, version="5")
    changes += new.stream()
    assert len(set(event_ids(changes))) == 5 * len(users)
    new.run("trigger", "resume", "verify")
    until("the function has all changes", lambda: len(function.handled) >= len(changes))
    assert by_user(function.handled) == by_user(changes)


def test_each_lane_resumes_at_its_own_position(new_site, function):
    """One lane is stuck at a user whom the function rejects, while the other lanes go on."""
    users = names("user", 40)
    old = new_site()
    old.create_users()
    old.create_trigger(function, "--parallel", "4", "--batch-size", "1")
    function.rejected_users = {users[0]}
    old.sign_up(users)
    until("the other lanes have gone on", lambda: len(function.handled) >= 10)
    old.destroy()

    function.rejected_users = set()
    new = new_site()
    new.run("restore", "--all", "--with-triggers")
    new.run("trigger", "resume", "verify")
    function.wait_for(users)
    assert users_of(function.handled) == users


def test_due_changes_survive_a_split_of_the_restored_table(site, new_site, function):
    new = replace(site, new_site, function)
    new.run("table", "split", "users")
    new.sign_up(WAITING, version="2")
    new.run("trigger", "resume", "verify")
    until("the function has all changes", lambda: len(function.received) >= 2 * len(WAITING))
    events = {user: [change["eventName"] for change in changes] for user, changes in by_user(function.received).items()}
    assert events == {user: ["INSERT", "MODIFY"] for user in WAITING}


def test_other_readers_do_not_see_the_due_changes(site, new_site, function):
    new = replace(site, new_site, function)
    new.sign_up(NEW)

    arn = new.describe("users")["LatestStreamArn"]
    [shard] = new.streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    response = new.streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    records = new.streams.get_records(ShardIterator=response["ShardIterator"])["Records"]
    assert [record["dynamodb"]["Keys"]["id"]["S"] for record in records] == NEW

    assert users_of(new.read("consumer", "read", "users", "late", "--from", "trim-horizon")) == NEW
    with Function() as late:
        new.create_trigger(late, "--from", "trim-horizon", name="late")
        late.wait_for(NEW)
        assert users_of(late.received) == NEW


def test_failed_records_are_restored_and_can_be_redriven(new_site, function):
    old = new_site()
    discard_waiting_users(old, function)
    failed = old.json("trigger", "failures", "verify")
    assert len(failed) == len(WAITING)
    changes = old.stream()
    old.destroy()

    # The command names only `users`: its failure table comes with it.
    new = new_site()
    new.run("restore", "users", "--with-triggers")
    assert new.json("trigger", "failures", "verify") == failed
    new.run("trigger", "resume", "verify")
    new.run("trigger", "redrive", "verify")
    assert by_user(function.handled) == by_user(changes)
    assert new.json("trigger", "failures", "verify") == []


def test_a_restored_trigger_with_another_name_has_the_failed_records(new_site, function):
    site = new_site()
    discard_waiting_users(site, function)
    site.run("restore", "users", "--suffix", "_old", "--with-triggers")
    assert len(site.json("trigger", "failures", "verify-restored")) == len(WAITING)
    site.run("trigger", "redrive", "verify-restored")
    assert users_of(function.handled) == EARLY + WAITING
    assert len(site.json("trigger", "failures", "verify")) == len(WAITING)


def test_an_undeleted_trigger_has_the_failed_records(new_site, function):
    site = new_site()
    discard_waiting_users(site, function)
    site.run("table", "delete", "--yes", "users")
    site.run("restore", "users", "--with-triggers")
    site.run("trigger", "redrive", "verify")
    assert users_of(function.handled) == EARLY + WAITING


def test_a_second_disaster_before_the_trigger_is_resumed_loses_nothing(site, new_site, function):
    changes = site.stream()
    second = replace(site, new_site, function)
    second.sign_up(NEW)
    changes += second.stream()
    source = second.cluster_id()
    second.destroy()

    third = new_site()
    third.run("restore", "--all", "--with-triggers", "--from", source)
    third.sign_up(["last"])
    changes += third.stream()
    third.run("trigger", "resume", "verify")
    function.wait_for([*WAITING, *NEW, "last"])
    assert by_user(function.handled) == by_user(changes)


def test_an_undelete_brings_back_the_trigger(site, function):
    changes = site.stream()
    site.wait_until_archived()
    site.db.delete_table(TableName="users")
    until("the table is gone", lambda: not site.exists("users"))

    site.run("restore", "users", "--with-triggers")
    trigger = site.triggers()["verify"]
    assert (trigger["enabled"], trigger["tableDeleted"]) == (False, False)
    # The predecessor would deliver its old changes beside the new ones.
    assert [trigger["enabled"] for trigger in site.json("trigger", "list") if trigger["tableDeleted"]] == [False]
    site.sign_up(NEW)
    changes += site.stream()
    function.is_down = False
    site.run("trigger", "resume", "verify")
    function.wait_for(WAITING + NEW)
    assert sorted(event_ids(function.handled)) == sorted(event_ids(changes))


def test_an_undelete_replaces_a_trigger_that_had_finished(site, function):
    function.is_down = False
    function.wait_for(WAITING)
    site.db.delete_table(TableName="users")
    until("the trigger has finished", lambda: all(shard["done"] for shard in site.triggers()["verify"]["shards"]))

    function.forget_calls()
    site.run("restore", "users", "--with-triggers")
    assert [trigger["name"] for trigger in site.json("trigger", "list")] == ["verify"]
    site.run("trigger", "resume", "verify")
    site.sign_up(NEW)
    function.wait_for(NEW)
    assert users_of(function.received) == NEW


def test_a_rehearsal_in_the_same_cluster_leaves_the_original_alone(site, function):
    site.wait_until_archived()
    output = site.run("restore", "users", "--suffix", "_test", "--with-triggers")
    assert "trigger verify is restored as verify-restored, because its name is taken" in output
    original, copy = site.triggers()["verify"], site.triggers()["verify-restored"]
    assert (original["tableName"], original["enabled"]) == ("users", True)
    assert (copy["tableName"], copy["enabled"]) == ("users_test", False)
    assert original["settings"]["onFailure"] == "table:failures"
    assert copy["settings"]["onFailure"] == "table:failures_test"
    assert site.exists("failures_test")

    with Function() as rehearsed:
        site.run("trigger", "update", "verify-restored", "--target", rehearsed.url)
        site.run("trigger", "resume", "verify-restored")
        rehearsed.wait_for(WAITING)
        assert users_of(rehearsed.received) == WAITING
    function.is_down = False
    function.wait_for(WAITING)


def test_a_restore_to_an_earlier_time_delivers_what_was_due_then(site, new_site, function):
    earlier = now()
    function.is_down = False
    function.wait_for(WAITING)
    site.sign_up(["later"])
    function.wait_for(["later"])
    site.destroy()

    function.forget_calls()
    new = new_site()
    new.run("restore", "--all", "--with-triggers", "--time", earlier)
    assert new.users() == EARLY + WAITING
    new.run("trigger", "resume", "verify")
    new.sign_up(NEW)
    function.wait_for(NEW)
    assert users_of(function.received) == sorted(WAITING + NEW)
    assert users_of(function.handled) == sorted([*EARLY, *WAITING, "later", *NEW])


def test_a_backup_has_the_changes_that_were_due_at_its_time(site, new_site, function):
    site.run("backup", "create", "users", "nightly")
    site.sign_up(["later"])
    site.destroy()

    function.is_down = False
    function.forget_calls()
    new = new_site()
    output = new.run("restore", "--backup", "nightly", "--with-triggers")
    assert "the failure tables of its triggers are not restored" in output
    new.run("trigger", "resume", "verify")
    new.sign_up(NEW)
    function.wait_for(NEW)
    assert users_of(function.received) == sorted(WAITING + NEW)


def test_a_restore_says_that_changes_from_before_the_archive_may_be_missing(new_site, function):
    old = new_site()
    old.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE")
    old.create_trigger(function)
    function.is_down = True
    old.sign_up(EARLY)
    old.run("backup", "enable", "users")
    old.wait_until_archived()
    old.sign_up(WAITING)
    old.destroy()

    function.is_down = False
    new = new_site()
    assert "trigger verify may lack changes" in new.run("restore", "--all", "--with-triggers")
    new.run("trigger", "resume", "verify")
    function.wait_for(WAITING)


def test_a_trigger_that_had_caught_up_before_the_archive_began_is_not_doubted(new_site, function):
    old = new_site()
    old.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE")
    old.create_trigger(function)
    old.sign_up(EARLY)
    function.wait_for(EARLY)

    def has_caught_up():
        return all(shard.get("lagMillis") == 0 for shard in old.triggers()["verify"]["shards"])

    # A trigger stores its progress up to a second after a call. Until then, a restart repeats the call.
    def has_stored_its_progress():
        function.forget_calls()
        old.restart()
        until("the trigger has caught up", has_caught_up)
        return not function.received

    until("the trigger has stored its progress", has_stored_its_progress)
    old.run("backup", "enable", "users")
    old.wait_until_archived()
    old.destroy()

    assert "may lack changes" not in new_site().run("restore", "--all", "--with-triggers")


def test_a_trigger_that_was_copying_its_table_begins_the_copy_again(new_site, function):
    old = new_site()
    old.create_users()
    old.sign_up(EARLY)
    function.is_down = True
    old.create_trigger(function, "--from", "snapshot", "--no-test")
    old.sign_up(WAITING)
    old.destroy()

    function.is_down = False
    new = new_site()
    assert "begins the copy again" in new.run("restore", "--all", "--with-triggers")
    new.run("trigger", "resume", "verify")
    new.sign_up(NEW)
    function.wait_for(EARLY + WAITING + NEW)


def test_a_restore_goes_on_after_its_node_and_its_command_are_killed(site, new_site, function, archive):
    changes = site.stream()
    site.destroy()
    function.is_down = False
    function.forget_calls()

    # Reading a link to itself fails for the time being, so the restore cannot end before the kill.
    chunks = {chunk: chunk.read_bytes() for chunk in archive.glob("*/*/*/log/*")}
    new = new_site()
    for chunk in chunks:
        chunk.unlink()
        chunk.symlink_to(chunk)
    restore = ["restore", "--all", "--with-triggers"]
    with subprocess.Popen([PROGRAM, *restore, "--endpoint", new.address], stderr=subprocess.DEVNULL) as command:
        until("the restore has begun", lambda: new.exists("users"))
        command.kill()
    assert new.describe("users")["TableStatus"] == "CREATING"
    new.kill()
    for chunk, content in chunks.items():
        chunk.unlink()
        chunk.write_bytes(content)

    new.restart()
    said = new.run(*restore)
    # The node goes on by itself, and may have finished before the command has begun.
    assert "trigger verify is restored" in said or "table users was restored earlier" in said
    assert new.users() == EARLY + WAITING
    new.run("trigger", "resume", "verify")
    new.sign_up(NEW)
    function.wait_for(NEW)
    assert users_of(function.received) == sorted(WAITING + NEW)
    assert by_user(function.handled) == by_user(changes + new.stream())
