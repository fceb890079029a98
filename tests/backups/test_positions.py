"""A restored reader goes on where it was at the point in time, whatever has happened before the archive or since."""

import json

from harness.nodes import until
from service import by_user, names, now, users_of

WAITING = names("waiting", 10)


def test_an_undelete_brings_the_due_changes_after_the_deleted_stream_has_expired(new_site, function):
    site = new_site()
    site.create_users("--partitions", "1")
    site.run("stream", "retention", "users", "8s", "--yes")
    site.create_trigger(function, "--paused")
    site.read("consumer", "read", "users", "audit")
    site.wait_until_archived()
    site.sign_up(WAITING)
    site.run("table", "delete", "users", "--yes")
    until("the trigger shows its loss", lambda: site.triggers()["verify"]["lostMillis"])
    site.run("trigger", "dismiss", "verify")
    site.run("consumer", "dismiss", "users", "audit")
    until("the deleted table is forgotten", lambda: not site.triggers())

    site.run("restore", "users", "--with-triggers")
    site.run("trigger", "resume", "verify")
    site.sign_up(["new"])
    function.wait_for(["new"])
    assert users_of(function.received) == ["new", *WAITING]
    assert users_of(site.read("consumer", "read", "users", "audit")) == ["new", *WAITING]


def test_a_shard_that_was_finished_after_the_point_in_time_is_still_due(new_site, function):
    site = new_site()
    site.create_users("--partitions", "1")
    site.create_trigger(function, "--paused")
    site.wait_until_archived()
    site.sign_up(WAITING)
    moment = now()
    site.run("trigger", "resume", "verify")
    site.run("table", "split", "users")
    site.sign_up(["later"])
    function.wait_for(["later"])
    site.destroy()
    function.forget_calls()

    new = new_site()
    new.run("restore", "--all", "--with-triggers", "--time", moment)
    new.run("trigger", "resume", "verify")
    until("the function has the due changes", lambda: users_of(function.received) == WAITING)


def test_a_copy_that_was_complete_before_the_archive_began_is_not_repeated(new_site, function):
    site = new_site()
    site.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE", "--partitions", "1")
    site.sign_up(WAITING)
    site.create_trigger(function, "--from", "snapshot", "--wait")
    # A trigger stores its position before each call, and when it is paused.
    site.sign_up(["after"])
    function.wait_for(["after"])
    site.run("trigger", "pause", "verify")
    site.run("backup", "enable", "users")
    site.destroy()

    new = new_site()
    assert "copy" not in new.run("restore", "--all", "--with-triggers")
    assert not new.triggers()["verify"]["copying"]


def test_the_preview_of_a_shorter_retention_counts_due_changes(new_site, function):
    site = new_site()
    site.create_users()
    site.create_trigger(function, "--paused")
    site.sign_up(WAITING)
    site.destroy()

    new = new_site()
    new.run("restore", "--all", "--with-triggers")
    trigger_id = new.triggers()["verify"]["triggerId"]

    def names_the_trigger():
        return trigger_id in new.run("stream", "retention", "users", "1s", "--dry-run")

    until("the due changes are older than the new retention", names_the_trigger)


def test_the_readers_of_a_stream_that_was_off_get_what_was_due(new_site, function):
    site = new_site()
    site.create_users()
    site.create_trigger(function, "--paused")
    site.read("consumer", "read", "users", "audit")
    site.wait_until_archived()
    site.sign_up(WAITING)
    changes = site.stream()
    site.run("stream", "disable", "--yes", "users")
    site.sign_up(["unrecorded"])
    site.destroy()

    new = new_site()
    output = new.run("restore", "--all", "--with-triggers")
    assert "trigger verify is restored" in output
    assert "the stream was off at that time. It is on in the restored table" in output
    new.sign_up(["new"])
    changes += new.stream()
    new.run("trigger", "resume", "verify")
    function.wait_for([*WAITING, "new"])
    assert by_user(function.received) == by_user(changes)

    read = new.attempt("consumer", "read", "users", "audit", "--until-idle", "--output", "json")
    assert by_user(map(json.loads, read.stdout.splitlines())) == by_user(changes)
    assert "made while the stream was off" in read.stderr
